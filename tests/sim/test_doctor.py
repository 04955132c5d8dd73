"""The doctor reports each state in which writes are refused, with advice, before any write has failed."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from sadik.config import NodeConfig
from sadik.env.awaiting import until
from sadik.members.layout import COPYING, SWITCHED
from sadik.node.buckets import registry
from sadik.sim.campaign.clients import over_http
from sadik.sim.campaign.plan import SECRET, BucketPlan, TrialPlan
from sadik.sim.campaign.trial import Ports, Trial
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.loop import Process
from sadik.sim.shape import Shape
from tests.sim.machines import play


class Operator:
    """Sends HTTP requests to the nodes of a simulated cluster."""

    def __init__(self, cluster: SimCluster) -> None:
        self.cluster, self.nodes = cluster, cluster.nodes
        self._trial = Trial(TrialPlan(1, 1, (BucketPlan("app", ("tenants",)),), ()), cluster.loop.time)
        self._trial.ports = {
            name: Ports(node.address, node.config.http.listen) for name, node in cluster.nodes.items()
        }

    async def ask(self, method, path, body=None, at="n1", token=""):
        return await over_http(self._trial, at, method, path, body, token=token, beats=10)

    async def write(self, at="n1", bucket="app", token=""):
        return (await self.ask("PUT", f"/v1/kv/{bucket}/key", b"x" * 2000, at, token)).ok

    async def doctor(self, at="n1"):
        await asyncio.sleep(2.5)
        problems = (await self.ask("GET", "/v1/overview", at=at)).document["troubles"]
        return "\n".join(
            f"{problem['level']}: {problem['text']}. {problem['advice']}" for problem in problems
        )

    async def commit(self, action, *names, force=False):
        for name in names:
            plan = await self.ask("POST", "/v1/layout/stage", {"action": action, "node": name})
        order = {"version": plan.document["version"], "force": force}
        return await self.ask("POST", "/v1/layout/commit", order)

    async def start_empty(self, name, **options):
        node = self.nodes[name]
        node.kill()
        node.adopt_disk(SimFiles())
        # The other nodes dial it more and more rarely.
        await asyncio.sleep(20)
        node.config = replace(node.config, **{"rejoin_wait_ms": NodeConfig().rejoin_wait_ms, **options})
        node.start()
        await self.cluster.wait_until(lambda: node.up, "it serves", 20)


def operate(scenario, nodes=1, **options):
    async def run(cluster):
        await cluster.loop.spawn(Process("operator", "127.9.0.1"), scenario(Operator(cluster)))

    play(Shape(nodes=nodes, secret=SECRET, **options), run, with_http=True, watched=False)


async def no_layout(operator):
    await operator.start_empty("n1", await_layout=True)


async def clock_jumps_back(operator):
    operator.nodes["n1"].clock.offset_ms -= 3_600_000


async def bucket_quota(operator):
    assert (await operator.ask("PATCH", "/v1/buckets/app", {"bytes_max": 1024})).ok


async def full_memory(operator):
    operator.nodes["n1"].node.store.memory.note(1 << 30, 1 << 29)
    operator.nodes["n1"].node.health.check()


@pytest.mark.parametrize(
    ("cause", "finding"),
    [
        (no_layout, "the cluster has no layout yet. Start all nodes. Then run `sadik join n1`"),
        (clock_jumps_back, "Node n1 is rejecting writes: its clock is"),
        (bucket_quota, "Bucket app is rejecting writes that add data"),
        (full_memory, "Node n1 is rejecting writes that add data"),
    ],
)
def test_a_refusal_is_reported_before_a_request_has_failed(cause, finding):
    async def scenario(operator):
        assert await operator.write()
        assert await operator.doctor() == ""
        await cause(operator)
        found = await operator.doctor()
        assert found.startswith("error: ")
        assert finding in found
        assert not await operator.write()

    operate(scenario)


def test_full_user_quota_is_reported_without_the_user_name():
    async def scenario(operator):
        assert await operator.write()
        user = {
            "action": "add",
            "name": "ann",
            "password": "ann's password",
            "write": ["app"],
            "bytes_max": 1024,
        }
        assert (await operator.ask("POST", "/v1/users", user)).ok
        found = await operator.doctor()
        assert found.startswith("error: 1 user cannot add data")
        assert " ann" not in found

    operate(scenario)


def test_a_full_table_of_buckets_is_reported(monkeypatch):
    async def scenario(operator):
        assert await operator.write()
        monkeypatch.setattr(registry, "BUCKETS_MAX", len(operator.nodes["n1"].node.buckets.by_name))
        assert (await operator.doctor()).startswith("error: Writes to new buckets are rejected")
        assert not await operator.write(bucket="new")

    operate(scenario)


def test_rejected_connections_are_reported():
    async def scenario(operator):
        node = operator.nodes["n1"]
        node.serving.resp.limits = replace(node.serving.resp.limits, connections_max=1)
        streams = [await asyncio.open_connection(node.address.host, node.address.port) for _ in range(2)]
        assert b"max number of clients" in await streams[1][0].read()
        assert "node n1 rejected clients because it had too many connections" in await operator.doctor()
        for _, writer in streams:
            writer.close()

    operate(scenario)


def test_a_log_with_unknown_losses_is_reported(monkeypatch):
    async def scenario(operator):
        monkeypatch.setattr(type(operator.nodes["n1"].node.engine), "in_doubt", True)
        assert "Node n1 has lost records whose keys are unknown" in await operator.doctor()

    operate(scenario)


def test_missing_quorums_are_an_error_at_a_node_outside_the_layout():
    async def scenario(operator):
        operator.nodes["n1"].kill()
        assert (await operator.doctor("n2")).startswith("error: No key can be read or written")
        assert not await operator.write("n2")

    operate(scenario, spares=1)


@pytest.mark.parametrize("await_layout", [False, True])
def test_a_wiped_founder_without_seeds_rejoins_its_cluster(await_layout):
    async def scenario(operator):
        assert await operator.write("n2")
        await operator.start_empty("n1", seed_nodes=(), await_layout=await_layout)
        assert await until(operator.cluster.is_ready, 20_000)
        assert (await operator.ask("GET", "/v1/kv/app/key")).ok

    operate(scenario, 3)


def test_a_founder_that_missed_its_cluster_reports_the_peers_that_dial_it():
    async def scenario(operator):
        network, founder = operator.cluster.network, operator.nodes["n1"]
        paths = [(operator.nodes[name].host, founder.host) for name in ("n2", "n3")]
        for path in paths:
            network.close_path(*path)
        await operator.start_empty("n1", seed_nodes=())
        assert await operator.doctor() == ""
        for path in paths:
            network.open_path(*path)
        await asyncio.sleep(10)
        assert (await operator.doctor()).startswith(
            "error: Node n1 is also a member of another cluster, from which n2, n3 keep trying to connect"
        )
        assert "The link between n1 and n2 is refused: this is another cluster" in await operator.doctor("n2")
        for name in ("n2", "n3"):
            operator.nodes[name].kill()
        await asyncio.sleep(30)
        assert await operator.doctor() == ""

    operate(scenario, 3)


@pytest.mark.parametrize("step", [COPYING, SWITCHED], ids=["copying", "switched"])
def test_a_forced_revert_ends_a_rebalancing_whose_majority_is_lost(step):
    async def scenario(operator):
        state = operator.nodes["n1"].node.members.state
        assert await operator.write()
        committing = asyncio.ensure_future(operator.commit("join", "n2", "n3"))
        assert await until(lambda: state.layout.step == step, 10_000, 0.0001)
        for name in ("n2", "n3"):
            operator.nodes[name].kill()
        await committing
        assert "`sadik plan --revert`, with --force" in await operator.doctor()
        await operator.ask("DELETE", "/v1/layout/stage")
        assert not state.layout.is_settled
        assert not await operator.write()
        assert (await operator.ask("DELETE", "/v1/layout/stage?force=1")).ok
        assert state.layout.is_settled
        if step == SWITCHED:
            assert (await operator.commit("leave", "n2", "n3", force=True)).ok
        for name in ("n2", "n3"):
            assert (await operator.ask("POST", "/v1/members/remove", {"node": name})).ok
        assert await until(lambda: state.layout.is_settled, 10_000)
        assert (await operator.ask("GET", "/v1/kv/app/key")).ok
        assert await operator.write()

    operate(scenario, spares=2)
