"""Requests on whole buckets: flushes and properties reach every node, whatever it has missed."""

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
from tests.features.keyspace.stories import before_order, write_keys
from tests.node.cluster import GET, Cluster, Request, run

KEY = b"k"


def test_flushdb_has_hidden_everything_on_every_live_node_when_it_is_acknowledged() -> None:
    """Whoever has the answer and asks another node must not see what was flushed."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            keys = await write_keys(cluster, "n1")
            client = cluster.connect("n2")
            assert await client.call(b"FLUSHDB") == OK
            # Nothing has passed since the answer but this turn.
            for name in cluster.names:
                replies = [
                    cluster.submit(name, [(GET, key, b"")], options=RequestOptions(r=1)) for key in keys
                ]
                assert [request.replies[0].value for request in replies if request.replies[0]] == [None] * 50
                assert await cluster.connect(name).call(b"DBSIZE") == b":0\r\n"
            # Later writes are above it, on whatever node.
            for name in cluster.names:
                assert (await cluster.set(name, keys[0], name.encode())).ok
                assert (await cluster.get("n1", keys[0])).value == name.encode()

    run(scenario())


@pytest.mark.parametrize("engine", ["memory", "log"])
def test_trees_lose_a_flushed_bucket_while_it_is_written_to(engine: str) -> None:
    """They are those of the data, and nothing was built anew; the disk keeps nothing of the old bucket."""

    async def scenario() -> None:
        async with Cluster(3, engine=engine) as cluster:
            other = cluster.connect("n1")
            assert await other.call(b"SADIK.USE", b"other") == OK
            assert await other.call(b"MSET", b"a", b"1", b"b", b"2") == OK
            keys = await write_keys(cluster, "n1", 2000)
            nodes = [cluster.node(name) for name in cluster.names]
            await cluster.wait_until(lambda: all(node.trees.are_built for node in nodes))
            before = [node.trees.statistics().rebuilds for node in nodes]
            client = cluster.connect("n2")
            assert await client.call(b"FLUSHDB") == OK
            leaving = [space for node in nodes for space in node.trees.retiring]
            assert len(leaving) == 3
            for key in keys[::7]:
                assert (await cluster.set("n3", key, b"new")).ok
            assert await client.call(b"DBSIZE") == b":%d\r\n" % len(keys[::7])
            await cluster.wait_until(lambda: all(node.trees.are_built for node in nodes))
            assert [node.trees.statistics().rebuilds for node in nodes] == before
            for node in nodes:
                assert all(root.kept == root.rebuilt for root in merkle_roots(node))
                assert all(node.engine.count(space) == 0 for space in leaving)
            assert await other.call(b"DBSIZE") == b":2\r\n"

    run(scenario())


def test_flushdb_reaches_nodes_whose_clocks_are_behind_and_ahead() -> None:
    """A node that is behind could mint below the flush, and its writes would be hidden at once; one that is
    ahead has values above the others' clocks.
    """

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            cluster.lives["n2"].clock.offset_ms = -200
            cluster.lives["n3"].clock.offset_ms = 200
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


def test_a_flush_through_a_node_whose_clock_is_far_ahead_does_nothing() -> None:
    """Its stamp would spread, and no node could write above it before its own clock has come so far."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (await cluster.set("n2", KEY, b"v")).ok
            cluster.lives["n1"].clock.offset_ms = 3_600_000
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


def test_flushall_covers_the_buckets_of_redis_databases_and_flushdb_one() -> None:
    """SELECT is a bucket: FLUSHALL is all sixteen of them, FLUSHDB the selected one."""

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
    """The stamps of its buckets reach a node in any order, by gossip too, and while it reads and writes."""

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


def test_flushall_covers_buckets_that_its_node_has_not_heard_of_yet() -> None:
    """News of a bucket takes rounds of gossip, and what was acknowledged there must not outlive the flush."""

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


def test_a_node_that_was_away_learns_of_a_flush_before_its_old_data_is_served_or_spread() -> None:
    """It still holds everything. What it says before it knows would bring back what was flushed."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            keys = await write_keys(cluster, "n1")
            await cluster.kill("n3")
            assert await cluster.connect("n1").call(b"FLUSHDB") == OK
            # As on a real network, there is a time between "it is up" and "it knows".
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


def test_a_write_by_who_has_seen_a_flush_is_above_it_wherever_it_goes() -> None:
    """Its context goes to a node that has not heard of the flush, and whose clock is behind."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            cluster.lives["n3"].clock.offset_ms = -300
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


def test_a_read_repairs_nothing_that_is_flushed() -> None:
    """A node that cannot tell what is newer than a flush keeps what it hides for a while; others do not."""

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


