"""A partition with a long state transfer delays no other partition."""

from __future__ import annotations

import asyncio

import pytest

from sadik.features.consistent import state_transfer
from sadik.features.consistent.following import Following
from tests.api.resp_node import OK, bulk
from tests.features.consistent.harness import (
    at_rest,
    bucket_at,
    call,
    partition_of,
    records_at,
    replicas_of,
    strong_cluster,
    until_served,
)
from tests.node.cluster import run

FIELDS = 600
"""Copying this many fields takes 300 pages, and three seconds."""
DELAY_S = 0.005


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(state_transfer, "PAGE_RECORDS", 2)


def keys_of_one_term(cluster):
    """One key in each partition that has the same first replica and the same set, by partition."""
    first, *_ = replicas = replicas_of(cluster, b"0")
    keys = (b"%d" % number for number in range(300))
    found = {
        partition_of(cluster, key): key
        for key in keys
        if replicas_of(cluster, key)[0] == first and {*replicas_of(cluster, key)} == {*replicas}
    }
    assert len(found) > 3
    return [found[partition] for partition in sorted(found)]


async def fall_behind(cluster, name, large, others):
    """A replica misses one write to a large hash, and one write in other partitions."""
    leader = replicas_of(cluster, large)[0]
    await call(cluster, leader, "HSET", large, *(word for field in range(FIELDS) for word in (field, 1)))
    await at_rest(cluster)
    await cluster.isolate(name)
    assert await until_served(cluster, leader, "HSET", large, "missed", 1) == b":1\r\n"
    for key in others:
        assert await call(cluster, leader, "SET", key, "missed") == OK
    cluster.delay = lambda: DELAY_S


async def check_only_the_large_one_waits(cluster, name, large, others):
    began = cluster.loop.time()
    for key in others:
        assert await until_served(cluster, name, "SET", b"{%b}lock" % key, "mine") == OK
    assert cluster.loop.time() - began < 1.2
    assert await until_served(cluster, name, "HLEN", large) == b":%d\r\n" % (FIELDS + 1)
    assert cluster.loop.time() - began > 2


@pytest.mark.sampled
@pytest.mark.parametrize("behind", ["candidate", "follower"])
@pytest.mark.parametrize("index", [0, 2, -1])
def test_only_the_large_partition_waits_after_its_leader_has_died(behind, index):
    async def scenario():
        async with strong_cluster(3) as cluster:
            keys = keys_of_one_term(cluster)
            large = keys.pop(index)
            leader, second, third = replicas_of(cluster, large)
            await fall_behind(cluster, second if behind == "candidate" else third, large, keys[1:])
            cluster.crash(leader)
            await cluster.heal()
            await check_only_the_large_one_waits(cluster, second, large, keys)
            for key in keys[1:]:
                assert await until_served(cluster, third, "GET", key) == bulk(b"missed")
            await at_rest(cluster)
            await cluster.pass_s(5)
            assert records_at(cluster, second) == records_at(cluster, third)
            for name in (second, third):
                firsts = [term.assigned[0] for term in bucket_at(cluster, name).terms]
                assert len(firsts) == len({*firsts}), "the parts are one term again"

    run(scenario())


def test_only_the_large_partition_waits_if_the_follower_that_has_it_dies():
    """A write in flight to the large partition waits for the copy, because only the leader has it."""

    async def scenario():
        async with strong_cluster(3, limits={"request_timeout_ms": 8000}) as cluster:
            keys = keys_of_one_term(cluster)
            large = keys.pop(1)
            leader, second, third = replicas_of(cluster, large)
            await fall_behind(cluster, third, large, [])
            await cluster.heal()
            partition, follower = partition_of(cluster, large), bucket_at(cluster, third)
            await cluster.wait_until(lambda: isinstance(follower.roles[partition], Following))
            cluster.cut(second)
            write = asyncio.ensure_future(call(cluster, leader, "HSET", large, "missed", 2))
            await cluster.pass_s(0.05)
            cluster.crash(second)
            waits = asyncio.ensure_future(check_only_the_large_one_waits(cluster, leader, large, keys))
            assert await write == b":0\r\n"
            assert records_at(cluster, leader) == records_at(cluster, third)
            await waits

    run(scenario())
