"""The bugs that history found in stores of this kind, told to whole nodes.

Each ends with all replicas equal, every acknowledged value there or knowingly replaced, and no dot that two
values share.
"""

from __future__ import annotations

import asyncio
import errno
import random
from dataclasses import replace

import pytest

from sadik.errors import WrongFormat
from sadik.ids import NodeId
from sadik.kernels import versions
from sadik.node.data.records import Record
from sadik.node.quorums.options import RequestOptions
from sadik.settings import Address
from sadik.sim.runtime.files import Fault, SimFiles
from sadik.sim.runtime.outside import EPOCH_MS
from tests.api.resp_node import OK
from tests.node.cluster import SET, Cluster, Ledger, dots, run

KEY = b"k"
HOUR_MS = 3_600_000


def spoil(disk: SimFiles, text: bytes, directory: str = "log") -> None:
    """Turn a bit of every copy of ``text`` on the medium."""
    found = 0
    for path in disk.paths():
        if f"/{directory}/" in path and path.endswith(".segment"):
            at = disk.content(path).find(text)
            while at >= 0:
                disk.flip(path, at)
                found += 1
                at = disk.content(path).find(text, at + 1)
    assert found, f"{text!r} is nowhere"


async def loses(cluster: Cluster, name: str, how: str, last: bytes) -> None:
    """Let a node lose what it has of a key whose last value is ``last``."""
    match how:
        case "rot":
            spoil(cluster.lives[name].disk, last)
        case "wiped disk":
            cluster.crash(name)
            await cluster.restart(name, files=SimFiles())
        case "power cut":
            disk = cluster.crash(name)
            disk.power_cut(random.Random(1), keep="none")
            await cluster.restart(name, files=disk)


@pytest.mark.parametrize("how", ["rot", "wiped disk", "power cut"])
def test_z1_a_node_that_lost_its_clock_mints_no_dot_a_second_time(how: str) -> None:
    """riak_kv#679. A writes k three times and loses its copy; its next write is dropped by the replicas as
    known already, and read repair erases it at A. Here it is another actor after every loss.
    """

    async def scenario() -> None:
        # Each write gets into a segment of its own before it is lost: an interval without a sync.
        async with Cluster(3, engine="log", storage={"sync_interval_ms": 3_600_000}) as cluster:
            ledger = Ledger()
            client = cluster.connect("n1")
            for number in range(3):
                assert await client.call(b"SET", KEY, b"number %d" % number) == OK
            await cluster.wait_until(cluster.equal)
            ledger.look(cluster)
            await loses(cluster, "n1", how, b"number 2")
            assert await cluster.connect("n1").call(b"SET", KEY, b"after the loss") == OK
            ledger.look(cluster)
            await cluster.settle()
            ledger.look(cluster)
            for name in cluster.names:
                assert cluster.values(name, KEY)[0] == b"after the loss"
                assert set(cluster.values(name, KEY)) <= {b"after the loss", b"number 2"}
            for name in cluster.names:
                assert (await cluster.get(name, KEY, r=3)).value == b"after the loss"

    run(scenario())


@pytest.mark.parametrize("how", ["rot", "wiped disk"])
def test_z2_what_a_fallback_restores_does_not_bring_an_old_clock_back(how: str) -> None:
    """kv679_fb. A's first write is on fallbacks, its next two on the other primaries; A loses the key, a read
    restores the first write from the fallbacks, and A mints its second dot once more.
    """

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            ledger = Ledger()
            a, b, c, d, e = cluster.preference(KEY)
            await cluster.isolate(b)
            cluster.cut(c)
            await cluster.wait_until(lambda: not cluster.sees(a, c) and not cluster.sees(a, b))
            assert (await cluster.set(a, KEY, b"first", w=3)).ok
            ledger.look(cluster)
            assert cluster.kept(d, KEY)
            assert cluster.kept(e, KEY)
            for name in (d, e):
                cluster.cut(name)
            cluster.network.heal()
            for name in (d, e):
                cluster.cut(name)
            await cluster.wait_until(
                lambda: (
                    cluster.sees(a, b)
                    and cluster.sees(a, c)
                    and not cluster.sees(a, d)
                    and not cluster.sees(a, e)
                )
            )
            for value in (b"second", b"third"):
                assert (await cluster.set(a, KEY, value, w=3)).ok
            ledger.look(cluster)
            # A loses it, and sees only the fallbacks.
            if how == "rot":
                spoil(cluster.lives[a].disk, b"third")
            else:
                cluster.crash(a)
            cluster.network.heal()
            for name in (b, c):
                cluster.cut(name)
            if how == "wiped disk":
                await cluster.restart(a, files=SimFiles(), agreed=False)
            await cluster.wait_until(
                lambda: (
                    cluster.sees(a, d)
                    and cluster.sees(a, e)
                    and not cluster.sees(a, b)
                    and not cluster.sees(a, c)
                )
            )
            record = await cluster.read(a, KEY)
            if not isinstance(record, Exception):
                assert record.payload in (b"first", b"")
            error = await cluster.update(a, KEY, lambda record: record.put(b"fourth"))
            assert error is None
            ledger.look(cluster)
            await cluster.settle()
            ledger.look(cluster)
            for name in (a, b, c):
                assert cluster.values(name, KEY) == [b"fourth", b"third"]

    run(scenario())


