"""The cluster-wide state that a simulated cluster exposes."""

from __future__ import annotations

import pytest

from sadik.members.placements import balanced
from sadik.sim.nodes.cluster import NotInTime, SimCluster, formed_disks
from sadik.sim.profiles.run_plan import Step
from sadik.sim.runtime.network import Network
from sadik.sim.shape import LARGE_NODES, Shape
from tests.sim.machines import ask, client, play


def test_replicas_differ_until_a_restarted_node_has_caught_up() -> None:
    async def scenario(cluster: SimCluster) -> None:
        restarted = cluster.nodes["n3"]
        restarted.kill()
        sim_client = client(cluster)
        await cluster.wait_until(cluster.is_agreed, "the others know", 60)
        assert not cluster.is_ready()
        await ask(cluster, sim_client, sim_client.take(Step(0, 0, "set", (1,))))
        # Nodes that are not serving are not compared.
        assert cluster.differences(rot=False) == []
        assert cluster.hints() > 0
        restarted.start()
        await cluster.wait_until(lambda: restarted.up, "it serves", 60)
        assert cluster.differences(rot=False) == [b"k1"]
        await cluster.wait_until(lambda: not cluster.differences(rot=False), "it has heard", 60)
        await cluster.wait_until(lambda: not cluster.hints(), "no hint is left", 60)
        assert cluster.is_ready()

    play(Shape(nodes=3), scenario)


def test_a_node_that_never_comes_back_is_not_waited_for() -> None:
    async def scenario(cluster: SimCluster) -> None:
        cluster.nodes["n2"].kill()
        with pytest.raises(NotInTime, match=r"timed out after 3 s waiting until all serve"):
            await cluster.wait_until(cluster.is_ready, "all serve", 3)
        cluster.lost.append("n2")
        await cluster.wait_until(cluster.is_ready, "the others serve", 3)

    play(Shape(nodes=3), scenario)


def test_key_is_stored_on_the_first_nodes_of_its_preference_list() -> None:
    async def scenario(cluster: SimCluster) -> None:
        sim_client = client(cluster)
        await ask(cluster, sim_client, sim_client.take(Step(0, 0, "set", (1,))))
        await cluster.wait_until(lambda: not cluster.in_flight(), "all is written", 60)
        order = cluster.preference(b"k1")
        assert sorted(order) == sorted(cluster.nodes)
        holders = {node.name for node in cluster.up() if b"k1" in cluster.stored_sets(node.node)}
        assert holders == set(order[:3])

    play(Shape(nodes=4), scenario)


def test_disks_of_a_formed_cluster_are_copies() -> None:
    """Changes in one simulation are invisible to the others."""
    shape = Shape(nodes=1, n=1)
    first, second = formed_disks(shape)["n1"], formed_disks(shape)["n1"]
    for path in first.paths():
        first.remove(path)
    assert not first.paths()
    assert second.paths()


@pytest.mark.deep
def test_a_large_cluster_is_planned_once_and_builds_its_mesh_only_in_the_run(monkeypatch) -> None:
    plans, pairs, connect = [], set(), Network._new_stream_pair

    def counting_placement(task):
        plans.append(len(task.nodes))
        return balanced.place(task).tolist()

    def note_pair(network, process, listener):
        streams = connect(network, process, listener)
        pairs.add(frozenset(stream.local[0] for stream in streams))
        return streams

    async def scenario(cluster: SimCluster) -> None:
        assert not cluster.is_moving()
        assert not cluster.in_doubt()
        sim_client = client(cluster)
        await ask(cluster, sim_client, sim_client.take(Step(0, 0, "set", (1,))))
        await cluster.wait_until(lambda: not cluster.in_flight(), "all is written", 60)
        holders = {node.name for node in cluster.up() if b"k1" in cluster.stored_sets(node.node)}
        assert holders == set(cluster.preference(b"k1")[:3])

    monkeypatch.setattr(Network, "_new_stream_pair", note_pair)
    shape = Shape(nodes=LARGE_NODES, r=1, zones=3, placement=counting_placement)
    formed_disks(shape)
    assert (plans, len(pairs)) == ([LARGE_NODES], LARGE_NODES - 1)
    play(shape, scenario)
