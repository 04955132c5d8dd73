"""Nodes with the same seed list form exactly one cluster, whatever faults occur meanwhile."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Awaitable, Callable
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.api.full_node import FullNode
from sadik.ids import NodeId
from sadik.members.bootstrap import awaited
from sadik.settings import Address
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.nodes.node import PEER_PORT, SimNode, host_of
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.loop import VirtualLoop, run
from sadik.sim.shape import Shape

NODES = [NodeId(f"n{number}") for number in range(5)]
ADDRESSES = {node: Address(node, 7381) for node in NODES}
LISTS = st.lists(st.sampled_from(NODES), min_size=1, max_size=5)


def founders(lists: dict[NodeId, list[NodeId]], links: set[tuple[NodeId, NodeId]]) -> list[NodeId]:
    """The nodes that found a cluster. ``links`` has a pair (from, to) for each working path."""

    def waits_of(me: NodeId) -> tuple[Address, ...]:
        def node_at(seed: Address) -> NodeId:
            node = NodeId(seed.host)
            return node if node == me or (me, node) in links else NodeId("")

        waiting = [
            node for node in lists if (me, node) in links and (node, me) in links and lists[node][0] == me
        ]
        return awaited(me, [ADDRESSES[seed] for seed in lists[me]], node_at, waiting)

    return [node for node in lists if not waits_of(node)]


LINKS = st.sets(st.tuples(st.sampled_from(NODES), st.sampled_from(NODES)))


@given(LISTS, st.sets(st.sampled_from(NODES)), LINKS)
def test_the_first_seed_founds_the_cluster_only_if_it_reaches_all_other_seeds(
    seeds: list[NodeId], up: set[NodeId], links: set[tuple[NodeId, NodeId]]
) -> None:
    """A seed that is down or cut off may already have a cluster, and the founder would create a second
    one."""
    found = founders(dict.fromkeys(sorted(up), seeds), {link for link in links if up >= {*link}})
    others = {*seeds} - {seeds[0]}
    complete = seeds[0] in up and all({(seeds[0], seed), (seed, seeds[0])} <= links for seed in others)
    assert found == ([seeds[0]] if complete and up >= others else [])


@given(st.fixed_dictionaries(dict.fromkeys(NODES, LISTS)), LINKS)
def test_lists_that_differ_have_no_two_founders_with_a_seed_in_common(
    lists: dict[NodeId, list[NodeId]], links: set[tuple[NodeId, NodeId]]
) -> None:
    """An operator has reordered one node's list, or has forgotten to update it."""
    found = founders(lists, links)
    for founder in found:
        for other in found:
            assert founder == other or not {*lists[founder]} & {*lists[other]}


# Whole processes on simulated machines.


def cluster_of(nodes: int, seed: str, loop: VirtualLoop, listed: int | None = None) -> SimCluster:
    """Machines with the same seed list, which has the first ``listed`` of them."""
    cluster = SimCluster(Shape(nodes=nodes), loop, EventLog(loop.time), seed)
    seeds = tuple(Address(host_of(number), PEER_PORT) for number in range(listed or nodes))
    for node in cluster.nodes.values():
        node.config = replace(node.config, seed_nodes=seeds)
    return cluster


def clusters(cluster: SimCluster) -> set[str]:
    """The ids of all clusters that any data directory belongs to."""
    path = "/data/BIRTH"
    disks = [node.disk for node in cluster.nodes.values()]
    return {json.loads(disk.content(path))["cluster_id"] for disk in disks if disk.exists(path)}


def simulate(seed: str, scenario: Callable[[VirtualLoop], Awaitable[None]]) -> None:
    loop = VirtualLoop(random.Random(seed))
    run(scenario(loop), lambda: loop)  # type: ignore[arg-type]


async def commit_full_layout(cluster: SimCluster, at: SimNode, *, force: bool = False) -> None:
    """Commit a layout of all nodes, as an operator does at one node."""

    async def join_all(node: FullNode) -> None:
        for name in cluster.nodes:
            if NodeId(name) not in node.members.state.layout.names:
                document = await node.administration.stage({"action": "join", "node": name})
        await node.administration.commit(document["version"], force=force)

    await cluster.act(at, join_all)
    await cluster.wait_until(cluster.is_agreed, "all have the layout", 60)
    for node in cluster.nodes.values():
        assert len(node.node.members.state.layout.names) == len(cluster.nodes)


async def assert_none_starts(cluster: SimCluster) -> None:
    """Check that no node comes up for five minutes."""
    for _ in range(300):
        await asyncio.sleep(1)
        assert cluster.up() == []


