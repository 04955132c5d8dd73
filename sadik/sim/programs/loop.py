"""The event loop of simulated programs. Each call of asyncio either works or raises ``SimulationError``."""

from __future__ import annotations

import asyncio
import gc
import inspect
import random
import socket
import sys
import warnings
from asyncio import all_tasks
from collections.abc import Awaitable, Callable, Sequence
from traceback import walk_tb
from typing import Any, Final

from sadik.sim.programs import failures
from sadik.sim.programs.abandoning import breaking_endless_loops, waited_in_except_block
from sadik.sim.programs.network import ProgramNetwork, SimulatedSocket
from sadik.sim.runtime.loop import (
    PROCESS,
    Abandoned,
    Process,
    SimTask,
    SimulationError,
    VirtualLoop,
    process_of,
    refuse,
)
from sadik.sim.runtime.network import Factory, SimulatedListener

_BACKLOG: Final = 100
_FINAL_TURNS_MAX: Final = 100
_OPTIONS: Final = {
    *inspect.signature(asyncio.BaseEventLoop.create_server).parameters,
    *inspect.signature(asyncio.BaseEventLoop.create_connection).parameters,
}
_USE_TCP: Final = "use asyncio's TCP streams or transports"


def warn_of_no_effect(what: str, reason: str) -> None:
    warnings.warn(f"{what} has no effect in this simulation: {reason}", stacklevel=3)


class ProgramTask[T](SimTask[T]):
    """A task that remembers when it ended, and whose error asyncio cannot hide."""

    ended_s = float("inf")

    def cancel(self, msg: Any = None) -> bool:
        if self is getattr(self.get_loop(), "supervisor", None):
            refuse("cancelling the tasks of all machines", "call asyncio.all_tasks through its module")
        return not self.done() and super().cancel(msg)

    def exception(self) -> BaseException | None:
        """Retrieve the error, unless it is unexpected and the caller is a ``gather`` that drops it."""
        error = self._exception
        if error is not None and (gather := failures.finished_gather(sys._getframe(1))) is not None:
            if assertion := failures.assertion_in(error):
                assertion.add_note("gather would have dropped this assertion, because it had already ended")
                self.get_loop().call_exception_handler({"exception": assertion})
            # A program that catches the first error of a gather expects more of the same class.
            elif failures.is_unexpected(error) and type(error) is not type(gather._exception):
                error.add_note("gather had already ended; with return_exceptions=True it returns all errors")
                return error
        return super().exception()


class _ListeningSocket(SimulatedSocket):
    def __init__(self, listener: SimulatedListener) -> None:
        super().__init__(listener.address)
        self.listener = listener


def _refused(what: str, advice: str = _USE_TCP) -> Any:
    return lambda *_, **__: refuse(what, advice)


