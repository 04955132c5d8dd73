"""Regression tests of rare combinations of events, on whole nodes."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import msgspec
import pytest

from sadik.errors import InvalidRequest, LimitReached
from sadik.ids import timestamp_at
from sadik.kernels import versions
from sadik.members.layout_change import LayoutChange
from sadik.members.staging import LayoutState
from sadik.node.buckets.registry import BucketProperties
from sadik.sim.runtime.outside import EPOCH_MS
from tests.members.layouts import A, founded
from tests.node.cluster import GET, SET, Cluster, run

KEY, SINGLE_REPLICA = b"k", b"one"
HOUR_MS = 3_600_000


def test_layout_change_loses_no_write_that_exists_only_in_hints() -> None:
    """The hints' owner is up again, but its disk is full. The writes that it missed exist only in other
    nodes' hints."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            cluster.node("n1").buckets.set_properties(SINGLE_REPLICA, BucketProperties(n=1))
            await cluster.pass_s(1)
            keys = [
                key
                for key in (b"%d" % n for n in range(200))
                if cluster.preference(key, SINGLE_REPLICA)[0] == "n2"
            ]
            disk = cluster.crash("n2")
            await cluster.wait_until(cluster.is_agreed)
            replies = await cluster.answer(
                cluster.submit("n1", [(SET, key, b"v") for key in keys], bucket=SINGLE_REPLICA)
            )
            assert all(reply.ok for reply in replies)
            disk.capacity_bytes = 100 << 20
            disk.open("/filler", create=True).write_at(bytes(disk.unused_bytes() - 600), 0)
            await cluster.restart("n2")
            await cluster.pass_s(5)
            assert not cluster.no_hints()
            operator = cluster.node("n1").administration
            plan = await operator.stage({"action": "weight", "node": "n2", "capacity": 10})
            with suppress(InvalidRequest):
                await operator.commit(plan["version"], force=False)
            disk.capacity_bytes <<= 1
            await cluster.wait_until(cluster.no_hints, within_s=120)
            replies = await cluster.answer(
                cluster.submit("n1", [(GET, key, b"") for key in keys], bucket=SINGLE_REPLICA)
            )
            assert [reply.value for reply in replies] == [b"v"] * len(keys)

    run(scenario())


def test_hinted_sibling_does_not_expire_with_the_older_sibling() -> None:
    """It was acknowledged seconds ago as the sibling of an older value, and only fallbacks have it."""

    async def scenario() -> None:
        async with Cluster(5, peers={"hint_age_ms": 60_000}, engine="log") as cluster:
            order = cluster.preference(KEY)
            for name in order[:3]:
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            assert (await cluster.set(order[3], KEY, b"first")).ok
            await cluster.pass_s(50)
            # As HTTP does for a PUT without a context.
            assert (
                await cluster.update(order[3], KEY, lambda record: record.put(b"second", covers=())) is None
            )
            await cluster.pass_s(15)
            for name in order[:3]:
                await cluster.restart(name, agreed=False)
            await cluster.settle()
            for name in order[:3]:
                assert b"second" in cluster.values(name, KEY)

    run(scenario())


@pytest.mark.parametrize("exchange_interval_ms", [2 * HOUR_MS, 0])
def test_tombstone_is_kept_until_anti_entropy_has_reached_the_isolated_node(
    exchange_interval_ms: int,
) -> None:
    """Anti-entropy runs every two hours, or manually. Half an hour after the network partition, n3 still
    lacks the delete."""

    async def scenario() -> None:
        limits = {"horizon_ms": 6 * HOUR_MS}
        async with Cluster(
            3, engine="log", limits=limits, exchange_interval_ms=exchange_interval_ms
        ) as cluster:
            await cluster.delete_behind("n3", KEY)
            await cluster.collect(7)
            await cluster.heal()
            await cluster.wait_until(cluster.no_hints, within_s=60)
            await cluster.collect(7.1)
            await cluster.collect(7.7)
            # The next exchange, or the operator's `sadik repair`, that evening.
            await cluster.repair()
            assert not any(cluster.values(name, KEY) for name in cluster.names)

    run(scenario())


