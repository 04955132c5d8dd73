"""Layout plans: what moves, what it costs, which goals are violated, and what is refused."""

from __future__ import annotations

import time

import msgspec
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.ids import NodeId
from sadik.members.layout import Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.layout_node import LayoutNode
from sadik.members.plan import gains, owners_change, violations
from sadik.members.rebalancing_reports import CopiesChange, missing_majority
from sadik.members.staging import LayoutState
from tests.members.layouts import changed, clusters, layout_of, nodes_of

A, B, C, D = (NodeId(name) for name in ("amber", "birch", "cedar", "dogwood"))


def layout(version: int, names: tuple[NodeId, ...], rows: list[list[int]]) -> Layout:
    nodes = tuple(LayoutNode(name) for name in names)
    return Layout(version, len(rows), 2, nodes, np.array(rows, np.uint16))


BEFORE = layout(1, (A, B, C), [[0, 1], [1, 2], [2, 0], [0, 2]])


def staged(base: Layout, *changes: LayoutChange) -> LayoutState:
    state = LayoutState(base)
    for change in changes:
        state.stage(change)
    return state


def test_gains_are_reported_by_node_name() -> None:
    """Node numbers change between layouts, but names do not. The order within a partition is irrelevant."""
    after = layout(2, (A, C, D), [[0, 2], [1, 2], [0, 1], [1, 0]])
    assert gains(BEFORE, after, 2) == {D: [0, 1]}
    assert gains(after, BEFORE, 2) == {B: [0, 1]}


def test_more_replicas_are_gains_and_fewer_are_none() -> None:
    """One node grows to three, which then shrink to two."""
    alone = Layout.founded(LayoutNode(A), 2)
    three = changed(alone, LayoutChange("join", B), LayoutChange("join", C))
    assert gains(alone, three, 3) == {B: [0, 1], C: [0, 1]}
    assert gains(three, changed(three, LayoutChange("leave", B)), 3) == {}
    assert gains(Layout.empty(2), three, 3) == {A: [0, 1], B: [0, 1], C: [0, 1]}


@settings(max_examples=60)
@given(clusters(), clusters(), st.integers(1, 4))
def test_gains_lead_from_one_layout_to_the_other(
    old: tuple[LayoutNode, ...], new: tuple[LayoutNode, ...], replicas: int
) -> None:
    """Removing the gains of the reverse change and adding these gives exactly the new owners."""
    before, after = layout_of(old, 16, replicas), layout_of(new, 16, replicas)
    held = [{before.names[number] for number in row} for row in before.assignment.tolist()]
    for node, partitions in gains(after, before, replicas).items():
        for partition in partitions:
            held[partition].remove(node)
    for node, partitions in gains(before, after, replicas).items():
        for partition in partitions:
            assert node not in held[partition]
            held[partition].add(node)
    assert held == [{after.names[number] for number in row} for row in after.assignment.tolist()]


def test_plan_reports_the_partitions_and_bytes_that_each_node_holds_and_receives() -> None:
    """Each replica that moves counts with the average size."""
    base = changed(Layout.founded(LayoutNode(A), 8), LayoutChange("join", B), LayoutChange("join", C))
    plan = staged(base, LayoutChange("replace", B, other=D)).plan(partition_bytes=15)
    document = plan.as_document()
    assert document["nodes"] == [
        {"node": A, "before": 8, "after": 8, "receives": 0, "bytes": 0},
        {"node": B, "before": 8, "after": 0, "receives": 0, "bytes": 0},
        {"node": C, "before": 8, "after": 8, "receives": 0, "bytes": 0},
        {"node": D, "before": 0, "after": 8, "receives": 8, "bytes": 120},
    ]
    assert (document["version"], document["base_version"]) == (3, 2)
    assert (document["moves"], document["bytes"]) == (8, 120)
    assert document["changes"] == [{"action": "replace", "node": B, "with": D}]
    assert (document["violations"], document["refusal"]) == ([], None)
    assert msgspec.json.decode(msgspec.json.encode(document)) == document


def test_plan_changes_nothing() -> None:
    """A plan is a preview, and repeated calls give the same one."""
    state = staged(Layout.founded(LayoutNode(A), 8), LayoutChange("join", B))
    before = state.export()
    assert state.plan().after is state.plan().after
    assert state.export() == before


