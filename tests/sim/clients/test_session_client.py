"""A simulated client that works as programs with the Python client's sessions do."""

from __future__ import annotations

from sadik.sim.clients.session_client import SessionClient
from sadik.sim.history import Session
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.profiles.run_plan import Step
from sadik.sim.runtime.outside import SeededEntropy
from sadik.sim.shape import Shape
from tests.sim.machines import ask, client, play


def test_a_session_goes_on_with_another_node_and_knows_what_it_has_written() -> None:
    async def scenario(cluster: SimCluster) -> None:
        one = client(cluster, SessionClient, entropy=SeededEntropy(1))
        for victim in cluster.nodes.values():
            await ask(cluster, one, one.take(Step(0, 0, "put", (1,))))
            victim.kill()
            read = await ask(cluster, one, one.read(0, b"k1"))
            assert read.outcome == "done", read.reason
            written = [each for each in one._journal.history.operations if each.kind == "write"]
            assert [value.value for value in read.values] == [written[-1].value]
            assert len(written[-1].context_given) > 0 or len(written) == 1
            victim.start()
            await cluster.wait_until(cluster.is_ready, "all serve again", 60)

    play(Shape(nodes=3), scenario)


def test_a_program_may_hand_back_a_context_of_its_own() -> None:
    """An empty one makes a sibling; the session is on record, so that its promises are judged."""

    async def scenario(cluster: SimCluster) -> None:
        one = client(cluster, SessionClient, entropy=SeededEntropy(1))
        assert one._journal.history.sessions == [Session(0)]
        for verb in ("put", "forge"):
            await ask(cluster, one, one.take(Step(0, 0, verb, (1,))))
        assert len((await ask(cluster, one, one.read(0, b"k1"))).values) == 2

    play(Shape(nodes=1, n=1), scenario)
