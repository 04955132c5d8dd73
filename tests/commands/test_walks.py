"""Random commands get the same replies as in a real Redis. Skipped if redis-server is not installed.

This holds for each way of sending them, both kinds of bucket, each cluster size, and at a node that has
missed writes.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from tests.api.resp_harness import REDIS_SERVER, SERVERS, Redis, running_redis
from tests.commands.nodes import BUCKETS, WAYS, serving
from tests.commands.walk import (
    differences,
    first_difference,
    planned,
)
from tests.node.cluster import run

pytestmark = pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")


@pytest.fixture(scope="module")
def redis_8(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Redis]:
    if "redis-8" not in SERVERS:
        pytest.skip("Redis 8 is not installed")
    with running_redis(str(tmp_path_factory.mktemp("redis")), SERVERS["redis-8"]) as port:
        connection = Redis(port)
        yield connection
        connection.close()


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(number, marks=pytest.mark.deep) for number in range(1, 8))]
)
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize(
    ("count", "state"), [(1, "healthy"), (3, "healthy"), (3, "behind"), (5, "healthy"), (5, "behind")]
)
def test_walk(redis: Redis, count: int, state: str, bucket: str, way: str, seed: int) -> None:
    found = differences(redis, count, state, bucket, way, seed)
    assert not found, "\n" + "\n\n".join(found)


@pytest.mark.sampled
@pytest.mark.deep
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize(("count", "behind"), [(1, ""), (3, "n1"), (5, "n2")])
def test_walk_with_fields_that_expire(redis_8: Redis, count: int, behind: str, bucket: str, way: str) -> None:
    rng = random.Random(f"{count}/{bucket}/{way}")
    parts = planned(redis_8, rng, ["fields"], "{f}", way, 30)

    async def scenario() -> str:
        async with serving(count, bucket) as nodes:
            return await first_difference(nodes, parts, way, rng, behind)

    assert not (found := run(scenario())), found
