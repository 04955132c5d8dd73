"""The shares of a batch for other nodes: their payloads, and when replicas in other sites get theirs."""

from __future__ import annotations

from array import array

import pytest

from sadik.comms.hedge import FIRST_NS, LEAST_NS
from sadik.ids import NodeId
from sadik.kernels import packets, quorum, versions
from sadik.node.buckets.registry import BucketProperties
from sadik.node.coordinator.quorum_tracker import encode_share
from sadik.node.data.items import HINT, WRITE
from tests.node.cluster import BUCKET, Cluster, run
from tests.node.store import GET, SET, pending_batch_of

INDEX = array("i", [1, 2]).tobytes()
"""Two operations of three."""


def test_primary_and_fallback_get_the_sets() -> None:
    """A fallback also learns the hint's target, and stores the sets apart from its own."""
    pending = pending_batch_of((SET, b"a"), (SET, b"b"), (SET, b"c"))
    for what, owner, wanted in ((quorum.WRITE, None, (WRITE, b"")), (quorum.HINT, "n3", (HINT, b"n3"))):
        payload = encode_share(pending, what, INDEX, owner and NodeId(owner), 0, 7)
        batch, stops, (reason,), (sender,) = packets.decode_sets([payload])
        assert (stops, (reason, sender)) == ([2], wanted)
        assert [batch.digest(index) for index in range(2)] == [
            pending.batch.digest(1),
            pending.batch.digest(2),
        ]


def test_reader_gets_fingerprints_instead_of_values() -> None:
    pending = pending_batch_of((GET, b"a"), (GET, b"b"), (GET, b"c"), stored=(b"b",))
    count, digests, fingerprints, _ = packets.decode_reads(
        [encode_share(pending, quorum.READ, INDEX, None, 0, 7)]
    )
    assert (count, bytes(digests)) == (2, pending.batch.digest(1) + pending.batch.digest(2))
    held = versions.fingerprint(pending.batch.digest(1), pending.before(1))
    assert bytes(fingerprints) == held.to_bytes(8, "little") + bytes(8)


@pytest.mark.parametrize(("left_ns", "timeout_ms"), [(5_000_000, 5), (-1, 1), (1, 1), (1 << 62, 0xFFFFFFFF)])
def test_forward_carries_the_remaining_timeout(left_ns: int, timeout_ms: int) -> None:
    """The timeout is at least 1 ms, because the receiver must not take 0 for no timeout."""
    pending = pending_batch_of((SET, b"a"), (SET, b"b"), (GET, b"c"))
    pending.deadline_ns = 10 + left_ns
    found = packets.decode_operations([encode_share(pending, quorum.FORWARD, INDEX, None, 10, 7)])
    assert found[2:] == ([timeout_ms], [7])
    assert (bytes(found[0].kinds[:2]), found[0].payload(0)) == (bytes((SET, GET)), b"1")


def test_remote_reads_are_deferred_by_the_hedge_delay_of_the_slowest_local_reader() -> None:
    """Writes to other sites are slow, and do not affect the delay of reads."""
    nodes = [NodeId("near"), NodeId("next door"), NodeId("far")]
    shares = [(quorum.READ, 0, -1, 1, b""), (quorum.WRITE, 2, -1, 1, b""), (quorum.SPARE, 2, -1, 1, INDEX)]

    async def scenario() -> None:
        async with Cluster(1) as cluster:
            quorums, pending = cluster.node("n1").batches.quorums, pending_batch_of((GET, b"a"))
            quorums._defer_spare_reads(pending, nodes, shares)
            assert pending.deferred == (FIRST_NS, nodes, [(quorum.READ, 2, -1, 1, INDEX)])
            for _ in range(50):
                quorums.near_hedge.observe(nodes[0], 1000)
            quorums._defer_spare_reads(pending, nodes, shares)
            assert pending.deferred.due_ns == LEAST_NS
            quorums._defer_spare_reads(pending, nodes, [*shares, (quorum.READ, 1, -1, 1, b"")])
            assert pending.deferred.due_ns == FIRST_NS
            # No read of this batch is waiting, so no deferred read is sent, now or later.
            assert not quorums.send_deferred_reads(pending)
            assert pending.deferred is None

    run(scenario())


def test_remote_replicas_are_asked_at_once_if_one_in_the_local_site_cannot_read() -> None:
    async def scenario() -> None:
        async with Cluster(4, zones=("a", "a", "a", "b")) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(n="a=3,b=1", r=2))
            assert (await cluster.set("n1", b"k", b"v", w=4)).ok
            cluster.engines["n2"].spoil(cluster.digest(b"k"))
            cluster.cut("n3", "n1")
            began_s = cluster.loop.time()
            assert (await cluster.get("n1", b"k")).value == b"v"
            assert cluster.loop.time() - began_s < LEAST_NS / 1e9

    run(scenario())


def test_remote_replicas_are_asked_if_the_coordinator_cannot_read() -> None:
    async def scenario() -> None:
        async with Cluster(3, zones=("a", "a", "b")) as cluster:
            assert (await cluster.set("n1", b"k", b"v", w=3)).ok
            cluster.engines["n1"].spoil(cluster.digest(b"k"))
            assert await cluster.connect("n1").call(b"GET", b"k") == b"$1\r\nv\r\n"

    run(scenario())
