"""The balanced assignment: where replicas go, how even the load is, and how little data moves."""

from __future__ import annotations

from collections import Counter

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.ids import NodeId
from sadik.members.assignment import place, put_in_order
from sadik.members.layout import Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.layout_node import LayoutNode
from sadik.members.shares import SpreadBounds, fair_shares
from tests.members.layouts import (
    changed,
    clusters,
    distinct,
    gained_by,
    hosts_of,
    layout_of,
    nodes_of,
    zones_of,
)

SHAPES = {
    "three nodes": nodes_of(3),
    "ten nodes": nodes_of(10),
    "two zones": nodes_of(5, zones=2),
    "uneven zones": nodes_of(4, zones=2, capacities=(100, 100, 300)),
    "nine hosts in three zones": nodes_of(27, hosts=9, zones=3),
    "capacities": nodes_of(12, capacities=(100, 300, 50)),
    "a hundred nodes": nodes_of(100, zones=5, capacities=(100, 1000, 7)),
}

EVEN = sorted(set(SHAPES) - {"uneven zones"})
"""Shapes whose host and zone labels allow a load in proportion to capacity."""


def shares_of(layout: Layout) -> list[int]:
    """The fair share of each node, rounded in the same direction as in the layout."""
    bounds = SpreadBounds.of(layout.nodes, layout.width)
    return fair_shares(layout.nodes, layout.partitions, bounds, layout.held()[0].tolist())


@pytest.mark.parametrize("nodes", SHAPES.values(), ids=SHAPES)
def test_replicas_are_on_distinct_nodes_hosts_and_zones_where_possible(
    nodes: tuple[LayoutNode, ...],
) -> None:
    """The failure of one machine or zone loses as few replicas of a partition as possible."""
    layout = layout_of(nodes, 1024)
    assert min(distinct(layout, list(layout.names))) == 3
    assert min(distinct(layout, hosts_of(layout))) == min(3, len(set(hosts_of(layout))))
    assert min(distinct(layout, zones_of(layout))) == min(3, len(set(zones_of(layout))))


@settings(max_examples=150)
@given(clusters(), st.sampled_from([1, 2, 8, 64]), st.integers(1, 5))
def test_every_placement_is_as_spread_and_as_even_as_labels_allow(
    nodes: tuple[LayoutNode, ...], partitions: int, replicas: int
) -> None:
    """Loads always equal the fair shares, which are feasible for any labels because they come from a flow."""
    layout = layout_of(nodes, partitions, replicas)
    hosts, zones = hosts_of(layout), zones_of(layout)
    assert min(distinct(layout, hosts)) == min(layout.width, len(set(hosts)))
    hosts_in = Counter(zone for _, zone in {*zip(hosts, zones, strict=True)})
    if len(hosts_in) >= layout.width:
        assert min(distinct(layout, zones)) == layout.width
    for row in layout.assignment.tolist():
        used = Counter(zones[number] for number in row)
        # No zone has two more replicas than another zone that has an unused host.
        assert all(used[zone] + 1 >= max(used.values()) or used[zone] >= hosts_in[zone] for zone in hosts_in)
    assert layout.held()[0].tolist() == shares_of(layout)


@pytest.mark.parametrize("nodes", [SHAPES[name] for name in EVEN], ids=EVEN)
def test_load_follows_capacity_within_two_replicas(nodes: tuple[LayoutNode, ...]) -> None:
    """A node stores its share of the data, and coordinates its share of the requests."""
    layout = layout_of(nodes, 1024)
    total = sum(node.capacity for node in nodes)
    held, first = layout.held().tolist()
    ideal = [3 * 1024 * node.capacity / total for node in nodes]
    assert all(abs(count - share) < 2 for count, share in zip(held, ideal, strict=True))
    assert all(abs(count - load / 3) < 1 for count, load in zip(first, held, strict=True))


