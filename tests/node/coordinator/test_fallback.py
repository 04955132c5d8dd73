"""A fallback coordinates operations when no primary of the key is reachable."""

from __future__ import annotations

from array import array
from itertools import combinations
from typing import Any

import pytest

from sadik.errors import LimitReached, StorageError, StorageFull
from sadik.ids import NodeId
from sadik.kernels import digest, versions
from sadik.metrics.instruments import CounterChild
from sadik.node.buckets.registry import BucketProperties
from sadik.node.coordinator.fallback import MissedWrites
from sadik.node.quorums.options import RequestOptions
from sadik.node.repair.hints.store import Hint, HintStore
from sadik.storage.memory_engine import MemoryEngine
from tests.api.resp_node import bulk, command
from tests.clocks import HandClock
from tests.node.cluster import BUCKET, GET, Cluster, payloads, run
from tests.node.store import SET, pending_batch_of

KEYS = [b"key-%d" % number for number in range(500)]


async def single_replica_keys(cluster: Cluster) -> tuple[bytes, bytes, bytes]:
    """Set N=1 and kill n2. Return a key of n2 whose fallback is n1, a key of n1, and a key of n3."""
    for name in cluster.running:
        cluster.node(name).buckets.set_properties(BUCKET, BucketProperties(n=1))
    order = {key: cluster.preference(key) for key in KEYS}
    await cluster.kill("n2")
    fallback_key = next(key for key in KEYS if order[key][:2] == ["n2", "n1"])
    return fallback_key, *(next(key for key in KEYS if order[key][0] == name) for name in ("n1", "n3"))


@pytest.mark.parametrize("node", ["n1", "n4"])
def test_fallback_operation_keeps_its_value_in_a_batch_with_ordinary_ones(node: str) -> None:
    """Both for the fallback's own clients and for a node that forwards to it."""

    async def scenario() -> None:
        async with Cluster(4, partitions=64) as cluster:
            fallback_key, own, _ = await single_replica_keys(cluster)
            client = cluster.connect(node)
            client.send(command(b"SET", fallback_key, b"A" * 400), command(b"SET", own, b"B"))
            assert await client.wait(2) == [b"+OK\r\n"] * 2
            client.send(command(b"GET", fallback_key), command(b"GET", own))
            assert (await client.wait(4))[2:] == [bulk(b"A" * 400), bulk(b"B")]
            client.send(command(b"GET", fallback_key), command(b"SET", own, b"C"))
            assert (await client.wait(6))[4:] == [bulk(b"A" * 400), b"+OK\r\n"]

    run(scenario())


def test_fast_fallback_answer_does_not_distort_the_hedge_timeout_of_another_node() -> None:
    async def scenario() -> None:
        async with Cluster(4, partitions=64) as cluster:
            fallback_key, _, remote_key = await single_replica_keys(cluster)
            assert (await cluster.get("n1", remote_key)).ok
            hedge = cluster.node("n1").batches.quorums.forward_hedge
            before = hedge.timeout_ns("n3")
            await cluster.answer(
                cluster.submit("n1", [(GET, fallback_key, b""), (GET, remote_key, b"")], stops=[1, 2])
            )
            assert hedge.timeout_ns("n3") <= 2 * before

    run(scenario())


def test_hint_gets_the_right_target_whatever_else_is_written_in_its_turn() -> None:
    """An update of a bucket with N=1 runs in the same turn as one of a bucket with N=3."""

    async def scenario() -> None:
        async with Cluster(5, partitions=64) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"1", BucketProperties(n=1))
            await cluster.pass_s(0.5)
            gone, me, three, single = next(
                (gone, me, three[0], single[0])
                for gone in combinations(cluster.names, 3)
                for me in sorted(set(cluster.names) - set(gone))
                if (
                    three := [
                        k
                        for k in KEYS
                        if {*cluster.preference(k)[:3]} == {*gone} and cluster.preference(k)[3] == me
                    ]
                )
                and (
                    single := [
                        k
                        for k in KEYS
                        if cluster.preference(k, b"1")[0] in gone and cluster.preference(k, b"1")[1] == me
                    ]
                )
            )
            owner = cluster.preference(single, b"1")[0]
            for name in gone:
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            first, second = cluster.connect(me), cluster.connect(me)
            await first.call(b"SELECT", b"1")
            first.send(command(b"APPEND", single, b"vvv"))
            second.send(command(b"APPEND", three, b"www"))
            await first.wait(2)
            assert owner in cluster.node(me).hints.waiting
            assert me not in cluster.node(me).hints.waiting

    run(scenario())


def test_write_over_a_hint_from_the_future_advances_the_clock() -> None:
    """The node's next write must be later, or a delete could be older than an earlier write of its key."""

    async def scenario() -> None:
        async with Cluster(4, partitions=64) as cluster:
            fallback_key, own, _ = await single_replica_keys(cluster)
            ahead = versions.event(
                b"", (), 7, cluster.running["n1"].clock.wall_ms() + 300 << 16, payload=b"v"
            )
            item = cluster.digest(fallback_key), digest.address_name(BUCKET, fallback_key), ahead
            cluster.node("n1").hints.add_sets(NodeId("n2"), [item])
            assert (await cluster.set("n1", fallback_key, b"first")).ok
            assert (await cluster.set("n1", own, b"second")).ok
            timestamps = [
                versions.timestamp_max(encoded)
                for encoded in (ahead, cluster.kept("n1", fallback_key), cluster.holds("n1", own))
            ]
            assert timestamps[0] < timestamps[1] < timestamps[2]

    run(scenario())


