"""An asyncio event loop in virtual time, which all simulated processes share.

Each callback belongs to the *process* that scheduled it, as its context says. ``scheduler.py`` chooses the
process that runs next. A killed process runs nothing more, not even its cleanup. A paused process runs its
callbacks later.

Deadlocks, endless loops of callbacks, threads and real sockets raise ``SimulationError``.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import random
import socket
import threading
from asyncio import all_tasks
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NoReturn, Protocol

from sadik.sim.runtime.scheduler import PROCESS, START_S, Process, Scheduler, SimulationError, TimerHandle

__all__ = ["PROCESS", "START_S", "Abandoned", "Process", "SimulationError", "VirtualLoop", "in_steps", "run"]


_CLEANUPS_MAX: Final = 1000


class Abandoned(BaseException):
    """Raised in the coroutines that still wait when a simulation ends."""


class Streams(Protocol):
    """The calls that the loop passes on to the simulated network (``network.py``)."""

    async def listen(self, factory: Callable[[], asyncio.BaseProtocol], host: str, port: int) -> Any: ...

    async def connect(self, factory: Callable[[], asyncio.BaseProtocol], host: str, port: int) -> Any: ...


class SimTask[T](asyncio.Task[T]):
    """A task that hashes by a serial number, because its address would differ from run to run."""

    number = 0

    def __hash__(self) -> int:
        # asyncio hashes a task in its constructor, so the number is assigned here.
        return self.number or _assign_number(self)


class SimFuture[T](asyncio.Future[T]):
    """A future that hashes by a serial number, as ``SimTask`` does."""

    number = 0

    def __hash__(self) -> int:
        return self.number or _assign_number(self)


def _assign_number(future: SimTask[Any] | SimFuture[Any]) -> int:
    loop: VirtualLoop = future.get_loop()  # type: ignore[assignment]
    loop._serial += 1
    future.number = loop._serial
    return future.number


class VirtualLoop(Scheduler, asyncio.BaseEventLoop):  # type: ignore[misc]
    """An event loop whose time jumps to the next timer.

    Args:
        rng: Chooses the process that takes the next turn.

    Attributes:
        streams: The network, which makes connections and listeners; None if there is none.
    """

    task_class: type[SimTask[Any]] = SimTask

    def __init__(self, rng: random.Random | None = None) -> None:
        asyncio.BaseEventLoop.__init__(self)
        Scheduler.__init__(self, rng or random.Random(0))
        self.streams: Streams | None = None
        self._dead_tasks: list[SimTask[Any]] = []

    def post(self, process: Process, when: float, callback: Callable[..., object], *args: Any) -> TimerHandle:
        """Schedule a callback in another process for the time ``when``."""
        return self.call_at(when, callback, *args, context=process.context)

    # Tasks.

    def create_task(
        self,
        coro: Any,
        *,
        name: object = None,
        context: contextvars.Context | None = None,
        eager_start: bool | None = None,
    ) -> SimTask[Any]:
        """Create a task. It never starts eagerly, although aiohttp asks for that."""
        if context is None:
            context = contextvars.copy_context()
        return self.task_class(coro, loop=self, name=str(name or "task"), context=context)

    def create_future(self) -> SimFuture[Any]:
        return SimFuture(loop=self)

    def spawn[T](self, process: Process, work: Coroutine[Any, Any, T], name: str = "main") -> SimTask[T]:
        """Run a coroutine as a task of a process."""
        return self.create_task(work, name=name, context=process.context.copy())

    # Processes.

    def kill(self, process: Process) -> None:
        """Kill a process at once. None of its callbacks runs any more."""
        if not process.alive:
            return
        process.alive = False
        # Keep the tasks referenced. Otherwise Python would close their coroutines, and run their cleanup.
        self._retain_dead_tasks(task for task in all_tasks(self) if process_of(task) is process)
        process.ready.clear()

    def abandon(self) -> None:
        """End all remaining tasks and timers, so that the loop can be closed."""
        self._retain_dead_tasks(all_tasks(self))
        self._drop_callbacks()
        for task in self._dead_tasks:
            self._abandon_task(task)
        self._dead_tasks.clear()

    def _abandon_task(self, task: SimTask[Any]) -> Abandoned:
        """End a task. The ``__context__`` of the result is any error that the task was handling."""
        return _unwind(task.get_coro())

    def _retain_dead_tasks(self, tasks: Any) -> None:
        for task in sorted(tasks, key=hash):
            task._log_destroy_pending = False
            # Mark the pending error as retrieved, because the task would have received it.
            if (awaited := task._fut_waiter) is not None and awaited.done() and not awaited.cancelled():
                awaited.exception()
            # Otherwise the tasks of the next run, which have the same hashes, would collide with this one.
            asyncio._unregister_task(task)
            self._dead_tasks.append(task)

    def _asyncgen_finalizer_hook(self, generator: AsyncGenerator[Any, Any]) -> None:
        """Close a dropped async generator. asyncio's own hook expects to be called from any thread."""
        self.call_soon(lambda: self.create_task(generator.aclose()))

    def _report(self, process: Process, callback: Any, error: BaseException) -> None:
        if isinstance(error, (SystemExit, KeyboardInterrupt, SimulationError)):
            raise error
        what = getattr(callback, "__qualname__", repr(callback))
        self.call_exception_handler({"message": f"Exception in callback {what}", "exception": error})

    # The network.

    async def create_server(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.BaseProtocol], host: str, port: int, **options: Any
    ) -> Any:
        assert self.streams is not None, "this simulation has no network"
        return await self.streams.listen(protocol_factory, host, port)

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.BaseProtocol], host: str, port: int, **options: Any
    ) -> Any:
        assert self.streams is not None, "this simulation has no network"
        return await self.streams.connect(protocol_factory, host, port)

    # Calls that a simulation forbids.

    def call_soon_threadsafe(  # type: ignore[override]
        self, callback: Any, *args: Any, context: Any = None
    ) -> NoReturn:
        refuse("a thread")

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Any, *args: Any
    ) -> NoReturn:
        refuse("a thread")

    def add_reader(  # type: ignore[override]
        self, fd: Any, callback: Any, *args: Any
    ) -> NoReturn:
        refuse("a real socket")

    def add_writer(  # type: ignore[override]
        self, fd: Any, callback: Any, *args: Any
    ) -> NoReturn:
        refuse("a real socket")

    async def getaddrinfo(self, *args: Any, **named: Any) -> NoReturn:
        refuse("a DNS lookup")

    async def _make_subprocess_transport(self, *args: Any, **named: Any) -> NoReturn:
        refuse("a subprocess")

    def _write_to_self(self) -> None:
        """Do nothing, because the loop never blocks in a system call."""

    def _process_events(self, event_list: Any) -> None:
        """Do nothing, because the loop has no selector."""


