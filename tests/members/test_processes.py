"""Multi-process nodes in a layout: no list has a node twice, and each node divides its own data."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import InvalidRequest, LimitReached
from sadik.ids import NodeId, node_of, process_number
from sadik.members.layout import Layout, owners_of
from sadik.members.layout_change import LayoutChange
from sadik.members.layout_node import LayoutNode
from sadik.members.processes import division
from sadik.members.staging import LayoutState
from sadik.members.view import NO_NODE, View
from sadik.node.quorums import selection
from tests.members.layouts import changed, clusters, layout_of, nodes_of

A, B, C, D = (NodeId(f"n00{number}") for number in range(4))


def named(layout: Layout, rows: np.ndarray) -> list[list[NodeId]]:
    return [[layout.names[number] for number in row] for row in rows.tolist()]


@st.composite
def layouts(draw: st.DrawFn) -> Layout:
    whole = layout_of(draw(clusters(nodes_max=6)))
    return whole.with_processes({name: draw(st.integers(1, 12)) for name in whole.names})


def test_division_is_pinned() -> None:
    """Stored layouts are checked against it, so it must never change."""
    assert division(16, 2).tolist() == [0] * 8 + [1] * 8
    assert division(16, 3).tolist() == [0, 0, 0, 0, 0, 0, 2, 2, 1, 1, 1, 1, 1, 2, 2, 2]
    assert division(16, 5).tolist() == [0, 0, 0, 0, 3, 3, 2, 2, 1, 1, 1, 4, 3, 2, 4, 4]


@pytest.mark.parametrize("partitions", [1, 8, 1024])
def test_division_is_even_and_moves_only_to_the_new_process(partitions: int) -> None:
    for count in range(2, 65):
        before, after = division(partitions, count - 1), division(partitions, count)
        sizes = np.bincount(after, minlength=count)
        assert sizes.max() - sizes.min() <= 1
        assert (after[before != after] == count - 1).all()


@given(layouts(), st.data())
def test_no_key_has_two_copies_on_one_node(layout: Layout, data: st.DataObject) -> None:
    """This holds for every N, also above the number of nodes, and with fallbacks."""
    up = data.draw(st.sets(st.sampled_from(layout.names)))
    view = View(1, layout, layout.names[0], up)
    by_site = ",".join(f"{zone}=2" for zone in sorted({node.zone for node in layout.nodes}))
    for copies in (1, 3, 16, by_site):
        targets = view.targets(copies)
        assert targets.n == View(1, layout.by_node, layout.names[0], ()).targets(copies).n
        for row in (*targets.primaries.tolist(), *selection.reachable(targets).tolist()):
            nodes = [node_of(view.nodes[number]) for number in row if number != NO_NODE]
            assert len(nodes) == len(set(nodes))


@given(layouts())
def test_processes_change_no_list_of_nodes(layout: Layout) -> None:
    whole = layout.by_node
    assert Layout.decode(layout.encoded) == layout == Layout.from_document(layout.as_document())
    assert [[*map(node_of, row)] for row in named(layout, layout.order)] == named(whole, whole.order)
    assert layout.with_processes(dict.fromkeys(whole.names, 1)) == whole
    assert (layout.width, layout.majority) == (whole.width, whole.majority)


def test_a_single_node_uses_no_process_as_a_fallback() -> None:
    """A fallback would answer that the keys of the dead process do not exist."""
    layout = layout_of(nodes_of(1)).with_processes({A: 4})
    view = View(1, layout, A, {f"{A}~2", f"{A}~4"})
    assert ((selection.coordinators(view.targets(3)) == NO_NODE) == (division(64, 4) == 2)).all()
    assert (view.has_one_node, view.holds_alone, view.alone, view.holders) == (
        True,
        True,
        False,
        [0, 1, 2, 3],
    )


def test_equal_nodes_have_a_partition_in_the_same_process() -> None:
    layout = layout_of(nodes_of(4)).with_processes(dict.fromkeys((A, B, C, D), 4))
    assert all(len({*map(process_number, row)}) == 1 for row in named(layout, owners_of(layout, 3)))


def test_requests_are_forwarded_within_the_node() -> None:
    layout = layout_of(nodes_of(3)).with_processes(dict.fromkeys((A, B, C), 3))
    view = View(1, layout, NodeId(f"{B}~3"), layout.names)
    assert {view.nodes[number] for number in selection.coordinators(view.targets(3))} == {
        B,
        f"{B}~2",
        f"{B}~3",
    }


def test_layout_changes_apply_to_whole_nodes() -> None:
    whole = layout_of(nodes_of(3))
    layout = whole.with_processes({A: 3, B: 2})
    for change, counts in (
        (LayoutChange("join", D, processes=4), {A: 3, B: 2, C: 1, D: 4}),
        (LayoutChange("leave", A), {B: 2, C: 1}),
        (LayoutChange("replace", A, other=D, processes=2), {B: 2, C: 1, D: 2}),
        (LayoutChange("weight", B, 300), {A: 3, B: 2, C: 1}),
    ):
        after = changed(layout, change)
        assert after.processes == counts
        assert after.by_node == changed(whole, msgspec.structs.replace(change, processes=1))


def test_plan_shows_whole_nodes() -> None:
    state = LayoutState(layout_of(nodes_of(1)).with_processes({A: 2}))
    state.stage(LayoutChange("join", B, processes=3))
    document = state.plan().as_document()
    assert [(node["node"], node["after"], node["receives"]) for node in document["nodes"]] == [
        (A, 64, 0),
        (B, 64, 64),
    ]
    assert document["violations"] == ["3 replicas are configured, but there are only 2 nodes"]


def test_changes_that_name_a_process_or_exceed_the_process_limit_are_refused() -> None:
    state = LayoutState(layout_of(nodes_of(4)).with_processes(dict.fromkeys((A, B, C, D), 60)))
    with pytest.raises(InvalidRequest, match=f"{A}~2 is a process of node {A}: specify the node"):
        state.stage(LayoutChange("leave", NodeId(f"{A}~2")))
    with pytest.raises(LimitReached, match=r"too many processes in the layout: 257 \(limit 256\)"):
        state.stage(LayoutChange("join", NodeId("new"), processes=17))
    with pytest.raises(LimitReached, match=r"too many processes in the layout: 260 \(limit 256\)"):
        layout_of(nodes_of(5)).with_processes({node.node: 52 for node in nodes_of(5)})


def test_a_change_of_one_process_has_the_bytes_of_older_versions() -> None:
    """Otherwise the digests of their staged changes would never agree."""
    state = LayoutState(layout_of(nodes_of(1)))
    state.stage(LayoutChange("join", B))
    state.stage(LayoutChange("join", C, processes=2))
    assert msgspec.msgpack.decode(state.export())[1] == [
        ["join", B, 0, "", "", "", 1],
        ["join", C, 0, "", "", "", 2, 2],
    ]
    other = LayoutState(Layout.empty(64))
    other.merge(state.export())
    assert other.staged == state.staged


def test_layouts_with_wrong_processes_are_refused() -> None:
    layout = layout_of(nodes_of(1)).with_processes({A: 2})
    with pytest.raises(InvalidRequest, match="wrong process"):
        replace(layout, assignment=layout.assignment[::-1])
    with pytest.raises(InvalidRequest, match="numbered consecutively"):
        replace(layout, nodes=(layout.nodes[0], LayoutNode(NodeId(f"{A}~3"))))
    for name in ("~2", "a~1", "a~65", "a~02", "a~2~2", "a" * 63 + "~2"):
        with pytest.raises(InvalidRequest):
            replace(layout, nodes=(LayoutNode(node_of(name)), LayoutNode(NodeId(name))))
