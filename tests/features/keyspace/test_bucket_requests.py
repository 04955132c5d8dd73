"""Bucket-wide requests: flushes and property changes reach every node, even one that missed them."""

from __future__ import annotations

import asyncio
import random

import pytest

from sadik.errors import Unavailable
from sadik.node.buckets import registry as buckets
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums.options import RequestOptions
from sadik.sim.nodes.roots import merkle_roots
from tests.api.resp_node import OK, bulk, command
from tests.features.keyspace.scenarios import before_flush_order, write_keys
from tests.node.cluster import GET, Cluster, Request, run

KEY = b"k"


def test_flushdb_has_hidden_everything_on_every_live_node_when_it_is_acknowledged() -> None:
    """A client that has the reply must not see flushed keys on another node."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            keys = await write_keys(cluster, "n1")
            client = cluster.connect("n2")
            assert await client.call(b"FLUSHDB") == OK
            # The event loop is still in the turn that delivered the reply.
            for name in cluster.names:
                replies = [
                    cluster.submit(name, [(GET, key, b"")], options=RequestOptions(r=1)) for key in keys
                ]
                assert [request.replies[0].value for request in replies if request.replies[0]] == [None] * 50
                assert await cluster.connect(name).call(b"DBSIZE") == b":0\r\n"
            # Later writes get timestamps above the flush, on every node.
            for name in cluster.names:
                assert (await cluster.set(name, keys[0], name.encode())).ok
                assert (await cluster.get("n1", keys[0])).value == name.encode()

    run(scenario())


@pytest.mark.parametrize("engine", ["memory", "log"])
def test_merkle_trees_drop_a_flushed_bucket_while_it_is_written_to(engine: str) -> None:
    """The trees match the data without a rebuild, and no record of the old bucket stays on disk."""

    async def scenario() -> None:
        async with Cluster(3, engine=engine) as cluster:
            other = cluster.connect("n1")
            assert await other.call(b"SADIK.USE", b"other") == OK
            assert await other.call(b"MSET", b"a", b"1", b"b", b"2") == OK
            keys = await write_keys(cluster, "n1", 2000)
            nodes = [cluster.node(name) for name in cluster.names]
            await cluster.wait_until(lambda: all(node.trees.are_built for node in nodes))
            rebuilds_before = [node.trees.statistics().rebuilds for node in nodes]
            client = cluster.connect("n2")
            assert await client.call(b"FLUSHDB") == OK
            retiring = [space for node in nodes for space in node.trees.retiring]
            assert len(retiring) == 3
            for key in keys[::7]:
                assert (await cluster.set("n3", key, b"new")).ok
            assert await client.call(b"DBSIZE") == b":%d\r\n" % len(keys[::7])
            await cluster.wait_until(lambda: all(node.trees.are_built for node in nodes))
            assert [node.trees.statistics().rebuilds for node in nodes] == rebuilds_before
            for node in nodes:
                assert all(root.kept == root.rebuilt for root in merkle_roots(node))
                assert all(node.engine.count(space) == 0 for space in retiring)
            assert await other.call(b"DBSIZE") == b":2\r\n"

    run(scenario())


def test_flushdb_reaches_nodes_whose_clocks_are_behind_and_ahead() -> None:
    """A slow clock could assign timestamps below the flush, which would hide new writes at once. A node with
    a fast clock has values with timestamps above the other nodes' clocks."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            cluster.running["n2"].clock.offset_ms = -200
            cluster.running["n3"].clock.offset_ms = 200
            for name in cluster.names:
                assert (await cluster.set(name, name.encode(), b"v")).ok
            for flusher in cluster.names:
                assert await cluster.connect(flusher).call(b"FLUSHDB") == OK
                for name in cluster.names:
                    for key in (b"n1", b"n2", b"n3"):
                        assert (await cluster.get(name, key)).value is None
                for name in cluster.names:
                    assert (await cluster.set(name, name.encode(), b"w")).ok
                for name in cluster.names:
                    assert (await cluster.get("n1", name.encode())).value == b"w"

    run(scenario())


