"""Preference lists: the order of fallbacks, which every node computes alike."""

from __future__ import annotations

from collections import Counter

import numpy as np
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.hashing.digest import BLAKE3
from sadik.ids import NodeId
from sadik.members.layout import Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.layout_node import LayoutNode
from sadik.members.preference import preference_order, scores_of
from tests.members.layouts import changed, clusters, gained_by, hosts_of, layout_of, nodes_of, zones_of


def test_load_of_a_node_that_leaves_spreads_over_all_others() -> None:
    """No two nodes share all their partitions, so no single one inherits the work of another."""
    before = layout_of(nodes_of(10), 1024)
    after = changed(before, LayoutChange("leave", NodeId("n004")))
    received = gained_by(before, after)
    assert len(received) == 9
    assert max(received.values()) <= 2 + 3 * 1024 / 10 / 9


def naive_order(layout: Layout, partition: int) -> list[int]:
    """A direct implementation of the rule: the least used host, then zone, then the lowest score."""
    hosts, zones = hosts_of(layout), zones_of(layout)
    scores = scores_of(layout.names, layout.partitions)[partition].tolist()
    row = layout.assignment[partition].tolist()
    while len(row) < len(layout.nodes):
        used_hosts = Counter(hosts[number] for number in row)
        used_zones = Counter(zones[number] for number in row)
        rest = [number for number in range(len(layout.nodes)) if number not in row]
        row.append(
            min(
                rest,
                key=lambda number: (used_hosts[hosts[number]], used_zones[zones[number]], scores[number]),
            )
        )
    return row


@settings(max_examples=150)
@given(clusters(nodes_max=12), st.integers(1, 4))
def test_order_matches_the_naive_rule(nodes: tuple[LayoutNode, ...], replicas: int) -> None:
    """The vectorized sort equals choosing one fallback at a time."""
    layout = layout_of(nodes, 16, replicas)
    for partition in range(layout.partitions):
        assert layout.order[partition].tolist() == naive_order(layout, partition)


def test_fallbacks_of_a_node_are_all_other_nodes() -> None:
    """When a node is down, every other node is the fallback for some of its partitions."""
    layout = layout_of(nodes_of(20), 1024)
    fallback_counts = Counter(layout.order[(layout.assignment == 7).any(axis=1), 3].tolist())
    assert len(fallback_counts) == 19
    assert max(fallback_counts.values()) < 3 * 154 / 19


def test_order_and_scores_are_pinned() -> None:
    """Every node computes the order for itself: nodes of two releases must come to the same one."""
    scores = scores_of(["amber", "birch"], 2)
    assert int(scores[1, 0]) == int.from_bytes(BLAKE3.digest(b"\0\0\0\1amber")[:8], "big")
    nodes = nodes_of(12, hosts=8, zones=3)
    rows = np.array([[number % 12, (number + 1) % 12, (number + 2) % 12] for number in range(64)], np.uint16)
    order = preference_order(nodes, rows)
    assert BLAKE3.digest(order.astype("<u2").tobytes()).hex() == "06331fc25ac7f0ddfa3f2c289632b95e"
