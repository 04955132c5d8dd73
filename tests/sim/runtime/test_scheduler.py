"""The order of timers, their cancellation, and the end of a run."""

from __future__ import annotations

import asyncio
import random
import weakref
from collections.abc import Iterator

import pytest

from sadik.sim.runtime import scheduler
from sadik.sim.runtime.loop import Process, SimulationError, VirtualLoop


@pytest.fixture
def loop(monkeypatch: pytest.MonkeyPatch) -> Iterator[VirtualLoop]:
    monkeypatch.setattr(scheduler, "RUNAWAY_TURNS", 2000)
    loop = VirtualLoop()
    yield loop
    loop.close()


def run_until_idle(loop: VirtualLoop) -> None:
    with pytest.raises(SimulationError, match="all tasks are waiting"):
        loop.run_forever()


@pytest.mark.parametrize("count", [0, 2000, 2800])
def test_timers_fire_by_time_and_then_in_order_unless_cancelled(loop: VirtualLoop, count: int) -> None:
    rng = random.Random(count)
    fired: list[int] = []
    timers = [loop.call_later(rng.randrange(500) / 8, fired.append, number) for number in range(3000)]
    for timer in rng.sample(timers, count):
        timer.cancel()
    run_until_idle(loop)
    kept = [number for number, timer in enumerate(timers) if not timer.cancelled()]
    assert len(fired) == 3000 - count
    assert fired == sorted(kept, key=lambda number: timers[number].when())
    assert loop.time() == timers[fired[-1]].when()


def test_finished_and_cancelled_callbacks_are_released(loop: VirtualLoop) -> None:
    events = [asyncio.Event(), asyncio.Event()]
    finished, cancelled = map(weakref.ref, events)
    loop.call_soon(events[0].set)
    loop.call_later(1, events[1].set).cancel()
    events.clear()
    assert finished() is not None
    assert cancelled() is None
    run_until_idle(loop)
    assert finished() is None


def test_process_continues_after_a_callback_has_raised(loop: VirtualLoop) -> None:
    errors: list[type] = []
    loop.set_exception_handler(lambda loop, context: errors.append(type(context["exception"])))
    process = Process("p")
    for _ in range(2):
        loop.call_soon(int, "x", context=process.context)
    run_until_idle(loop)
    assert errors == [ValueError, ValueError]


def test_the_limit_of_turns_starts_again_when_time_advances(loop: VirtualLoop) -> None:
    def repeat(left: int) -> None:
        if left:
            loop.call_soon(repeat, left - 1)

    for delay_s, turns in enumerate((1000, 1998, 2000)):
        loop.call_later(delay_s, repeat, turns)
    with pytest.raises(SimulationError, match="livelock"):
        loop.run_forever()
    assert loop.now_s == scheduler.START_S + 2


def test_an_abandoned_loop_runs_no_callback(loop: VirtualLoop) -> None:
    fired: list[int] = []
    loop.call_soon(fired.append, 1)
    loop.call_later(1, fired.append, 2)
    loop.abandon()
    loop.call_soon(fired.append, 3)
    loop.call_later(1, fired.append, 4)
    run_until_idle(loop)
    assert fired == []
