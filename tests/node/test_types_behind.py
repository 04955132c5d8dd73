"""Counters and collections at a node that has missed some writes."""

from __future__ import annotations

import random

import pytest

from sadik.kernels import typed, versions
from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_node import bulk, command
from tests.node.cluster import BUCKET, Cluster, run
from tests.node.faults import put_behind, recent_timestamp

ERROR = b"-ERR value is not an integer or out of range\r\n"


def number(value: int) -> bytes:
    return b":%d\r\n" % value


def test_a_counter_that_only_others_know_is_deleted() -> None:
    """Regression: DEL returned 1, but the counter survived."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, other = cluster.connect("n1"), cluster.connect("n2")
            put_behind(cluster, b"k", typed.increment(b"", 0, 7, recent_timestamp(cluster), 5 * 10**17))
            assert await client.call(b"DEL", b"k") == number(1)
            assert await other.call(b"GET", b"k") == bulk(None)
            put_behind(cluster, b"l", typed.increment(b"", 0, 7, recent_timestamp(cluster), 5 * 10**17))
            client.send(command(b"DEL", b"l") + command(b"INCR", b"l") * 2)
            assert (await client.wait(4))[1:] == [number(1), number(1), number(2)]
            assert await other.call(b"GET", b"l") == bulk(b"2")

    run(scenario())


def test_increments_of_a_pipeline_count_from_the_value_that_others_know() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            put_behind(cluster, b"k", versions.event(b"", (), 7, recent_timestamp(cluster), payload=b"41"))
            client.send(command(b"INCR", b"k") * 3 + command(b"DECRBY", b"k", b"10"))
            assert await client.wait(4) == [number(42), number(43), number(44), number(34)]

    run(scenario())


def test_incr_fails_on_a_string_that_only_others_know() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            put_behind(cluster, b"k", versions.event(b"", (), 7, recent_timestamp(cluster), payload=b"text"))
            client.send(command(b"INCR", b"k") * 2)
            assert await client.wait(2) == [ERROR] * 2
            assert await client.call(b"GET", b"k") == bulk(b"text")

    run(scenario())


def test_pipelines_at_all_nodes_lose_no_increment_and_each_sees_rising_values() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            clients = [cluster.connect(name) for name in cluster.names * 2]
            for client in clients:
                client.send(command(b"INCR", b"k") * 30)
            for client in clients:
                sums = [int(reply[1:]) for reply in await client.wait(30)]
                assert sums == sorted(set(sums))
            assert await clients[0].call(b"GET", b"k") == bulk(b"180")

    run(scenario())


@pytest.mark.parametrize("seed", range(12))
def test_pipeline_at_a_stale_node_gets_the_replies_of_an_up_to_date_one(seed: int) -> None:
    """For random commands on counters that the other nodes hold as totals, as a string, or as both."""
    rng, lines = random.Random(seed), []
    for _ in range(40):
        key, amount = rng.choice([b"a", b"b", b"c"]), b"%d" % rng.randint(-9, 9)
        lines += rng.choice(
            [
                *[[[b"INCRBY", key, amount]]] * 8,
                *[[[b"INCR", key]]] * 4,
                [[b"GET", key]],
                [[b"DEL", key]],
                [[b"SET", key, amount]],
                [[b"INCR", key], [b"INCRBYFLOAT", key, b"0.5"], [b"GET", key], [b"INCRBYFLOAT", key, b"0.5"]],
            ]
        )

    async def answers(*up_to_date: str) -> list[bytes]:
        async with Cluster(3) as cluster:
            plain = versions.event(b"", (), 7, recent_timestamp(cluster), payload=b"41")
            added = typed.increment(b"", 0, 8, recent_timestamp(cluster), 5 * 10**17)
            for key, stored in {b"a": plain, b"b": added, b"c": versions.merge(plain, added)}.items():
                for name in up_to_date:
                    cluster.put(name, key, stored)
            client = cluster.connect("n1")
            client.send(b"".join(command(*words) for words in lines))
            return await client.wait(len(lines))

    assert run(answers("n2", "n3")) == run(answers("n1", "n2", "n3"))


WRONG = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"


def test_no_collection_is_created_over_another_type_that_only_others_know() -> None:
    """Regression: HSET permanently hid an acknowledged string that its node had missed."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, other = cluster.connect("n1"), cluster.connect("n2")
            text = versions.event(b"", (), 7, recent_timestamp(cluster), payload=b"text")
            put_behind(cluster, b"text", text)
            put_behind(cluster, b"sum", typed.increment(b"", 0, 7, recent_timestamp(cluster), 5 * 10**17))
            assert await client.call(b"HSET", b"text", b"f", b"1") == WRONG
            assert await client.call(b"SADD", b"sum", b"m") == WRONG
            for reader in (client, other):
                assert await reader.call(b"GET", b"text") == bulk(b"text")
                assert await reader.call(b"GET", b"sum") == bulk(b"5")
            await cluster.settle()
            assert await other.call(b"GET", b"text") == bulk(b"text")

    run(scenario())


def test_collection_created_by_mistake_is_undone_in_all_sites() -> None:
    """The remote replicas have received the collection, and no read queries them, so nothing else repairs
    them."""

    async def scenario() -> None:
        async with Cluster(5, zones=("ams", "ams", "ams", "fra", "fra")) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(n="ams=3,fra=2"))
            await cluster.wait_until(cluster.is_settled, within_s=60)
            for name in cluster.names[1:]:
                cluster.put(
                    name, b"k", versions.event(b"", (), 7, recent_timestamp(cluster), payload=b"text")
                )
            assert await cluster.connect("n1").call(b"HSET", b"k", b"f", b"1") == WRONG
            await cluster.pass_s(2)
            assert cluster.equal()
            assert cluster.values("n1", b"k") == [b"text"]

    run(scenario())


def test_hset_at_a_node_that_missed_the_hash_keeps_its_ttl() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, other = cluster.connect("n1"), cluster.connect("n2")
            await other.call(b"HSET", b"h", b"f", b"1")
            await other.call(b"EXPIRE", b"h", b"100")
            await cluster.pass_s(0.1)
            cluster.put("n1", b"h", b"")
            assert await client.call(b"HSET", b"h", b"g", b"2") == number(1)
            await cluster.settle()
            for reader in (client, other):
                assert 50 < int((await reader.call(b"TTL", b"h"))[1:]) <= 100
                assert await reader.call(b"HLEN", b"h") == number(2)

    run(scenario())


def test_collections_that_change_while_they_are_copied_or_renamed() -> None:
    """Regression: RENAME found a key that was no longer a collection, and failed with an internal error."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            clients = [cluster.connect(name) for name in cluster.names]
            for pause in range(12):
                await clients[0].call(b"DEL", b"k", b"new")
                await clients[0].call(b"SADD", b"k", b"a", b"b")
                await cluster.pass_s(0.05)
                counts = [len(client.replies()) for client in clients]
                clients[0].send(command(b"RENAME", b"k", b"new"))
                clients[2].send(command(b"COPY", b"k", b"other", b"REPLACE"))
                await cluster.turns(pause * 3)
                clients[1].send(command(b"SET", b"k", b"text"))
                for client, count in zip(clients, counts, strict=True):
                    reply = (await client.wait(count + 1))[-1]
                    assert b"internal error" not in reply

    run(scenario())
