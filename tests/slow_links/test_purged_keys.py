"""A session distinguishes a record that the nodes have purged from one that a replica has missed."""

from __future__ import annotations

import asyncio
from functools import wraps
from inspect import signature

import pytest

from sadik.client import Client, Limits, StaleRead
from sadik.sim.runtime.outside import SeededEntropy
from tests.slow_links.sites import at_distance

REMOVAL_S = 15
"""Nodes remove an expired record within this time, and complete no proof."""


def on_cluster(**shape):
    """Run a test with simulated nodes and a client, which replace its first two arguments."""

    def decorate(scenario):
        @wraps(scenario)
        def test(**parameters):
            async def main(sites):
                seeds, limits = [sites.cluster.nodes["n1"].address], Limits(timeout_ms=1500)
                async with Client(seeds, limits=limits, entropy=SeededEntropy(1)) as client:
                    await scenario(sites, client, **parameters)

            at_distance(1, main, **shape)

        test.__signature__ = signature(scenario).replace(
            parameters=[*signature(scenario).parameters.values()][2:]
        )
        return test

    return decorate


@pytest.mark.parametrize("new_value", [None, b"new"])
@pytest.mark.parametrize("way", ["own", "default", "read", "deleted", "shortened", "renewed", "counter"])
@on_cluster(nodes=4)
async def test_an_expired_key_is_no_stale_read(sites, client, way, new_value):
    other = client.session()
    if way == "default":
        await sites.set_bucket(ttl_ms=1000)
        await client.put("key", b"old")
        await sites.set_bucket(ttl_ms=3_600_000)
    elif way == "read":
        await other.put("key", b"old", ttl_ms=1000)
        await client.get("key")
    elif way == "counter":
        await other.counter("key").add()
        await other.counter("key").expire(1000)
        assert (await client.get("key")).value == b"1"
    else:
        await client.put("key", b"old", ttl_ms=3_600_000 if way == "shortened" else 1000)
    if way == "deleted":
        await client.delete("key")
    elif way in ("shortened", "renewed"):
        await other.counter("key").expire(2000)
    await asyncio.sleep(REMOVAL_S)
    if new_value:
        await client.session().put("key", new_value)
    for _ in range(2):
        assert (await client.get("key")).value == new_value
    assert client.statistics().stale == 0


async def fill(client):
    for lot in range(10):
        await client.put_many({f"filler{lot}.{number}": bytes(500) for number in range(40)})
        await asyncio.sleep(1)


@pytest.mark.parametrize("new_value", [None, b"new"])
@pytest.mark.parametrize("way", ["eviction", "flush", "removal", "conversion"])
@on_cluster(nodes=4)
async def test_key_removed_by_a_bucket_wide_operation_is_no_stale_read(sites, client, way, new_value):
    await client.put("key", b"old")
    if way == "eviction":
        await sites.set_bucket(evict=True, bytes_max=24_000)
        await fill(client.session())
        await sites.set_bucket(evict=False, bytes_max=None)
    elif way == "flush":
        await (await sites.connect("n2"))("FLUSHDB")
    elif way == "removal":
        assert (await sites.request("n2", "DELETE", "/v1/buckets/0")).status < 300
    else:
        await sites.set_bucket(consistent=True)
        await client.counter("key").delete()
        await sites.set_bucket(consistent=False)
    if new_value:
        await client.session().put("key", new_value)
    assert (await client.get("key")).value == new_value


@pytest.mark.parametrize("older", [None, b"older"])
@pytest.mark.parametrize("past", ["ttl", "default ttl", "expiry", "eviction", "conversion"])
@on_cluster()
async def test_a_lost_write_is_a_stale_read(sites, client, past, older):
    if past == "default ttl":
        await sites.set_bucket(ttl_ms=3_600_000)
    elif past == "expiry":
        await client.put("key", b"expired", ttl_ms=1000)
        await asyncio.sleep(REMOVAL_S)
        await client.get("key")
    elif past == "eviction":
        await sites.set_bucket(evict=True, bytes_max=24_000)
        await fill(client.session())
        await sites.set_bucket(bytes_max=1 << 30)
    elif past == "conversion":
        await sites.set_bucket(consistent=True)
        await sites.set_bucket(consistent=False)
    ttl_ms = None if past == "default ttl" else 3_600_000
    if older:
        await client.put("key", older, ttl_ms=ttl_ms, w=3)
    await asyncio.sleep(0.1)
    first, *others = sites.cluster.preference(b"key")
    sites.cut([first], others)
    await client.put("key", b"lost", ttl_ms=ttl_ms, w=1)
    sites.cluster.nodes[first].kill()
    await asyncio.sleep(3)
    if past == "conversion":
        assert (
            await sites.request(others[0], "PATCH", "/v1/buckets/0", b'{"siblings_max": 9}')
        ).status == 200
    with pytest.raises(StaleRead) as raised:
        await client.get("key")
    assert raised.value.reply.value == older
