"""When a node evicts, how much, and when writes wait."""

from __future__ import annotations

import math
from types import SimpleNamespace

import pytest

from sadik.errors import Unavailable
from sadik.node.buckets.registry import BucketProperties
from tests.features.caches.harness import LIMIT, cache_on
from tests.node.cluster import BUCKET, run

MIB = 1 << 20


async def load(cache, percent, name="n1"):
    """Write a percentage of the limit at once."""
    await cache.send(name, *(f"SET k{next(cache._numbers):03} {'v' * 1905} EX 99" for _ in range(percent)))


async def stop_evictor(cache):
    """Stop the evictor of n1, and return it with its state for the cache."""
    await cache.cluster.pass_s(0.01)
    evictor = cache.cluster.node("n1").evictor
    await evictor.stop()
    return evictor, evictor._caches[BUCKET]


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru"])
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize(("percent", "least", "most"), [(97, 0.96, 1), (104, 0.94, 1.005), (130, 0.85, 0.94)])
def test_an_excess_is_evicted_at_once_and_a_burst_leaves_headroom(policy, nodes, percent, least, most):
    async def scenario():
        async with cache_on(nodes, policy=policy) as cache:
            await cache.cluster.pass_s(0.01)
            await load(cache, percent)
            await cache.cluster.pass_s(0.05)
            node = cache.cluster.node("n1")
            # A single node evicts synchronously under allkeys, so its writes never wait.
            assert least < cache.size() < (1.005 if (nodes, policy) == (1, "allkeys-lru") else most)
            assert not (node.buckets.paused)
            assert not (node.evictor._tasks)
            assert not (node.evictor._caches[BUCKET].nominated)
            await cache.cluster.pass_s(1)
            assert cache.tombstones() == 0

    run(scenario())


def test_a_small_excess_stays_during_an_outage_and_a_minority_evicts_nothing():
    async def scenario():
        async with cache_on(3) as cache:
            cluster = cache.cluster
            await cluster.isolate("n3")
            await cluster.set("n3", b"large", bytes(2 * LIMIT), w=1)
            for percent, evicts in ((102, False), (5, True)):
                await load(cache, percent)
                await cluster.pass_s(0.05)
                assert bool(cluster.node("n1").evictor.evicted.total()) == evicts
            assert not (cluster.node("n3").evictor.evicted.total())
            assert not (cluster.node("n3").buckets.paused)
            assert not (cache.was_emptied())
            assert not (cluster.node("n1").evictor._caches[BUCKET].escalation.excludes)

    run(scenario())


@pytest.mark.parametrize("together", [True, False])
def test_the_shares_of_all_nodes_add_up_to_the_limit_of_each_replica(together):
    async def scenario():
        async with cache_on(4, together=together) as cache:
            await cache.cluster.pass_s(0.01)
            states = [instance.node.evictor._caches[BUCKET] for instance in cache.cluster.running.values()]
            assert sum(state.share for state in states) == 3 * LIMIT
            assert sorted(state.evicting_replicas for state in states) == [0 if together else 3, 3, 3, 3]

    run(scenario())


def test_a_former_replica_keeps_its_share_until_rebalancing_ends():
    async def scenario():
        async with cache_on(4) as cache:
            evictor, state = await stop_evictor(cache)
            for is_over in (False, True):
                state.partition_fraction, evictor._core.rebalancing.is_over = 1.0, is_over.__bool__
                evictor._compute_share(state)
                assert (state.share < LIMIT) == is_over

    run(scenario())


def test_a_cache_is_capped_shrunk_and_released_with_its_nodes_memory_use():
    async def scenario():
        async with cache_on(1) as cache:
            evictor, state = await stop_evictor(cache)
            for used, is_new_second, stored, cap_mib in [
                (79, True, 21, math.inf),
                (80, False, 21, 21),
                (91, True, 30, 21),
                (92, False, 30, 21),
                (92, True, 30, 20),
                (75, True, 30, 20),
                (74, False, 30, 20),
                (74, True, 30, math.inf),
            ]:
                evictor._store = SimpleNamespace(memory=SimpleNamespace(used_bytes=used, bytes_max=100))
                evictor._protocol.bytes_of = lambda bucket, stored=stored: stored * MIB
                evictor._fit_memory(state, is_new_second=is_new_second)
                assert state.memory_cap == pytest.approx(cap_mib * MIB)

    run(scenario())


