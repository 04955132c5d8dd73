"""Whole nodes forget deletes by proof, and nothing that was removed comes back."""

from __future__ import annotations

import random

import pytest

from sadik.client.contexts import covers, seen_by
from sadik.members.proof_record import OLD_COPY, ProofRecord
from sadik.node.quorums.options import RequestOptions
from sadik.sim.nodes.cluster import entries_of
from sadik.sim.runtime.files import SimFiles
from tests.backup.stories import disk_of
from tests.node.cluster import BUCKET, SET, cluster, run
from tests.node.purging.stories import HOUR_MS, call, collect, forget, holders, proving, restore


@pytest.mark.parametrize(("count", "zones"), [(1, ()), (3, ()), (4, ("a", "a", "b", "b"))])
def test_a_delete_leaves_nothing_while_all_nodes_are_up(count, zones):
    async def story():
        async with proving(count, zones=zones) as one:
            for text in ("SET gone 1", "SET stays 1", "DEL gone"):
                await call(one, "n1", text)
            assert holders(one, b"gone")
            await forget(one)
            assert holders(one, b"gone") == []
            assert await call(one, "n1", "GET stays") == b"$1\r\n1\r\n"

    run(story())


def test_a_proof_is_made_while_clients_write_one_key_without_a_pause():
    async def story():
        async with proving() as one:
            # With equal delays a comparison would never overtake a write.
            rng = random.Random(1)
            one.delay = lambda: rng.uniform(0, 0.04)
            node, began = one.node("n1"), one.lives["n1"].clock.wall_ms() << 16
            for _ in range(3000):
                one.submit("n1", [(SET, b"hot", b"v")])
                await one.pass_s(0.01)
                if node.store.proven > began:
                    break
            assert node.store.proven > began
            assert node.exchange.statistics().total.keys_compared

    run(story())


def test_no_delete_is_forgotten_before_a_comparison_on_request():
    async def story():
        async with proving(exchange_interval_ms=0) as one:
            assert (await one.set("n1", b"k", b"v", w=3)).ok
            await forget(one, repairs=True)
            hear = one.deafen("n3")
            assert await one.update("n1", b"k", lambda record: record.delete()) is None
            await one.pass_s(10)
            hear()
            collect(one)
            assert holders(one, b"k") == one.names
            await forget(one, repairs=True)
            assert holders(one, b"k") == []

    run(story())


def test_a_late_hint_brings_no_deleted_value_back():
    async def story():
        async with proving(4) as one:
            (key,) = one.keys_of(["n1"])
            owner, *_, fallback = one.preference(key)
            assert (await one.set(owner, key, b"v", w=3)).ok
            (entry,) = entries_of(one.node(owner).engine)
            await one.node(fallback).replay.stop()
            one.node(fallback).hints.add_sets(owner, [(entry.digest, entry.name, entry.value)])
            assert await one.update(owner, key, lambda record: record.delete()) is None
            await one.pass_s(10)
            collect(one)
            await one.stop(fallback)
            await one.restart(fallback)
            await one.wait_until(one.no_hints)
            await forget(one)
            assert holders(one, key) == []

    run(story())


def test_a_power_cut_after_a_proof_brings_no_deleted_value_back():
    async def story():
        async with proving(storage={"sync": "never"}) as one:
            assert (await one.set("n1", b"k", b"v", w=3)).ok
            await one.node("n3").sync.on_disk(one.node("n3").store.ticket_last)
            await call(one, "n1", "DEL k")
            await forget(one)
            disk = one.crash("n3")
            disk.power_cut(random.Random(1), "none")
            await one.restart("n3")
            await forget(one)
            assert holders(one, b"k") == []

    run(story())


@pytest.mark.parametrize("is_accepted", [False, True])
def test_an_old_copy_of_a_disk_stays_out_unless_it_is_accepted(is_accepted):
    async def story():
        async with proving() as one:
            assert (await one.set("n1", b"k", b"v", w=3)).ok
            old = disk_of(one, "n3")
            await call(one, "n1", "DEL k")
            await forget(one)
            for name in ("n1", "n2"):
                one.crash(name)
                await one.restart(name)
            one.crash("n3")
            node = await one.restart("n3", files=old, agreed=False)
            node.members.proofs.accepts_old_copy = is_accepted
            await one.pass_s(5)
            assert node.members.fault == ("" if is_accepted else OLD_COPY)
            assert holders(one, b"k") == (one.names if is_accepted else ["n3"])

    run(story())


