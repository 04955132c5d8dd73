"""A flush needs a quorum, is atomic among connected nodes, and leaves nothing hidden."""

from __future__ import annotations

import asyncio

import pytest

from sadik.errors import QuorumMissed, Unavailable
from sadik.features.collections import revival
from sadik.node.buckets.registry import BucketProperties
from tests.commands.nodes import BUCKETS, OK, done, serving, slow_link
from tests.features.keyspace.scenarios import before_flush_order, set_properties
from tests.node.cluster import BUCKET, Cluster, run


@pytest.mark.parametrize("kind", BUCKETS)
@pytest.mark.parametrize("command", ["FLUSHDB", "FLUSHALL"])
def test_an_isolated_node_refuses_to_flush(command, kind):
    async def scenario():
        async with serving(3, kind) as nodes:
            await nodes.caller("n1")("RPUSH", "jobs", "old")
            await nodes.isolate("n3")
            assert (await nodes.caller("n3")(command)).text.endswith("nothing was done")
            await nodes.heal()
            assert await nodes.caller("n3")("LRANGE", "jobs", 0, -1) == ["old"]

    run(scenario())


def test_a_flush_needs_a_majority_of_primaries_and_not_of_nodes():
    async def scenario():
        async with Cluster(5, zones=("ams", "ams", "ams", "nyc", "nyc")) as nodes:
            coordinator = nodes.node("n1")
            await coordinator.bucket_changes.set_properties(b"near", BucketProperties(n="ams=2,nyc=1"))
            await coordinator.bucket_changes.set_properties(
                b"far", BucketProperties(n="ams=2,nyc=2", w="local")
            )
            for name in ("n4", "n5"):
                await nodes.isolate(name, "n1", "n2", "n3")
            with pytest.raises(QuorumMissed, match=r"needs 3 replicas .* reaches only 2; nothing was done"):
                await coordinator.bucket_changes.flush([b"near", b"far"])
            assert not nodes.node("n1").buckets.get(b"near").flushed_at
            await coordinator.bucket_changes.flush([b"near"])
            assert nodes.node("n2").buckets.get(b"near").flushed_at

    run(scenario())


def test_a_flush_whose_node_is_cut_off_midway_is_not_applied_after_the_heal():
    async def scenario():
        async with serving(3, "plain") as nodes:
            caller = nodes.caller("n1")
            await caller("INCR", "id")
            before_flush_order(nodes, "n3", lambda: nodes.cut("n3"))
            assert "may have been applied" in (await nodes.caller("n3")("FLUSHDB")).text
            await nodes.pass_s(1)
            assert await caller("INCR", "id") == 2
            await nodes.settle()
            assert await caller("GET", "id") == "2"

    run(scenario())


def test_a_flush_is_relayed_around_a_broken_link():
    async def scenario():
        async with Cluster(3) as nodes:
            await nodes.isolate("n1", "n3")
            slow_link(nodes, "n2", "n3", 0.02)
            await nodes.node("n1").bucket_changes.flush([BUCKET])
            bucket = nodes.node("n3").buckets.get(BUCKET)
            assert bucket.flushed_at
            assert not bucket.is_paused

    run(scenario())


@pytest.mark.parametrize(("count", "flushers"), [(3, ["n3"]), (4, ["n3", "n1"])])
def test_no_write_carries_data_across_a_flush(count, flushers):
    async def scenario():
        async with serving(count, "plain") as nodes:
            caller, tags = nodes.caller("n1"), [f"{{{number}}}" for number in range(count)]
            await done(caller, [["RPUSH", f"{tag}list", "old"] for tag in tags])
            nodes.delay = lambda: 0.001
            for name in {*nodes.names} - {"n3"}:
                slow_link(nodes, name, "n3", 0.01)
            flushes = asyncio.gather(*(nodes.caller(name)("FLUSHDB") for name in flushers))

            async def rotate(writer, key):
                while not flushes.done():
                    await done(writer, [["RPOPLPUSH", key, key]])

            writers = zip(map(nodes.caller, nodes.names), tags, strict=True)
            await asyncio.gather(*(rotate(writer, f"{tag}list") for writer, tag in writers))
            assert await flushes == [OK] * len(flushers)
            assert await done(caller, [["RPUSH", f"{tag}list", "new"] for tag in tags]) == [1] * count

    run(scenario())


