"""Worker processes that do not import modules from the working directory.

Processes that ``multiprocessing`` starts look for modules in the working directory first. ``PYTHON`` in
``sadik.env.imports`` explains why that is harmful.
"""

from __future__ import annotations

import faulthandler
import os
import signal
import traceback
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import contextmanager, suppress
from multiprocessing import get_context, resource_tracker
from multiprocessing.connection import Connection, wait
from tempfile import NamedTemporaryFile
from typing import Any, Final, cast

from sadik.env.temporary import temporary_root

_SAFE_PATH: Final = "PYTHONSAFEPATH"
"""The environment variable with the effect of Python's option ``-P``."""


class ProcessPool(ProcessPoolExecutor):
    """A pool of worker processes that are spawned, so they inherit no memory.

    They start with SIGINT blocked: a Ctrl-C before ``initializer`` runs would show a traceback of each.

    Args:
        jobs: The number of processes.
        initializer: Runs first in each process, with ``arguments``.
    """

    def __init__(self, jobs: int, initializer: Callable[..., object], *arguments: object) -> None:
        with _child_environment():
            super().__init__(jobs, get_context("spawn"), initializer, arguments)

    def submit[**Arguments, Result](
        self, function: Callable[Arguments, Result], /, *args: Arguments.args, **kwargs: Arguments.kwargs
    ) -> Future[Result]:
        """Run a function in one of the processes; the first call starts them all."""
        with _child_environment():
            return super().submit(function, *args, **kwargs)


class Worker[Result]:
    """A process that runs one call at a time. Unlike in a pool, its death affects only that call.

    Args:
        cpu_limit_s: The CPU time after which a call kills the process; 0 for no limit.
    """

    def __init__(self, function: Callable[[Any], Result], cpu_limit_s: float) -> None:
        self.calls, self._cpu_limit_s = 0, cpu_limit_s
        self._stack = NamedTemporaryFile("r", prefix="sadik-stack-", dir=temporary_root())  # noqa: SIM115
        context = get_context("spawn")
        self._pipe, other_end = context.Pipe()
        arguments = other_end, function, cpu_limit_s, self._stack.name
        self._process = context.Process(target=_serve, args=arguments, daemon=True)
        # Starting the tracker unblocks SIGINT, so it needs a block of its own.
        with _child_environment():
            resource_tracker.ensure_running()
        with _child_environment(), other_end:
            self._process.start()

    def call(self, argument: object) -> None:
        """Start a call. If the process is dead, ``result`` reports that."""
        self.calls += 1
        with suppress(ConnectionError):
            self._pipe.send(argument)

    def result(self) -> Result | Exception:
        """Wait for the call's result or exception. A dead process gives a ``ChildProcessError``."""
        with suppress(EOFError, OSError):
            return cast("Result | Exception", self._pipe.recv())
        self._process.join()
        code = self._process.exitcode or 0
        if code == -signal.SIGPROF:
            cause = f"exceeded the CPU time limit of {self._cpu_limit_s:g} s"
        else:
            cause = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
        return ChildProcessError(f"the worker process {cause}\n{self._stack.read()}".strip())

    def close(self) -> None:
        self._process.kill()
        self._process.join()
        self._pipe.close()
        self._stack.close()


def first_finished[Result](workers: Iterable[Worker[Result]]) -> Worker[Result]:
    """Wait until one of the workers has a result or is dead."""
    by_pipe: dict[Any, Worker[Result]] = {worker._pipe: worker for worker in workers}
    return by_pipe[wait(by_pipe)[0]]


def _serve(pipe: Connection, function: Callable[[Any], object], cpu_limit_s: float, stack_path: str) -> None:
    stack = os.open(stack_path, os.O_WRONLY)
    faulthandler.enable(stack)
    # The signal's default action then kills the process. An exception could not stop native code.
    faulthandler.register(signal.SIGPROF, stack, all_threads=False, chain=True)
    with suppress(EOFError, ConnectionError):
        while True:
            argument = pipe.recv()
            signal.setitimer(signal.ITIMER_PROF, cpu_limit_s)
            try:
                result = function(argument)
            except Exception as error:  # noqa: BLE001  (the parent handles it)
                error.add_note(traceback.format_exc())
                result = error
            signal.setitimer(signal.ITIMER_PROF, 0)
            pipe.send(result)


@contextmanager
def _child_environment() -> Iterator[None]:
    """Block SIGINT and set ``PYTHONSAFEPATH`` for the processes that start in this block."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    variable = os.environ.get(_SAFE_PATH)
    os.environ[_SAFE_PATH] = "1"
    try:
        yield
    finally:
        if variable is None:
            del os.environ[_SAFE_PATH]
        else:
            os.environ[_SAFE_PATH] = variable
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
