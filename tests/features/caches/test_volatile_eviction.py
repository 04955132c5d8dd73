"""Under a volatile policy, a key's coordinator evicts it, and only if a quorum shows that it has a TTL."""

from __future__ import annotations

import asyncio
from itertools import permutations

import msgspec
import pytest

from sadik.errors import Unavailable
from sadik.kernels import versions
from tests.features.caches.harness import HEARTBEATS, NULL, OK, Cache, cache_on
from tests.network import pass_ms
from tests.node.cluster import BUCKET, run

REPLY_0, REPLY_1 = b":0\r\n", b":1\r\n"
CREATIONS = ["SET k v", "INCR k", "HSET k f v"]


def volatile(nodes=3, **options):
    return cache_on(nodes, policy="volatile-lru", **options)


def replicas_of(cache: Cache) -> list[str]:
    """The replicas of the key ``k``, with its coordinator first."""
    view = cache.cluster.node("n1").members.view
    partition = view.partition_of(cache.cluster.digest(b"k"))
    return list(view.owners(partition, 3, BUCKET))


async def nominate(cache: Cache, at: str) -> bool:
    """Ask a node to evict the key ``k``; True if it has."""
    node = cache.cluster.node(at)
    try:
        await node.evictor._protocol.nominate(at, node.buckets.get(BUCKET), (b"k",))
    except Unavailable:
        return False
    return True


async def write(cache: Cache, *commands: str) -> None:
    await cache.send("n1", *commands)
    await cache.cluster.pass_s(0.01)


async def set_properties(cache: Cache, **properties) -> None:
    node = cache.cluster.node("n1")
    changed = msgspec.structs.replace(node.buckets.properties(BUCKET), **properties)
    await node.bucket_changes.set_properties(BUCKET, changed)
    await cache.cluster.pass_s(0.1)


async def miss(cache: Cache, names: list[str], *commands: str) -> None:
    """Run commands, and roll back the replicas ``names`` so that they have missed them."""
    roll_backs = [cache.cluster.snapshot(name) for name in names]
    await write(cache, *commands)
    for roll_back in roll_backs:
        roll_back()


@pytest.mark.parametrize("creation", CREATIONS)
@pytest.mark.parametrize("nodes", [3, 5])
def test_only_the_coordinator_evicts_and_only_a_key_with_a_ttl(creation, nodes):
    async def scenario():
        async with volatile(nodes) as cache:
            first, second, _ = replicas_of(cache)
            assert not await nominate(cache, first)
            await write(cache, creation)
            assert not await nominate(cache, first)
            await write(cache, "EXPIRE k 100")
            assert not await nominate(cache, second)
            assert await nominate(cache, first)
            tombstone = cache.cluster.holds(first, b"k")
            await nominate(cache, first)
            assert cache.cluster.holds(first, b"k") == tombstone
            assert await cache.read_everywhere("EXISTS k") == {REPLY_0}
            await cache.cluster.pass_s(1.1)
            assert cache.size() == 0

    run(scenario())


def test_a_coordinator_that_cannot_purge_refuses_to_evict_a_tombstone():
    """After a success the sender nominates again at once, so it would rewrite the tombstone in a loop."""

    async def scenario():
        async with volatile() as cache:
            first = replicas_of(cache)[0]
            await write(cache, "SET k v", "DEL k")
            tombstone = cache.cluster.holds(first, b"k")
            cache.cluster.node(first).evictor._protocol.has_failed = True
            assert not await nominate(cache, first)
            assert cache.cluster.holds(first, b"k") == tombstone

    run(scenario())


def test_a_refused_key_is_not_nominated_again_at_once():
    async def scenario():
        async with volatile(1) as cache:
            nominated = []

            async def refuse(node, bucket, keys):
                nominated.extend(keys)
                raise Unavailable("too few primaries")

            cache.cluster.node("n1").evictor._protocol.nominate = refuse
            await write(cache, "CONFIG SET maxmemory 1000000")
            await write(cache, *(f"SET user{number} v" for number in range(1500)))
            await write(cache, *(f"SET {key} v EX 999" for key in "abcdefgh"))
            await write(cache, "CONFIG SET maxmemory 1")
            await cache.cluster.pass_s(1.05)
            assert 0 < max(map(nominated.count, nominated)) <= 12

    run(scenario())


