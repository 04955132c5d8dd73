"""The simulated client that uses the Python client's sessions, as applications do."""

from __future__ import annotations

from sadik.sim.clients.session_client import SessionClient
from sadik.sim.history import Session
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.profiles.run_plan import Step
from sadik.sim.runtime.outside import SeededEntropy
from sadik.sim.shape import Shape
from tests.sim.machines import ask, client, play


def test_session_fails_over_to_another_node_and_reads_its_own_writes() -> None:
    async def scenario(cluster: SimCluster) -> None:
        sim_client = client(cluster, SessionClient, entropy=SeededEntropy(1))
        for victim in cluster.nodes.values():
            await ask(cluster, sim_client, sim_client.take(Step(0, 0, "put", (1,))))
            victim.kill()
            read = await ask(cluster, sim_client, sim_client.read(0, b"k1"))
            assert read.outcome == "done", read.reason
            written = [op for op in sim_client._journal.history.operations if op.kind == "write"]
            assert [value.value for value in read.values] == [written[-1].value]
            assert len(written[-1].context_given) > 0 or len(written) == 1
            victim.start()
            await cluster.wait_until(cluster.is_ready, "all serve again", 60)

    play(Shape(nodes=3), scenario)


def test_program_may_pass_an_explicit_context() -> None:
    """An empty context creates a sibling. The history records the session, so its guarantees are checked."""

    async def scenario(cluster: SimCluster) -> None:
        sim_client = client(cluster, SessionClient, entropy=SeededEntropy(1))
        assert sim_client._journal.history.sessions == [Session(0)]
        for verb in ("put", "forge"):
            await ask(cluster, sim_client, sim_client.take(Step(0, 0, verb, (1,))))
        assert len((await ask(cluster, sim_client, sim_client.read(0, b"k1"))).values) == 2

    play(Shape(nodes=1, n=1), scenario)