def test_a_flush_says_whether_it_may_have_hidden_anything() -> None:
    """Most nodes do not answer the first question: nothing was done. One does not confirm: unknown,
    and it spreads by itself from then on.
    """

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
            # The question is answered, and then n3 is gone.
            before_order(cluster, "n1", lambda: cluster.cut("n3"))
            assert (await flush()).maybe_applied
            await cluster.heal()
            await cluster.wait_until(lambda: cluster.node("n3").buckets.get(b"0").flushed_at > 0)
            for name in cluster.names:
                assert (await cluster.get(name, keys[0])).value is None

    run(scenario())


def test_a_flush_of_some_buckets_alone_may_have_hidden_them() -> None:
    """Each bucket is flushed by itself, and the error is of all."""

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


def test_bucket_properties_set_on_one_node_hold_on_all() -> None:
    """N, R and W of a bucket are the cluster's, not those of the node that was asked."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            await cluster.kill("n5")
            properties = BucketProperties(n=5, r=1, w=4, lww=True)
            await cluster.node("n2").bucket_changes.set_properties(b"wide", properties)

            def has(name: str) -> bool:
                return cluster.node(name).buckets.properties(b"wide") == properties

            await cluster.wait_until(lambda: all(has(name) for name in cluster.lives), within_s=1.0)
            await cluster.restart("n5")
            await cluster.wait_until(lambda: has("n5"), within_s=1.0)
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
def test_a_write_to_one_bucket_too_many_is_refused_and_harms_nobody(
    nodes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Any client can make them all; the next one must neither hang nor take others of its turn with it."""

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


def test_hints_of_before_a_flush_bring_nothing_back() -> None:
    """They were kept before it and are delivered after it: stamps decide, not the order of arrival."""

    async def scenario() -> None:
        for nodes in (3, 5):
            async with Cluster(nodes, engine="log") as cluster:
                away = cluster.preference(KEY)[2]
                await cluster.kill(away)
                entry = cluster.preference(KEY)[0]
                assert (await cluster.set(entry, KEY, b"flushed")).ok
                await cluster.node(entry).bucket_changes.flush([b"0"])
                assert (await cluster.set(entry, b"later", b"kept")).ok
                await cluster.restart(away, agreed=False)
                await cluster.settle()
                for name in cluster.names:
                    assert (await cluster.get(name, KEY)).value is None
                    assert (await cluster.get(name, b"later")).value == b"kept"
                assert (
                    cluster.values(away, KEY) == []
                    or cluster.local_replica(away).get(cluster.digest(KEY)) is None
                )

    run(scenario())


def test_a_last_writer_wins_bucket_keeps_the_newest_alone_on_every_replica() -> None:
    """Siblings are what its owner has opted out of: both sides of a cut agree on one of them."""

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


def test_explain_says_where_a_key_lives_who_has_what_and_who_is_up() -> None:
    """The answer to "why do I see this value", from any node."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            first, second, third, fallback_node, last = cluster.preference(KEY)
            assert (await cluster.set(first, KEY, b"v", w=3)).ok
            await cluster.kill(third)
            assert (await cluster.set(first, KEY, b"w", w=3)).ok
            told = await cluster.node(last).keyspace.explain(b"0", KEY)
            assert (told.n, told.r, told.w) == (3, 2, 2)
            assert [replica.node for replica in told.replicas] == [first, second, third, fallback_node, last]
            assert [replica.role for replica in told.replicas] == ["primary"] * 3 + ["fallback"] * 2
            assert [replica.up for replica in told.replicas] == [True, True, False, True, True]
            assert [replica.state for replica in told.replicas] == [
                "stored",
                "stored",
                "unknown",
                "hinted",
                "absent",
            ]
            assert told.replicas[0].entries == told.replicas[1].entries
            cluster.engines[second].spoil(cluster.digest(KEY))
            told = await cluster.node(last).keyspace.explain(b"0", KEY)
            assert told.replicas[1].state == "error"

    run(scenario())


def test_explain_shows_everybody_who_stands_in() -> None:
    """Three primaries are down, and three others keep the key for them."""

    async def scenario() -> None:
        async with Cluster(7) as cluster:
            first, second, third, *others = cluster.preference(KEY)
            for name in (first, second, third):
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            assert (await cluster.set(others[0], KEY, b"v", w=3)).ok
            found = await cluster.node(others[3]).keyspace.explain(b"0", KEY)
            keepers = {name for name in others if cluster.kept(name, KEY)}
            assert len(keepers) == 3
            assert keepers <= {str(replica.node) for replica in found.replicas}

    run(scenario())


def test_a_flush_is_acknowledged_once_the_own_disk_has_it() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log", storage={"sync": "always"}) as cluster:
            assert (await cluster.set("n1", KEY, b"v")).ok
            await cluster.pass_s(0.1)
            cluster.lives["n1"].worker.delay_s = 0.2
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
