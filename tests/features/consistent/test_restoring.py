"""A restore adds the missing keys to a strongly consistent bucket, and leaves all others alone."""

from __future__ import annotations

import asyncio

import pytest

from sadik.backup import strong_copies
from sadik.errors import InvalidRequest, Misrouted, StorageFull, Unavailable
from sadik.features.collections.revival import with_new_head
from sadik.features.consistent import restoring
from sadik.kernels import digest, typed, versions
from sadik.node.data.items import EXCHANGE, encode_items
from sadik.node.identity import FROM_BACKUP
from tests.backup.scenarios import disk_of, restore_strong, restoring_at, strong_packets
from tests.features.consistent.harness import (
    at_rest,
    bucket_at,
    call,
    leaders_of,
    records_at,
    strong_cluster,
    term_of,
    until_served,
)
from tests.node.cluster import BUCKET, DIRECTORY, Cluster, run

MEMBERS = [b"m%02d" % number for number in range(25)]


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setattr(strong_copies, "PACKET_RECORDS", 10)
    monkeypatch.setattr(restoring, "_ENTRY_RECORDS", 4)
    monkeypatch.setattr(restoring, "_PAGE_RECORDS", 7)


async def backup_after(*commands, hours=0):
    async with strong_cluster(1, engine="log") as cluster:
        cluster.set_clocks(hours)
        for words in commands:
            assert not (await call(cluster, "n1", *words)).startswith(b"-")
        return strong_packets(cluster)


async def members(cluster, key="set"):
    return sorted((await until_served(cluster, "n2", "SMEMBERS", key)).split()[2::2])


def test_keys_that_exist_stay_although_the_backup_is_ahead_of_the_clock():
    async def scenario():
        writes = ("MSET", "{t}a", "old", "{t}b", "old"), ("INCRBY", "n", 5), ("SADD", "set", "old")
        sent = await backup_after(*writes, ("HSET", "hash", "f", "old"), hours=5)
        async with strong_cluster(3) as cluster:
            await call(cluster, "n1", "SET", "{t}a", "new")
            await call(cluster, "n1", "SADD", "set", "new")
            assert await restore_strong(cluster, sent) == {"keys": 7, "kept": 2, "refused": 0}
            assert await call(cluster, "n2", "MGET", "{t}a", "{t}b") == b"*2\r\n$3\r\nnew\r\n$3\r\nold\r\n"
            assert await members(cluster) == [b"new"]
            restored = max(map(versions.timestamp_max, records_at(cluster, "n1").values()))
            assert await call(cluster, "n2", "INCR", "n") == b":6\r\n"
            assert await call(cluster, "n2", "SET", "{t}b", "later") == b"+OK\r\n"
            assert await call(cluster, "n2", "HSET", "hash", "f", "later") == b":0\r\n"
            assert term_of(cluster, b"hash").cursor.stamp > restored
            await at_rest(cluster)
            before = records_at(cluster, "n1")
            assert (await restore_strong(cluster, sent, "n3"))["kept"] == 5
            await at_rest(cluster)
            assert [records_at(cluster, name) for name in cluster.names] == [before] * 3
            # A delete must hide the elements, whose timestamps are ahead of the clock.
            await call(cluster, "n2", "DEL", "hash")
            await call(cluster, "n2", "HSET", "hash", "g", "anew")
            assert await call(cluster, "n2", "HLEN", "hash") == b":1\r\n"

    run(scenario())


@pytest.mark.parametrize(
    "end", [("DEL", "set"), ("FLUSHDB",), ("PEXPIRE", "set", 1), ("SREM", "set", *range(30))]
)
def test_a_deleted_collection_comes_back_without_its_later_elements(end):
    async def scenario():
        sent = await backup_after(("SADD", "set", *MEMBERS), ("SREM", "set", MEMBERS[0]))
        async with strong_cluster(3) as cluster:
            await call(cluster, "n1", "SADD", "set", *range(30))
            assert len(await members(cluster)) == 30
            await call(cluster, "n1", *end)
            await cluster.pass_s(0.01)
            assert (await restore_strong(cluster, sent))["kept"] == 0
            assert await members(cluster) == MEMBERS[1:]
            cluster.crash(*leaders_of(cluster, b"set"))
            assert await until_served(cluster, next(iter(cluster.running)), "SCARD", "set") == b":24\r\n"

    run(scenario())


