"""A home site gets its keys back only when it has the writes of the fallback site."""

from __future__ import annotations

import asyncio
from itertools import product

import pytest

from tests.commands.nodes import OK
from tests.slow_links.zones import (
    KEYS,
    LOCAL,
    Counting,
    Worker,
    across,
    backlog,
    copies,
    cut_off,
    serving,
    strike,
)

pytestmark = pytest.mark.deep


async def lose_home(sites, fault="cut", count=2, zones=2):
    await sites.set_bucket(n=copies(count, zones), home="z0", **LOCAL)
    strike(sites, sites.at("z0"), fault)
    await asyncio.sleep(5)
    return await Worker(sites, sites.names[-1]).write()


async def until_home_serves(sites, names=()):
    await sites.cluster.wait_until(lambda: serving(sites, names) == {"z0"}, "the site returns", 30)


@pytest.mark.parametrize(("fault", "nodes"), [("cut", 6), ("pause", 4), ("kill", 4)])
def test_fallback_site_serves_all_sites_until_the_home_has_caught_up(fault, nodes):
    async def scenario(sites):
        worker = await lose_home(sites, fault)
        with backlog():
            strike(sites, sites.at("z0"), fault, is_over=True)
            await worker.check(*sites.at("z0") * (fault == "pause"))
            for _ in range(3):
                await asyncio.sleep(1)
                await worker.check()
            await asyncio.sleep(35 * (fault == "kill"))
            await worker.check(*sites.names)
            assert serving(sites) == {"z1"}
            assert await (await sites.connect("n1"))("KEYS", f"s{worker.keys[0]}")
            assert "failback" in str((await sites.request("n2", "GET", "/v1/moves")).document["work"])
        async with Counting(sites, sites.names) as counting:
            await until_home_serves(sites)
            await asyncio.sleep(1)
        assert (counting.errors, counting.slowest_s < 1.2) == ([], True)
        await worker.check(*sites.names)
        assert (await sites.counted((await sites.connect("n1"))("INCR", "ids"))) == (1, 0)

    across(scenario, nodes)


@pytest.mark.parametrize(("count", "zones"), [(2, 2), (1, 3)])
def test_both_sides_keep_their_writes_while_links_heal_one_by_one(count, zones):
    async def scenario(sites):
        workers = [await lose_home(sites, "cut", count, zones), await Worker(sites, "n1").write()]
        home = sites.at("z0")
        with backlog():
            for home_node, remote_node in product(
                home, [name for name in sites.names[::-1] if name not in home]
            ):
                sites.cut([home_node], [remote_node], is_cut=False)
                await asyncio.sleep(3)
                for worker in workers:
                    await worker.check()
            for worker in workers:
                await worker.check(*sites.names)
        await until_home_serves(sites)

    across(scenario, count * zones, zones)


def test_only_the_next_site_by_name_succeeds_a_lost_home():
    async def scenario(sites):
        await sites.set_bucket(n=copies(1, 3), home="z0", **LOCAL)
        strike(sites, ["n1"], "kill")
        await asyncio.sleep(3)
        assert serving(sites) == {"z1"}
        async with Counting(sites, ["n2", "n3"]):
            await asyncio.sleep(1)

    across(scenario, 3, 3)


def test_third_site_serves_if_the_fallback_dies_before_the_home_has_caught_up():
    async def scenario(sites):
        worker = await lose_home(sites, "cut", 1, 3)
        strike(sites, ["n2"], "kill")
        with backlog():
            cut_off(sites, ["n1"], is_cut=False)
            await asyncio.sleep(5)
            await worker.check("n1", "n3")
            assert serving(sites) == {"z2"}
        # The hints were lost with the fallback.
        await until_home_serves(sites)
        await worker.check("n1", "n3")
        async with Counting(sites, ["n1", "n3"] * 2):
            strike(sites, ["n2"], "kill", is_over=True)
            await asyncio.sleep(4)
            await until_home_serves(sites)

    across(scenario, 3, 3)


