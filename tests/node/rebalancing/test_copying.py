"""Copying partitions to a new replica: its sources, when a copy is complete, and what is not repeated."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import AsyncMock

import pytest

from sadik.errors import SadikError, StorageFull
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.node.buckets.registry import BucketProperties
from sadik.node.rebalancing import copy_progress, copy_source, copying
from tests.node.cluster import SET, Cluster, run
from tests.node.coordinator.scripted_peers import version
from tests.node.rebalancing.scenarios import KEYS, TWO, VERSION, Fetchers, fill, missing


def test_new_replica_gets_all_data_of_the_old_replicas() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(KEYS))
            takers = Fetchers(cluster)
            absent = missing(cluster, "n3")
            assert absent > KEYS // 5
            await takers.bring_all("n3")
            assert not missing(cluster, "n3")
            progress = takers.copies["n3"].statistics
            assert progress.copied == progress.partitions == len(takers.sources("n3"))
            assert progress.keys == absent
            assert progress.bytes > 10 * absent
            # Each of the two old replicas sent a share.
            assert {node for node, _ in takers.asked} == {"n1", "n2"}
            # Each share fitted in one page.
            assert len(takers.asked) == 2 < progress.partitions

    run(scenario())


def test_old_replica_that_remains_a_replica_is_only_compared() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(200))
            takers = Fetchers(cluster)
            view = cluster.node("n3").members.view
            mine = {p: view.preference(p, 2) for p in range(16) if NodeId("n3") in view.preference(p, 2)}
            await cluster.pass_s(3)
            assert await takers.fetch_partitions("n3", sources=mine) == {p: frozenset(mine[p]) for p in mine}
            assert not takers.asked

    run(scenario())


def test_tombstones_are_copied_and_newer_values_are_kept() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(200))
            takers = Fetchers(cluster)
            view = cluster.node("n3").members.view
            mine = [
                key
                for key in (b"%d" % number for number in range(200))
                if view.partition_of(cluster.digest(key, TWO)) in takers.sources("n3")
            ]
            deleted, newer = mine[:2]
            assert await cluster.update("n1", deleted, lambda record: record.delete(), bucket=TWO) is None
            old = cluster.holds("n1", newer, TWO)
            assert (await cluster.set("n1", newer, b"newer", bucket=TWO)).ok
            # The new replica has the write, but one of the old replicas does not.
            cluster.put("n3", newer, cluster.holds("n1", newer, TWO), TWO)
            cluster.put("n2", newer, old, TWO)
            await takers.bring_all("n3")
            assert cluster.holds("n3", deleted, TWO) == cluster.holds("n1", deleted, TWO) != b""
            assert cluster.values("n3", newer, TWO) == [b"newer"]

    run(scenario())


def test_finished_partitions_are_not_copied_again_after_a_restart() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await fill(cluster, range(300))
            takers = Fetchers(cluster)
            await takers.bring_all("n3")
            takers.asked.clear()
            cluster.crash("n3")
            await cluster.restart("n3")
            takers.equip("n3")
            synced = await takers.fetch_partitions("n3")
            assert synced == {p: frozenset(nodes) for p, nodes in takers.sources("n3").items()}
            assert not takers.asked
            # Another layout version resets the progress.
            await takers.fetch_partitions("n3", VERSION + 1)
            assert takers.asked

    run(scenario())


def test_copy_resumes_after_a_crash(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copy_source, "PAGE_KEYS", 20)
    monkeypatch.setattr(copy_progress, "_WRITE_NS", 0)

    async def scenario() -> None:
        async with Cluster(3, engine="log", partitions=4) as cluster:
            await fill(cluster, range(KEYS))
            takers = Fetchers(cluster)
            absent = missing(cluster, "n3")
            cluster.delay = lambda: 0.005
            fetching = asyncio.ensure_future(takers.fetch_partitions("n3"))
            await cluster.wait_until(lambda: takers.copies["n3"].statistics.keys > absent // 2)
            before = takers.copies["n3"].statistics.keys
            cluster.crash("n3")
            await cluster.restart("n3")
            with pytest.raises(SadikError):
                await fetching
            takers.equip("n3")
            await takers.bring_all("n3")
            assert not missing(cluster, "n3")
            assert takers.copies["n3"].statistics.keys <= absent - before + 100

    run(scenario())


def test_copy_continues_from_another_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copy_source, "PAGE_KEYS", 20)

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(KEYS))
            takers = Fetchers(cluster)
            cluster.delay = lambda: 0.005
            fetching = asyncio.ensure_future(takers.fetch_partitions("n3"))
            await cluster.wait_until(lambda: len(takers.asked) > 8)
            await cluster.isolate("n2", "n3")
            synced = await fetching
            assert not missing(cluster, "n3")
            assert set(synced.values()) <= {frozenset(), frozenset({NodeId("n1")})}
            assert takers.copies["n3"].statistics.errors
            # No partition was restarted from its beginning.
            assert takers.copies["n3"].statistics.keys < 1.1 * KEYS / 2
            await cluster.heal()
            await takers.bring_all("n3")

    run(scenario())


def test_constantly_written_key_does_not_keep_a_partition_incomplete() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(200))
            takers = Fetchers(cluster)
            view = cluster.node("n3").members.view
            hot = next(
                key
                for key in (b"%d" % number for number in range(200))
                if view.partition_of(cluster.digest(key, TWO)) in takers.sources("n3")
            )

            async def write() -> None:
                while True:
                    previous = cluster.holds("n1", hot, TWO)
                    assert (await cluster.set("n1", hot, b"%d" % cluster.loop.time(), bucket=TWO)).ok
                    # The new replica is one write behind, so the key changes on both sides and still differs.
                    cluster.put("n3", hot, previous, TWO)

            writing = asyncio.ensure_future(write())
            await takers.bring_all("n3")
            assert not writing.done()
            assert not missing(cluster, "n3", range(200))
            writing.cancel()

    run(scenario())


def test_replica_with_an_unreadable_record_does_not_count_as_synced() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(200))
            takers = Fetchers(cluster)
            await takers.fetch_partitions("n3")
            await cluster.pass_s(3)
            view = cluster.node("n3").members.view
            corrupt_partition = next(p for p in takers.sources("n3"))
            digests = [cluster.digest(b"%d" % key, TWO) for key in range(200)]
            cluster.node("n1").trees.note_unreadable(
                next(d for d in digests if view.partition_of(d) == corrupt_partition)
            )
            synced = await takers.fetch_partitions("n3")
            assert synced.pop(corrupt_partition) == frozenset({NodeId("n2")})
            assert set(synced.values()) == {frozenset({NodeId("n1"), NodeId("n2")})}

    run(scenario())


def partition_of(cluster: Cluster, key: bytes) -> int:
    return cluster.node("n1").members.view.partition_of(cluster.digest(key, TWO))


def corrupt_record(cluster: Cluster, name: str, key: bytes) -> None:
    """Corrupt a record in a node's log, without the node noticing yet."""
    engine: Any = cluster.node(name).engine
    location = engine._keydir.find(cluster.digest(key, TWO))
    cluster.disks[name].flip(engine._log.segments[location.segment].path, location.offset + 60)


