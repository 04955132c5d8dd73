"""A leader replies only once its majority has confirmed, and changes its voters with the layout."""

from __future__ import annotations

import asyncio

import pytest

from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_node import OK, bulk
from tests.features.consistent.harness import (
    UNKNOWN,
    at_rest,
    call,
    change_layout,
    counting,
    leaders_of,
    records_at,
    replicas_of,
    strong_cluster,
    term_of,
    until_served,
)
from tests.node.cluster import BUCKET, run


def test_a_write_or_read_takes_one_round_trip_at_the_leader():
    async def scenario():
        async with strong_cluster(3) as cluster:
            (leader,) = leaders_of(cluster, b"k")
            cluster.delay = lambda: 0.02
            for words in (
                "SET k 1",
                "GET k",
                "INCR k",
                "SETNX k 1",
                "STRLEN k",
                "RPUSH {k}l x",
                "SMEMBERS {k}s",
            ):
                began = cluster.loop.time()
                assert not (await call(cluster, leader, *words.split())).startswith(b"-")
                assert 0.02 < cluster.loop.time() - began < 0.05, words

    run(scenario())


def test_a_write_that_only_the_old_leader_has_is_rolled_back():
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, second, _ = replicas_of(cluster, b"k")
            await call(cluster, leader, "SET", "k", "confirmed")
            cluster.cut(leader)
            assert UNKNOWN in await call(cluster, leader, "MSET", "k", "lost", "{k}new", "lost")
            assert await until_served(cluster, second, "GET", "k") == bulk(b"confirmed")
            await cluster.heal()
            await at_rest(cluster)
            assert (
                await call(cluster, leader, "MGET", "k", "{k}new")
                == b"*2\r\n" + bulk(b"confirmed") + b"$-1\r\n"
            )

    run(scenario())


def test_the_first_replica_gets_its_partitions_back_without_an_error():
    async def scenario():
        async with strong_cluster(3) as cluster:
            first, *others = replicas_of(cluster, b"k")
            cluster.crash(first)
            await until_served(cluster, others[0], "GET", "k")
            async with counting(cluster, others, [b"k"]) as errors:
                await cluster.restart(first)
                await at_rest(cluster)
            assert (leaders_of(cluster, b"k"), errors) == ([first], [])

    run(scenario())


@pytest.mark.parametrize("n", [1, 2, 3])
def test_partitions_move_with_the_layout_and_no_client_sees_an_error(n):
    keys = [b"key-%d" % number for number in range(12)]

    async def scenario():
        async with strong_cluster(5, n=n, spares=2) as cluster:
            async with counting(cluster, cluster.names, keys) as errors:
                await change_layout(cluster, ("join", "n4"), ("join", "n5"), ("leave", "n1"), ("leave", "n2"))
                await at_rest(cluster, within_s=100, under_load=True)
            assert errors == []
            await cluster.wait_until(lambda: not records_at(cluster, "n1") and not records_at(cluster, "n2"))

    run(scenario())


def test_the_layout_waits_until_the_new_replicas_are_the_voters():
    async def scenario():
        async with strong_cluster(4, n=1, spares=3) as cluster:
            await call(cluster, "n1", "MSET", *range(100))
            await change_layout(cluster, ("join", "n2"), ("leave", "n1"))
            await cluster.wait_until(cluster.is_settled, within_s=100)
            cluster.crash("n1")
            assert await until_served(cluster, "n2", "EXISTS", *range(0, 100, 2)) == b":50\r\n"

    run(scenario())


@pytest.mark.parametrize(("before", "after"), [(1, 3), (3, 1), (3, 5)])
def test_the_number_of_replicas_changes(before, after):
    async def scenario():
        async with strong_cluster(5, n=before) as cluster:
            async with counting(cluster, cluster.names, [b"a", b"b"]) as errors:
                await cluster.node("n2").bucket_changes.set_properties(BUCKET, BucketProperties(n=after))
                await cluster.pass_s(1)
                await at_rest(cluster, within_s=100, under_load=True)
            assert errors == []
            await cluster.wait_until(
                lambda: sum(len(records_at(cluster, name)) for name in cluster.names) == 2 * after
            )

    run(scenario())


def test_a_deleted_collection_stays_deleted_under_a_leader_whose_clock_is_behind():
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, second, _ = replicas_of(cluster, b"k")
            cluster.set_clocks(1)
            await call(cluster, leader, "SADD", "k", "old")
            cluster.crash(leader)
            cluster.set_clocks(0)
            assert await until_served(cluster, second, "DEL", "k") == b":1\r\n"
            assert await call(cluster, second, "SADD", "k", "new") == b":1\r\n"
            assert await call(cluster, second, "SMEMBERS", "k") == b"*1\r\n" + bulk(b"new")

    run(scenario())


def test_exactly_one_client_gets_a_lock_during_a_network_partition():
    async def scenario():
        async with strong_cluster(5) as cluster:
            for name in ("n1", "n2"):
                await cluster.isolate(name, "n3", "n4", "n5")
            await cluster.pass_s(3)
            for key in range(16):
                replies = await asyncio.gather(
                    *(call(cluster, name, "SET", key, name, "NX") for name in cluster.names)
                )
                assert replies.count(OK) == 1, replies

    run(scenario())


def test_writes_that_come_during_a_slow_sync_share_the_next_round():
    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            (leader,), term = leaders_of(cluster, b"k"), term_of(cluster, b"k")
            for instance in cluster.running.values():
                instance.worker.delay_s = 0.3
            await call(cluster, leader, "SET", "k", 0)
            before, writes = term._sent_round, []
            for _ in range(10):
                writes.append(asyncio.ensure_future(call(cluster, leader, "INCR", "k")))
                await asyncio.sleep(0.025)
            assert await asyncio.gather(*writes) == [b":%d\r\n" % number for number in range(1, 11)]
            assert term._sent_round == before + 2

    run(scenario())


def test_a_request_that_shares_the_last_round_of_a_term_is_answered_once():
    async def scenario():
        async with strong_cluster(3) as cluster:
            await at_rest(cluster)
            term, answers = term_of(cluster, b"k"), []
            term.retire()
            term.confirm(answers.append, 1 << 62)
            await cluster.pass_s(0.5)
            assert (term.is_closed, answers) == (True, [None])

    run(scenario())


def test_a_request_after_the_last_round_of_a_term_waits_for_its_own_round():
    async def scenario():
        async with strong_cluster(3) as cluster:
            await at_rest(cluster)
            cluster.delay = lambda: 0.02
            term, answers = term_of(cluster, b"k"), []
            term.retire()
            term.flush()
            sent = term._sent_round
            term.confirm(lambda error: answers.append((error, term._confirmed_round > sent)), 1 << 62)
            await cluster.pass_s(0.5)
            assert (term.is_closed, answers) == (True, [(None, True)])

    run(scenario())
