"""A bucket becomes strongly consistent while all nodes are up, and stays so until explicitly changed."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from sadik.errors import InvalidRequest, LimitReached, Unavailable
from sadik.features.operations import bucket_changes
from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_node import OK, bulk
from tests.features.consistent.harness import at_rest, call, records_at, strong_cluster
from tests.node.cluster import BUCKET, Cluster, run

STRONG = BucketProperties(consistent=True)


def test_a_bucket_with_keys_changes_n_and_becomes_strongly_consistent_in_one_step():
    async def scenario():
        async with Cluster(3) as cluster:
            for name in cluster.names:
                await call(cluster, name, "SET", "k", "v")
            await cluster.node("n2").bucket_changes.set_properties(
                BUCKET, BucketProperties(n=2, consistent=True)
            )
            assert cluster.node("n1").buckets.properties(BUCKET) == replace(STRONG, n=2, slots=True)
            assert await call(cluster, "n3", "GET", "k") == bulk(b"v")

    run(scenario())


def test_a_flushed_bucket_serves_as_soon_as_it_is_strongly_consistent():
    async def scenario():
        async with Cluster(3) as cluster:
            await call(cluster, "n1", "SADD", "k", "old")
            await call(cluster, "n1", "SMEMBERS", "k")
            await call(cluster, "n1", "FLUSHDB")
            await cluster.node("n2").bucket_changes.set_properties(BUCKET, STRONG)
            assert [records_at(cluster, name) for name in cluster.names] == [{}] * 3
            cluster.crash("n3")
            await cluster.pass_s(1)
            assert await call(cluster, "n1", "SADD", "k", "new") == b":1\r\n"
            assert await call(cluster, "n1", "SMEMBERS", "k") == b"*1\r\n" + bulk(b"new")

    run(scenario())


def test_all_nodes_must_be_up_for_a_copy():
    async def scenario():
        async with Cluster(3) as cluster:
            await cluster.set("n1", b"k", b"v")
            await cluster.isolate("n3")
            with pytest.raises(Unavailable, match=r"n3 cannot be reached.*; nothing was done"):
                await cluster.node("n1").bucket_changes.set_properties(BUCKET, STRONG)
            assert not cluster.node("n1").buckets.is_strong(BUCKET)

    run(scenario())


@pytest.mark.parametrize(
    ("change", "refusal"),
    [
        ({"w": 1}, "w cannot be combined with consistent"),
        ({"updates": "anywhere"}, "updates cannot be combined with consistent"),
    ],
)
def test_properties_that_conflict_with_strong_consistency_are_refused(change, refusal):
    async def scenario():
        async with strong_cluster(1) as cluster:
            with pytest.raises(InvalidRequest, match=refusal):
                await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(**change))

    run(scenario())


def test_strong_consistency_survives_other_changes_and_newer_conflicting_gossip():
    async def scenario():
        async with strong_cluster(3) as cluster, Cluster(1) as other:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(ttl_ms=60_000))
            await cluster.pass_s(1)
            assert await call(cluster, "n2", "SET", "k", "v") == OK
            other_buckets = other.node("n1").buckets
            other_buckets.set_properties(BUCKET, BucketProperties(), 1 << 63, ["consistent"])
            other_buckets.truncate(BUCKET, 1 << 63)
            assert not cluster.node("n2").buckets.merge(other_buckets.export())
            await at_rest(cluster)
            assert await call(cluster, "n3", "TTL", "k") == b":60\r\n"

    run(scenario())


def test_the_number_of_strongly_consistent_buckets_is_limited(monkeypatch):
    monkeypatch.setattr(bucket_changes, "BUCKETS_MAX", 1)

    async def scenario():
        async with strong_cluster(1) as cluster:
            with pytest.raises(LimitReached, match="strongly consistent buckets: the limit is 1"):
                await cluster.node("n1").bucket_changes.set_properties(b"second", STRONG)

    run(scenario())
