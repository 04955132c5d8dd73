"""An event loop whose time is a number, shared by simulated processes that know nothing of each other.

Each callback belongs to the *process* whose code asked for it, as its context says. A turn of the loop is a
turn of one process: all of its callbacks that are ready, in the order in which they became so, as asyncio
promises. Between processes there is no order: the seed chooses whose turn is next. Time goes on only when
nobody has anything to do. A process that is killed runs nothing any more, not even its cleanup; one that is
paused runs everything later.

What real programs do and a simulation must not is an error: waiting for ever, going round without time going
on, threads, sockets.
"""

from __future__ import annotations

import asyncio
import contextvars
import random
import socket
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, NoReturn, Protocol, TypeVar

from sadik.kernels import agenda

T = TypeVar("T")

START_S: Final = 1000.0
"""Time of the loop at its start: no zero, which code might take for "never"."""
_CLEANUPS_MAX: Final = 1000
RUNAWAY_TURNS: Final = 200_000
"""Turns in which time stands still: something runs for ever."""


class SimulationError(BaseException):
    """The simulated program did what it must not: not an ``Exception``, so no handler of it may hide that."""


class Abandoned(BaseException):
    """The simulation is over; ends what was left of it."""


class Streams(Protocol):
    """The network as the loop offers it: see ``network.py``."""

    async def listen(self, factory: Callable[[], asyncio.BaseProtocol], host: str, port: int) -> Any: ...

    async def connect(self, factory: Callable[[], asyncio.BaseProtocol], host: str, port: int) -> Any: ...


class Process(agenda.Process):
    """What lives and dies together.

    Attributes:
        name: Unique in its world, with the number of its run.
        host: Its address, as listeners and dialling see it.
        context: Every callback of the process runs in a copy of it.
        alive: Not killed. paused: Nothing of it runs for now.
    """

    def __init__(self, name: str, host: str = "") -> None:
        super().__init__()
        self.name = name
        self.host = host
        self.context = contextvars.copy_context()
        self.context.run(PROCESS.set, self)

    def __repr__(self) -> str:
        return f"<process {self.name}>"


PROCESS: Final[contextvars.ContextVar[Process]] = contextvars.ContextVar("process")


class SimTask(asyncio.Task[T]):
    """A task that sets and dictionaries find by its number: its address would differ from run to run."""

    number = 0
    process: Process

    def __hash__(self) -> int:
        # Of the first question: asyncio puts every task into a set of its own before all else.
        return self.number or _number(self)


class SimFuture(asyncio.Future[T]):
    """A future with a number, likewise; hardly any is ever asked for it."""

    number = 0

    def __hash__(self) -> int:
        return self.number or _number(self)


def _number(one: SimTask[Any] | SimFuture[Any]) -> int:
    loop: VirtualLoop = one.get_loop()  # type: ignore[assignment]
    loop._numbers += 1
    one.number = loop._numbers
    return one.number


