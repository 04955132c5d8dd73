"""Deadlines, memory accounting and metrics of failing requests, and their effect on other requests."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from sadik.comms.messages import Kind
from sadik.comms.transport import Frame
from sadik.errors import StorageFull, Unavailable
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, packets
from sadik.members.layout import Layout
from sadik.members.view import View
from sadik.node.buckets.registry import Bucket, BucketRegistry
from sadik.node.quorums.options import RequestOptions
from tests.node.cluster import BUCKET, Cluster, run

KEY = b"k"


def test_read_and_write_of_an_update_share_one_deadline() -> None:
    """The other replicas answer the read in time, and then stop responding."""

    async def scenario() -> None:
        peers = {"peer_timeout_ms": 30_000, "heartbeat_interval_ms": 1000, "takeover_ms": 10_000}
        async with Cluster(3, peers=peers) as cluster:
            client = cluster.connect("n1")
            assert await client.call(b"APPEND", KEY, b"v") == b":1\r\n"
            cluster.delay = lambda: 0.3
            began = cluster.loop.time()
            client.send(b"APPEND k w\r\n")
            await cluster.wait_until(lambda: cluster.values("n1", KEY) == [b"vw"])
            cluster.cut("n1")
            reply = (await client.wait(2))[-1]
            took_s = cluster.loop.time() - began
            assert b"may have been applied" in reply
            assert took_s < 1.3
            cluster.delay = None

    run(scenario())


def test_update_is_not_committed_after_its_deadline() -> None:
    """Deadlines are checked periodically, so a late read response may arrive between two checks."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (await cluster.set("n1", KEY, b"v", w=3)).ok
            coordinator = cluster.node("n1")
            bucket = cluster.node("n1").buckets.get(BUCKET)
            (record,) = cluster.node("n1").store.records([(bucket, KEY)]).values()
            record.put(b"w", -1)
            now_ns = cluster.node("n1").clock.monotonic_ns()
            refusals = coordinator.batches.updates.commit(
                [record], RequestOptions(), now_ns, lambda failures: None, False
            )
            assert "nothing was done" in str(refusals)
            assert cluster.values("n1", KEY) == [b"v"]

    run(scenario())


def test_updates_that_are_refused_are_counted_as_refused() -> None:
    """Like refused blind writes, because operators alert on this metric."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            for name in ("n2", "n3"):
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            refused = cluster.node("n1").instruments.refused
            assert (await cluster.set("n1", KEY, b"v")).refused
            assert refused.value == 1
            client = cluster.connect("n1")
            assert (await client.call(b"APPEND", KEY, b"v")).startswith(b"-UNAVAILABLE")
            assert await cluster.update(
                "n1", KEY, lambda record: record.put(b"v"), options=RequestOptions(r=1)
            )
            assert refused.value == 3

    run(scenario())


def test_received_version_sets_count_as_in_flight_until_the_last_replica_answers() -> None:
    """n1 has lost its data and n3 hangs. Each batch of reads holds megabytes, which must count for the
    limit."""

    async def scenario() -> None:
        peers = {"in_flight_bytes_max": 4 << 20, "peer_timeout_ms": 5000, "heartbeat_interval_ms": 500}
        async with Cluster(3, peers=peers, limits={"request_timeout_ms": 5000}) as cluster:
            keys = [b"k%d" % number for number in range(12)]
            for key in keys:
                assert (await cluster.set("n2", key, key * 300_000, w=3)).ok
                cluster.put("n1", key, b"")
            cluster.cut("n1", "n3")
            pending_batches = cluster.node("n1").batches
            replies = [await cluster.get("n1", key) for key in keys]
            assert replies[0].ok
            remote_sizes = {
                id(encoded): len(encoded)
                for pending in pending_batches.quorums.in_flight
                for sets in (pending.merged, *pending.remote_sets.values())
                for encoded in sets.values()
                if encoded
            }
            held = sum(remote_sizes.values())
            assert held <= 5 << 20
            cluster.network.heal()
            await cluster.pass_s(10)

    run(scenario())


KEY = b"k"


@pytest.mark.parametrize("nodes", [1, 3])
def test_flushall_that_fails_midway_reports_that_it_may_have_been_applied(
    nodes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk fills up after the first buckets."""

    async def scenario() -> None:
        async with Cluster(nodes, engine="log") as cluster:
            client = cluster.connect("n1")
            for number in (b"5", b"0"):
                await client.call(b"SELECT", number)
                assert await client.call(b"SET", KEY, b"v") == b"+OK\r\n"
            truncate = BucketRegistry.truncate

            def full(self: BucketRegistry, name: bytes, timestamp: int) -> int:
                if name == b"5":
                    raise StorageFull("the disk is full")
                return truncate(self, name, timestamp)

            monkeypatch.setattr(BucketRegistry, "truncate", full)
            reply = await client.call(b"FLUSHALL")
            assert await client.call(b"GET", KEY) == b"$-1\r\n"
            assert b"may have been applied" in reply

    run(scenario())


