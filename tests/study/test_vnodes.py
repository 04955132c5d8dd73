"""The ``vnodes`` study: its statistics compared with closed forms, and its times with simulations."""

from __future__ import annotations

from math import comb

import pytest

from sadik.errors import InvalidRequest
from sadik.members.layout_change import LayoutChange
from sadik.members.layout_node import LayoutNode
from sadik.members.placements import Placement
from sadik.members.staging import first_layout
from sadik.node.rebalancing import copy_source
from sadik.sim.testbed import measure, steady
from sadik.study import Options, vnodes
from tests.installed import installed

NODES = [LayoutNode(f"n{number:02}") for number in range(12)]


def test_with_one_token_per_node_a_node_shares_keys_with_four_neighbours():
    """A ring of 12 tokens has 12 replica sets. Two nodes on each side share keys with a node."""
    layout = first_layout(NODES, partitions=16384, replicas=3, placement=Placement("tokens", 1))
    statistics = vnodes.statistics_of(layout, "n05", LayoutNode("new"))
    assert statistics.loss_chance == pytest.approx(12 / comb(12, 3))
    assert statistics.loss_size == pytest.approx(1 / 12)
    # The third node clockwise shares no keys with the dead one, but takes over its last range.
    assert statistics.repair_nodes == 5
    assert statistics.join_sources == 5


def test_default_spreads_a_repair_over_all_nodes():
    """Each of eleven nodes sends an eleventh of the dead node's data, and receives as much."""
    statistics = vnodes.statistics_of(
        first_layout(NODES, partitions=1024, replicas=3), "n05", LayoutNode("new")
    )
    assert (statistics.fullest, statistics.repair_nodes, statistics.join_sources) == (1, 11, 12)
    assert statistics.repair_minutes == pytest.approx(2 / 11 * vnodes.NODE_MINUTES, rel=0.2)
    assert statistics.refill_minutes == pytest.approx(vnodes.NODE_MINUTES)
    assert statistics.join_moved == pytest.approx(1, abs=0.01)


@pytest.mark.deep
@pytest.mark.parametrize("placement", [Placement(), Placement("tokens", 1)], ids=str)
def test_simulated_repair_takes_the_calculated_time(placement, monkeypatch):
    """Pages are small here, so a repair has many of them, as it has with real amounts of data."""
    monkeypatch.setattr(copy_source, "PAGE_BYTES", 32 << 10)
    partitions, keys, value_bytes, bytes_per_s = 64, 3000, 2000, 30_000

    async def scenario(bed):
        await bed.client().fill([b"key %d" % number for number in range(keys)], value_bytes)
        first, dead = bed.nodes[0], bed.nodes[-1]
        layout = first.node.members.state.layout
        dead.kill()
        await bed.sleep(40)
        for node in bed.cluster.up():
            node.node.rebalancing_throttle.limit(bytes_per_s)

        async def remove(node):
            plan = await node.administration.stage({"action": "leave", "node": dead.name})
            await node.administration.commit(plan["version"], force=False)

        await bed.cluster.act(first, remove)
        start_s = bed.now_s
        await bed.cluster.wait_until(lambda: first.node.members.state.layout.is_settled, "the repair", 600)
        sent, received = vnodes.copies_of(layout, LayoutChange("leave", dead.name), dead.name)
        return bed.now_s - start_s, max((sent + received).values())

    shape = steady(nodes=8, sync="interval", placement=placement.name, vnodes=placement.vnodes)
    elapsed_s, busiest = measure(scenario, shape)
    assert elapsed_s == pytest.approx(busiest * keys / partitions * value_bytes / bytes_per_s, rel=0.25)


def test_each_cluster_shape_gets_a_panel():
    table = vnodes.run(Options(effort=0.01, repetitions=1, vary=["nodes=6", "partitions=16,32", "sites=3"]))
    assert len(table.rows) == 2 * len(vnodes.PLACEMENTS)
    titles = set(table.parts["curves"].column("cluster"))
    assert titles == {"6 nodes, 16 partitions", "6 nodes, 32 partitions"}
    # A replica set contains one of the two nodes of each site.
    assert max(table.column("loss_chance")) <= 2**3 / comb(6, 3)


@pytest.mark.parametrize(
    ("vary", "complaint"),
    [
        (["r=1,2"], "setting r; available: nodes, partitions, sites, vnodes, placement"),
        (["placement=circle"], "balanced, copysets"),
        (["placement=balanced", "vnodes=4"], "no effect"),
        (["nodes=3"], "nodes must be a whole number from 4 to 500, not 3"),
        (["nodes=many"], "nodes must be"),
        (["partitions=1000"], "power of two"),
        (["nodes=4", "sites=5"], "5 sites need at least as many nodes"),
    ],
)
def test_invalid_cluster_settings_are_refused(vary, complaint):
    with pytest.raises(InvalidRequest, match=complaint):
        vnodes.run(Options(vary=vary))


def round_robin(task):
    count = len(task.nodes)
    return [[(partition + step) % count for step in range(count)] for partition in range(task.partitions)]


@pytest.mark.parametrize(("more", "counts"), [([], [None]), (["vnodes=8,2"], [2, 8])])
def test_an_installed_placement_is_studied_by_name(tmp_path, more, counts):
    vary = ["nodes=6", "partitions=16", "placement=balanced,robin", *more]
    with installed(tmp_path, {"sadik.placements": {"robin": f"{__name__}:round_robin"}}):
        table = vnodes.run(Options(effort=0.01, repetitions=1, vary=vary))
    assert table.column("vnodes") == [None, *counts]
    assert table.select(placement="robin").column("loss_chance")[0] == pytest.approx(6 / comb(6, 3))