async def wait_for_one_cluster(cluster: SimCluster, within_s: float = 60) -> None:
    nodes = len(cluster.nodes)
    await cluster.wait_until(lambda: len(cluster.up()) == nodes and cluster.is_linked(), "all meet", within_s)
    assert len(clusters(cluster)) == 1


@pytest.mark.parametrize("listed", [1, 3, 10])
def test_ten_nodes_with_one_seed_list_form_one_cluster_and_get_their_layout(listed: int) -> None:
    """All start at once. With several seeds, the layout is empty until the first commit, at the first
    seed."""

    async def scenario(loop: VirtualLoop) -> None:
        cluster = cluster_of(10, "ten", loop, listed)
        cluster.start()
        await wait_for_one_cluster(cluster)
        first = cluster.nodes["n1"]
        layout = first.node.members.state.layout
        assert (layout.version, len(layout.names)) == (1, 1 if listed == 1 else 0)
        await commit_full_layout(cluster, first)

    simulate("ten", scenario)


@pytest.mark.parametrize("late", [0, 1, 2])
def test_a_seed_that_is_down_is_waited_for(late: int, caplog: pytest.LogCaptureFixture) -> None:
    """It may have lost its directory, or be the only one that has not. Every node logs whom it waits for."""

    async def scenario(loop: VirtualLoop) -> None:
        cluster = cluster_of(3, "late", loop)
        nodes = list(cluster.nodes.values())
        for node in nodes:
            if node is not nodes[late]:
                node.start()
        await assert_none_starts(cluster)
        assert clusters(cluster) == set()
        assert f"{host_of(late)}:{PEER_PORT} (not reached)" in caplog.text
        if late:
            assert (
                f"{host_of(0)}:{PEER_PORT} (this seed is still waiting for {host_of(late)}:{PEER_PORT}"
                in caplog.text
            )
        nodes[late].start()
        await wait_for_one_cluster(cluster, 10)

    simulate("late", scenario)


def test_a_first_seed_that_has_lost_its_directory_founds_nothing() -> None:
    """This holds even while it reaches no other seed, because one of them knows the existing cluster."""

    async def scenario(loop: VirtualLoop) -> None:
        cluster = cluster_of(3, "lost", loop)
        cluster.start()
        await wait_for_one_cluster(cluster)
        (before,) = clusters(cluster)
        first, *others = cluster.nodes.values()
        for node in cluster.nodes.values():
            node.kill()
        first.adopt_disk(SimFiles())
        first.start()
        await assert_none_starts(cluster)
        others[0].start()
        await cluster.wait_until(lambda: first.up, "it joins", 10)
        others[1].start()
        await wait_for_one_cluster(cluster)
        assert clusters(cluster) == {before}
        # The founder's original directory no longer exists.
        await commit_full_layout(cluster, others[0], force=True)

    simulate("lost", scenario)


async def inject_faults(cluster: SimCluster, rng: random.Random) -> None:
    """Random starts, crashes, lost disks and network partitions while the nodes look for each other."""
    nodes = list(cluster.nodes.values())
    closed: list[tuple[str, str]] = []
    for _ in range(rng.randrange(5, 40)):
        node: SimNode = rng.choice(nodes)
        match rng.randrange(6):
            case 0 | 1 if not node.alive:
                node.start()
            case 2 if node.alive:
                node.kill()
            case 3 if not node.alive and rng.random() < 0.5:
                node.adopt_disk(SimFiles())
            case 4:
                path = (node.host, rng.choice(nodes).host)
                cluster.network.close_path(*path)
                closed.append(path)
            case 5 if closed:
                cluster.network.open_path(*closed.pop(rng.randrange(len(closed))))
        await asyncio.sleep(rng.choice([0.001, 0.05, 0.3, 2, 20]) * rng.random())
        assert len(clusters(cluster)) <= 1
    for path in closed:
        cluster.network.open_path(*path)
    for node in nodes:
        if not node.alive:
            node.start()


@given(st.integers(0, 1 << 32))
def test_any_faults_during_founding_leave_exactly_one_cluster(seed: int) -> None:
    """Operators need not start the nodes in any order, or wait between them."""

    async def scenario(loop: VirtualLoop) -> None:
        rng = random.Random(seed)
        cluster = cluster_of(rng.randrange(2, 6), str(seed), loop)
        await inject_faults(cluster, rng)
        await wait_for_one_cluster(cluster, 120)

    simulate(str(seed), scenario)
