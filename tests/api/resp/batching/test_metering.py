"""Metering of clients with quotas: what each command costs, and how commands over the limit are refused."""

from __future__ import annotations

from typing import Any

import pytest

from sadik.api.resp.batching.metering import requests_in
from sadik.api.resp.commands import table
from sadik.features.access.users import Account
from sadik.kernels import batch as columns
from sadik.kernels import resp
from sadik.node.buckets.registry import BucketProperties
from tests.node.cluster import Cluster, NodeClient, run

OK, QUEUED = b"+OK\r\n", b"+QUEUED\r\n"

PLAIN = (
    b"GET k",
    b"SET k v",
    b"SETEX k 9 v",
    b"MSET a 1 b 2 c 3",
    b"MGET a b c d",
    b"GETRANGE k 0 1",
    b"DEL a b",
    b"EXISTS a a",
    b"TTL k",
    b"INCR k",
    b"INCRBY k 5",
    b"HSET h f 1 g 2",
    b"HGET h f",
    b"HMGET h f g i",
    b"HDEL h f g",
    b"HINCRBY h f 1",
    b"SADD s a b c",
    b"SISMEMBER s a",
    b"ZADD z 1 a 2 b",
    b"ZREM z a",
)


def words_of(text: bytes) -> list[bytes]:
    return text.split()


@pytest.mark.parametrize("text", PLAIN, ids=bytes.decode)
def test_command_costs_the_same_in_a_batch_as_alone(text: bytes) -> None:
    words = words_of(text)
    batch = columns.Batch()
    assert resp.add_command(batch, b"\x010", words)
    first = batch.count
    assert resp.add_command(batch, b"\x010", words)
    expected = table.COMMANDS[words[0].lower()].requests(words)
    assert requests_in(batch, first) == expected
    assert requests_in(batch, 0) == 2 * expected
    assert requests_in(batch, batch.count) == 0


def test_deletes_do_not_add_to_what_is_stored() -> None:
    deletes = ("del", "unlink", "hdel", "srem", "zrem", "spop", "getdel", "sadik.del", "flushdb", "expire")
    assert not any(table.COMMANDS[name.encode()].grows for name in deletes)
    assert all(table.COMMANDS[name.encode()].grows for name in ("set", "hset", "sadik.put", "eval", "copy"))


async def limited(cluster: Cluster, bucket: bytes = b"shop", **limits: Any) -> NodeClient:
    """A client in a bucket with limits."""
    cluster.node("n1").buckets.set_properties(bucket, BucketProperties(**limits))
    client = cluster.connect("n1")
    assert await client.call(b"SADIK.USE", bucket) == OK
    await cluster.pass_s(2.1)
    return client


async def pipeline(client: NodeClient, *texts: bytes) -> list[bytes]:
    """Send the commands as one pipeline, and return their replies."""
    before = len(client.replies())
    client.send(b"".join(text + b"\r\n" for text in texts))
    return (await client.wait(before + len(texts)))[before:]


def test_pipeline_is_served_up_to_the_limit_and_throttled_after_it() -> None:
    async def scenario() -> None:
        async with Cluster(3, has_limits=True) as cluster:
            client = await limited(cluster, requests_per_second=10)
            replies = await pipeline(client, *(b"SET k%d v" % number for number in range(40)))
            assert replies[:10] == [OK] * 10
            assert all(reply.startswith(b"-THROTTLED bucket 'shop' may make 10 ") for reply in replies[10:])
            assert await client.call(b"PING") == b"+PONG\r\n"
            await cluster.pass_s(1.1)
            assert await client.call(b"GET", b"k9") == b"$1\r\nv\r\n"
            assert await client.call(b"GET", b"k10") == b"$-1\r\n"
            # Clients in other buckets are not affected.
            other = cluster.connect("n1")
            assert await pipeline(other, *[b"SET k v"] * 40) == [OK] * 40

    run(scenario())


def test_unbatched_commands_are_metered_too() -> None:
    async def scenario() -> None:
        async with Cluster(3, has_limits=True) as cluster:
            client = await limited(cluster, requests_per_second=10)
            replies = await pipeline(client, *[b"APPEND k v", b"SCAN 0", b"HGETALL h"] * 5)
            assert [reply.startswith(b"-THROTTLED") for reply in replies] == [False] * 10 + [True] * 5
            await cluster.pass_s(1.1)
            assert await client.call(b"STRLEN", b"k") == b":4\r\n"

    run(scenario())


