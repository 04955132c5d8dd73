"""Complete nodes purge tombstones by proof, and no deleted value is resurrected."""

from __future__ import annotations

import random

import pytest

from sadik.client.contexts import covers, seen_by
from sadik.errors import StorageFull
from sadik.members.proof_record import OLD_COPY, ProofRecord
from sadik.node.quorums.options import RequestOptions
from sadik.sim.nodes.cluster import entries_of
from sadik.sim.runtime.files import SimFiles
from tests.backup.scenarios import disk_of
from tests.node.cluster import BUCKET, SET, Cluster, run
from tests.node.purging.scenarios import HOUR_MS, call, collect, holders, proving, purge_tombstones, restore


@pytest.mark.parametrize(("count", "zones"), [(1, ()), (3, ()), (4, ("a", "a", "b", "b"))])
def test_a_delete_leaves_nothing_while_all_nodes_are_up(count, zones):
    async def scenario():
        async with proving(count, zones=zones) as cluster:
            for text in ("SET gone 1", "SET stays 1", "DEL gone"):
                await call(cluster, "n1", text)
            assert holders(cluster, b"gone")
            await purge_tombstones(cluster)
            assert holders(cluster, b"gone") == []
            assert await call(cluster, "n1", "GET stays") == b"$1\r\n1\r\n"

    run(scenario())


def test_proof_completes_while_clients_write_one_key_continuously():
    async def scenario():
        async with proving() as cluster:
            # With equal delays a comparison would never overtake a write.
            rng = random.Random(1)
            cluster.delay = lambda: rng.uniform(0, 0.04)
            node, began = cluster.node("n1"), cluster.running["n1"].clock.wall_ms() << 16
            for _ in range(3000):
                cluster.submit("n1", [(SET, b"hot", b"v")])
                await cluster.pass_s(0.01)
                if node.store.proven > began:
                    break
            assert node.store.proven > began
            assert node.anti_entropy.statistics().total.keys_compared

    run(scenario())


def test_no_tombstone_is_purged_before_a_manually_requested_repair():
    async def scenario():
        async with proving(exchange_interval_ms=0) as cluster:
            assert (await cluster.set("n1", b"k", b"v", w=3)).ok
            await purge_tombstones(cluster, repairs=True)
            resume_merges = cluster.deafen("n3")
            assert await cluster.update("n1", b"k", lambda record: record.delete()) is None
            await cluster.pass_s(10)
            resume_merges()
            collect(cluster)
            assert holders(cluster, b"k") == cluster.names
            await purge_tombstones(cluster, repairs=True)
            assert holders(cluster, b"k") == []

    run(scenario())


def test_a_late_hint_brings_no_deleted_value_back():
    async def scenario():
        async with proving(4) as cluster:
            (key,) = cluster.keys_of(["n1"])
            owner, *_, fallback = cluster.preference(key)
            assert (await cluster.set(owner, key, b"v", w=3)).ok
            (entry,) = entries_of(cluster.node(owner).engine)
            await cluster.node(fallback).handoff.stop()
            cluster.node(fallback).hints.add_sets(owner, [(entry.digest, entry.name, entry.value)])
            assert await cluster.update(owner, key, lambda record: record.delete()) is None
            await cluster.pass_s(10)
            collect(cluster)
            await cluster.stop(fallback)
            await cluster.restart(fallback)
            await cluster.wait_until(cluster.no_hints)
            await purge_tombstones(cluster)
            assert holders(cluster, key) == []

    run(scenario())


def test_a_power_cut_after_a_proof_brings_no_deleted_value_back():
    async def scenario():
        async with proving(storage={"sync": "never"}) as cluster:
            assert (await cluster.set("n1", b"k", b"v", w=3)).ok
            await cluster.node("n3").sync.on_disk(cluster.node("n3").store.ticket_last)
            await call(cluster, "n1", "DEL k")
            await purge_tombstones(cluster)
            disk = cluster.crash("n3")
            disk.power_cut(random.Random(1), "none")
            await cluster.restart("n3")
            await purge_tombstones(cluster)
            assert holders(cluster, b"k") == []

    run(scenario())


@pytest.mark.parametrize("is_accepted", [False, True])
def test_old_disk_copy_is_refused_unless_it_is_accepted(is_accepted):
    async def scenario():
        async with proving() as cluster:
            assert (await cluster.set("n1", b"k", b"v", w=3)).ok
            old = disk_of(cluster, "n3")
            await call(cluster, "n1", "DEL k")
            await purge_tombstones(cluster)
            for name in ("n1", "n2"):
                cluster.crash(name)
                await cluster.restart(name)
            cluster.crash("n3")
            node = await cluster.restart("n3", files=old, agreed=False)
            node.members.proofs.accepts_old_copy = is_accepted
            await cluster.pass_s(5)
            assert node.members.fault == ("" if is_accepted else OLD_COPY)
            assert holders(cluster, b"k") == (cluster.names if is_accepted else ["n3"])

    run(scenario())


