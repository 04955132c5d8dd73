"""The record of which layouts were active, and of each key's primaries under them."""

from __future__ import annotations

from sadik.sim.history import NEVER
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.profiles.operators import change_layout
from sadik.sim.records.placements import LayoutTracker
from sadik.sim.runtime.outside import true_ms
from sadik.sim.shape import Shape
from tests.sim.machines import play


def test_layout_is_active_until_no_node_uses_it() -> None:
    async def scenario(cluster: SimCluster) -> None:
        placements = LayoutTracker(cluster, lambda: true_ms(cluster.loop))
        began_ms = true_ms(cluster.loop)
        placements.look()
        change = {"action": "replace", "node": "n1", "with": "n4"}
        await cluster.act(cluster.nodes["n2"], lambda node: change_layout(node.administration, change))
        placements.look()
        # Both layouts are active during rebalancing.
        assert [placement.end_ms for placement in placements.owners([b"k"], 3)] == [NEVER, NEVER]
        await cluster.wait_until(lambda: cluster.is_agreed() and not cluster.is_moving(), "it has moved", 60)
        placements.look()
        before, after = placements.owners([b"k"], 3)
        assert (before.start_ms, before.end_ms, after.end_ms) == (began_ms, true_ms(cluster.loop), NEVER)
        assert [set(placement.owners[0].primaries) for placement in (before, after)] == [
            {"n1", "n2", "n3"},
            {"n2", "n3", "n4"},
        ]

    play(Shape(nodes=3, spares=1), scenario)
