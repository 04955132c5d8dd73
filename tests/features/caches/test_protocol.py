"""The eviction protocol's steps DeleteKeys, PreparePurge and Purge, triggered explicitly."""

from __future__ import annotations

import random
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest

from sadik.errors import StorageError, Unavailable
from sadik.features.caches.messages import (
    AccessReport,
    DeleteKeys,
    EvictRequest,
    Exclusion,
    PreparePurge,
    Purge,
)
from sadik.features.caches.protocol import EvictionProtocol, _ConditionalEviction
from sadik.features.caches.tombstones import tombstone_of
from sadik.ids import timestamp_at
from sadik.kernels import digest
from tests.features.caches.harness import cache_on
from tests.node.cluster import BUCKET, run

NAME = digest.address_name(BUCKET, b"k")


@asynccontextmanager
async def manual_eviction():
    """Three nodes that hold the hash ``k``, with their evictors stopped. Yields the cache and n1's
    protocol."""
    async with cache_on(3) as cache:
        await cache.send("n1", "HSET k f v")
        await cache.cluster.pass_s(0.01)
        for instance in cache.cluster.running.values():
            await instance.node.evictor.stop()
        yield cache, cache.cluster.node("n1").evictor._protocol


async def delete_keys(cache, *, purges=True):
    cluster, node = cache.cluster, cache.cluster.node("n1")
    dead = tombstone_of(cluster.holds("n1", b"k"), node.store.timestamp_above(0), 0, 0)
    await node.evictor._protocol.delete_keys(
        node.buckets.get(BUCKET), [(cluster.digest(b"k"), NAME, dead)], forms_lot=purges
    )


def pending(cache):
    return sum(
        len(instance.node.evictor._tombstones.awaiting_purge) for instance in cache.cluster.running.values()
    )


@pytest.mark.parametrize("purges", [True, False])
def test_tombstones_are_purged_only_after_all_replicas_have_stored_them(monkeypatch, purges):
    monkeypatch.setattr("sadik.features.caches.protocol._UNANSWERED_MAX", 2)

    async def scenario():
        async with manual_eviction() as (cache, protocol):
            await delete_keys(cache, purges=purges)
            assert (protocol.has_purgeable_lots, protocol.has_backlog) == (False, True)
            await protocol.run_purge_round()
            assert (protocol.has_purgeable_lots, protocol.has_backlog, protocol.removing_elements) == (
                purges,
                False,
                [],
            )
            assert (cache.tombstones(), pending(cache)) == (3, 3 * purges)
            monkeypatch.setattr("sadik.features.caches.protocol._AWAITING_PURGE_MAX", 1)
            assert protocol.has_backlog == purges
            await protocol.run_purge_round()
            await cache.cluster.pass_s(0.01)
            assert (cache.size() == 0, pending(cache), protocol.has_failed) == (purges, 0, False)

    run(scenario())


@pytest.mark.parametrize("fault", ["refusal", "restart", "hint", "broken link", "move"])
def test_tombstones_stay_after_a_fault(fault):
    async def scenario():
        async with manual_eviction() as (cache, protocol):
            cluster, other = cache.cluster, cache.cluster.node("n2")
            old = cluster.holds("n1", b"k")
            if fault == "refusal":
                other.evictor._tombstones.store = lambda bucket, items: []
            await delete_keys(cache)
            await cluster.pass_s(0.01)
            assert protocol.has_failed == (fault == "refusal")
            if fault == "restart":
                await cluster.stop("n3")
                await cluster.restart("n3")
                assert (protocol.has_purgeable_lots, pending(cache)) == (False, 0)
            elif fault == "hint":
                await other.handoff.stop()
                other.hints.add_sets("n3", [(cluster.digest(b"k"), NAME, old)])
                with pytest.raises(Unavailable, match="has hints"):
                    await cluster.node("n1").barrier.probe(["n2"], 100)
            elif fault == "broken link":
                await cluster.isolate("n2", "n3")
            elif fault == "move":
                other.evictor._core.rebalancing.is_over = lambda: False
                assert other.evictor._protocol.are_all_replicas_up
                other.members.present = lambda: {*cluster.names, "former"}
            await protocol.run_purge_round()
            await cluster.pass_s(0.01)
            assert protocol.has_failed == (fault not in ("refusal", "restart"))
            assert (bool(cluster.holds("n1", b"k")), pending(cache)) == (True, 0)

    run(scenario())