def test_an_old_copy_gives_no_keys_back_after_a_move():
    async def story():
        async with proving(4, spares=1) as one:
            keys = [b"key-%d" % number for number in range(20)]
            for key in keys:
                assert (await one.set("n1", key, b"v", w=3)).ok
            old = disk_of(one, "n3")
            await one.connect("n1").call(b"DEL", *keys)
            operator = one.node("n1").administration
            await operator.commit(
                (await operator.stage({"action": "join", "node": "n4"}))["version"], force=False
            )
            await forget(one)
            assert any("n3" not in one.preference(key)[:3] for key in keys)
            one.crash("n3")
            await one.restart("n3", files=old, agreed=False)
            await one.pass_s(5)
            assert [holders(one, key) for key in keys] == [["n3"]] * len(keys)

    run(story())


def test_an_empty_disk_and_copies_of_all_disks_are_no_old_copies():
    async def story():
        async with proving() as one:
            await call(one, "n1", "HSET h a 1")
            await forget(one)
            for files in (SimFiles(), None):
                one.crash("n3")
                await one.restart("n3", files=files)
            await forget(one)
            copies = {name: disk_of(one, name) for name in one.names}
            await forget(one)
            for name in one.names:
                one.crash(name)
            for name in one.names:
                await one.restart(name, files=copies[name])
            await forget(one)
            assert [len([*entries_of(life.node.engine)]) for life in one.lives.values()] == [2, 2, 2]

    run(story())


def test_a_restore_brings_no_forgotten_delete_back():
    async def story():
        async with proving() as one:
            for text in ("SET k 1", "RPUSH jobs a b"):
                await call(one, "n1", text)
            disks, made_ms = [disk_of(one, name) for name in one.names], one.lives["n1"].clock.wall_ms()
            for text in ("DEL k", "LPOP jobs"):
                await call(one, "n1", text)
            await forget(one)
            one.node("n3").proofs.note_loss()
            assert await restore(one, disks, made_ms) == 4
            assert [await call(one, "n1", text) for text in ("EXISTS k", "LLEN jobs")] == [
                b":0\r\n",
                b":1\r\n",
            ]

    run(story())


def test_a_restore_undoes_no_delete_that_a_single_node_made_after_a_restart():
    """The node has a new actor, and forgets the clock entries of the old one at once."""

    async def story():
        async with cluster(1, engine="log") as one:
            for text in ("SET k 1", "RPUSH jobs a b"):
                await call(one, "n1", text)
            disks, made_ms = [disk_of(one, "n1")], one.lives["n1"].clock.wall_ms()
            await one.stop("n1")
            await one.restart("n1")
            for text in ("DEL k", "LPOP jobs"):
                await call(one, "n1", text)
            await restore(one, disks, made_ms)
            assert await call(one, "n1", "EXISTS k") == b":0\r\n"
            assert await call(one, "n1", "LLEN jobs") == b":1\r\n"

    run(story())


@pytest.mark.parametrize("then", ["nothing", "restart", "leave"])
def test_the_deletes_of_a_single_node_stay_final_after_the_cluster_has_grown(then):
    """Neither a restore nor a session may take the purged versions for lost ones."""

    async def story():
        async with cluster(4, engine="log", spares=3) as one:
            for text in ("SET k 1", "SET token 1", "RPUSH jobs a b"):
                await call(one, "n1", text)
            disks, made_ms = [disk_of(one, "n1")], one.lives["n1"].clock.wall_ms()
            seen = seen_by((await one.plain("n1").read(BUCKET, b"k", RequestOptions())).context)
            await one.stop("n1")
            await one.restart("n1")
            for text in ("DEL k", "LPOP jobs", "SET token 2 PX 100"):
                await call(one, "n1", text)
            await one.pass_s(4)
            await change_layout(one, "join", "n2", "n3", "n4")
            if then == "leave":
                await change_layout(one, "leave", "n1")
                await one.stop("n1")
            for name in one.names if then == "restart" else ():
                await one.stop(name)
            for name in one.names if then == "restart" else ():
                await one.restart(name, agreed=name == "n4")
            assert covers((await one.plain("n2").read(BUCKET, b"k", RequestOptions())).context, seen)
            assert await restore(one, disks, made_ms) == 5
            assert await call(one, "n2", "EXISTS k token") == b":0\r\n"
            assert await call(one, "n2", "LLEN jobs") == b":1\r\n"

    async def change_layout(one, action, *names):
        administration = one.node("n1").administration
        for name in names:
            document = await administration.stage({"action": action, "node": name})
        await administration.commit(document["version"], force=False)
        await one.pass_s(5)

    run(story())