def test_a_large_collection_is_resumed_only_after_an_interrupted_restore():
    async def scenario():
        sent = await backup_after(("SADD", "set", *MEMBERS))
        assert len(sent) == 3
        async with strong_cluster(3) as cluster:
            await restore_strong(cluster, sent[:2])
            assert len(await members(cluster)) == 20
            await call(cluster, "n1", "EXPIRE", "set", 5000)
            await restore_strong(cluster, sent)
            assert await members(cluster) == MEMBERS
            assert await call(cluster, "n1", "TTL", "set") != b":-1\r\n"
            await call(cluster, "n1", "SREM", "set", *MEMBERS[1:])
            await cluster.collect(0)
            await at_rest(cluster)
            assert len(records_at(cluster, "n1")) == 2
            assert (await restore_strong(cluster, sent))["kept"] == 1
            assert await members(cluster) == MEMBERS[:1]

    run(scenario())


@pytest.mark.parametrize("kind", [typed.SET, typed.HASH, typed.SORTED, typed.LIST, typed.STREAM])
def test_the_unfinished_mark_leaves_the_clock_of_a_revived_collection_alone(kind):
    """A revival writes with the kind as its actor, and a conversion keeps that entry of the clock."""
    revived = with_new_head(b"", 1000, kind)
    unfinished = restoring.marked(revived, is_unfinished=True)
    assert (restoring._is_unfinished(revived), restoring._is_unfinished(unfinished)) == (False, True)
    assert restoring.marked(revived, is_unfinished=False) == revived
    assert restoring.marked(unfinished, is_unfinished=False) == revived
    assert restoring.marked(unfinished, is_unfinished=True) == unfinished


def test_a_new_collection_takes_no_pieces_of_a_deleted_one():
    async def scenario():
        sent = await backup_after(("SADD", "set", *MEMBERS))
        async with strong_cluster(3) as cluster:
            await restore_strong(cluster, sent[:1])
            await call(cluster, "n1", "DEL", "set")
            await call(cluster, "n1", "SADD", "set", "new")
            await restore_strong(cluster, sent)
            assert await members(cluster) == [b"new"]

    run(scenario())


def test_a_delete_between_two_pieces_removes_only_the_earlier_ones():
    async def scenario():
        sent = await backup_after(("SADD", "set", *MEMBERS))
        async with strong_cluster(3) as cluster:
            await restore_strong(cluster, sent[:1])
            deleted = await members(cluster)
            await call(cluster, "n1", "DEL", "set")
            await restore_strong(cluster, sent[1:])
            assert await members(cluster) == sorted({*MEMBERS} - {*deleted})
            await call(cluster, "n1", "DEL", "set")
            await restore_strong(cluster, sent)
            assert await members(cluster) == MEMBERS

    run(scenario())


def test_a_restore_needs_a_majority_and_survives_the_leaders_crash():
    async def scenario():
        sent = await backup_after(("SET", "key", "value"))
        async with strong_cluster(3) as cluster:
            (leader,) = leaders_of(cluster, b"key")
            cluster.cut(leader)
            with pytest.raises(Unavailable, match="majority"):
                await restore_strong(cluster, sent, leader)
            await cluster.heal()
            await at_rest(cluster)
            await restore_strong(cluster, sent, leader)
            cluster.crash(leader)
            assert (
                await until_served(cluster, next(iter(cluster.running)), "GET", "key") == b"$5\r\nvalue\r\n"
            )

    run(scenario())


def test_a_forwarded_restore_whose_reply_is_lost_may_have_been_applied(monkeypatch):
    restore = restoring.restore

    async def scenario():
        sent = await backup_after(("SET", "key", "value"))
        async with strong_cluster(3) as cluster:
            (leader,) = leaders_of(cluster, b"key")
            sender = next(name for name in cluster.names if name != leader)

            async def cut_off_sender(*arguments):
                cluster.cut(sender)
                return await restore(*arguments)

            monkeypatch.setattr(restoring, "restore", cut_off_sender)
            with pytest.raises(Unavailable, match=r"may have been applied$") as failure:
                await restore_strong(cluster, sent, sender)
            assert failure.value.maybe_applied
            assert await until_served(cluster, leader, "GET", "key") == b"$5\r\nvalue\r\n"

    run(scenario())


@pytest.mark.parametrize(("raised", "reported"), [(Misrouted, Unavailable), (StorageFull, StorageFull)])
def test_a_restore_that_fails_after_its_first_entry_may_have_been_applied(monkeypatch, raised, reported):
    write, entries = restoring._write, []

    def only_once(term, items):
        if entries:
            raise raised("a test; nothing was done")
        entries.append(write(term, items))

    async def scenario():
        sent = await backup_after(*(("SET", b"{t}%d" % number, "old") for number in range(8)))
        async with strong_cluster(1) as cluster:
            monkeypatch.setattr(restoring, "_write", only_once)
            with pytest.raises(reported, match=r"^a test; part of the restore may have been") as failure:
                await restore_strong(cluster, sent)
            assert failure.value.maybe_applied
            assert len(records_at(cluster, "n1")) == 4

    run(scenario())


