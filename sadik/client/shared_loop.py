"""The event loop of a ``SyncClient``, whose thread shares the work with the threads that call the client.

One lock protects the loop and all state of its client. The loop's thread holds it, except while it waits for
events. Meanwhile a caller may take it, and run a coroutine in its own thread (``blocking_calls.py``).
Whatever that coroutine schedules wakes the loop.
"""

from __future__ import annotations

import asyncio
import selectors
import threading
import time
import types
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any, Final

from sadik.client.blocking_calls import BlockingCalls
from sadik.errors import InvalidRequest

NOT_OPEN: Final = "the client is not open; use `with` or call open()"


async def enter_task() -> None:
    """Move a blocking call into a task, which timeouts and task groups need, by yielding once."""
    loop = asyncio.get_running_loop()
    if isinstance(loop, SharedLoop) and loop.in_caller_thread:
        await asyncio.sleep(0)


class SharedLoop(asyncio.SelectorEventLoop):
    """An event loop that releases its lock while it waits. Its thread calls ``serve``.

    Attributes:
        in_caller_thread: The code that holds the lock now is a caller's, because the loop's thread waits.
        calls: Runs the coroutines of callers.
    """

    time = staticmethod(time.monotonic)

    def __init__(self) -> None:
        # A signal handler may call the client while its thread holds the lock.
        self._lock = threading.RLock()
        self.is_stopped = False
        self.in_caller_thread = True
        self.calls = BlockingCalls(self, self._lock)
        super().__init__(_Selector(self._sleep))
        # Debug mode refuses calls from other threads.
        self.set_debug(False)
        # Each request makes a future, which asks for the debug mode. These two need no Python frames.
        vars(self).update(create_future=partial(asyncio.Future, loop=self), get_debug=bool)

    def serve(self) -> None:
        """Run the loop until ``shut_down``, and close it."""
        with self._lock:
            self.in_caller_thread = False
            self.run_forever()
            self.close()

    def _sleep(self, wait: Callable[[], object]) -> None:
        self.in_caller_thread = True
        self._lock.release()
        try:
            wait()
        finally:
            self._lock.acquire()
            self.in_caller_thread = False
        self.calls.reclaim_sockets()

    def call_soon(self, *arguments: Any, **named: Any) -> asyncio.Handle:  # type: ignore[override]
        schedule = self.call_soon_threadsafe if self.in_caller_thread else super().call_soon
        return schedule(*arguments, **named)

    def call_at(self, *arguments: Any, **named: Any) -> asyncio.TimerHandle:  # type: ignore[override]
        self.wake()
        return super().call_at(*arguments, **named)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self.in_caller_thread and "transport" in context and "exception" in context:
            # A transport has caught the error of a signal handler, which is meant for the caller.
            raise context["exception"]
        super().call_exception_handler(context)

    def wake(self) -> None:
        if self.in_caller_thread:
            self.call_soon_threadsafe(lambda: None)

    def run_as_task[Result](self, work: Coroutine[Any, Any, Result], awaited: object = None) -> Result:
        """Continue a coroutine as a task, and return its result. An interrupt of the caller cancels it.

        The caller holds the lock, which is released until the task is done.

        Args:
            awaited: What the coroutine has yielded last.
        """
        if self.is_stopped:
            work.close()
            raise InvalidRequest(NOT_OPEN)

        async def remainder() -> Result:
            return await _resume(work, awaited)

        ended = threading.Condition(self._lock)
        task = self.create_task(remainder())
        task.add_done_callback(lambda _: ended.notify())
        try:
            ended.wait_for(task.done)
            return task.result()
        finally:
            task.cancel()
            # The task holds its error, whose traceback holds this frame.
            del task

    def shut_down(self) -> None:
        """Let all tasks end, and stop the loop."""

        async def stop() -> None:
            while others := asyncio.all_tasks() - {asyncio.current_task()}:
                await asyncio.wait(others)
            await self.shutdown_asyncgens()
            self.is_stopped = True
            # One more turn wakes the callers of these tasks.
            self.call_soon(self.stop)

        with self._lock:
            self.run_as_task(stop())


class _Selector(selectors.DefaultSelector):
    """A selector that waits inside a call of ``sleep``."""

    def __init__(self, sleep: Callable[[Callable[[], object]], None]) -> None:
        super().__init__()
        self._sleep = sleep

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        select_events = super().select
        self._sleep(lambda: select_events(timeout))
        # Callers may have read or borrowed sockets meanwhile, so the events of the wait are outdated.
        return select_events(0)


@types.coroutine
def _resume[Result](work: Coroutine[Any, Any, Result], awaited: object) -> Generator[object, None, Result]:
    """Like ``await work``, for a coroutine that has already started and has yielded ``awaited``."""
    try:
        while True:
            try:
                yield awaited
            except asyncio.CancelledError as cancelled:
                awaited = work.throw(cancelled)
            else:
                awaited = work.send(None)
    except StopIteration as end:
        result: Result = end.value
        return result