@settings(max_examples=60)
@given(clusters(), st.sampled_from([8, 64]), st.integers(1, 5))
def test_every_column_of_an_assignment_is_even(
    nodes: tuple[LayoutNode, ...], partitions: int, replicas: int
) -> None:
    """A bucket with fewer replicas uses only the first columns, and its load must be even too."""
    layout = layout_of(nodes, partitions, replicas)
    held = layout.held()[0]
    for column in range(layout.width):
        counts = np.bincount(layout.assignment[:, column], minlength=len(nodes))
        assert (np.abs(counts - held / layout.width) < 2).all()


def test_very_large_node_is_in_every_partition() -> None:
    """A share is capped at one replica per partition, and the rest goes to the other nodes."""
    nodes = (*nodes_of(4), LayoutNode(NodeId("vast"), capacity=1_000_000))
    layout = layout_of(nodes, 256)
    assert layout.held()[0].tolist() == [128, 128, 128, 128, 256]


def test_small_zone_holds_a_copy_of_everything() -> None:
    """Spread comes before capacity: with two zones each has a replica of every partition."""
    nodes = (*nodes_of(4), LayoutNode(NodeId("other"), zone="far", capacity=1))
    layout = layout_of(nodes, 256)
    assert layout.held()[0].tolist() == [128, 128, 128, 128, 256]


# Minimal data movement.


@pytest.mark.parametrize("nodes", SHAPES.values(), ids=SHAPES)
def test_joining_node_takes_its_share_and_nothing_else_moves(nodes: tuple[LayoutNode, ...]) -> None:
    """About 1/n of the data moves, all of it to the new node. Rounding may move one or two more replicas."""
    before = layout_of(nodes, 1024)
    zone = nodes[0].zone
    after = changed(before, LayoutChange("join", NodeId("late"), zone=zone, host="late"))
    held = int(after.held()[0][after.number_of(NodeId("late"))])
    gained = gained_by(before, after)
    assert gained.pop("late") == held
    assert sum(gained.values()) <= 2
    if len({node.capacity for node in nodes} | {100}) == 1 and len(set(zones_of(before))) == 1:
        assert held == pytest.approx(3 * 1024 / (len(nodes) + 1), abs=1)


@pytest.mark.parametrize("nodes", SHAPES.values(), ids=SHAPES)
def test_leaving_node_moves_only_what_it_had(nodes: tuple[LayoutNode, ...]) -> None:
    """The other nodes keep their replicas. Rounding may move one or two more."""
    before = layout_of(nodes, 1024)
    after = changed(before, LayoutChange("leave", nodes[1].node))
    given = gained_by(after, before)
    assert given.pop(nodes[1].node) == before.held()[0][1]
    assert sum(given.values()) <= 2


def test_replacing_node_takes_over_exactly_the_old_ones_partitions() -> None:
    """The replacement takes the same positions in the preference lists, and no other node is affected."""
    before = layout_of(nodes_of(7, zones=3), 256)
    after = changed(before, LayoutChange("replace", NodeId("n003"), zone="z0", other=NodeId("new")))
    names = {"n003": "new"}
    for old, new in zip(before.assignment.tolist(), after.assignment.tolist(), strict=True):
        expected = [names.get(before.names[number], before.names[number]) for number in old]
        assert [after.names[number] for number in new] == expected


def test_new_zone_moves_only_what_the_spread_requires() -> None:
    """Two zones become three: of each partition one replica goes to the new zone, the others stay."""
    before = layout_of(nodes_of(4, zones=2), 256)
    after = changed(before, LayoutChange("join", NodeId("third"), zone="z9"))
    assert gained_by(before, after) == {"third": 256}
    assert min(distinct(after, zones_of(after))) == 3


def test_changing_a_weight_moves_only_the_difference() -> None:
    """A node whose capacity is halved gives up about half its replicas, and no other node gives up any."""
    before = layout_of(nodes_of(8), 1024)
    after = changed(before, LayoutChange("weight", NodeId("n002"), capacity=50))
    assert gained_by(after, before).keys() == {"n002"}
    assert after.held()[0][2] == pytest.approx(3 * 1024 * 50 / 750, abs=1)