def test_a_client_that_writes_during_a_restore_keeps_its_values():
    async def scenario():
        keys = [b"{t}%d" % number for number in range(40)]
        sent = await backup_after(*(("SET", key, "old") for key in keys))
        async with strong_cluster(3) as cluster:
            writes = (call(cluster, "n2", "SET", key, "new") for key in keys[::2])
            await asyncio.gather(restore_strong(cluster, sent), *writes)
            assert (await call(cluster, "n3", "MGET", *keys)).split()[2::2] == [b"new", b"old"] * 20

    run(scenario())


def packet(*sets, element=b""):
    name = digest.address_name(BUCKET, b"key") + element
    return encode_items([(b"x" * 16, name, encoded) for encoded in sets], EXCHANGE)


def test_a_bucket_with_the_other_consistency_mode_is_refused_by_name():
    async def scenario():
        sent = packet(versions.event(b"", None, 1, 8, payload=b"v"))
        async with strong_cluster(1) as cluster:
            result = await restoring_at(cluster, "n1").merge(sent)
            assert (result["refused"], result["reasons"]) == (
                1,
                ["bucket '0' is strongly consistent here, but eventually consistent in the backup"],
            )
            assert await call(cluster, "n1", "DBSIZE") == b":0\r\n"
        async with Cluster(1) as cluster:
            result = await restoring_at(cluster, "n1").write_strong(sent)
            assert (result["refused"], result["reasons"]) == (
                1,
                ["bucket '0' is eventually consistent here, but strongly consistent in the backup"],
            )
            assert await call(cluster, "n1", "DBSIZE") == b":0\r\n"

    run(scenario())


def test_records_that_no_strongly_consistent_bucket_can_hold_are_refused():
    async def scenario():
        first, second = (versions.event(b"", None, actor, 8, payload=b"v") for actor in (1, 7))
        async with strong_cluster(1) as cluster:
            for sent, reason in [
                (packet(versions.merge(first, second)), "has siblings"),
                (packet(first, first), "appears twice"),
                (packet(first, element=b"\x01member"), "not preceded by its key"),
                (packet(versions.event(b"", None, 1, 2**64 - 1)), "stamp is too large"),
                (packet(versions.encode([(1, 8)], [])), "has no value"),
                (packet(b"nonsense"), "version set"),
            ]:
                with pytest.raises(InvalidRequest, match=reason):
                    await restoring_at(cluster, "n1").write_strong(sent)
            assert not records_at(cluster, "n1")

    run(scenario())


def from_backup(cluster, name):
    disk = disk_of(cluster, name)
    disk.open(f"{DIRECTORY}/{FROM_BACKUP}", create=True).close()
    return disk


def test_a_node_from_a_backup_does_not_vote_for_its_old_copy():
    """It has confirmed a write since the backup. With a replica that lacks the write it is no majority."""

    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            await call(cluster, "n1", "SET", "key", "old")
            await at_rest(cluster)
            disk, incarnation = from_backup(cluster, "n2"), bucket_at(cluster, "n2").hard_state.incarnation
            cluster.crash("n3")
            assert await until_served(cluster, "n1", "SET", "key", "new") == b"+OK\r\n"
            cluster.crash("n1")
            cluster.crash("n2")
            await cluster.restart("n2", files=disk, agreed=False)
            assert not disk.exists(f"{DIRECTORY}/{FROM_BACKUP}")
            renewed = bucket_at(cluster, "n2").hard_state.incarnation
            cluster.crash("n2")
            for name in ("n2", "n3"):
                await cluster.restart(name, agreed=False)
            await cluster.pass_s(8)
            assert (await call(cluster, "n3", "GET", "key")).startswith(b"-UNAVAILABLE")
            assert bucket_at(cluster, "n2").hard_state.incarnation == renewed != incarnation
            await cluster.restart("n1")
            assert await until_served(cluster, "n3", "GET", "key") == b"$3\r\nnew\r\n"
            await at_rest(cluster)

    run(scenario())


def test_a_cluster_restored_from_backups_continues_from_the_newest_copy():
    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            await call(cluster, "n1", "SET", "gone", "old")
            await at_rest(cluster)
            disks = {"n1": from_backup(cluster, "n1")}
            await call(cluster, "n1", "DEL", "gone")
            await call(cluster, "n1", "SET", "key", "backed up")
            await at_rest(cluster)
            disks |= {name: from_backup(cluster, name) for name in ("n2", "n3")}
            await call(cluster, "n1", "SET", "key", "later")
            for name in disks:
                cluster.crash(name)
            for name, disk in disks.items():
                await cluster.restart(name, files=disk, agreed=False)
            await at_rest(cluster)
            assert await call(cluster, "n1", "GET", "gone") == b"$-1\r\n"
            assert await call(cluster, "n1", "GET", "key") == b"$9\r\nbacked up\r\n"

    run(scenario())
