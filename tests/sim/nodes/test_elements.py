"""The collection elements that one node stores."""

from __future__ import annotations

from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.nodes.elements import shown_elements
from sadik.sim.shape import Shape
from tests.sim.machines import ask, client, play

SET = 1


def test_elements_are_visible_until_they_or_their_key_are_removed() -> None:
    async def scenario(cluster: SimCluster) -> None:
        (node,) = cluster.nodes.values()
        sim_client = client(cluster)

        def shown() -> list[bytes]:
            return sorted(name[-2:] for name in shown_elements(node.node, node.clock.wall_ms()))

        # The keys are t0 to t3, and the indexes 1, 5 and 9 select elements of t1.
        for index in (SET, SET + 4, SET + 8):
            await ask(cluster, sim_client, sim_client.change(0, "add", index))
        assert shown() == [b"e0", b"e1", b"e2"]
        await ask(cluster, sim_client, sim_client.change(0, "remove", SET + 4))
        assert shown() == [b"e0", b"e2"]
        await ask(cluster, sim_client, sim_client.change(0, "reset", SET))
        assert shown() == []

    play(Shape(nodes=1, n=1), scenario)