@asynccontextmanager
async def with_stale_layout(cluster: Cluster, name: str) -> AsyncIterator[None]:
    """A node knows only the layout that it founded, as after a power cut or during a commit."""
    view = cluster.node(name).members.view
    old = Layout.founded(view.layout.nodes[0], view.layout.partitions, view.layout.replicas)
    cluster.node(name).takeover.on_view(View(view.number + 1, old, NodeId(name), ()))
    yield
    cluster.node(name).takeover.on_view(view)


def test_an_http_write_forwarded_by_a_newer_layout_is_not_acknowledged_by_one_node() -> None:
    """The request has W=3, and the node with the stale layout sees only itself."""

    async def scenario() -> None:
        async with Cluster(4) as cluster:
            (key,) = cluster.keys_of(["n1", "n2", "n3"])
            async with with_stale_layout(cluster, "n1"):
                with pytest.raises(Unavailable):
                    await cluster.plain("n4").write(
                        BUCKET, key, b"v", context=None, metadata=b"", options=RequestOptions(w=3)
                    )
            assert cluster.values("n1", key) == []

    run(scenario())


def test_a_command_forwarded_by_a_newer_layout_is_not_acknowledged_by_one_node() -> None:
    """The same for Redis commands other than a blind SET."""

    async def scenario() -> None:
        async with Cluster(4) as cluster:
            (key,) = cluster.keys_of(["n1", "n2", "n3"])
            client = cluster.connect("n4")
            async with with_stale_layout(cluster, "n1"):
                assert (await client.call(b"APPEND", key, b"v")).startswith(b"-UNAVAILABLE")
            assert cluster.values("n1", key) == []

    run(scenario())


def test_bucket_that_a_coordinator_cannot_store_fails_no_other_forwarded_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Its disk is full. Another replica coordinates the write to the new bucket, and the read that was
    forwarded with it is answered."""

    async def scenario() -> None:
        async with Cluster(4) as cluster:
            (old,) = cluster.keys_of(["n1", "n2", "n3"])
            assert (await cluster.set("n1", old, b"v")).ok
            writer, reader = cluster.connect("n4"), cluster.connect("n4")
            await writer.call(b"SADIK.USE", b"new")
            names = (b"%d" % number for number in range(999))
            new = next(key for key in names if cluster.preference(key, b"new") == ["n1", "n2", "n3", "n4"])
            full = cluster.node("n1").buckets

            def refuse(bucket: Bucket) -> int:
                raise StorageFull("the disk is full")

            monkeypatch.setattr(full, "store", refuse)
            writer.send(b"SET %s w\r\n" % new)
            reader.send(b"GET %s\r\n" % old)
            assert (await writer.wait(2))[-1] == b"+OK\r\n"
            assert await reader.wait(1) == [b"$1\r\nv\r\n"]

    run(scenario())


def forwarded(key: bytes, ttl_ms: int) -> bytes:
    """A packet with one SET."""
    batch = columns.Batch()
    name = digest.address_name(b"0", key)
    batch.append(columns.SET, name, b"", ttl_ms)
    batch.digests[:16] = digest.digest(name)
    batch.link()
    return packets.encode_operations(batch, bytes(4), 1000, 0)


def test_invalid_ttl_from_one_node_does_not_fail_the_writes_of_others() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            peers = cluster.node("n1").peers
            for node, ttl_ms in (("n2", 2**63 - 1), ("n3", -1)):
                peers.inbox.put(NodeId(node), 0, [Frame(Kind.FORWARD, 7, forwarded(node.encode(), ttl_ms))])
            await cluster.pass_s(1)
            assert cluster.holds("n1", b"n3")

    run(scenario())


@pytest.mark.parametrize("writes", [False, True])
def test_local_version_sets_count_as_in_flight_until_the_last_replica_answers(writes: bool) -> None:
    """Only for reads, because writes no longer need theirs."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            keys = [b"k%d" % number for number in range(8)]
            for key in keys:
                assert (await cluster.set("n1", key, b"v" * 1_000_000)).ok
            await cluster.pass_s(0.1)
            cluster.cut("n1", "n3")
            coordinator = cluster.node("n1")
            for key in keys:
                if writes:
                    assert (await cluster.set("n1", key, b"w")).ok
                else:
                    cluster.ask("n1", key, lambda is_same: None)
            await cluster.pass_s(0.05)
            assert len(coordinator.batches) == len(keys)
            assert (coordinator.batches.bytes_held > 8_000_000) is not writes
            await cluster.heal()
            await cluster.pass_s(2)

    run(scenario())
