"""Embedded requests share batches, and still complete when a batch leaves them undone."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

import pytest

from sadik.errors import InvalidContext, LimitReached, Unavailable
from sadik.kernels import batch as columns
from sadik.node.embedded import form_cluster, open_node
from sadik.node.policies import Policies, ReplicaSelection
from tests.network import in_virtual_time
from tests.node.cluster import Overlay, core_cluster

KEYS = [b"key%d" % number for number in range(64)]


def batcher_of(node):
    return node.coordinator._add.__self__


@in_virtual_time
async def test_the_puts_of_a_turn_are_one_write():
    async with core_cluster(3) as cluster:
        node, engine, counts = cluster.node("n1"), cluster.engines["n1"], []
        write = engine.write_batch
        engine.write_batch = lambda count, *rest: counts.append(count) or write(count, *rest)
        assert all(await asyncio.gather(*(node.put(key, key) for key in KEYS)))
        assert counts == [64]


@pytest.mark.parametrize(("count", "size", "expected"), [(1100, 1, [1024, 76]), (6, 300_000, [4, 2])])
@in_virtual_time
async def test_a_batch_is_limited_in_requests_and_bytes_and_a_barrier_waits_for_all(count, size, expected):
    async with core_cluster(3) as cluster:
        node, engine, counts = cluster.node("n1"), cluster.engines["n1"], []
        write = engine.write_batch
        engine.write_batch = lambda count, *rest: counts.append(count) or write(count, *rest)
        puts = [asyncio.create_task(node.put(b"%d" % number, bytes(size))) for number in range(count)]
        await asyncio.sleep(0)
        assert await node.barrier.requests_ended(200)
        assert counts == expected
        assert all(await asyncio.gather(*puts))


@in_virtual_time
async def test_concurrent_gets_each_get_their_own_value_despite_a_silent_coordinator():
    async with core_cluster(4) as cluster:
        first, *_, entry = order = cluster.preference(b"k")
        node, keys = cluster.node(entry), cluster.keys_of(order, 3)
        for key in keys:
            await node.put(key, key, w=3)
        cluster.cut(first)
        reads = await asyncio.gather(*(node.get(key, timeout_ms=400) for key in keys))
        assert [read.values for read in reads] == [[key] for key in keys]


@in_virtual_time
async def test_a_put_that_an_older_node_refuses_as_misrouted_is_sent_again():
    async with core_cluster(4) as cluster:
        entry = cluster.node(cluster.preference(b"k")[-1])
        older = batcher_of(entry)._older
        entry.batches.may_forward_contexts = lambda: False
        older._batches = Overlay(entry.batches, layout_mark=entry.batches.layout_mark + 1)
        put = asyncio.create_task(entry.put(b"k", b"v"))
        await cluster.pass_s(0.02)
        assert not put.done()
        older._batches = entry.batches
        await put
        assert (await entry.get(b"k")).values == [b"v"]


@pytest.mark.parametrize("has_older_nodes", [False, True])
@pytest.mark.parametrize("size", [1, 300_000])
@in_virtual_time
async def test_each_request_gets_its_own_outcome(size, has_older_nodes):
    async with core_cluster(5) as cluster:
        node = cluster.node("n1")
        node.batches.may_forward_contexts = lambda: not has_older_nodes
        puts = [node.put(key, key + bytes(size), context) for key in KEYS for context in (b"garbage", None)]
        outcomes = await asyncio.gather(*puts, return_exceptions=True)
        assert [*map(type, outcomes)] == [InvalidContext, bytes] * 64
        reads = await asyncio.gather(*map(node.get, KEYS))
        assert [read.values for read in reads] == [[key + bytes(size)] for key in KEYS]
        assert all(
            await asyncio.gather(
                *(node.delete(key, read.context) for key, read in zip(KEYS, reads, strict=True))
            )
        )
        assert (node.instruments.forwarded_out.value == 0) == has_older_nodes


@in_virtual_time
async def test_concurrent_puts_of_one_key_become_siblings_up_to_the_limit():
    async with core_cluster(3, limits={"siblings_max": 20}) as cluster:
        node, values = cluster.node("n1"), [key + bytes(40_000) for key in KEYS[:22]]
        outcomes = await asyncio.gather(*(node.put(b"k", value) for value in values), return_exceptions=True)
        assert [*map(type, outcomes)] == [bytes, *[type(None)] * 19, LimitReached, LimitReached]
        assert (await node.get(b"k")).values == values[19::-1]


@in_virtual_time
async def test_a_forwarded_request_keeps_its_quorum():
    async with core_cluster(4) as cluster:
        *_, third, entry = cluster.preference(b"k")
        node = cluster.node(entry)
        await cluster.pass_s(1)
        cluster.cut(third)
        context = await node.put(b"k", b"two")
        with pytest.raises(Unavailable, match="may have been applied"):
            await node.put(b"k", b"three", context, w=3, timeout_ms=80)
        assert node.instruments.forwarded_out.value == 2


@in_virtual_time
async def test_a_get_does_not_wait_for_a_silent_coordinator():
    async with core_cluster(4) as cluster:
        first, *_, entry = cluster.preference(b"k")
        await cluster.node(entry).put(b"k", b"v", w=3)
        cluster.cut(first)
        assert (await cluster.node(entry).get(b"k", timeout_ms=400)).values == [b"v"]


@in_virtual_time
async def test_a_cancelled_put_is_not_retried():
    async with core_cluster(1) as cluster:
        node = cluster.node("n1")
        bucket = node.buckets.for_write(b"0")
        bucket.is_held = True
        node.buckets.update_pause(bucket)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(node.put(b"k", b"v"), 0.07)
        bucket.is_held = False
        node.buckets.update_pause(bucket)
        assert await node.barrier.requests_ended(200)
        assert (await node.get(b"k")).values == []


def test_a_policy_chooses_the_coordinator_of_a_get():
    asked = set()

    class Favourite(ReplicaSelection):
        def rank(self, outstanding):
            return ["d"]

        def on_response(self, node, time_ms, forwarded):
            asked.update([node] * forwarded)

    async def scenario():
        async with AsyncExitStack() as stack:
            enter, policies = stack.enter_async_context, Policies(replica_selection=Favourite())
            node = await enter(open_node("a", partitions=16, policies=policies))
            await form_cluster(node, *[await enter(open_node(name, seeds=[node.address])) for name in "bcd"])
            # The policy applies once the versions of all peers are known, and none is demoted.
            async with asyncio.timeout(30):
                while asked != {"d"}:
                    asked.clear()
                    await asyncio.gather(*map(node.get, KEYS))

    asyncio.run(scenario())


@in_virtual_time
async def test_fallback_put_succeeds_after_a_put_that_older_nodes_cannot_coordinate():
    async with core_cluster(7) as cluster:
        down = cluster.preference(b"k")[:3]
        entry = cluster.preference(b"k")[3]
        forwarded = next(
            key for key in KEYS if entry not in (nodes := cluster.preference(key)[:3]) and {*nodes} - {*down}
        )
        node = cluster.node(entry)
        node.batches.may_forward_contexts = lambda: False
        await cluster.kill(*down)
        await cluster.pass_s(5)
        assert all(await asyncio.gather(node.put(forwarded, b"1"), node.put(b"k", b"2")))
        assert (await node.get(b"k")).values == [b"2"]


@in_virtual_time
async def test_a_get_that_the_read_of_its_batch_leaves_out_is_sent_again():
    """The replicas are read here, because the other nodes are too old to coordinate a get."""
    async with core_cluster(4) as cluster:
        order = cluster.preference(b"k")
        node, keys = cluster.node(order[-1]), cluster.keys_of(order, 3)
        for key in keys:
            await node.put(key, key, w=3)
        ask, counts = node.batches.updates.read_from_replicas, []

        def leave_out_the_last(batch, deadline_ns, options, then):
            def on_read(pending, newer):
                counts.append(batch.count)
                if len(counts) == 1:
                    batch.status[batch.count - 1] = columns.AGAIN
                then(pending, newer)

            return ask(batch, deadline_ns, options, on_read)

        node.batches.may_forward_contexts = lambda: False
        updates = Overlay(node.batches.updates, read_from_replicas=leave_out_the_last)
        batcher_of(node)._batches = Overlay(node.batches, updates=updates)
        reads = await asyncio.wait_for(asyncio.gather(*(node.get(key, r=1) for key in keys)), 5)
        assert ([read.values for read in reads], counts) == ([[key] for key in keys], [3, 1])


@in_virtual_time
async def test_a_put_ends_if_the_reply_of_an_older_node_is_malformed():
    async with core_cluster(4) as cluster:
        entry = cluster.node(cluster.preference(b"k")[-1])
        entry.batches.may_forward_contexts = lambda: False

        def ask(node, kind, payload, timeout_ms, done, round_trips):
            asyncio.get_running_loop().call_soon(done, b"garbage")

        batcher_of(entry)._older._peers = Overlay(entry.peers, ask=ask)
        with pytest.raises(Unavailable, match="may have been applied") as raised:
            await asyncio.wait_for(entry.put(b"k", b"v"), 10)
        assert raised.value.maybe_applied
