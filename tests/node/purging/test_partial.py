"""Whole nodes purge tombstones and hints while members are absent. Nothing comes back or is lost."""

from __future__ import annotations

import pytest

from sadik.client.contexts import covers, seen_by
from sadik.members.proof_record import OLD_COPY
from sadik.node.quorums.options import RequestOptions
from sadik.sim.nodes.cluster import entries_of
from sadik.sim.runtime.files import SimFiles
from tests.backup.stories import disk_of
from tests.node.cluster import BUCKET, run
from tests.node.purging.stories import call, forget, holders, proving, restore

LIVES = [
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


async def purge(one):
    """Wait until a partial proof has covered all that was written."""
    timestamp = max(life.clock.wall_ms() + 100 for life in one.lives.values()) << 16
    stores = [life.node.store for life in one.lives.values()]
    await one.wait_until(
        lambda: all(it.census and it.census.proven > timestamp for it in stores), within_s=60
    )
    await one.pass_s(2)


def stored_names(one):
    engines = [engine for life in one.lives.values() for engine in (life.node.engine, life.node.hint_engine)]
    return {entry.name for engine in engines for entry in entries_of(engine)}


@pytest.mark.parametrize(("count", "zones"), [(3, ()), (5, ()), (6, ("a", "b", "c") * 2)])
@pytest.mark.parametrize("hint_age_ms", [3_600_000, 1000])
def test_records_that_come_and_go_during_an_outage_leave_nothing(count, zones, hint_age_ms):
    async def story():
        async with proving(count, zones=zones, hint_age_ms=hint_age_ms) as one:
            for text in (
                "RPUSH list first",
                "LPOP list",
                "ZADD zset 0 first",
                "HSET hash first 1",
                "SET old 1",
            ):
                await call(one, "n2", text)
            await forget(one)
            one.crash("n1")
            await purge(one)
            await call(one, "n2", "SET new 1")
            before = stored_names(one)
            for text in [text.replace("@", key) for key in "123456" for life in LIVES for text in life]:
                assert not (await call(one, "n2", text)).startswith(b"-")
            for text in ("SET old 2", "DEL old"):
                await call(one, "n2", text)
            await one.pass_s(2)
            for life in one.lives.values():
                while life.node.hints.expire():
                    pass
            await purge(one)
            assert stored_names(one) == before
            await one.restart("n1")
            await forget(one)
            assert (holders(one, b"old"), len(holders(one, b"new"))) == ([], 3)
            assert stored_names(one) < before
            assert not one.node("n2").members.proofs.purged_with

    run(story())


def test_a_hint_that_has_missed_the_delete_goes_with_the_tombstone():
    async def story():
        async with proving(4) as one:
            (key,) = one.keys_of(["n1"])
            owner, absent, _, fallback = one.preference(key)
            one.crash(absent)
            await purge(one)
            assert (await one.set(owner, key, b"v", w=3)).ok
            (entry,) = entries_of(one.node(owner).engine)
            await purge(one)
            hints = one.node(fallback).hints
            assert hints.statistics().sets == 1
            await one.connect(owner).call(b"DEL", key)
            await one.pass_s(0.05)
            hints.discard_sets([BUCKET])
            hints.add_sets(absent, [(entry.digest, entry.name, entry.value)])
            await purge(one)
            assert not stored_names(one)

    run(story())


def test_both_sides_of_a_partition_purge_and_keep_their_own_writes():
    async def story():
        async with proving() as one:
            await one.isolate("n3", "n1", "n2")
            await purge(one)
            for key in (b"kept", b"seen"):
                assert (await one.set("n3", key, b"far", w=1)).ok
            context = (await one.plain("n3").read(BUCKET, b"seen", RequestOptions(r=1))).context
            for text in ("SET kept 1", "DEL kept", f"SADIK.PUT seen {context.decode()} v", "DEL seen"):
                await call(one, "n1", text)
            await purge(one)
            assert (holders(one, b"kept"), holders(one, b"seen")) == (["n3"], one.names)
            await one.heal()
            await forget(one)
            assert (holders(one, b"kept"), holders(one, b"seen")) == (one.names, [])

    run(story())


def test_a_short_return_ends_the_census():
    async def story():
        async with proving() as one:
            one.crash("n3")
            await purge(one)
            await call(one, "n1", "SET k 1")
            await one.restart("n3")
            await one.wait_until(one.no_hints)
            one.crash("n3")
            await call(one, "n1", "DEL k")
            await purge(one)
            assert holders(one, b"k") == ["n1", "n2"]

    run(story())


def test_a_session_takes_a_purge_before_the_last_census_for_no_stale_read():
    async def story():
        async with proving() as one:
            one.crash("n3")
            await purge(one)
            await call(one, "n1", "SET k 1")
            await call(one, "n1", "DEL k")
            seen = seen_by((await one.plain("n1").read(BUCKET, b"k", RequestOptions())).context)
            await purge(one)
            await call(one, "n2", "SET k 2")
            for name in ("n1", "n2"):
                one.node(name).proofs.suspend()
            await purge(one)
            assert covers((await one.plain("n2").read(BUCKET, b"k", RequestOptions())).context, seen)

    run(story())


@pytest.mark.parametrize("disk", ["old", "old in isolation", "empty"])
def test_copies_from_the_outage_bring_nothing_back(disk):
    async def story():
        async with proving() as one:
            one.crash("n3")
            await purge(one)
            await call(one, "n1", "SET k 1")
            old, made_ms = disk_of(one, "n1"), one.lives["n1"].clock.wall_ms()
            await call(one, "n1", "DEL k")
            seen = seen_by((await one.plain("n1").read(BUCKET, b"k", RequestOptions())).context)
            await purge(one)
            assert covers((await one.plain("n2").read(BUCKET, b"k", RequestOptions())).context, seen)
            await one.restart("n3")
            assert await restore(one, [old.fork()], made_ms) == 1
            one.crash("n1")
            if disk == "old in isolation":
                one.cut("n1", "n2", "n3")
            node = await one.restart("n1", files=SimFiles() if disk == "empty" else old, agreed=False)
            await one.pass_s(30)
            one.network.heal()
            await one.pass_s(10)
            assert node.members.fault == ("" if disk == "empty" else OLD_COPY)
            assert {*holders(one, b"k")} <= {"n1"}

    run(story())


def test_large_values_that_are_deleted_while_a_site_is_down_stay_deleted():
    """Each value fills a page of the census, so every page has fewer keys than were asked for."""

    async def story():
        async with proving(zones=("a", "b", "c")) as one:
            keys = b"first", b"second", b"third"
            for key in keys:
                assert (await one.set("n1", key, bytes(1 << 20), w=3)).ok
            one.crash("n3")
            await purge(one)
            assert await one.connect("n1").call(b"DEL", *keys) == b":3\r\n"
            await purge(one)
            await one.restart("n3")
            await one.settle()
            assert await one.connect("n3").call(b"EXISTS", *keys) == b":0\r\n"

    run(story())
