"""Commands that replace a key by a large collection. Readers at each node see the old key or the new one."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from tests.commands.nodes import BUCKETS, Caller, Error, Nodes, serving
from tests.node.cluster import run

pytestmark = pytest.mark.usefixtures("spread_owners")

NAMES = ("n1", "n2", "n3")
OLD, NEW = 1100, 3000
FORMS = {
    "zset": ("ZADD", "ZCARD"),
    "set": ("SADD", "SCARD"),
    "list": ("RPUSH", "LLEN"),
    "hash": ("HSET", "HLEN"),
}


async def fill(caller: Caller, kind: str, key: str, count: int) -> None:
    for first in range(0, count, 1000):
        numbers = range(first, min(first + 1000, count))
        words = [word for number in numbers for word in [number] * (2 if kind in ("zset", "hash") else 1)]
        assert not isinstance(await caller(FORMS[kind][0], key, *words), Error)


async def sizes_during(nodes: Nodes, words: list[Any], read: list[str]) -> set[Any]:
    """The replies that readers at all nodes get before, during and after a command."""
    found, readers = set(), [nodes.caller(name) for name in NAMES]

    async def poll(reader: Caller) -> None:
        while not command.done():
            found.add(await reader(*read))
        found.add(await reader(*read))

    found.add(await readers[0](*read))
    command = asyncio.ensure_future(nodes.caller("n2")(*words))
    await asyncio.gather(*map(poll, readers))
    assert not isinstance(command.result(), Error), command.result()
    return found


@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize(
    ("kind", "command"),
    [
        ("zset", "RENAME {r}next {r}"),
        ("hash", "COPY {r}next {r} REPLACE"),
        ("zset", "RESTORE {r} 0 payload REPLACE"),
        ("zset", "ZUNIONSTORE {r} 1 {r}next"),
        ("zset", "ZRANGESTORE {r} {r}next 0 -1"),
        ("set", "SUNIONSTORE {r} {r}next"),
        ("list", "SORT {r}next STORE {r}"),
    ],
)
def test_readers_see_the_old_collection_or_the_new_one(bucket, kind, command):
    async def scenario() -> None:
        async with serving(3, bucket) as nodes:
            nodes.jitter(1)
            caller = nodes.caller("n1")
            await fill(caller, kind, "{r}", OLD)
            await fill(caller, kind, "{r}next", NEW)
            words = command.split()
            if "payload" in words:
                words[3] = (await caller("DUMP", "{r}next")).encode("latin-1")
            assert await sizes_during(nodes, words, [FORMS[kind][1], "{r}"]) == {OLD, NEW}

    run(scenario())


@pytest.mark.parametrize("count", [3, 5])
def test_a_rename_between_coordinators_shows_no_part_of_the_new_key(count):
    async def scenario() -> None:
        async with serving(count, "plain") as nodes:
            nodes.jitter(1)
            caller, first = nodes.caller("n1"), nodes.preference(b"ranking")[0]
            sources = [
                key for key in map("next{}".format, range(30)) if nodes.preference(key.encode())[0] != first
            ]
            await fill(caller, "zset", "ranking", OLD)
            for source, before, size in (sources[0], OLD, NEW), (sources[1], NEW, OLD):
                await fill(caller, "zset", source, size)
                found = await sizes_during(nodes, ["RENAME", source, "ranking"], ["ZCARD", "ranking"])
                assert found == {before, size}
                assert await caller("EXISTS", source) == 0

    run(scenario())


@pytest.mark.deep
@pytest.mark.parametrize("bucket", BUCKETS)
def test_the_largest_collection_of_one_commit(bucket):
    async def scenario() -> None:
        async with serving(3, bucket) as nodes:
            nodes.jitter(1)
            caller = nodes.caller("n1")
            await fill(caller, "zset", "{r}", OLD)
            await fill(caller, "zset", "{r}next", 100_000)
            assert await sizes_during(nodes, ["RENAME", "{r}next", "{r}"], ["ZCARD", "{r}"]) == {OLD, 100_000}

    run(scenario())
