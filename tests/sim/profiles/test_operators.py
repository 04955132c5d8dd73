"""Operator actions: generated layout changes, replaced nodes, many buckets and raised limits."""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace

import pytest

from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.operators import draw_rearrangements
from sadik.sim.profiles.run import Result, run_plan
from sadik.sim.profiles.run_plan import Disturbance, Rearrangement
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.loop import VirtualLoop, run
from sadik.sim.shape import MIB, Shape


@pytest.mark.parametrize("power_cut", [False, True])
def test_a_cluster_whose_nodes_were_all_replaced_starts_again(power_cut: bool) -> None:
    """Each node must persist the layout that it learned from a JOIN, because no original node is left."""
    loop = VirtualLoop(random.Random("replaced"))
    shape = Shape(nodes=3)

    async def scenario() -> None:
        cluster = SimCluster(shape, loop, EventLog(loop.time), "replaced")
        nodes = list(cluster.nodes.values())
        await cluster.form()
        for number, node in enumerate(nodes):
            node.kill()
            node.config = shape.config(number, everybody=True)
            node.adopt_disk(SimFiles())
            node.start()
            await cluster.wait_until(cluster.is_ready, f"{node.name} is replaced", 60)
        assert [node.node.members.state.layout.version for node in nodes] == [2, 2, 2]
        if power_cut:
            for node in nodes:
                node.power_cut(random.Random(1))
        else:
            await cluster.stop()
        for node in nodes:
            node.start()
        await cluster.wait_until(lambda: len(cluster.up()) == 3 and cluster.is_linked(), "they are back", 60)
        await cluster.wait_until(lambda: nodes[0].node.members.view.up == (True,) * 3, "they serve", 60)
        assert [node.node.members.state.layout.version for node in nodes] == [2, 2, 2]

    run(scenario(), lambda: loop)


BUCKETS = 10_000


def test_a_node_comes_back_to_a_cluster_of_many_buckets() -> None:
    """10,000 of 65,536 buckets, with names as long as they may be, and --set-bytes-max 512KiB (``Shape``)."""
    loop = VirtualLoop(random.Random("frames"))

    async def scenario() -> None:
        cluster = SimCluster(Shape(nodes=3), loop, EventLog(loop.time), "frames")
        await cluster.form()
        first, _, third = cluster.nodes.values()
        third.kill()
        for number in range(BUCKETS):
            first.node.buckets.for_write(b"%0255d" % number)
        third.start()
        await cluster.wait_until(lambda: third.up and cluster.is_linked(), "it is linked", 60)
        await cluster.wait_until(lambda: all(first.node.members.view.up), "it is up", 60)
        await cluster.wait_until(lambda: len(third.node.buckets.names()) >= BUCKETS, "it knows them", 60)

    run(scenario(), lambda: loop)


def test_value_above_the_size_limit_of_peers_breaks_no_links() -> None:
    loop = VirtualLoop(random.Random("limits"))
    shape = Shape(nodes=3)

    async def scenario() -> int:
        cluster = SimCluster(shape, loop, EventLog(loop.time), "limits")
        await cluster.form()
        first, second, _third = cluster.nodes.values()
        first.stop()
        await cluster.wait_until(lambda: not first.alive, "the end", 60)
        first.config = replace(
            first.config,
            limits=replace(first.config.limits, value_bytes_max=4 * MIB, set_bytes_max=8 * MIB),
            storage=replace(first.config.storage, segment_bytes_max=16 * MIB),
            resp=replace(first.config.resp, batch_bytes_max=8 * MIB),
        )
        first.start()
        await cluster.wait_until(cluster.is_ready, "it is back", 60)
        before = sum(link.reconnects for link in second.node.transport.statistics())
        reader, writer = await asyncio.open_connection(*first.address)
        value = b"x" * (3 * MIB)
        writer.write(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n%s\r\n" % (len(value), value))
        await reader.readline()
        writer.close()
        await asyncio.sleep(60)
        return sum(link.reconnects for link in second.node.transport.statistics()) - before

    breaks = run(scenario(), lambda: loop)
    assert breaks == 0


def test_generated_changes_are_valid_for_the_layout_of_the_preceding_ones() -> None:
    """However many changes are refused, enough nodes remain for all replicas."""
    seen = set()
    for seed in range(300):
        shape = Shape(nodes=3 + seed % 3, spares=2)
        changes = draw_rearrangements(random.Random(seed), 4, shape, 4.0, ())
        in_layout = set(range(shape.nodes))
        assert 1 <= len(changes) <= 4
        assert sum(change.action == "leave" for change in changes) <= shape.nodes - shape.replicas
        for change in changes:
            seen.add(change.action)
            assert 0 < change.at_s < 4
            assert (change.node in in_layout) is (change.action not in ("join", "revert"))
            if change.action in ("leave", "replace"):
                in_layout.remove(change.node)
            if change.action in ("join", "replace"):
                in_layout.add(change.other if change.action == "replace" else change.node)
            assert len(in_layout) >= shape.replicas
    assert seen == {"join", "leave", "weight", "replace", "revert"}


def test_operators_replace_nodes_that_are_down() -> None:
    down = Disturbance("crash", 0.0, 4.0, (1,))
    drawn = [draw_rearrangements(random.Random(seed), 1, Shape(spares=1), 4.0, [down]) for seed in range(100)]
    replaced = [change.node for (change,) in drawn if change.action == "replace"]
    assert replaced.count(1) > len(replaced) / 2


def run_changes(*changes: Rearrangement, nodes: int = 4) -> Result:
    """A run without data or faults."""
    plan = draw_plan(1, "moves", nodes=nodes, faults=False)
    return run_plan(replace(plan, steps=(), rearrangements=changes, lost=()))


def test_layout_changes_are_acknowledged_and_applied() -> None:
    result = run_changes(
        Rearrangement(0.1, "join", 4, asked=2),
        Rearrangement(2.5, "leave", 0, asked=5),
    )
    assert result.violations == []
    assert [(change.by, change.outcome) for change in result.history.layout_changes] == [
        ("n3", "done"),
        ("n6", "done"),
    ]
    assert result.history.end
    assert {node.members for node in result.history.end.nodes} == {("n2", "n3", "n4", "n5")}


def test_refused_layout_change_records_its_reason() -> None:
    result = run_changes(Rearrangement(0.1, "join", 0))
    assert result.violations == []
    (change,) = result.history.layout_changes
    assert (change.outcome, change.reason) == ("refused", "node n1 is already in the layout")
