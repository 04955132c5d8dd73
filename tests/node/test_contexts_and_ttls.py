"""Values with a TTL, replaced through their context by values with a shorter, longer or no TTL.

One replica acknowledges all writes without storing them, until most values have expired and been collected at
the other replicas. Then another replica does the same. Both also coordinate writes, and must resurrect
nothing. A small model predicts each key's values.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import NamedTuple

import pytest

from tests.node.cluster import Cluster, NodeClient, run

KEYS = [b"k%d" % number for number in range(24)]
TTLS_MS = (0, 0, 60, 300, 1200, 4000, 60_000)
"""0 means no TTL."""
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
    """A client's context, and the numbers of the writes that it has seen."""

    text: bytes
    seen: frozenset[int]


class KeyModel:
    """The expected values of a key."""

    def __init__(self) -> None:
        self.values: dict[int, Value] = {}
        self.contexts = [Context(b"", frozenset())]
        self.writes = 0

    def write(self, value: Value, seen: frozenset[int]) -> frozenset[int]:
        self.writes += 1
        self.values = {number: sibling for number, sibling in self.values.items() if number not in seen}
        self.values[self.writes] = value
        return seen | {self.writes}

    def living(self, now_ms: int) -> list[bytes]:
        return sorted(
            value.payload for value in self.values.values() if value.payload and value.ends_ms > now_ms
        )

    def newest(self, now_ms: int) -> bytes | None:
        """The newest write hides all others, even after it has expired."""
        latest = self.values[max(self.values)] if self.values else Value(None, 0)
        return latest.payload if latest.ends_ms > now_ms else None

    def is_sure(self, now_ms: int) -> bool:
        return all(abs(value.ends_ms - now_ms) > MARGIN_MS for value in self.values.values())


async def check(cluster: Cluster, client: NodeClient, name: bytes, key: KeyModel) -> None:
    """Read a key, compare with the model, and keep the context."""
    now_ms = cluster.running["n1"].clock.wall_ms()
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


async def scenario(seed: int) -> None:
    rng = random.Random(seed)
    async with Cluster(3, seed=seed) as cluster:
        clients = [cluster.connect(name) for name in cluster.names]
        keys = {name: KeyModel() for name in KEYS}

        async def change(name: bytes, key: KeyModel, ttls_ms: Sequence[int], client: NodeClient) -> None:
            if rng.random() < 0.3:
                await check(cluster, client, name, key)
                return
            context = key.contexts[-1] if rng.random() < 0.8 else rng.choice(key.contexts)
            now_ms = cluster.running["n1"].clock.wall_ms()
            if rng.random() < 0.15 and context.text:
                words, value = [b"SADIK.DEL", name, context.text], Value(None, 0)
            else:
                ttl_ms = rng.choice(ttls_ms)
                value = Value(b"value-%d" % key.writes, now_ms + ttl_ms if ttl_ms else NEVER)
                words = [b"SADIK.PUT", name, context.text, value.payload or b""]
                words += [b"TTL_MS", b"%d" % ttl_ms] if ttl_ms else []
            reply = await client.call(*words)
            assert reply.startswith(b"$"), reply
            seen = key.write(value, context.seen)
            if not reply.startswith(b"$-1"):
                key.contexts.append(Context(reply.split(b"\r\n")[1], seen))

        async def run_operations(
            count: int, ttls_ms: Sequence[int] = TTLS_MS, usual: NodeClient | None = None
        ) -> None:
            for _ in range(count):
                name = rng.choice(KEYS)
                client = usual if usual is not None and rng.random() < 0.5 else rng.choice(clients)
                await change(name, keys[name], ttls_ms, client)
                await cluster.pass_s(rng.choice((0.002, 0.002, 0.002, 0.07)))

        await run_operations(10)
        behind = None
        # Long-lived values are replaced through a node that has missed them.
        for away, ttls_ms in zip(rng.sample(range(3), 2), (LONG_MS, SHORT_MS), strict=True):
            undeafen = cluster.deafen(cluster.names[away])
            await run_operations(40, rng.choice((TTLS_MS, ttls_ms, ttls_ms)), behind)
            await cluster.pass_s(rng.choice((0.4, 2.5, 6.0)))
            for number, name in enumerate(cluster.names):
                if number != away:
                    cluster.node(name).collect()
            undeafen()
            behind = clients[away]
        await run_operations(rng.choice((0, 20)))
        await cluster.settle()
        for name, key in keys.items():
            await check(cluster, rng.choice(clients), name, key)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(10))
def test_each_value_lives_until_it_expires_or_a_write_supersedes_it(seed: int) -> None:
    run(scenario(seed))


@pytest.mark.sampled
@pytest.mark.deep
@pytest.mark.parametrize("seed", range(10, 30))
def test_values_match_the_model_with_more_seeds(seed: int) -> None:
    run(scenario(seed))
