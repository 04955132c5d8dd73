"""A simulated machine: what survives when its node is killed, loses power, or is paused."""

from __future__ import annotations

import errno
import random

import pytest

from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.profiles.run_plan import Step
from sadik.sim.runtime.files import Fault
from sadik.sim.shape import Shape
from tests.sim.machines import ask, client, play

LAZY = Shape(nodes=1, n=1, sync="never")


@pytest.mark.parametrize(("power", "left"), [(True, {b"k1"}), (False, set())])
def test_kill_keeps_unsynced_writes_and_power_cut_loses_them(power: bool, left: set[bytes]) -> None:
    async def scenario(cluster: SimCluster) -> set[bytes]:
        (node,) = cluster.nodes.values()
        sim_client = client(cluster)
        await ask(cluster, sim_client, sim_client.take(Step(0, 0, "set", (1,))))
        if power:
            node.kill()
        else:
            node.power_cut(random.Random(1), "none")
        assert not node.alive
        node.start()
        await cluster.wait_until(lambda: node.up, "it serves again", 60)
        return set(cluster.stored_sets(node.node))

    assert play(LAZY, scenario) == left


def test_node_that_cannot_open_its_disk_exits_with_the_reason() -> None:
    async def scenario(cluster: SimCluster) -> None:
        (node,) = cluster.nodes.values()
        node.kill()
        node.disk.inject(Fault("lock", errno.EIO))
        node.start()
        await cluster.wait_until(lambda: not node.alive, "it has ended", 60)
        assert "Input/output error" in node.failure
        assert not node.up
        node.start()
        await cluster.wait_until(lambda: node.up, "it serves again", 60)
        assert node.failure == ""

    play(LAZY, scenario)


def test_paused_node_responds_after_it_resumes() -> None:
    """Its process stays alive, so the client gets no error in the meantime."""

    async def scenario(cluster: SimCluster) -> None:
        (node,) = cluster.nodes.values()
        sim_client = client(cluster)
        node.pause()
        assert (node.alive, cluster.up()) == (True, [])
        cluster.loop.call_later(0.2, node.resume)
        began_s = cluster.loop.now_s
        read = await ask(cluster, sim_client, sim_client.read(0, b"k"))
        assert read.outcome == "done"
        assert cluster.loop.now_s - began_s >= 0.2

    play(LAZY, scenario)


def test_wiped_node_rejoins_with_a_new_actor() -> None:

    async def scenario(cluster: SimCluster) -> None:
        node = cluster.nodes["n3"]
        node.kill()
        node.wipe()
        node.start()
        await cluster.wait_until(cluster.is_ready, "it has joined again", 60)
        assert len(set(node.actors)) == 2

    play(Shape(nodes=3), scenario)
