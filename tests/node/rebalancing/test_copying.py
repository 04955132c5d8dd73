"""Partitions come whole to a node that takes them: from whom, in what state, and what is done once only."""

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
from tests.node.rebalancing.stories import KEYS, TWO, VERSION, Takers, fill, missing


def test_a_node_gets_all_that_the_old_replicas_hold() -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(KEYS))
            takers = Takers(made)
            absent = missing(made, "n3")
            assert absent > KEYS // 5
            await takers.bring_all("n3")
            assert not missing(made, "n3")
            progress = takers.copies["n3"].statistics
            assert progress.copied == progress.partitions == len(takers.sources("n3"))
            assert progress.keys == absent
            assert progress.bytes > 10 * absent
            # Each of the two old replicas gave a part.
            assert {node for node, _ in takers.asked} == {"n1", "n2"}
            # All of its part was in one page.
            assert len(takers.asked) == 2 < progress.partitions

    run(scenario())


def test_an_old_replica_that_stays_one_is_compared_only() -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(200))
            takers = Takers(made)
            view = made.node("n3").members.view
            mine = {p: view.preference(p, 2) for p in range(16) if NodeId("n3") in view.preference(p, 2)}
            await made.pass_s(3)
            assert await takers.fetch_partitions("n3", sources=mine) == {p: frozenset(mine[p]) for p in mine}
            assert not takers.asked

    run(scenario())


def test_deletes_come_too_and_newer_values_stay() -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(200))
            takers = Takers(made)
            view = made.node("n3").members.view
            mine = [
                key
                for key in (b"%d" % number for number in range(200))
                if view.partition_of(made.digest(key, TWO)) in takers.sources("n3")
            ]
            gone, newer = mine[:2]
            assert await made.update("n1", gone, lambda record: record.delete(), bucket=TWO) is None
            old = made.holds("n1", newer, TWO)
            assert (await made.set("n1", newer, b"newer", bucket=TWO)).ok
            # The taker has heard of the write; one of the old replicas has not.
            made.put("n3", newer, made.holds("n1", newer, TWO), TWO)
            made.put("n2", newer, old, TWO)
            await takers.bring_all("n3")
            assert made.holds("n3", gone, TWO) == made.holds("n1", gone, TWO) != b""
            assert made.values("n3", newer, TWO) == [b"newer"]

    run(scenario())


def test_what_is_done_is_not_done_again_not_even_after_a_restart() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as made:
            await fill(made, range(300))
            takers = Takers(made)
            await takers.bring_all("n3")
            takers.asked.clear()
            made.crash("n3")
            await made.restart("n3")
            takers.equip("n3")
            whole = await takers.fetch_partitions("n3")
            assert whole == {p: frozenset(nodes) for p, nodes in takers.sources("n3").items()}
            assert not takers.asked
            # For another layout everything counts anew.
            await takers.fetch_partitions("n3", VERSION + 1)
            assert takers.asked

    run(scenario())


def test_a_copy_goes_on_after_a_crash(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copy_source, "PAGE_KEYS", 20)
    monkeypatch.setattr(copy_progress, "_WRITE_NS", 0)

    async def scenario() -> None:
        async with Cluster(3, engine="log", partitions=4) as made:
            await fill(made, range(KEYS))
            takers = Takers(made)
            absent = missing(made, "n3")
            made.delay = lambda: 0.005
            bringing = asyncio.ensure_future(takers.fetch_partitions("n3"))
            await made.wait_until(lambda: takers.copies["n3"].statistics.keys > absent // 2)
            before = takers.copies["n3"].statistics.keys
            made.crash("n3")
            await made.restart("n3")
            with pytest.raises(SadikError):
                await bringing
            takers.equip("n3")
            await takers.bring_all("n3")
            assert not missing(made, "n3")
            assert takers.copies["n3"].statistics.keys <= absent - before + 100

    run(scenario())


def test_a_copy_goes_on_with_another_holder(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copy_source, "PAGE_KEYS", 20)

    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(KEYS))
            takers = Takers(made)
            made.delay = lambda: 0.005
            bringing = asyncio.ensure_future(takers.fetch_partitions("n3"))
            await made.wait_until(lambda: len(takers.asked) > 8)
            await made.isolate("n2", "n3")
            found = await bringing
            assert not missing(made, "n3")
            assert set(found.values()) <= {frozenset(), frozenset({NodeId("n1")})}
            assert takers.copies["n3"].statistics.errors
            # No partition was begun anew.
            assert takers.copies["n3"].statistics.keys < 1.1 * KEYS / 2
            await made.heal()
            await takers.bring_all("n3")

    run(scenario())


