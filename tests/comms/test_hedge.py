"""How long to wait for a node that coordinates a read, before hedging it."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from sadik.comms.hedge import FIRST_NS, LEAST_NS, HedgeDelays
from sadik.ids import NodeId

LOCAL, REMOTE = NodeId("near"), NodeId("far")
MS = 1_000_000


def test_hedge_delay_follows_observed_latency() -> None:
    """A node behind a slow link gets more time than a nearby one, and an unknown node gets a second."""
    hedge = HedgeDelays()
    for number in range(100):
        hedge.observe(LOCAL, 1 * MS + number % 3)
        hedge.observe(REMOTE, (300 + number % 7) * MS)
    assert hedge.timeout_ns(LOCAL) == LEAST_NS
    assert 300 * MS < hedge.timeout_ns(REMOTE) < 400 * MS
    assert hedge.timeout_ns(NodeId("new")) == FIRST_NS


@given(st.integers(1, 10_000 * MS), st.lists(st.integers(0, 100), min_size=200, max_size=200))
def test_replies_within_a_tenth_of_the_usual_latency_are_not_hedged(usual_ns: int, share: list[int]) -> None:
    """Otherwise every load spike would double the reads."""
    hedge = HedgeDelays()
    for permille in share:
        hedge.observe(LOCAL, usual_ns + usual_ns * permille // 1000)
    assert hedge.timeout_ns(LOCAL) >= usual_ns
