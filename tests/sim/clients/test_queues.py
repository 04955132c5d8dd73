"""Generated queue requests, run against a node."""

from __future__ import annotations

from dataclasses import replace

from sadik.sim.clients.queues import QUEUES
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_plan
from sadik.sim.shape import Shape
from tests.sim.machines import ask, client, play


def test_each_verb_records_the_jobs_in_its_reply() -> None:
    async def scenario(cluster: SimCluster) -> None:
        sim_client = client(cluster)

        async def jobs(verb: str, index: int = 0) -> tuple[bytes, ...]:
            request = await ask(cluster, sim_client, sim_client.use_queue(0, verb, index))
            assert request.outcome == "done", request.reason
            return request.jobs

        pushed = [job for index in (0, QUEUES, 0) for job in await jobs("push", index)]
        assert len(set(pushed)) == 3
        assert await jobs("browse") == tuple(pushed)
        assert await jobs("browse", 1) == ()
        assert [await jobs(verb) for verb in ("pop", "wait", "pop")] == [(job,) for job in pushed]
        assert [await jobs(verb) for verb in ("pop", "wait", "browse")] == [(), (), ()]

    play(Shape(nodes=1, n=1), scenario)


def test_clients_with_sessions_use_queues_too() -> None:
    plan = draw_plan(0, "queues", operations=20, faults=False)
    history = run_plan(replace(plan, sessions=plan.clients)).history
    assert len(history.queued) >= len(plan.steps)
