"""The simulated client that passes contexts back over HTTP."""

from __future__ import annotations

from sadik.sim.clients.http_client import HttpClient
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.profiles.run_plan import Step
from sadik.sim.shape import Shape
from tests.sim.machines import ask, client, play


def test_write_with_a_context_replaces_and_one_without_creates_a_sibling() -> None:
    """The history records the same reads, writes and deletes as with SADIK.PUT."""

    async def scenario(cluster: SimCluster) -> None:
        sim_client = client(cluster, HttpClient)
        sibling_counts = []
        for verb in ("forge", "rmw", "forge", "rmw", "delete"):
            await ask(cluster, sim_client, sim_client.take(Step(0, 0, verb, (1,), size=9)))
            read = await ask(cluster, sim_client, sim_client.read(0, b"k1"))
            assert read.outcome == "done"
            assert read.context
            sibling_counts.append(len(read.values))
        assert sibling_counts == [1, 1, 2, 1, 0]

    play(Shape(nodes=1, n=1), scenario, with_http=True)


def test_unsent_request_is_refused_and_interrupted_request_has_an_unknown_outcome() -> None:
    async def scenario(cluster: SimCluster) -> None:
        (node,) = cluster.nodes.values()
        sim_client = client(cluster, HttpClient)
        operations = sim_client._journal.history.operations
        node.pause()
        cluster.loop.call_later(0.5, node.kill)
        await ask(cluster, sim_client, sim_client.take(Step(0, 0, "put", (1,))))
        await ask(cluster, sim_client, sim_client.take(Step(0, 0, "put", (1,))))
        assert [operation.outcome for operation in operations] == ["unknown", "refused"], operations

    play(Shape(nodes=1, n=1), scenario, with_http=True)


def test_error_is_recorded_with_its_outcome_and_reason() -> None:
    async def scenario(cluster: SimCluster) -> None:
        cluster.nodes["n2"].kill()
        cluster.nodes["n3"].kill()
        await cluster.wait_until(cluster.is_agreed, "n1 is alone", 60)
        sim_client = client(cluster, HttpClient)
        await ask(cluster, sim_client, sim_client.take(Step(0, 0, "put", (1,))))
        (write,) = sim_client._journal.history.operations
        assert write.outcome == "refused"
        assert "1 of 2 replicas can be reached" in write.reason

    play(Shape(nodes=3), scenario, with_http=True)
