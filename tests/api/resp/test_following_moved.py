"""A client with a wrong map sends random pipelines and follows MOVED. Each key sees its commands in order."""

from __future__ import annotations

import asyncio
import random
from itertools import count
from typing import Any

import pytest

from sadik.kernels import digest
from tests.api.cluster_port import ClusterClient, SlotCluster, slot_cluster
from tests.api.resp_node import OK, command
from tests.commands.nodes import Error, Status, parse
from tests.node.cluster import run

Request = list[list[bytes]]
"""One command, or those of a transaction. A client repeats it as a whole."""

ROUNDS = 25
_REDIRECTS_MAX = 2


def keys_of_one_slot(rng: random.Random) -> list[bytes]:
    """A key, keys that have it as their tag, and a key that has its slot by chance."""
    key = b"key-%d" % rng.randrange(10**6)
    slot = digest.key_slot(key)
    other = next(
        candidate for number in count() if digest.key_slot(candidate := b"other-%d" % number) == slot
    )
    return [key, b"{%b}:a" % key, b"b:{%b}" % key, other]


def draw_request(rng: random.Random, keys: list[bytes]) -> Request:
    def draw_command() -> list[bytes]:
        (key, other), value = rng.sample(keys, 2), b"%d," % rng.randrange(10**6)
        return rng.choice(
            [
                [b"SET", key, value * rng.choice([1, 1, 1, 700])],
                [b"APPEND", key, value],
                [b"GETSET", key, value],
                [b"MSET", key, value, other, value],
                [b"GET", key],
                [b"DEL", key],
            ]
        )

    if rng.random() < 0.1:
        return [[b"MULTI"], draw_command(), draw_command(), [b"EXEC"]]
    return [draw_command()]


def apply_to_model(model: dict[bytes, str], request: Request) -> Any:
    """The last reply to a request, according to the model."""
    if len(request) > 1:
        return [apply_to_model(model, [words]) for words in request[1:-1]]
    name, key, *rest = request[0]
    before = model.get(key)
    if name == b"GET":
        return before
    if name == b"DEL":
        return int(model.pop(key, None) is not None)
    model[key] = ((before or "") if name == b"APPEND" else "") + rest[0].decode()
    if name == b"MSET":
        model[rest[1]] = rest[2].decode()
    return {b"APPEND": len(model[key]), b"GETSET": before}.get(name, Status("OK"))


async def exchange(rng: random.Random, client: ClusterClient, requests: list[Request]) -> list[Any]:
    """Send a pipeline in pieces. Each request gets its first error, or else its last reply."""
    commands = [command(*words) for request in requests for words in request]
    data, before = b"".join(commands), len(client.replies())
    at, size = 0, rng.choice([len(commands[0]), len(data), 100])
    usual = rng.choice([5, 40, 3000]) + len(data) // 200
    while at < len(data):
        client.send(data[at : at + size])
        at, size = at + size, rng.randint(1, usual)
        await asyncio.sleep(rng.choice([0, 0, 0.0003, 0.002]))
    replies = iter((await client.wait(before + len(commands)))[before:])
    answers = [[parse(next(replies))[0] for _ in request] for request in requests]
    return [
        next((reply for reply in request_replies if isinstance(reply, Error)), request_replies[-1])
        for request_replies in answers
    ]


async def follow(
    rng: random.Random, clients: dict[str, ClusterClient], requests: list[Request], nodes: list[str]
) -> tuple[list[Any], int]:
    """The replies to requests that are first sent to ``nodes``, and the number of MOVED redirects."""
    replies: list[Any] = [None] * len(requests)
    waiting, redirects = dict(enumerate(nodes)), 0
    for _ in range(_REDIRECTS_MAX):
        shares = {name: [at for at, node in sorted(waiting.items()) if node == name] for name in clients}
        waiting = {}
        for name, share in shares.items():
            answers = await exchange(rng, clients[name], [requests[at] for at in share]) if share else []
            for at, reply in zip(share, answers, strict=True):
                replies[at] = reply
                if isinstance(reply, Error) and reply.text.startswith("MOVED"):
                    waiting[at] = f"n{int(reply.text.rpartition(':')[2]) - 6000}"
                    redirects += 1
    return replies, redirects


async def connections(rng: random.Random, cluster: SlotCluster) -> dict[str, ClusterClient]:
    clients = {name: cluster.client(name) for name in cluster.names}
    for client in clients.values() if rng.random() < 0.7 else ():
        assert await client.call(b"CLIENT", b"SETINFO", b"LIB-NAME", b"redis-py") == OK
    return clients


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(3, 12))]
)
def test_each_key_ends_with_its_last_write(seed: int) -> None:
    async def scenario() -> None:
        rng, model, redirects = random.Random(seed), {}, 0
        slots = [keys_of_one_slot(rng) for _ in range(3)]
        async with slot_cluster(3 + seed % 2, seed=seed) as cluster:
            for number in range(ROUNDS):
                if not number % 2:
                    clients = await connections(rng, cluster)
                believed = [rng.choice(cluster.names[:2]) for _ in slots]
                chosen = [rng.randrange(len(slots)) for _ in range(rng.choice([1, 3, 8, 30]))]
                requests = [draw_request(rng, slots[at]) for at in chosen]
                replies, moved = await follow(rng, clients, requests, [believed[at] for at in chosen])
                assert replies == [apply_to_model(model, request) for request in requests], (number, requests)
                redirects += moved
                await asyncio.sleep(rng.choice([0, 0.6]))
            keys = [key for slot_keys in slots for key in slot_keys]
            values = parse(await cluster.connect("n1").call(b"MGET", *keys))[0]
            assert values == [model.get(key) for key in keys]
        assert redirects

    run(scenario())
