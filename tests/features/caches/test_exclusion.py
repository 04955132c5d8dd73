"""The conditions under which caches purge tombstones without one node."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec import UNSET

from sadik.comms.messages import encode
from sadik.errors import Unavailable
from sadik.features.caches.messages import EvictionHistory, EvictRequest, Exclusion, Notice
from sadik.kernels import digest
from sadik.node.buckets.registry import BucketProperties
from tests.features.caches.harness import cache_on
from tests.node.cluster import BUCKET, Cluster, run


def test_only_a_complete_node_that_lacks_just_the_excluded_peer_consents():
    async def scenario():
        async with cache_on(3) as cache:
            cluster, node = cache.cluster, cache.cluster.node("n1")
            exclusions, exclusion = node.evictor.exclusions, Exclusion("n3", 1, (BUCKET,))
            with pytest.raises(Unavailable, match="cannot exclude"):
                await cluster.node("n2").evictor._protocol._endpoint.call("n1", EvictRequest(exclusion))
            await cluster.isolate("n3")
            await cluster.set("n1", b"k", b"v")
            with pytest.raises(Unavailable, match="must first finish anti-entropy"):
                exclusions.check(exclusion)
            await cluster.pass_s(1)
            exclusions.check(exclusion)
            node.hints.add_sets(
                "n2", [(cluster.digest(b"k"), digest.address_name(BUCKET, b"k"), cluster.holds("n1", b"k"))]
            )
            with pytest.raises(Unavailable, match="has hints"):
                exclusions.check(exclusion)
            node.anti_entropy.note_gap(BUCKET)
            with pytest.raises(Unavailable, match="cannot exclude"):
                exclusions.check(exclusion)
            assert cluster.node("n3").evictor.exclusions.absent_node() == ""

    run(scenario())


def test_a_write_of_the_excluded_node_reaches_both_other_replicas_first():
    """The node drops its copy and its hints, so a read quorum with it would miss a write with one copy."""

    async def scenario():
        async with cache_on(3) as cache:
            cluster = cache.cluster
            roll_back = cluster.snapshot("n2")
            await cluster.set("n3", b"k", b"v", w=3)
            roll_back()
            await cluster.isolate("n3")
            protocol = cluster.node("n1").evictor._protocol
            while not protocol.exclusions.latest.node:
                await protocol.run_purge_round()
                await cluster.pass_s(0.3)
            assert cluster.holds("n2", b"k") == cluster.holds("n1", b"k")

    run(scenario())


def test_only_an_allkeys_cache_with_two_copies_of_each_write_excludes():
    async def scenario():
        async with cache_on(3) as cache:
            node = cache.cluster.node("n1")
            assert not node.evictor._protocol.can_exclude(node.buckets.get(BUCKET))
            await cache.cluster.isolate("n3")
            for properties in ({}, {"n": 2}, {"w": 1}, {"eviction": "volatile-lru"}):
                node.buckets.set_properties(b"b", BucketProperties(evict=True, **properties))
                assert node.evictor._protocol.can_exclude(node.buckets.get(b"b")) == (not properties)

    run(scenario())


def test_an_exclusion_voids_hints_and_survives_restarts_until_a_later_purge_round():
    async def scenario():
        async with cache_on(1) as cache:
            for exclusion in (
                Exclusion("n2", 1, (b"c",)),
                Exclusion("n3", 5, (b"a",)),
                Exclusion("n3", 4, (b"b",)),
            ):
                cache.cluster.node("n1").evictor.exclusions.record(exclusion)
            await cache.cluster.stop("n1")
            node = await cache.cluster.restart("n1")
            exclusions, dropped = node.evictor.exclusions, []
            exclusions.end(5)
            assert exclusions.latest == Exclusion("n3", 5, (b"a", b"b"))
            hints = ("n3", b"\1a"), ("n3", b"\1c"), ("n2", b"\1a")
            assert [node.hints.is_void(*hint) for hint in hints] == [True, False, False]
            exclusions.end(6)
            exclusions.end(9)
            assert exclusions.latest == Exclusion("", 6, ())
            own, exclusions.drop_copies = Exclusion("n1", 7, (b"a",)), dropped.extend
            assert (
                exclusions.applies_to_this_node(own),
                exclusions.applies_to_this_node(Exclusion("n2", 7, ())),
            ) == (True, False)
            exclusions.apply(own)
            assert (exclusions.applies_to_this_node(own), dropped) == (False, [b"a"])

    run(scenario())


@pytest.mark.parametrize("obstacle", ["data sync", "hint sync", "bucket table"])
def test_an_excluded_node_durably_drops_its_copy_despite_an_obstacle(obstacle):
    """The notice comes only once per link, and a copy that stays brings deleted keys back."""

    async def scenario():
        async with cache_on(3) as cache:
            cluster, node = cache.cluster, cache.cluster.node("n1")
            await cluster.set("n1", b"k", b"deleted", w=3)
            tickets = {log: log.system_put(b"test", b"1") for log in (node.engine, node.hint_engine)}
            metadata = node.buckets.export([])
            if obstacle == "bucket table":
                metadata = b"cannot be merged"
            else:
                (node.sync if obstacle == "data sync" else node.hint_sync).sync_soon()
            notice = Notice(EvictionHistory(metadata, 0, Exclusion("n1", 7, (BUCKET,))))
            node.evictor._protocol._on_notices([("n2", SimpleNamespace(payload=encode(notice)))])
            assert node.engine.count(node.buckets.get(BUCKET).space) == 0
            assert node.evictor.exclusions.latest.stamp == 7
            assert all(log.durable_ticket >= ticket for log, ticket in tickets.items())

    run(scenario())


@pytest.mark.parametrize("home", [None, "b"])
def test_a_site_keeps_its_other_buckets_while_its_only_node_refills_a_cache(home):
    """No other site has the node's latest writes yet."""

    async def scenario():
        async with Cluster(3, zones=("a", "b", "c")) as cluster:
            node = cluster.node("n2")
            local = BucketProperties(r="local", w="local", home=home or UNSET)
            await node.bucket_changes.set_properties(b"local", local)
            await node.bucket_changes.set_properties(BUCKET, BucketProperties(evict=True))
            await cluster.pass_s(5)
            for name in ("n1", "n3"):
                cluster.deafen(name)
            assert (await cluster.set("n2", b"k", b"v", bucket=b"local")).ok
            node.anti_entropy._run_round = AsyncMock()
            node.evictor.exclusions.drop_copies([BUCKET])
            await cluster.pass_s(0.2)
            assert [instance.node.batches.routes.refilling for instance in cluster.running.values()] == [
                {"n2"}
            ] * 3
            for name in cluster.names if home else ["n2"]:
                assert (await cluster.get(name, b"k", bucket=b"local")).value == b"v"
            node.evictor.exclusions.drop_copies([b"local"])
            await cluster.pass_s(0.2)
            assert [
                instance.node.batches.routes.site_routes.inputs.unfit for instance in cluster.running.values()
            ] == [{"n2"}] * 3

    run(scenario())
