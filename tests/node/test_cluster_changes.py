"""What changes while data, hints and deletes are there: layouts, a bucket's N, the horizon."""

from __future__ import annotations

from contextlib import suppress

import pytest

from sadik.errors import InvalidRequest
from sadik.node.buckets.registry import BucketProperties
from tests.node.cluster import GET, SET, Cluster, cluster, run

KEY, ONE = b"k", b"one"
HOUR_MS = 3_600_000


def test_partitions_with_data_behind_flushed_values_are_not_moved() -> None:
    """Big values of before a FLUSHDB, which compaction has not dropped yet, stand before the living ones: a
    page of a megabyte ends with them, and the partition passed for empty.
    """

    async def story() -> None:
        async with cluster(6, engine="log", partitions=1) as one:
            old = one.preference(b"k")[:3]
            client = one.connect(old[0])
            big = [b"big-%d" % number for number in range(2)]
            for key in big:
                assert await client.call(b"SET", key, bytes(600_000)) == b"+OK\r\n"
            assert await client.call(b"FLUSHDB") == b"+OK\r\n"
            # Behind them in the order of digests.
            last = max(one.digest(key) for key in big)
            keys = [key for key in (b"new-%d" % number for number in range(100)) if one.digest(key) > last]
            replies = await one.answer(one.submit(old[0], [(SET, key, b"v") for key in keys]))
            assert all(reply.ok for reply in replies)
            await one.pass_s(0.2)
            operator = one.node(one.preference(b"k")[3]).administration
            for name in old:
                plan = await operator.stage({"action": "leave", "node": name})
            with suppress(InvalidRequest):
                await operator.commit(plan["version"], force=False)
            await one.pass_s(1)
            replies = await one.answer(one.submit(one.names[0], [(GET, key, b"") for key in keys]))
            assert [reply.value for reply in replies] == [b"v"] * len(keys)

    run(story())


def test_hints_go_to_who_holds_their_keys_now() -> None:
    """Their keeper was down when the layout moved a partition that was empty on all others: the owner is
    still in the layout, and no replica of these keys any more.
    """

    async def story() -> None:
        async with cluster(5, engine="log", partitions=64) as one:
            one.node("n1").buckets.set_properties(ONE, BucketProperties(n=1))
            await one.pass_s(1)
            owned = [key for key in (b"%d" % n for n in range(400)) if one.preference(key, ONE)[0] == "n2"]
            keeper = next(it for key in owned if (it := one.preference(key, ONE)[1]) != "n1")
            keys = [key for key in owned if one.preference(key, ONE)[1] == keeper]
            await one.kill("n2")
            replies = await one.answer(one.submit("n1", [(SET, key, b"v") for key in keys], bucket=ONE))
            assert all(reply.ok for reply in replies)
            one.crash(keeper)
            await one.restart("n2")
            operator = one.node("n1").administration
            # One that moves some of these, and nothing that only the keeper may have.
            for capacity in range(95, 5, -5):
                plan = await operator.stage({"action": "weight", "node": "n2", "capacity": capacity})
                after = one.node("n1").members.plan().after
                firsts = {after.names[after.order[_partition(one, key), 0]] for key in keys}
                if firsts != {"n2"} and not plan["refusal"]:
                    break
            with suppress(InvalidRequest):
                await operator.commit(plan["version"], force=False)
            await one.restart(keeper)
            await one.wait_until(one.no_hints, within_s=60)
            replies = await one.answer(one.submit("n1", [(GET, key, b"") for key in keys], bucket=ONE))
            assert [reply.value for reply in replies] == [b"v"] * len(keys)

    run(story())


def _partition(one: Cluster, key: bytes) -> int:
    return one.node("n1").members.view.partition_of(one.digest(key, ONE))


