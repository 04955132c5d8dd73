"""Lines of the log that would repeat with every attempt."""

from __future__ import annotations

from sadik.comms.dial import PAUSE_NS, LogThrottle
from sadik.sim.runtime.outside import EPOCH_MS
from tests.clocks import HandClock


def test_a_line_comes_once_in_a_while_however_often_there_is_a_reason() -> None:
    clock = HandClock(EPOCH_MS)
    seldom = LogThrottle(clock)
    assert [seldom.is_due("n3 is refused") for _ in range(5)] == [True, False, False, False, False]
    assert seldom.is_due("n4 is refused")
    clock.now_ms += PAUSE_NS // 1_000_000
    assert seldom.is_due("n3 is refused")
    assert not seldom.is_due("n3 is refused")


def test_strangers_under_ever_new_names_fill_no_memory() -> None:
    seldom = LogThrottle(HandClock(EPOCH_MS))
    assert all(seldom.is_due(f"n{number} is refused") for number in range(5000))
    assert len(seldom._due_ns) <= 1000