def test_a_flush_through_a_node_whose_clock_is_an_hour_ahead_is_refused() -> None:
    """The flush timestamp would spread, and no node could write above it until its clock caught up."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (await cluster.set("n2", KEY, b"v")).ok
            cluster.running["n1"].clock.offset_ms = 3_600_000
            with pytest.raises(
                Unavailable, match=r"clocks of node n1 and node n2 .*nothing was done"
            ) as caught:
                await cluster.node("n1").bucket_changes.flush([b"0"])
            assert not caught.value.maybe_applied
            await cluster.pass_s(1)
            assert (await cluster.get("n2", KEY)).value == b"v"
            assert (await cluster.set("n2", KEY, b"w")).ok
            assert (await cluster.get("n3", KEY)).value == b"w"

    run(scenario())


def test_flushall_covers_all_redis_databases_and_flushdb_only_the_selected_one() -> None:
    """Each database is a bucket, so FLUSHALL flushes sixteen buckets."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            for number in (b"0", b"3", b"15"):
                assert await client.call(b"SELECT", number) == OK
                assert await client.call(b"SET", KEY, b"v") == OK
            assert await client.call(b"FLUSHDB") == OK
            assert await client.call(b"GET", KEY) == bulk(None)
            other = cluster.connect("n2")
            await other.call(b"SELECT", b"3")
            assert await other.call(b"GET", KEY) == bulk(b"v")
            assert await client.call(b"FLUSHALL") == OK
            assert await other.call(b"GET", KEY) == bulk(None)

    run(scenario())


@pytest.mark.parametrize("seed", range(4))
def test_nothing_is_counted_after_flushall(seed: int) -> None:
    """The buckets' flush timestamps reach a busy node in any order, some of them by gossip."""

    async def scenario() -> None:
        rng = random.Random(seed)
        async with Cluster(3) as cluster:
            await write_keys(cluster, "n1", 50)
            client, reader = cluster.connect("n2"), cluster.connect("n3")
            assert await client.call(b"SELECT", b"7") == OK
            assert await client.call(b"MSET", b"a", b"1", b"b", b"2") == OK
            await cluster.settle()
            cluster.delay = lambda: rng.random() / 100
            client.send(command(b"FLUSHALL"))
            reads = 0
            while len(client.replies()) < 3:
                assert (await reader.call(b"GET", b"none")) == b"$-1\r\n"
                reads += 1
            assert reads
            for name in cluster.names:
                assert [await cluster.node(name).keyspace.count(b) for b in (b"0", b"7")] == [0, 0]

    run(scenario())


def test_flushall_covers_buckets_that_its_node_does_not_know_yet() -> None:
    """A new bucket takes several gossip rounds to spread, but its acknowledged writes must be flushed."""

    async def scenario() -> None:
        async with Cluster(5, peers={"gossip_interval_ms": 1000}) as cluster:
            await cluster.pass_s(3)
            *primaries, _, other = cluster.preference(KEY, b"3")
            writer = cluster.connect(primaries[0])
            assert await writer.call(b"SELECT", b"3") == OK
            assert await writer.call(b"SET", KEY, b"v") == OK
            assert b"3" not in cluster.node(other).buckets.names()
            assert await cluster.connect(other).call(b"FLUSHALL") == OK
            assert await writer.call(b"GET", KEY) == bulk(None)

    run(scenario())


def test_a_restarted_node_learns_of_a_flush_before_it_serves_or_spreads_old_data() -> None:
    """The node still holds all keys, so a reply before it learns of the flush would resurrect them."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            keys = await write_keys(cluster, "n1")
            await cluster.kill("n3")
            assert await cluster.connect("n1").call(b"FLUSHDB") == OK
            # As on a real network, the node is up for a moment before it learns of the flush.
            cluster.delay = lambda: 0.004
            await cluster.restart("n3", agreed=False)
            assert len(cluster.local_replica("n3")) == 50
            requests: list[Request] = []
            end = cluster.loop.time() + 0.3
            while cluster.loop.time() < end:
                for name in cluster.names:
                    requests.append(cluster.submit(name, [(GET, keys[len(requests) % 50], b"")]))
                await asyncio.sleep(0.001)
            cluster.delay = None
            await cluster.wait_until(lambda: all(request.done for request in requests))
            replies = [reply for request in requests for reply in request.replies if reply is not None]
            assert [reply.value for reply in replies if reply.value is not None] == []
            assert cluster.is_agreed()
            await cluster.settle()
            for name in cluster.names:
                for key in keys:
                    assert (await cluster.get(name, key, r=1)).value is None
            assert (await cluster.set("n3", keys[0], b"new")).ok
            assert (await cluster.get("n1", keys[0])).value == b"new"

    run(scenario())


def test_a_write_with_a_context_from_after_a_flush_survives_that_flush() -> None:
    """The context is sent to a node that has not heard of the flush, and whose clock is behind."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            cluster.running["n3"].clock.offset_ms = -300
            assert (await cluster.set("n1", KEY, b"flushed")).ok
            await cluster.isolate("n3")
            await cluster.node("n1").bucket_changes.flush([b"0"])
            seen = await cluster.plain("n1").read(b"0", KEY, RequestOptions())
            assert (seen.siblings, bool(seen.context)) == ([], True)
            await cluster.plain("n3").write(
                b"0", KEY, b"after", context=seen.context, metadata=b"", options=RequestOptions(w=1)
            )
            await cluster.settle()
            for name in cluster.names:
                assert (await cluster.get(name, KEY)).value == b"after"

    run(scenario())


