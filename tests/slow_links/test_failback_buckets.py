"""Failback of several buckets at once, in three sites of unequal size. Each bucket has its own hand-over."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import contextmanager
from itertools import pairwise, product
from unittest.mock import patch

import pytest

from sadik.errors import Unavailable
from sadik.node.keyspace.pauses import WritePauses
from tests.commands.nodes import OK
from tests.slow_links.zones import KEYS, LOCAL, across, backlog, strike

pytestmark = pytest.mark.deep

BUCKETS = {
    "jobs": {"home": "z0", "n": {"z0": 2, "z1": 2, "z2": 1}},
    "locks": {"home": "z0", "n": {"z0": 1, "z2": 1}},
    "idle": {"home": "z0", "n": {"z0": 2, "z1": 1}},
    "orders": {"home": "z1", "n": {"z0": 1, "z1": 2, "z2": 1}},
}
"""Site z0 has n1 and n4, z1 has n2 and n5, and z2 has n3."""
HOMES = {name: {properties["home"]} for name, properties in BUCKETS.items()}
WRITTEN = ("jobs", "locks", "orders")


class Counters:
    """The model: one counter for each bucket and key."""

    def __init__(self, sites):
        self.sites, self.counts = sites, Counter()

    async def increment(self, name, buckets=WRITTEN, keys=KEYS):
        """Increment keys through a node, in all buckets at once."""

        async def work(bucket):
            client = await self.sites.connect(name)
            assert await client("SADIK.USE", bucket) == OK
            for key in keys:
                client.send(["INCR", key])
            for key in keys:
                self.counts[bucket, key] += 1
                assert await client.take() == self.counts[bucket, key], (name, bucket, key)
            client.close()

        await asyncio.gather(*map(work, buckets))


def running(sites):
    return {name: node.node for name, node in sites.cluster.nodes.items() if node.up}


def serving(sites):
    """The sites to which the running nodes send the updates of each bucket."""
    found = {bucket: set() for bucket in BUCKETS}
    for bucket, (name, node), key in product(BUCKETS, running(sites).items(), KEYS):
        coordinator = node.routing.route(bucket.encode(), key.encode()) or name
        found[bucket].add(sites.cluster.nodes[coordinator].config.zone)
    return found


async def until_serving(sites, **elsewhere):
    expected = HOMES | {bucket: {site} for bucket, site in elsewhere.items()}
    for _ in range(80):
        if serving(sites) == expected:
            break
        await asyncio.sleep(0.5)
    await asyncio.sleep(1)
    assert serving(sites) == expected


def failing_back(sites):
    """The nodes whose background work includes a failback."""
    return {name for name, node in running(sites).items() if "failback" in str(node.background.progress())}


async def lose(sites, names, fault="kill"):
    """Create the buckets, make some nodes fail, and write through z2."""
    counters = Counters(sites)
    for name, properties in BUCKETS.items():
        await sites.set_bucket(name, **properties, **LOCAL)
    await counters.increment("n3", BUCKETS)
    await sites.rest()
    strike(sites, names, fault)
    await asyncio.sleep(5)
    await counters.increment("n3")
    await sites.rest()
    return counters


@contextmanager
def hand_overs(sites, refused=()):
    """Record the time, node and bucket of each hand-over. Those of the ``refused`` buckets fail."""
    begun, replicated = [], WritePauses.pause_and_replicate

    def record(pauses, request, repairing):
        (name,) = (name for name, node in running(sites).items() if node.pauses is pauses)
        begun.append((sites.loop.time(), name, request.bucket.decode()))
        if request.bucket.decode() in refused:
            raise Unavailable("a node does not confirm")
        return replicated(pauses, request, repairing)

    with patch.object(WritePauses, "pause_and_replicate", record):
        yield begun


@pytest.mark.parametrize("fault", ["cut", "pause", "kill"])
def test_each_written_bucket_stays_at_its_own_fallback_until_its_hand_over(fault):
    async def scenario(sites):
        counters = await lose(sites, sites.at("z0"), fault)
        with backlog():
            strike(sites, sites.at("z0"), fault, is_over=True)
            # A node that has restarted serves no bucket while hints wait for it.
            await until_serving(sites, jobs="z1", locks="z2", idle="z1" if fault == "kill" else "z0")
            for name, key in zip(sites.names, KEYS, strict=False):
                await counters.increment(name, BUCKETS, [key])
            assert failing_back(sites) == {"n1", "n4"}
        await until_serving(sites)
        await counters.increment("n4", BUCKETS)
        assert failing_back(sites) == set()

    across(scenario, 5, 3)


def test_failing_hand_over_backs_off_and_delays_no_other_bucket():
    async def scenario(sites):
        counters = await lose(sites, sites.at("z0"))
        with hand_overs(sites, refused=["jobs"]) as begun:
            strike(sites, sites.at("z0"), "kill", is_over=True)
            await until_serving(sites, jobs="z1")
            await counters.increment("n1")
            await asyncio.sleep(12)
        assert {(name, bucket) for _, name, bucket in begun} >= {("n1", "jobs"), ("n1", "locks")}
        assert {bucket for *_, bucket in begun} == {"jobs", "locks"}
        times = [time for time, name, bucket in begun if (name, bucket) == ("n1", "jobs")]
        waits = [later - earlier for earlier, later in pairwise(times)]
        assert 3 <= len(waits) < 10
        assert waits[-1] > 3
        assert {name for time, name, _ in begun if time > times[1]} == {"n1"}
        await until_serving(sites)
        await counters.increment("n2")

    across(scenario, 5, 3)


@pytest.mark.parametrize(
    ("first", "second", "meanwhile"), [("z0", "z1", {"orders": "z0"}), ("z1", "z0", {"jobs": "z1"})]
)
def test_two_lost_sites_get_their_buckets_back_one_after_the_other(first, second, meanwhile):
    async def scenario(sites):
        counters = await lose(sites, ["n1", "n2", "n4", "n5"])
        strike(sites, sites.at(first), "kill", is_over=True)
        await until_serving(sites, **meanwhile, **{"locks": "z2", "idle": "z1"} if first == "z1" else {})
        await counters.increment(sites.at(first)[-1])
        with backlog():
            strike(sites, sites.at(second), "kill", is_over=True)
            await asyncio.sleep(4)
            await counters.increment(sites.at(second)[0])
        await until_serving(sites)
        await counters.increment("n3", BUCKETS)

    across(scenario, 5, 3)


def test_fallbacks_remember_all_their_buckets_after_a_restart():
    async def scenario(sites):
        counters = await lose(sites, sites.at("z0"))
        with backlog():
            strike(sites, ["n2", "n3", "n5"], "kill")
            await asyncio.sleep(1)
            strike(sites, sites.names, "kill", is_over=True)
            await asyncio.sleep(8)
            await counters.increment("n1")
        await until_serving(sites)

    across(scenario, 5, 3)


def test_a_bucket_that_loses_its_local_quorums_needs_no_failback():
    async def scenario(sites):
        await lose(sites, sites.at("z0"))
        response = await sites.request("n3", "PATCH", "/v1/buckets/jobs", b'{"r": null, "w": null}')
        assert response.status == 200, response
        await asyncio.sleep(3)
        with hand_overs(sites) as begun:
            strike(sites, sites.at("z0"), "kill", is_over=True)
            await until_serving(sites)
        assert ({bucket for *_, bucket in begun}, failing_back(sites)) == ({"locks"}, set())

    across(scenario, 5, 3)
