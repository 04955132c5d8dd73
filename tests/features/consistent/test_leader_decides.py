"""Replies that programs rely on come from the leader, not from a follower's stale copy or clock."""

from __future__ import annotations

import pytest

from sadik.features.consistent.following import Following
from tests.api.resp_node import OK, bulk, command
from tests.features.consistent.harness import (
    at_rest,
    bucket_at,
    call,
    partition_of,
    replicas_of,
    strong_cluster,
)
from tests.node.cluster import run

NOT_RUN = b"*-1\r\n"


async def fast_client(cluster, name):
    client = cluster.connect(name)
    assert await client.call(b"SADIK.QUORUM", b"R", b"1") == OK
    return client


async def write(cluster, name, value):
    assert await call(cluster, name, "SET", "k", value) == OK
    assert (await call(cluster, name, "HSET", "{k}h", "f", value)).startswith(b":")


@pytest.mark.parametrize("read", ["GET k", "MGET k other", "EVAL_RO S 1 k", "HGET {k}h f", "HVALS {k}h"])
@pytest.mark.parametrize("asked", ["the replica that is behind", "no replica"])
def test_a_connection_that_watches_keys_reads_no_stale_copy(read, asked, monkeypatch):
    words = [b"return redis.call('get', KEYS[1])" if word == b"S" else word for word in read.encode().split()]
    on_round = Following._on_round

    async def scenario():
        async with strong_cluster(4) as cluster:
            leader, behind, _ = replicas = replicas_of(cluster, b"k")
            (non_replica,) = {*cluster.names} - {*replicas}
            await write(cluster, leader, "old")
            await at_rest(cluster)
            hard_state = bucket_at(cluster, behind).hard_state
            monkeypatch.setattr(
                Following,
                "_on_round",
                lambda following, message: (
                    following._hard_state is hard_state or on_round(following, message)
                ),
            )
            await write(cluster, leader, "new")
            if asked == "no replica":
                # Its requests are now routed via the stale replica.
                bucket_at(cluster, non_replica).route_via(partition_of(cluster, b"k"), behind)
            client = await fast_client(cluster, non_replica if asked == "no replica" else behind)
            assert bulk(b"old") in await client.call(*words)
            assert await client.call(b"WATCH", b"k", b"{k}h") == OK
            assert bulk(b"new") in await client.call(*words)
            assert await client.call(b"UNWATCH") == OK
            assert bulk(b"old") in await client.call(*words)

    run(scenario())


def test_an_isolated_leader_does_not_report_a_watched_key_as_unchanged():
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader = replicas_of(cluster, b"k")[0]
            client = await fast_client(cluster, leader)
            assert await client.call(b"WATCH", b"k") == OK
            cluster.cut(leader)
            await client.call(b"MULTI")
            await client.call(b"GET", b"k")
            assert (await client.call(b"EXEC")).startswith((b"-UNAVAILABLE", NOT_RUN))

    run(scenario())


@pytest.mark.parametrize("off_ms", [-40_000, 40_000, 90_000])
def test_ttls_follow_the_leaders_clock(off_ms):
    async def scenario():
        async with strong_cluster(4) as cluster:
            leader, *_ = replicas_of(cluster, b"k")
            for name in sorted({*cluster.names} - {leader}):
                cluster.running[name].clock.offset_ms = off_ms
                for write in ("SET k v PX 60000", "SETEX k 60 v", "GETEX k PX 60000", "PEXPIRE k 60000"):
                    assert not (await call(cluster, name, *write.split())).startswith(b"-")
                    for asked in (name, leader):
                        assert 59_900 < int((await call(cluster, asked, "PTTL", "k"))[1:]) <= 60_000, write
                client = cluster.connect(name)
                client.send(*(command(*line.split()) for line in (b"GET k", b"TTL k", b"EXISTS k", b"TTL x")))
                assert await client.wait(4) == [bulk(b"v"), b":60\r\n", b":1\r\n", b":-2\r\n"]
                cluster.running[name].clock.offset_ms = 0

    run(scenario())
