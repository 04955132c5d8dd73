"""A term ends in each possible way while requests wait for a majority that does not confirm.

No request may succeed, and none may wait for its full timeout. Each error must state correctly whether the
request may have been applied.
"""

from __future__ import annotations

import asyncio
import random

import pytest

from sadik.features.consistent.election import Election
from sadik.features.consistent.following import Following
from sadik.features.consistent.term import NO_MAJORITY_NS
from sadik.features.consistent.voting import Ballot
from tests.api.resp_node import OK, command
from tests.features.consistent.harness import (
    UNKNOWN,
    bucket_at,
    call,
    change_layout,
    partition_of,
    replicas_of,
    strong_cluster,
    term_of,
    until_served,
)
from tests.node.cluster import run

WRITES = (
    *("SET K v", "INCR K", "HSET K f v", "RPUSH K v", "SET K v NX GET", "MSET K v {k}2 v"),
    *("EVAL WRITE 1 K", "MULTI;INCR K;EXEC"),
)
READS = ("GET K", "PTTL K", "HGETALL K", "WATCH K", "EVAL_RO READ 1 K", "DELEX K IFEQ v")
SCRIPTS = {b"WRITE": b"return redis.call('incr', KEYS[1])", b"READ": b"return redis.call('get', KEYS[1])"}
SHORT_MS, LONG_MS = 1000, 60_000


async def the_followers_are_cut_off(cluster, leader, second):
    await cluster.isolate(leader)


async def the_followers_promise_a_higher_ballot(cluster, leader, second):
    for name in replicas_of(cluster, b"k")[1:]:
        bucket_at(cluster, name)._promise([partition_of(cluster, b"k")], Ballot(99, second, 0))


async def another_replica_takes_a_ballot(cluster, leader, second):
    bucket, partition = bucket_at(cluster, second), partition_of(cluster, b"k")
    election = Election(bucket, [partition])
    election._may_lead = lambda partition, copies: True
    election._has_enough_replies = lambda answers: False
    bucket._release([partition], "a test")
    bucket._set_role([partition], election)
    await election.run()


async def the_layout_changes(cluster, leader, second):
    await change_layout(cluster, ("join", "n4"), ("leave", leader))


async def a_record_cannot_be_read(cluster, leader, second):
    bucket_at(cluster, leader).mark_unverified(partition_of(cluster, b"k"))


async def the_disk_loses_data(cluster, leader, second):
    bucket_at(cluster, leader).renew_incarnation()


async def the_node_hands_over(cluster, leader, second):
    cluster.node(leader).strong.resign()


async def the_node_stops(cluster, leader, second):
    bucket_at(cluster, leader).stop()


async def the_term_is_divided(cluster, leader, second):
    term = term_of(cluster, b"k")
    term._split([[partition] for partition in term.partitions])
    cluster.cut(leader)


ENDINGS = {
    ending.__name__: ending
    for ending in (
        the_followers_are_cut_off,
        the_followers_promise_a_higher_ballot,
        another_replica_takes_a_ballot,
        the_layout_changes,
        a_record_cannot_be_read,
        the_disk_loses_data,
        the_node_hands_over,
        the_node_stops,
        the_term_is_divided,
    )
}


def send(cluster, name, text, key):
    """Send the commands in ``text``. Returns the client and the number of commands."""
    client, commands = cluster.connect(name), [words.split() for words in text.encode().split(b";")]
    for words in commands:
        client.send(command(*[key if word == b"K" else SCRIPTS.get(word, word) for word in words]))
    return client, len(commands)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, 4))])
@pytest.mark.parametrize("timeout_ms", [SHORT_MS, LONG_MS])
@pytest.mark.parametrize("ending", ENDINGS)
def test_unconfirmed_requests_fail_soon_and_accurately_when_their_term_ends(
    ending, timeout_ms, seed, monkeypatch
):
    rng = random.Random(f"{ending} {timeout_ms} {seed}")

    async def scenario():
        async with strong_cluster(
            4, spares=1, partitions=8, limits={"request_timeout_ms": timeout_ms}
        ) as cluster:
            leader, second, _ = replicas_of(cluster, b"k")
            assert await call(cluster, leader, "SET", "k", "confirmed") == OK
            await cluster.pass_s(rng.choice((0.1, 2.5)))
            term, waiting = term_of(cluster, b"k"), {}
            with monkeypatch.context() as patch:
                on_round, ballot = Following._on_round, term.cursor.ballot
                patch.setattr(
                    Following,
                    "_on_round",
                    lambda following, round_: following.ballot == ballot or on_round(following, round_),
                )
                for number, text in enumerate(rng.sample(WRITES + READS, len(WRITES + READS))):
                    # A node that forwards a read would retry it at the next leader.
                    name = rng.choice((leader, second)) if text in WRITES else leader
                    waiting[text, b"{k}key%d" % number] = send(cluster, name, text, b"{k}key%d" % number)
                    await asyncio.sleep(rng.choice((0, 0.002)))
                await cluster.pass_s(rng.choice((0.05, 0.3)))
                assert all(len(client.replies()) < count for client, count in waiting.values())
                await ENDINGS[ending](cluster, leader, second)
                await cluster.wait_until(
                    lambda: all(len(client.replies()) == count for client, count in waiting.values()),
                    "all requests have their answers",
                    within_s=1 + NO_MAJORITY_NS / 1e9,
                )
                await cluster.wait_until(
                    lambda: term.is_closed, "the term ends", within_s=NO_MAJORITY_NS / 1e9
                )
            await cluster.heal()
            for (text, key), (client, _) in waiting.items():
                reply = client.replies()[-1]
                assert reply.startswith(b"-UNAVAILABLE"), (text, reply)
                if UNKNOWN not in reply:
                    assert await until_served(cluster, second, "EXISTS", key) == b":0\r\n", (text, reply)
                assert UNKNOWN in reply or text in READS
            assert b"confirmed" in await until_served(cluster, second, "GET", "k")

    run(scenario())
