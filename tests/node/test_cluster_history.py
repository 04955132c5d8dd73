"""Known bugs of other Dynamo-style stores, replayed on whole nodes.

Each scenario ends with all replicas equal, every acknowledged value present or causally replaced, and no dot
shared by two values.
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


def corrupt_copies(disk: SimFiles, text: bytes, directory: str = "log") -> None:
    """Flip a bit in every copy of ``text`` on the disk."""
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
    """Make a node lose its copy of a key whose last value is ``last``."""
    match how:
        case "rot":
            corrupt_copies(cluster.running[name].disk, last)
        case "wiped disk":
            cluster.crash(name)
            await cluster.restart(name, files=SimFiles())
        case "power cut":
            disk = cluster.crash(name)
            disk.power_cut(random.Random(1), keep="none")
            await cluster.restart(name, files=disk)


@pytest.mark.parametrize("how", ["rot", "wiped disk", "power cut"])
def test_z1_node_that_lost_its_vector_clock_reuses_no_dot(how: str) -> None:
    """riak_kv#679. A writes k three times and loses its copy. The replicas drop its next write as already
    known, and read repair erases it at A. Sadik uses a new actor after every loss."""

    async def scenario() -> None:
        # The sync interval is so long that no write is synced before it is lost.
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
def test_z2_value_restored_from_a_fallback_brings_no_old_vector_clock_back(how: str) -> None:
    """kv679_fb. A's first write is on fallbacks, and its next two are on the other primaries. A loses the
    key, a read restores the first write from the fallbacks, and A reuses its second dot."""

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
            # A loses the key, and reaches only the fallbacks.
            if how == "rot":
                corrupt_copies(cluster.running[a].disk, b"third")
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


def test_z3_merge_does_not_treat_an_unreadable_record_as_absent() -> None:
    """kv679_fb2, which occurs even with one actor per run. A replicated write finds the local record
    unreadable, and is stored as if it were absent. The next local write then claims to have seen the lost
    value."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            ledger = Ledger()
            a, b, _ = cluster.preference(KEY)
            await cluster.isolate(a)
            # Only B and C get this write.
            assert (await cluster.set(b, KEY, b"acknowledged")).ok
            ledger.look(cluster)
            corrupt_copies(cluster.running[b].disk, b"acknowledged")
            before = cluster.node(b).store.actor
            # A's write reaches only B, as a merge and not as a write that B coordinates.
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


def test_z4_late_handoff_of_a_tombstone_does_not_delete_the_new_value() -> None:
    """The doomstone. A fallback holds a delete for a primary that is down. The key is written again, and then
    the tombstone arrives. It has its own dot, and hides only the values that it has seen."""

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
            # The fallback is isolated while the key is rewritten, and hands off when it is back.
            await cluster.isolate(fallback_node, *[name for name in cluster.running if name != fallback_node])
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


def test_z4_hinted_tombstone_is_not_delivered_once_it_may_have_been_purged() -> None:
    """The second doomstone. The fallback's hint for the delete exceeds the age limit and expires. If a copy
    of the tombstone arrives anyway, it hides no newer value."""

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
            for instance in cluster.running.values():
                instance.clock.offset_ms = 7 * HOUR_MS
            for name in (first, second):
                node = cluster.node(name)
                await cluster.wait_until(lambda node=node: not node.collect(), within_s=200)
                assert cluster.holds(name, KEY), "not reaped while a primary has not heard of it"
            hints = cluster.node(fallback_node).hints
            await cluster.wait_until(lambda: hints.statistics().expired == 1, within_s=120)
            assert (await cluster.set(first, KEY, b"new")).ok
            # The primary was down for longer than tombstones are kept, so it may not return with its old
            # data.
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


def test_tombstone_is_kept_until_the_isolated_node_has_it() -> None:
    """Regression: tombstones were purged by age alone. A node that kept running but was isolated for longer
    resurrected the deleted value on all replicas."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", limits={"horizon_ms": 6 * HOUR_MS}) as cluster:
            # Wait until all nodes have reported that they hold only their own partitions.
            await cluster.wait_until(
                lambda: all(instance.node.rebalancing.is_over() for instance in cluster.running.values())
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
def test_deleting_or_replacing_an_old_value_takes_effect_on_all_replicas(how: str) -> None:
    """Regression: the vector clock entry of a replaced value was pruned by the age of that value, not of the
    write. A value older than ten days that another node or a later run deleted stayed on all other replicas,
    and was resurrected."""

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
            expected = [b"new"] if how == "replace" else []
            assert {name: cluster.values(name, KEY) for name in cluster.names} == dict.fromkeys(
                cluster.names, expected
            )

    run(scenario())


def test_a_run_before_the_clock_was_set_does_not_count_as_a_long_absence() -> None:
    """A machine may start its nodes before its clock is set. The next start would be refused, with the advice
    to move the data away."""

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


def test_z5_restored_backup_uses_a_new_actor_and_is_brought_up_to_date() -> None:
    """kv679_uid. A copy of a data directory lacks the node's later writes. With the same actor, it would
    reuse their dots for other values."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            ledger = Ledger()
            assert (await cluster.set("n3", KEY, b"before the backup", w=3)).ok
            backup = cluster.running["n3"].disk.fork()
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


def test_z5_clone_of_a_running_nodes_directory_is_refused() -> None:
    """Two processes with one node id would answer for each other. The cluster keeps the original, and the
    clone stays isolated and serves no request."""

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
    return cluster.running["n3"].disk


def test_after_a_failed_fsync_a_node_refuses_writes_and_restarts_with_a_new_actor() -> None:
    """It is unknown which earlier writes reached the disk. The node acknowledges no more writes, the other
    nodes keep serving, and the reopened directory gets a new actor (S6)."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", storage={"sync": "always"}) as cluster:
            ledger = Ledger()
            assert (await cluster.set("n1", KEY, b"before", w=3)).ok
            actor = cluster.node("n1").store.actor
            cluster.running["n1"].disk.inject(Fault("sync", errno.EIO, path="*/log/*", loses=True))
            reply = await cluster.set("n1", KEY, b"unknown", w=3)
            assert reply.unknown
            ledger.look(cluster)
            assert not (await cluster.set("n1", KEY, b"refused")).ok
            assert (await cluster.set("n2", KEY, b"elsewhere")).ok
            cluster.running["n1"].disk.clear_faults()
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
    """Neither a clock set back, a lost log tail nor a wiped disk repeats an actor and timestamp (M3, D1)."""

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


def test_acknowledged_write_survives_the_loss_of_its_coordinators_disk() -> None:
    """With W=2 of three, any one disk may be lost."""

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
