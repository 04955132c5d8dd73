"""Concurrent stop hooks take turns. The tests run complete nodes in virtual time."""

import asyncio
import random

import pytest

from sadik.comms.messages import Kind
from sadik.ids import node_of
from tests.slow_links.sites import at_distance

SHAPES = {
    "three nodes": ({"nodes": 3}, 1),
    "five nodes": ({"nodes": 5}, 1),
    "five replicas": ({"nodes": 5, "n": 5}, 2),
    "three sites": ({"nodes": 6, "zones": 3}, 1),
    "processes": ({"nodes": 3, "processes": (2, 3, 2)}, 1),
}
"""Cluster shapes, each with the number of a partition's replicas that may be down."""


class Pods:
    """Runs stop hooks and restarts as an orchestrator does.

    Attributes:
        away: The nodes whose hooks have ended, until they serve again.
        most_away: The most replicas of one partition that were ever among those nodes.
    """

    def __init__(self, sites, seed=0):
        self.sites, self.rng = sites, random.Random(seed)
        self.names = [name for name in sites.names if name == node_of(name)]
        self.away, self.most_away = set(), 0
        view = sites.cluster.nodes["n1"].node.members.view
        primaries = view.targets(sites.cluster.shape.n).primaries.tolist()
        self._replicas = [{node_of(view.nodes[number]) for number in row} for row in primaries]

    def processes(self, name):
        return [machine for other, machine in self.sites.cluster.nodes.items() if node_of(other) == name]

    async def ask(self, name, query="terminating=1"):
        """Ask any process of a node. Returns whether the wait is over, and the reason of a refusal."""
        process = self.rng.choice(self.processes(name)).name
        answer = await self.sites.request(process, "GET", f"/v1/can-stop?{query}")
        assert answer.status in (200, 503), answer
        return answer.document.get("permanent", True), answer.document.get("detail", "")

    async def hook(self, name, within_s=120):
        """Poll like ``sadik can-stop --wait --terminating``. Returns the reason of a permanent refusal."""
        async with asyncio.timeout(within_s):
            is_over, reason = await self.ask(name)
            while not is_over:
                await asyncio.sleep(1)
                is_over, reason = await self.ask(name)
        self.away.add(name)
        self.most_away = max(self.most_away, *(len(self.away & nodes) for nodes in self._replicas))
        return reason

    async def stop(self, name):
        for machine in self.processes(name):
            machine.stop()
        await self.sites.until(
            lambda: not any(machine.process.alive for machine in self.processes(name)), "a stop"
        )

    async def restart(self, name, after_s=0):
        await asyncio.sleep(after_s)
        reason = await self.hook(name)
        await asyncio.sleep(self.rng.choice((0, 0.3, 4, 20)))
        await self.stop(name)
        await asyncio.sleep(self.rng.choice((0, 1, 8)))
        for machine in self.processes(name):
            machine.start()
        await self.sites.until(lambda: all(machine.up for machine in self.processes(name)), "a start")
        self.away.remove(name)
        return reason


def with_pods(scenario, round_trip_ms=1, seed=0, **shape):
    async def settled(sites):
        await sites.set_bucket(n=sites.cluster.shape.n)
        await asyncio.sleep(4)
        await scenario(Pods(sites, seed))

    at_distance(round_trip_ms, settled, **shape)


@pytest.mark.deep
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(n, marks=pytest.mark.torture) for n in range(2, 40))])
@pytest.mark.parametrize("shape", SHAPES)
def test_concurrent_hooks_all_pass_and_never_cost_a_quorum(shape, seed):
    options, spare = SHAPES[shape]
    rng = random.Random(f"{shape}/{seed}")
    round_trip_ms = rng.choice((1, 1, 40, 400))

    async def scenario(pods):
        names = rng.sample(pods.names, rng.randrange(2, len(pods.names)))
        spread_s = rng.choice((round_trip_ms / 500, 1, 5)) if seed % 2 else 0
        reasons = await asyncio.gather(*(pods.restart(name, rng.uniform(0, spread_s)) for name in names))
        assert set(reasons) == {""}
        assert pods.most_away <= spare

    with_pods(scenario, round_trip_ms, seed, **options)