def refuse(what: str, advice: str = "only the event loop's own calls run in virtual time") -> NoReturn:
    raise SimulationError(f"{what} is not possible in a simulation: {advice}")


def process_of(task: asyncio.Task[Any]) -> Process:
    loop: VirtualLoop = task.get_loop()  # type: ignore[assignment]
    return task.get_context().get(PROCESS, loop.harness)


def _unwind(work: Any) -> Abandoned:
    """End the coroutine of a dead task, by raising ``Abandoned`` at each of its awaits. Returns the first."""
    if inspect.iscoroutine(work) and inspect.getcoroutinestate(work) == inspect.CORO_CREATED:
        # Python would warn that the coroutines among its arguments were never awaited.
        for argument in inspect.getcoroutinelocals(work).values():
            if isinstance(argument, Coroutine):
                _unwind(argument)
    first = Abandoned()
    # Errors of the cleanup do not matter.
    with suppress(BaseException):
        work.throw(first)
        for _ in range(_CLEANUPS_MAX):
            work.throw(Abandoned())
    return first


@contextmanager
def _forbid_threads_and_sockets() -> Iterator[None]:
    """Make new threads and sockets raise ``SimulationError`` within the block.

    Other threads, such as those of a Jupyter kernel, are not affected.
    """
    simulating = threading.get_ident()

    def guarded(original: Callable[..., None], what: str) -> Any:
        def call(*args: Any, **named: Any) -> None:
            if threading.get_ident() == simulating:
                refuse(what)
            original(*args, **named)

        return call

    start, make = threading.Thread.start, socket.socket.__init__
    threading.Thread.start = guarded(start, "a thread")  # type: ignore[method-assign]
    socket.socket.__init__ = guarded(make, "a real socket")  # type: ignore[method-assign]
    try:
        yield
    finally:
        threading.Thread.start = start  # type: ignore[method-assign]
        socket.socket.__init__ = make  # type: ignore[method-assign]


@contextmanager
def _as_current(loop: VirtualLoop) -> Iterator[None]:
    """Make a loop the thread's event loop. A loop that is running, as in Jupyter, is suspended meanwhile.

    A second thread would avoid asyncio's low-level hooks, but Ctrl-C could not interrupt it.
    """
    outer = asyncio._get_running_loop()
    task = None if outer is None else asyncio.current_task()
    if task is not None:
        # The current task belongs to the thread and not to the loop.
        asyncio._leave_task(task.get_loop(), task)
    asyncio._set_running_loop(None)
    asyncio.set_event_loop(loop)
    try:
        yield
    finally:
        asyncio.set_event_loop(outer)
        asyncio._set_running_loop(outer)
        if task is not None:
            asyncio._enter_task(task.get_loop(), task)


@contextmanager
def in_steps(factory: Callable[[], VirtualLoop] = VirtualLoop) -> Iterator[Callable[[Awaitable[Any]], Any]]:
    """Yield a function that runs an awaitable in virtual time.

    No time passes between its calls. Tasks that remain after the block are abandoned.
    """
    loop = factory()

    def step(work: Awaitable[Any]) -> Any:
        with _forbid_threads_and_sockets():
            return loop.run_until_complete(work)

    with _as_current(loop):
        try:
            yield step
        finally:
            loop.abandon()
            loop.close()


def run[T](main: Coroutine[Any, Any, T], factory: Callable[[], VirtualLoop] = VirtualLoop) -> T:
    """Run a coroutine in virtual time, and abandon the tasks that remain."""
    with in_steps(factory) as step:
        result: T = step(main)
        return result