def test_writes_resume_when_the_last_hold_ends_or_expires():
    async def scenario():
        async with Cluster(1) as nodes:
            pauses, paused = nodes.node("n1").pauses, nodes.node("n1").buckets.paused
            for holder in ("first", "second"):
                await pauses.hold_here(BUCKET, holder)
            pauses.release_here(BUCKET, "first")
            assert BUCKET in paused
            await nodes.pass_s(1.1)
            assert not paused

    run(scenario())


@pytest.mark.parametrize("searched_at_once", [0, 32_768])
def test_elements_of_a_node_that_missed_the_flush_are_visible(searched_at_once, monkeypatch):
    monkeypatch.setattr(revival, "_SEARCHED_MAX", searched_at_once)

    async def scenario():
        async with serving(3, "plain") as nodes:
            caller = nodes.caller("n1")
            await set_properties(caller, r=1, w=1)
            await done(caller, [["HSET", key, "old", 1] for key in ("used", "unused", "deleted")])
            await nodes.pass_s(0.1)
            await nodes.isolate("n3")
            assert await caller("FLUSHDB") == OK
            await nodes.pass_s(0.1)
            writes = [["HSET", "used", "late", 1], ["HSET", "deleted", "late", 1], ["SET", "deleted", "text"]]
            await done(nodes.caller("n3"), writes)
            slow_link(nodes, "n1", "n3", 0.02)
            await nodes.heal()
            await nodes.pass_s(2)
            for name in nodes.names:
                assert sorted(await nodes.caller(name)("KEYS", "*")) == ["deleted", "used"]
            assert await done(caller, [["HKEYS", "used"], ["GET", "deleted"]]) == [["late"], "text"]
            await done(caller, [["DEL", "used"], ["HSET", "used", "new", 1]])
            assert await caller("HKEYS", "used") == ["new"]

    run(scenario())


def test_flushed_keys_stay_gone_when_the_bucket_becomes_strongly_consistent():
    """A large bucket is removed in the background, and until then only `flushed_at` hides its keys."""

    async def scenario():
        async with serving(2, "plain") as nodes:
            caller, keys = nodes.caller("n1"), range(1200)
            await caller("MSET", *(word for key in keys for word in (key, "old")))
            slots = bool(nodes.node("n1").buckets.get(BUCKET).properties.slots)
            for name in nodes.names:
                nodes.node(name).trees.subtract_step = lambda engine, cold_reads: False
            assert await caller("FLUSHDB") == OK
            assert nodes.node("n1").trees.retiring
            assert (await set_properties(caller, consistent=True, slots=slots))["consistent"]
            assert await caller("EXISTS", *keys[:20]) == 0

    run(scenario())


def test_a_flush_after_a_restart_hides_elements_that_are_ahead_of_the_clock():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await nodes.caller("n1")("HSET", "hash", "old", 1)
            for instance in nodes.running.values():
                instance.clock.offset_ms += 450
            await nodes.caller("n1")("HSET", "hash", "ahead", 1)
            await nodes.pass_s(0.01)
            for name in nodes.names:
                nodes.crash(name)
            for name in nodes.names:
                await nodes.restart(name, agreed=name == nodes.names[-1])
            await nodes.node("n1").bucket_changes.flush([BUCKET])
            await nodes.pass_s(2)
            assert await nodes.caller("n2")("HKEYS", "hash") == []

    run(scenario())


def test_a_failed_flush_releases_the_nodes_behind_a_relay():
    async def scenario():
        async with Cluster(3) as nodes:
            await nodes.isolate("n1", "n3")

            def fail():
                raise Unavailable("a test")

            before_flush_order(nodes, "n1", fail)
            with pytest.raises(Unavailable, match="a test"):
                await nodes.node("n1").bucket_changes.flush([BUCKET])
            await nodes.pass_s(0.1)
            assert not any(nodes.node(name).buckets.paused for name in nodes.names)

    run(scenario())
