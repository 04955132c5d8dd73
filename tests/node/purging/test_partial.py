"""Complete nodes purge tombstones and hints while members are absent, and resurrect or lose nothing."""

from __future__ import annotations

import pytest

from sadik.client.contexts import covers, seen_by
from sadik.members.proof_record import OLD_COPY
from sadik.node.quorums.options import RequestOptions
from sadik.sim.nodes.cluster import entries_of
from sadik.sim.runtime.files import SimFiles
from tests.backup.scenarios import disk_of
from tests.node.cluster import BUCKET, run
from tests.node.purging.scenarios import call, holders, proving, purge_tombstones, restore

LIFECYCLES = [
    ("SET s@ 1", "DEL s@"),
    ("SET t@ 1 PX 50",),
    ("SET u@ 1", "PEXPIRE u@ 50"),
    ("INCR c@", "DEL c@"),
    ("INCR d@", "PEXPIRE d@ 50"),
    ("HSET h@ a 1 b 2", "DEL h@"),
    ("SADD e@ a b", "PEXPIRE e@ 50"),
    ("RPUSH list job@", "LPOP list"),
    ("ZADD zset 1 job@", "ZREM zset job@"),
    ("HINCRBY hash g@ 1", "HDEL hash g@"),
    ("HSET hash f@ 1", "HPEXPIRE hash 50 FIELDS 1 f@"),
]


async def purge(cluster):
    """Wait until a partial proof has covered all that was written."""
    timestamp = max(instance.clock.wall_ms() + 100 for instance in cluster.running.values()) << 16
    stores = [instance.node.store for instance in cluster.running.values()]
    await cluster.wait_until(
        lambda: all(store.census and store.census.proven > timestamp for store in stores), within_s=60
    )
    await cluster.pass_s(2)


def stored_names(cluster):
    engines = [
        engine
        for instance in cluster.running.values()
        for engine in (instance.node.engine, instance.node.hint_engine)
    ]
    return {entry.name for engine in engines for entry in entries_of(engine)}


@pytest.mark.parametrize(("count", "zones"), [(3, ()), (5, ()), (6, ("a", "b", "c") * 2)])
@pytest.mark.parametrize("hint_age_ms", [3_600_000, 1000])
def test_records_created_and_removed_during_an_outage_leave_nothing(count, zones, hint_age_ms):
    async def scenario():
        async with proving(count, zones=zones, hint_age_ms=hint_age_ms) as cluster:
            for text in (
                "RPUSH list first",
                "LPOP list",
                "ZADD zset 0 first",
                "HSET hash first 1",
                "SET old 1",
            ):
                await call(cluster, "n2", text)
            await purge_tombstones(cluster)
            cluster.crash("n1")
            await purge(cluster)
            await call(cluster, "n2", "SET new 1")
            before = stored_names(cluster)
            for text in [
                text.replace("@", key) for key in "123456" for instance in LIFECYCLES for text in instance
            ]:
                assert not (await call(cluster, "n2", text)).startswith(b"-")
            for text in ("SET old 2", "DEL old"):
                await call(cluster, "n2", text)
            await cluster.pass_s(2)
            for instance in cluster.running.values():
                while instance.node.hints.expire():
                    pass
            await purge(cluster)
            assert stored_names(cluster) == before
            await cluster.restart("n1")
            await purge_tombstones(cluster)
            assert (holders(cluster, b"old"), len(holders(cluster, b"new"))) == ([], 3)
            assert stored_names(cluster) < before
            assert not cluster.node("n2").members.proofs.purged_with

    run(scenario())


def test_hint_that_has_missed_the_delete_is_purged_with_the_tombstone():
    async def scenario():
        async with proving(4) as cluster:
            (key,) = cluster.keys_of(["n1"])
            owner, absent, _, fallback = cluster.preference(key)
            cluster.crash(absent)
            await purge(cluster)
            assert (await cluster.set(owner, key, b"v", w=3)).ok
            (entry,) = entries_of(cluster.node(owner).engine)
            await purge(cluster)
            hints = cluster.node(fallback).hints
            assert hints.statistics().sets == 1
            await cluster.connect(owner).call(b"DEL", key)
            await cluster.pass_s(0.05)
            hints.discard_sets([BUCKET])
            hints.add_sets(absent, [(entry.digest, entry.name, entry.value)])
            await purge(cluster)
            assert not stored_names(cluster)

    run(scenario())