@settings(max_examples=100)
@given(clusters(), clusters(), st.sampled_from([8, 64]), st.integers(1, 4))
def test_any_cluster_becomes_any_other(
    old: tuple[LayoutNode, ...], new: tuple[LayoutNode, ...], partitions: int, replicas: int
) -> None:
    """Whatever changes at once, including labels, the result is as good as a fresh assignment."""
    before = layout_of(old, partitions, replicas)
    rows = place(new, partitions, replicas, before=(before.names, before.assignment))
    after = Layout(2, partitions, replicas, new, rows)
    assert min(distinct(after, hosts_of(after))) == min(after.width, len(set(hosts_of(after))))
    bounds = SpreadBounds.of(new, after.width)
    for group, low, high in (
        (bounds.host_of, bounds.host_low, bounds.host_high),
        (bounds.zone_of, bounds.zone_low, bounds.zone_high),
    ):
        for row in after.assignment:
            counts = np.bincount(group[row], minlength=len(low))
            assert (counts >= low).all()
            assert (counts <= high).all()
    assert after.held()[0].sum() == partitions * after.width
    assert after.held()[0].tolist() == shares_of(after)


@settings(max_examples=60)
@given(clusters(), st.sampled_from([8, 64]), st.integers(1, 4))
def test_nothing_moves_where_nothing_changes(
    nodes: tuple[LayoutNode, ...], partitions: int, replicas: int
) -> None:
    """Placing the same nodes again reproduces the layout."""
    rows = place(nodes, partitions, replicas)
    names = [node.node for node in nodes]
    assert (place(nodes, partitions, replicas, before=(names, rows)) == rows).all()


def test_pairs_of_nodes_share_about_equally_many_partitions() -> None:
    """A down node's fallbacks, and a lost node's refill sources, are spread over all other nodes."""
    layout = layout_of(nodes_of(10), 1024)
    pairs = Counter(
        (node, other) for row in layout.assignment.tolist() for node in row for other in row if node != other
    )
    mean = 1024 * 6 / 90
    assert len(pairs) == 90
    assert all(0.5 * mean < count < 1.6 * mean for count in pairs.values())


def test_new_node_is_first_primary_for_its_share_without_reordering_others() -> None:
    """The coordinator changes for few more partitions than the new node's share requires."""
    before = layout_of(nodes_of(3), 1024)
    after = changed(before, LayoutChange("join", NodeId("x"), zone="z0"))
    first = [before.names[row[0]] for row in before.assignment.tolist()]
    now = [after.names[row[0]] for row in after.assignment.tolist()]
    others = sum(old != new for old, new in zip(first, now, strict=True) if new != "x")
    assert now.count("x") == 256
    assert others < 64


# Preference order.


def test_a_full_zone_replaces_a_duplicate_host_with_an_unused_one() -> None:
    """An unused host needs a replica in a zone that is at its limit, so one of two on another host must go.

    Counting by zone alone found no violation, and then no node could take the free slot.
    """
    nodes = [*(("a1", "a"), ("a2", "a"), ("a3", "a")), *(("b1", "b"), ("b2", "b")), ("c1", "c"), ("c2", "c")]
    after = tuple(LayoutNode(NodeId(name), host, "z1" if host == "c" else "z0") for name, host in nodes)
    rows = np.array([[0, 1, 5, 7]] * 8, dtype=np.uint16)
    names = [*(node.node for node in after), NodeId("gone")]
    layout = Layout(2, 8, 4, after, place(after, 8, 4, before=(names, rows)))
    assert distinct(layout, hosts_of(layout)) == [3] * 8
    assert (layout.assignment < 3).sum(axis=1).tolist() == [1] * 8


def test_groups_of_nodes_that_share_no_partition_are_ordered_independently():
    """With few copysets, a node above its share may have no path to any node below its share."""
    rng = np.random.default_rng(1)
    for _ in range(300):
        rows = np.array([8 * group + rng.permutation(8)[:3] for group in range(8) for _ in range(8)])
        put_in_order(rows, np.zeros((len(rows), 64), np.uint64), range(len(rows)), 64)
        held, first = (np.bincount(part.ravel(), minlength=64) for part in (rows, rows[:, 0]))
        assert (abs(3 * first - held) < 3).all()