def test_replica_that_finds_corruption_while_listing_does_not_count_as_synced() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await fill(cluster, range(200))
            takers = Fetchers(cluster)
            await cluster.pass_s(3)
            sources = takers.sources("n3")
            key = next(
                k for k in (b"%d" % number for number in range(200)) if partition_of(cluster, k) in sources
            )
            cluster.put("n2", key, b"", TWO)
            corrupt_record(cluster, "n1", key)
            synced = await takers.fetch_partitions("n3")
            assert synced[partition_of(cluster, key)] == frozenset({NodeId("n2")})

    run(scenario())


def test_rebalancing_does_not_wait_for_records_without_a_readable_copy() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log", spares=1, exchange_interval_ms=1000) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(TWO, BucketProperties(n=1))
            await cluster.pass_s(1)
            assert (await cluster.set("n1", b"other", b"bucket with more replicas")).ok
            keys = [b"%d" % number for number in range(100)]
            replies = await cluster.answer(
                cluster.submit("n1", [(SET, key, key) for key in keys], bucket=TWO)
            )
            assert all(reply.ok for reply in replies)
            for key in keys:
                name = "n1" if cluster.holds("n1", key, TWO) else "n2"
                corrupt_record(cluster, name, key)
                assert cluster.holds(name, key, TWO) == b"?"
            operator = cluster.node("n1").administration
            plan = await operator.stage({"action": "join", "node": "n3"})
            await operator.commit(plan["version"], force=False)
            await cluster.wait_until(cluster.is_settled, within_s=60)

    run(scenario())


def test_node_with_complete_partitions_sends_no_requests() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(50))
            takers = Fetchers(cluster)
            await takers.bring_all("n3")
            cluster.delay = lambda: 0.01
            began_s = cluster.loop.time()
            await takers.bring_all("n3")
            assert cluster.loop.time() - began_s < 0.01

    run(scenario())


def test_pushes_to_an_old_replica_respect_the_rate_limit() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(10), size=100_000)
            takers = Fetchers(cluster)
            key = next(key for key in (b"%d" % n for n in range(10)) if not cluster.holds("n3", key, TWO))
            cluster.put("n3", key, cluster.holds("n1", key, TWO), TWO)
            cluster.put("n2", key, b"", TWO)
            await cluster.pass_s(3)
            cluster.node("n3").rebalancing_throttle.limit(50_000)
            began_s = cluster.loop.time()
            await takers.fetch_partitions("n3", sources={partition_of(cluster, key): ["n2", "n3"]})
            assert cluster.holds("n2", key, TWO)
            assert cluster.loop.time() - began_s > 1.5

    run(scenario())


def test_storage_error_of_an_old_replica_is_reported_as_its_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copying, "push", AsyncMock(side_effect=StorageFull("the disk is full")))

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(50))
            takers = Fetchers(cluster)
            await cluster.wait_until(
                lambda: all(cluster.node(name).trees.are_built for name in cluster.names)
            )
            # Only the new replica has these keys, so the comparisons push them.
            keys = [b"new %d" % number for number in range(20)]
            items = [(cluster.digest(key, TWO), digest.address_name(TWO, key), version(b"v")) for key in keys]
            cluster.node("n3").store.merge_items(items)
            await takers.fetch_partitions("n3")
            assert takers.copies["n3"].statistics.errors == ["n1: the disk is full", "n2: the disk is full"]

    run(scenario())
