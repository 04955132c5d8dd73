"""Neither the old copy of a replica nor its clock decides an answer that a program builds on."""

from __future__ import annotations

import pytest

from sadik.features.consistent.following import Following
from tests.api.resp_node import OK, bulk, command
from tests.features.consistent.stories import (
    at_rest,
    bucket_at,
    call,
    exact_cluster,
    partition_of,
    replicas_of,
)
from tests.node.cluster import run

NOT_RUN = b"*-1\r\n"


async def fast_client(one, name):
    client = one.connect(name)
    assert await client.call(b"SADIK.QUORUM", b"R", b"1") == OK
    return client


async def write(one, name, value):
    assert await call(one, name, "SET", "k", value) == OK
    assert (await call(one, name, "HSET", "{k}h", "f", value)).startswith(b":")


@pytest.mark.parametrize("read", ["GET k", "MGET k other", "EVAL_RO S 1 k", "HGET {k}h f", "HVALS {k}h"])
@pytest.mark.parametrize("asked", ["the replica that is behind", "no replica"])
def test_a_connection_that_watches_keys_reads_no_old_copy(read, asked, monkeypatch):
    words = [b"return redis.call('get', KEYS[1])" if one == b"S" else one for one in read.encode().split()]
    on_round = Following._on_round

    async def scenario():
        async with exact_cluster(4) as one:
            owner, behind, _ = replicas = replicas_of(one, b"k")
            (stranger,) = {*one.names} - {*replicas}
            await write(one, owner, "old")
            await at_rest(one)
            hard_state = bucket_at(one, behind).hard_state
            monkeypatch.setattr(
                Following,
                "_on_round",
                lambda it, message: it._hard_state is hard_state or on_round(it, message),
            )
            await write(one, owner, "new")
            if asked == "no replica":
                # Its requests now go by way of the replica that is behind.
                bucket_at(one, stranger).route_via(partition_of(one, b"k"), behind)
            client = await fast_client(one, stranger if asked == "no replica" else behind)
            assert bulk(b"old") in await client.call(*words)
            assert await client.call(b"WATCH", b"k", b"{k}h") == OK
            assert bulk(b"new") in await client.call(*words)
            assert await client.call(b"UNWATCH") == OK
            assert bulk(b"old") in await client.call(*words)

    run(scenario())


def test_an_owner_that_is_cut_off_does_not_say_that_a_watched_key_is_unchanged():
    async def scenario():
        async with exact_cluster(3) as cluster:
            owner = replicas_of(cluster, b"k")[0]
            client = await fast_client(cluster, owner)
            assert await client.call(b"WATCH", b"k") == OK
            cluster.cut(owner)
            await client.call(b"MULTI")
            await client.call(b"GET", b"k")
            assert (await client.call(b"EXEC")).startswith((b"-UNAVAILABLE", NOT_RUN))

    run(scenario())


@pytest.mark.parametrize("off_ms", [-40_000, 40_000, 90_000])
def test_times_to_live_are_those_of_the_owners_clock(off_ms):
    async def scenario():
        async with exact_cluster(4) as one:
            owner, *_ = replicas_of(one, b"k")
            for name in sorted({*one.names} - {owner}):
                one.lives[name].clock.offset_ms = off_ms
                for write in ("SET k v PX 60000", "SETEX k 60 v", "GETEX k PX 60000", "PEXPIRE k 60000"):
                    assert not (await call(one, name, *write.split())).startswith(b"-")
                    for asked in (name, owner):
                        assert 59_900 < int((await call(one, asked, "PTTL", "k"))[1:]) <= 60_000, write
                client = one.connect(name)
                client.send(*(command(*one.split()) for one in (b"GET k", b"TTL k", b"EXISTS k", b"TTL x")))
                assert await client.wait(4) == [bulk(b"v"), b":60\r\n", b":1\r\n", b":-2\r\n"]
                one.lives[name].clock.offset_ms = 0

    run(scenario())
