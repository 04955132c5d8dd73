"""A placement's node lists become valid replicas, or a refusal that names the placement and its fault."""

from __future__ import annotations

import itertools
import random
from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import InvalidRequest, ProtocolError
from sadik.members.assignment import place
from sadik.members.layout import Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.placements import Placement, Task, placing
from sadik.members.shares import SpreadBounds
from sadik.members.staging import LayoutState, first_layout, plan_of
from tests.installed import installed
from tests.members.layouts import changed, clusters, layout_of, nodes_of

TOKENS, COPYSETS = Placement("tokens", 4), Placement("copysets", 2)


def is_spread(nodes, rows) -> bool:
    bounds = SpreadBounds.of(nodes, rows.shape[1])
    for of, low, high in (
        (bounds.host_of, bounds.host_low, bounds.host_high),
        (bounds.zone_of, bounds.zone_low, bounds.zone_high),
    ):
        counts = np.array([np.bincount(of[row], minlength=len(low)) for row in rows])
        if (counts < low).any() or (counts > high).any():
            return False
    return True


@given(clusters(), st.integers(1, 5), st.integers())
def test_the_replicas_are_the_first_nodes_of_a_list_that_satisfy_the_spread(nodes, replicas, seed):
    width, rng = min(replicas, len(nodes)), random.Random(seed)
    lists = [rng.sample(range(len(nodes)), len(nodes)) for _ in range(4)]
    rows = placing._replicas(lists, Task(nodes, (), 4, width, 0, np.empty((4, 0), np.int64)))
    for listed, row in zip(lists, rows.tolist(), strict=True):
        choices = itertools.combinations(listed, width)
        assert row == list(next(choice for choice in choices if is_spread(nodes, np.array([choice]))))


@given(clusters(), clusters(), st.integers(1, 5), st.sampled_from([Placement(), TOKENS, COPYSETS]))
def test_built_in_placements_handle_any_change_of_any_cluster(nodes, others, replicas, placement):
    # Rings of a million tokens are slow.
    nodes, others = ([capped(node) for node in some] for some in (nodes, others))
    layout = first_layout(nodes, 16, replicas, placement)
    joins = [
        LayoutChange("join", f"x{node.node}", node.capacity, node.host, node.zone) for node in others[:3]
    ]
    after = changed(layout, *joins, *(LayoutChange("leave", node.node) for node in nodes[::2]))
    assert after.placement == placement
    assert is_spread(layout.nodes, layout.assignment)
    assert is_spread(after.nodes, after.assignment)


def capped(node):
    return type(node)(node.node, node.host, node.zone, min(node.capacity, 5000))


def test_the_default_is_the_balanced_assignment_in_the_old_formats():
    nodes = nodes_of(7, zones=3)
    layout = first_layout(nodes, 64)
    assert layout == Layout(1, 64, 3, nodes, place(nodes, 64, 3))
    moving = plan_of(layout, (LayoutChange("leave", "n001"),)).after
    assert (layout.encoded[:2], moving.encoded[:2]) == (b"\x96\x01", b"\x9a\x02")
    assert len(LayoutChange("join", "x").packed) == 7
    assert len(LayoutChange("join", "x", processes=2).packed) == 8


def test_a_placement_is_changed_by_a_plan_and_is_stored_in_the_layout():
    state, other = LayoutState(layout_of(nodes_of(5))), LayoutState(Layout.empty(64))
    state.stage(LayoutChange.of_placement(TOKENS))
    state.stage(LayoutChange("join", "x", processes=2))
    other.merge(state.export())
    assert other.plan().after.placement == TOKENS
    assert other.plan().in_words() == "x joined; the placement is tokens with 4 vnodes"
    moving = other.committed(other.plan())
    assert Layout.decode(moving.encoded).placement == moving.by_node.placement == TOKENS
    assert Layout.from_document(moving.as_document()).placement == TOKENS
    assert moving.reverted().settled().placement == Placement()
    back = changed(moving.settled(), LayoutChange.of_placement(Placement()))
    assert (back.encoded[1], back.placement) == (1, Placement())


