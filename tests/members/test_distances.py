"""Sites ordered by distance: the local site first, in an order that does not change with every heartbeat."""

from __future__ import annotations

from dataclasses import replace

from sadik.comms.transport import LinkStatistics
from sadik.ids import NodeId
from sadik.members.distances import nearest_first, round_trips
from tests.members.layouts import layout_of, nodes_of

LAYOUT = layout_of(nodes_of(8, zones=4), 16)
"""Node number i is in zone i % 4."""
LINK = LinkStatistics(NodeId(""), 0, True, 0, 0, 0, 0, 0, 0, 0, 0)


def links(**round_trip_ms: float) -> list[LinkStatistics]:
    """One link to each node of the given zones, with that zone's round-trip time."""
    return [
        replace(LINK, node=node.node, round_trip_ns=int(round_trip_ms[node.zone] * 1e6))
        for node in LAYOUT.nodes
        if node.zone in round_trip_ms
    ]


def test_round_trip_is_the_median_of_links_that_are_up() -> None:
    """A link that is down, or has no measurement yet, is ignored."""
    zones = {NodeId("a"): "x", NodeId("b"): "x", NodeId("c"): "x", NodeId("d"): "x"}
    measured = [
        replace(LINK, node=node, round_trip_ns=ns) for node, ns in zip(zones, (1, 5, 90, 0), strict=True)
    ]
    unknown_node = replace(LINK, node=NodeId("left"), round_trip_ns=7)
    assert round_trips([*measured, unknown_node], zones) == {"x": 5}
    measured[2] = replace(measured[2], up=False)
    assert round_trips(measured, zones) == {"x": 3}


def test_nearest_site_comes_right_after_the_local_one() -> None:
    """A site without a link comes last."""
    assert nearest_first("z2", lambda: links(z0=80, z1=9, z2=50), LAYOUT, ()) == ("z2", "z1", "z0", "z3")
    assert nearest_first("nowhere", lambda: links(z0=80, z1=9, z2=50, z3=1), LAYOUT, ()) == (
        "z3",
        "z1",
        "z2",
        "z0",
    )


def test_order_stays_until_a_site_is_clearly_nearer() -> None:
    """Each new order needs a new view, with tables for all partitions."""
    before = nearest_first("z0", lambda: links(z0=1, z1=10, z2=11, z3=50), LAYOUT, ())
    assert before == ("z0", "z1", "z2", "z3")
    assert nearest_first("z0", lambda: links(z0=1, z1=12, z2=10, z3=50), LAYOUT, before) == before
    assert nearest_first("z0", lambda: links(z0=1, z1=13, z2=10, z3=50), LAYOUT, before) == (
        "z0",
        "z2",
        "z1",
        "z3",
    )


def test_two_sites_need_no_measuring() -> None:
    layout = layout_of(nodes_of(4, zones=2), 16)
    assert nearest_first("z1", list, layout, ()) == ("z1", "z0")
