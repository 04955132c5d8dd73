"""When a node is ready to serve, and what it reports while it is not."""

from __future__ import annotations

from tests.node.cluster import Cluster, run


async def lose(nodes: Cluster, *names: str) -> None:
    for name in names:
        nodes.crash(name)
    node = nodes.node("n1")
    await nodes.wait_until(lambda: sum(node.batches.view.up) == 1, "they are missed")


def test_node_that_was_ready_once_no_longer_reports_that_it_is_starting() -> None:
    """Regression: whether the node was ever ready was checked at each server's first request. If that came
    after the loss of a majority, the error said that the node is starting, without the required and received
    replica counts."""

    async def scenario() -> None:
        async with Cluster(3) as nodes:
            coordinator = nodes.node("n1")
            await lose(nodes, "n2", "n3")
            assert not coordinator.readiness.ready()
            assert coordinator.readiness.was_ready()
            reply = await nodes.connect("n1").call(b"GET", b"key")
            assert reply.startswith(b"-UNAVAILABLE 1 of 2 replicas can be reached")

    run(scenario())


def test_node_that_was_never_ready_is_starting() -> None:
    """After a restart without the other nodes, clients should wait and retry by themselves."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as nodes:
            disk = nodes.crash("n1")
            nodes.crash("n2")
            nodes.crash("n3")
            node = await nodes.restart("n1", files=disk, agreed=False)
            assert not node.readiness.was_ready()
            await nodes.restart("n2", agreed=False)
            await nodes.wait_until(node.readiness.ready, "a majority is back")
            assert node.readiness.was_ready()

    run(scenario())
