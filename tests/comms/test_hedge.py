"""Patience with a node that coordinates a read."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from sadik.comms.hedge import FIRST_NS, LEAST_NS, HedgeDelays
from sadik.ids import NodeId

NEAR, FAR = NodeId("near"), NodeId("far")
MS = 1_000_000


def test_patience_follows_what_answers_take() -> None:
    """A node behind a slow line is waited for longer than one next door, and an unknown one for a second."""
    hedge = HedgeDelays()
    for number in range(100):
        hedge.observe(NEAR, 1 * MS + number % 3)
        hedge.observe(FAR, (300 + number % 7) * MS)
    assert hedge.timeout_ns(NEAR) == LEAST_NS
    assert 300 * MS < hedge.timeout_ns(FAR) < 400 * MS
    assert hedge.timeout_ns(NodeId("new")) == FIRST_NS


@given(st.integers(1, 10_000 * MS), st.lists(st.integers(0, 100), min_size=200, max_size=200))
def test_answers_within_a_tenth_of_the_usual_are_not_hedged(usual_ns: int, share: list[int]) -> None:
    """Else every busy moment would double the reads."""
    hedge = HedgeDelays()
    for one in share:
        hedge.observe(NEAR, usual_ns + usual_ns * one // 1000)
    assert hedge.timeout_ns(NEAR) >= usual_ns
