"""What changes while data, hints and deletes are there: layouts, a bucket's N, the horizon."""

from __future__ import annotations

from contextlib import suppress

import pytest

from sadik.errors import InvalidRequest
from sadik.node.buckets.registry import BucketProperties
from tests.node.cluster import GET, SET, Cluster, run

KEY, ONE = b"k", b"one"
HOUR_MS = 3_600_000


def test_partitions_with_data_behind_flushed_values_are_not_moved() -> None:
    """Big values of before a FLUSHDB, which compaction has not dropped yet, stand before the living ones: a
    page of a megabyte ends with them, and the partition passed for empty.
    """

    async def scenario() -> None:
        async with Cluster(6, engine="log", partitions=1) as cluster:
            old = cluster.preference(b"k")[:3]
            client = cluster.connect(old[0])
            big = [b"big-%d" % number for number in range(2)]
            for key in big:
                assert await client.call(b"SET", key, bytes(600_000)) == b"+OK\r\n"
            assert await client.call(b"FLUSHDB") == b"+OK\r\n"
            # Behind them in the order of digests.
            last = max(cluster.digest(key) for key in big)
            keys = [
                key for key in (b"new-%d" % number for number in range(100)) if cluster.digest(key) > last
            ]
            replies = await cluster.answer(cluster.submit(old[0], [(SET, key, b"v") for key in keys]))
            assert all(reply.ok for reply in replies)
            await cluster.pass_s(0.2)
            operator = cluster.node(cluster.preference(b"k")[3]).administration
            for name in old:
                plan = await operator.stage({"action": "leave", "node": name})
            with suppress(InvalidRequest):
                await operator.commit(plan["version"], force=False)
            await cluster.pass_s(1)
            replies = await cluster.answer(
                cluster.submit(cluster.names[0], [(GET, key, b"") for key in keys])
            )
            assert [reply.value for reply in replies] == [b"v"] * len(keys)

    run(scenario())


def test_hints_go_to_who_holds_their_keys_now() -> None:
    """Their keeper was down when the layout moved a partition that was empty on all others: the owner is
    still in the layout, and no replica of these keys any more.
    """

    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=64) as cluster:
            cluster.node("n1").buckets.set_properties(ONE, BucketProperties(n=1))
            await cluster.pass_s(1)
            owned = [
                key for key in (b"%d" % n for n in range(400)) if cluster.preference(key, ONE)[0] == "n2"
            ]
            keeper = next(it for key in owned if (it := cluster.preference(key, ONE)[1]) != "n1")
            keys = [key for key in owned if cluster.preference(key, ONE)[1] == keeper]
            await cluster.kill("n2")
            replies = await cluster.answer(
                cluster.submit("n1", [(SET, key, b"v") for key in keys], bucket=ONE)
            )
            assert all(reply.ok for reply in replies)
            cluster.crash(keeper)
            await cluster.restart("n2")
            operator = cluster.node("n1").administration
            # One that moves some of these, and nothing that only the keeper may have.
            for capacity in range(95, 5, -5):
                plan = await operator.stage({"action": "weight", "node": "n2", "capacity": capacity})
                after = cluster.node("n1").members.plan().after
                firsts = {after.names[after.order[_partition(cluster, key), 0]] for key in keys}
                if firsts != {"n2"} and not plan["refusal"]:
                    break
            with suppress(InvalidRequest):
                await operator.commit(plan["version"], force=False)
            await cluster.restart(keeper)
            await cluster.wait_until(cluster.no_hints, within_s=60)
            replies = await cluster.answer(
                cluster.submit("n1", [(GET, key, b"") for key in keys], bucket=ONE)
            )
            assert [reply.value for reply in replies] == [b"v"] * len(keys)

    run(scenario())


def _partition(cluster: Cluster, key: bytes) -> int:
    return cluster.node("n1").members.view.partition_of(cluster.digest(key, ONE))