@pytest.mark.parametrize("text", [b"GET k", b"HGETALL h"])
def test_throttled_client_that_retries_at_once_gets_ten_replies_per_second(text: bytes) -> None:
    async def scenario() -> None:
        async with Cluster(1, has_limits=True) as cluster:
            client = await limited(cluster, requests_per_second=1)
            await pipeline(client, text)
            began_s = cluster.loop.time()
            for _ in range(10):
                (reply,) = await pipeline(client, text)
            assert reply.startswith(b"-THROTTLED")
            assert 0.8 < cluster.loop.time() - began_s < 1.2
            # Input that arrives during the delay waits and is answered in order, as is the client's EOF.
            client.send(b"PING\r\n" * 3 + text + b"\r\n")
            client.shut_writing()
            replies = (await client.wait(15))[-4:]
            assert replies[:3] == [b"+PONG\r\n"] * 3
            await cluster.wait_until(lambda: client.closed)

    run(scenario())


def test_transaction_is_admitted_or_throttled_as_a_whole() -> None:
    async def scenario() -> None:
        async with Cluster(1, has_limits=True) as cluster:
            client = await limited(cluster, requests_per_second=10)
            assert (await pipeline(client, b"MULTI", b"SET a 1", b"MSET b 2 c 3", b"EXEC"))[-1][:1] == b"*"
            replies = await pipeline(client, *[b"GET a"] * 7)
            assert replies == [b"$1\r\n1\r\n"] * 7
            replies = await pipeline(client, b"MULTI", b"SET a 2", b"SET b 3", b"EXEC", b"GET a")
            assert replies[:3] == [OK, QUEUED, QUEUED]
            assert all(reply.startswith(b"-THROTTLED") for reply in replies[3:])
            await cluster.pass_s(1.1)
            assert await pipeline(client, b"MGET a b") == [b"*2\r\n$1\r\n1\r\n$1\r\n2\r\n"]
            # Also if the transaction begins in another bucket.
            other = cluster.connect("n1")
            await pipeline(client, *[b"GET a"] * 20)
            replies = await pipeline(
                other, b"MULTI", b"SET x 1", b"SADIK.USE shop", b"SET a 9", b"EXEC", b"GET x"
            )
            assert replies[4].startswith(b"-THROTTLED")
            assert replies[5] == b"$-1\r\n"

    run(scenario())


def test_full_bucket_accepts_only_reads_and_deletes() -> None:
    async def scenario() -> None:
        async with Cluster(3, has_limits=True) as cluster:
            client = await limited(cluster, bytes_max=10_000)
            assert await client.call(b"SET", b"big", bytes(20_000)) == OK
            await cluster.pass_s(2.1)
            for text in (b"SET a 1", b"MSET a 1 b 2", b"INCR n", b"HSET h f 1", b"APPEND big x", b"SADD s a"):
                (reply,) = await pipeline(client, text)
                assert reply.startswith(b"-QUOTA bucket 'shop' holds "), text
            replies = await pipeline(client, b"MULTI", b"DEL x", b"SET a 1", b"EXEC")
            assert replies[-1].startswith(b"-QUOTA")
            (reply,) = await pipeline(client, b"EVAL \"return redis.call('SET', KEYS[1], 1)\" 1 a")
            assert reply.startswith(b"-QUOTA")
            assert await pipeline(client, b"STRLEN big", b"GET a", b"DEL big") == [
                b":20000\r\n",
                b"$-1\r\n",
                b":1\r\n",
            ]
            await cluster.pass_s(2.1)
            assert await pipeline(client, b"SET a 1") == [OK]

    run(scenario())


def test_user_limits_apply_in_every_bucket_until_they_are_removed() -> None:
    async def scenario() -> None:
        async with Cluster(1, has_limits=True, secret=b"0123456789abcdef") as cluster:
            users = cluster.node("n1").users
            first = cluster.connect("n1")
            server = cluster.running["n1"].server
            assert server is not None
            password = await server.logins.hash_password(b"long enough")
            users.put(Account("ann", 1, password, write=(b"*",), requests_per_second=5))
            assert await first.call(b"AUTH", b"ann", b"long enough") == OK
            await cluster.pass_s(1.1)
            replies = await pipeline(first, *[b"GET a"] * 3, b"SELECT 1", *[b"GET a"] * 3)
            assert [reply[:10] for reply in replies[-2:]] == [b"$-1\r\n", b"-THROTTLED"]
            users.put(Account("ann", 2, password, write=(b"*",)))
            await cluster.pass_s(1.1)
            assert await pipeline(first, *[b"GET a"] * 50) == [b"$-1\r\n"] * 50

    run(scenario())
