"""Decides which simulated process runs next, and advances the virtual time.

In a *turn*, one process runs all of its ready callbacks in order, as asyncio promises. A seeded generator
chooses among the processes that have work. When none has any, the time jumps to the next timer. Timers with
equal times fire in the order in which they were set.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from contextvars import Context, ContextVar, copy_context
from heapq import heapify, heappop, heappush
from typing import Any, Final

START_S: Final = 1000.0
"""The time at which a scheduler starts. It is not 0, which code might take for "never"."""
RUNAWAY_TURNS: Final = 200_000
"""This many turns at one instant count as an endless loop."""
_CANCELLED_MAX: Final = 100
"""More cancelled timers than this are removed from the heap, once they are half of it."""


class SimulationError(BaseException):
    """The simulated program has broken a rule. This is no ``Exception``, so its handlers cannot hide it."""


class Process:
    """A simulated process: a group of callbacks and tasks that are paused or killed together.

    Attributes:
        name: A unique name, such as ``n1.2`` for the second run of the node n1.
        host: The address of the process's machine.
        context: The context that marks a callback as belonging to this process.
        ready: The callbacks for the next turn.
        is_runnable: Whether the process already waits for a turn.
    """

    def __init__(self, name: str, host: str = "") -> None:
        self.name = name
        self.host = host
        self.alive = True
        self.paused = False
        self.is_runnable = False
        self.ready: deque[Handle] = deque()
        self.context = copy_context()
        self.context.run(PROCESS.set, self)

    def __repr__(self) -> str:
        return f"<process {self.name}>"


PROCESS: Final[ContextVar[Process]] = ContextVar("process")
"""The process whose code is running."""


class Handle:
    """A scheduled callback, like ``asyncio.Handle``."""

    __slots__ = ("args", "callback", "context", "is_cancelled", "is_in_heap")

    def __init__(self, callback: Callable[..., object], args: tuple[Any, ...], context: Context) -> None:
        self.callback: Any = callback
        self.args = args
        self.context = context
        self.is_cancelled = self.is_in_heap = False

    def cancelled(self) -> bool:
        return self.is_cancelled

    def cancel(self) -> None:
        self.is_cancelled = True


class TimerHandle(Handle):
    """A callback that waits for its time, like ``asyncio.TimerHandle``."""

    __slots__ = ("scheduler", "when_s")

    scheduler: Scheduler
    when_s: float

    def when(self) -> float:
        return self.when_s

    def cancel(self) -> None:
        if not self.is_cancelled:
            self.is_cancelled = True
            # The heap may keep this handle until its time, so release the callback now.
            self.callback, self.args = None, ()
            if self.is_in_heap:
                self.scheduler.count_cancelled()


class Scheduler(ABC):
    """The callbacks and timers of all processes. ``VirtualLoop`` makes an asyncio event loop of it.

    Args:
        rng: Chooses the process that takes the next turn.

    Attributes:
        now_s: The virtual time.
        turns: The number of turns so far.
        harness: The process of the code that drives the simulation.
    """

    def __init__(self, rng: random.Random) -> None:
        self.now_s = START_S
        self.turns = 0
        self.harness = Process("harness")
        self._random = rng.random
        self._turns_max = RUNAWAY_TURNS
        self._runnable: list[Process] = []
        self._timers: list[tuple[float, int, Handle, Process]] = []
        self._cancelled_timers = 0
        self._serial = 0
        self._stopping = False
        self._ended = False

    def time(self) -> float:
        return self.now_s

    def call_soon(
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Handle:
        """Schedule a callback for the next turn of its process."""
        if context is None:
            context = copy_context()
        handle = Handle(callback, args, context)
        process = context.get(PROCESS, self.harness)
        if process.alive and not self._ended:
            self._make_ready(process, handle)
        return handle

    def call_later(
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> TimerHandle:
        """Schedule a callback to run after ``delay`` seconds."""
        return self._set_timer(self.now_s + delay, callback, args, context)

    def call_at(
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> TimerHandle:
        """Schedule a callback for the time ``when``."""
        return self._set_timer(when, callback, args, context)

    def _set_timer(
        self, when_s: float, callback: Callable[..., object], args: tuple[Any, ...], context: Context | None
    ) -> TimerHandle:
        if context is None:
            context = copy_context()
        timer = TimerHandle(callback, args, context)
        timer.scheduler, timer.when_s = self, when_s
        process = context.get(PROCESS, self.harness)
        if process.alive and not self._ended:
            if when_s > self.now_s:
                timer.is_in_heap = True
                self.schedule(process, when_s, timer)
            else:
                self._make_ready(process, timer)
        return timer

    def schedule(self, process: Process, when_s: float, handle: Handle) -> None:
        """Schedule an existing handle. If it is never cancelled, it may be scheduled several times."""
        if process.alive and not self._ended:
            self._serial += 1
            heappush(self._timers, (when_s, self._serial, handle, process))

    def pause(self, process: Process) -> None:
        """Hold back the callbacks of a process until ``resume``."""
        process.paused = True

    def resume(self, process: Process) -> None:
        """Let a paused process run again, beginning with the callbacks that became ready meanwhile."""
        process.paused = False
        if process.alive and process.ready and not process.is_runnable:
            process.is_runnable = True
            self._runnable.append(process)

    def count_cancelled(self) -> None:
        """Count a cancelled timer, and remove all such timers from the heap if they are many."""
        self._cancelled_timers += 1
        if self._cancelled_timers > _CANCELLED_MAX and 2 * self._cancelled_timers > len(self._timers):
            self._timers[:] = [entry for entry in self._timers if not entry[2].is_cancelled]
            heapify(self._timers)
            self._cancelled_timers = 0

    def _drop_callbacks(self) -> None:
        """Drop all timers and ready callbacks, and ignore new ones."""
        self._ended = True
        self._timers.clear()
        for process in self._runnable:
            process.ready.clear()
        self._runnable.clear()

    def _make_ready(self, process: Process, handle: Handle) -> None:
        process.ready.append(handle)
        if not process.is_runnable:
            process.is_runnable = True
            self._runnable.append(process)

    def _run_once(self) -> None:
        """Run turns until the loop is stopped. asyncio's ``run_forever`` calls this."""
        runnable = self._runnable
        while not self._stopping:
            if not runnable:
                self._advance_time()
            self.turns += 1
            if self.turns > self._turns_max:
                raise SimulationError(
                    f"livelock at virtual time {self.now_s:.6f}: a task of {runnable} runs forever without "
                    "letting time advance"
                )
            if len(runnable) > 1:
                chosen = int(self._random() * len(runnable))
                runnable[chosen], runnable[-1] = runnable[-1], runnable[chosen]
            process = runnable.pop()
            process.is_runnable = False
            if process.paused:
                continue
            # Callbacks that become ready meanwhile wait for the next turn. A kill empties the queue.
            ready = process.ready
            left = len(ready)
            while left and ready:
                left -= 1
                handle = ready.popleft()
                if handle.is_cancelled:
                    continue
                try:
                    # Most callbacks have no arguments, and a call without unpacking is faster.
                    if handle.args:
                        handle.context.run(handle.callback, *handle.args)
                    else:
                        handle.context.run(handle.callback)
                except BaseException as error:  # noqa: BLE001  (as asyncio does)
                    self._report(process, handle.callback, error)
                del handle

    def _advance_time(self) -> None:
        """Jump to the next timer, and make all callbacks ready that are due then."""
        timers, runnable = self._timers, self._runnable
        while timers and (not runnable or timers[0][0] <= self.now_s):
            when_s, _, handle, process = heappop(timers)
            handle.is_in_heap = False
            if handle.is_cancelled:
                self._cancelled_timers -= 1
            elif process.alive:
                if when_s > self.now_s:
                    self.now_s = when_s
                    self._turns_max = self.turns + RUNAWAY_TURNS
                self._make_ready(process, handle)
        if not runnable:
            raise SimulationError("deadlock: all tasks are waiting, and no timer is pending")

    @abstractmethod
    def _report(self, process: Process, callback: Any, error: BaseException) -> None:
        """Handle an exception of a callback. Raising it ends the run."""
