"""Fair shares add up, stay within the host and zone bounds, and are rounded so that little data moves."""

from __future__ import annotations

import numpy as np
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.members.layout_node import LayoutNode
from sadik.members.shares import SpreadBounds, fair_shares
from tests.members.layouts import clusters, nodes_of


@settings(max_examples=100)
@given(clusters(), st.integers(1, 1024), st.integers(1, 5), st.data())
def test_shares_add_up_within_their_bounds(
    nodes: tuple[LayoutNode, ...], partitions: int, replicas: int, data: st.DataObject
) -> None:
    """Every replica has an owner, no node exceeds the partition count, and no host or zone its bounds."""
    width = min(replicas, len(nodes))
    bounds = SpreadBounds.of(nodes, width)
    held = data.draw(st.lists(st.integers(0, partitions), min_size=len(nodes), max_size=len(nodes)))
    shares = np.array(fair_shares(nodes, partitions, bounds, held))
    assert shares.sum() == width * partitions
    assert (shares >= 0).all()
    assert (shares <= partitions).all()
    for group, low, high in (
        (bounds.host_of, bounds.host_low, bounds.host_high),
        (bounds.zone_of, bounds.zone_low, bounds.zone_high),
    ):
        sums = np.bincount(group, weights=shares, minlength=len(low))
        assert (sums >= low * partitions).all()
        assert (sums <= high * partitions).all()


def test_rounding_favours_those_that_hold_more() -> None:
    """Three nodes cannot share 8 replicas evenly, so a node that has three keeps them."""
    nodes = nodes_of(3)
    bounds = SpreadBounds.of(nodes, 1)
    for held in ([3, 3, 2], [3, 2, 3], [2, 3, 3]):
        assert fair_shares(nodes, 8, bounds, held) == held