def test_writes_without_a_context_stay_siblings_among_the_hints() -> None:
    async def scenario() -> None:
        async with Cluster(4, partitions=64) as cluster:
            fallback_key, _, _ = await single_replica_keys(cluster)
            write = cluster.plain("n1").write
            for value in (b"a", b"b"):
                await write(BUCKET, fallback_key, value, context=None, metadata=b"", options=RequestOptions())
            assert sorted(payloads(cluster.kept("n1", fallback_key))) == [b"a", b"b"]

    run(scenario())


def test_the_answer_of_a_fallback_counts_at_once() -> None:
    async def scenario() -> None:
        async with Cluster(4) as cluster:
            first, second, *_ = cluster.preference(b"k")
            await cluster.isolate(second)
            began_s = cluster.loop.time()
            assert (await cluster.set(first, b"k", b"v", w=3)).ok
            assert cluster.loop.time() - began_s < 0.1

    run(scenario())


OWNER = NodeId("n3")
INDEX = array("i", [0, 2]).tobytes()


def kept(store: HintStore) -> list[Hint]:
    return sorted(store.take(OWNER, b"", 10, 1 << 20).hints)


@pytest.mark.parametrize("is_fallback", [False, True])
def test_hint_is_key_only_on_a_primary_and_has_the_set_on_a_fallback(is_fallback: bool) -> None:
    """A primary has the version set in its own data, and a fallback does not."""
    store, lost = HintStore(MemoryEngine(), HandClock(), bytes_max=1 << 20, age_ms=1 << 30), CounterChild()
    pending = pending_batch_of((SET, b"a"), (SET, b"b"), (SET, b"c"))
    pending.is_fallback = is_fallback
    writes = MissedWrites(store, lost)
    writes.store_hints(pending, OWNER, b"")
    assert kept(store) == []
    writes.store_hints(pending, OWNER, INDEX)
    wanted = {
        pending.batch.digest(index): pending.batch.set(index) if is_fallback else b"" for index in (0, 2)
    }
    assert {hint.digest: hint.set for hint in kept(store)} == wanted
    assert lost.value == 0


@pytest.mark.parametrize("is_fallback", [False, True])
def test_full_store_does_not_fail_the_batch(is_fallback: bool, caplog: pytest.LogCaptureFixture) -> None:
    """The client already has its answer. Anti-entropy finds the missing write later."""
    store, lost = HintStore(MemoryEngine(), HandClock(), bytes_max=1, age_ms=1 << 30), CounterChild()
    pending = pending_batch_of((SET, b"a"), (SET, b"b"), (SET, b"c"))
    pending.is_fallback = is_fallback
    MissedWrites(store, lost).store_hints(pending, OWNER, INDEX)
    assert lost.value == 2
    assert "cannot store hints for n3" in caplog.text


@pytest.mark.parametrize(("raised", "reported"), [(LimitReached, StorageError), (StorageFull, StorageFull)])
def test_update_whose_hint_cannot_be_stored_is_refused(
    raised: type[Exception], reported: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*arguments: object) -> int:
        raise raised("no room")

    async def scenario() -> None:
        async with Cluster(4, partitions=64) as cluster:
            fallback_key, _, _ = await single_replica_keys(cluster)
            assert (await cluster.set("n1", fallback_key, b"v")).ok
            monkeypatch.setattr(HintStore, "add_sets", refuse)
            error = await cluster.update("n1", fallback_key, lambda record: record.delete())
            assert isinstance(error, reported)
            assert not error.maybe_applied

    run(scenario())


def test_a_fallback_learns_that_its_hinted_collection_was_deleted() -> None:
    async def scenario() -> None:
        async with Cluster(5) as nodes:
            *primaries, first, second = nodes.preference(b"h")
            for name in primaries:
                nodes.crash(name)
            await nodes.wait_until(nodes.is_agreed)
            await nodes.pass_s(1)
            client, other = nodes.connect(first), nodes.node(second)
            assert await client.call(b"HSET", b"h", b"old", b"1") == b":1\r\n"
            await nodes.pass_s(0.1)
            (record,) = other.store.records([(other.buckets.get(BUCKET), b"h")]).values()
            other.fallback.adopt(record)
            record.delete()
            other.fallback.store_as_hints([record], other.batches.view)
            await nodes.pass_s(0.1)
            nodes.delay = lambda: 0.01
            began_s = nodes.loop.time()
            assert b"may have been applied" in await client.call(b"HSET", b"h", b"new", b"1")
            assert nodes.loop.time() - began_s < 0.1
            assert (await client.call(b"HSET", b"h", b"new", b"1")).startswith(b":")
            assert await client.call(b"HKEYS", b"h") == b"*1\r\n" + bulk(b"new")
            assert nodes.node(first).engine.get(record.digest) is None

    run(scenario())


def test_refused_increment_is_not_included_in_the_next_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    add_sets, errors = HintStore.add_sets, [StorageFull("no room; nothing was done")]

    def refuse_once(self: HintStore, *arguments: Any) -> int:
        if errors:
            raise errors.pop()
        return add_sets(self, *arguments)

    async def scenario() -> None:
        async with Cluster(4, partitions=64) as cluster:
            fallback_key, _, _ = await single_replica_keys(cluster)
            await cluster.pass_s(5)
            client = cluster.connect("n1")
            assert await client.call(b"INCR", fallback_key) == b":1\r\n"
            monkeypatch.setattr(HintStore, "add_sets", refuse_once)
            client.send(command(b"INCRBY", fallback_key, b"10") + command(b"INCRBY", fallback_key, b"100"))
            first, second = (await client.wait(3))[1:]
            total = 1 + (0 if first.startswith(b"-") else 10) + (0 if second.startswith(b"-") else 100)
            assert not errors
            assert await client.call(b"GET", fallback_key) == bulk(b"%d" % total)

    run(scenario())
