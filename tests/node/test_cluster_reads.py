"""Reads from divergent replicas: their result, and read repair (Dynamo 5)."""

from __future__ import annotations

import pytest

from sadik.errors import CorruptRecord, QuorumMissed
from sadik.kernels import batch as columns
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums.options import RequestOptions
from tests.node.cluster import BUCKET, GET, SET, Cluster, payloads, run

KEY = b"k"


async def two_versions(cluster: Cluster) -> tuple[bytes, bytes]:
    """Write a key twice, and return its version set after each write."""
    assert (await cluster.set("n1", KEY, b"old")).ok
    await cluster.wait_until(lambda: cluster.equal() and bool(cluster.holds("n3", KEY)))
    old = cluster.holds("n1", KEY)
    assert (await cluster.set("n1", KEY, b"new")).ok
    await cluster.wait_until(lambda: cluster.equal() and cluster.holds("n3", KEY) != old)
    return old, cluster.holds("n1", KEY)


@pytest.mark.parametrize("behind", ["stale", "missing", "unreadable"])
def test_a_read_repairs_a_replica_that_is_behind(behind: str) -> None:

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            old, new = await two_versions(cluster)
            if behind == "unreadable":
                cluster.engines["n3"].spoil(cluster.digest(KEY))
            else:
                cluster.put("n3", KEY, old if behind == "stale" else b"")
            repaired = cluster.node("n1").instruments.repaired[behind]
            before = repaired.value
            assert (await cluster.get("n1", KEY)).value == b"new"
            await cluster.wait_until(lambda: cluster.holds("n3", KEY) == new)
            assert repaired.value == before + 1
            assert (await cluster.get("n1", KEY)).value == b"new"
            await cluster.pass_s(0.1)
            assert repaired.value == before + 1, "equal replicas are not repaired"

    run(scenario())


@pytest.mark.parametrize("behind", ["stale", "missing"])
def test_stale_coordinator_returns_the_newer_value_and_repairs_itself(behind: str) -> None:
    """Its local copy is only one of R responses."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            old, new = await two_versions(cluster)
            cluster.put("n1", KEY, old if behind == "stale" else b"")
            assert (await cluster.get("n1", KEY)).value == b"new"
            await cluster.wait_until(lambda: cluster.holds("n1", KEY) == new)
            assert cluster.node("n1").instruments.repaired["own"].value == 1

    run(scenario())


def test_replicas_with_different_siblings_converge_to_all_of_them() -> None:
    """Writes on both sides of a network partition are valid. A read merges them, and neither is lost."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await two_versions(cluster)
            await cluster.isolate("n3")
            assert (await cluster.set("n1", KEY, b"here")).ok
            assert (await cluster.set("n3", KEY, b"there", w=1)).ok
            await cluster.heal()
            record = await cluster.read("n2", KEY, options=RequestOptions(r=3))
            assert not isinstance(record, Exception)
            assert sorted(value.payload for value in record.siblings()) == [b"here", b"there"]
            await cluster.wait_until(cluster.equal)
            assert sorted(cluster.values("n3", KEY)) == [b"here", b"there"]

    run(scenario())


def test_read_error_at_a_replica_counts_neither_for_the_quorum_nor_as_not_found() -> None:
    """An unreadable record may hold anything. Treating it as absent could hide an acknowledged write (S5)."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await two_versions(cluster)
            for name in ("n2", "n3"):
                cluster.engines[name].spoil(cluster.digest(KEY))
            reply = await cluster.get("n1", KEY)
            assert isinstance(reply.error, QuorumMissed)
            assert (reply.error.required, reply.error.received) == (2, 1)
            assert sorted(reply.error.reasons) == [
                ("n2", "cannot read its record"),
                ("n3", "cannot read its record"),
            ]
            assert not reply.error.maybe_applied
            # Read repair still sends the readable copy to the other replicas.
            await cluster.wait_until(
                lambda: (cluster.values("n2", KEY), cluster.values("n3", KEY)) == ([b"new"], [b"new"])
            )
            assert (await cluster.get("n1", KEY, r=3)).value == b"new"

    run(scenario())


def test_a_read_error_of_the_coordinator_itself_does_not_count_either() -> None:
    """R other replicas have to answer instead, and they do."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await two_versions(cluster)
            cluster.engines["n1"].spoil(cluster.digest(KEY))
            # The fast path leaves the read to the slow path, which can wait for the other replicas.
            assert (await cluster.get("n1", KEY)).status == columns.AGAIN
            record = await cluster.read("n1", KEY, options=RequestOptions(r=2))
            assert not isinstance(record, Exception)
            assert record.payload == b"new"
            cluster.engines["n1"].spoil(cluster.digest(KEY))
            assert isinstance(await cluster.read("n1", KEY, options=RequestOptions(r=3)), QuorumMissed)
            assert await cluster.connect("n1").call(b"GET", KEY) == b"$3\r\nnew\r\n"

    run(scenario())


