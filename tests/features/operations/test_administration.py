"""What an operator may change while nodes are down."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest
from sadik.node.buckets.registry import BucketProperties
from tests.node.cluster import GET, SET, Cluster, run

ONE = b"one"


def test_data_that_only_a_node_that_is_down_may_have_is_waited_for() -> None:
    """A bucket with one replica: nobody else can say what was written."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            cluster.node("n1").buckets.set_properties(ONE, BucketProperties(n=1))
            await cluster.pass_s(1)
            names = [b"%d" % number for number in range(200)]
            keys = [key for key in names if cluster.preference(key, ONE)[0] == "n2"]
            replies = await cluster.answer(
                cluster.submit("n1", [(SET, key, b"v") for key in keys], bucket=ONE)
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
                cluster.submit("n1", [(GET, key, b"") for key in keys], bucket=ONE)
            )
            assert [reply.value for reply in replies] == [b"v"] * len(keys)

    run(scenario())


def test_a_dead_node_leaves_a_layout_without_data() -> None:
    """Also where there were writes once: those that remain hold what was acknowledged."""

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


def test_a_plan_says_how_long_it_takes_within_the_limit_of_moves() -> None:
    """Whoever has limited them wants to know what that means for the next one."""

    async def scenario() -> None:
        async with Cluster(4, engine="log", partitions=64, spares=1) as cluster:
            replies = await cluster.answer(
                cluster.submit("n1", [(SET, b"%d" % i, bytes(1000)) for i in range(200)])
            )
            assert all(reply.ok for reply in replies)
            operator = cluster.node("n1").administration
            free = await operator.stage({"action": "join", "node": "n4"})
            assert free["bytes"] > 100_000
            assert free["duration_ms"] < 1000
            await operator.limit_rebalancing(10_000)
            assert (await operator.plan())["duration_ms"] == free["bytes"] // 10

    run(scenario())


def test_a_node_does_not_leave_for_good_with_what_it_keeps_for_others() -> None:
    """A hint may be one of the copies that a write was acknowledged with; nobody takes it once the node has
    left.
    """

    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=1) as cluster:
            # Its leave takes no replica from anybody, so the layout settles while one is away.
            *_, away, keeper, _ = cluster.preference(b"k")
            await cluster.kill(away)
            assert (await cluster.set(cluster.preference(b"k")[0], b"k", b"v")).ok
            await cluster.wait_until(lambda: cluster.hints(keeper) == {away: 1})
            entry = next(name for name in cluster.lives if name != keeper)
            operator = cluster.node(entry).administration
            plan = await operator.stage({"action": "leave", "node": keeper})
            await operator.commit(plan["version"], force=False)
            with pytest.raises(InvalidRequest, match="still being copied"):
                await cluster.node(keeper).administration.leave()
            await cluster.wait_until(lambda: len(cluster.node(keeper).members.view.nodes) == 4)
            with pytest.raises(InvalidRequest, match=f"{keeper} still stores 1 hints for other nodes"):
                await cluster.node(keeper).administration.leave()
            await cluster.restart(away, agreed=False)
            await cluster.wait_until(cluster.no_hints)
            assert cluster.values(away, b"k") == [b"v"]
            await cluster.node(keeper).administration.leave()

    run(scenario())


def test_a_plan_that_another_operator_has_changed_is_not_committed_unseen() -> None:
    """What was looked at is committed, or nothing; a number alone takes whatever is staged."""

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
            # The same changes are the same plan, whoever stages them again.
            again = await mine.stage({"action": "join", "node": "n5"})
            assert again["name"] == changed["name"] != seen["name"]
            await mine.commit(again["version"], force=False, plan_name=again["name"])
            assert cluster.node("n1").members.state.layout.names == ("n1", "n2", "n4", "n5")

    run(scenario())
