"""A node restarted from an old disk copy drops only its replica of a cache, and only if a complete one is
known."""

from __future__ import annotations

import msgspec
import pytest

from sadik.features.caches.messages import EvictionHistory
from sadik.node.buckets.registry import BucketProperties
from sadik.node.identity import FROM_BACKUP
from tests.backup.scenarios import disk_of
from tests.features.caches.harness import NULL, Cache, cache_on, pairs
from tests.node.cluster import BUCKET, DIRECTORY, run

COUNT = "EXISTS " + " ".join(f"f{number}" for number in range(40))


async def evict(cache: Cache) -> None:
    """Cause an eviction, and wait until all nodes have purged it."""
    await cache.send("n1", f"SET large {'v' * 210_000} EX 99")
    await cache.cluster.pass_s(1.1)


@pytest.mark.parametrize("nodes", [3, 5])
def test_an_old_disk_removes_no_key_from_a_former_cache(nodes):
    async def scenario():
        async with cache_on(nodes) as cache:
            cluster = cache.cluster
            await cluster.node("n1").bucket_changes.set_properties(b"other", BucketProperties(evict=True))
            (key,) = cluster.keys_of(cluster.preference(b"k")[:3])
            name = cluster.preference(key)[0]
            await cluster.set("n1", key, b"old", w=3)
            await cluster.pass_s(0.3)
            old = disk_of(cluster, name)
            await cache.send("n1", "CONFIG SET maxmemory 1")
            await cluster.pass_s(1.5)
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties())
            await cluster.pass_s(0.3)
            await cache.send("n1", f"MSET {pairs(range(40))}")
            await cluster.stop(name)
            await cluster.restart(name, files=old)
            assert await cache.read_everywhere(COUNT) == {b":40\r\n"}
            assert await cache.read_everywhere(f"GET {key.decode()}") == {NULL}

    run(scenario())


@pytest.mark.parametrize(("bucket", "reply"), [(b"other", NULL), (BUCKET, b"$3\r\nold\r\n")])
def test_only_a_gap_in_a_cache_makes_an_old_disk_keep_its_copy(bucket, reply):
    """A restore can leave gaps on all running nodes. They stay until the stopped node has returned."""

    async def scenario():
        async with cache_on(3, policy="volatile-lru") as cache:
            cluster = cache.cluster
            await cluster.set("n1", b"k", b"old", w=3)
            await cluster.pass_s(0.3)
            old = disk_of(cluster, "n1")
            await cache.send("n1", "DEL k")
            await evict(cache)
            assert not cluster.holds("n2", b"k")
            await cluster.stop("n1")
            for name in ("n2", "n3"):
                await cluster.isolate(name)
                await cluster.heal()
                cluster.node(name).store.on_gap(bucket)
            await cluster.restart("n1", files=old)
            await cluster.repair()
            assert await cache.read_everywhere("GET k") == {reply}

    run(scenario())


@pytest.mark.parametrize("is_backup", [True, False])
@pytest.mark.deep
def test_disks_that_were_copied_at_different_times_keep_all_permanent_keys(is_backup):
    async def scenario():
        async with cache_on(5, policy="volatile-lru") as cache:
            cluster, disks = cache.cluster, {}
            await cache.send("n1", f"MSET {pairs(range(40))}")
            for name in cluster.names:
                await evict(cache)
                disks[name] = disk_of(cluster, name)
                if is_backup:
                    disks[name].open(f"{DIRECTORY}/{FROM_BACKUP}", create=True).close()
            spaces = [cluster.node(name).buckets.get(BUCKET).space for name in cluster.names]
            for name in cluster.names:
                await cluster.stop(name)
            for name in cluster.names:
                await cluster.restart(name, files=disks[name], agreed=False)
            await cluster.settle()
            assert await cache.read_everywhere(COUNT) == {b":40\r\n"}
            assert (
                spaces == [cluster.node(name).buckets.get(BUCKET).space for name in cluster.names]
            ) == is_backup

    run(scenario())