@pytest.mark.parametrize("is_away", [True, False])
def test_a_node_is_excluded_only_if_no_other_node_reaches_it(is_away):
    async def scenario():
        async with manual_eviction() as (cache, protocol):
            cluster = cache.cluster
            await cluster.isolate("n3", *(() if is_away else ("n1",)))
            # The first attempt only starts anti-entropy.
            await protocol.run_purge_round()
            await cluster.pass_s(0.1)
            await delete_keys(cache)
            await cluster.pass_s(0.01)
            await protocol.run_purge_round()
            assert (protocol.exclusions.latest.node == "n3", not cluster.holds("n1", b"k")) == (
                is_away,
                is_away,
            )
            await cluster.heal()
            assert await cache.read_everywhere("EXISTS k") == {b":0\r\n"}
            assert bool(cluster.node("n3").store.backdating.evicted) == is_away
            await delete_keys(cache)
            await cluster.pass_s(0.01)
            await protocol.run_purge_round()
            assert not protocol.exclusions.latest.node

    run(scenario())


def test_prepare_purge_is_refused_under_another_layout_or_if_it_excludes_a_live_node():
    async def scenario():
        async with manual_eviction() as (cache, protocol):
            mark = cache.cluster.node("n1").members.view.layout.mark
            for request in (PreparePurge(mark + 1, 5), PreparePurge(mark, 5, Exclusion("n3", 5, ()))):
                with pytest.raises(Unavailable):
                    await protocol._endpoint.call("n2", EvictRequest(request))

    run(scenario())


def test_the_purge_timestamp_only_rises_and_survives_a_power_cut():
    async def scenario():
        async with manual_eviction() as (cache, protocol):
            mark = cache.cluster.node("n1").members.view.layout.mark
            for timestamp in (5, 4):
                await protocol._endpoint.call("n2", EvictRequest(PreparePurge(mark, timestamp)))
            cache.cluster.crash("n2").power_cut(random.Random(1), "none")
            assert (await cache.cluster.restart("n2")).store.backdating.evicted == 5

    run(scenario())


def test_backdating_is_limited_only_after_all_clocks_have_passed_the_purge_timestamp():
    async def scenario():
        async with manual_eviction() as (cache, protocol):
            store, mark = cache.cluster.node("n2").store, cache.cluster.node("n1").members.view.layout.mark
            timestamp = store.hybrid.wall() + timestamp_at(300)
            await protocol._endpoint.call("n2", EvictRequest(PreparePurge(mark, timestamp)))
            assert store.backdating.evicted == 0
            assert store.timestamp_above(0) > timestamp
            protocol.send_notice("n2", Purge([], timestamp))
            await cache.cluster.pass_s(0.01)
            assert store.backdating.evicted == timestamp
            await protocol._endpoint.call(
                "n2", EvictRequest(PreparePurge(mark, timestamp + timestamp_at(60_000)))
            )
            assert store.timestamp_above(0) < timestamp + timestamp_at(1000)

    run(scenario())


def test_malformed_messages_are_rejected():
    for name in (digest.address_name(b"other", b"k"), NAME + b"\1element"):
        with pytest.raises(ValueError, match="does not belong to the bucket"):
            DeleteKeys(BUCKET, 0, [(bytes(16), name, b"")])
    with pytest.raises(ValueError, match="16 bytes"):
        AccessReport(bytes(17))


def test_a_failed_revocation_does_not_skip_the_others():
    protocol = EvictionProtocol.__new__(EvictionProtocol)
    protocol.tombstones = Mock(revoke=Mock(side_effect=[StorageError("cannot write"), None]))
    protocol._conditional_evictions = [_ConditionalEviction({}, {}), _ConditionalEviction({}, {})]
    protocol._on_demoted()
    assert protocol.tombstones.revoke.call_count == 2
