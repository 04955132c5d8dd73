"""Slot maps, built from views of any size."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from functools import cache
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.api.resp.cluster.slot_map import Master, SlotMap, id_of
from sadik.ids import NodeId
from sadik.members.layout import Layout
from sadik.members.view import View
from sadik.node.coordinator.routing_inputs import RoutingInputs, RoutingRule
from sadik.settings import Address
from tests.api.resp_harness import decode
from tests.members.layouts import layout_of, nodes_of

NAMES = [node.node for node in nodes_of(5)]
NODE_SETS = st.sets(st.sampled_from(NAMES))


def map_of(
    view: View, me: str, *, portless: Collection[str] = (), degraded: Collection[NodeId] = ()
) -> SlotMap:
    masters = {
        node: Master(node, id_of("c", node), Address("10.100.100.100", 7382))
        for node in (*view.nodes, NodeId(me))
        if node not in portless or node == me
    }
    return SlotMap(view, view.targets(3), NodeId(me), masters, degraded)


@cache
def layout(nodes: int, partitions: int = 64) -> Layout:
    return layout_of(nodes_of(nodes), partitions)


@given(up=NODE_SETS, portless=NODE_SETS, degraded=NODE_SETS, me=st.sampled_from([*NAMES, "stranger"]))
def test_every_slot_has_a_master_that_can_be_reached(
    up: set[NodeId], portless: set[NodeId], degraded: set[NodeId], me: NodeId
) -> None:
    result = map_of(View(1, layout(5), me, up), me, portless=portless, degraded=degraded)
    assert (result.ranges[0][0], result.ranges[-1][1]) == (0, 16383)
    for (_, last, owner), (first, _, following) in pairwise(result.ranges):
        assert (first, owner != following) == (last + 1, True)
    assert {master.node for master in result.masters} == up - portless | {me}
    assert {owner for _, _, owner in result.ranges} <= set(range(len(result.masters)))


@given(down=st.sets(st.sampled_from(NAMES[1:]), max_size=2), degraded=NODE_SETS)
def test_master_is_the_node_that_coordinates_updates(down: set[NodeId], degraded: set[NodeId]) -> None:
    """So a client with the current map never has a request forwarded."""
    view = View(1, layout(5), NAMES[0], set(NAMES) - down)
    result = map_of(view, NAMES[0], degraded=degraded)
    expected = [
        view.nodes[number]
        for number in RoutingInputs(view, frozenset(degraded)).coordinators(RoutingRule(view.targets(3)))
    ]
    assert [result.master_of(256 * partition + 255).node for partition in range(64)] == expected


@given(st.integers(0, 10**12))
def test_shares_of_all_masters_add_up(count: int) -> None:
    shares = [map_of(View(1, layout(5), me, NAMES), me).share_of(count) for me in NAMES]
    assert sum(shares) == count
    assert max(shares) <= count / 4 + 1


def test_node_without_a_layout_serves_all_slots() -> None:
    assert map_of(View(1, Layout.empty(64, 3), NAMES[0], ()), NAMES[0]).ranges == [(0, 16383, 0)]


@pytest.mark.parametrize("protocol", [2, 3])
def test_cluster_slots_shards_and_nodes_agree(protocol: int) -> None:
    result = map_of(View(1, layout(5), NAMES[2], NAMES), NAMES[2])
    slots = {(first, last, node[2]) for first, last, node in decode(result.reply("slots", protocol))}
    shards = set()
    for shard in decode(result.reply("shards", 2)):
        (node,) = shard[3]
        shards |= {(first, last, node[1]) for first, last in zip(shard[1][::2], shard[1][1::2], strict=True)}
    lines = [line.split() for line in decode(result.reply("nodes", 2)).splitlines()]
    nodes = {(*map(int, slot_range.split(b"-")), line[0]) for line in lines for slot_range in line[8:]}
    assert slots == shards == nodes
    assert [line[2] for line in lines] == [b"master", b"master", b"myself,master", b"master", b"master"]
    assert result.reply("slots", protocol) is result.reply("slots", protocol)


def test_map_of_a_hundred_nodes_is_small_and_even() -> None:
    big = layout(100, 1024)
    result = map_of(View(1, big, big.names[0], big.names), big.names[0])
    assert max(len(result.reply(name, 2)) for name in ("slots", "shards", "nodes")) < 128 * 1024
    assert set(Counter(result.owners.tolist()).values()) <= {9, 10, 11, 12}


@given(up=NODE_SETS, partition=st.integers(0, 63))
def test_coordinator_of_a_single_partition_bucket_has_all_slots(up: set[NodeId], partition: int) -> None:
    view = View(1, layout(5), NAMES[0], up)
    spread = map_of(view, NAMES[0])
    masters = {master.node: master for master in spread.masters}
    result = SlotMap(view, view.targets(3), NAMES[0], masters, partition=partition)
    assert list(result.ranges) == [(0, 16383, spread.owners[partition])]