def test_a_precomputed_large_plan_takes_only_milliseconds() -> None:
    """The rest is computed ahead on another thread, so that it does not block the event loop."""
    rows = np.arange(3 * 16_384, dtype=np.uint16).reshape(-1, 3) % 200

    def took_ns() -> int:
        state = staged(Layout(1, 16_384, 3, nodes_of(200), rows), LayoutChange("leave", NodeId("n007")))
        state.plan_ahead()()
        began_ns = time.thread_time_ns()
        plan = state.plan(partition_bytes=100)
        assert missing_majority(plan.after, {NodeId("n008")}, [CopiesChange(3, 3), CopiesChange(5, 5)]) == ""
        assert plan.as_document()["moves"] >= 3 * 16_384 // 200
        return time.thread_time_ns() - began_ns

    # Other processes, or a garbage collection, may slow one attempt down.
    assert any(took_ns() < 20_000_000 for _ in range(3))


# Rebalancing handles one change at a time.


def test_next_commit_waits_until_the_last_rebalancing_has_finished() -> None:
    state = staged(Layout.founded(LayoutNode(A), 8), LayoutChange("join", B), LayoutChange("join", C))
    assert state.committed(state.plan()).width == 3
    state.stage(LayoutChange("leave", B))
    assert state.plan().refusal == "layout 2 is still rebalancing: commit when that has finished"
    state.advance()
    state.advance()
    assert state.plan().refusal == ""


def test_the_partitions_that_change_owners_depend_on_n() -> None:
    """A bucket with n = 1 lives only on the first node, and one with n = 4 also on a fallback. Their keys
    therefore change owners in partitions where those of other buckets do not."""
    rows = BEFORE.assignment.tolist()
    reordered = layout(2, (A, B, C), [[1, 0], *rows[1:]])
    assert gains(BEFORE, reordered, 2) == {}
    assert owners_change(BEFORE, reordered, 2) == []
    assert owners_change(BEFORE, reordered, 1) == [0]
    assert owners_change(BEFORE, layout(2, (A, B, C, D), rows), 4) == [0, 1, 2, 3]


# Violations.


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        (nodes_of(3), []),
        (nodes_of(6, hosts=3, zones=3), []),
        (nodes_of(2), ["3 replicas are configured, but there are only 2 nodes"]),
        (
            nodes_of(6, hosts=2),
            ["some partitions have their 3 replicas on 2 hosts, because there are no more"],
        ),
        (
            nodes_of(6, zones=2),
            ["some partitions have their 3 replicas on 2 zones, because there are no more"],
        ),
        (
            (*nodes_of(3), LayoutNode(NodeId("vast"), zone="z0", capacity=900)),
            [
                "node vast holds 64 replicas, but its fair share is 144, "
                "and 3 other nodes are also unbalanced: replicas must be on distinct nodes, hosts and zones"
            ],
        ),
        (
            (*nodes_of(4), LayoutNode(NodeId("w1"), "x", "z0"), LayoutNode(NodeId("w2"), "x", "z1")),
            [
                "some partitions have their 3 replicas on 2 zones, because there are no more",
                "host x is in several zones, so two replicas of a partition may both be on it",
            ],
        ),
    ],
    ids=["met", "labels met", "nodes", "hosts", "zones", "capacity", "labels contradict"],
)
def test_plan_reports_violations(nodes: tuple[LayoutNode, ...], expected: list[str]) -> None:
    """The operator decides whether the layout is good enough. No violation prevents a commit."""
    reported = violations(layout_of(nodes))
    assert [text for text in reported if text in expected] == expected
    assert len(reported) == len(expected) or "host x" in reported[1]


def test_avoidable_imbalance_is_blamed_on_the_placement() -> None:
    """The layout is uneven although there are enough nodes, so the placement needs attention."""
    rows = [[0, 1]] * 8
    (text,) = violations(layout(2, (A, B, C), rows))
    assert text.endswith("a better placement was not found")


def test_empty_layout_violates_nothing() -> None:
    """It has no nodes."""
    assert violations(Layout.empty(8)) == []


def test_plan_is_summarized_in_words() -> None:
    """The log shows this text once the plan is committed."""
    state = LayoutState(layout_of(nodes_of(5)))
    for node in nodes_of(8)[5:7]:
        state.stage(LayoutChange("join", NodeId(node.node), node.capacity, node.host, node.zone))
    state.stage(LayoutChange("leave", NodeId("n000")))
    state.stage(LayoutChange("weight", NodeId("n001"), 50))
    new = nodes_of(8)[7]
    state.stage(LayoutChange("replace", NodeId("n002"), 0, new.host, new.zone, NodeId(new.node)))
    assert state.plan().in_words() == (
        "n005 and n006 joined; n000 left; n001 has capacity 50; n007 took the place of n002"
    )
