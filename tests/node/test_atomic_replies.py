"""Replies that clients act on, as of INCR or SETNX: while all nodes are up, concurrent updates are
serialized."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence

import pytest

from tests.api.resp_node import OK, bulk, command
from tests.node.cluster import Cluster, run

KEYS = [b"key-%d" % number for number in range(12)]


async def replies_by_key(cluster: Cluster, commands: Sequence[Sequence[bytes]]) -> list[list[bytes]]:
    """Send one command per node concurrently, for every key. Return the sorted replies for each key."""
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
def test_concurrent_updates_at_three_nodes_reply_as_if_serial(name: str, nodes: int) -> None:
    commands, expected = CASES[name]

    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            rng = random.Random(nodes)
            for delay in (None, lambda: rng.uniform(0.0001, 0.003)):
                cluster.delay = delay
                assert await replies_by_key(cluster, commands) == [expected] * len(KEYS)
                cluster.delay = None
                await replies_by_key(cluster, [[b"DEL"]])

    run(scenario())


def test_getset_and_getdel_return_each_old_value_once() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await replies_by_key(cluster, [[b"SET", b"0"]])
            # Each value has one successor, so the old values of a chain are all different.
            found = await replies_by_key(
                cluster, [[b"GETSET", b"1"], [b"GETSET", b"2"], [b"SET", b"3", b"GET"]]
            )
            for of_key in found:
                assert len(set(of_key)) == 3, of_key
                assert bulk(b"0") in of_key, of_key
            last_values = [reply for (reply,) in await replies_by_key(cluster, [[b"GET"]])]
            found = await replies_by_key(cluster, [[b"GETDEL"]] * 3)
            assert found == [sorted([bulk(None), bulk(None), reply]) for reply in last_values]

    run(scenario())


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("seed", range(3))
def test_increments_return_each_number_once_in_mixed_pipelines(nodes: int, seed: int) -> None:
    """Each client's numbers increase, and each client reads its own increments."""

    async def scenario() -> None:
        rng = random.Random(seed)
        replies_by_key: dict[bytes, list[int]] = {key: [] for key in KEYS}

        async def count(cluster: Cluster, name: str) -> None:
            client, last, seen = cluster.connect(name), dict.fromkeys(KEYS, 0), 0
            for _ in range(8):
                sent = [
                    (rng.choice((b"INCR", b"INCR", b"GET", b"EXPIRE", b"INCRBY")), rng.choice(KEYS[:4]))
                    for _ in range(rng.randint(1, 12))
                ]
                arguments = {b"INCRBY": [b"1"], b"EXPIRE": [b"1000"]}
                client.send(b"".join(command(word, key, *arguments.get(word, [])) for word, key in sent))
                replies = (await client.wait(seen + len(sent)))[seen:]
                seen += len(sent)
                for (word, key), reply in zip(sent, replies, strict=True):
                    if word == b"GET":
                        assert int(reply.split(b"\r\n")[1] if reply != bulk(None) else 0) >= last[key]
                    elif word != b"EXPIRE":
                        number = int(reply[1:])
                        assert number > last[key], (key, replies)
                        last[key] = number
                        replies_by_key[key].append(number)

        async with Cluster(nodes) as cluster:
            cluster.delay = lambda: rng.uniform(0.0001, 0.002)
            await asyncio.gather(*(count(cluster, name) for name in cluster.names * 2))
        for key, numbers in replies_by_key.items():
            assert sorted(numbers) == list(range(1, len(numbers) + 1)), key

    run(scenario())
