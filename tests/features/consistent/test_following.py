"""A follower accepts rounds in order, and only from the leader whose ballot it has promised."""

from __future__ import annotations

from sadik.features.consistent import following
from sadik.features.consistent.messages import End, Join, Origin
from sadik.features.consistent.voting import NO_POSITION, Ballot
from tests.api.resp_node import OK, bulk
from tests.features.consistent.harness import (
    UNKNOWN,
    at_rest,
    bucket_at,
    call,
    partition_of,
    records_at,
    replicas_of,
    strong_cluster,
    term_of,
    until_served,
)
from tests.node.cluster import BUCKET, run


def test_a_follower_that_misses_a_round_leaves_and_catches_up():
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, second, _ = replicas_of(cluster, b"k")
            session = term_of(cluster, b"k")._followers[second].session
            session.send = lambda message: delattr(session, "send") or True
            assert await call(cluster, leader, "SET", "k", "lost on the way") == OK
            assert await call(cluster, leader, "SET", "{k}2", "v") == OK
            await at_rest(cluster)
            assert records_at(cluster, second) == records_at(cluster, leader)

    run(scenario())


def test_an_invitation_under_an_old_ballot_is_refused():
    async def scenario():
        async with strong_cluster(3) as cluster:
            replies, old = [], NO_POSITION._replace(ballot=Ballot(0, "n1", 0))
            role = bucket_at(cluster, "n2").roles[0]
            bucket_at(cluster, "n1").sessions.begin("n2", replies.append).send(
                Join(BUCKET, 1, old, [Origin(0, old, 0)])
            )
            await cluster.wait_until(lambda: bool(replies))
            assert replies == [End("this replica has promised a higher ballot", is_outbid=True)]
            assert bucket_at(cluster, "n2").roles[0] is role

    run(scenario())


def test_no_write_is_acknowledged_before_a_majority_has_synced_it():
    async def scenario():
        async with strong_cluster(3, engine="log", storage={"sync": "always"}) as cluster:
            leader, second, third = replicas_of(cluster, b"k")
            cluster.running[second].worker.delay_s = 1.5
            assert await call(cluster, leader, "SET", "k", "1") == OK
            cluster.running[third].worker.delay_s = 1.5
            assert UNKNOWN in await call(cluster, leader, "SET", "k", "2")
            cluster.running[second].worker.delay_s = cluster.running[third].worker.delay_s = 0
            assert await until_served(cluster, leader, "GET", "k") == bulk(b"2")

    run(scenario())


def test_a_replica_that_comes_back_compares_only_the_partitions_that_have_changed(monkeypatch):
    async def scenario():
        async with strong_cluster(3) as cluster:
            await call(cluster, "n1", "MSET", *range(200))
            last = replicas_of(cluster, b"k")[-1]
            await at_rest(cluster)
            await cluster.isolate(last)
            await at_rest_without(cluster, last)
            await until_served(cluster, replicas_of(cluster, b"k")[0], "SET", "k", "v")
            compared, begin = set(), following.CopyReceiver

            def watched(hard_state, partitions, position_of):
                if hard_state is bucket_at(cluster, last).hard_state:
                    compared.update(partitions)
                return begin(hard_state, partitions, position_of)

            monkeypatch.setattr(following, "CopyReceiver", watched)
            await cluster.heal()
            await at_rest(cluster)
            assert compared == {partition_of(cluster, b"k")}

    async def at_rest_without(cluster, name):
        await cluster.wait_until(lambda: not bucket_at(cluster, name).terms)

    run(scenario())