def test_home_serves_while_its_fallback_is_down_and_gets_its_writes_after_a_restart():
    async def scenario(sites):
        worker = await lose_home(sites, count=1)
        with backlog():
            cut_off(sites, ["n1"], is_cut=False)
            await asyncio.sleep(3)
            strike(sites, ["n2"], "kill")
            await asyncio.sleep(3)
            other = await Worker(sites, "n1").write()
            strike(sites, ["n2"], "kill", is_over=True)
            await asyncio.sleep(3)
            await worker.check("n1", "n2")
            await other.check("n1", "n2")

    across(scenario, 2)


@pytest.mark.parametrize("round_trips", [0, 1, 2, 3])
def test_a_second_cut_during_the_hand_over_loses_nothing(round_trips):
    async def scenario(sites):
        first = await lose_home(sites, count=1)
        cut_off(sites, ["n1"], is_cut=False)
        await sites.until(lambda: sites.cluster.nodes["n2"].node.buckets.get(b"0").is_held, "writes pause")
        await sites.rest(round_trips)
        cut_off(sites, ["n1"])
        await asyncio.sleep(5)
        await first.check()
        client = await sites.connect("n2")
        assert await client("INCR", "ids") == 1
        with backlog():
            cut_off(sites, ["n1"], is_cut=False)
            await asyncio.sleep(3)
            assert await client("INCR", "ids") == 2
        await until_home_serves(sites)
        await first.check()

    across(scenario, 2)


def test_a_site_that_has_only_read_does_not_take_the_keys_from_the_home():
    async def scenario(sites):
        await sites.set_bucket(n=copies(1), home="z0", **LOCAL)
        async with Counting(sites, ["n1"]) as counting:
            cut_off(sites, ["n1"])
            await asyncio.sleep(4)
            assert await (await sites.connect("n2"))("GET", "cart") is None
            cut_off(sites, ["n1"], is_cut=False)
            await asyncio.sleep(4)
        assert (counting.errors, counting.slowest_s < 0.02) == ([], True)

    across(scenario, 2)


@pytest.mark.parametrize("fault", ["cut", "pause", "kill"])
def test_the_only_replica_of_a_site_catches_up_without_delaying_other_sites(fault):
    async def scenario(sites):
        await sites.set_bucket(n=copies(1), **LOCAL)
        strike(sites, ["n1"], fault)
        await asyncio.sleep(5)
        worker = await Worker(sites, "n3").write()
        async with Counting(sites, ["n2"]) as counting:
            with backlog():
                strike(sites, ["n1"], fault, is_over=True)
                await asyncio.sleep(3)
                await worker.check(*["n1", "n3"] * 4)
            await until_home_serves(sites, ["n1", "n3"])
            await worker.check(*["n1", "n3"] * 4)
        assert (counting.errors, counting.slowest_s < 0.02) == ([], True)

    across(scenario, 3)


def test_all_nodes_return_to_the_home_at_once_if_one_cannot_take_part_in_a_hand_over():
    async def scenario(sites):
        sites.cluster.nodes["n1"].node.takeover.site_failover.is_enabled = False
        await lose_home(sites, count=1)
        with backlog():
            cut_off(sites, ["n1"], is_cut=False)
            await until_home_serves(sites)

    across(scenario, 2)


@pytest.mark.parametrize("victim", ["n2", "n4"])
def test_a_demoted_node_relays_no_writes_to_its_site(victim):
    async def scenario(sites):
        await sites.set_bucket(n=copies(2))
        client = await sites.connect("n1")
        strike(sites, [victim], "pause")
        (await sites.connect("n1")).send(["SET", "first", "1"])
        await asyncio.sleep(0.6)
        assert [await sites.counted(client("SET", key, "v")) for key in KEYS] == [(OK, 1)] * len(KEYS)

    across(scenario, 4)