def test_old_disk_copy_hands_off_no_keys_after_a_rebalancing():
    async def scenario():
        async with proving(4, spares=1) as cluster:
            keys = [b"key-%d" % number for number in range(20)]
            for key in keys:
                assert (await cluster.set("n1", key, b"v", w=3)).ok
            old = disk_of(cluster, "n3")
            await cluster.connect("n1").call(b"DEL", *keys)
            operator = cluster.node("n1").administration
            await operator.commit(
                (await operator.stage({"action": "join", "node": "n4"}))["version"], force=False
            )
            await purge_tombstones(cluster)
            assert any("n3" not in cluster.preference(key)[:3] for key in keys)
            cluster.crash("n3")
            await cluster.restart("n3", files=old, agreed=False)
            await cluster.pass_s(5)
            assert [holders(cluster, key) for key in keys] == [["n3"]] * len(keys)

    run(scenario())


def test_an_empty_disk_and_copies_of_all_disks_are_no_old_copies():
    async def scenario():
        async with proving() as cluster:
            await call(cluster, "n1", "HSET h a 1")
            await purge_tombstones(cluster)
            for files in (SimFiles(), None):
                cluster.crash("n3")
                await cluster.restart("n3", files=files)
            await purge_tombstones(cluster)
            copies = {name: disk_of(cluster, name) for name in cluster.names}
            await purge_tombstones(cluster)
            for name in cluster.names:
                cluster.crash(name)
            for name in cluster.names:
                await cluster.restart(name, files=copies[name])
            await purge_tombstones(cluster)
            assert [len([*entries_of(instance.node.engine)]) for instance in cluster.running.values()] == [
                2,
                2,
                2,
            ]

    run(scenario())


def test_restore_does_not_resurrect_values_whose_tombstones_were_purged():
    async def scenario():
        async with proving() as cluster:
            for text in ("SET k 1", "RPUSH jobs a b"):
                await call(cluster, "n1", text)
            disks, made_ms = (
                [disk_of(cluster, name) for name in cluster.names],
                cluster.running["n1"].clock.wall_ms(),
            )
            for text in ("DEL k", "LPOP jobs"):
                await call(cluster, "n1", text)
            await purge_tombstones(cluster)
            cluster.node("n3").proofs.note_loss()
            assert await restore(cluster, disks, made_ms) == 4
            assert [await call(cluster, "n1", text) for text in ("EXISTS k", "LLEN jobs")] == [
                b":0\r\n",
                b":1\r\n",
            ]

    run(scenario())


def test_a_restore_undoes_no_delete_that_a_single_node_made_after_a_restart():
    """The node has a new actor, and purges the vector clock entries of the old one at once."""

    async def scenario():
        async with Cluster(1, engine="log") as cluster:
            for text in ("SET k 1", "RPUSH jobs a b"):
                await call(cluster, "n1", text)
            disks, made_ms = [disk_of(cluster, "n1")], cluster.running["n1"].clock.wall_ms()
            await cluster.stop("n1")
            await cluster.restart("n1")
            for text in ("DEL k", "LPOP jobs"):
                await call(cluster, "n1", text)
            await restore(cluster, disks, made_ms)
            assert await call(cluster, "n1", "EXISTS k") == b":0\r\n"
            assert await call(cluster, "n1", "LLEN jobs") == b":1\r\n"

    run(scenario())


@pytest.mark.parametrize("then", ["nothing", "restart", "leave"])
def test_the_deletes_of_a_single_node_stay_final_after_the_cluster_has_grown(then):
    """Neither a restore nor a session may mistake the purged versions for lost ones."""

    async def scenario():
        async with Cluster(4, engine="log", spares=3) as cluster:
            for text in ("SET k 1", "SET token 1", "RPUSH jobs a b"):
                await call(cluster, "n1", text)
            disks, made_ms = [disk_of(cluster, "n1")], cluster.running["n1"].clock.wall_ms()
            seen = seen_by((await cluster.plain("n1").read(BUCKET, b"k", RequestOptions())).context)
            await cluster.stop("n1")
            await cluster.restart("n1")
            for text in ("DEL k", "LPOP jobs", "SET token 2 PX 100"):
                await call(cluster, "n1", text)
            await cluster.pass_s(4)
            await change_layout(cluster, "join", "n2", "n3", "n4")
            if then == "leave":
                await change_layout(cluster, "leave", "n1")
                await cluster.stop("n1")
            for name in cluster.names if then == "restart" else ():
                await cluster.stop(name)
            for name in cluster.names if then == "restart" else ():
                await cluster.restart(name, agreed=name == "n4")
            assert covers((await cluster.plain("n2").read(BUCKET, b"k", RequestOptions())).context, seen)
            assert await restore(cluster, disks, made_ms) == 5
            assert await call(cluster, "n2", "EXISTS k token") == b":0\r\n"
            assert await call(cluster, "n2", "LLEN jobs") == b":1\r\n"

    async def change_layout(cluster, action, *names):
        administration = cluster.node("n1").administration
        for name in names:
            document = await administration.stage({"action": action, "node": name})
        await administration.commit(document["version"], force=False)
        await cluster.pass_s(5)

    run(scenario())


