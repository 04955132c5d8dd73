"""Caches on whole clusters, in virtual time."""

from __future__ import annotations

import copy
import random
from typing import Any
from unittest.mock import Mock

import pytest

from sadik.errors import InvalidRequest, Unavailable
from sadik.features.caches.escalation import Escalation
from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_harness import decode
from tests.backup.scenarios import disk_of, merged_of, restoring_at
from tests.features.caches.harness import LIMIT, NULL, OK, Cache, cache_on, pairs
from tests.node.cluster import BUCKET, SET, Cluster, run


@pytest.mark.parametrize(
    ("nodes", "size", "options"),
    [(1, 900, {}), (3, 1, {}), (3, 900, {"engine": "memory"}), (5, 900, {}), (5, 900, {"together": True})],
)
def test_a_cache_stays_near_its_limit_and_keeps_no_tombstones(
    nodes: int, size: int, options: dict[str, Any]
) -> None:
    async def scenario() -> None:
        async with cache_on(nodes, **options) as cache:
            assert await cache.fill(10 if nodes == 1 else 2.5, size=size) < 1.2
            await cache.cluster.pass_s(3)
            assert 0.8 < cache.size() <= 1
            assert (cache.tombstones(), cache.cluster.differences(), cache.was_emptied()) == (0, [], False)

    run(scenario())


def test_keys_of_all_types_stay_while_read_and_are_then_evicted_whole() -> None:
    async def scenario() -> None:
        async with cache_on(3) as cache:
            await cache.send(
                "n1", "SET s v", "INCR c", f"HSET h {pairs(range(20))}", "RPUSH l a b", "SADD t a b"
            )
            reads = "GET s", "GET c", "HGET h f3", "LRANGE l 0 -1", "SCARD t"
            before = await cache.send("n2", *reads, "HLEN h")
            await cache.fill(4, *reads, name="n2")
            assert await cache.send("n3", *reads, "HLEN h") == before
            await cache.fill(3)
            assert await cache.read_everywhere("EXISTS s c h l t") == {b":0\r\n"}
            assert await cache.send("n3", "INCR c", "HSET h new v", "HLEN h", "RPUSH l c") == [b":1\r\n"] * 4

    run(scenario())


@pytest.mark.parametrize("stays_cache", [True, False])
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_restore_after_evictions_brings_back_no_deleted_or_replaced_key(nodes, stays_cache):
    keys = [f"k{number}" for number in range(200)]

    async def scenario():
        async with cache_on(nodes) as cache:
            cluster = cache.cluster
            await cache.send("n1", *(f"SET {key} v" for key in keys), "HSET h f v", "SET replaced old")
            await cluster.pass_s(0.1)
            backup = [disk_of(cluster, name) for name in cluster.names]
            origin = cluster.node("n1").identity.cluster_id, cluster.running["n1"].clock.wall_ms()
            await cache.send("n1", *(f"DEL {key}" for key in keys), "DEL h", "SET replaced new")
            await cache.fill(3)
            await cluster.pass_s(3)
            assert not any(cluster.holds("n1", key.encode()) for key in (*keys, "h", "replaced"))
            if not stays_cache:
                await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties())
                for name in cluster.names:
                    await cluster.stop(name)
                    await cluster.restart(name)
            restoring = restoring_at(cluster, "n1")
            assert (await restoring.begin(*origin))["warnings"] == []
            for _, packet in merged_of(backup).packets():
                await restoring.merge(packet, *origin)
            assert await cache.read_everywhere(f"EXISTS h replaced {' '.join(keys)}") == {b":0\r\n"}

    run(scenario())


def test_a_lower_limit_evicts_a_large_collection_without_any_write() -> None:
    async def scenario() -> None:
        async with cache_on(3) as cache:
            await cache.send("n1", "CONFIG SET maxmemory 10mb")
            await cache.cluster.pass_s(0.5)
            await cache.send(
                "n1", *(f"HSET h {pairs(range(first, first + 500))}" for first in range(0, 5000, 500))
            )
            assert await cache.send("n1", "HLEN h", "CONFIG SET maxmemory 100k") == [b":5000\r\n", OK]
            await cache.cluster.pass_s(3)
            assert cache.size() == 0

    run(scenario())


