"""Views: key partitions and request targets, checked against a naive implementation of the rules."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import numpy.typing as npt
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.ids import NodeId
from sadik.kernels import digest as kernel
from sadik.members.layout import COPYING, SETTLED, Layout
from sadik.members.layout_node import LayoutNode
from sadik.members.view import NO_NODE, View
from sadik.node.quorums import selection
from tests import strategies
from tests.members.layouts import clusters, layout_of, nodes_of, partition_digests

STRANGER = NodeId("stranger")


def fast_row(view: View, partition: int, n: int) -> tuple[list[int], int, int]:
    """Return (reachable, coordinator, live primaries) of a partition, computed naively from the rules."""
    order = view.order[partition].tolist()
    primaries, rest = order[:n], [number for number in order[n:] if view.up[number]]
    live = [number for number in primaries if view.up[number]]
    reachable = [number if number in live else NO_NODE for number in primaries]
    own = view.sites[view.me] if view.me >= 0 else None
    # Prefer a fallback in the site of the primary that is down, then in this node's site, then anywhere.
    for site_of in (view.sites.__getitem__, lambda _: own if live else None, lambda _: -1):
        for fallback_node in [*rest]:
            for index, number in enumerate(primaries):
                if reachable[index] == NO_NODE and site_of(number) in (view.sites[fallback_node], -1):
                    reachable[index] = fallback_node
                    rest.remove(fallback_node)
                    break
    reachable_nodes = [number for number in reachable if number != NO_NODE]
    if view.me in primaries or (not live and view.me in reachable_nodes):
        coordinator = view.me
    elif live:
        # The next live primary after this node, in cyclic order of all nodes.
        coordinator = min(live, key=lambda number: (view.sites[number], (number - view.me) % 0x10000))
    else:
        coordinator = reachable_nodes[0] if reachable_nodes else NO_NODE
    return reachable, coordinator, len(live)


@settings(max_examples=150)
@given(clusters(), st.sampled_from([1, 2, 64]), st.integers(1, 4), st.data())
def test_targets_match_the_naive_rules(
    nodes: tuple[LayoutNode, ...], partitions: int, replicas: int, data: st.DataObject
) -> None:
    """Sloppy quorum: the first n reachable nodes, each fallback for one primary (Dynamo 4.6)."""
    layout = layout_of(nodes, partitions, replicas)
    me = data.draw(st.sampled_from([*layout.names, STRANGER]))
    up = data.draw(st.sets(st.sampled_from(layout.names)))
    view = View(1, layout, me, up)
    for n in range(1, 6):
        targets = view.targets(n)
        assert targets.n == view.effective_n(n) == min(n, len(nodes))
        assert targets.everywhere == (n >= len(nodes))
        assert (targets.primaries == layout.order[:, : targets.n]).all()
        for partition in range(partitions):
            reachable, coordinator, live = fast_row(view, partition, targets.n)
            assert selection.reachable(targets)[partition].tolist() == reachable
            assert selection.coordinators(targets)[partition] == coordinator
            assert targets.live_primaries[partition] == live


def test_view_reports_which_nodes_are_up_and_its_own_index() -> None:
    """The local node is always reachable, and names that are not in the layout are ignored."""
    layout = layout_of(nodes_of(3))
    view = View(7, layout, NodeId("n001"), ["n002", "other"])
    assert (view.number, view.me, view.up, view.alone) == (7, 1, (False, True, True), False)
    outside = View(8, layout, STRANGER, layout.names)
    assert (outside.me, outside.up, outside.alone) == (-1, (True, True, True), False)


def test_lone_node_coordinates_everything() -> None:
    """A one-node cluster takes the fast path, which needs no targets at all."""
    view = View(1, Layout.founded(LayoutNode(NodeId("a")), 8), NodeId("a"), [])
    assert view.alone
    targets = view.targets(3)
    assert (targets.n, targets.everywhere) == (1, True)
    assert selection.coordinators(targets).tolist() == [0] * 8
    assert not View(1, view.layout, NodeId("b"), []).alone


def test_node_without_a_layout_reaches_no_node() -> None:
    """The node has joined a cluster, but has not received its layout yet."""
    view = View(1, Layout.empty(8), NodeId("a"), [])
    targets = view.targets(3)
    assert (view.me, view.alone, targets.n, targets.everywhere) == (-1, False, 0, False)
    assert selection.reachable(targets).shape == (8, 0)
    assert selection.coordinators(targets).tolist() == [NO_NODE] * 8
    assert view.preference(0, 3) == ()


def test_targets_are_cached_and_read_only() -> None:
    """The data path asks for them with every batch."""
    view = View(1, layout_of(nodes_of(4)), NodeId("n000"), [])
    targets = view.targets(3)
    assert view.targets(3) is targets
    assert view.targets(9) is view.targets(4)
    for array in (
        targets.primaries,
        selection.reachable(targets),
        selection.coordinators(targets),
        targets.live_primaries,
    ):
        with pytest.raises(ValueError, match="read-only"):
            array[0] = 0


def test_views_share_the_order_array_of_their_layout() -> None:
    """A view is built whenever a node goes up or down, so the order must not be recomputed."""
    layout = layout_of(nodes_of(5))
    assert View(1, layout, STRANGER, []).order is View(2, layout, STRANGER, layout.names).order


@settings(max_examples=100)
@given(
    st.lists(st.one_of(strategies.digests, st.integers(0, 255).map(lambda byte: bytes([byte] * 16)))),
    st.integers(0, 16),
)
def test_partition_is_the_top_bits_of_the_digest(digests: list[bytes], bits: int) -> None:
    """Digests in byte order are in partition order, so a partition is one range of the storage."""
    view = View(1, Layout.empty(1 << bits), STRANGER, [])
    expected = [int.from_bytes(digest, "big") >> (128 - bits) for digest in digests]
    found = view.partitions_of(len(digests), b"".join(digests))
    assert found.dtype == np.uint16
    assert found.tolist() == expected
    assert [view.partition_of(digest) for digest in digests] == expected


def test_every_partition_is_found() -> None:
    """The first digest of each partition maps to that partition, and no partition is left out."""
    view = View(1, layout_of(nodes_of(3), 1024), STRANGER, [])
    assert view.partitions_of(1024, bytearray(partition_digests(view.layout))).tolist() == list(range(1024))


def test_too_few_digests_are_refused() -> None:
    """A count that does not match its buffer is a bug in the caller, and must not yield a random
    partition."""
    view = View(1, layout_of(nodes_of(3)), STRANGER, [])
    with pytest.raises(ValueError, match="buffer"):
        view.partitions_of(2, bytes(31))


def test_preference_is_the_primaries_then_the_fallbacks() -> None:
    """This is what `SADIK.EXPLAIN` shows. It does not depend on which nodes are up."""
    layout = layout_of(nodes_of(5))
    view = View(1, layout, STRANGER, [])
    partition = view.partition_of(kernel.address_digest(b"0", b"key"))
    names = view.preference(partition, 9)
    assert sorted(names) == list(layout.names)
    assert names[:3] == tuple(layout.names[number] for number in layout.assignment[partition].tolist())
    assert view.preference(partition, 2) == names[:2]


@settings(max_examples=60)
@given(clusters(), clusters(), st.integers(1, 4), st.integers(1, 6), st.data())
def test_writes_reach_both_layouts_during_rebalancing(
    first: tuple[LayoutNode, ...], second: tuple[LayoutNode, ...], replicas: int, n: int, data: st.DataObject
) -> None:
    """Reads use one layout, the old one until all new replicas are complete. Writes go to both."""
    before = layout_of(first, 16, replicas)
    layout = moving(before, layout_of(second, 16, replicas))
    up = data.draw(st.sets(st.sampled_from(layout.all_nodes)))
    me = data.draw(st.sampled_from(layout.all_nodes))
    while not layout.is_settled:
        reads, writes = (before, layout) if layout.step == COPYING else (layout, before)
        view = View(1, layout, me, up)
        targets = view.targets(n)
        for partition in range(16):
            expected = [
                source.names[number] for source in (reads, writes) for number in source.order[partition, :n]
            ]
            assert view.owners(partition, n) == tuple(dict.fromkeys(expected))
            write_targets = targets.also or targets
            assert names(view, write_targets.primaries[partition]) == set(
                expected[min(n, len(reads.names)) :]
            )
            assert names(view, targets.primaries[partition]) == set(view.preference(partition, n))
            alone = View(1, replace(reads, step=SETTLED, before=None), me, up).targets(n)
            assert targets.live_primaries[partition] == alone.live_primaries[partition]
        layout = layout.advanced()
    assert View(1, layout, me, up).targets(n).also is None


def moving(before: Layout, after: Layout) -> Layout:
    """Return a layout that replaces ``before`` and is in the copying step."""
    return replace(after, version=before.version + 1, step=COPYING, before=before)


def names(view: View, numbers: npt.NDArray[np.uint16]) -> set[NodeId]:
    return {view.nodes[number] for number in numbers.tolist()}


@settings(max_examples=100)
@given(clusters(), st.sampled_from([1, 64]), st.data())
def test_another_live_primary_replaces_a_degraded_coordinator(
    nodes: tuple[LayoutNode, ...], partitions: int, data: st.DataObject
) -> None:
    """If there is none, the coordinator stays: a refusal is better than an unexpected coordinator."""
    layout = layout_of(nodes, partitions)
    up, degraded = (data.draw(st.sets(st.sampled_from(layout.names))) for _ in range(2))
    view = View(1, layout, data.draw(st.sampled_from(layout.names)), up)
    targets = view.targets(3)
    for partition, number in enumerate(selection.coordinators(targets, degraded).tolist()):
        usual = int(selection.coordinators(targets)[partition])
        fit = [
            primary
            for primary in targets.primaries[partition].tolist()
            if view.up[primary] and view.nodes[primary] not in degraded
        ]
        if usual == NO_NODE or view.nodes[usual] not in degraded or not fit:
            assert number == usual
        else:
            assert number == min(
                fit, key=lambda primary: (view.sites[primary], (primary - view.me - 1) % 0x10000)
            )
