"""Helpers that run commands on collections against Sadik and a real Redis, and compare the replies."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

import pytest
from hypothesis import strategies as st

from tests.api.resp_harness import REDIS_SERVER, Redis
from tests.api.resp_node import command
from tests.node.cluster import Cluster, run

needs_redis = pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")
ELEMENTS = st.sampled_from([b"", b"a", b"b", b"member 3", b"\xff\r\n"])
SCORES = st.sampled_from([b"0", b"1", b"-3", b"2.5", b"1e3", b"-inf", b"inf", b"x", b"0.125"])
ZADD_OPTIONS = st.lists(st.sampled_from([b"nx", b"XX", b"GT", b"lt", b"CH", b"incr"]), max_size=2)


def words(line: str) -> list[bytes]:
    """A command as a shell reads it; ``\\xff`` is any byte."""
    return [word.encode("latin-1") for word in shlex.split(line)]


def replies(commands: Sequence[Sequence[bytes]], nodes: int = 1) -> list[bytes]:
    """The replies of a new cluster to one client that sends all commands as a pipeline."""

    async def scenario() -> list[bytes]:
        async with Cluster(nodes) as cluster:
            client = cluster.connect("n1")
            client.send(b"".join(command(*sent) for sent in commands))
            return await client.wait(len(commands))

    return run(scenario())


def expected(redis: Redis, commands: Sequence[Sequence[bytes]]) -> list[bytes]:
    """The replies of Redis, starting from an empty store."""
    redis.pipeline([[b"FLUSHALL"], [b"HELLO", b"2"]])
    return redis.pipeline(commands)


def flat(reply: bytes) -> list[bytes]:
    """The sorted lines of a reply, for comparing unordered collections."""
    return sorted(reply.split(b"\r\n"))


def beside_redis(redis: Redis, text: str, *, resp3: bool) -> list[tuple[str, list[bytes], list[bytes]]]:
    """Each command of a text, with the replies of Sadik and Redis as normalised by ``flat``."""
    lines = [f"hello {2 + resp3}", *lines_of(text)]
    commands = [words(line) for line in lines]
    both = zip(lines, replies(commands), expected(redis, commands), strict=True)
    return [(line, flat(own), flat(theirs)) for line, own, theirs in both][1:]


def compare(redis, lines, nodes=1, resp3=False):
    """Check that a new cluster gives the replies of Redis to these commands."""
    commands = [words(line) for line in [f"hello {2 + resp3}", *lines]]
    for line, own, theirs in zip(
        lines, replies(commands, nodes)[1:], expected(redis, commands)[1:], strict=True
    ):
        assert own == theirs, line


def lines_of(text):
    """The commands of a text, which are separated by line ends or ``|``."""
    return text.strip().replace("\n", "|").split("|")


@st.composite
def sorted_set_commands(draw: st.DrawFn) -> list[bytes]:
    """A command on one of two keys."""
    name = draw(
        st.sampled_from([*[b"ZADD"] * 4, b"ZINCRBY", b"ZREM", b"ZSCORE", b"ZMSCORE", b"DEL", b"SET", b"TYPE"])
    )
    key = draw(st.sampled_from([b"z", b"k"]))
    if name == b"ZADD":
        pairs = draw(st.lists(st.tuples(SCORES, ELEMENTS), min_size=1, max_size=3))
        return [name, key, *draw(ZADD_OPTIONS), *(word for pair in pairs for word in pair)]
    if name == b"ZINCRBY":
        return [name, key, draw(SCORES), draw(ELEMENTS)]
    if name in (b"ZREM", b"ZMSCORE"):
        return [name, key, *draw(st.lists(ELEMENTS, min_size=1, max_size=3))]
    return [name, key, *([draw(ELEMENTS)] if name in (b"ZSCORE", b"SET") else [])]


async def blocked_client(cluster, name, line):
    """A new client whose command waits for its reply."""
    client = cluster.connect(name)
    client.send(command(*words(line)))
    await cluster.pass_s(0.02)
    assert client.replies() == []
    return client
