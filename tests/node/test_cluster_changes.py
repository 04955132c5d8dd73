"""Changes of the layout, a bucket's N and the purge horizon, while data, hints and tombstones exist."""

from __future__ import annotations

from contextlib import suppress

import pytest

from sadik.errors import InvalidRequest
from sadik.node.buckets.registry import BucketProperties
from tests.node.cluster import GET, SET, Cluster, run

KEY, TEST_BUCKET = b"k", b"one"
HOUR_MS = 3_600_000


def test_live_keys_after_flushed_values_survive_a_layout_change() -> None:
    """Large values from before a FLUSHDB, not yet compacted, precede the live ones. They filled a page of one
    megabyte, so the partition was mistaken for empty."""

    async def scenario() -> None:
        async with Cluster(6, engine="log", partitions=1) as cluster:
            old = cluster.preference(b"k")[:3]
            client = cluster.connect(old[0])
            big = [b"big-%d" % number for number in range(2)]
            for key in big:
                assert await client.call(b"SET", key, bytes(600_000)) == b"+OK\r\n"
            assert await client.call(b"FLUSHDB") == b"+OK\r\n"
            # Keys that follow the large values in digest order.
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


def test_hints_go_to_the_current_replicas_of_their_keys() -> None:
    """The node with the hints was down when the layout moved a partition that was empty on all other nodes.
    The hints' owner is still in the layout, but is no longer a replica of these keys."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=64) as cluster:
            cluster.node("n1").buckets.set_properties(TEST_BUCKET, BucketProperties(n=1))
            await cluster.pass_s(1)
            owned = [
                key
                for key in (b"%d" % n for n in range(400))
                if cluster.preference(key, TEST_BUCKET)[0] == "n2"
            ]
            hint_holder = next(
                fallback for key in owned if (fallback := cluster.preference(key, TEST_BUCKET)[1]) != "n1"
            )
            keys = [key for key in owned if cluster.preference(key, TEST_BUCKET)[1] == hint_holder]
            await cluster.kill("n2")
            replies = await cluster.answer(
                cluster.submit("n1", [(SET, key, b"v") for key in keys], bucket=TEST_BUCKET)
            )
            assert all(reply.ok for reply in replies)
            cluster.crash(hint_holder)
            await cluster.restart("n2")
            operator = cluster.node("n1").administration
            # Find a weight that moves some of these keys, but nothing that only the hint holder may have.
            for capacity in range(95, 5, -5):
                plan = await operator.stage({"action": "weight", "node": "n2", "capacity": capacity})
                after = cluster.node("n1").members.plan().after
                firsts = {after.names[after.order[_partition(cluster, key), 0]] for key in keys}
                if firsts != {"n2"} and not plan["refusal"]:
                    break
            with suppress(InvalidRequest):
                await operator.commit(plan["version"], force=False)
            await cluster.restart(hint_holder)
            await cluster.wait_until(cluster.no_hints, within_s=60)
            replies = await cluster.answer(
                cluster.submit("n1", [(GET, key, b"") for key in keys], bucket=TEST_BUCKET)
            )
            assert [reply.value for reply in replies] == [b"v"] * len(keys)

    run(scenario())


def _partition(cluster: Cluster, key: bytes) -> int:
    return cluster.node("n1").members.view.partition_of(cluster.digest(key, TEST_BUCKET))


def test_key_deleted_after_lowering_n_is_not_resurrected_by_a_former_replica() -> None:
    """All nodes stay up until the tombstone is purged. Then one is stopped."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", limits={"horizon_ms": 6 * HOUR_MS}) as cluster:
            first, second = cluster.preference(KEY, TEST_BUCKET)[:2]
            assert (await cluster.set(first, KEY, b"deleted", w=3, bucket=TEST_BUCKET)).ok
            await cluster.node(first).bucket_changes.set_properties(TEST_BUCKET, BucketProperties(n=2))
            await cluster.pass_s(1)
            assert cluster.is_settled()
            assert {cluster.node(name).buckets.properties(TEST_BUCKET).n for name in cluster.names} == {2}
            assert (
                await cluster.update(first, KEY, lambda record: record.delete(), bucket=TEST_BUCKET) is None
            )
            await cluster.pass_s(1)
            await cluster.repair()
            assert (await cluster.get(first, KEY, bucket=TEST_BUCKET)).value is None
            for hours in (7, 8):
                await cluster.collect(hours)
            await cluster.kill(second)
            assert (await cluster.get(first, KEY, bucket=TEST_BUCKET)).value is None
            await cluster.pass_s(1)
            assert cluster.values(first, KEY, TEST_BUCKET) == []

    run(scenario())


def test_acknowledged_write_survives_lowering_n() -> None:
    """The remaining replica had missed the write, and anti-entropy no longer includes the other two."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", peers={"hint_age_ms": 1000}) as cluster:
            first, second = cluster.preference(KEY, TEST_BUCKET)[:2]
            await cluster.isolate(first)
            assert (await cluster.set(second, KEY, b"v", bucket=TEST_BUCKET)).ok
            await cluster.pass_s(130)
            await cluster.heal()
            await cluster.node(second).bucket_changes.set_properties(TEST_BUCKET, BucketProperties(n=1))
            await cluster.wait_until(cluster.is_settled, within_s=60)
            assert {cluster.node(name).buckets.properties(TEST_BUCKET).n for name in cluster.names} == {1}
            await cluster.repair()
            assert (await cluster.get(second, KEY, bucket=TEST_BUCKET)).value == b"v"

    run(scenario())


def test_a_delete_reaches_a_node_that_cannot_take_its_hints() -> None:
    """n3 was isolated for a long time, and its disk is full when it returns. A tombstone still fits there.
    Anti-entropy runs every few seconds, but skips a node with pending hints."""

    async def scenario() -> None:
        limits = {"horizon_ms": 6 * HOUR_MS}
        async with Cluster(3, engine="log", limits=limits, exchange_interval_ms=5000) as cluster:
            await cluster.delete_behind("n3", KEY)
            await cluster.collect(7)
            disk = cluster.disks["n3"]
            disk.capacity_bytes = 100 << 20
            disk.open("/filler", create=True).write_at(bytes(disk.unused_bytes() - 2000), 0)
            await cluster.heal()
            # Their clocks have jumped by hours, so each coordinates again only once it has heard the others'
            # clocks.
            healths = [cluster.node(name).health for name in ("n1", "n2")]
            await cluster.wait_until(lambda: all(health.write_error is None for health in healths))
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
def test_node_that_was_removed_while_isolated_stops(is_replaced: bool) -> None:
    """Gossip does not tell it, and with W=1 it would acknowledge writes that no other node accepts."""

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
