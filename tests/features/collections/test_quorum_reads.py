"""Quorum reads of whole collections: any node returns what R replicas have, and repairs the stale ones."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import pytest

from sadik.errors import QuorumMissed, SadikError, WrongType
from sadik.features.collections import quorum_reads
from sadik.kernels import typed
from sadik.node.buckets.registry import BucketProperties
from sadik.node.data.items import HashedKey
from sadik.node.quorums.options import RequestOptions
from tests.node.cluster import BUCKET, Cluster, run


async def command(cluster: Cluster, name: str, *arguments: bytes) -> bytes:
    return await cluster.connect(name).call(*arguments)


async def members(
    cluster: Cluster, name: str, key: bytes, kind: int = typed.HASH, **options: Any
) -> dict | None:
    """The contents of a collection, as read through one node."""
    asked = cluster.members(name, key, kind, options=RequestOptions(**options))
    task = asyncio.ensure_future(asked)
    await cluster.wait_until(task.done)
    found = task.result()
    return None if found is None else dict(found.items())


def fields(first: int, stop: int, value: bytes = b"v") -> list[bytes]:
    return [part for number in range(first, stop) for part in (b"f%d" % number, value)]


def test_every_node_reads_the_whole_collection():
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert await members(cluster, "n1", b"h") is None
            assert await command(cluster, "n1", b"HSET", b"h", *fields(0, 700)) == b":700\r\n"
            for name in cluster.names:
                assert await members(cluster, name, b"h") == {b"f%d" % i: b"v" for i in range(700)}
            # From here on the collection is cached.
            await command(cluster, "n2", b"HSET", b"h", b"f1", b"new", b"more", b"1")
            await command(cluster, "n3", b"HDEL", b"h", b"f2")
            expected = {b"f%d" % i: b"v" for i in range(700) if i != 2} | {b"f1": b"new", b"more": b"1"}
            for name in cluster.names:
                assert await members(cluster, name, b"h") == expected
            await command(cluster, "n1", b"DEL", b"h")
            assert [await members(cluster, name, b"h") for name in cluster.names] == [None] * 3
            await command(cluster, "n1", b"HSET", b"h", b"a", b"b")
            assert [await members(cluster, name, b"h") for name in cluster.names] == [{b"a": b"b"}] * 3

    run(scenario())


@pytest.mark.parametrize("r", [1, "local"])
def test_a_comparison_by_parts_waits_for_pr_primaries(r):
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await command(cluster, "n1", b"HSET", b"h", *fields(0, 500))
            await cluster.settle()
            for node in map(cluster.node, ("n2", "n3")):
                entries = node.engine.scan(b"", b"\xff" * 16, 10_000)
                node.store.remove([entry for entry in entries if b"f1" in entry.name])
            # The only complete replica answers last.
            reader = cluster.node("n1").collection_reader
            serve = reader._local_copy

            async def slowly(*arguments: Any) -> Any:
                await cluster.pass_s(0.05)
                return await serve(*arguments)

            reader._local_copy = slowly
            assert len(await members(cluster, "n3", b"h", r=r, pr=3) or {}) == 500

    run(scenario())


def test_elements_that_one_replica_has_missed_are_read_and_repaired():
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await command(cluster, "n1", b"HSET", b"h", *fields(0, 500))
            assert len(await members(cluster, "n3", b"h") or {}) == 500
            # Remove the records directly, as if their writes had never arrived.
            node = cluster.node("n3")
            lost = [entry for entry in node.engine.scan(b"", b"\xff" * 16, 10_000) if b"f1" in entry.name]
            node.store.remove(lost)
            assert len(lost) == 111
            assert len(await members(cluster, "n3", b"h", r=1) or {}) == 389
            assert len(await members(cluster, "n3", b"h") or {}) == 500
            assert len(await members(cluster, "n3", b"h", r=1) or {}) == 500
            node.store.remove(lost)
            assert len(await members(cluster, "n1", b"h", r=3) or {}) == 500
            await cluster.wait_until(cluster.equal, "the other one is repaired")

    run(scenario())


def test_an_element_that_read_repair_cannot_store_is_read_but_not_cached(monkeypatch):
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await command(cluster, "n1", b"HSET", b"h", *fields(0, 10))
            assert len(await members(cluster, "n3", b"h") or {}) == 10
            node = cluster.node("n3")
            node.store.remove(
                [entry for entry in node.engine.scan(b"", b"\xff" * 16, 99) if b"f3" in entry.name]
            )
            with monkeypatch.context() as patch:
                patch.setattr(quorum_reads, "repair_local_replica", lambda store, items: False)
                for _ in range(2):
                    assert len(await members(cluster, "n3", b"h") or {}) == 10
                    assert len(node.collections.cache.get(cluster.digest(b"h")).collection) == 9
            assert len(await members(cluster, "n3", b"h") or {}) == 10
            await cluster.wait_until(cluster.equal, "the next read has repaired the replica")

    run(scenario())


def test_purging_a_tombstone_does_not_invalidate_the_cached_collection():
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            node, digest = cluster.node("n1"), cluster.digest(b"h")
            await command(cluster, "n1", b"HSET", b"h", *fields(0, 10))
            assert len(await members(cluster, "n1", b"h") or {}) == 10
            await command(cluster, "n1", b"HDEL", b"h", b"f3")
            node.store.remove(
                [entry for entry in node.engine.scan(b"", b"\xff" * 16, 99) if b"f3" in entry.name]
            )
            cached = node.collections.cache.get(digest)
            assert len(await members(cluster, "n1", b"h") or {}) == 9
            # It was neither read again nor compared by parts.
            assert cached is not None
            assert cached is node.collections.cache.get(digest)
            assert cached.collection.record is not None
            assert cached.peers.incarnation

    run(scenario())


def test_keys_with_tags():
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            node = cluster.node("n1")
            await node.bucket_changes.set_properties(BUCKET, BucketProperties(tags=True))
            await cluster.wait_until(
                lambda: all(cluster.node(n).buckets.properties(BUCKET).tags for n in cluster.names)
            )
            for key in (b"{t}a", b"{t}b"):
                await command(cluster, "n1", b"HSET", key, *fields(0, 50, key))
            lost = [entry for entry in node.engine.scan(b"", b"\xff" * 16, 10_000) if b"f1" in entry.name]
            node.store.remove(lost)
            for name in cluster.names:
                for key in (b"{t}a", b"{t}b"):
                    assert await members(cluster, name, key) == {b"f%d" % i: key for i in range(50)}

    run(scenario())


def test_a_node_that_holds_no_replica_asks_those_that_do():
    async def scenario() -> None:
        async with Cluster(5) as cluster:
            first, _, _, _, last = cluster.preference(b"h")
            await command(cluster, first, b"HSET", b"h", *fields(0, 100))
            assert await members(cluster, last, b"h") == {b"f%d" % i: b"v" for i in range(100)}
            assert len(cluster.node(last).collections.cache) == 0
            assert cluster.node(last).engine.scan(b"", b"\xff" * 16, 10) == []

    run(scenario())


def test_fallbacks_return_the_elements_that_they_hold():
    async def scenario() -> None:
        async with Cluster(5) as cluster:
            first, second, third, *others = cluster.preference(b"h")
            await command(cluster, first, b"HSET", b"h", b"old", b"1")
            cluster.crash(first)
            await cluster.kill(second)
            assert await command(cluster, third, b"HSET", b"h", b"new", b"2") == b":1\r\n"
            assert await members(cluster, third, b"h") == {b"old": b"1", b"new": b"2"}
            await cluster.kill(third)
            await command(cluster, others[0], b"HSET", b"h", b"late", b"3")
            for name in others:
                assert await members(cluster, name, b"h") == {b"new": b"2", b"late": b"3"}

    run(scenario())


def test_wrong_type_and_missed_quorum_fail_but_an_oversized_collection_is_read():
    async def scenario() -> None:
        async with Cluster(3, limits={"collections_bytes_max": 1 << 20}) as cluster:
            await command(cluster, "n1", b"SET", b"s", b"text")
            await command(cluster, "n1", b"HSET", b"h", b"f", b"v")
            for key, kind in [(b"s", typed.HASH), (b"h", typed.SET)]:
                with pytest.raises(WrongType):
                    await members(cluster, "n1", key, kind)
            for first in range(0, 1200, 100):
                await command(cluster, "n1", b"HSET", b"big", *fields(first, first + 100, b"v" * 1000))
            assert await members(cluster, "n1", b"big") == {
                b"f%d" % number: b"v" * 1000 for number in range(1200)
            }
            assert cluster.node("n1").collections.cache.bytes_used < 1 << 20
            cluster.crash("n2")
            cluster.crash("n3")
            await cluster.wait_until(lambda: not cluster.sees("n1", "n2") and not cluster.sees("n1", "n3"))
            with pytest.raises(SadikError) as caught:
                await members(cluster, "n1", b"h")
            assert isinstance(caught.value, QuorumMissed)

    run(scenario())


@pytest.mark.parametrize("seed", range(2))
def test_reads_see_every_write_that_was_acknowledged_before_they_began(seed: int):
    """Each field has one writer, which counts up or deletes it.

    Reads go to any node. Messages have random delays, and now and then one node is cut off.
    """

    async def scenario() -> None:
        rng = random.Random(seed)
        async with Cluster(3, seed=seed) as cluster:
            await command(cluster, "n1", b"HSET", b"h", b"first", b"1")
            await cluster.settle()
            cluster.delay = lambda: rng.choice([0.0001, 0.001, 0.02])
            # For each field: the number of the last write, of the last acknowledged one, and of the failed
            # ones, which may take effect at any time. For some fields, every fifth write is a delete.
            begun, acknowledged = [0] * 12, [0] * 12
            unknown: list[set[int]] = [set() for _ in range(12)]
            ended = False

            def removes(field: int, number: int) -> bool:
                return field % 3 == 0 and number % 5 == 0

            async def write(field: int) -> None:
                while not ended:
                    number = begun[field] = begun[field] + 1
                    words = [b"HSET", b"h", b"%d" % field, b"%d" % number]
                    if removes(field, number):
                        words = [b"HDEL", *words[1:3]]
                    # Always at the same node: timestamps within one millisecond would not order the writes of
                    # two nodes.
                    reply = await command(cluster, cluster.names[field % 3 - 1], *words)
                    if reply.startswith(b"-"):
                        unknown[field].add(number)
                    else:
                        acknowledged[field] = number
                    await asyncio.sleep(rng.choice([0.0, 0.001, 0.05]))

            tasks = [asyncio.ensure_future(write(field)) for field in range(12)]
            answered = 0
            for step in range(120):
                if step % 60 == 30:
                    cluster.cut(rng.choice(cluster.names))
                elif step % 60 == 45:
                    cluster.network.heal()
                before, name = list(acknowledged), rng.choice(cluster.names)
                try:
                    found = await members(cluster, name, b"h") or {}
                except SadikError:
                    continue
                answered += 1
                for field, last in enumerate(before):
                    possible = unknown[field] | set(range(last, begun[field] + 1))
                    shown = int(found.get(b"%d" % field, b"0"))
                    if shown:
                        assert shown in possible, (step, name, field, last, shown)
                    else:
                        assert any(removes(field, number) or not number for number in possible), (
                            step,
                            name,
                            field,
                            last,
                        )
                await asyncio.sleep(rng.choice([0.0, 0.003]))
            ended = True
            cluster.network.heal()
            await asyncio.gather(*tasks)
            assert answered > 60
            assert sum(acknowledged) > 100
            cluster.delay = None
            await cluster.settle()

    run(scenario())


def test_a_first_read_of_a_whole_collection_waits_for_no_more_than_r_replicas():
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await command(cluster, "n2", b"HSET", b"h", b"f", b"v")
            await cluster.wait_until(cluster.equal)
            cluster.cut("n1", "n3")
            began_s = cluster.loop.time()
            assert await members(cluster, "n1", b"h") == {b"f": b"v"}
            assert cluster.loop.time() - began_s < 0.1

    run(scenario())


def test_a_collection_that_replicas_agree_on_is_compared_once_per_read():
    async def scenario() -> None:
        async with Cluster(2) as cluster:
            await command(cluster, "n1", b"HSET", b"h", b"f", b"v")
            for _ in range(2):
                await members(cluster, "n1", b"h")
            cluster.delay = lambda: 0.01
            began_s = cluster.loop.time()
            assert await members(cluster, "n1", b"h") == {b"f": b"v"}
            assert cluster.loop.time() - began_s < 0.035

    run(scenario())


def test_a_read_of_a_whole_collection_repairs_a_stale_primary():
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await command(cluster, "n1", b"HSET", b"h", b"f", b"v")
            await cluster.wait_until(cluster.equal)
            undeafen = cluster.deafen("n3")
            await command(cluster, "n1", b"HSET", b"h", b"g", b"v")
            await cluster.pass_s(0.01)
            undeafen()
            assert await members(cluster, "n1", b"h", r=3) == {b"f": b"v", b"g": b"v"}
            await cluster.pass_s(0.01)
            await cluster.isolate("n3")
            assert await members(cluster, "n3", b"h", r=1) == {b"f": b"v", b"g": b"v"}

    run(scenario())


WRONG = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"


@pytest.mark.parametrize(
    ("words", "reply", "left"),
    [
        ("EXISTS h", b":1\r\n", b":2\r\n"),
        ("TYPE h", b"+hash\r\n", b":2\r\n"),
        ("EXPIRE h 100", b":1\r\n", b":2\r\n"),
        ("SADD h member", WRONG, b":2\r\n"),
        ("GET h", WRONG, b":2\r\n"),
        ("SET h text NX", b"$-1\r\n", b":2\r\n"),
        ("SMEMBERS h", WRONG, b":2\r\n"),
        ("DEL h", b":1\r\n", b":0\r\n"),
        ("RENAME h other", b"+OK\r\n", b":0\r\n"),
    ],
)
def test_commands_on_a_key_whose_elements_the_first_replica_lacks(words, reply, left):
    async def scenario():
        async with Cluster(5) as cluster:
            first, second, *_, last = cluster.preference(b"h")
            await cluster.connect(second).call(b"HSET", b"h", b"a", b"1", b"b", b"2")
            await cluster.wait_until(cluster.equal)
            # Remove the records directly, as if their writes had never arrived.
            node = cluster.node(first)
            node.store.remove(
                [entry for entry in node.engine.scan(b"", b"\xff" * 16, 9) if b"h\x02" in entry.name]
            )
            sent = words.encode().split(b" ")
            for name in (first, last) if left == b":2\r\n" else (first,):
                assert await cluster.connect(name).call(*sent) == reply, name
            assert await cluster.connect(second).call(b"HLEN", b"h") == left

    run(scenario())


@pytest.mark.parametrize("emptying", ["SREM s a b", "SPOP s 9", "SMOVE s t a|SMOVE s t b"])
def test_an_emptied_collection_exists_on_no_node(emptying):
    """A new collection under the same key has no TTL."""

    async def scenario():
        async with Cluster(5) as cluster:
            client = cluster.connect("n1")
            for words in ("SADD s a b", "EXPIRE s 100", *emptying.split("|")):
                await client.call(*words.encode().split())
            for name in cluster.names:
                assert await cluster.connect(name).call(b"EXISTS", b"s") == b":0\r\n"
                assert await cluster.connect(name).call(b"TYPE", b"s") == b"+none\r\n"
            assert await client.call(b"SADD", b"s", b"a") == b":1\r\n"
            assert await client.call(b"TTL", b"s") == b":-1\r\n"

    run(scenario())


def test_a_fast_fallback_does_not_replace_a_slow_live_primary_in_the_quorum():
    async def scenario() -> None:
        async with Cluster(5) as cluster:
            behind, current, away = cluster.preference(b"h")[:3]
            await command(cluster, behind, b"HSET", b"h", b"old", b"1")
            await cluster.settle()
            roll_back = cluster.snapshot(behind)
            await command(cluster, current, b"HSET", b"h", b"new", b"2")
            await cluster.settle()
            await cluster.isolate(away)
            roll_back()
            reader = cluster.node(current).collection_reader
            local_copy = reader._local_copy

            async def slowly(*arguments: Any) -> Any:
                await cluster.pass_s(0.01)
                return await local_copy(*arguments)

            reader._local_copy = slowly
            assert await members(cluster, behind, b"h") == {b"old": b"1", b"new": b"2"}

    run(scenario())


def test_a_large_sorted_set_is_loaded_before_its_first_read(monkeypatch):
    monkeypatch.setattr("sadik.features.collections.preloading._RECORDS_MIN", 10_000)

    async def scenario():
        async with Cluster(1, engine="log") as cluster:
            for first in range(0, 12_000, 1000):
                await command(cluster, "n1", b"ZADD", b"z", *fields(first, first + 1000, b"1")[::-1])
                await command(cluster, "n1", b"HSET", b"h", *fields(first, first + 1000))
            await cluster.stop("n1")
            await cluster.restart("n1")
            await cluster.pass_s(2)
            cache = cluster.node("n1").collections.cache
            assert len(cache) == 1
            assert (await command(cluster, "n1", b"ZCARD", b"z"), len(cache)) == (b":12000\r\n", 1)

    run(scenario())


def test_a_cancelled_reader_does_not_disturb_the_others_of_one_load():
    async def scenario():
        async with Cluster(1) as cluster:
            for first in range(0, 7000, 1000):
                await command(cluster, "n1", b"HSET", b"h", *fields(first, first + 1000))
            node = cluster.node("n1")
            node.collections.cache.clear()
            key = HashedKey.of(node.store.buckets.get(BUCKET), b"h")
            loader, cancelled, waiter = (
                asyncio.ensure_future(node.collection_reader.indexed(key, typed.HASH, 0)) for _ in range(3)
            )
            await asyncio.sleep(0)
            cancelled.cancel()
            await asyncio.wait([loader, waiter])
            assert len(loader.result()) == len(waiter.result()) == 7000

    run(scenario())


def test_a_primary_can_remove_an_element_that_it_has_read_from_its_hints():
    """A fallback that has become a primary has such hints. Its cache must not show what it does not store."""

    def pop_all(transaction):
        key_record = transaction.key(b"s")
        for name in transaction.whole_collection(key_record, typed.SET).names():
            transaction.element(key_record, typed.SET, name).delete()

    async def scenario():
        async with Cluster(3) as cluster:
            await command(cluster, "n1", b"SADD", b"s", b"stored", b"hinted")
            await cluster.settle()
            await cluster.stop("n3")
            node = cluster.node("n1")
            (entry,) = [entry for entry in node.engine.scan(b"", b"\xff" * 16, 10) if b"hinted" in entry.name]
            node.store.remove([entry])
            node.hints.add_sets("n3", [(entry.digest, entry.name, entry.value)])
            assert len(await members(cluster, "n1", b"s", typed.SET)) == 2
            await cluster.restart("n3")
            await cluster.wait_until(cluster.no_hints)
            await cluster.transact("n1", pop_all)
            await cluster.settle()
            assert await members(cluster, "n2", b"s", typed.SET, r=3) is None

    run(scenario())
