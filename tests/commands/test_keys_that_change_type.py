"""A key that is a counter, a string and each kind of collection in turn answers as in Redis."""

from __future__ import annotations

import random

import pytest

from tests.api.resp_harness import Redis
from tests.api.typed_replies import expected, flat, needs_redis, replies, words

FILL = ["sadd k m", "hset k m 1", "zadd k 1 m", "hincrby k m 2", "zincrby k 2 m"]
EMPTY = ["srem k m", "spop k", "hdel k m", "zrem k m", "zpopmin k", "zmpop 1 k min", "del k", "rename k l"]
WRITE = ["incr k", "decrby k 3", "incrbyfloat k 1.5", "append k 1", "setbit k 7 1", "set k 5", "expire k 100"]
INSPECT = [
    "type k",
    "exists k",
    "ttl k",
    "get k",
    "scard k",
    "hlen k",
    "zcard k",
    "copy k c replace",
    "del k",
]


@needs_redis
@pytest.mark.parametrize("fill", FILL)
@pytest.mark.parametrize("write", WRITE)
def test_a_key_whose_collection_was_emptied_behaves_as_a_new_key(redis: Redis, fill: str, write: str) -> None:
    lines = [
        line
        for empty in EMPTY
        for line in ["del k", fill, empty, write, write, *INSPECT[:7], "incr k", "get k"]
    ]
    commands = [words(line) for line in lines]
    for index, (ours, theirs) in enumerate(zip(replies(commands), expected(redis, commands), strict=True)):
        assert flat(ours) == flat(theirs), lines[: index + 1][-14:]


@needs_redis
@pytest.mark.parametrize("nodes", [1, 5])
def test_random_changes_of_type(redis: Redis, nodes: int) -> None:
    rng = random.Random(nodes)
    lines = [rng.choice(rng.choice([FILL, EMPTY, WRITE, INSPECT])) for _ in range(1500)]
    commands = [words(line) for line in lines]
    for index, (ours, theirs) in enumerate(
        zip(replies(commands, nodes), expected(redis, commands), strict=True)
    ):
        assert flat(ours) == flat(theirs), lines[: index + 1][-14:]