def test_writes_wait_for_a_slow_replica() -> None:
    async def scenario() -> None:
        async with cache_on(3) as cache:
            cache.cluster.node("n3").sync.secure = lambda ticket: cache.cluster.pass_s(0.3)  # type: ignore[method-assign]
            assert await cache.fill(2, size=10) < 1.2
            assert not cache.was_emptied()

    run(scenario())


def test_a_write_that_the_evicting_node_has_missed_wins() -> None:
    async def scenario() -> None:
        async with cache_on(3) as cache:
            cluster = cache.cluster
            await cluster.set("n1", b"k", b"old", w=3)
            await cluster.pass_s(0.1)
            await cluster.isolate("n3")
            assert (await cluster.set("n3", b"k", b"new", w=1)).ok
            await cache.fill(2)
            assert await cache.send("n1", "GET k") == [NULL]
            await cache.send("n1", "CONFIG SET maxmemory 1gb")
            await cluster.settle()
            assert await cache.read_everywhere("GET k") == {b"$3\r\nnew\r\n"}

    run(scenario())


@pytest.mark.parametrize(
    ("times", "read"),
    [(2, "GET k"), (7, "GET k"), (7, "EVAL_RO return(redis.call(ARGV[1],KEYS[1])) 1 k GET")],
)
def test_a_returning_node_resurrects_no_older_value(times: int, read: str) -> None:
    """This holds even at the moment of its return. After a long outage the node is refilled."""

    async def scenario() -> None:
        async with cache_on(3) as cache:
            cluster = cache.cluster
            await cluster.set("n1", b"k", b"old", w=3)
            await cluster.isolate("n3")
            await cluster.set("n1", b"k", b"new")
            assert await cache.fill(times) * 3 / 2 < 1.2
            assert not cache.was_emptied()
            client = cluster.connect("n3")
            cluster.node("n3").members.subscribe(lambda view: client.send(read.encode() + b"\r\n"))
            cluster.delay = lambda: 0.002
            await cluster.heal()
            assert set(await client.wait(2)) == {NULL}
            await cluster.settle()
            await cache.fill(2)
            await cluster.pass_s(3)
            assert (await cache.read_everywhere(read), cache.tombstones()) == ({NULL}, 0)

    run(scenario())


def test_a_late_hint_resurrects_no_older_value() -> None:
    async def scenario() -> None:
        async with cache_on(4) as cache:
            cluster = cache.cluster
            first, _, third, fallback = cluster.preference(b"k")
            await cluster.node(fallback).handoff.stop()
            await cluster.isolate(third)
            await cluster.set(first, b"k", b"old", w=3)
            await cluster.heal()
            await cluster.set(first, b"k", b"new", w=3)
            await cache.fill(3)
            await cluster.pass_s(3)
            assert cluster.kept(fallback, b"k")
            await cluster.stop(fallback)
            await cluster.restart(fallback)
            await cluster.settle()
            assert await cache.read_everywhere("GET k") == {NULL}

    run(scenario())


@pytest.mark.parametrize("disk", ["power cut", "old copy", "empty"])
def test_a_disk_that_has_lost_writes_resurrects_no_older_value(disk: str) -> None:
    async def scenario() -> None:
        async with cache_on(3, storage={"sync_interval_ms": 60_000}) as cache:
            cluster = cache.cluster
            await cluster.set("n1", b"k", b"old", w=3)
            await cluster.stop("n3")
            old = copy.deepcopy(cluster.disks["n3"])
            await cluster.restart("n3")
            await cluster.set("n1", b"k", b"new", w=3)
            await cache.fill(3)
            await cluster.pass_s(2)
            assert not cluster.holds("n1", b"k")
            cluster.crash("n3").power_cut(random.Random(1), "none")
            await cluster.restart("n3", files={"old copy": old, "empty": type(old)()}.get(disk))
            await cluster.settle()
            assert await cache.read_everywhere("GET k") == {NULL}
            assert not cache.was_emptied()

    run(scenario())