@pytest.mark.parametrize(
    ("nodes", "timestamp", "reports", "drops"),
    [
        (3, 1, [("n2",)], True),
        (3, 1, [None], True),
        (3, 0, [("n2",)], False),
        (3, 1, [()], False),
        (3, 1, [(), ("n3",)], True),
        (5, 1, [("n2",)], False),
        (5, 1, [("n2",), ("n3", "n4")], True),
    ],
)
def test_a_copy_is_dropped_once_each_partition_has_a_complete_newer_replica(nodes, timestamp, reports, drops):
    async def scenario():
        async with cache_on(nodes) as cache:
            cluster = cache.cluster
            await cache.send("n1", f"MSET {pairs(range(40))}", "SELECT 1", f"MSET {pairs(range(40))}")
            await cluster.stop("n1")
            node, dropped = await cluster.restart("n1"), []
            node.evictor.exclusions.drop_copies = dropped.extend
            for complete in reports * 2:
                cluster.node("n2").evictor._protocol.send_notice(
                    "n1", EvictionHistory(node.buckets.export([]), timestamp, None, complete)
                )
            await cluster.pass_s(0.01)
            assert dropped == [BUCKET] * drops

    run(scenario())


def test_a_node_vouches_only_for_complete_nodes_whose_links_have_stayed_up():
    async def scenario():
        async with cache_on(4) as cache:
            cluster, reported = cache.cluster, []
            await evict(cache)
            await cluster.stop("n4")
            await cluster.restart("n4")
            protocol = cluster.node("n1").evictor._protocol
            protocol.send_notice = lambda node, history: reported.append(sorted(history.complete))
            protocol._send_history(["n4"])
            for name in ("n2", "n1"):
                cluster.node(name).anti_entropy.is_empty = True
                await cluster.pass_s(0.15)
                protocol._send_history(["n4"])
            assert reported == [["n1", "n2", "n3"], ["n1"], []]

    run(scenario())


def test_a_node_that_has_joined_after_the_last_eviction_keeps_its_copy_at_a_restart():
    async def scenario():
        async with cache_on(4, spares=1, policy="volatile-lru") as cache:
            cluster = cache.cluster
            await cache.send("n1", f"MSET {pairs(range(40))}")
            await cluster.stop("n4")
            await evict(cache)
            await cluster.restart("n4")
            administration = cluster.node("n1").administration
            staged = await administration.stage({"action": "join", "node": "n4"})
            await administration.commit(staged["version"], force=False)
            await cluster.wait_until(cluster.is_settled)
            space = cluster.node("n4").buckets.get(BUCKET).space
            await cluster.stop("n4")
            assert (await cluster.restart("n4")).buckets.get(BUCKET).space == space

    run(scenario())


@pytest.mark.deep
def test_an_excluded_node_discards_its_hints_and_flushes_nothing():
    async def scenario():
        async with cache_on(4) as cache:
            cluster = cache.cluster
            first, _, third, fallback = cluster.preference(b"k")
            await cluster.node(fallback).handoff.stop()
            await cluster.isolate(third)
            await cluster.set(first, b"k", b"old", w=3)
            await cluster.heal()
            assert cluster.kept(fallback, b"k")
            await cluster.stop(fallback)
            await cluster.set(first, b"k", b"new", w=3)
            await cluster.pass_s(1)
            await cache.fill(3, name=first, size=200)
            await cluster.pass_s(1.1)
            assert not cluster.holds(first, b"k")
            await cluster.restart(fallback)
            await cluster.settle()
            assert (await cache.read_everywhere("GET k"), cache.was_emptied()) == ({NULL}, False)

    run(scenario())


@pytest.mark.parametrize(("policy", "is_flushed"), [("allkeys-lru", True), ("volatile-lru", False)])
def test_only_an_allkeys_cache_is_flushed_when_tombstones_fill_it(policy, is_flushed):
    async def scenario():
        async with cache_on(3, policy=policy) as cache:
            coordinator = cache.cluster.node("n1")
            properties = msgspec.structs.replace(
                coordinator.buckets.properties(BUCKET), w=1, bytes_max=20_000
            )
            await coordinator.bucket_changes.set_properties(BUCKET, properties)
            await cache.cluster.isolate("n3")
            for _ in range(8):
                await cache.send("n1", *(f"{write} EX 99" for write in cache.writes(1)))
                await cache.cluster.pass_s(0.05)
            assert cache.was_emptied() == is_flushed

    run(scenario())


def test_a_linked_node_learns_of_earlier_evictions_when_it_enters_the_layout():
    async def scenario():
        async with cache_on(4, spares=1) as cache:
            cluster, sent = cache.cluster, []
            await evict(cache)
            node = cluster.node("n1")
            node.evictor._protocol.send_notice = lambda peer, notice: sent.append((peer, notice))
            staged = await node.administration.stage({"action": "join", "node": "n4"})
            await node.administration.commit(staged["version"], force=False)
            await cluster.wait_until(lambda: "n4" in node.batches.view.nodes)
            assert [
                (peer, notice.stamp > 0) for peer, notice in sent if isinstance(notice, EvictionHistory)
            ] == [("n4", True)]

    run(scenario())