def test_z3_a_merge_that_meets_a_read_error_does_not_take_it_for_nothing() -> None:
    """kv679_fb2. Even with an actor a run: a replicated write finds the local record unreadable, is stored as
    if nothing had been there, and the next local write claims to have seen what was lost.
    """

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            ledger = Ledger()
            a, b, _ = cluster.preference(KEY)
            await cluster.isolate(a)
            # On B and C alone.
            assert (await cluster.set(b, KEY, b"acknowledged")).ok
            ledger.look(cluster)
            spoil(cluster.lives[b].disk, b"acknowledged")
            before = cluster.node(b).store.actor
            # A's write reaches B alone: a merge, not a write of B's own.
            assert (await cluster.set(a, KEY, b"from a", w=1)).ok
            (item,) = [
                (digest, _name(cluster, KEY), stored)
                for digest, stored in cluster.local_replica(a).items()
                if digest == cluster.digest(KEY)
            ]
            cluster.node(b).store.merge_items([item])
            assert cluster.node(b).store.actor != before
            # The next write at B does not replace what B has not seen.
            assert (await cluster.set(b, KEY, b"from b")).ok
            assert cluster.node(b).store.actor in {actor for actor, _ in dots(cluster.holds(b, KEY))}
            await cluster.settle()
            ledger.look(cluster)
            for name in cluster.names:
                found = cluster.values(name, KEY)
                assert found[0] == b"from b"
                assert b"acknowledged" in found

    run(scenario())


def _name(cluster: Cluster, key: bytes) -> bytes:
    return cluster.node("n1").store.records([(cluster.node("n1").buckets.get(b"0"), key)])[b"0", key].name


def test_z4_a_tombstone_that_a_fallback_hands_over_late_leaves_the_new_value_alone() -> None:
    """The doomstone. A delete is kept for a primary that is down; the key is written anew, and then the
    tombstone comes. It has a dot of its own and hides what it has seen, nothing else.
    """

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            ledger = Ledger()
            first, _, third, fallback_node, _ = cluster.preference(KEY)
            assert (await cluster.set(first, KEY, b"created", w=3)).ok
            await cluster.kill(third)
            assert await cluster.update(first, KEY, lambda record: record.delete()) is None
            await cluster.wait_until(lambda: bool(cluster.kept(fallback_node, KEY)))
            tombstone = cluster.kept(fallback_node, KEY)
            assert versions.is_dead(tombstone)
            # The stand-in is away while the key is written anew, and hands over when it is back.
            await cluster.isolate(fallback_node, *[name for name in cluster.lives if name != fallback_node])
            assert (await cluster.set(first, KEY, b"new")).ok
            await cluster.restart(third, agreed=False)
            await cluster.wait_until(lambda: cluster.sees(first, third))
            assert (await cluster.set(first, KEY, b"newer", w=3)).ok
            ledger.look(cluster)
            await cluster.settle()
            ledger.look(cluster)
            for name in cluster.preference(KEY)[:3]:
                assert cluster.values(name, KEY) == [b"newer"]
            assert (await cluster.get(third, KEY, r=3)).value == b"newer"

    run(scenario())


