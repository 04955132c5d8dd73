"""An acknowledged write is on the leader and one follower. The leader fails, and the follower has a fault
too."""

from __future__ import annotations

import asyncio

import pytest

from sadik.errors import CorruptRecord
from sadik.features.consistent import state_transfer
from sadik.features.consistent.following import Following
from sadik.features.consistent.messages import Compare
from sadik.features.consistent.sessions import ReplicaSession
from sadik.features.consistent.voting import INTACT, MIXED
from sadik.sim.runtime.files import SimFiles
from tests.api.resp_node import OK, bulk
from tests.features.consistent.harness import (
    accept_loss,
    at_rest,
    bucket_at,
    call,
    partition_of,
    records_at,
    replicas_of,
    strong_cluster,
    until_served,
)
from tests.node.cluster import run


def active_segment(disk):
    return max(path for path in disk.paths() if "/log/" in path and path.endswith(".segment"))


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("sync", "twelfth"), [("interval", 11), *(("always", number) for number in range(12))]
)
def test_corruption_of_the_last_log_write_is_not_mistaken_for_a_torn_write(sync, twelfth):
    """The follower would fall back to its previous position, and form a majority with the third replica."""

    async def scenario():
        async with strong_cluster(3, engine="log", storage={"sync": sync}) as cluster:
            leader, second, third = replicas_of(cluster, b"k")
            assert await call(cluster, leader, "SET", "k", "old") == OK
            await at_rest(cluster)
            await cluster.isolate(third)
            await cluster.pass_s(4)
            disk = cluster.disks[second]
            path = active_segment(disk)
            start = len(disk.content(path))
            assert await call(cluster, leader, "SET", "k", "new") == OK
            stop = disk.content(path).rindex(b"new") + 3
            await cluster.pass_s(1.5)
            cluster.crash(leader)
            cluster.crash(second)
            disk.flip(path, start + (stop - start) * (2 * twelfth + 1) // 24, 1)
            cluster.network.heal()
            try:
                await cluster.restart(second, agreed=False)
            except CorruptRecord:
                # The position itself is unreadable.
                disk.kill()
                accept_loss(cluster, second, True)
                await cluster.restart(second, agreed=False)
            await cluster.pass_s(3)
            assert await call(cluster, third, "GET", "k") != bulk(b"old")
            await cluster.restart(leader)
            assert await until_served(cluster, third, "GET", "k", within_s=30) == bulk(b"new")

    run(scenario())


async def lose_the_leader_during_a_copy(cluster, monkeypatch, pages):
    """The second replica rejoins, and the leader loses its disk after ``pages`` pages of the comparison.

    The third replica lacks an acknowledged write, and the leader does not know yet that it is cut off.
    Returns the condition of the second replica's copy.
    """
    leader, second, third = replicas_of(cluster, b"k")
    partition, bucket = partition_of(cluster, b"k"), bucket_at(cluster, second)
    for number in range(8):
        assert await call(cluster, leader, "SET", f"{{k}}{number}", "old") == OK
    await at_rest(cluster)
    # After a slow round the leader sends each write at once.
    cluster.delay = lambda: 0.003
    cluster.cut(third)
    assert await call(cluster, leader, "SET", "k", "acknowledged") == OK
    send, compares = ReplicaSession.send, []

    def send_few_compares(session, message):
        if isinstance(message, Compare):
            compares.append(message)
            return len(compares) > pages or send(session, message)
        return send(session, message)

    with monkeypatch.context() as patch:
        patch.setattr(ReplicaSession, "send", send_few_compares)
        bucket.roles[partition].leave("the link broke")
        await cluster.pass_s(0.01)
        pairs = [word for number in range(8) for word in (f"{{k}}{number}", "unknown")]
        writes = [asyncio.ensure_future(call(cluster, leader, "MSET", *pairs))]
        await cluster.wait_until(lambda: isinstance(bucket.roles[partition], Following))
        writes.append(asyncio.ensure_future(call(cluster, leader, "MSET", *pairs)))
        await cluster.pass_s(0.1)
        assert len(compares) > pages
        cluster.crash(leader)
    for write in writes:
        write.cancel()
    condition = bucket.hard_state.conditions[partition]
    cluster.network.heal()
    await cluster.restart(leader, files=SimFiles())
    await at_rest(cluster)
    assert await call(cluster, third, "GET", "k") == bulk(b"acknowledged")
    assert records_at(cluster, leader) == records_at(cluster, second) == records_at(cluster, third)
    return condition


def test_a_follower_stays_intact_while_it_copies_and_the_leader_writes(monkeypatch):
    async def scenario():
        async with strong_cluster(3, engine="log", peers={"peer_timeout_ms": 1500}) as cluster:
            assert await lose_the_leader_during_a_copy(cluster, monkeypatch, pages=0) == INTACT
            assert await call(cluster, "n1", "MGET", "{k}0", "{k}7") == b"*2\r\n" + 2 * bulk(b"old")
            assert not any(cluster.node(name).strong.counts.salvaged for name in cluster.running)

    run(scenario())


def test_a_salvage_keeps_the_acknowledged_writes_of_a_mixed_copy(monkeypatch):
    monkeypatch.setattr(state_transfer, "PAGE_RECORDS", 2)
    monkeypatch.setattr(state_transfer, "BUFFER_BYTES_MAX", 0)

    async def scenario():
        async with strong_cluster(3, engine="log", peers={"peer_timeout_ms": 1500}) as cluster:
            assert await lose_the_leader_during_a_copy(cluster, monkeypatch, pages=2) == MIXED
            assert any(cluster.node(name).strong.counts.salvaged for name in cluster.running)

    run(scenario())
