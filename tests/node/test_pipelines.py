"""Pipelines of mixed commands on one connection: each command sees the effects of all earlier ones."""

from __future__ import annotations

import random

import pytest

from tests.api.resp_node import OK, array, bulk, command
from tests.node.cluster import Cluster, run

KEYS = [b"a", b"b", b"c", b"d"]
SECONDS = b"1000"


class Model:
    """Keys with their values, and those of them that expire."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.expiring: set[bytes] = set()

    def put(self, key: bytes, value: bytes, *, expires: bool = False) -> bytes:
        self.values[key] = value
        (self.expiring.add if expires else self.expiring.discard)(key)
        return OK

    def drop(self, keys: list[bytes]) -> bytes:
        existing = {key for key in keys if key in self.values}
        for key in existing:
            del self.values[key]
            self.expiring.discard(key)
        return b":%d\r\n" % len(existing)

    def answer(self, words: list[bytes]) -> bytes:
        """Apply a command, and return its reply."""
        name, key, *rest = words
        value = self.values.get(key)
        match name:
            case b"SET" | b"SETEX":
                return self.put(key, rest[-1] if name == b"SETEX" else rest[0], expires=len(rest) > 1)
            case b"MSET":
                for pair_key, pair_value in zip(words[1::2], words[2::2], strict=True):
                    self.put(pair_key, pair_value)
                return OK
            case b"DEL" | b"UNLINK":
                return self.drop(words[1:])
            case b"GETDEL":
                self.drop([key])
                return bulk(value)
            case b"GET":
                return bulk(value)
            case b"MGET":
                return array([bulk(self.values.get(word)) for word in words[1:]])
            case b"EXISTS":
                return b":%d\r\n" % sum(word in self.values for word in words[1:])
            case b"STRLEN":
                return b":%d\r\n" % len(value or b"")
            case b"TYPE":
                return b"+none\r\n" if value is None else b"+string\r\n"
            case b"TTL":
                return b":-2\r\n" if value is None else b":1000\r\n" if key in self.expiring else b":-1\r\n"
            case b"GETRANGE":
                return bulk((value or b"")[1:3])
            case b"APPEND":
                self.values[key] = (value or b"") + rest[0]
                return b":%d\r\n" % len(self.values[key])
            case b"SETNX":
                return b":0\r\n" if value is not None else self.put(key, rest[0]) and b":1\r\n"
            case b"PERSIST":
                had_ttl = key in self.expiring
                self.expiring.discard(key)
                return b":%d\r\n" % had_ttl
        raise AssertionError(name)


def random_command(rng: random.Random) -> list[bytes]:
    """A random command. Most are simple reads and writes."""
    key, value = rng.choice(KEYS), b"%d" % rng.randrange(10**6)
    keys = rng.choices(KEYS, k=rng.randint(1, 5))
    return rng.choice(
        [
            *([b"SET", key, value], [b"SET", key, value, b"EX", SECONDS], [b"SETEX", key, SECONDS, value]),
            [b"MSET", *(word for key in keys for word in (key, value + key))],
            *([b"DEL", *keys], [b"UNLINK", key], [b"GET", key], [b"GET", key], [b"MGET", *keys]),
            *([b"EXISTS", *keys], [b"STRLEN", key], [b"TYPE", key], [b"TTL", key]),
            *([b"GETRANGE", key, b"1", b"2"], [b"APPEND", key, value], [b"SETNX", key, value]),
            *([b"PERSIST", key], [b"GETDEL", key]),
        ]
    )


@pytest.mark.parametrize("nodes", [1, 3, 5])
@pytest.mark.parametrize("seed", range(3))
def test_pipeline_replies_match_a_dict_model(nodes: int, seed: int) -> None:
    async def scenario() -> None:
        rng = random.Random(seed)
        async with Cluster(nodes) as cluster:
            model = Model()
            for name in cluster.names * 4 if nodes == 1 else cluster.names:
                client = cluster.connect(name)
                commands = [random_command(rng) for _ in range(150)]
                client.send(b"".join(command(*words) for words in commands))
                replies = await client.wait(len(commands))
                for number, (words, reply) in enumerate(zip(commands, replies, strict=True)):
                    assert reply == model.answer(words), (name, number, words)
                # The next node may be behind for a moment.
                await cluster.settle()

    run(scenario())
