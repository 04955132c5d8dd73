"""A replica misses one kind of change, and then catches up with pages of a few records.

A single kind of change makes one side's records much denser than the other's, so either side's page may be
the shorter one.
"""

from __future__ import annotations

import random

import pytest

from sadik.features.consistent import state_transfer
from tests.features.consistent.harness import at_rest, records_at, replicas_of, strong_cluster, until_served
from tests.node.cluster import run

KEYS = 24
SLOTS = ("k", "k", "k", "other")
QUICK_SEEDS = 2


def key_of(number):
    return f"{{{SLOTS[number % len(SLOTS)]}}}{number}"


def some_of(rng):
    """Few of the old keys, many, or all."""
    return rng.sample(range(KEYS), rng.choice((3, 18, 22, KEYS)))


def add(rng):
    yield "MSET", *(word for number in range(KEYS, 4 * KEYS) for word in (key_of(number), "added"))


def replace(rng):
    yield "MSET", *(word for number in some_of(rng) for word in (key_of(number), "replaced"))


def delete(rng):
    yield "DEL", *map(key_of, some_of(rng))


def expire(rng):
    return [("PEXPIRE", key_of(number), 1) for number in some_of(rng)]


def flush(rng):
    yield ("FLUSHDB",)


def add_fields(rng):
    yield "HSET", "{k}hash", *(word for field in range(KEYS, 4 * KEYS) for word in (field, "added"))


def delete_fields(rng):
    yield "HDEL", "{k}hash", *some_of(rng)


KINDS = {kind.__name__: kind for kind in (add, replace, delete, expire, flush, add_fields, delete_fields)}


async def contents(cluster, name):
    keys = [key_of(number) for number in range(4 * KEYS)]
    fields = range(4 * KEYS)
    return await until_served(cluster, name, "MGET", *keys), await until_served(
        cluster, name, "HMGET", "{k}hash", *fields
    )


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=[pytest.mark.deep] * (seed >= QUICK_SEEDS)) for seed in range(8)]
)
@pytest.mark.parametrize("kind", KINDS)
def test_a_replica_that_was_away_ends_with_the_records_of_the_others(kind, seed, monkeypatch):
    """With an odd seed the leader dies, so the replica catches up as a candidate."""
    rng = random.Random(f"{kind} {seed}")
    monkeypatch.setattr(state_transfer, "PAGE_RECORDS", rng.randint(2, 5))
    monkeypatch.setattr(state_transfer, "BUFFER_BYTES_MAX", rng.choice((0, 300, 1 << 20)))

    async def scenario():
        async with strong_cluster(3, partitions=4, seed=seed) as cluster:
            leader, away, third = replicas_of(cluster, b"k")
            await until_served(
                cluster, leader, "MSET", *(word for key in range(KEYS) for word in (key_of(key), "old"))
            )
            await until_served(
                cluster, leader, "HSET", "{k}hash", *(word for key in range(KEYS) for word in (key, "old"))
            )
            await at_rest(cluster)
            before = records_at(cluster, away)
            await cluster.isolate(away)
            await contents(cluster, leader)
            for words in KINDS[kind](rng):
                assert not (await until_served(cluster, leader, *words)).startswith(b"-")
            await cluster.pass_s(0.01)
            expected = await contents(cluster, leader)
            # The leaders remove the records that no request can see: first elements, and then their keys.
            for name in (leader, third) * 2:
                while cluster.node(name).collect():
                    pass
            await contents(cluster, leader)
            records = records_at(cluster, third)
            assert records != before
            if seed % 2:
                cluster.crash(leader)
            await cluster.heal()
            await at_rest(cluster)
            assert await contents(cluster, away) == expected
            assert records_at(cluster, away) == records_at(cluster, third) == records

    run(scenario())