def test_a_purge_by_age_is_remembered_after_a_restart():
    async def scenario():
        async with Cluster(
            3, engine="log", exchange_interval_ms=600_000, limits={"horizon_ms": 6 * HOUR_MS}
        ) as cluster:
            await call(cluster, "n1", "SET k 1")
            disks, made_ms = [disk_of(cluster, "n1")], cluster.running["n1"].clock.wall_ms()
            await call(cluster, "n1", "DEL k")
            seen = seen_by((await cluster.plain("n1").read(BUCKET, b"k", RequestOptions())).context)
            await cluster.wait_until(
                lambda: all(cluster.node(name).rebalancing.is_over() for name in cluster.names), within_s=60
            )
            await cluster.collect(7)
            assert holders(cluster, b"k") == []
            for name in cluster.names:
                await cluster.stop(name)
                await cluster.restart(
                    name, offset_ms=cluster.running["n2" if name == "n1" else "n1"].clock.offset_ms
                )
            assert covers((await cluster.plain("n2").read(BUCKET, b"k", RequestOptions())).context, seen)
            assert await restore(cluster, disks, made_ms) == 1

    run(scenario())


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
def test_restore_brings_back_lost_records_and_those_of_other_clusters(is_own):
    async def scenario():
        async with proving() as cluster:
            assert (await cluster.set("n1", b"k", b"v", w=3)).ok
            disks, made_ms = [disk_of(cluster, "n1")], cluster.running["n1"].clock.wall_ms()
            for name in cluster.names:
                cluster.put(name, b"k", b"")
                if is_own:
                    cluster.node(name).proofs.note_loss()
            await purge_tombstones(cluster)
            assert await restore(cluster, disks, made_ms, None if is_own else "f" * 32) == 0
            assert holders(cluster, b"k") == cluster.names
            assert [instance.node.store.proven for instance in cluster.running.values()] == [0, 0, 0]

    run(scenario())


def lose_the_segment_of_a_purged_delete(*, removal_fails):
    async def scenario():
        async with proving(storage={"compaction_bytes_per_second": 0}) as cluster:
            for key in (b"gone", b"stays"):
                assert (await cluster.set("n1", key, b"v", w=3)).ok
            await cluster.stop("n3")
            disk = cluster.disks["n3"]
            before = set(disk.paths())
            await cluster.restart("n3")
            await call(cluster, "n1", "DEL gone")
            await purge_tombstones(cluster)
            await cluster.stop("n3")
            for path in set(disk.paths()) - before:
                if "/log/" in path:
                    disk.lose(path)
            engine = (await cluster.restart("n3")).engine
            assert engine.in_doubt
            if removal_fails:
                errors = []

                def refuse(digests):
                    errors.append(StorageFull("the disk is full"))
                    raise errors[-1]

                engine.remove_many = refuse
                await cluster.wait_until(lambda: errors, within_s=600)
                assert engine.in_doubt
                del engine.remove_many
                await cluster.wait_until(lambda: not engine.in_doubt, within_s=600)
            await purge_tombstones(cluster)
            assert (holders(cluster, b"gone"), holders(cluster, b"stays")) == ([], cluster.names)

    run(scenario())


def test_a_lost_segment_brings_no_deleted_value_back():
    lose_the_segment_of_a_purged_delete(removal_fails=False)


def test_lost_segment_stays_unverified_until_its_deleted_values_are_removed():
    lose_the_segment_of_a_purged_delete(removal_fails=True)


def test_session_does_not_mistake_a_purged_tombstone_for_a_stale_read():
    async def scenario():
        async with proving() as cluster:
            await call(cluster, "n1", "SET k 1")
            await call(cluster, "n1", "DEL k")
            seen = seen_by((await cluster.plain("n1").read(BUCKET, b"k", RequestOptions())).context)
            await purge_tombstones(cluster)
            context = (await cluster.plain("n2").read(BUCKET, b"k", RequestOptions())).context
            assert seen.entries
            assert not seen_by(context).entries
            assert covers(context, seen)

    run(scenario())


def test_purge_cutoff_in_a_context_hides_no_old_value_from_a_write():
    async def scenario():
        async with proving() as cluster:
            await call(cluster, "n1", "HSET h a 1")
            await purge_tombstones(cluster)
            record = await cluster.read("n1", b"h")
            context = cluster.node("n1").contexts.encode(record)
            assert seen_by(context).cleared_at
            assert (await call(cluster, "n1", f"SADIK.PUT h {context.decode()} v")).startswith(b"-WRONGTYPE")

    run(scenario())


def test_a_clock_that_goes_back_suspends_the_proof():
    async def scenario():
        async with proving() as cluster:
            await purge_tombstones(cluster)
            cluster.running["n2"].clock.offset_ms -= HOUR_MS
            await cluster.pass_s(3)
            now = cluster.running["n2"].clock.wall_ms() << 16
            assert max(instance.node.store.proven for instance in cluster.running.values()) < now

    run(scenario())
