"""Strongly consistent buckets alongside the mechanisms of eventually consistent ones."""

from __future__ import annotations

import pytest

from sadik.errors import Unavailable
from sadik.kernels import replica, versions
from sadik.node.buckets.registry import BucketProperties
from sadik.node.data.items import HashedKey
from tests.api.resp_node import OK, bulk
from tests.features.consistent.harness import at_rest, call, records_at, strong_cluster, until_served
from tests.node.cluster import BUCKET, Cluster, run


def test_no_hint_repair_or_anti_entropy_can_write_to_a_strongly_consistent_bucket():
    async def scenario():
        async with strong_cluster(3) as cluster:
            await call(cluster, "n1", "SET", "k", "v")
            await at_rest(cluster)
            node, before = cluster.node("n2"), records_at(cluster, "n2")
            stray = versions.event(b"", None, 77, node.hybrid.mint(), payload=b"stray")
            named = [HashedKey.of(node.buckets.get(bucket), b"k") for bucket in (BUCKET, b"plain")]
            statuses = node.store.merge_items([(key.digest, key.name, stray) for key in named])
            assert list(statuses) == [replica.INVALID, replica.MERGED]
            await cluster.repair()
            assert records_at(cluster, "n2") == before
            assert await call(cluster, "n2", "GET", "k") == bulk(b"v")

    run(scenario())


def test_anti_entropy_does_not_resurrect_a_key_that_the_leader_has_removed():
    async def scenario():
        async with strong_cluster(3) as cluster:
            await call(cluster, "n1", "SET", "k", "v")
            await at_rest(cluster)
            digest = next(iter(records_at(cluster, "n1")))
            cluster.node("n1").engine.remove(digest)
            cluster.node("n1").trees.rebuild()
            await cluster.repair()
            assert not records_at(cluster, "n1")
            assert digest in records_at(cluster, "n2")

    run(scenario())


def test_an_idle_strongly_consistent_bucket_writes_nothing():
    async def scenario():
        async with strong_cluster(3) as cluster:
            await call(cluster, "n1", "SET", "k", "v")
            await at_rest(cluster)
            tickets = [cluster.node(name).store.ticket_last for name in cluster.names]
            await call(cluster, "n2", "MGET", "k", "a", "b")
            await cluster.pass_s(10)
            assert [cluster.node(name).store.ticket_last for name in cluster.names] == tickets

    run(scenario())


def test_a_bucket_with_keys_is_not_converted_while_a_member_without_data_is_down():
    async def scenario():
        async with Cluster(4, spares=1, engine="log") as cluster:
            await cluster.set("n1", b"k", b"v")
            cluster.crash("n4")
            await cluster.pass_s(0.5)
            with pytest.raises(Unavailable, match=r"n4 cannot be reached.*; nothing was done"):
                await cluster.node("n1").bucket_changes.set_properties(
                    BUCKET, BucketProperties(consistent=True)
                )
            assert await call(cluster, "n2", "SET", "k", "v") == OK
            assert not any(cluster.node(name).buckets.is_strong(BUCKET) for name in cluster.running)

    run(scenario())


def test_a_new_strongly_consistent_bucket_names_the_member_that_it_waits_for():
    """The member has died right after the change."""

    async def scenario():
        async with Cluster(4, spares=1, engine="log") as cluster:
            cluster.crash("n4")
            node = cluster.node("n1")
            node.buckets.set_properties(
                BUCKET, BucketProperties(consistent=True), node.store.timestamp_above(0)
            )
            await cluster.pass_s(0.5)
            for words in ("SET k v", "RPUSH l v"):
                assert b"has no leader, and n4 cannot be reached" in await call(cluster, "n2", *words.split())
            await cluster.restart("n4")
            assert await until_served(cluster, "n2", "SET", "k", "v", within_s=2) == OK

    run(scenario())
