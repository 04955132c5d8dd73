"""The coordinator of a command that needs the old value."""

from __future__ import annotations

from sadik.node.buckets.registry import BucketProperties
from sadik.node.coordinator.routing_inputs import RoutingInputs, RoutingMode
from tests.node.cluster import Cluster, run


def test_updates_of_a_key_go_to_its_first_primary_that_is_not_demoted() -> None:
    """Reads, and writes that need no old value, stay at a node that holds the key."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            key = cluster.keys_of([])[0]
            first, second, third, *others = cluster.preference(key)

            def routes(bucket: bytes = b"0") -> dict[str, str | None]:
                return {name: cluster.node(name).routing.route(bucket, key) for name in cluster.names}

            def holders() -> dict[str, str | None]:
                return {name: cluster.node(name).routing.replica_for(b"0", key) for name in cluster.names}

            assert routes() == dict.fromkeys(cluster.names, first) | {first: None}
            assert holders() == dict.fromkeys((first, second, third)) | dict.fromkeys(others, first)
            async with cluster.demoting(first):
                assert routes() == dict.fromkeys(cluster.names, second) | {second: None}
                assert holders() == {first: second, second: None, third: None} | dict.fromkeys(others, second)
            async with cluster.demoting(*cluster.names):
                assert routes() == dict.fromkeys(cluster.names, first) | {first: None}
            await cluster.node(first).bucket_changes.set_properties(
                b"0", BucketProperties(updates="anywhere")
            )
            await cluster.wait_until(
                lambda: all(cluster.node(name).buckets.properties(b"0").updates for name in cluster.names)
            )
            assert routes() == holders()
            assert cluster.node(third).routing.route(b"0", key, single=True) == first

    run(scenario())


def test_the_one_coordinator_of_a_bucket_is_degraded_only_if_all_nodes_are() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            node = cluster.node("n1")
            node.buckets.set_properties(b"0", BucketProperties(updates="one"))
            view, bucket = node.batches.view, node.buckets.get(b"0")

            def leader(demoted):
                inputs = RoutingInputs(view, frozenset(demoted), modes={b"0": RoutingMode("one")})
                return inputs.rule(bucket).sole_coordinator

            for number, healthy in enumerate(view.nodes):
                assert leader(set(view.nodes) - {healthy}) == number
            assert leader(view.nodes) == leader(())

    run(scenario())