def test_a_key_that_is_written_all_the_time_does_not_keep_a_partition_from_being_whole() -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(200))
            takers = Takers(made)
            view = made.node("n3").members.view
            hot = next(
                key
                for key in (b"%d" % number for number in range(200))
                if view.partition_of(made.digest(key, TWO)) in takers.sources("n3")
            )

            async def write() -> None:
                while True:
                    await made.set("n1", hot, b"%d" % made.loop.time(), bucket=TWO)

            writing = asyncio.ensure_future(write())
            await takers.bring_all("n3")
            writing.cancel()

    run(scenario())


def test_a_replica_that_cannot_read_something_does_not_count() -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(200))
            takers = Takers(made)
            await takers.fetch_partitions("n3")
            await made.pass_s(3)
            view = made.node("n3").members.view
            spoilt = next(p for p in takers.sources("n3"))
            digests = [made.digest(b"%d" % key, TWO) for key in range(200)]
            made.node("n1").trees.note_unreadable(next(d for d in digests if view.partition_of(d) == spoilt))
            found = await takers.fetch_partitions("n3")
            assert found.pop(spoilt) == frozenset({NodeId("n2")})
            assert set(found.values()) == {frozenset({NodeId("n1"), NodeId("n2")})}

    run(scenario())


def partition_of(made: Cluster, key: bytes) -> int:
    return made.node("n1").members.view.partition_of(made.digest(key, TWO))


def rot(made: Cluster, name: str, key: bytes) -> None:
    """A record in a node's log cannot be read any more; nobody has noticed."""
    engine: Any = made.node(name).engine
    found = engine._keydir.find(made.digest(key, TWO))
    made.disks[name].flip(engine._log.segments[found.segment].path, found.offset + 60)


def test_a_replica_that_finds_a_record_unreadable_as_it_lists_it_does_not_count() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as made:
            await fill(made, range(200))
            takers = Takers(made)
            await made.pass_s(3)
            sources = takers.sources("n3")
            key = next(
                k for k in (b"%d" % number for number in range(200)) if partition_of(made, k) in sources
            )
            made.put("n2", key, b"", TWO)
            rot(made, "n1", key)
            found = await takers.fetch_partitions("n3")
            assert found[partition_of(made, key)] == frozenset({NodeId("n2")})

    run(scenario())


def test_a_move_does_not_wait_for_records_that_nobody_can_ever_read() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log", spares=1, exchange_interval_ms=1000) as made:
            await made.node("n1").bucket_changes.set_properties(TWO, BucketProperties(n=1))
            await made.pass_s(1)
            assert (await made.set("n1", b"other", b"bucket with more replicas")).ok
            keys = [b"%d" % number for number in range(100)]
            replies = await made.answer(made.submit("n1", [(SET, key, key) for key in keys], bucket=TWO))
            assert all(reply.ok for reply in replies)
            for key in keys:
                name = "n1" if made.holds("n1", key, TWO) else "n2"
                rot(made, name, key)
                assert made.holds(name, key, TWO) == b"?"
            operator = made.node("n1").administration
            plan = await operator.stage({"action": "join", "node": "n3"})
            await operator.commit(plan["version"], force=False)
            await made.wait_until(made.is_settled, within_s=60)

    run(scenario())


def test_a_node_that_has_all_asks_nobody() -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(50))
            takers = Takers(made)
            await takers.bring_all("n3")
            made.delay = lambda: 0.01
            began_s = made.loop.time()
            await takers.bring_all("n3")
            assert made.loop.time() - began_s < 0.01

    run(scenario())


def test_values_that_go_to_an_old_replica_keep_to_the_rate_limit() -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(10), size=100_000)
            takers = Takers(made)
            key = next(key for key in (b"%d" % n for n in range(10)) if not made.holds("n3", key, TWO))
            made.put("n3", key, made.holds("n1", key, TWO), TWO)
            made.put("n2", key, b"", TWO)
            await made.pass_s(3)
            made.node("n3").rebalancing_throttle.limit(50_000)
            began_s = made.loop.time()
            await takers.fetch_partitions("n3", sources={partition_of(made, key): ["n2", "n3"]})
            assert made.holds("n2", key, TWO)
            assert made.loop.time() - began_s > 1.5

    run(scenario())


def test_a_storage_error_of_an_old_replica_is_noted_as_its_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copying, "push", AsyncMock(side_effect=StorageFull("the disk is full")))

    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(50))
            takers = Takers(made)
            await made.wait_until(lambda: all(made.node(name).trees.are_built for name in made.names))
            # Only the new replica has these keys, so the comparisons push them.
            keys = [b"new %d" % number for number in range(20)]
            items = [(made.digest(key, TWO), digest.address_name(TWO, key), version(b"v")) for key in keys]
            made.node("n3").store.merge_items(items)
            await takers.fetch_partitions("n3")
            assert takers.copies["n3"].statistics.errors == ["n1: the disk is full", "n2: the disk is full"]

    run(scenario())