def test_delete_removes_all_siblings_of_a_key_that_64_actors_have_written() -> None:
    """All replicas are up to date, and the client has seen both values: neither may come back."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            first = timestamp_at(EPOCH_MS - HOUR_MS)
            version_set = versions.encode(
                [(actor, first + actor) for actor in range(1, 65)],
                [
                    versions.Value(1, first + 1, 0, 0, -1, b"", b"old"),
                    versions.Value(64, first + 64, 0, 0, -1, b"", b"new"),
                ],
            )
            for name in cluster.names:
                cluster.put(name, KEY, version_set)
            assert await cluster.update("n1", KEY, lambda record: record.delete()) is None
            await cluster.pass_s(1)
            assert not any(cluster.values(name, KEY) for name in cluster.names)

    run(scenario())


def test_flush_is_not_refused_because_replies_are_slow() -> None:
    """All clocks agree. Each node reports the timestamp that it would accept before the next one is asked."""

    async def scenario() -> None:
        peers = {"peer_timeout_ms": 5000, "heartbeat_interval_ms": 500}
        async with Cluster(5, peers=peers, limits={"request_timeout_ms": 5000}) as cluster:
            client = cluster.connect("n1")
            assert await client.call(b"SET", KEY, b"v") == b"+OK\r\n"
            cluster.delay = lambda: 0.1
            assert await client.call(b"FLUSHALL") == b"+OK\r\n"

    run(scenario())


@pytest.mark.deep
def test_expired_values_free_space_while_live_keys_have_their_clocks_pruned() -> None:
    """Garbage collection writes a page as one batch. A live version set that only loses a vector clock entry
    must not block the rest."""

    async def scenario() -> None:
        limits = {"value_bytes_max": 1 << 17, "set_bytes_max": 1 << 18, "horizon_ms": 6 * HOUR_MS}
        async with Cluster(3, engine="log", storage={"segment_bytes_max": 1 << 20}, limits=limits) as cluster:
            for disk in cluster.disks.values():
                disk.capacity_bytes = 6 << 20
            # Two nodes have written each live key, so one of its vector clock entries has no value any more.
            for name in ("n1", "n2"):
                client = cluster.connect(name)
                for number in range(60):
                    assert await client.call(b"SET", b"living-%d" % number, b"v") == b"+OK\r\n"
            cluster.set_clocks(5)
            client, count = cluster.connect("n1"), 0
            for size in (50_000, 100):
                while await client.call(b"SET", b"k%d" % count, bytes(size), b"EX", b"7200") == b"+OK\r\n":
                    count += 1
            cluster.set_clocks(7.5)
            await cluster.pass_s(300)
            assert min(disk.unused_bytes() for disk in cluster.disks.values()) > 4 << 20
            assert await client.call(b"SET", KEY, bytes(50_000)) == b"+OK\r\n"

    run(scenario())


def test_hints_are_delivered_to_a_node_with_slow_fsync() -> None:
    """A busy disk takes six seconds per fsync. Each delivery waits for one, and used to time out after
    five."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            order = cluster.preference(KEY)
            await cluster.kill(order[0])
            assert (await cluster.set(order[1], KEY, b"v")).ok
            await cluster.restart(order[0], agreed=False)
            cluster.running[order[0]].worker.delay_s = 6.0
            await cluster.wait_until(cluster.is_agreed)

            async def write() -> None:
                while True:
                    await cluster.set(order[0], b"busy", b"v")
                    await asyncio.sleep(0.2)

            writing = asyncio.get_running_loop().create_task(write())
            try:
                await cluster.wait_until(cluster.no_hints, within_s=100)
            finally:
                writing.cancel()

    run(scenario())


@pytest.mark.deep
def test_old_tombstones_do_not_go_back_and_forth_while_one_link_is_down() -> None:
    """n2 reaches all nodes and purges them, while n1 cannot reach n3 and keeps them. Neither has anything to
    send."""

    async def scenario() -> None:
        limits = {"horizon_ms": 6 * HOUR_MS}
        async with Cluster(3, engine="log", limits=limits, exchange_interval_ms=5000) as cluster:
            keys = [b"key-%d" % number for number in range(50)]
            await cluster.answer(cluster.submit("n1", [(SET, key, b"v") for key in keys]))
            for key in keys:
                assert await cluster.update("n1", key, lambda record: record.delete()) is None
            await cluster.pass_s(10)
            assert cluster.equal()
            cluster.cut("n1", "n3")
            await cluster.wait_until(lambda: not cluster.sees("n1", "n3") and not cluster.sees("n3", "n1"))
            cluster.set_clocks(7)
            await cluster.pass_s(130)
            repaired = []
            for _ in range(3):
                await cluster.pass_s(60)
                totals = [
                    cluster.node(name).anti_entropy.statistics().total.keys_repaired for name in cluster.names
                ]
                repaired.append(sum(totals))
            assert repaired[0] == repaired[-1], repaired

    run(scenario())


def test_exported_layout_state_can_be_loaded_again() -> None:
    """No change is staged after the largest accepted timestamp, because no node could load it."""
    state = LayoutState(founded())
    last = LayoutChange("weight", A, capacity=5, stamp=(1 << 63) - 1)
    state.merge(msgspec.msgpack.encode([state.layout.encoded, [last]]))
    with pytest.raises(LimitReached):
        state.stage(LayoutChange("weight", A, capacity=6))
    loaded = LayoutState(founded())
    loaded.merge(state.export())
    assert loaded.staged == (last,)