def test_what_is_deleted_after_n_was_lowered_does_not_come_back_from_a_former_replica() -> None:
    """All nodes are up all the time until the delete is forgotten; then one is restarted."""

    async def story() -> None:
        async with cluster(3, engine="log", limits={"horizon_ms": 6 * HOUR_MS}) as one:
            first, second = one.preference(KEY, ONE)[:2]
            assert (await one.set(first, KEY, b"deleted", w=3, bucket=ONE)).ok
            with suppress(InvalidRequest):
                await one.node(first).bucket_changes.set_properties(ONE, BucketProperties(n=2))
            await one.pass_s(1)
            assert await one.update(first, KEY, lambda record: record.delete(), bucket=ONE) is None
            await one.pass_s(1)
            await one.repair()
            assert (await one.get(first, KEY, bucket=ONE)).value is None
            for hours in (7, 8):
                await one.collect(hours)
            await one.kill(second)
            assert (await one.get(first, KEY, bucket=ONE)).value is None
            await one.pass_s(1)
            assert one.values(first, KEY, ONE) == []

    run(story())


def test_what_w_replicas_have_is_there_after_n_was_lowered() -> None:
    """The replica that is left had missed it: nobody compares with the others any more."""

    async def story() -> None:
        async with cluster(3, engine="log", peers={"hint_age_ms": 1000}) as one:
            first, second = one.preference(KEY, ONE)[:2]
            await one.isolate(first)
            assert (await one.set(second, KEY, b"v", bucket=ONE)).ok
            await one.pass_s(130)
            await one.heal()
            with suppress(InvalidRequest):
                await one.node(second).bucket_changes.set_properties(ONE, BucketProperties(n=1))
            await one.pass_s(1)
            await one.repair()
            assert (await one.get(second, KEY, bucket=ONE)).value == b"v"

    run(story())


def test_a_delete_reaches_a_node_that_cannot_take_its_hints() -> None:
    """n3 was cut off for long, and its disk is full when it is back. A delete finds room there, and the timer
    compares every few seconds: but not with a node that hints wait for.
    """

    async def story() -> None:
        limits = {"horizon_ms": 6 * HOUR_MS}
        async with cluster(3, engine="log", limits=limits, exchange_interval_ms=5000) as one:
            await one.delete_behind("n3", KEY)
            await one.collect(7)
            disk = one.disks["n3"]
            disk.capacity_bytes = 100 << 20
            disk.open("/filler", create=True).write_at(bytes(disk.unused_bytes() - 2000), 0)
            await one.heal()
            # Their clocks have jumped by hours: each coordinates again once it has heard the others'.
            healthy = [one.node(name).health for name in ("n1", "n2")]
            await one.wait_until(lambda: all(each.write_error is None for each in healthy))
            for name in ("n1", "n2"):
                assert (await one.set(name, b"new-" + name.encode(), bytes(5000))).ok
            await one.pass_s(60)
            await one.collect(7.1)
            await one.collect(7.7)
            disk.capacity_bytes <<= 4
            await one.wait_until(one.no_hints, within_s=120)
            await one.repair()
            assert not any(one.values(name, KEY) for name in one.names)

    run(story())


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_node_that_was_removed_while_it_was_away_stops(is_replaced: bool) -> None:
    """It hears of that by no gossip, and with W=1 it would acknowledge writes that nobody takes."""

    async def story() -> None:
        async with cluster(4, engine="log", spares=1) as one:
            await one.isolate("n3")
            operator = one.node("n1").administration
            change = {"action": "replace", "node": "n3", "with": "n4"}
            plan = await operator.stage(change if is_replaced else {"action": "leave", "node": "n3"})
            await operator.commit(plan["version"], force=False)
            operator.remove("n3")
            faults: list[str] = []
            one.node("n3").members.on_fault.subscribe(faults.append)
            await one.pass_s(1)
            assert faults == []
            one.network.heal()
            await one.wait_until(lambda: bool(faults), "it hears of it", within_s=60)
            assert faults == ["node n3 has left the cluster for good; it may come back on an empty directory"]

    run(story())