def test_read_repair_ignores_flushed_values() -> None:
    """A node that may hold values newer than the flush keeps the hidden records for a while. The other nodes
    drop them."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            assert (await cluster.set("n1", KEY, b"v")).ok
            await cluster.wait_until(cluster.equal)
            cluster.crash("n2")
            await cluster.restart("n2")
            space = cluster.node("n2").buckets.get(b"0").space
            await cluster.node("n1").bucket_changes.flush([b"0"])
            assert cluster.node("n2").buckets.get(b"0").space == space
            assert (await cluster.get("n1", KEY)).value is None
            await cluster.pass_s(0.1)
            repaired = cluster.node("n1").instruments.repaired
            assert {name: count.value for name, count in repaired.items() if count.value} == {}

    run(scenario())


def test_a_failed_flush_reports_whether_it_may_have_been_applied() -> None:
    """If a majority misses the first request, nothing was done. If one node does not confirm the second, the
    outcome is unknown, and the flush spreads by itself."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            keys = await write_keys(cluster, "n1")

            async def flush() -> Unavailable:
                with pytest.raises(Unavailable) as caught:
                    await cluster.node("n1").bucket_changes.flush([b"0"])
                return caught.value

            cluster.cut("n1")
            assert not (await flush()).maybe_applied
            await cluster.settle()
            assert (await cluster.get("n3", keys[0])).value == b"v"
            # n3 answers the first request, and is then cut off.
            before_flush_order(cluster, "n1", lambda: cluster.cut("n3"))
            assert (await flush()).maybe_applied
            await cluster.heal()
            await cluster.wait_until(lambda: cluster.node("n3").buckets.get(b"0").flushed_at > 0)
            for name in cluster.names:
                assert (await cluster.get(name, keys[0])).value is None

    run(scenario())