def test_a_node_joins_a_full_cache() -> None:
    async def scenario() -> None:
        async with cache_on(4, spares=1) as cache:
            await cache.send("n1", "SET hot v")
            await cache.fill(2, "GET hot")
            administration = cache.cluster.node("n1").administration
            staged = await administration.stage({"action": "join", "node": "n4"})
            await administration.commit(staged["version"], force=False)
            await cache.fill(1, "GET hot")
            await cache.cluster.wait_until(
                lambda: all(
                    instance.node.rebalancing.is_over() for instance in cache.cluster.running.values()
                )
            )
            await cache.cluster.pass_s(2)
            assert await cache.fill(2, "GET hot") < 1.2
            assert cache.size() > 0.8
            assert await cache.read_everywhere("GET hot") == {b"$1\r\nv\r\n"}

    run(scenario())


def test_config_and_info_apply_to_the_selected_bucket() -> None:
    async def scenario() -> None:
        async with cache_on(3) as cache:
            await cache.fill(2)
            await cache.cluster.pass_s(2)
            settings, keys, info = await cache.send("n2", "CONFIG GET maxmemory *y-policy", "DBSIZE", "INFO")
            assert decode(settings)[1::2] == [b"200000", b"allkeys-lru"]
            assert 0.8 < int(info.partition(b"used_memory:")[2].split()[0]) / LIMIT <= 1
            lines = {b"maxmemory:200000", b"maxmemory_policy:allkeys-lru"}
            assert {*lines, b"evicted_keys:%d" % (400 - decode(keys))} <= set(info.split())
            *_, settings, info = await cache.send(
                "n2", "CONFIG RESETSTAT", "SELECT 1", "CONFIG GET maxmemory", "INFO"
            )
            assert decode(settings) == [b"maxmemory", b"0"]
            assert {b"evicted_keys:0", b"maxmemory_policy:noeviction", b"used_memory_dataset:0"} <= set(
                info.split()
            )
            assert await cache.send("n2", "CONFIG SET maxmemory 1kb maxmemory-policy noeviction") == [OK]
            await cache.cluster.pass_s(3)
            assert (await cache.send("n3", "SET k v"))[0].startswith(b"-QUOTA")
            assert await cache.send("n3", "DBSIZE", "CONFIG SET maxmemory 0") == [keys, OK]
            assert cache.cluster.node("n3").buckets.get(BUCKET).properties == BucketProperties()

    run(scenario())


def test_evict_is_refused_for_strongly_consistent_buckets() -> None:
    async def scenario() -> None:
        async with cache_on(3) as cache:
            node = cache.cluster.node("n1")
            with pytest.raises(InvalidRequest, match="evict cannot be combined with consistent"):
                await node.bucket_changes.set_properties(b"b", BucketProperties(evict=True, consistent=True))

    run(scenario())


def test_the_bytes_of_a_bucket_include_its_tombstones() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await cluster.answer(cluster.submit("n1", [(SET, b"k", bytes(1000))]))
            await Cache(cluster).send("n1", "DEL k")
            await cluster.pass_s(0.1)
            assert 60 < Cache(cluster).size() * LIMIT < 150

    run(scenario())