class VirtualLoop(agenda.Agenda, asyncio.BaseEventLoop):  # type: ignore[misc]
    """The loop.

    Args:
        rng: Chooses whose turn is next.

    Attributes:
        now_s: The time.
        turns: Turns taken so far.
        harness: The process of whoever drives the simulation.
        streams: Where connections and listeners come from; without it there are none.
        on_error: Called with asyncio's description of an exception that nobody took.
    """

    def __init__(self, rng: random.Random | None = None) -> None:
        asyncio.BaseEventLoop.__init__(self)
        draw = (rng or random.Random(0)).random
        agenda.Agenda.__init__(self, PROCESS, Process("harness"), draw, START_S, RUNAWAY_TURNS)
        self.streams: Streams | None = None
        self._buried: list[SimTask[Any]] = []

    def post(
        self, process: Process, when: float, callback: Callable[..., object], *args: Any
    ) -> agenda.Timer:
        """Call back in another process at a time."""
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
        """A task that starts in a turn of its own, also where aiohttp asks Python 3.14 for an eager start."""
        if context is None:
            context = contextvars.copy_context()
        task: SimTask[Any] = SimTask(coro, loop=self, name=str(name or "task"), context=context)
        task.process = context.get(PROCESS, self.harness)
        return task

    def create_future(self) -> SimFuture[Any]:
        return SimFuture(loop=self)

    def spawn(self, process: Process, work: Coroutine[Any, Any, T], name: str = "main") -> SimTask[T]:
        """Run a coroutine as a task of a process."""
        return self.create_task(work, name=name, context=process.context.copy())

    # Life and death.

    def kill(self, process: Process) -> None:
        """The process is gone in this instant; nothing of it runs any more."""
        if not process.alive:
            return
        process.alive = False
        # Their coroutines must not end, which they would if nobody held them.
        self._bury(task for task in asyncio.all_tasks(self) if task.process is process)  # type: ignore[attr-defined]
        process.forget()

    def pause(self, process: Process) -> None:
        """Nothing of the process runs until ``resume``; what is due meanwhile runs then."""
        process.paused = True

    def abandon(self) -> None:
        """The end of the simulation: every process that still runs is gone, and the loop can be closed."""
        self._ended = True
        self.forget_timers()
        self._bury(task for task in asyncio.all_tasks(self))
        self.forget_turns()
        for task in self._buried:
            _unwind(task.get_coro())
        self._buried.clear()

    def _bury(self, tasks: Any) -> None:
        for task in sorted(tasks, key=hash):
            task._log_destroy_pending = False
            # The task would have taken the error that it is about to get, so nobody has overlooked that.
            if (awaited := task._fut_waiter) is not None and awaited.done() and not awaited.cancelled():
                awaited.exception()
            # Else the next run's tasks, which have the same hashes, would be compared with it.
            asyncio._unregister_task(task)
            self._buried.append(task)

    # What the agenda asks of it.

    def _report(self, callback: Any, error: BaseException) -> None:
        if isinstance(error, (SystemExit, KeyboardInterrupt, SimulationError)):
            raise error
        what = getattr(callback, "__qualname__", repr(callback))
        self.call_exception_handler({"message": f"Exception in callback {what}", "exception": error})

    def _stands_still(self) -> NoReturn:
        raise SimulationError(
            f"time stands still at {self.now_s:.6f}: something of {self.waiting()} runs for ever"
        )

    def _waits_for_ever(self) -> NoReturn:
        raise SimulationError("everything waits for ever")

    # The network.

    async def create_server(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.BaseProtocol], host: str, port: int, **options: Any
    ) -> Any:
        assert self.streams is not None, "a world without a network"
        return await self.streams.listen(protocol_factory, host, port)

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.BaseProtocol], host: str, port: int, **options: Any
    ) -> Any:
        assert self.streams is not None, "a world without a network"
        return await self.streams.connect(protocol_factory, host, port)

    # What there is not.

    def call_soon_threadsafe(  # type: ignore[override]
        self, callback: Any, *args: Any, context: Any = None
    ) -> NoReturn:
        _refuse("a thread")

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Any, *args: Any
    ) -> NoReturn:
        _refuse("a thread")

    def add_reader(  # type: ignore[override]
        self, fd: Any, callback: Any, *args: Any
    ) -> NoReturn:
        _refuse("a real socket")

    def add_writer(  # type: ignore[override]
        self, fd: Any, callback: Any, *args: Any
    ) -> NoReturn:
        _refuse("a real socket")

    async def getaddrinfo(self, *args: Any, **named: Any) -> NoReturn:
        _refuse("a look-up of names")

    def _write_to_self(self) -> None:
        """Nobody waits in a system call."""

    def _process_events(self, event_list: Any) -> None:
        """There are none."""


def _refuse(what: str, *args: Any, **named: Any) -> NoReturn:
    raise SimulationError(f"{what} in a simulated world")


def _unwind(work: Any) -> None:
    """Free a coroutine of what is dead. Whatever its cleanup tries to do is not heard, and what it awaits
    does not come."""
    for _ in range(_CLEANUPS_MAX):
        try:
            work.throw(Abandoned())
        except BaseException:  # noqa: BLE001  (of a cleanup that nobody hears)
            return


@contextmanager
def _nothing_real() -> Iterator[None]:
    """Meanwhile whoever makes a thread or a socket, past the loop, is stopped in the act."""
    start, make = threading.Thread.start, socket.socket.__init__
    threading.Thread.start = partial(_refuse, "a thread")  # type: ignore[method-assign]
    socket.socket.__init__ = partial(_refuse, "a real socket")  # type: ignore[method-assign]
    try:
        yield
    finally:
        threading.Thread.start = start  # type: ignore[method-assign]
        socket.socket.__init__ = make  # type: ignore[method-assign]


@contextmanager
def in_steps(factory: Callable[[], VirtualLoop] = VirtualLoop) -> Iterator[Callable[[Awaitable[Any]], Any]]:
    """Gives a function that runs one step of a story in virtual time. Between two steps the world stands
    still. What the story has left behind is abandoned.
    """
    loop = factory()
    asyncio.set_event_loop(loop)

    def step(work: Awaitable[Any]) -> Any:
        with _nothing_real():
            return loop.run_until_complete(work)

    try:
        yield step
    finally:
        loop.abandon()
        asyncio.set_event_loop(None)
        loop.close()


def run(story: Coroutine[Any, Any, T], factory: Callable[[], VirtualLoop] = VirtualLoop) -> T:
    """Run a story in virtual time; what it has left behind is abandoned."""
    with in_steps(factory) as step:
        result: T = step(story)
        return result
