"""The limits and errors of ``Coordinator``. ``tests/papers`` covers its replication."""

from __future__ import annotations

import asyncio

import pytest

from sadik.errors import (
    CorruptRecord,
    InvalidContext,
    InvalidRequest,
    LimitReached,
    StorageFull,
    Unavailable,
    WrongType,
)
from sadik.kernels import typed
from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_node import bulk
from tests.network import in_virtual_time
from tests.node.cluster import BUCKET, Cluster, core_cluster

KEY = b"key"
LOCAL_AND_FORWARDED = pytest.mark.parametrize("count", [1, 4])


def last_node(cluster):
    return cluster.node(cluster.preference(KEY)[-1])


@LOCAL_AND_FORWARDED
@in_virtual_time
async def test_delete_spares_values_that_its_context_has_not_seen(count):
    async with core_cluster(count) as cluster:
        node = last_node(cluster)
        assert await node.get(KEY) == ([], b"")
        context = await node.put(KEY, b"seen")
        assert await node.put(KEY, b"") is None
        assert await node.delete(KEY, context) is None
        values, context = await node.get(KEY)
        assert values == [b""]
        assert (await node.get(KEY, bucket=b"other")).values == []
        assert await node.delete(KEY, context)
        assert (await node.get(KEY)).values == []


@pytest.mark.parametrize(
    "limits", [{"siblings_max": 1}, {"value_bytes_max": 200_000, "set_bytes_max": 300_000}]
)
@in_virtual_time
async def test_a_value_that_loses_in_an_lww_bucket_counts_against_no_limit(limits):
    values = [letter * 200_000 for letter in (b"a", b"b", b"c")]
    async with Cluster(1, limits=limits) as cluster:
        cluster.node("n1").buckets.set_properties(BUCKET, BucketProperties(lww=True))
        client = cluster.connect("n1")
        for value in values[:2]:
            assert not (await client.call(b"SADIK.PUT", KEY, b"", value)).startswith(b"-")
        assert await client.call(b"GET", KEY) == bulk(values[1])
        # A transaction runs in the command's handler.
        await client.call(b"MULTI")
        await client.call(b"SADIK.PUT", KEY, b"", values[2])
        assert await client.call(b"EXEC") == b"*1\r\n$-1\r\n"
        assert await client.call(b"GET", KEY) == bulk(values[2])


@LOCAL_AND_FORWARDED
@in_virtual_time
async def test_invalid_writes_change_nothing(count):
    limits = {"value_bytes_max": 200_000, "set_bytes_max": 300_000, "siblings_max": 2}
    async with core_cluster(count, limits=limits) as cluster:
        node = last_node(cluster)
        await node.put(KEY, bytes(200_000))
        await node.put(KEY, b"second")
        for arguments, error, text in [
            ({}, LimitReached, "more than 2 siblings"),
            ({"value": bytes(200_001)}, LimitReached, "the limit is 200000"),
            ({"value": bytes(200_000)}, LimitReached, "more than 300000 bytes"),
            ({"value": None}, InvalidRequest, "value must be bytes"),
            ({"key": "text"}, InvalidRequest, "key must be bytes"),
            ({"key": bytes(70_000)}, InvalidRequest, "65535"),
            ({"bucket": b""}, InvalidRequest, "bucket name"),
            ({"context": b"garbage"}, InvalidContext, "context"),
            ({"context": await node.put(b"other", b"v")}, InvalidContext, "context"),
            ({"w": 0}, InvalidRequest, "option w"),
            ({"w": 4}, InvalidRequest, "w=4"),
            ({"timeout_ms": 0.5}, InvalidRequest, "option timeout_ms"),
        ]:
            with pytest.raises(error, match=text):
                await node.put(**{"key": KEY, "value": b"v", **arguments})
        assert (await node.get(KEY)).values == [b"second", bytes(200_000)]


@LOCAL_AND_FORWARDED
@in_virtual_time
async def test_full_memory_refuses_puts_but_not_deletes(count):
    async with core_cluster(count) as cluster:
        node = last_node(cluster)
        context = await node.put(KEY, b"v")
        for name in cluster.names:
            cluster.node(name).store.memory.note(101, 100)
        with pytest.raises(StorageFull, match="memory is full"):
            await node.put(KEY, b"more")
        await node.delete(KEY, context)
        assert (await node.get(KEY)).values == []


@pytest.mark.parametrize("position", [0, 3])
@in_virtual_time
async def test_write_that_times_out_has_an_unknown_outcome(position):
    async with core_cluster(4) as cluster:
        name, started = cluster.preference(KEY)[position], cluster.loop.time()
        cluster.cut(name)
        with pytest.raises(Unavailable) as failed:
            await cluster.node(name).put(KEY, b"v", timeout_ms=60)
        assert failed.value.maybe_applied
        assert cluster.loop.time() - started < 0.2


@in_virtual_time
async def test_corrupt_record_is_never_reported_as_missing():
    async with core_cluster(3) as cluster:
        node = cluster.node("n1")
        await node.put(KEY, b"v", w=3)
        cluster.engines["n1"].spoil(cluster.digest(KEY))
        assert (await node.get(KEY)).values == [b"v"]
        for engine in cluster.engines.values():
            engine.spoil(cluster.digest(KEY))
        with pytest.raises((CorruptRecord, Unavailable)):
            await node.get(KEY)


@in_virtual_time
async def test_stop_finishes_requests_in_flight_and_fails_none_at_other_nodes():
    async with core_cluster(4) as cluster:
        cluster.delay = lambda: 0.002
        other, node = last_node(cluster), cluster.running.pop(cluster.preference(KEY)[0]).node
        put, stop = asyncio.create_task(node.put(KEY, b"0")), asyncio.create_task(node.stop())
        context = await put
        while not stop.done():
            context = await other.put(KEY, b"1", context)
        await stop
        assert (await other.get(KEY)).values == [b"1"]
        with pytest.raises(Unavailable, match="not running"):
            await node.get(KEY)


@LOCAL_AND_FORWARDED
@in_virtual_time
async def test_full_node_respects_pauses_collections_and_strong_consistency(count):
    async with Cluster(count) as cluster:
        node = last_node(cluster)
        cluster.server(node.id)
        context = await node.put(KEY, b"before")
        await cluster.pass_s(0.2)
        bucket = node.buckets.for_write(b"0")
        bucket.is_held = True
        node.buckets.update_pause(bucket)
        with pytest.raises(Unavailable, match="paused"):
            await node.put(KEY, b"refused", timeout_ms=10)
        put = asyncio.create_task(node.put(KEY, b"after", context))
        assert (await node.get(KEY)).values == [b"before"]
        bucket.is_held = False
        node.buckets.update_pause(bucket)
        await put
        assert (await node.get(KEY)).values == [b"after"]

        replica = cluster.preference(b"hash")[0]
        assert await cluster.update(replica, b"hash", lambda record: record.open(typed.HASH)) is None
        with pytest.raises(WrongType):
            await cluster.node(replica).put(b"hash", b"v")
        node.buckets.set_properties(b"locks", BucketProperties(consistent=True))
        for request in (node.get(KEY, bucket=b"locks"), node.put(KEY, b"v", bucket=b"locks")):
            with pytest.raises(InvalidRequest, match="strongly consistent"):
                await request
