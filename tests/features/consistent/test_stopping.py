"""A leader that stops gracefully hands its partitions over, so no client gets an error."""

from __future__ import annotations

import asyncio
from itertools import count

import pytest

from tests.features.consistent.harness import UNKNOWN, call, replicas_of, strong_cluster
from tests.node.cluster import run

COMMANDS = ("INCR {k}a", "INCRBYFLOAT {k}b 1", "RPUSH {k}c x")


async def replies_during_a_stop(cluster, stopping, commands):
    """Clients of all other nodes send each command continuously. Returns the replies by command."""
    replies, is_running = {words: [] for words in commands}, True

    async def client(name, words):
        while is_running:
            replies[words].append(await call(cluster, name, *words.split()))
            await asyncio.sleep(0.001)

    cluster.delay = lambda: 0.004
    others = [name for name in cluster.names if name not in stopping]
    clients = asyncio.gather(*(client(name, words) for name in others for words in commands))
    await cluster.pass_s(0.1)
    await asyncio.gather(*map(cluster.terminate, stopping))
    await cluster.pass_s(0.3)
    is_running = False
    await clients
    return replies


@pytest.mark.parametrize(("nodes", "n", "stops"), [(3, 3, 1), (5, 3, 1), (5, 5, 2)])
@pytest.mark.parametrize("age_s", [0, 3])
def test_no_request_fails_when_the_leader_stops(nodes, n, stops, age_s):
    async def scenario():
        async with strong_cluster(nodes, n=n) as cluster:
            await cluster.pass_s(age_s)
            replies = await replies_during_a_stop(cluster, replicas_of(cluster, b"k")[:stops], COMMANDS)
            for command_replies in replies.values():
                assert [reply for reply in command_replies if reply.startswith(b"-")] == []
                numbers = sorted(int(reply.split()[-1].lstrip(b":")) for reply in command_replies)
                assert numbers == [number for number, _ in zip(count(1), command_replies)]

    run(scenario())


def test_no_outcome_is_unknown_when_the_only_replica_stops():
    async def scenario():
        async with strong_cluster(3, n=1) as cluster:
            replies = await replies_during_a_stop(cluster, replicas_of(cluster, b"k"), COMMANDS)
            for command_replies in replies.values():
                assert command_replies[-1].endswith(b"nothing was done\r\n")
                assert [reply for reply in command_replies if UNKNOWN in reply] == []

    run(scenario())
