"""Incrementally maintained Merkle roots, compared with roots rebuilt from the data."""

from __future__ import annotations

from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.nodes.roots import merkle_roots
from sadik.sim.profiles.run_plan import Step
from sadik.sim.shape import Shape
from tests.sim.machines import ask, client, play


def test_tree_that_missed_a_write_differs_from_the_rebuilt_root() -> None:
    async def scenario(cluster: SimCluster) -> None:
        node = cluster.nodes["n1"]
        sim_client = client(cluster)
        trees = node.node.trees
        await cluster.wait_until(lambda: trees.are_built, "trees are built", 60)
        assert merkle_roots(node.node) == ()
        await ask(cluster, sim_client, sim_client.take(Step(0, 0, "mset", tuple(range(20)))))
        roots = merkle_roots(node.node)
        assert len(roots) > 5
        assert all(root.kept == root.rebuilt for root in roots)
        node.node.store.trees = None
        await ask(cluster, sim_client, sim_client.take(Step(0, 0, "set", (1,))))
        assert sum(root.kept != root.rebuilt for root in merkle_roots(node.node)) == 1

    play(Shape(nodes=3), scenario)
