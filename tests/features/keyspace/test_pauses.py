"""Writes pause while any holder has a lease on their bucket, and a hand-over waits for replication."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock

import pytest

from sadik.errors import Unavailable
from sadik.node.buckets.bucket import Conversion, ConversionPhase
from sadik.node.buckets.properties import BucketProperties
from sadik.node.keyspace.messages import PauseRequest
from sadik.node.keyspace.pauses import wait_for_switch
from tests.network import in_virtual_time, pass_ms
from tests.node.cluster import BUCKET, Cluster
from tests.node.coordinator.scripted_peers import item_of, version


def three_sites():
    return Cluster(
        3,
        zones=("a", "b", "c"),
        peers={"gossip_interval_ms": 300, "heartbeat_interval_ms": 200, "peer_timeout_ms": 800},
    )


def paused(cluster):
    return [name for name in cluster.running if BUCKET in cluster.node(name).buckets.paused]


@in_virtual_time
async def test_a_bucket_is_paused_until_the_latest_lease_of_each_holder_ends():
    async with Cluster(1) as cluster:
        pauses = cluster.node("n1").pauses
        await pauses.hold_here(BUCKET)
        pauses.release_here(BUCKET)
        for _ in range(2):
            await pass_ms(0.3 * pauses.lease_ms)
            await pauses.hold_here(BUCKET)
        await pauses.hold_here(BUCKET, "other")
        pauses.release_here(BUCKET, "other")
        await pass_ms(0.9 * pauses.lease_ms)
        assert paused(cluster)
        await asyncio.wait_for(pauses.next_change(BUCKET), 1)
        assert not paused(cluster)


@in_virtual_time
async def test_the_end_of_write_throttling_wakes_the_waiting_clients():
    async with Cluster(1) as cluster:
        pauses, bucket = cluster.node("n1").pauses, cluster.node("n1").buckets.for_write(BUCKET)
        pauses.throttle_writes(bucket, is_on=True)
        assert paused(cluster)
        cluster.loop.call_later(0.01, lambda: pauses.throttle_writes(bucket, is_on=False))
        await asyncio.wait_for(pauses.next_change(BUCKET), 1)
        assert not paused(cluster)


@in_virtual_time
async def test_the_pause_of_a_conversion_stops_restores_and_delays_reads():
    async with Cluster(1) as cluster:
        node = cluster.node("n1")
        await node.background.stop()
        before = node.pauses.conversion_tag()
        steps = [Conversion(7, phase, 0, "n9", False, b"{}", 1) for phase in ConversionPhase]
        node.buckets.convert(BUCKET, steps[ConversionPhase.PAUSED])
        with pytest.raises(Unavailable, match="being converted"):
            node.pauses.conversion_tag()
        cluster.loop.call_later(0.01, node.buckets.convert, BUCKET, steps[ConversionPhase.OVER])
        await wait_for_switch(node.buckets, BUCKET)
        assert node.pauses.conversion_tag() != before


@in_virtual_time
async def test_a_hand_over_repairs_first_and_resumes_with_the_new_properties():
    async with three_sites() as cluster:
        node = cluster.node("n1")
        await node.pauses.sync_metadata(BUCKET, cluster.names)
        await cluster.repair()
        cluster.node("n2").store.merge_items([item_of(1, version(b"v"))])
        async with node.pauses.pause_and_replicate(PauseRequest(BUCKET, unpaused=("n3",)), ["n1"]):
            assert (paused(cluster), cluster.values("n1", b"1")) == (["n1", "n2"], [b"v"])
            node.buckets.set_properties(BUCKET, BucketProperties(lww=True))
        assert paused(cluster) == []
        assert all(cluster.node(name).buckets.get(BUCKET).lww for name in cluster.names)


@pytest.mark.parametrize("reason", ["writes to replicate", "anti-entropy"])
@in_virtual_time
async def test_a_failed_hand_over_names_the_node_and_leaves_nothing_paused(reason):
    async with three_sites() as cluster:
        late = cluster.node("n2")
        late.anti_entropy.compare_with_live = AsyncMock(return_value=reason != "anti-entropy")
        await late.handoff.stop()
        late.hints.add_sets("n3", [item_of(1, version(b"v"))])
        between_attempts = []
        cluster.loop.call_later(0.5, lambda: between_attempts.extend(paused(cluster)))
        with pytest.raises(Unavailable, match=f"node n2 .*{reason}"):
            async with cluster.node("n1").pauses.pause_and_replicate(PauseRequest(BUCKET), ["n2"]):
                pytest.fail("the block has run")
        assert paused(cluster) == between_attempts == []
