"""Links alone keep the membership current: no test here begins a round of gossip."""

from __future__ import annotations

from typing import Any

from sadik.ids import NodeId
from sadik.members.layout_change import LayoutChange
from sadik.sim.runtime.outside import NodeClock
from tests.comms.worlds import until
from tests.members.cluster import CLUSTER_ID, CONFIG, Disk, Runner, ask_seeds
from tests.network import ScriptedNetwork, run


def start(network: ScriptedNetwork, name: str, port: int, **options: Any) -> Runner:
    return Runner(network, name, port=port, clock=NodeClock(network.loop), **options)


async def joined(network: ScriptedNetwork, name: str, port: int) -> Runner:
    """A node that has joined through the seed with an empty directory, and has then started."""
    answer = await ask_seeds(network, (100,), node=name, port=port)
    assert answer.cluster_id == CLUSTER_ID
    disk = Disk()
    disk.update(answer.stored())
    return start(network, name, port, disk=disk)


async def stop(runner: Runner) -> None:
    await runner.members.stop()
    await runner.end.stop()
    await runner.end.transport.stop()


def test_three_nodes_join_commit_lose_one_and_find_it_again() -> None:

    async def scenario() -> None:
        network = ScriptedNetwork()
        amber = start(network, "amber", 100, founder=True)
        nodes = [amber, await joined(network, "birch", 101), await joined(network, "cedar", 102)]

        def all_know_all() -> bool:
            return all(
                [member["state"] for member in node.members.members()] == ["alive"] * 3
                and node.members.statistics().live == 3
                for node in nodes
            )

        await until(all_know_all)
        for name in ("birch", "cedar"):
            amber.members.stage(LayoutChange("join", NodeId(name)))
        layout = await amber.members.commit(amber.members.plan())
        assert layout.version == 2
        await until(lambda: all(node.members.view.layout == layout for node in nodes))
        await until(lambda: all(node.members.view.up == (True,) * 3 for node in nodes))

        for other in nodes[:2]:
            network.cut(nodes[2].end.host, other.end.host)
        began_s = network.loop.time()
        await until(lambda: amber.members.view.up == (True, True, False))
        silent_ms = (network.loop.time() - began_s) * 1000
        assert silent_ms <= CONFIG.peer_timeout_ms + CONFIG.heartbeat_interval_ms
        network.heal()
        await until(lambda: all(node.members.view.up == (True,) * 3 for node in nodes))
        for node in nodes:
            await stop(node)

    run(scenario())


def test_a_restarted_process_is_admitted_again() -> None:
    """A peer that missed the disconnect still has the old link, until the heartbeat timeout closes it."""

    async def scenario() -> None:
        network = ScriptedNetwork()
        amber = start(network, "amber", 100, founder=True)
        birch = await joined(network, "birch", 101)
        await until(lambda: amber.members.statistics().live == 2)
        await stop(birch)
        disk = Disk()
        disk.update({"members": birch.members._table.export(), "layout": birch.members.state.export()})
        again = start(network, "birch", 101, disk=disk, actor=2)
        await until(lambda: amber.members.statistics().live == 2)
        await until(lambda: amber.members._table.digest() == again.members._table.digest())
        for node in (amber, again):
            await stop(node)

    run(scenario())


def test_nodes_that_have_all_moved_find_each_other_by_their_seeds() -> None:
    """A seed is dialled until its node's known address is the seed's address.

    Regression: both nodes dialled at once and closed each other's link. The seed was not dialled again,
    because its node was already known, but at its old address.
    """

    async def scenario() -> None:
        network = ScriptedNetwork()
        amber = start(network, "amber", 100, founder=True)
        birch = await joined(network, "birch", 101)
        await until(lambda: amber.members.statistics().live == birch.members.statistics().live == 2)
        for node in (amber, birch):
            await stop(node)
        disk = Disk()
        disk.update({"members": birch.members._table.export(), "layout": birch.members.state.export()})
        seeds = (200, 201)
        moved = [
            start(network, name, 200 + number, disk=disk, actor=2, directory=100 + number, seeds=seeds)
            for number, name in enumerate(("amber", "birch"))
        ]
        await until(lambda: [node.members.statistics().live for node in moved] == [2, 2])
        for node in moved:
            await stop(node)

    run(scenario())