class ProgramLoop(VirtualLoop):
    """Serves asyncio's TCP interfaces from a ``ProgramNetwork``, and reports the errors that nobody awaits.

    Attributes:
        failed: Gets the first such error as its result.
        errors_in_cleanup: The unexpected errors that were still propagating through a cleanup at the end.
        run_node: The hook through which ``open_node`` runs a node on a simulated machine.
        streams: The network.
        supervisor: The task that waits for the story's end.
    """

    task_class = ProgramTask
    streams: ProgramNetwork
    run_node: Callable[..., Any]
    supervisor: asyncio.Task[Any] | None = None

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.failed: asyncio.Future[BaseException] = self.create_future()
        self.errors_in_cleanup: list[BaseException] = []
        self._programs: set[Process] = set()
        self._exiting: set[Process] = set()

    # Programs.

    async def run_main(self, program: Callable[[], Awaitable[object]]) -> None:
        """Run a program as ``asyncio.run`` would, and cancel its remaining tasks when it ends."""
        self._programs.add(process := PROCESS.get())
        try:
            await program()
        except SystemExit as end:
            if end.code:
                raise
        except asyncio.CancelledError:
            if process not in self._exiting:
                raise
        tasks = self.own_tasks() - {asyncio.current_task()}
        self._begin_exit(process, tasks)
        if tasks:
            await asyncio.wait(tasks)

    def _report(self, process: Process, callback: Any, error: BaseException) -> None:
        """``sys.exit(0)`` in any task or callback of a program ends only that program."""
        if failures.is_clean_exit(error) and process in self._programs:
            self._begin_exit(process, {task for task in all_tasks(self) if process_of(task) is process})
        else:
            super()._report(process, callback, error)

    def _begin_exit(self, process: Process, tasks: set[asyncio.Task[Any]]) -> None:
        """Cancel the tasks of a program only once, because a second time would interrupt their cleanup."""
        if process not in self._exiting:
            self._exiting.add(process)
            for task in sorted(tasks, key=hash):
                task.cancel()

    # Errors.

    def fail(self, error: BaseException) -> None:
        if not self.failed.done():
            self.failed.set_result(error)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Fail the run, even if the program has set a handler that would only log the error."""
        error = context.get("exception") or SimulationError(context["message"])
        # asyncio logs the error of a shielded future whose caller no longer waits.
        if context.get("message", "").endswith("in shielded future") and failures.can_faults_cause(error):
            return
        # Some versions of ``start_server`` report each cancelled handler. Cleanups fail after the run's end.
        if not (isinstance(error, asyncio.CancelledError) or failures.is_clean_exit(error) or self._ended):
            self.fail(error)

    def abandon(self) -> None:
        # Interrupted cleanups leave open connections, and coroutines that are never awaited.
        with warnings.catch_warnings(action="ignore"):
            with breaking_endless_loops():
                super().abandon()
            self.streams.release_protocols()
            gc.collect(0)

    def _abandon_task(self, task: SimTask[Any]) -> Abandoned:
        lines = {frame: frame.f_lineno for frame in failures.frames_of(task)}
        thrown = super()._abandon_task(task)
        # Only the traceback has the frames of async generators.
        error, lines = thrown.__context__, dict(walk_tb(thrown.__traceback__)) | lines
        if assertion := failures.assertion_in(error):
            assertion.add_note(
                "its task was still in a `finally` or `except` block when its process or the story ended"
            )
            self.fail(assertion)
        elif error is not None and failures.is_unexpected(error) and not waited_in_except_block(error, lines):
            self.errors_in_cleanup.append(error)
        return thrown

    def create_task(self, coro: Any, **options: Any) -> SimTask[Any]:
        task = super().create_task(coro, **options)
        task.add_done_callback(self._on_task_end, context=process_of(task).context)
        return task

    def own_tasks(self) -> set[asyncio.Task[Any]]:
        """The unfinished tasks of the running process, without the one that supervises the story."""
        process = PROCESS.get(None)
        return {
            task for task in all_tasks(self) if process_of(task) is process and task is not self.supervisor
        }

    async def finish_instant(self) -> None:
        """Let the other processes run until they wait, or for a limited number of turns."""
        for _ in range(_FINAL_TURNS_MAX):
            await asyncio.sleep(0)
            if not self._runnable:
                return

    def _on_task_end(self, task: Any) -> None:
        task.ended_s = self.now_s
        # ``gather(return_exceptions=True)`` must not hide that the task could not be simulated.
        if isinstance(task._exception, SimulationError):
            self.fail(task._exception)

    # TCP.

    async def create_server(
        self,
        protocol_factory: Factory,
        host: str | Sequence[str] | None = None,
        port: int | str | None = None,
        *,
        start_serving: bool = True,
        **options: Any,
    ) -> asyncio.Server:
        _check_options(options)
        hosts = [host or ""] if isinstance(host, str | None) else host
        listener = await self.streams.bind(protocol_factory, hosts, int(port or 0))
        sockets: Any = [_ListeningSocket(listener)]
        server = asyncio.Server(self, sockets, protocol_factory, None, _BACKLOG, None)
        if start_serving:
            await server.start_serving()
        return server

    def _start_serving(
        self, factory: Factory, sock: _ListeningSocket, ssl: None, server: Any, *_: Any
    ) -> None:
        """Called by ``asyncio.Server``, like ``_stop_serving``."""
        self.streams.accept(sock.listener, server)

    def _stop_serving(self, sock: _ListeningSocket) -> None:
        sock.listener.close()

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Factory, host: str = "", port: int | str = 0, **options: Any
    ) -> Any:
        if isinstance(options.get("sock"), SimulatedSocket):
            host, port = options.pop("sock").getpeername()
        _check_options(options)
        return await self.streams.connect(protocol_factory, host, int(port))

    async def getaddrinfo(self, host: str | bytes | None, port: Any, **hints: Any) -> Any:
        name = host.decode() if isinstance(host, bytes) else host or ""
        endpoint = self.streams.host_named(name), int(port or 0)
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", endpoint)]

    # Signals.

    def add_signal_handler(self, sig: int, callback: Any, *args: Any) -> None:  # type: ignore[override]
        """Accept the handler of a service. No fault sends a signal that a process could handle."""

    def remove_signal_handler(self, sig: int) -> bool:
        return True

    # Calls that cannot be simulated.

    def stop(self) -> None:
        if PROCESS.get(None) is not None:
            refuse("loop.stop", "all machines share the loop, so return from the program instead")
        super().stop()

    create_datagram_endpoint = _refused("UDP")
    create_unix_server = create_unix_connection = _refused("a Unix socket")
    connect_read_pipe = connect_write_pipe = _refused("a pipe")
    connect_accepted_socket = remove_reader = remove_writer = _refused("a real socket")
    sock_accept = sock_connect = sock_sendall = sock_sendfile = sock_sendto = _refused("a real socket")
    sock_recv = sock_recv_into = sock_recvfrom = sock_recvfrom_into = _refused("a real socket")
    sendfile = _refused("sendfile", "write the file's bytes")
    start_tls = _refused("start_tls", "simulate the program without TLS")
    getnameinfo = _refused("a reverse DNS lookup", "use the address")
    set_task_factory = _refused("a task factory", "the simulator makes the tasks itself")


def _check_options(options: dict[str, Any]) -> None:
    """Refuse or warn of the options that would make a real connection behave differently."""
    if unknown := options.keys() - _OPTIONS:
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
    if options.get("sock") is not None:
        refuse("a real socket", "pass a host and a port")
    for name, reason in (
        ("ssl", "connections are not encrypted, and certificates are not checked"),
        ("local_addr", "a connection has the address of its machine"),
        ("reuse_port", "only one server can listen on a port"),
    ):
        if options.get(name):
            warn_of_no_effect(name, reason)