def test_z4_a_tombstone_is_not_handed_over_once_its_delete_may_be_forgotten() -> None:
    """The second doomstone. What a fallback still keeps of the delete is older than a hint may be, and goes;
    and a copy of it that comes all the same hides nothing new.
    """

    async def scenario() -> None:
        limits = {"horizon_ms": 6 * HOUR_MS}
        async with Cluster(5, engine="log", limits=limits) as cluster:
            first, second, third, fallback_node, _ = cluster.preference(KEY)
            assert (await cluster.set(first, KEY, b"created", w=3)).ok
            await cluster.kill(third)
            assert await cluster.update(first, KEY, lambda record: record.delete()) is None
            await cluster.wait_until(lambda: bool(cluster.kept(fallback_node, KEY)))
            tombstone = cluster.kept(fallback_node, KEY)
            await cluster.wait_until(lambda: bool(cluster.holds(second, KEY)))
            for life in cluster.lives.values():
                life.clock.offset_ms = 7 * HOUR_MS
            for name in (first, second):
                node = cluster.node(name)
                await cluster.wait_until(lambda node=node: not node.collect(), within_s=200)
                assert cluster.holds(name, KEY), "not reaped while a primary has not heard of it"
            hints = cluster.node(fallback_node).hints
            await cluster.wait_until(lambda: hints.statistics().expired == 1, within_s=120)
            assert (await cluster.set(first, KEY, b"new")).ok
            # The primary was away for longer than deletes are remembered: its old data may not come back.
            with pytest.raises(WrongFormat, match="away"):
                await cluster.restart(third, offset_ms=7 * HOUR_MS)
            await cluster.restart(third, files=SimFiles(), offset_ms=7 * HOUR_MS)
            await cluster.settle()
            assert hints.statistics().expired == 1
            for name in (first, second, third):
                assert cluster.values(name, KEY) == [b"new"]
            cluster.node(third).store.merge_items([(cluster.digest(KEY), _name(cluster, KEY), tombstone)])
            await cluster.settle()
            for name in (first, second, third):
                assert cluster.values(name, KEY) == [b"new"]
                assert (await cluster.get(name, KEY, r=3)).value == b"new"

    run(scenario())


def test_a_delete_is_remembered_until_who_was_cut_off_has_heard_of_it() -> None:
    """Cause: deletes were forgotten by their age alone, and a node that was cut off for longer, but ran on,
    brought the deleted value back to all replicas.
    """

    async def scenario() -> None:
        async with Cluster(3, engine="log", limits={"horizon_ms": 6 * HOUR_MS}) as cluster:
            # Until all nodes have said that they hold nothing but what is theirs.
            await cluster.wait_until(
                lambda: all(life.node.rebalancing.is_over() for life in cluster.lives.values())
            )
            await cluster.delete_behind("n3", KEY)
            await cluster.collect(7)
            await cluster.heal()
            await cluster.settle()
            for name in cluster.names:
                assert cluster.values(name, KEY) == []
            await cluster.collect(7.4)
            assert all(cluster.holds(name, KEY) for name in cluster.names)
            await cluster.collect(8)
            assert not any(cluster.holds(name, KEY) for name in cluster.names)

    run(scenario())


@pytest.mark.parametrize("how", ["delete", "replace"])
def test_an_old_value_that_goes_now_is_gone_everywhere(how: str) -> None:
    """Cause: what a write replaced was forgotten by the age of the value, not of the write. A value of more
    than ten days that another node, or a later run, deleted stayed on all other replicas, and came back.
    """

    async def scenario() -> None:
        async with Cluster(3, engine="log", limits={"horizon_ms": 6 * HOUR_MS}) as cluster:
            assert (await cluster.set("n1", KEY, b"old", w=3)).ok
            for hours in (7, 8):
                await cluster.collect(hours)

            def change(record: Record) -> None:
                if how == "delete":
                    record.delete()
                else:
                    record.put(b"new")

            cluster.cut("n3")
            await cluster.wait_until(lambda: not cluster.sees("n2", "n3"))
            assert await cluster.update("n2", KEY, change) is None
            await cluster.collect(8.1)
            await cluster.heal()
            await cluster.settle()
            left = [b"new"] if how == "replace" else []
            assert {name: cluster.values(name, KEY) for name in cluster.names} == dict.fromkeys(
                cluster.names, left
            )

    run(scenario())


def test_a_run_before_the_clock_was_set_does_not_count_as_a_long_absence() -> None:
    """A machine may start its nodes before it knows the time. The next start would be refused, and the
    operator told to move the data away.
    """

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await cluster.stop("n3")
            await cluster.restart("n3", offset_ms=1000 - EPOCH_MS, agreed=False)
            await cluster.pass_s(2)
            await cluster.stop("n3")
            await cluster.restart("n3")
            await cluster.stop("n3")
            with pytest.raises(WrongFormat, match="away for 241 hours"):
                await cluster.restart("n3", offset_ms=241 * HOUR_MS)

    run(scenario())


