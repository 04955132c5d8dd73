"""The horizon advances only after all nodes have had half an hour for repairs."""

from __future__ import annotations

import pytest

from sadik.ids import timestamp_at
from sadik.node.purging.horizon import Horizon
from tests.clocks import NOON

AGE_MS, STEP_MS = 86_400_000, 600_000


@pytest.mark.parametrize(
    ("interval_ms", "events", "advances"),
    [
        (1000, ".....", "---++"),
        (1000, "....d....", "---+----+"),
        (1000, "....p.", "---+-+"),
        (1000, "....pp.....", "---+------+"),
        (1000, ".h...", "----+"),
        (1000, "....hhh.h.", "---+---+-+"),
        (1000, "....hhhh....", "---+-------+"),
        (2 * STEP_MS, ".......", "------+"),
        (0, "....r.d....r", "----++-----+"),
    ],
)
def test_the_horizon_waits_for_repairs(interval_ms, events, advances):
    """Each letter is ten minutes: a node is Down, Hints wait, this node is Paused, or a Repair ends."""
    horizon, found = Horizon(AGE_MS, interval_ms), ""
    for step, event in enumerate(events):
        now_ms, rounds = NOON + step * STEP_MS, events[: step + 1].count("r")
        if event != "p":
            horizon.advance([True, event != "d"], now_ms, rounds, has_waiting_hints=event == "h")
        found += "+" if horizon.timestamp == timestamp_at(now_ms - AGE_MS) else "-"
    assert found == advances
