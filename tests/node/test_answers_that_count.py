"""Answers by which clients decide what to do next: while all nodes are up, no two are told the same."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence

import pytest

from tests.api.resp_node import OK, bulk, command
from tests.node.cluster import Cluster, run

KEYS = [b"key-%d" % number for number in range(12)]


async def told(cluster: Cluster, commands: Sequence[Sequence[bytes]]) -> list[list[bytes]]:
    """What each node's client is told of each key, where all send at once and each has words of its own."""
    clients = [cluster.connect(name) for name in cluster.names[: len(commands)]]
    for client, words in zip(clients, commands, strict=True):
        client.send(b"".join(command(words[0], key, *words[1:]) for key in KEYS))
    replies = await asyncio.gather(*(client.wait(len(KEYS)) for client in clients))
    return [sorted(of_key) for of_key in zip(*replies, strict=True)]


ONE_TWO_THREE = [b":1\r\n", b":2\r\n", b":3\r\n"]
ONE_FIRST = [b":0\r\n", b":0\r\n", b":1\r\n"]

CASES = {
    "INCR": ([[b"INCR"]] * 3, ONE_TWO_THREE),
    "INCRBY": ([[b"INCRBY", b"1"]] * 3, ONE_TWO_THREE),
    "DECR": ([[b"DECR"]] * 3, [b":-1\r\n", b":-2\r\n", b":-3\r\n"]),
    "HINCRBY": ([[b"HINCRBY", b"field", b"1"]] * 3, ONE_TWO_THREE),
    "ZINCRBY": ([[b"ZINCRBY", b"1", b"member"]] * 3, [bulk(b"1"), bulk(b"2"), bulk(b"3")]),
    "SADD": ([[b"SADD", b"member"]] * 3, ONE_FIRST),
    "ZADD": ([[b"ZADD", b"1", b"member"]] * 3, ONE_FIRST),
    "ZADD NX": ([[b"ZADD", b"NX", b"1", b"member"]] * 3, ONE_FIRST),
    "SETNX": ([[b"SETNX", b"value"]] * 3, ONE_FIRST),
    "HSETNX": ([[b"HSETNX", b"field", b"value"]] * 3, ONE_FIRST),
    "SET NX": ([[b"SET", b"value", b"NX"]] * 3, [bulk(None), bulk(None), OK]),
    "APPEND": ([[b"APPEND", b"x"]] * 3, ONE_TWO_THREE),
    "SETBIT": ([[b"SETBIT", b"7", b"1"]] * 3, [b":0\r\n", b":1\r\n", b":1\r\n"]),
    "PFADD": ([[b"PFADD", b"x"]] * 3, ONE_FIRST),
}


@pytest.mark.sampled
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("name", CASES)
def test_clients_of_three_nodes_are_told_different_things(name: str, nodes: int) -> None:
    commands, expected = CASES[name]

    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            rng = random.Random(nodes)
            for delay in (None, lambda: rng.uniform(0.0001, 0.003)):
                cluster.delay = delay
                assert await told(cluster, commands) == [expected] * len(KEYS)
                cluster.delay = None
                await told(cluster, [[b"DEL"]])

    run(scenario())


def test_a_value_is_handed_out_once() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await told(cluster, [[b"SET", b"0"]])
            # Each value has one successor, so the old values of a chain are all different.
            found = await told(cluster, [[b"GETSET", b"1"], [b"GETSET", b"2"], [b"SET", b"3", b"GET"]])
            for of_key in found:
                assert len(set(of_key)) == 3, of_key
                assert bulk(b"0") in of_key, of_key
            left = [reply for (reply,) in await told(cluster, [[b"GET"]])]
            found = await told(cluster, [[b"GETDEL"]] * 3)
            assert found == [sorted([bulk(None), bulk(None), reply]) for reply in left]

    run(scenario())


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("seed", range(3))
def test_numbers_are_told_once_whatever_else_is_in_the_pipelines(nodes: int, seed: int) -> None:
    """Each number is greater than those that its client was told before, and each client sees its own."""

    async def scenario() -> None:
        rng = random.Random(seed)
        told: dict[bytes, list[int]] = {key: [] for key in KEYS}

        async def count(cluster: Cluster, name: str) -> None:
            client, last, seen = cluster.connect(name), dict.fromkeys(KEYS, 0), 0
            for _ in range(8):
                sent = [
                    (rng.choice((b"INCR", b"INCR", b"GET", b"EXPIRE", b"INCRBY")), rng.choice(KEYS[:4]))
                    for _ in range(rng.randint(1, 12))
                ]
                more = {b"INCRBY": [b"1"], b"EXPIRE": [b"1000"]}
                client.send(b"".join(command(word, key, *more.get(word, [])) for word, key in sent))
                replies = (await client.wait(seen + len(sent)))[seen:]
                seen += len(sent)
                for (word, key), reply in zip(sent, replies, strict=True):
                    if word == b"GET":
                        assert int(reply.split(b"\r\n")[1] if reply != bulk(None) else 0) >= last[key]
                    elif word != b"EXPIRE":
                        number = int(reply[1:])
                        assert number > last[key], (key, replies)
                        last[key] = number
                        told[key].append(number)

        async with Cluster(nodes) as cluster:
            cluster.delay = lambda: rng.uniform(0.0001, 0.002)
            await asyncio.gather(*(count(cluster, name) for name in cluster.names * 2))
        for key, numbers in told.items():
            assert sorted(numbers) == list(range(1, len(numbers) + 1)), key

    run(scenario())
