"""Awaiting the result of a callback."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from sadik.env.awaiting import result_of


def test_the_result_may_come_at_once_or_later() -> None:
    async def scenario() -> list[int]:
        loop = asyncio.get_running_loop()
        return [
            await result_of(lambda done: done(1)),
            await result_of(lambda done: loop.call_soon(done, 2) and None),
        ]

    assert asyncio.run(scenario()) == [1, 2]


def test_an_error_is_raised() -> None:
    with pytest.raises(ValueError, match="no"):
        asyncio.run(result_of(lambda done: done(ValueError("no"))))


def test_a_result_for_a_cancelled_task_is_dropped() -> None:
    """The code that calls back does not know about the task."""

    async def scenario() -> None:
        callbacks: list[Callable[[object], None]] = []
        task = asyncio.get_running_loop().create_task(result_of(callbacks.append))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        callbacks[0](1)
        assert task.cancelled()

    asyncio.run(scenario())
