"""What an operator may change while nodes are down."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest
from sadik.node.buckets.registry import BucketProperties
from tests.node.cluster import GET, SET, Cluster, run

UNREPLICATED = b"one"


def test_rebalancing_waits_for_a_down_node_that_holds_the_only_replica() -> None:
    """With N = 1, no other node has the data."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            cluster.node("n1").buckets.set_properties(UNREPLICATED, BucketProperties(n=1))
            await cluster.pass_s(1)
            names = [b"%d" % number for number in range(200)]
            keys = [key for key in names if cluster.preference(key, UNREPLICATED)[0] == "n2"]
            replies = await cluster.answer(
                cluster.submit("n1", [(SET, key, b"v") for key in keys], bucket=UNREPLICATED)
            )
            assert all(reply.ok for reply in replies)
            operator = cluster.node("n1").administration
            await cluster.kill("n2")
            plan = await operator.stage({"action": "weight", "node": "n2", "capacity": 10})
            assert "nodes that are down: n2" in plan["violations"][-1]
            await operator.commit(plan["version"], force=False)
            await cluster.pass_s(10)
            assert not cluster.is_settled()
            assert "nodes that are down: n2" in (await operator.moves())["waits_for"]
            await cluster.restart("n2")
            await cluster.wait_until(cluster.is_settled)
            replies = await cluster.answer(
                cluster.submit("n1", [(GET, key, b"") for key in keys], bucket=UNREPLICATED)
            )
            assert [reply.value for reply in replies] == [b"v"] * len(keys)

    run(scenario())


def test_a_dead_node_leaves_a_layout_without_data() -> None:
    """This holds even after earlier writes, because the remaining nodes hold all acknowledged ones."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            assert (await cluster.set("n1", b"k", b"v")).ok
            assert await cluster.connect("n1").call(b"FLUSHALL") == b"+OK\r\n"
            await cluster.kill("n5")
            operator = cluster.node("n1").administration
            plan = await operator.stage({"action": "leave", "node": "n5"})
            assert plan["refusal"] is None
            await operator.commit(plan["version"], force=False)
            await cluster.wait_until(lambda: len(cluster.node("n4").members.view.nodes) == 4)

    run(scenario())


def test_a_plan_estimates_its_duration_from_the_rebalancing_rate_limit() -> None:
    """An operator who has set a limit wants to know its effect on the next rebalancing."""

    async def scenario() -> None:
        async with Cluster(4, engine="log", partitions=64, spares=1) as cluster:
            replies = await cluster.answer(
                cluster.submit("n1", [(SET, b"%d" % i, bytes(1000)) for i in range(200)])
            )
            assert all(reply.ok for reply in replies)
            operator = cluster.node("n1").administration
            unlimited = await operator.stage({"action": "join", "node": "n4"})
            assert unlimited["bytes"] > 100_000
            assert unlimited["duration_ms"] < 1000
            await operator.limit_rebalancing(10_000)
            assert (await operator.plan())["duration_ms"] == unlimited["bytes"] // 10

    run(scenario())


def test_a_node_cannot_leave_while_it_stores_hints_for_others() -> None:
    """A hint may have counted towards a write quorum, and it cannot be delivered once its node has left."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=1) as cluster:
            # The fallback holds no replica, so the layout settles although a primary is down.
            *_, absent, fallback, _ = cluster.preference(b"k")
            await cluster.kill(absent)
            assert (await cluster.set(cluster.preference(b"k")[0], b"k", b"v")).ok
            await cluster.wait_until(lambda: cluster.hints(fallback) == {absent: 1})
            operator_node = next(name for name in cluster.running if name != fallback)
            operator = cluster.node(operator_node).administration
            plan = await operator.stage({"action": "leave", "node": fallback})
            await operator.commit(plan["version"], force=False)
            with pytest.raises(InvalidRequest, match="still being copied"):
                await cluster.node(fallback).administration.leave()
            await cluster.wait_until(lambda: len(cluster.node(fallback).members.view.nodes) == 4)
            with pytest.raises(InvalidRequest, match=f"{fallback} still stores 1 hints for other nodes"):
                await cluster.node(fallback).administration.leave()
            await cluster.restart(absent, agreed=False)
            await cluster.wait_until(cluster.no_hints)
            assert cluster.values(absent, b"k") == [b"v"]
            await cluster.node(fallback).administration.leave()

    run(scenario())


def test_a_plan_that_another_operator_has_changed_is_not_committed_unseen() -> None:
    """A commit by plan name applies the reviewed plan or nothing. A version alone commits whatever is
    staged."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", spares=1) as cluster:
            mine, other = (cluster.node(name).administration for name in ("n1", "n2"))
            seen = await mine.stage({"action": "join", "node": "n5"})
            assert (await other.plan())["name"] != ""
            await cluster.pass_s(0.5)
            assert (await other.plan())["name"] == seen["name"]
            changed = await other.stage({"action": "leave", "node": "n3"})
            await cluster.pass_s(0.5)
            with pytest.raises(InvalidRequest, match=f"the plan has changed from {seen['name']}"):
                await mine.commit(seen["version"], force=False, plan_name=seen["name"])
            # The same changes give the same plan name, whoever stages them.
            again = await mine.stage({"action": "join", "node": "n5"})
            assert again["name"] == changed["name"] != seen["name"]
            await mine.commit(again["version"], force=False, plan_name=again["name"])
            assert cluster.node("n1").members.state.layout.names == ("n1", "n2", "n4", "n5")

    run(scenario())