def test_a_flush_that_fails_for_one_of_several_buckets_is_reported_as_maybe_applied() -> None:
    """Each bucket is flushed separately, and one error reports on all of them."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            node = cluster.node("n1")
            flush = node.bucket_changes._flusher.flush

            async def flush_all_but_one(bucket: bytes) -> None:
                if bucket == b"7":
                    raise Unavailable("node n2 does not say how high its stamps are; nothing was done")
                await flush(bucket)

            node.bucket_changes._flusher.flush = flush_all_but_one  # type: ignore[method-assign]
            with pytest.raises(Unavailable, match=r"stamps are; 2 of 3 buckets are flushed") as caught:
                await node.bucket_changes.flush([b"0", b"7", b"9"])
            assert caught.value.maybe_applied

    run(scenario())


def test_bucket_properties_set_on_one_node_apply_on_all() -> None:
    """A bucket's N, R and W are cluster-wide, not local to the node that received the request."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            await cluster.kill("n5")
            properties = BucketProperties(n=5, r=1, w=4, lww=True)
            await cluster.node("n2").bucket_changes.set_properties(b"wide", properties)

            def has_properties(name: str) -> bool:
                return cluster.node(name).buckets.properties(b"wide") == properties

            await cluster.wait_until(
                lambda: all(has_properties(name) for name in cluster.running), within_s=1.0
            )
            await cluster.restart("n5")
            await cluster.wait_until(lambda: has_properties("n5"), within_s=1.0)
            assert (await cluster.set("n1", KEY, b"v", bucket=b"wide")).ok
            await cluster.wait_until(
                lambda: all(cluster.values(name, KEY, b"wide") == [b"v"] for name in cluster.names)
            )
            for name in ("n4", "n5"):
                await cluster.isolate(name)
            assert (await cluster.set("n1", KEY, b"w", bucket=b"wide")).refused
            await cluster.heal()

    run(scenario())


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_write_beyond_the_bucket_limit_is_refused_without_affecting_other_clients(
    nodes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Any client can reach the limit. The next write must neither hang nor fail other requests of its
    turn."""

    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            assert (await cluster.set("n1", KEY, b"v")).ok
            monkeypatch.setattr(buckets, "BUCKETS_MAX", 1)
            for words in (b"SET k v", b"APPEND k v", b"MSET k v l w", b"SETNX k v"):
                client, other = cluster.connect("n1"), cluster.connect("n1")
                assert await client.call(b"SELECT", b"5") == OK
                client.send(words + b"\r\n")
                assert await other.call(b"APPEND", KEY, b"") == b":1\r\n"
                assert (await client.wait(2))[1].startswith(
                    b"-LIMIT cannot create a bucket: the limit of 1 buckets"
                ), words

    run(scenario())


def test_hints_from_before_a_flush_resurrect_nothing() -> None:
    """The hints are stored before the flush and delivered after it. Timestamps decide, not arrival order."""

    async def scenario() -> None:
        for nodes in (3, 5):
            async with Cluster(nodes, engine="log") as cluster:
                absent = cluster.preference(KEY)[2]
                await cluster.kill(absent)
                coordinator = cluster.preference(KEY)[0]
                assert (await cluster.set(coordinator, KEY, b"flushed")).ok
                await cluster.node(coordinator).bucket_changes.flush([b"0"])
                assert (await cluster.set(coordinator, b"later", b"kept")).ok
                await cluster.restart(absent, agreed=False)
                await cluster.settle()
                for name in cluster.names:
                    assert (await cluster.get(name, KEY)).value is None
                    assert (await cluster.get(name, b"later")).value == b"kept"
                assert (
                    cluster.values(absent, KEY) == []
                    or cluster.local_replica(absent).get(cluster.digest(KEY)) is None
                )

    run(scenario())


def test_a_last_write_wins_bucket_keeps_only_the_newest_value_on_every_replica() -> None:
    """The bucket has opted out of siblings, so both sides of a network partition converge on one value."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"b", BucketProperties(lww=True))
            await cluster.wait_until(
                lambda: all(cluster.node(name).buckets.properties(b"b").lww for name in cluster.names)
            )
            await cluster.isolate("n3")
            assert (await cluster.set("n3", KEY, b"older", w=1, bucket=b"b")).ok
            await cluster.pass_s(0.05)
            assert (await cluster.set("n1", KEY, b"newer", bucket=b"b")).ok
            await cluster.settle()
            for name in cluster.names:
                assert cluster.values(name, KEY, b"b") == [b"newer"]

    run(scenario())


def test_explain_reports_the_role_liveness_and_state_of_each_replica() -> None:
    """Any node can answer "why do I see this value?"."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            first, second, third, fallback_node, last = cluster.preference(KEY)
            assert (await cluster.set(first, KEY, b"v", w=3)).ok
            await cluster.kill(third)
            assert (await cluster.set(first, KEY, b"w", w=3)).ok
            explanation = await cluster.node(last).keyspace.explain(b"0", KEY)
            assert (explanation.n, explanation.r, explanation.w) == (3, 2, 2)
            assert [replica.node for replica in explanation.replicas] == [
                first,
                second,
                third,
                fallback_node,
                last,
            ]
            assert [replica.role for replica in explanation.replicas] == ["primary"] * 3 + ["fallback"] * 2
            assert [replica.up for replica in explanation.replicas] == [True, True, False, True, True]
            assert [replica.state for replica in explanation.replicas] == [
                "stored",
                "stored",
                "unknown",
                "hinted",
                "absent",
            ]
            assert explanation.replicas[0].entries == explanation.replicas[1].entries
            cluster.engines[second].spoil(cluster.digest(KEY))
            explanation = await cluster.node(last).keyspace.explain(b"0", KEY)
            assert explanation.replicas[1].state == "error"

    run(scenario())


def test_explain_lists_all_fallbacks_that_hold_the_key() -> None:
    """All three primaries are down, and three fallbacks store hints for them."""

    async def scenario() -> None:
        async with Cluster(7) as cluster:
            first, second, third, *others = cluster.preference(KEY)
            for name in (first, second, third):
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            assert (await cluster.set(others[0], KEY, b"v", w=3)).ok
            explanation = await cluster.node(others[3]).keyspace.explain(b"0", KEY)
            fallbacks = {name for name in others if cluster.kept(name, KEY)}
            assert len(fallbacks) == 3
            assert fallbacks <= {str(replica.node) for replica in explanation.replicas}

    run(scenario())


def test_a_flush_is_acknowledged_only_after_the_local_fsync() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log", storage={"sync": "always"}) as cluster:
            assert (await cluster.set("n1", KEY, b"v")).ok
            await cluster.pass_s(0.1)
            cluster.running["n1"].worker.delay_s = 0.2
            began_s = cluster.loop.time()
            assert await cluster.connect("n1").call(b"FLUSHDB") == OK
            assert cluster.loop.time() - began_s >= 0.2

    run(scenario())


def test_properties_that_move_no_data_need_no_majority() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            coordinator = cluster.node("n1")
            await coordinator.bucket_changes.set_properties(b"0", BucketProperties(ttl_ms=5000))
            await cluster.isolate("n1")
            # Three nodes hold three copies at most.
            wanted = BucketProperties(n=4, ttl_ms=9000)
            await coordinator.bucket_changes.set_properties(b"0", wanted)
            assert coordinator.buckets.properties(b"0") == wanted

    run(scenario())
