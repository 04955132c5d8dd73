"""The coordinator of a command that needs the old value."""

from __future__ import annotations

import random

import pytest

from sadik.ids import NodeId
from sadik.members.view import NOBODY, View
from sadik.node.buckets.registry import BucketProperties
from sadik.node.coordinator.routing import leader, updaters
from tests.node.cluster import cluster, run


def test_updates_of_a_key_meet_at_one_primary_that_is_fit() -> None:
    """Reads, and writes that need no old value, stay at a node that holds the key."""

    async def story() -> None:
        async with cluster(5) as one:
            key = one.keys_of([])[0]
            first, second, third, *others = one.preference(key)

            def routes(bucket: bytes = b"0") -> dict[str, str | None]:
                return {name: one.node(name).coordinator.route(bucket, key) for name in one.names}

            def holders() -> dict[str, str | None]:
                return {name: one.node(name).coordinator.holder(b"0", key) for name in one.names}

            assert routes() == dict.fromkeys(one.names, first) | {first: None}
            assert holders() == dict.fromkeys((first, second, third)) | dict.fromkeys(others, first)
            for name in one.names:
                one.node(name).coordinator.health.degraded = frozenset({first})
            assert routes() == dict.fromkeys(one.names, second) | {second: None}
            assert holders() == {first: second, second: None, third: None} | dict.fromkeys(others, second)
            for name in one.names:
                one.node(name).coordinator.health.degraded = frozenset(one.names)
            assert routes() == dict.fromkeys(one.names, first) | {first: None}
            await one.node(first).coordinator.set_properties(b"0", BucketProperties(updates="anywhere"))
            await one.wait_until(
                lambda: all(one.node(name).coordinator.properties(b"0").updates for name in one.names)
            )
            assert routes() == holders()
            assert one.node(third).coordinator.route(b"0", key, single=True) == first

    run(story())


@pytest.mark.parametrize("nodes", [1, 3, 6])
def test_batches_send_updates_to_the_same_node(nodes: int) -> None:
    """Whoever is down or unfit, also where no primary is up."""

    async def story() -> None:
        async with cluster(nodes) as one:
            coordinator = one.node("n1").coordinator
            rng = random.Random(nodes)
            for _ in range(20):
                view = coordinator.view
                up = {name for name in view.nodes if rng.random() < 0.6}
                coordinator.on_view(View(view.number + 1, view.layout, NodeId("n1"), up))
                view, degraded = coordinator.view, frozenset(rng.choices(view.nodes, k=rng.randrange(3)))
                coordinator.health.degraded = degraded
                chosen = updaters(view, view.targets(3), degraded)
                for number in range(50):
                    key = b"key-%d" % number
                    found = int(chosen[view.partition_of(one.digest(key))])
                    node = None if found in (view.me, NOBODY) else view.nodes[found]
                    assert coordinator.route(b"0", key) == node

    run(story())


def test_the_one_coordinator_of_a_bucket_is_degraded_only_if_all_nodes_are() -> None:
    async def story() -> None:
        async with cluster(3) as one:
            node = one.node("n1")
            node.buckets.set_properties(b"0", BucketProperties(updates="one"))
            view, bucket = node.coordinator.view, node.buckets.get(b"0")
            for number, healthy in enumerate(view.nodes):
                assert leader(view, bucket, set(view.nodes) - {healthy}) == number
            assert leader(view, bucket, view.nodes) == leader(view, bucket, ())

    run(story())