def test_what_is_deleted_after_n_was_lowered_does_not_come_back_from_a_former_replica() -> None:
    """All nodes are up all the time until the delete is forgotten; then one is restarted."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", limits={"horizon_ms": 6 * HOUR_MS}) as cluster:
            first, second = cluster.preference(KEY, ONE)[:2]
            assert (await cluster.set(first, KEY, b"deleted", w=3, bucket=ONE)).ok
            with suppress(InvalidRequest):
                await cluster.node(first).bucket_changes.set_properties(ONE, BucketProperties(n=2))
            await cluster.pass_s(1)
            assert await cluster.update(first, KEY, lambda record: record.delete(), bucket=ONE) is None
            await cluster.pass_s(1)
            await cluster.repair()
            assert (await cluster.get(first, KEY, bucket=ONE)).value is None
            for hours in (7, 8):
                await cluster.collect(hours)
            await cluster.kill(second)
            assert (await cluster.get(first, KEY, bucket=ONE)).value is None
            await cluster.pass_s(1)
            assert cluster.values(first, KEY, ONE) == []

    run(scenario())


def test_what_w_replicas_have_is_there_after_n_was_lowered() -> None:
    """The replica that is left had missed it: nobody compares with the others any more."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", peers={"hint_age_ms": 1000}) as cluster:
            first, second = cluster.preference(KEY, ONE)[:2]
            await cluster.isolate(first)
            assert (await cluster.set(second, KEY, b"v", bucket=ONE)).ok
            await cluster.pass_s(130)
            await cluster.heal()
            with suppress(InvalidRequest):
                await cluster.node(second).bucket_changes.set_properties(ONE, BucketProperties(n=1))
            await cluster.pass_s(1)
            await cluster.repair()
            assert (await cluster.get(second, KEY, bucket=ONE)).value == b"v"

    run(scenario())


def test_a_delete_reaches_a_node_that_cannot_take_its_hints() -> None:
    """n3 was cut off for long, and its disk is full when it is back. A delete finds room there, and the timer
    compares every few seconds: but not with a node that hints wait for.
    """

    async def scenario() -> None:
        limits = {"horizon_ms": 6 * HOUR_MS}
        async with Cluster(3, engine="log", limits=limits, exchange_interval_ms=5000) as cluster:
            await cluster.delete_behind("n3", KEY)
            await cluster.collect(7)
            disk = cluster.disks["n3"]
            disk.capacity_bytes = 100 << 20
            disk.open("/filler", create=True).write_at(bytes(disk.unused_bytes() - 2000), 0)
            await cluster.heal()
            # Their clocks have jumped by hours: each coordinates again once it has heard the others'.
            healthy = [cluster.node(name).health for name in ("n1", "n2")]
            await cluster.wait_until(lambda: all(each.write_error is None for each in healthy))
            for name in ("n1", "n2"):
                assert (await cluster.set(name, b"new-" + name.encode(), bytes(5000))).ok
            await cluster.pass_s(60)
            await cluster.collect(7.1)
            await cluster.collect(7.7)
            disk.capacity_bytes <<= 4
            await cluster.wait_until(cluster.no_hints, within_s=120)
            await cluster.repair()
            assert not any(cluster.values(name, KEY) for name in cluster.names)

    run(scenario())


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_node_that_was_removed_while_it_was_away_stops(is_replaced: bool) -> None:
    """It hears of that by no gossip, and with W=1 it would acknowledge writes that nobody takes."""

    async def scenario() -> None:
        async with Cluster(4, engine="log", spares=1) as cluster:
            await cluster.isolate("n3")
            operator = cluster.node("n1").administration
            change = {"action": "replace", "node": "n3", "with": "n4"}
            plan = await operator.stage(change if is_replaced else {"action": "leave", "node": "n3"})
            await operator.commit(plan["version"], force=False)
            operator.remove("n3")
            faults: list[str] = []
            cluster.node("n3").members.on_fault.subscribe(faults.append)
            await cluster.pass_s(1)
            assert faults == []
            cluster.network.heal()
            await cluster.wait_until(lambda: bool(faults), "it hears of it", within_s=60)
            assert faults == ["node n3 has left the cluster for good; it may come back on an empty directory"]

    run(scenario())
