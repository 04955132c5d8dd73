"""The nodes of a site agree on their witness, and change it only while all of them are up to date."""

from __future__ import annotations

import asyncio
from itertools import product

import pytest

from tests.commands.nodes import OK
from tests.slow_links.zones import KEYS, LOCAL, across

pytestmark = pytest.mark.deep

BUCKETS = {"everywhere": {"z0": 3, "z1": 2, "z2": 2}, "without-z2": {"z0": 2, "z1": 2}}
"""The seven nodes are assigned round-robin to three sites, so z1 has n2 and n5."""


async def set_round_trips(sites, names, **round_trips_ms):
    """Change the distances from some nodes to other sites, and wait until they have measured them."""
    nodes = sites.cluster.nodes
    for name, (site, round_trip_ms) in product(names, round_trips_ms.items()):
        for other in sites.at(site):
            for ends in ((name, other), (other, name)):
                path = sites.cluster.network.path(*(nodes[end].host for end in ends))
                path.draw_s = lambda delay_s=round_trip_ms / 2000: delay_s
    await asyncio.sleep(15)


def witness_sites(sites, *names):
    """The sites of the witnesses that some nodes use in the bucket with replicas everywhere."""
    found = set()
    for node in (sites.cluster.nodes[name].node for name in names):
        bucket, routes = node.buckets.get(b"everywhere"), node.batches.routes
        group = routes.view.targets(bucket.properties.n).primaries[routes.local_quorums(bucket).group]
        found |= {routes.view.layout.zones[routes.view.nodes[number]] for number in group.tolist()}
    return found - {"z1"}


async def write_times_ms(sites, name):
    """The median time of a write in each bucket."""
    client, medians = await sites.connect(name), []
    for bucket in BUCKETS:
        assert await client("SADIK.USE", bucket) == OK
        replies, counts = zip(*[await sites.counted(client("SET", key, "v")) for key in KEYS], strict=True)
        assert {*replies} == {OK}
        medians.append(sorted(counts)[len(counts) // 2] * 80)
    return medians


async def set_buckets(sites):
    for name, n in BUCKETS.items():
        await sites.set_bucket(name, n=n, **LOCAL)


def test_two_nodes_with_different_nearest_sites_use_one_witness():
    async def scenario(sites):
        await set_buckets(sites)
        await set_round_trips(sites, ["n2"], z0=80, z2=16)
        await set_round_trips(sites, ["n5"], z0=16, z2=80)
        assert len(witness_sites(sites, "n2", "n5")) == 1

    across(scenario, 7, 3)


@pytest.mark.parametrize(("victim", "survivor", "fault"), [("n2", "n5", "kill"), ("n5", "n2", "pause")])
def test_the_witness_follows_the_distances_only_once_a_failed_node_is_back(victim, survivor, fault):
    """A new witness would lack the writes that the failed node has missed."""

    async def scenario(sites):
        await set_buckets(sites)
        await set_round_trips(sites, sites.at("z1"), z0=80, z2=16)
        node = sites.cluster.nodes[victim]
        getattr(node, fault)()
        await asyncio.sleep(3)
        assert await write_times_ms(sites, survivor) == [16, 80]
        await set_round_trips(sites, sites.at("z1"), z0=8, z2=40)
        assert await write_times_ms(sites, survivor) == [40, 8]
        (node.start if fault == "kill" else node.resume)()
        for _ in range(100):
            await asyncio.sleep(0.1)
            if sites.cluster.nodes[survivor].node.batches.routes.site_routes.inputs.demoted & {victim}:
                assert witness_sites(sites, survivor) == {"z2"}
        assert witness_sites(sites, victim, survivor) == {"z0"}

    across(scenario, 7, 3)
