"""Values that live for a while, replaced by their context with others that live shorter, longer or for ever.

One replica acknowledges everything and stores nothing of it, until most values have expired at the others,
which have collected them. Then another one does. Both coordinate writes, too, and bring nothing back. A
small model says which values a key has.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import NamedTuple

import pytest

from tests.node.cluster import Cluster, NodeClient, run

KEYS = [b"k%d" % number for number in range(24)]
TIMES_MS = (0, 0, 60, 300, 1200, 4000, 60_000)
"""To live; 0: for ever."""
LONG_MS, SHORT_MS = (0, 0, 4000, 60_000), (60, 300, 1200)
MARGIN_MS = 4
NEVER = 1 << 62


class Value(NamedTuple):
    """A value or delete that the model expects.

    Attributes:
        payload: A unique value; None for a delete.
    """

    payload: bytes | None
    ends_ms: int


class Context(NamedTuple):
    """As a client holds it, and the numbers of the writes that it has seen."""

    text: bytes
    seen: frozenset[int]


class Key:
    """What a key must have."""

    def __init__(self) -> None:
        self.values: dict[int, Value] = {}
        self.contexts = [Context(b"", frozenset())]
        self.writes = 0

    def write(self, value: Value, seen: frozenset[int]) -> frozenset[int]:
        self.writes += 1
        self.values = {number: one for number, one in self.values.items() if number not in seen}
        self.values[self.writes] = value
        return seen | {self.writes}

    def living(self, now_ms: int) -> list[bytes]:
        return sorted(
            value.payload for value in self.values.values() if value.payload and value.ends_ms > now_ms
        )

    def newest(self, now_ms: int) -> bytes | None:
        """The newest event hides all others, also when it is over."""
        one = self.values[max(self.values)] if self.values else Value(None, 0)
        return one.payload if one.ends_ms > now_ms else None

    def is_sure(self, now_ms: int) -> bool:
        return all(abs(value.ends_ms - now_ms) > MARGIN_MS for value in self.values.values())


async def check(cluster: Cluster, client: NodeClient, name: bytes, key: Key) -> None:
    """Read a key, compare with the model, and keep the context."""
    now_ms = cluster.lives["n1"].clock.wall_ms()
    if not key.is_sure(now_ms):
        return
    lines = (await client.call(b"SADIK.GET", name)).split(b"\r\n")
    payloads = sorted(line for line in lines if line.startswith(b"value-"))
    assert payloads == key.living(now_ms), (name, key.values, now_ms)
    seen = key.contexts[-1].seen | frozenset(key.values)
    key.contexts.append(Context(lines[2], seen))
    newest = key.newest(now_ms)
    found = await client.call(b"GET", name)
    assert found == (b"$-1\r\n" if newest is None else b"$%d\r\n%b\r\n" % (len(newest), newest)), (
        name,
        key.values,
    )


async def story(seed: int) -> None:
    rng = random.Random(seed)
    async with Cluster(3, seed=seed) as cluster:
        clients = [cluster.connect(name) for name in cluster.names]
        keys = {name: Key() for name in KEYS}

        async def change(name: bytes, key: Key, times_ms: Sequence[int], client: NodeClient) -> None:
            if rng.random() < 0.3:
                await check(cluster, client, name, key)
                return
            context = key.contexts[-1] if rng.random() < 0.8 else rng.choice(key.contexts)
            now_ms = cluster.lives["n1"].clock.wall_ms()
            if rng.random() < 0.15 and context.text:
                words, value = [b"SADIK.DEL", name, context.text], Value(None, 0)
            else:
                ttl_ms = rng.choice(times_ms)
                value = Value(b"value-%d" % key.writes, now_ms + ttl_ms if ttl_ms else NEVER)
                words = [b"SADIK.PUT", name, context.text, value.payload or b""]
                words += [b"TTL_MS", b"%d" % ttl_ms] if ttl_ms else []
            reply = await client.call(*words)
            assert reply.startswith(b"$"), reply
            seen = key.write(value, context.seen)
            if not reply.startswith(b"$-1"):
                key.contexts.append(Context(reply.split(b"\r\n")[1], seen))

        async def some(
            count: int, times_ms: Sequence[int] = TIMES_MS, usual: NodeClient | None = None
        ) -> None:
            for _ in range(count):
                name = rng.choice(KEYS)
                client = usual if usual is not None and rng.random() < 0.5 else rng.choice(clients)
                await change(name, keys[name], times_ms, client)
                await cluster.pass_s(rng.choice((0.002, 0.002, 0.002, 0.07)))

        await some(10)
        behind = None
        # Values that will be there for long are replaced by others, through a node that has not heard of
        # them.
        for away, times_ms in zip(rng.sample(range(3), 2), (LONG_MS, SHORT_MS), strict=True):
            hear = cluster.deafen(cluster.names[away])
            await some(40, rng.choice((TIMES_MS, times_ms, times_ms)), behind)
            await cluster.pass_s(rng.choice((0.4, 2.5, 6.0)))
            for number, name in enumerate(cluster.names):
                if number != away:
                    cluster.node(name).collect()
            hear()
            behind = clients[away]
        await some(rng.choice((0, 20)))
        await cluster.settle()
        for name, key in keys.items():
            await check(cluster, rng.choice(clients), name, key)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(10))
def test_each_value_is_there_until_its_time_or_a_write_that_has_seen_it(seed: int) -> None:
    run(story(seed))


@pytest.mark.sampled
@pytest.mark.deep
@pytest.mark.parametrize("seed", range(10, 30))
def test_the_same_with_more_seeds(seed: int) -> None:
    run(story(seed))
