"""Throttling of log lines that would repeat with every connection attempt."""

from __future__ import annotations

from sadik.comms.dial import PAUSE_NS, LogThrottle
from sadik.sim.runtime.outside import EPOCH_MS
from tests.clocks import HandClock


def test_a_repeated_line_is_logged_once_per_interval() -> None:
    clock = HandClock(EPOCH_MS)
    throttle = LogThrottle(clock)
    assert [throttle.is_due("n3 is refused") for _ in range(5)] == [True, False, False, False, False]
    assert throttle.is_due("n4 is refused")
    clock.now_ms += PAUSE_NS // 1_000_000
    assert throttle.is_due("n3 is refused")
    assert not throttle.is_due("n3 is refused")


def test_memory_is_bounded_for_many_distinct_lines() -> None:
    throttle = LogThrottle(HandClock(EPOCH_MS))
    assert all(throttle.is_due(f"n{number} is refused") for number in range(5000))
    assert len(throttle._due_ns) <= 1000
