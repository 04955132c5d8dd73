"""When a layout may take its next rebalancing step, and which nodes must receive data for it."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.errors import ProtocolError
from sadik.ids import NodeId
from sadik.members.layout import COPYING, Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.rebalancing_reports import (
    CopiesChange,
    RebalancingReport,
    RebalancingReports,
    changing_partitions,
    incoming,
    waits_for,
)
from tests.members.layouts import changed, clusters, layout_of, nodes_of

THREE_REPLICAS, ONE_REPLICA = [CopiesChange(3, 3)], [CopiesChange(1, 1)]
N0, N1, N2, N9 = (NodeId(name) for name in ("n000", "n001", "n002", "n009"))


def joined() -> Layout:
    """Three nodes, and a fourth that has just joined."""
    before = layout_of(nodes_of(3))
    return replace(changed(before, LayoutChange("join", N9)), before=before, step=COPYING)


def reports_of(layout: Layout, *nodes: NodeId, unlinked: tuple[NodeId, ...] = ()) -> RebalancingReports:
    reports = RebalancingReports()
    for node in nodes:
        reports.put(RebalancingReport(node, 1, 1, layout.mark, unlinked))
    return reports


def test_step_waits_for_every_linked_node() -> None:
    layout = joined()
    assert (
        waits_for(layout, RebalancingReports(), layout.all_nodes, THREE_REPLICAS)
        == "no node has applied the layout yet"
    )
    assert "n002" in waits_for(layout, reports_of(layout, N0, N1, N9), layout.all_nodes, THREE_REPLICAS)
    assert waits_for(layout, reports_of(layout, N0, N1, N2, N9), layout.all_nodes, THREE_REPLICAS) == ""
    assert "no node" in waits_for(
        layout.advanced(), reports_of(layout, N0, N1, N2, N9), layout.all_nodes, THREE_REPLICAS
    )


def test_step_does_not_wait_for_a_node_without_any_link() -> None:
    layout = joined()
    assert (
        waits_for(layout, reports_of(layout, N0, N1, N9, unlinked=(N2,)), layout.all_nodes, THREE_REPLICAS)
        == ""
    )
    # A node that still has a link to it might send it requests.
    partly = reports_of(layout, N0, N1, unlinked=(N2,))
    partly.put(RebalancingReport(N9, 1, 1, layout.mark))
    assert "n002" in waits_for(layout, partly, layout.all_nodes, THREE_REPLICAS)


def test_step_ignores_isolated_nodes_unless_they_share_a_changing_partition() -> None:
    """One of the two down nodes had applied the step, while it still had links to all nodes."""
    before = layout_of(nodes_of(9), 4)
    layout = replace(changed(before, LayoutChange("leave", N0)), before=before, step=COPYING)
    changing = changing_partitions(layout, THREE_REPLICAS[0])
    replicas = {
        partition: {side.names[i] for side in (before, layout) for i in side.order[partition, :3]}
        for partition in changing
    }
    acted, late = next(
        pair
        for pair in combinations(layout.names, 2)
        if not any({*pair} <= nodes for nodes in replicas.values())
    )
    reports = reports_of(layout, *({*layout.all_nodes} - {acted, late}), unlinked=(acted, late))
    reports.put(RebalancingReport(acted, 1, 1, layout.mark))
    assert waits_for(layout, reports, layout.all_nodes, THREE_REPLICAS) == ""
    # These two might form a quorum by themselves.
    acted, late = next(
        pair for pair in combinations(layout.names, 2) if any({*pair} <= nodes for nodes in replicas.values())
    )
    reports = reports_of(layout, *({*layout.all_nodes} - {acted, late}), unlinked=(acted, late))
    reports.put(RebalancingReport(acted, 1, 1, layout.mark))
    assert "most replicas" in waits_for(layout, reports, layout.all_nodes, THREE_REPLICAS)


def test_step_waits_if_the_absent_nodes_could_form_a_quorum() -> None:
    """Two of three replicas could keep serving by the previous step, without any reachable node."""
    layout = joined()
    assert "most replicas" in waits_for(
        layout, reports_of(layout, N0, N9, unlinked=(N1, N2)), layout.all_nodes, THREE_REPLICAS
    )
    # For buckets with one replica, each absent node may hold the only one.
    assert "most replicas" in waits_for(
        layout, reports_of(layout, N0, N1, N9, unlinked=(N2,)), layout.all_nodes, ONE_REPLICA
    )


@settings(max_examples=100)
@given(clusters(), clusters(), st.integers(1, 5), st.integers(1, 6), st.integers(1, 6))
def test_any_read_quorum_of_the_new_replicas_knows_every_write(
    first: tuple, second: tuple, replicas: int, n: int, n_before: int
) -> None:
    """Nodes in ``incoming`` get all that a quorum of the old replicas had. The others keep what they had."""
    before = layout_of(first, 16, replicas)
    layout = replace(layout_of(second, 16, replicas), version=2, before=before, step=COPYING)
    whole = incoming(layout, CopiesChange(n, n_before))
    for partition in range(16):
        old = [before.names[number] for number in before.order[partition, :n_before]]
        new = [layout.names[number] for number in layout.order[partition, :n]]
        for writers in combinations(old, len(old) // 2 + 1):
            for readers in combinations(new, len(new) // 2 + 1):
                assert any(node in writers or partition in whole.get(node, ()) for node in readers)


def test_reports_converge_in_any_order() -> None:
    first, second = RebalancingReports(), RebalancingReports()
    first.put(RebalancingReport(N0, 1, 1, 8))
    first.put(RebalancingReport(N0, 1, 2, 9))
    second.put(RebalancingReport(N0, 2, 1, 8, (N1,)))
    second.put(RebalancingReport(N1, 1, 1, 8))
    exported = first.export()
    assert first.merge(second.export())
    assert not second.merge(exported)
    assert first.digest() == second.digest()
    assert not first.put(RebalancingReport(N0, 1, 3, 10))
    with pytest.raises(ProtocolError, match="reports"):
        first.merge(b"\x01")
