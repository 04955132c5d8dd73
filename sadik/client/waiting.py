"""Blocking wrappers for coroutines, and the background thread of their ``SharedLoop``."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, Concatenate

from sadik.client.blocking_calls import FORKED
from sadik.client.shared_loop import NOT_OPEN, SharedLoop
from sadik.errors import InvalidRequest


class Waiting:
    """The base of blocking wrappers. ``twin`` is the asynchronous object, which lives in ``thread``."""

    def __init__(self, twin: Any, thread: LoopThread) -> None:
        self._wrapped = twin
        self._thread = thread


def waits[**Arguments, Result](
    call: Callable[Concatenate[Any, Arguments], Coroutine[Any, Any, Result]],
) -> Callable[Concatenate[Any, Arguments], Result]:
    """Turn a coroutine method into a blocking method of its wrapper."""

    @wraps(call)
    def wait(waiting: Waiting, /, *arguments: Arguments.args, **named: Arguments.kwargs) -> Result:
        return waiting._thread.run(call(waiting._wrapped, *arguments, **named))

    return wait


class LoopThread:
    """An event loop in a thread of its own.

    Attributes:
        run: Runs a coroutine to its end, and returns its result.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        """Held while the thread is started or taken away."""
        self._loop: SharedLoop | None = None
        self._thread: threading.Thread | None = None
        self._process = 0
        self.run = _refuse

    @property
    def is_running(self) -> bool:
        return self._loop is not None and self._process == os.getpid()

    def start(self) -> None:
        self._check_process()
        with self._lock:
            if self._loop is not None:
                raise InvalidRequest("the client is already open")
            self._process = os.getpid()
            self._loop = SharedLoop()
            self._thread = threading.Thread(target=self._loop.serve, name="sadik-client", daemon=True)
            self._thread.start()
            self.run = self._loop.calls.run

    def stop(self) -> None:
        with self._lock:
            loop, thread = self._loop, self._thread
            self._loop = self._thread = None
            self.run = _refuse
        if loop is None or thread is None:
            return
        loop.shut_down()
        thread.join()

    def _check_process(self) -> None:
        # This check must precede the lock. At the fork, a thread of the parent may have held it.
        if self._loop is not None and self._process != os.getpid():
            raise InvalidRequest(FORKED)


def _refuse[Result](work: Coroutine[Any, Any, Result]) -> Result:
    work.close()
    raise InvalidRequest(NOT_OPEN)
