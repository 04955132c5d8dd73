"""Read repair: which replicas a read updates, and which it leaves alone."""

from __future__ import annotations

from array import array
from types import SimpleNamespace
from typing import Any

import pytest

from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import versions
from sadik.members.view import View
from sadik.node.buckets.bucket import Bucket
from sadik.node.buckets.registry import BucketProperties
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.reads.read_repair import find_stale
from sadik.node.data.batch_store import BatchSpan
from tests.api.resp_node import command
from tests.members.layouts import layout_of, nodes_of
from tests.node.cluster import GET, Cluster, run
from tests.node.cluster import SET as SET_KIND
from tests.node.faults import put_behind, recent_timestamp

SET = versions.event(b"", (), 7, 1 << 20, 0, 0, -1, b"", b"value")


def test_node_is_not_repaired_for_keys_that_it_was_asked_for_as_a_fallback() -> None:
    """Found by the simulator (flapping/1, H1).

    One node was asked as a primary of one key and as a fallback for another, and the requests were tracked by
    node alone. So a read left a copy on a node that is no primary, or did not repair one that is.
    """
    layout = layout_of(nodes_of(4))
    view, other = View(1, layout, NodeId("reader"), layout.names), layout.names[1]
    batch = columns.Batch()
    for name in (b"k0", b"k1"):
        batch.append(columns.GET, name)
    batch.digests[:32] = bytes(16) + b"\1" * 16
    batch.link()
    bucket = Bucket(b"b", 1, 0, BucketProperties(), True, None)
    batch.spans = [BatchSpan(0, 2, bucket, True)]
    pending = PendingBatch(batch, [2], lambda batch, runs: None, 0, 0)
    pending.merged = {0: SET, 1: SET}
    pending.remote_sets = {other: {0: b"", 1: b""}}
    pending.answered = [(other, array("i", (0,)).tobytes())]
    counted: Any = {what: SimpleNamespace(value=0) for what in ("unreadable", "stale", "missing", "own")}
    own, stale = find_stale(pending, view, counted, 0)
    assert own == []
    assert [name for _, name, _ in stale[other]] == [b"k0"]
    assert counted["missing"].value == 1


def test_read_does_not_restore_an_expired_value_that_one_replica_has_removed() -> None:
    """Regression: each read copied it back to the other replicas, so a frequently read key never went
    away."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (
                await cluster.update(
                    "n1", b"k", lambda record: record.put(b"v", cluster.running["n1"].clock.wall_ms() + 10)
                )
                is None
            )
            await cluster.wait_until(lambda: all(cluster.holds(name, b"k") for name in cluster.names))
            await cluster.pass_s(0.05)
            cluster.put("n1", b"k", b"")
            for name in ("n1", "n2"):
                assert (await cluster.get(name, b"k")).value is None
                await cluster.pass_s(0.05)
            assert [bool(cluster.holds(name, b"k")) for name in cluster.names] == [False, True, True]

    run(scenario())


def test_concurrent_writes_at_several_nodes_need_no_repair() -> None:
    """Each node finds that the others lack its last increments, which are still in flight."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            clients = [cluster.connect(name) for name in cluster.names]
            for client in clients:
                client.send((command(b"INCR", b"k") + command(b"HSET", b"h", b"f", b"v")) * 40)
            for client in clients:
                await client.wait(80)
            await cluster.wait_until(cluster.equal)
            counts = [
                found.value
                for name in cluster.names
                for found in cluster.node(name).instruments.repaired.values()
            ]
            assert sum(counts) <= 3
            assert await clients[0].call(b"GET", b"k") == b"$3\r\n120\r\n"

    run(scenario())


