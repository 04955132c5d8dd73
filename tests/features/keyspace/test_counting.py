"""A bucket's key count is either correct or an error, for any key placement and any failed nodes."""

from __future__ import annotations

import pytest

from sadik.errors import Unavailable
from sadik.node.buckets.registry import BucketProperties
from tests.node.cluster import SET, Cluster, run

KEYS = [b"key-%d" % number for number in range(120)]


async def fill(nodes, bucket, keys=KEYS, **properties):
    await nodes.node("n1").bucket_changes.set_properties(bucket, BucketProperties(**properties))
    await nodes.wait_until(nodes.is_settled)
    await nodes.pass_s(0.5)
    replies = await nodes.answer(nodes.submit("n1", [(SET, key, b"v") for key in keys], bucket=bucket))
    assert all(reply.ok for reply in replies)
    await nodes.wait_until(
        lambda: all(instance.node.rebalancing.is_over() for instance in nodes.running.values())
    )
    await nodes.pass_s(0.1)


async def counts(nodes, bucket):
    return {await instance.node.keyspace.count(bucket) for instance in nodes.running.values()}


def test_a_lost_site_fails_only_the_count_of_its_own_buckets_and_needs_no_listing():
    async def scenario():
        async with Cluster(6, zones=("a", "b", "c") * 2) as nodes:
            for copies in ("a=1", "a=2", "a=1,b=1,c=1", "c=2"):
                await fill(nodes, copies.encode(), n=copies)
            await nodes.kill("n3", "n6")
            for instance in nodes.running.values():
                instance.node.listing.page_at = None
            for bucket in (b"a=1", b"a=2", b"a=1,b=1,c=1"):
                assert await counts(nodes, bucket) == {len(KEYS)}
            with pytest.raises(Unavailable, match="no replica of partition 0"):
                await counts(nodes, b"c=2")

    run(scenario())


def test_skewed_keys_are_counted_until_a_partition_has_no_replica():
    async def scenario():
        async with Cluster(5) as nodes:
            keys = KEYS + [b"{tag}%d" % number for number in range(1100)]
            await fill(nodes, b"b", keys, tags=True)
            for name in nodes.preference(keys[-1], b"b")[:3]:
                assert await counts(nodes, b"b") == {len(keys)}
                await nodes.kill(name)
            with pytest.raises(Unavailable, match="no replica of partition"):
                await counts(nodes, b"b")

    run(scenario())


def test_a_single_partition_bucket_needs_only_one_of_its_replicas():
    async def scenario():
        async with Cluster(5) as nodes:
            await fill(nodes, b"b", together=True)
            await nodes.kill(*nodes.preference(KEYS[0], b"b")[1:])
            assert await counts(nodes, b"b") == {len(KEYS)}

    run(scenario())


def test_a_node_that_has_lost_data_does_not_lower_the_count():
    async def scenario():
        async with Cluster(5) as nodes:
            await fill(nodes, b"0")
            for key in KEYS:
                if nodes.holds("n2", key):
                    nodes.lose("n2", key)
            nodes.node("n2").listing.is_complete = lambda: False
            assert await counts(nodes, b"0") == {len(KEYS)}

    run(scenario())


def test_a_bucket_is_not_empty_while_one_replica_has_a_key():
    async def scenario():
        async with Cluster(5) as nodes:
            await fill(nodes, b"0", [b"k"])
            for name in nodes.preference(b"k")[:2]:
                nodes.lose(name, b"k")
            assert await counts(nodes, b"0") == {1}

    run(scenario())


@pytest.mark.parametrize("change", [{"action": "leave"}, {"action": "weight", "capacity": 300}])
def test_the_count_is_correct_at_every_step_of_a_rebalancing(change):
    async def scenario():
        async with Cluster(5) as nodes:
            await fill(nodes, b"0")
            node = nodes.node("n1")
            plan = await node.administration.stage({"node": "n5", **change})
            await node.administration.commit(plan["version"], force=False)
            while not node.rebalancing.is_over():
                assert await node.keyspace.count(b"0") == len(KEYS)
                await nodes.pass_s(0.1)

    run(scenario())
