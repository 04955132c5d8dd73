"""Direct reads: a non-replica reads many small records from the replicas, and answers as a coordinator
would."""

from __future__ import annotations

import random

import pytest

from sadik.kernels import resp
from tests.node.cluster import Cluster, run

KEYS = [b"key%d" % number for number in range(100)]


async def fill(cluster, value, keys=KEYS):
    await cluster.connect("n2").call(b"MSET", *(word for key in keys for word in (key, value)))
    await cluster.pass_s(0.1)


def foreign_keys(cluster):
    return [key for key in KEYS if "n1" not in cluster.preference(key)[:3]]


def count_reads(cluster):
    """Returns a list that gets an item for each READS message."""
    messages = []
    for instance in cluster.running.values():
        differences = instance.node.batches.quorums.differences
        differences.merge_reply = lambda *given, merge=differences.merge_reply: (
            messages.append(1) or merge(*given)
        )
    return messages


@pytest.mark.parametrize("count", [5, 12])
def test_a_batch_takes_one_message_for_each_node(count):
    async def scenario():
        async with Cluster(count) as cluster:
            await fill(cluster, b"v")
            messages = count_reads(cluster)
            assert await cluster.connect("n1").call(b"MGET", *KEYS) == resp.bulk_array([b"v"] * len(KEYS))
            await cluster.pass_s(0.1)
            assert (len(messages), cluster.node("n1").instruments.forwarded_out.value) == (count - 1, 0)

    run(scenario())


@pytest.mark.parametrize("stale", ["n3", "n4", "n5"])
def test_a_stale_replica_is_outvoted_and_repaired_in_any_order_of_answers(stale):
    async def scenario():
        async with Cluster(5) as cluster:
            await fill(cluster, b"old", KEYS[:60])
            before = {key: cluster.holds(stale, key) for key in KEYS if stale in cluster.preference(key)[:3]}
            await cluster.connect("n2").call(b"DEL", *KEYS[:30])
            await fill(cluster, b"new", KEYS[30:])
            for key, stored in before.items():
                cluster.put(stale, key, stored)
            rng = random.Random(stale)
            cluster.delay = lambda: rng.uniform(0, 0.004)
            reply = await cluster.connect("n1").call(b"MGET", *KEYS)
            assert reply == b"*100\r\n" + 30 * b"$-1\r\n" + 70 * b"$3\r\nnew\r\n"
            await cluster.pass_s(0.2)
            assert cluster.differences() == []
            assert not any(cluster.holds("n1", key) for key in foreign_keys(cluster))

    run(scenario())


def test_fields_counters_and_wrong_types_are_read_as_at_a_replica():
    async def scenario():
        async with Cluster(5) as cluster:
            client, (fields, counter, *missing) = cluster.connect("n1"), foreign_keys(cluster)[:10]
            await client.call(b"HSET", fields, b"a", b"1")
            await client.call(b"INCRBY", counter, b"7")
            assert (
                await client.call(b"HMGET", fields, b"a", *missing) == b"*9\r\n$1\r\n1\r\n" + 8 * b"$-1\r\n"
            )
            assert (
                await client.call(b"MGET", counter, fields, *missing)
                == b"*10\r\n$1\r\n7\r\n" + 9 * b"$-1\r\n"
            )
            assert (await client.call(b"HMGET", counter, *missing)).startswith(b"-WRONGTYPE")

    run(scenario())


def test_a_silent_replica_delays_no_read():
    async def scenario():
        async with Cluster(5) as cluster:
            await fill(cluster, b"v")
            cluster.cut("n3")
            began_ms = cluster.node("n1").clock.wall_ms()
            assert await cluster.connect("n1").call(b"MGET", *KEYS) == resp.bulk_array([b"v"] * len(KEYS))
            assert cluster.node("n1").clock.wall_ms() - began_ms < 20

    run(scenario())


def test_large_values_come_from_one_replica():
    async def scenario():
        async with Cluster(5) as cluster:
            await fill(cluster, bytes(5000))
            await cluster.connect("n1").call(b"MGET", *KEYS)
            assert cluster.node("n1").instruments.forwarded_out.value == len(foreign_keys(cluster))

    run(scenario())


def test_a_large_reply_stops_direct_reads_although_the_local_records_are_small():
    async def scenario():
        async with Cluster(5) as cluster:
            keys, forwarded = foreign_keys(cluster)[:16], cluster.node("n1").instruments.forwarded_out
            await fill(cluster, bytes(200_000), keys)
            for expected in (0, 16, 32):
                assert await cluster.connect("n1").call(b"MGET", *keys) == resp.bulk_array(
                    [bytes(200_000)] * 16
                )
                assert forwarded.value == expected
            await fill(cluster, b"v", keys)
            await cluster.pass_s(10)
            await cluster.connect("n1").call(b"MGET", *keys)
            assert forwarded.value == 32

    run(scenario())