@pytest.mark.parametrize("nodes", [3, 5])
def test_hot_keys_survive_a_long_outage(nodes):
    async def scenario():
        async with cache_on(nodes) as cache:
            cluster, keys = cache.cluster, " ".join(f"f{number}" for number in range(20))
            await cache.send("n1", f"MSET {pairs(range(20))}", "SET cold old")
            await cluster.stop("n3")
            await cluster.pass_s(1)
            await cache.send("n1", "SET cold new")
            await cache.fill(15, f"MGET {keys}")
            await cluster.restart("n3")
            await cluster.settle()
            assert await cache.read_everywhere(f"EXISTS {keys}") == {b":20\r\n"}
            assert (await cache.read_everywhere("GET cold"), cache.was_emptied()) == ({NULL}, False)

    run(scenario())


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize(("size", "delay_s"), [(10, 0), (50, 0.01)])
def test_a_write_burst_waits_for_the_purge_when_a_node_stops_or_returns(nodes, size, delay_s):
    """Small values leave tombstones of almost their own size, which fill the cache within a second."""

    async def scenario():
        async with cache_on(nodes) as cache:
            cluster, keys = cache.cluster, " ".join(f"f{number}" for number in range(20))
            await cache.send("n1", f"MSET {pairs(range(20))}")
            await cache.fill(1.5, f"MGET {keys}", size=size)
            cluster.delay = lambda: delay_s
            await cluster.stop("n3")
            await cache.fill(2, f"MGET {keys}", size=size)
            await cluster.restart("n3")
            await cache.fill(2, f"MGET {keys}", size=size)
            assert not cache.was_emptied()
            assert await cache.send("n1", f"EXISTS {keys}") == [b":20\r\n"]

    run(scenario())


def test_writes_wait_only_briefly_if_the_nodes_never_agree_to_an_exclusion():
    async def scenario():
        async with cache_on(3) as cache:
            cluster = cache.cluster
            await cache.fill(1, size=200)
            for name in ("n1", "n2"):
                cluster.node(name).evictor.exclusions.check = Mock(side_effect=Unavailable("is comparing"))
            await cluster.stop("n3")
            began_s = cluster.loop.time()
            assert await cache.fill(2, size=200) < 1.4
            assert (cache.was_emptied(), cluster.loop.time() - began_s > 2) == (True, True)
            began_s = cluster.loop.time()
            await cache.fill(2, size=200)
            assert cluster.loop.time() - began_s < 2

    run(scenario())


@pytest.mark.parametrize("policy", ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"])
def test_a_volatile_policy_keeps_keys_without_a_ttl(policy):
    async def scenario():
        async with cache_on(3) as cache:
            await cache.send("n1", f"CONFIG SET maxmemory-policy {policy}")
            await cache.cluster.pass_s(1)
            await cache.send("n1", "RPUSH queue a b", "SET k v", "SET late v EX 9999")
            for _ in range(80):
                assert set(await cache.send("n1", *(f"{write} EX 999" for write in cache.writes()))) == {OK}
            assert cache.size() < 1.2
            assert await cache.send("n2", "LLEN queue", "EXISTS k") == [b":2\r\n", b":1\r\n"]
            if policy != "volatile-random":
                assert await cache.send("n2", "EXISTS late") == [b":%d\r\n" % (policy == "volatile-ttl")]

    run(scenario())


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu"])
def test_only_lfu_keeps_a_frequent_key_through_a_scan(policy):
    async def scenario():
        async with cache_on(3) as cache:
            await cache.send("n1", f"CONFIG SET maxmemory-policy {policy}", "SET k v")
            await cache.fill(3, "GET k")
            await cache.fill(3)
            assert await cache.send("n1", "EXISTS k") == [b":%d\r\n" % (policy == "allkeys-lfu")]

    run(scenario())


@pytest.mark.parametrize(
    ("has_failed", "are_up", "excludes", "growth", "waits", "has_given_up"),
    [
        (True, True, False, 200, True, False),
        (True, False, True, 200, True, False),
        (True, True, False, 201, False, True),
        (True, False, False, 0, False, False),
        (False, True, False, 0, False, False),
        (False, True, False, 201, False, False),
    ],
)
def test_purge_stall_ends_on_success_impossibility_or_growth_by_a_fifth(
    has_failed, are_up, excludes, growth, waits, has_given_up
):
    protocol = Mock(has_failed=has_failed, are_all_replicas_up=are_up, bytes_of=lambda _: 900 + growth)
    escalation = Escalation(protocol, Mock())
    escalation.excludes, escalation.stalled_bytes = excludes, 900
    has_ended = escalation.update(share=1000)
    assert (escalation.is_stalled, not has_ended, escalation.has_given_up) == (waits, waits, has_given_up)