@pytest.mark.parametrize("creation", CREATIONS)
@pytest.mark.parametrize("stale", [0, 2])
def test_a_replica_that_has_missed_a_persist_evicts_nothing(creation, stale):
    async def scenario():
        async with volatile() as cache:
            await write(cache, creation, "EXPIRE k 100")
            await miss(cache, [replicas_of(cache)[stale]], "PERSIST k")
            await write(cache, "CONFIG SET maxmemory 1")
            await cache.cluster.pass_s(1.1)
            assert await cache.read_everywhere("TTL k") == {b":-1\r\n"}

    run(scenario())


@pytest.mark.parametrize("w", [1, "local"])
def test_a_low_write_quorum_makes_the_coordinator_read_all_live_replicas(w):
    async def scenario():
        async with volatile() as cache:
            cluster, (first, second, third) = cache.cluster, replicas_of(cache)
            await set_properties(cache, w=w)
            await write(cache, "HSET k f v", "EXPIRE k 100")
            await miss(cache, [first, second], "PERSIST k")
            cluster.network.path(third, first).draw_s = lambda: 0.005
            assert not await nominate(cache, first)
            await write(cache, "EXPIRE k 100")
            await cluster.isolate(third)
            assert await nominate(cache, first)

    run(scenario())


@pytest.mark.parametrize("updates", ["spread", "anywhere"])
@pytest.mark.parametrize("lag_ms", [-3, -1, 0, 1, 3])
@pytest.mark.parametrize("creation", CREATIONS)
def test_a_concurrent_persist_either_fails_or_keeps_the_key(creation, lag_ms, updates):
    async def scenario():
        async with volatile() as cache:
            first, second, _ = replicas_of(cache)
            await set_properties(cache, updates=updates)
            await write(cache, creation, "EXPIRE k 100")
            cache.cluster.delay = lambda: 0.001

            async def later(delay_ms, work):
                await pass_ms(max(delay_ms, 0))
                return await work

            is_evicted, (reply,) = await asyncio.gather(
                later(-lag_ms, nominate(cache, first)), later(lag_ms, cache.send(second, "PERSIST k"))
            )
            assert await cache.read_everywhere("EXISTS k") == {reply} == {REPLY_0 if is_evicted else REPLY_1}

    run(scenario())


@pytest.mark.parametrize("change", ["policy", "demotion", "partition"])
def test_a_change_during_the_quorum_read_cancels_the_eviction(change):
    async def scenario():
        async with volatile() as cache:
            cluster, first = cache.cluster, replicas_of(cache)[0]
            await write(cache, "HSET k f v", "EXPIRE k 100")
            cluster.delay = lambda: 0.005
            eviction = asyncio.ensure_future(nominate(cache, first))
            await pass_ms(1)
            node = cluster.node(first)
            if change == "policy":
                node.buckets.set_properties(BUCKET, node.buckets.initial_properties(BUCKET))
            elif change == "demotion":
                node.health.mark_stopping()
            else:
                cluster.cut(first)
            assert not await eviction

    run(scenario())


@pytest.mark.parametrize("policy", ["volatile-lru", "allkeys-lru"])
@pytest.mark.parametrize(
    "commands", [("HSET k f v", "PEXPIRE k 100", "HSET k g v"), ("SET k 0 PX 100", "INCR k")]
)
def test_evicting_the_tombstone_of_an_expired_key_revives_nothing(policy, commands):
    async def scenario():
        async with cache_on(3, policy=policy) as cache:
            cluster = cache.cluster
            for command in commands:
                await write(cache, command)
            first, _, late = replicas_of(cache)
            cluster.node(late).collector.expire = cluster.node(late).scans.step = lambda: False
            await cluster.pass_s(1.15)
            cluster.node(first).collector.expire()
            await cluster.wait_until(lambda: versions.is_dead(cluster.holds(first, b"k")))
            cluster.node(first).collector.expire()
            await cluster.node(late).evictor.stop()
            await write(cache, "CONFIG SET maxmemory 1")
            await cluster.pass_s(1.1)
            assert await cache.read_everywhere("EXISTS k") == {REPLY_0}
            assert cache.size() == 0

    run(scenario())


