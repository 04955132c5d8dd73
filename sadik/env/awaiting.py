"""Waiting on the event loop: for the result of a callback, the end of a task, or an event."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

_POLL_INTERVAL_S: Final = 0.002


def settle[Result](future: asyncio.Future[Result], outcome: Result | Exception) -> None:
    """Give a future its result or its error, unless its task was cancelled."""
    if future.done():
        return
    if isinstance(outcome, Exception):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)


async def result_of[Result](start: Callable[[Callable[[Result | Exception], None]], object]) -> Result:
    """Call ``start`` with a callback, and return what the callback gets, now or later.

    Raises:
        Exception: The callback was called with this exception.
    """
    result: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
    start(partial(settle, result))
    try:
        return await result
    finally:
        # A failed future would form a cycle with its error's traceback, which holds the caller's data.
        del result


async def end(task: asyncio.Task[None] | None) -> None:
    """Cancel a task, and return once it has ended. Raises the task's error."""
    if task is not None:
        task.cancel()
        await asyncio.wait([task])
        if not task.cancelled():
            task.result()


async def woken(event: asyncio.Event, after_s: float | None) -> None:
    """Wait until the event is set. After ``after_s`` seconds a timer sets it; None sets no timer.

    This costs less than a timeout, which ends by an exception. Only one task may wait for the event.
    """
    timer = None if after_s is None else asyncio.get_running_loop().call_later(after_s, event.set)
    try:
        await event.wait()
    finally:
        if timer is not None:
            timer.cancel()


async def until(condition: Callable[[], bool], timeout_ms: int, interval_s: float = _POLL_INTERVAL_S) -> bool:
    """Poll a condition. Returns True once it holds, or False after the timeout."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_ms / 1000):
            while not condition():  # noqa: ASYNC110  An event would cost each request something.
                await asyncio.sleep(interval_s)
    return condition()
