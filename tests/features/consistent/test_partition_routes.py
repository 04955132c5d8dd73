"""The routes and the stored table follow each leader change, although they are updated incrementally."""

from __future__ import annotations

import random
from copy import deepcopy

import pytest

from sadik.features.consistent.hard_state import stored_states
from sadik.features.consistent.partition_routes import PartitionRoutes
from tests.features.consistent.harness import at_rest, bucket_at, call, strong_cluster
from tests.node.cluster import run


def check_against_a_new_computation(cluster, name):
    bucket = bucket_at(cluster, name)
    cached, new = bucket._routes, PartitionRoutes(bucket)
    new.not_serving, new._via, new._avoided = cached.not_serving, dict(cached._via), deepcopy(cached._avoided)
    new.on_layout()
    for is_forwarded in (False, True):
        assert cached.current(is_forwarded=is_forwarded) == new.current(is_forwarded=is_forwarded)
    hard_state = bucket.hard_state
    hard_state.save()
    stored = stored_states(dict(hard_state.store.engine.system_items()), hard_state.bucket.space)
    assert stored == {
        partition: (cursor.position, hard_state.conditions[partition])
        for partition, cursor in enumerate(hard_state.cursors)
    }


@pytest.mark.parametrize("seed", range(3))
def test_routes_and_table_stay_correct_throughout_crashes_and_restarts(seed):
    async def scenario():
        rng = random.Random(seed)
        async with strong_cluster(5, engine="log") as cluster:

            async def watch(names):
                for _ in range(40):
                    await cluster.pass_s(rng.choice((0.001, 0.01, 0.05, 0.2)))
                    check_against_a_new_computation(cluster, rng.choice(names))

            for _ in range(2):
                await call(cluster, rng.choice(cluster.names), "SET", rng.random(), "v")
                gone = rng.sample(cluster.names, rng.randint(1, 2))
                for name in gone:
                    cluster.crash(name)
                await watch([name for name in cluster.names if name not in gone])
                for name in gone:
                    await cluster.restart(name, agreed=False)
                await watch(cluster.names)
                await at_rest(cluster)

    run(scenario())


def test_routes_stay_the_same_object_while_no_route_changes():
    async def scenario():
        async with strong_cluster(4) as cluster:
            bucket = bucket_at(cluster, "n1")
            before = bucket.routes()
            bucket.on_cluster_change()
            assert bucket.routes() is before

    run(scenario())
