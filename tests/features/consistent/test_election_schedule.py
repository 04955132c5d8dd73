"""Strongly consistent buckets do no work while they have no requests, or no majority."""

from __future__ import annotations

from collections import Counter

import pytest

from sadik.features.consistent.bucket import StrongBucket
from sadik.features.consistent.election import Election
from sadik.features.consistent.following import Following
from sadik.features.consistent.messages import End
from sadik.features.consistent.sessions import ReplicaSession
from sadik.node.buckets.registry import BucketProperties
from sadik.sim.runtime.files import SimFiles
from tests.api.resp_node import OK, bulk
from tests.features.consistent.harness import (
    at_rest,
    bucket_at,
    call,
    partition_of,
    replicas_of,
    strong_cluster,
    term_of,
    until_served,
)
from tests.node.cluster import run


@pytest.fixture
def work(monkeypatch):
    """Counts the ticks, elections and messages of all strongly consistent buckets."""
    counts = Counter()

    def count(cls, method, name):
        original = getattr(cls, method)

        def counted(*arguments):
            counts[name] += 1
            return original(*arguments)

        monkeypatch.setattr(cls, method, counted)

    count(StrongBucket, "on_tick", "ticks")
    count(Election, "run", "elections")
    count(ReplicaSession, "send", "messages")
    return counts


@pytest.mark.parametrize(
    ("nodes", "n", "down"), [(1, 1, 0), (3, 3, 0), (5, 3, 0), (3, 3, 1), (2, 2, 1), (3, 3, 2), (5, 5, 3)]
)
def test_an_idle_bucket_does_no_work_until_its_nodes_return(nodes, n, down, work):
    async def scenario():
        async with strong_cluster(nodes, n=n, engine="log") as cluster:
            assert await call(cluster, "n1", "SET", "k", "v") == OK
            gone = cluster.names[nodes - down :]
            for name in gone:
                cluster.crash(name)
            await cluster.pass_s(8)
            work.clear()
            await cluster.pass_s(5)
            assert not work
            for name in gone:
                await cluster.restart(name, agreed=False)
            await at_rest(cluster, within_s=5)
            assert await call(cluster, "n1", "GET", "k") == bulk(b"v")

    run(scenario())


def test_a_repeatedly_failing_election_backs_off(work):
    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            assert await call(cluster, "n1", "SET", "k", "v") == OK
            cluster.crash("n2")
            cluster.crash("n3")
            await cluster.restart("n2", files=SimFiles())
            await cluster.pass_s(12)
            work.clear()
            await cluster.pass_s(12)
            assert 0 < work["elections"] <= 2 * 4
            await cluster.restart("n3")
            assert await until_served(cluster, "n2", "GET", "k", within_s=2) == bulk(b"v")

    run(scenario())


def test_a_node_holds_few_elections_at_once_and_each_bucket_gets_its_turn():
    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            for number in range(15):
                await cluster.node("n1").bucket_changes.set_properties(
                    b"b%d" % number, BucketProperties(consistent=True)
                )
            for name in cluster.names:
                await cluster.stop(name)
            cluster.delay = lambda: 0.01
            for name in cluster.names:
                await cluster.restart(name, agreed=False)
            nodes = [cluster.node(name).strong.buckets.values() for name in cluster.names]
            at_once = set()

            def are_served():
                at_once.update(sum(len(bucket.elections) for bucket in buckets) for buckets in nodes)
                return all(None not in bucket.routes() for buckets in nodes for bucket in buckets)

            await cluster.wait_until(are_served, within_s=3)
            assert max(at_once) == 4

    run(scenario())


def test_a_follower_learns_of_the_end_of_its_term_once_the_send_queue_drains(monkeypatch):
    """Otherwise the follower would send its requests to a node that no longer leads."""
    send = ReplicaSession.send

    async def scenario():
        async with strong_cluster(3) as cluster:
            follower, partition = (
                bucket_at(cluster, replicas_of(cluster, b"k")[1]),
                partition_of(cluster, b"k"),
            )
            following = follower.roles[partition]
            assert isinstance(following, Following)
            for name in cluster.names:
                monkeypatch.setattr(bucket_at(cluster, name), "_may_elect", lambda: False)
            with monkeypatch.context() as full:
                full.setattr(
                    ReplicaSession,
                    "send",
                    lambda session, message: not isinstance(message, End) and send(session, message),
                )
                term_of(cluster, b"k").close("a test")
                await cluster.pass_s(0.2)
                assert follower.roles[partition] is following
            await cluster.pass_s(0.2)
            assert follower.roles[partition] is None

    run(scenario())