def test_a_cache_without_a_limit_evicts_when_memory_is_short(monkeypatch):
    monkeypatch.setattr("sadik.features.caches.evictor._MEMORY_CAP_MIN", LIMIT // 10)

    async def scenario():
        async with cache_on(1) as cache:
            await cache.send("n1", "CONFIG SET maxmemory 0")
            await load(cache, 20)
            await cache.cluster.pass_s(0.01)
            assert cache.size() > 0.19
            monkeypatch.setattr("sadik.features.caches.evictor._HOLD_AT", 0)
            for _ in range(4):
                await load(cache, 5)
                await cache.cluster.pass_s(0.01)
            assert cache.size() < 0.3

    run(scenario())


@pytest.mark.parametrize("end", ["timeout", "error", "policy"])
def test_writes_wait_above_the_ceiling_but_not_forever(end):
    async def scenario():
        async with cache_on(1) as cache:
            evictor, state = await stop_evictor(cache)
            await cache.cluster.pass_s(3)
            for stored, is_write_throttled in ((state.ceiling, False), (state.ceiling + 1, True)):
                evictor._protocol.bytes_of = lambda bucket, stored=stored: stored
                evictor._on_use(state.bucket, bytes(16), True, True)
                assert state.bucket.is_write_throttled == is_write_throttled
            await cache.cluster.pass_s(1.9)
            evictor._apply_backpressure(state)
            assert (state.bucket.is_write_throttled, state.written) == (True, 2)
            if end == "timeout":
                await cache.cluster.pass_s(0.2)
                evictor._apply_backpressure(state)
            elif end == "error":
                evictor._on_error(Unavailable("a test"))
            else:
                cache.cluster.node("n1").buckets.set_properties(BUCKET, BucketProperties())
                await evictor._step()
            assert not state.bucket.is_write_throttled

    run(scenario())


def test_purging_resumes_after_a_failed_purge_round():
    async def scenario():
        async with cache_on(3) as cache:
            protocol = cache.cluster.node("n1").evictor._protocol
            protocol.has_failed = True
            await cache.cluster.pass_s(1.1)
            assert not protocol.has_failed

    run(scenario())


def test_all_replicas_learn_of_a_read():
    async def scenario():
        async with cache_on(3) as cache:
            cluster = cache.cluster
            await cluster.get("n1", b"k", r=1)
            await cluster.pass_s(1.1)
            assert all(
                instance.node.evictor._recency.ticks(cluster.digest(b"k"))[0]
                for instance in cluster.running.values()
            )

    run(scenario())


def test_eviction_waits_at_its_limits_of_pending_work(monkeypatch):
    async def scenario():
        async with cache_on(1) as cache:
            evictor, state = await stop_evictor(cache)
            await load(cache, 105)
            for limit in ("evictor._TASKS_MAX", "protocol._AWAITING_PURGE_MAX"):
                with monkeypatch.context() as patch:
                    patch.setattr(f"sadik.features.caches.{limit}", 0)
                    await evictor._step()
            evictor._protocol.removing_elements.append(BUCKET)
            await evictor._step()
            monkeypatch.setattr("sadik.features.caches.evictor._STEP_NS", -1)
            await evictor._evict(state)
            assert not evictor.evicted
            state.written = 1
            await evictor._evict(state)
            assert evictor.evicted

    run(scenario())


def test_headroom_is_kept_only_before_its_deadline():
    async def scenario():
        async with cache_on(1) as cache:
            evictor, state = await stop_evictor(cache)
            await load(cache, 97)
            evictor._clock = SimpleNamespace(monotonic_ns=lambda: 5, wall_ms=evictor._clock.wall_ms)
            for deadline_ns, evicts in ((4, False), (5, False), (6, True)):
                state.headroom_until_ns = deadline_ns
                await evictor._evict(state)
                assert bool(evictor.evicted.total()) == evicts

    run(scenario())


def test_a_write_does_not_visit_idle_caches():
    async def scenario():
        async with cache_on(1) as cache:
            node, visited = cache.cluster.node("n1"), []
            await node.bucket_changes.set_properties(b"idle", BucketProperties(evict=True, bytes_max=MIB))
            await cache.cluster.pass_s(0.01)
            compute = node.evictor._compute_share
            node.evictor._compute_share = lambda state: (visited.append(state.bucket.name), compute(state))
            for _ in range(20):
                await load(cache, 1)
                await cache.cluster.pass_s(0.005)
            assert visited.count(BUCKET) >= 20
            assert visited.count(b"idle") <= 1

    run(scenario())
