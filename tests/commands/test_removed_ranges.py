"""Range removals from sorted sets remove the whole range and nothing else, on every code path."""

from __future__ import annotations

import asyncio
import random
import time

import pytest

from sadik.commands.handlers.datatypes import sorted_set_ranges, whole_collections
from sadik.ids import timestamp_at
from sadik.kernels import typed
from tests.api.resp_harness import decode
from tests.api.resp_node import running
from tests.node.cluster import Cluster, run


@pytest.fixture
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the part size, so that three members count as a large range."""
    monkeypatch.setattr(sorted_set_ranges, "PART_ELEMENTS", 2)
    monkeypatch.setattr(whole_collections, "PART_ELEMENTS", 2)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.usefixtures("small_parts")
def test_random_range_removals_match_a_model(seed: int) -> None:
    draw = random.Random(seed)

    async def scenario() -> None:
        async with running() as world:
            client, model = world.connect(), dict[bytes, int]()
            for _ in range(300):
                step = draw.randrange(8)
                if step < 5:
                    name, score = b"%d" % draw.randrange(20), draw.randrange(20)
                    is_increment = step == 4
                    words = (b"ZINCRBY", b"z", b"%d" % score, name)
                    await client.call(*(words if is_increment else (b"ZADD", *words[1:])))
                    model[name] = score + model.get(name, 0) * is_increment
                    continue
                ranked = sorted(model, key=lambda name: (model[name], name))
                low, high = sorted((draw.randrange(20), draw.randrange(20)))
                if step == 5:
                    removed = ranked[low : high + 1]
                    words = (b"ZREMRANGEBYRANK", b"z", b"%d" % low, b"%d" % high)
                else:
                    removed = [name for name in ranked if low <= model[name] <= high]
                    words = (b"ZREMRANGEBYSCORE", b"z", b"%d" % low, b"%d" % high)
                assert await client.call(*words) == b":%d\r\n" % len(removed)
                for name in removed:
                    del model[name]
                found = decode(await client.call(b"ZRANGE", b"z", b"0", b"-1", b"WITHSCORES"))
                assert dict(zip(found[::2], map(int, found[1::2]), strict=True)) == model
                assert await client.call(b"EXISTS", b"z") == b":%d\r\n" % bool(model)

    asyncio.run(scenario())


def add_words(count: int, first: int = 0) -> list[bytes]:
    return [b"ZADD", b"z", *(part for i in range(first, first + count) for part in (b"%d" % i, b"m%d" % i))]


def test_a_large_range_is_removed_quickly() -> None:
    """The key keeps its TTL while a member remains, and has none when it is recreated."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            for first in range(0, 20_000, 5000):
                await client.call(*add_words(5000, first))
            await client.call(b"PEXPIRE", b"z", b"90000")
            before = time.process_time()
            assert await client.call(b"ZREMRANGEBYSCORE", b"z", b"-inf", b"(19999") == b":19999\r\n"
            assert time.process_time() - before < 0.2
            assert await client.call(b"PTTL", b"z") == b":90000\r\n"
            assert decode(await client.call(b"ZRANGE", b"z", b"0", b"-1")) == [b"m19999"]
            await client.call(*add_words(1000))
            assert await client.call(b"ZREMRANGEBYRANK", b"z", b"0", b"-1") == b":1001\r\n"
            assert await client.call(b"EXISTS", b"z") == b":0\r\n"
            await client.call(*add_words(1))
            assert await client.call(b"PTTL", b"z") == b":-1\r\n"
            assert await client.call(b"ZCARD", b"z") == b":1\r\n"

    asyncio.run(scenario())


@pytest.mark.usefixtures("small_parts")
def test_clear_timestamp_is_older_than_writes_in_flight() -> None:
    """Another node may be writing a member that no other replica has seen yet. The clear must not hide it."""

    async def scenario() -> None:
        async with Cluster(3, limits={"request_timeout_ms": 500, "clock_offset_max_ms": 200}) as cluster:
            client, clock = cluster.connect("n1"), cluster.running["n1"].clock
            await client.call(*add_words(9))
            first_ms = clock.wall_ms()
            await cluster.pass_s(2)
            await client.call(*add_words(9, 9))
            assert await client.call(b"ZREMRANGEBYSCORE", b"z", b"-inf", b"+inf") == b":18\r\n"
            cleared_at = typed.look(cluster.holds("n1", b"z"), 0, clock.wall_ms()).cleared_at
            assert 0 < cleared_at <= timestamp_at(first_ms + 1)
            await cluster.settle()
            for name in cluster.names:
                assert await cluster.connect(name).call(b"EXISTS", b"z") == b":0\r\n"

    run(scenario())
