"""Safety rules for states that the simulator's seeds rarely reach. A planted bug breaks each test."""

from __future__ import annotations

from sadik.errors import StorageFull
from sadik.features.consistent.following import Following
from sadik.features.consistent.hard_state import HardState
from tests.api.resp_node import OK
from tests.features.consistent.harness import (
    at_rest,
    bucket_at,
    call,
    change_layout,
    partition_of,
    records_at,
    replicas_of,
    strong_cluster,
)
from tests.node.cluster import run


def test_an_isolated_leader_answers_no_read():
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader = replicas_of(cluster, b"k")[0]
            assert await call(cluster, leader, "SET", "k", "old") == OK
            await at_rest(cluster)
            cluster.cut(leader)
            assert (await call(cluster, leader, "GET", "k")).startswith(b"-UNAVAILABLE")

    run(scenario())


def test_a_change_of_voters_goes_through_joint_consensus(monkeypatch):
    append, changes = HardState.append, []

    def recording_append(self, cursor, timestamp, batch, removed, voters):
        if voters is not None:
            changes.append((cursor.voters, voters))
        append(self, cursor, timestamp, batch, removed, voters)

    async def scenario():
        async with strong_cluster(5, spares=2) as cluster:
            monkeypatch.setattr(HardState, "append", recording_append)
            await change_layout(cluster, ("join", "n4"), ("join", "n5"), ("leave", "n1"), ("leave", "n2"))
            await at_rest(cluster, within_s=100)

    run(scenario())
    assert changes
    assert all(set(before) & set(after) for before, after in changes)


def test_a_follower_that_lacks_records_confirms_no_write(monkeypatch):
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, second, third = replicas_of(cluster, b"k")
            await cluster.isolate(third)
            assert await call(cluster, leader, "SET", "k", "1") == OK
            monkeypatch.setattr(Following, "_compare", lambda self: None)
            await cluster.heal()
            roles = bucket_at(cluster, third).roles
            await cluster.wait_until(lambda: isinstance(roles[partition_of(cluster, b"k")], Following))
            await cluster.pass_s(0.1)
            cluster.cut(second)
            assert (await call(cluster, leader, "SET", "k", "2")).startswith(b"-UNAVAILABLE")

    run(scenario())


def test_a_replica_has_the_records_of_its_position_after_a_crash(monkeypatch):
    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            leader, second, _ = replicas_of(cluster, b"k")
            engine = cluster.node(second).engine
            write_step = engine.write_step

            def without_records(batch, removed, system):
                if batch is not None:
                    raise StorageFull("no room")
                return write_step(batch, removed, system)

            monkeypatch.setattr(engine, "write_step", without_records)
            assert await call(cluster, leader, "SET", "k", "1") == OK
            cluster.crash(second)
            await cluster.restart(second)
            await at_rest(cluster)
            assert records_at(cluster, second) == records_at(cluster, leader)

    run(scenario())