def test_a_purge_by_age_is_remembered_after_a_restart():
    async def story():
        async with cluster(
            3, engine="log", exchange_interval_ms=600_000, limits={"horizon_ms": 6 * HOUR_MS}
        ) as one:
            await call(one, "n1", "SET k 1")
            disks, made_ms = [disk_of(one, "n1")], one.lives["n1"].clock.wall_ms()
            await call(one, "n1", "DEL k")
            seen = seen_by((await one.plain("n1").read(BUCKET, b"k", RequestOptions())).context)
            await one.wait_until(
                lambda: all(one.node(name).moves.is_over() for name in one.names), within_s=60
            )
            await one.collect(7)
            assert holders(one, b"k") == []
            for name in one.names:
                await one.stop(name)
                await one.restart(name, offset_ms=one.lives["n2" if name == "n1" else "n1"].clock.offset_ms)
            assert covers((await one.plain("n2").read(BUCKET, b"k", RequestOptions())).context, seen)
            assert await restore(one, disks, made_ms) == 1

    run(story())


def test_a_node_that_crashes_while_others_join_it_remembers_that_it_was_alone():
    stored = {}
    record = ProofRecord(stored, stored.__setitem__, is_founder=True)
    record.note_alone(True, 5)
    record.save()
    record = ProofRecord(stored, stored.__setitem__, is_founder=True)
    assert record.horizon == 0
    for written in (7, 9):
        record.note_alone(False, written)
        assert record.horizon == 7


@pytest.mark.parametrize("is_own", [True, False])
def test_a_restore_brings_lost_records_and_those_of_other_clusters(is_own):
    async def story():
        async with proving() as one:
            assert (await one.set("n1", b"k", b"v", w=3)).ok
            disks, made_ms = [disk_of(one, "n1")], one.lives["n1"].clock.wall_ms()
            for name in one.names:
                one.put(name, b"k", b"")
                if is_own:
                    one.node(name).proofs.note_loss()
            await forget(one)
            assert await restore(one, disks, made_ms, None if is_own else "f" * 32) == 0
            assert holders(one, b"k") == one.names
            assert [life.node.store.proven for life in one.lives.values()] == [0, 0, 0]

    run(story())


def test_a_lost_segment_brings_no_deleted_value_back():
    async def story():
        async with proving(storage={"compaction_bytes_per_second": 0}) as one:
            for key in (b"gone", b"stays"):
                assert (await one.set("n1", key, b"v", w=3)).ok
            await one.stop("n3")
            disk = one.disks["n3"]
            before = set(disk.paths())
            await one.restart("n3")
            await call(one, "n1", "DEL gone")
            await forget(one)
            await one.stop("n3")
            for path in set(disk.paths()) - before:
                if "/log/" in path:
                    disk.lose(path)
            assert (await one.restart("n3")).engine.in_doubt
            await forget(one)
            assert (holders(one, b"gone"), holders(one, b"stays")) == ([], one.names)

    run(story())


def test_a_session_takes_a_forgotten_delete_for_no_stale_read():
    async def story():
        async with proving() as one:
            await call(one, "n1", "SET k 1")
            await call(one, "n1", "DEL k")
            seen = seen_by((await one.plain("n1").read(BUCKET, b"k", RequestOptions())).context)
            await forget(one)
            context = (await one.plain("n2").read(BUCKET, b"k", RequestOptions())).context
            assert seen.entries
            assert not seen_by(context).entries
            assert covers(context, seen)

    run(story())


def test_the_floor_of_forgotten_deletes_hides_no_old_value_from_a_write():
    async def story():
        async with proving() as one:
            await call(one, "n1", "HSET h a 1")
            await forget(one)
            record = await one.read("n1", b"h")
            context = one.node("n1").contexts.encode(record)
            assert seen_by(context).cleared_at
            assert (await call(one, "n1", f"SADIK.PUT h {context.decode()} v")).startswith(b"-WRONGTYPE")

    run(story())


def test_a_clock_that_goes_back_suspends_the_proof():
    async def story():
        async with proving() as one:
            await forget(one)
            one.lives["n2"].clock.offset_ms -= HOUR_MS
            await one.pass_s(3)
            now = one.lives["n2"].clock.wall_ms() << 16
            assert max(life.node.store.proven for life in one.lives.values()) < now

    run(story())
