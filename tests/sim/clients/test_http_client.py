"""A simulated client that hands contexts back over HTTP."""

from __future__ import annotations

from sadik.sim.clients.http_client import HttpClient
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.profiles.run_plan import Step
from sadik.sim.shape import Shape
from tests.sim.machines import ask, client, play


def test_what_is_written_with_a_context_replaces_what_was_read_and_without_one_stands_beside_it() -> None:
    """As with SADIK.PUT: the same reads, writes and deletes are in the history."""

    async def scenario(cluster: SimCluster) -> None:
        one = client(cluster, HttpClient)
        seen = []
        for verb in ("forge", "rmw", "forge", "rmw", "delete"):
            await ask(cluster, one, one.take(Step(0, 0, verb, (1,), size=9)))
            read = await ask(cluster, one, one.read(0, b"k1"))
            assert read.outcome == "done"
            assert read.context
            seen.append(len(read.values))
        assert seen == [1, 1, 2, 1, 0]

    play(Shape(nodes=1, n=1), scenario, with_http=True)


def test_a_request_that_was_never_sent_is_refused_and_one_that_was_cut_off_is_of_unknown_outcome() -> None:
    async def scenario(cluster: SimCluster) -> None:
        (node,) = cluster.nodes.values()
        one = client(cluster, HttpClient)
        operations = one._journal.history.operations
        node.pause()
        cluster.loop.call_later(0.5, node.kill)
        await ask(cluster, one, one.take(Step(0, 0, "put", (1,))))
        await ask(cluster, one, one.take(Step(0, 0, "put", (1,))))
        assert [operation.outcome for operation in operations] == ["unknown", "refused"], operations

    play(Shape(nodes=1, n=1), scenario, with_http=True)


def test_an_error_is_told_with_its_code() -> None:
    async def scenario(cluster: SimCluster) -> None:
        cluster.nodes["n2"].kill()
        cluster.nodes["n3"].kill()
        await cluster.wait_until(cluster.is_agreed, "n1 is alone", 60)
        one = client(cluster, HttpClient)
        await ask(cluster, one, one.take(Step(0, 0, "put", (1,))))
        (write,) = one._journal.history.operations
        assert write.outcome == "refused"
        assert "1 of 2 replicas can be reached" in write.reason

    play(Shape(nodes=3), scenario, with_http=True)