def test_both_sides_of_a_partition_purge_and_keep_their_own_writes():
    async def scenario():
        async with proving() as cluster:
            await cluster.isolate("n3", "n1", "n2")
            await purge(cluster)
            for key in (b"kept", b"seen"):
                assert (await cluster.set("n3", key, b"far", w=1)).ok
            context = (await cluster.plain("n3").read(BUCKET, b"seen", RequestOptions(r=1))).context
            for text in ("SET kept 1", "DEL kept", f"SADIK.PUT seen {context.decode()} v", "DEL seen"):
                await call(cluster, "n1", text)
            await purge(cluster)
            assert (holders(cluster, b"kept"), holders(cluster, b"seen")) == (["n3"], cluster.names)
            await cluster.heal()
            await purge_tombstones(cluster)
            assert (holders(cluster, b"kept"), holders(cluster, b"seen")) == (cluster.names, [])

    run(scenario())


def test_brief_return_of_the_absent_member_invalidates_the_census():
    async def scenario():
        async with proving() as cluster:
            cluster.crash("n3")
            await purge(cluster)
            await call(cluster, "n1", "SET k 1")
            await cluster.restart("n3")
            await cluster.wait_until(cluster.no_hints)
            cluster.crash("n3")
            await call(cluster, "n1", "DEL k")
            await purge(cluster)
            assert holders(cluster, b"k") == ["n1", "n2"]

    run(scenario())


def test_session_does_not_mistake_a_purge_before_the_last_census_for_a_stale_read():
    async def scenario():
        async with proving() as cluster:
            cluster.crash("n3")
            await purge(cluster)
            await call(cluster, "n1", "SET k 1")
            await call(cluster, "n1", "DEL k")
            seen = seen_by((await cluster.plain("n1").read(BUCKET, b"k", RequestOptions())).context)
            await purge(cluster)
            await call(cluster, "n2", "SET k 2")
            for name in ("n1", "n2"):
                cluster.node(name).proofs.suspend()
            await purge(cluster)
            assert covers((await cluster.plain("n2").read(BUCKET, b"k", RequestOptions())).context, seen)

    run(scenario())


@pytest.mark.parametrize("disk", ["old", "old in isolation", "empty"])
def test_disk_copies_from_the_outage_resurrect_nothing(disk):
    async def scenario():
        async with proving() as cluster:
            cluster.crash("n3")
            await purge(cluster)
            await call(cluster, "n1", "SET k 1")
            old, made_ms = disk_of(cluster, "n1"), cluster.running["n1"].clock.wall_ms()
            await call(cluster, "n1", "DEL k")
            seen = seen_by((await cluster.plain("n1").read(BUCKET, b"k", RequestOptions())).context)
            await purge(cluster)
            assert covers((await cluster.plain("n2").read(BUCKET, b"k", RequestOptions())).context, seen)
            await cluster.restart("n3")
            assert await restore(cluster, [old.fork()], made_ms) == 1
            cluster.crash("n1")
            if disk == "old in isolation":
                cluster.cut("n1", "n2", "n3")
            node = await cluster.restart("n1", files=SimFiles() if disk == "empty" else old, agreed=False)
            await cluster.pass_s(30)
            cluster.network.heal()
            await cluster.pass_s(10)
            assert node.members.fault == ("" if disk == "empty" else OLD_COPY)
            assert {*holders(cluster, b"k")} <= {"n1"}

    run(scenario())


def test_large_values_that_are_deleted_while_a_site_is_down_stay_deleted():
    """Each value fills a page of the census, so every page has fewer keys than were asked for."""

    async def scenario():
        async with proving(zones=("a", "b", "c")) as cluster:
            keys = b"first", b"second", b"third"
            for key in keys:
                assert (await cluster.set("n1", key, bytes(1 << 20), w=3)).ok
            cluster.crash("n3")
            await purge(cluster)
            assert await cluster.connect("n1").call(b"DEL", *keys) == b":3\r\n"
            await purge(cluster)
            await cluster.restart("n3")
            await cluster.settle()
            assert await cluster.connect("n3").call(b"EXISTS", *keys) == b":0\r\n"

    run(scenario())