def test_key_of_an_existing_collection_is_repaired_along_with_its_elements() -> None:
    """HSET writes the key only if there is no hash yet. Without a repair, every HSET would find the
    difference."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            await client.call(b"HSET", b"h", b"f", b"v")
            await cluster.settle()
            old = cluster.holds("n1", b"h")
            await cluster.connect("n2").call(b"EXPIRE", b"h", b"100")
            await cluster.settle()
            newer = cluster.holds("n1", b"h")
            cluster.put("n1", b"h", old)
            assert await client.call(b"HSET", b"h", b"g", b"v") == b":1\r\n"
            await cluster.wait_until(lambda: cluster.holds("n1", b"h") == newer != old)

    run(scenario())


def test_a_value_is_not_repaired_in_the_millisecond_in_which_it_expires() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            end_ms = cluster.running["n1"].clock.wall_ms() + 100
            assert await cluster.update("n1", b"k", lambda record: record.put(b"v", end_ms)) is None
            await cluster.wait_until(cluster.equal)
            cluster.put("n1", b"k", b"")
            for instance in cluster.running.values():
                instance.clock.offset_ms += end_ms - instance.clock.wall_ms()
            assert (await cluster.get("n1", b"k")).value is None
            assert cluster.holds("n1", b"k") == b""

    run(scenario())


@pytest.mark.parametrize(("earlier", "stale"), [(1, 1), (0, 0)])
def test_a_read_is_stale_only_if_it_has_missed_a_write_of_an_earlier_millisecond(
    earlier: int, stale: int
) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            timestamp = (cluster.running["n1"].clock.wall_ms() << 16) - earlier
            cluster.put("n2", b"k", versions.event(b"", (), 7, timestamp, payload=b"v"))
            assert (await cluster.get("n1", b"k", r=1)).value is None
            await cluster.pass_s(0.01)
            assert cluster.node("n1").instruments.stale_reads.value == stale

    run(scenario())


def test_read_after_the_first_write_of_a_batch_repairs_nothing() -> None:
    """The others differ by a write that is on its way to this node."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            put_behind(
                cluster, b"k", versions.event(b"", (), 7, recent_timestamp(cluster), payload=b"theirs")
            )
            replies = await cluster.answer(
                cluster.submit("n1", [(SET_KIND, b"k", b"ours"), (GET, b"k", b"")])
            )
            assert replies[1].value == b"ours"
            await cluster.pass_s(0.01)
            assert not any(found.value for found in cluster.node("n1").instruments.repaired.values())

    run(scenario())


def test_a_replica_that_gets_a_write_and_a_later_read_in_one_turn_is_not_repaired() -> None:
    """The replica compares the read first, so it seems to lack the write."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (await cluster.set("n1", b"k", b"old", w=3)).ok
            peers = cluster.node("n1").batches._peers
            peers.hold()
            requests = [
                cluster.submit("n1", [(SET_KIND, b"k", b"new")]),
                cluster.submit("n1", [(GET, b"k", b"")]),
            ]
            peers.flush()
            assert [(await cluster.answer(request))[0].ok for request in requests] == [True, True]
            await cluster.pass_s(0.01)
            assert not any(found.value for found in cluster.node("n1").instruments.repaired.values())

    run(scenario())


def test_a_replica_that_gets_an_increment_and_a_later_read_in_one_turn_is_not_repaired() -> None:
    """The increment's dot is backdated, so it looks older than the writes that are in flight."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            key = cluster.keys_of(cluster.names)[0]
            writer, reader = cluster.connect("n1"), cluster.connect("n1")
            cluster.delay = lambda: 0.0
            for name in ("n2", "n3"):
                cluster.network.path("n1", name).clogged_until_s = cluster.loop.time() + 0.02
            writer.send(b"INCR %b\r\n" % key)
            await cluster.pass_s(0.01)
            reader.send(b"GET %b\r\n" % key)
            assert [await writer.wait(1), await reader.wait(1)] == [[b":1\r\n"], [b"$1\r\n1\r\n"]]
            await cluster.pass_s(0.01)
            assert not any(found.value for found in cluster.node("n1").instruments.repaired.values())

    run(scenario())