def test_z5_a_restored_backup_mints_under_another_actor_and_is_brought_up_to_date() -> None:
    """kv679_uid. A copy of a data directory knows less than the node has written since: with the same actor
    it would mint the same dots for other values.
    """

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            ledger = Ledger()
            assert (await cluster.set("n3", KEY, b"before the backup", w=3)).ok
            backup = cluster.lives["n3"].disk.fork()
            for number in range(3):
                assert (await cluster.set("n3", KEY, b"number %d" % number)).ok
            await cluster.wait_until(cluster.equal)
            ledger.look(cluster)
            actor = cluster.node("n3").store.actor
            cluster.crash("n3")
            node = await cluster.restart("n3", files=backup)
            assert node.store.actor != actor
            assert cluster.values("n3", KEY) == [b"before the backup"]
            assert (await cluster.set("n3", KEY, b"after", w=1)).ok
            ledger.look(cluster)
            await cluster.settle()
            ledger.look(cluster)
            for name in cluster.names:
                assert set(cluster.values(name, KEY)) == {b"number 2", b"after"}

    run(scenario())


def test_z5_a_cloned_directory_is_refused_beside_the_node_that_it_was_copied_from() -> None:
    """Two processes of one id would answer for each other: the cluster keeps the one that it has, and the
    other one is alone and serves nobody.
    """

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            assert (await cluster.set("n3", KEY, b"v", w=3)).ok
            cluster.names.append("clone")
            cluster.configs["clone"] = replace(cluster.configs["n3"], peer=Address("127.0.0.1", 7100))
            original = cluster.node("n3")
            clone = await cluster.open("clone", files=original_disk(cluster).fork())
            await cluster.pass_s(3.0)
            for name in ("n1", "n2"):
                assert cluster.node(name).members._links[NodeId("n3")].actor == original.store.actor
            assert not any(clone.transport.is_up(NodeId(name)) for name in ("n1", "n2"))
            assert (await cluster.set("clone", KEY, b"w")).refused
            assert (await cluster.get("clone", KEY)).refused
            assert not original.members.fault
            assert (await cluster.set("n3", KEY, b"x", w=3)).ok
            await cluster.stop("clone")
            cluster.names.remove("clone")

    run(scenario())


def original_disk(cluster: Cluster) -> SimFiles:
    return cluster.lives["n3"].disk


def test_after_a_failed_sync_a_node_refuses_and_its_next_run_is_another_actor() -> None:
    """What the disk has of before is not known any more: nothing more is acknowledged there, the others go
    on, and the reopened directory mints as somebody else (S6).
    """

    async def scenario() -> None:
        async with Cluster(3, engine="log", storage={"sync": "always"}) as cluster:
            ledger = Ledger()
            assert (await cluster.set("n1", KEY, b"before", w=3)).ok
            actor = cluster.node("n1").store.actor
            cluster.lives["n1"].disk.inject(Fault("sync", errno.EIO, path="*/log/*", loses=True))
            reply = await cluster.set("n1", KEY, b"unknown", w=3)
            assert reply.unknown
            ledger.look(cluster)
            assert not (await cluster.set("n1", KEY, b"refused")).ok
            assert (await cluster.set("n2", KEY, b"elsewhere")).ok
            cluster.lives["n1"].disk.clear_faults()
            disk = cluster.crash("n1")
            disk.power_cut(random.Random(2), keep="none")
            node = await cluster.restart("n1", files=disk)
            assert node.store.actor != actor
            assert (await cluster.set("n1", KEY, b"after")).ok
            await cluster.settle()
            ledger.look(cluster)
            assert cluster.values("n1", KEY)[0] == b"after"

    run(scenario())


def test_writes_of_one_node_through_all_its_runs_never_share_a_dot() -> None:
    """Clock back, lost tail, wiped disk: none of them is a way to the same actor and stamp again (M3, D1)."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            ledger = Ledger()
            rng = random.Random(5)
            for number in range(12):
                assert (await cluster.set("n1", KEY, b"%d" % number)).ok
                ledger.look(cluster)
                disk = cluster.crash("n1")
                if number % 3 == 0:
                    disk.power_cut(rng)
                files = SimFiles() if number % 5 == 4 else disk
                await cluster.restart("n1", files=files, offset_ms=-100 * (number % 4))
                await asyncio.sleep(0)
            await cluster.settle()
            ledger.look(cluster)
            assert (await cluster.get("n2", KEY, r=3)).value is not None

    run(scenario())


def test_an_acknowledged_write_outlives_the_loss_of_its_coordinator_for_ever() -> None:
    """W=2 of three: one disk may burn, any one."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            keys = [b"key-%d" % number for number in range(100)]
            replies = await cluster.answer(cluster.submit("n1", [(SET, key, key) for key in keys]))
            assert all(reply.ok for reply in replies)
            cluster.crash("n1")
            await cluster.restart("n1", files=SimFiles())
            for key in keys:
                record = await cluster.read("n1", key, options=RequestOptions(r=2))
                assert not isinstance(record, Exception)
                assert record.payload == key
            await cluster.settle()
            assert len(cluster.local_replica("n1")) == len(keys)

    run(scenario())
