"""Random writes to a few keys, and the ways in which a client sends them."""

from __future__ import annotations

import random

from tests.api.resp_node import command, reply_end
from tests.node.cluster import NodeClient

KEYS = (b"a", b"b")
ELEMENTS = (b"x", b"y", b"z")
KEPT = b"kept"
"""A member of each collection that is never removed.

Otherwise a node that has missed the removal of the last member would report that the collection exists.
"""
Words = list[bytes]


def random_write(rng: random.Random, kind: str | None = None) -> Words:
    """Return a random write command, mostly for values of one ``kind``, or of any kind."""
    key, member, number = rng.choice(KEYS), rng.choice(ELEMENTS), b"%d" % rng.randint(1, 9)
    kinds = {
        "set": [
            [b"SADD", key, KEPT, member],
            [b"SADD", key, KEPT, *ELEMENTS[:2]],
            [b"SREM", key, member],
        ],
        "hash": [
            [b"HSET", key, KEPT, b"0", member, number],
            [b"HDEL", key, member],
            [b"HINCRBY", key, KEPT, number],
        ],
        "sorted": [
            [b"ZADD", key, b"0", KEPT, number, member],
            [b"ZREM", key, member],
            [b"ZINCRBY", key, number, KEPT],
        ],
        "plain": [
            [b"INCRBY", key, number],
            [b"SET", key, number],
            [b"SET", key, number, b"EX", b"5000"],
            [b"SETNX", key, number],
            [b"APPEND", key, number],
        ],
    }
    any_kind = [
        [b"DEL", key],
        [b"DEL", key],
        [b"EXPIRE", key, b"5000"],
        [b"PEXPIRE", key, b"200"],
        [b"PERSIST", key],
    ]
    chosen = (
        kinds[kind]
        if kind is not None and rng.random() < 0.9
        else [words for commands in kinds.values() for words in commands]
    )
    return rng.choice([*chosen, *any_kind])


async def answers_of(client: NodeClient, way: str, asked: list[Words]) -> list[bytes]:
    """The answers to some commands that a client sends one by one, together, or in scripts."""
    if way == "alone":
        return [await client.call(*words) for words in asked]
    if way == "script":
        script = [b"EVAL", b"return redis.pcall(unpack(ARGV))", b"1"]
        return [await client.call(*script, words[1], *words) for words in asked]
    before = len(client.replies())
    if way == "pipeline":
        client.send(b"".join(command(*words) for words in asked))
        return (await client.wait(before + len(asked)))[before:]
    client.send(b"".join(command(*words) for words in [[b"MULTI"], *asked, [b"EXEC"]]))
    reply = (await client.wait(before + len(asked) + 2))[-1]
    found, at = [], reply.index(b"\n") + 1
    while at < len(reply) and (end := reply_end(reply, at)) is not None:
        found.append(reply[at:end])
        at = end
    return found