@pytest.mark.parametrize("policy", ["volatile-lru", "allkeys-lru"])
def test_a_replica_that_has_missed_an_increment_evicts_the_whole_counter(policy):
    async def scenario():
        async with cache_on(3, policy=policy) as cache:
            *others, stale = replicas_of(cache)
            await write(cache, "SET k 10 EX 100")
            await miss(cache, [stale], "INCR k")
            for name in others:
                await cache.cluster.node(name).evictor.stop()
            await write(cache, "CONFIG SET maxmemory 1")
            await cache.cluster.pass_s(0.3)
            assert await cache.read_everywhere("GET k") == {NULL}

    run(scenario())


@pytest.mark.parametrize(
    "commands",
    [("SET k 0 PX 5", "INCR k"), ("SET k old", "SADIK.PUT k '' new TTL_MS 100000")],
    ids=["counter", "sibling"],
)
def test_a_permanent_value_next_to_an_expiring_one_is_not_evicted(commands):
    async def scenario():
        async with volatile(1) as cache:
            for command in commands:
                client = cache.cluster.connect("n1")
                client.send(command.encode() + b"\r\n")
                assert not (await client.wait(1))[0].startswith(b"-")
                await cache.cluster.pass_s(0.01)
            assert not await nominate(cache, "n1")

    run(scenario())


def test_the_elements_of_an_expired_key_are_left_to_garbage_collection():
    async def scenario():
        async with volatile(1) as cache:
            await write(cache, "HSET k f v", "PEXPIRE k 5")
            assert not await nominate(cache, "n1")

    run(scenario())


@pytest.mark.parametrize("nodes", [1, pytest.param(5, marks=pytest.mark.deep)])
def test_hot_keys_stay_when_few_keys_have_a_ttl(nodes):
    async def scenario():
        async with volatile(nodes) as cache:
            await write(cache, "CONFIG SET maxmemory 1000000")
            await cache.cluster.pass_s(0.5)
            await write(cache, *(f"SET user{number} v" for number in range(4000)))
            await write(cache, *(f"SET {key} v EX 999" for key in "abcdefgh"))
            for number in range(90):
                replies = await cache.send(
                    "n1", f"SET page{number} {'v' * 12000} EX 999", "EXISTS a b c d e f g h"
                )
                assert replies == [OK, b":8\r\n"]
                await cache.cluster.pass_s(0.01)
            assert 4.4 < cache.size() < 5.1

    run(scenario())


@pytest.mark.parametrize("creation", CREATIONS)
@pytest.mark.parametrize("delay_s", [0.8, 60])
def test_an_eviction_that_is_cut_off_loses_to_a_persist_at_the_next_coordinator(creation, delay_s):
    async def scenario():
        async with volatile(peers={**HEARTBEATS, "peer_timeout_ms": 2500}) as cache:
            cluster, (first, second, _) = cache.cluster, replicas_of(cache)
            await write(cache, creation, "EXPIRE k 100")
            tombstones = cluster.node(first).evictor._tombstones
            store = tombstones.store
            ends = [ends for ends in permutations(cluster.names, 2) if first in ends]

            def delay(seconds):
                for pair in ends:
                    cluster.network.path(*pair).draw_s = lambda: seconds

            tombstones.store = lambda bucket, items: (items and delay(delay_s)) or store(bucket, items)
            eviction = asyncio.ensure_future(nominate(cache, first))
            await cluster.pass_s(0.01)
            await cache.send(second, "GET other")
            await cluster.wait_until(lambda: first in cluster.node(second).takeover.reasons())
            assert await cache.send(second, "PERSIST k") == [REPLY_1]
            delay(0)
            await eviction
            await cluster.pass_s(3)
            await cluster.heal()
            assert await cache.read_everywhere("TTL k") == {b":-1\r\n"}
            assert cluster.differences() == []

    run(scenario())


def test_an_eviction_that_all_other_replicas_refuse_is_revoked():
    async def scenario():
        async with volatile() as cache:
            first, *others = replicas_of(cache)
            await write(cache, "HSET k f v", "EXPIRE k 100")
            for name in others:
                cache.cluster.node(name).evictor._tombstones.store = lambda bucket, items: []
            await nominate(cache, first)
            assert await cache.read_everywhere("HLEN k") == {REPLY_1}

    run(scenario())