def test_simultaneous_hooks_clear_as_many_nodes_as_the_quorums_allow():
    async def scenario(pods):
        hooks = [pods.hook(name, within_s=5) for name in pods.names[:4]]
        await asyncio.gather(*hooks, return_exceptions=True)
        assert pods.away == {"n1", "n2"}

    with_pods(scenario, nodes=5, n=5)


@pytest.mark.deep
def test_the_nodes_of_one_site_stop_together():
    async def scenario(pods):
        site = pods.sites.at(pods.sites.cluster.nodes["n1"].config.zone)
        assert await asyncio.gather(*(pods.hook(name, within_s=0.5) for name in site)) == ["", ""]

    with_pods(scenario, nodes=6, zones=3)


@pytest.mark.deep
@pytest.mark.parametrize("spread_s", [0, 3])
@pytest.mark.parametrize("shape", ["three nodes", "five replicas", "processes"])
def test_the_hooks_end_early_when_all_pods_are_deleted(shape, spread_s):
    async def delete(pods, name):
        await asyncio.sleep(pods.rng.uniform(0, spread_s))
        reason = await pods.hook(name, within_s=10)
        await pods.stop(name)
        return reason

    async def scenario(pods):
        reasons = await asyncio.gather(*(delete(pods, name) for name in pods.names))
        assert any(reason.endswith("all running nodes are terminating") for reason in reasons)

    with_pods(scenario, **SHAPES[shape][0])


def test_a_clearance_counts_in_every_check_until_it_expires():
    """Node n1 is cleared to stop, but never stops."""

    async def scenario(pods):
        assert await pods.ask("n1", "node=n2") == (True, ""), "a check without a hook reserves nothing"
        assert await pods.hook("n1", within_s=0.5) == ""
        refusal = "stopping n2 leaves bucket 0 with 1 live replica (it needs 2); n1 has been cleared to stop"
        for after_s in (0, 55):
            await asyncio.sleep(after_s)
            for name in pods.names:
                assert await pods.ask(name, "node=n2") == (False, refusal)
                assert await pods.ask(name, "node=n1") == (True, "")
        assert await pods.ask("n2") == (False, refusal)
        assert await pods.hook("n2", within_s=7) == ""

    with_pods(scenario, processes=(2,))


@pytest.mark.deep
def test_the_claim_of_a_killed_hook_expires():
    async def scenario(pods):
        answers = await asyncio.gather(pods.ask("n1"), pods.ask("n2"))
        assert [is_over for is_over, _ in answers] == [False, False]
        await asyncio.sleep(10)
        assert (await pods.ask("n2"))[1].endswith("; n1 is also about to stop")
        assert await pods.hook("n2", within_s=7) == ""

    with_pods(scenario, 40)


@pytest.mark.deep
def test_hooks_take_turns_even_if_every_stop_costs_a_quorum():
    """The bucket with w=3 loses its quorum anyway, but the other buckets need not."""

    async def scenario(pods):
        await pods.sites.set_bucket("sessions", w=3)
        reasons = await asyncio.gather(pods.restart("n1"), pods.restart("n2"))
        assert all(reason.endswith("even with all nodes up") for reason in reasons)
        assert pods.most_away == 1

    with_pods(scenario)


@pytest.mark.deep
def test_a_node_without_claims_goes_first_while_its_hook_runs():
    """An older version does not know the message, and announces its stop only in its report."""

    async def scenario(pods):
        del pods.sites.cluster.nodes["n2"].node.peers._served_kinds[Kind.STOP_CLAIM]
        assert await pods.ask("n1", "node=n1") == (True, "")
        await pods.hook("n2")
        await asyncio.sleep(2)
        assert (await pods.ask("n1"))[1].endswith("; n2 is terminating")
        assert await pods.hook("n1", within_s=20) == ""

    with_pods(scenario)