def test_staging_the_current_placement_cancels_a_staged_one():
    state = LayoutState(layout_of(nodes_of(3)))
    with pytest.raises(InvalidRequest, match="the placement strategy is already balanced"):
        state.stage(LayoutChange.of_placement(Placement()))
    state.stage(LayoutChange.of_placement(TOKENS))
    state.stage(LayoutChange.of_placement(Placement()))
    assert state.staged == ()


@pytest.mark.parametrize(
    "change", [LayoutChange("placement", ""), LayoutChange("join", "x", placement=TOKENS)]
)
def test_a_change_names_a_node_or_a_placement(change):
    assert "either a node or a placement" in plan_of(layout_of(nodes_of(3)), (change,)).refusal


@pytest.mark.parametrize(
    ("name", "vnodes", "text"),
    [
        ("ring", None, "unknown placement 'ring'; available: balanced, copysets, tokens"),
        (None, 8, "balanced placement strategy does not support vnodes"),
        *(("tokens", vnodes, f"vnodes must be 1 to 1024, not {vnodes}") for vnodes in (-1, 0, 1025)),
    ],
)
def test_an_unknown_placement_or_invalid_vnodes_are_refused(name, vnodes, text):
    with pytest.raises(InvalidRequest, match=text):
        Placement.chosen(name, vnodes)


def test_a_layout_with_wrong_seeds_or_vnodes_is_refused():
    layout = first_layout(nodes_of(3), 4, 3, TOKENS)
    for seeds in ((("n000", "n001"),), (("gone", "x"),), (("n000", ""),)):
        with pytest.raises(InvalidRequest, match="seed"):
            replace(layout, seeds=seeds)
    with pytest.raises(ProtocolError, match="vnodes must be"):
        Layout.decode(layout.encoded.replace(b"tokens\x04", b"tokens\x00"))


@pytest.mark.parametrize(
    ("result", "text"),
    [
        ("1 / 0", "failed: ZeroDivisionError"),
        ("None", "must return a list for each partition, not NoneType"),
        ("[[0, 1, 2]]", "must return 4 lists, one for each partition, not 1"),
        (
            "__import__('itertools').repeat([0, 1, 2])",
            "must return 4 lists, one for each partition, not more",
        ),
        ("[0, 1, 2, 3]", "must return a list for partition 0, not int"),
        (
            "[['n000', 'n001', 'n002']] * 4",
            "returned the invalid node 'n000' for partition 0: expected 0 to 5",
        ),
        ("[[0, 1, -1]] * 4", "returned the invalid node -1 for partition 0"),
        ("[[0, 1, 2.0]] * 4", "returned the invalid node 2.0 for partition 0"),
        ("[[0, 1, 2]] * 3 + [[0, 1, 1]]", "returned a duplicate node for partition 3"),
        ("[[0, 1]] * 4", "returned too few nodes for partition 0: 2 for 3 replicas"),
        ("[[0, 1, 2], [0, 1, 3, 4]] * 2", "returned nodes in too few hosts or zones for partition 1"),
    ],
)
def test_a_faulty_placement_causes_a_refused_plan(result, text, tmp_path):
    (tmp_path / f"{tmp_path.name}.py").write_text(f"def place(task):\n    return {result}\n")
    with installed(tmp_path, {"sadik.placements": {"mine": f"{tmp_path.name}:place"}}):
        plan = plan_of(
            layout_of(nodes_of(6, zones=3), 4), (LayoutChange.of_placement(Placement.chosen("mine")),)
        )
    assert plan.refusal.startswith(f"placement strategy 'mine' {text}")


def test_a_node_without_the_placement_follows_the_layout_but_makes_no_plan():
    layout = Layout.decode(replace(layout_of(nodes_of(4)), placement=Placement("theirs")).encoded)
    assert plan_of(layout, (LayoutChange("join", "x"),)).refusal.startswith("unknown placement 'theirs'")
    assert changed(layout, LayoutChange.of_placement(TOKENS)).placement == TOKENS