def test_record_unreadable_on_all_replicas_is_an_error_for_every_kind_of_request() -> None:
    """Otherwise GET would return nil, and DEL 0, for a key that exists but is unreadable."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await two_versions(cluster)
            client = cluster.connect("n1")
            for words in ((b"GET", KEY), (b"DEL", KEY), (b"APPEND", KEY, b"x"), (b"EXISTS", KEY)):
                for name in cluster.names:
                    cluster.engines[name].spoil(cluster.digest(KEY))
                assert (await client.call(*words)).startswith(b"-"), words
            record = await cluster.read("n1", KEY)
            assert isinstance(record, (QuorumMissed, CorruptRecord))

    run(scenario())


def test_read_sends_a_fingerprint_and_equal_replicas_return_no_value() -> None:
    """Confirming that replicas are equal must not cost their values on the wire."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            keys = [b"key-%d" % number for number in range(100)]
            await cluster.answer(cluster.submit("n1", [(SET, key, bytes(10_000)) for key in keys]))
            await cluster.wait_until(cluster.equal)
            before = received(cluster, "n1")
            replies = await cluster.answer(cluster.submit("n1", [(GET, key, b"") for key in keys]))
            assert all(reply.value == bytes(10_000) for reply in replies)
            await cluster.wait_until(lambda: not len(cluster.node("n1").batches))
            assert received(cluster, "n1") - before < 10_000

    run(scenario())


def received(cluster: Cluster, name: str) -> int:
    return sum(link.bytes_in for link in cluster.node(name).transport.statistics())


def test_operations_of_one_batch_on_a_key_take_effect_in_their_order_on_every_replica() -> None:
    """Regression: replicas merge the writes of a batch before they compare its reads, so a read returned a
    later write of the same pipeline. Now such a read is compared after the last write, and returns the value
    at its own position in the batch."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            operations = [(GET, KEY, b"")]
            for number in range(10):
                operations += [(SET, KEY, b"%d" % number), (GET, KEY, b"")]
            replies = await cluster.answer(cluster.submit("n1", operations))
            assert [reply.value for reply in replies[::2]] == [None] + [
                b"%d" % number for number in range(10)
            ]
            await cluster.wait_until(cluster.equal)
            assert cluster.values("n3", KEY) == [b"9"]
            await cluster.wait_until(lambda: not len(cluster.node("n1").batches))
            assert not any(counter.value for counter in cluster.node("n1").instruments.repaired.values())
            (first, *_) = await cluster.answer(cluster.submit("n2", [(GET, KEY, b""), (SET, KEY, b"x")]))
            assert first.value == b"9"

    run(scenario())


def test_read_before_a_write_in_its_batch_still_sees_newer_remote_values() -> None:
    """Only the batch's own later writes are excluded, so R and W overlap for these reads too."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            _, new = await two_versions(cluster)
            (later,) = await cluster.answer(cluster.submit("n2", [(SET, KEY, b"newer")]))
            assert later.ok
            await cluster.wait_until(cluster.equal)
            cluster.put("n1", KEY, new)
            replies = await cluster.answer(
                cluster.submit("n1", [(GET, KEY, b""), (SET, KEY, b"x"), (GET, KEY, b"")])
            )
            assert [reply.value for reply in replies] == [b"newer", None, b"x"]
            cluster.lose("n1", KEY)
            replies = await cluster.answer(
                cluster.submit("n1", [(GET, KEY, b""), (SET, KEY, b"y"), (GET, KEY, b"")])
            )
            assert [reply.value for reply in replies] == [b"x", None, b"y"]

    run(scenario())


def test_response_after_the_quorum_still_triggers_read_repair() -> None:
    """A read returns at R responses but waits for N, because the slowest replica is the most likely to be
    stale."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            old, _ = await two_versions(cluster)
            cluster.put("n3", KEY, old)
            cluster.network.cut_one_way("n3", "n1")
            reply = await cluster.get("n1", KEY)
            assert reply.value == b"new"
            cluster.network.heal()
            await cluster.wait_until(lambda: payloads(cluster.holds("n3", KEY)) == [b"new"])

    run(scenario())


def test_delete_without_a_read_quorum_reports_that_it_may_have_been_applied() -> None:
    """It has its write quorum, but no quorum for the read that counts the deleted keys."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(r=3, w=1))
            assert await client.call(b"SET", b"k", b"v") == b"+OK\r\n"
            await cluster.isolate("n3")
            reply = await client.call(b"DEL", b"k")
            assert reply.endswith(b"(n3: down); it may have been applied\r\n")

    run(scenario())
