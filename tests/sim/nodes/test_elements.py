"""Elements of collections as one node has them."""

from __future__ import annotations

from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.nodes.elements import shown_elements
from sadik.sim.shape import Shape
from tests.sim.machines import ask, client, play

SET = 1


def test_elements_are_there_until_they_or_their_key_are_removed() -> None:
    async def scenario(cluster: SimCluster) -> None:
        (node,) = cluster.nodes.values()
        one = client(cluster)

        def shown() -> list[bytes]:
            return sorted(name[-2:] for name in shown_elements(node.node, node.clock.wall_ms()))

        # Keys are t0 to t3, and the places of t1 are 1, 5, 9.
        for place in (SET, SET + 4, SET + 8):
            await ask(cluster, one, one.change(0, "add", place))
        assert shown() == [b"e0", b"e1", b"e2"]
        await ask(cluster, one, one.change(0, "remove", SET + 4))
        assert shown() == [b"e0", b"e2"]
        await ask(cluster, one, one.change(0, "reset", SET))
        assert shown() == []

    play(Shape(nodes=1, n=1), scenario)
