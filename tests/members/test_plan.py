"""Plans: what moves, what it costs, what is not met, and what is refused."""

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


def test_gains_are_told_by_name() -> None:
    """Nodes are told apart by name, as their numbers change; order within a partition does not matter."""
    after = layout(2, (A, C, D), [[0, 2], [1, 2], [0, 1], [1, 0]])
    assert gains(BEFORE, after, 2) == {D: [0, 1]}
    assert gains(after, BEFORE, 2) == {B: [0, 1]}


def test_more_replicas_are_gains_and_fewer_are_none() -> None:
    """One node becomes three, and two."""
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
    """With what the way back gains taken away they give exactly the new owners."""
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


def test_plan_tells_what_each_node_holds_receives_and_in_bytes() -> None:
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
    """It is a look ahead, and the same one as often as one looks."""
    state = staged(Layout.founded(LayoutNode(A), 8), LayoutChange("join", B))
    before = state.export()
    assert state.plan().after is state.plan().after
    assert state.export() == before


def test_what_is_left_of_a_large_plan_takes_milliseconds() -> None:
    """All else is done ahead, on another thread: the event loop has other things to do."""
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


# ---- data moves, one change at a time ----


def test_next_change_waits_for_the_data_of_the_last_one() -> None:
    state = staged(Layout.founded(LayoutNode(A), 8), LayoutChange("join", B), LayoutChange("join", C))
    assert state.committed(state.plan()).width == 3
    state.stage(LayoutChange("leave", B))
    assert state.plan().refusal == "layout 2 is still rebalancing: commit when that has finished"
    state.advance()
    state.advance()
    assert state.plan().refusal == ""


def test_keys_of_buckets_with_other_n_change_owners_elsewhere() -> None:
    """A bucket with n = 1 lives on the first node alone, one with n = 4 on a fallback as well: their keys
    change owners where the others' do not.
    """
    rows = BEFORE.assignment.tolist()
    turned = layout(2, (A, B, C), [[1, 0], *rows[1:]])
    assert gains(BEFORE, turned, 2) == {}
    assert owners_change(BEFORE, turned, 2) == []
    assert owners_change(BEFORE, turned, 1) == [0]
    assert owners_change(BEFORE, layout(2, (A, B, C, D), rows), 4) == [0, 1, 2, 3]


# ---- what cannot be met ----


@pytest.mark.parametrize(
    ("nodes", "told"),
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
def test_plan_tells_what_is_not_met(nodes: tuple[LayoutNode, ...], told: list[str]) -> None:
    """People decide whether it is good enough; none of it prevents a commit."""
    found = violations(layout_of(nodes))
    assert [text for text in found if text in told] == told
    assert len(found) == len(told) or "host x" in found[1]


def test_hand_made_layout_that_could_be_better_is_told_apart() -> None:
    """Uneven by choice of the placement, not for want of nodes: worth a look at the placement."""
    rows = [[0, 1]] * 8
    (text,) = violations(layout(2, (A, B, C), rows))
    assert text.endswith("a better placement was not found")


def test_empty_layout_violates_nothing() -> None:
    """There is nobody to hold anything."""
    assert violations(Layout.empty(8)) == []


def test_plan_is_told_in_words() -> None:
    """As the log has it once it is committed."""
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
