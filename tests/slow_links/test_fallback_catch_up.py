"""A replica that serves in place of others counts as current only once it has run anti-entropy."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest

from sadik.errors import StorageError
from sadik.node.data.items import digest_of_key
from tests.slow_links.zones import KEYS, LOCAL, Counting, Worker, across, backlog, copies, serving, strike

pytestmark = pytest.mark.deep


async def lose_home_while_z1_lags(sites, count, fault="kill"):
    """Only z2 gets the home's last writes. The successor by name is z1."""
    await sites.set_bucket(n=copies(count, 3), home="z0", **LOCAL)
    sites.cut(sites.at("z0"), sites.at("z1"))
    worker = await Worker(sites, sites.at("z2")[0]).write()
    strike(sites, sites.at("z0"), fault)
    await asyncio.sleep(8)
    return worker


async def round_trips(sites, name):
    client = await sites.connect(name)
    return max([(await sites.counted(client("INCR", key)))[1] for key in KEYS])


@pytest.mark.parametrize(("nodes", "count", "fault"), [(3, 1, "cut"), (6, 1, "pause"), (6, 2, "kill")])
def test_fallback_site_reads_all_sites_until_it_has_run_anti_entropy(nodes, count, fault):
    async def scenario(sites):
        others = sites.at("z1") + sites.at("z2")
        with backlog():
            worker = await lose_home_while_z1_lags(sites, count, fault)
            assert serving(sites, others) == {"z1"}
            await worker.check(*others * 2)
        await asyncio.sleep(25)
        assert await round_trips(sites, others[0]) == 0
        assert not any(sites.cluster.nodes[name].node.takeover.needs_anti_entropy() for name in others)
        await worker.check(*others * 2)

    across(scenario, nodes, 3)


def test_fallback_site_reads_from_a_home_that_refuses_writes():
    async def scenario(sites):
        await sites.set_bucket(n=copies(1), home="z0", **LOCAL)
        with backlog():
            strike(sites, ["n1"], "cut")
            await asyncio.sleep(5)
            worker = await Worker(sites, "n1").write()
            strike(sites, ["n1"], "cut", is_over=True)
            await asyncio.sleep(3)
            home = sites.cluster.nodes["n1"].node
            home.health._memory_problem = home.store.memory.error
            with patch.object(home.store, "merge", side_effect=StorageError("the disk is full")):
                await asyncio.sleep(1)
                assert serving(sites) == {"z1"}
                await worker.check("n1", "n2")
        await asyncio.sleep(25)
        assert await round_trips(sites, "n2") == 0

    across(scenario, 2)


def test_graceful_stop_of_the_home_fails_no_request_at_the_fallback_site():
    async def read(client, replies):
        for key in KEYS * 10:
            replies.append(await client("GET", f"absent{key}"))
            await asyncio.sleep(0.02)

    async def scenario(sites):
        await sites.set_bucket(n=copies(1, 3), home="z0", **LOCAL)
        replies = []
        async with Counting(sites, ["n2", "n3"] * 3) as counting:
            readers = asyncio.gather(*[read(await sites.connect(name), replies) for name in ["n2", "n3"] * 3])
            await asyncio.sleep(0.3)
            sites.cluster.nodes["n1"].stop()
            await readers
        assert (counting.errors, set(replies)) == ([], {None})

    across(scenario, 3, 3)


def test_resumed_home_waits_for_a_fallback_that_is_connected_but_not_up_yet():
    async def scenario(sites):
        await sites.set_bucket(n=copies(2), home="z0", **LOCAL)
        strike(sites, sites.at("z0"), "pause")
        await asyncio.sleep(5)
        worker = await Worker(sites, "n2").write()
        # A peer counts as up only after gossip, which takes longer if there are updates to exchange.
        assert (await sites.request("n2", "PATCH", "/v1/buckets/other", b'{"lww": true}')).status == 200
        with backlog():
            strike(sites, sites.at("z0"), "pause", is_over=True)
            await asyncio.gather(*map(worker.check, sites.at("z0")))

    across(scenario, 4)


def test_fallback_site_repeats_anti_entropy_with_a_site_that_was_unreachable():
    async def scenario(sites):
        await sites.set_bucket(n=copies(1, 3), home="z0", **LOCAL)
        sites.cut(["n1"], ["n2"])
        worker = await Worker(sites, "n3").write()
        strike(sites, ["n1"], "kill")
        sites.cut(["n2"], ["n3"])
        await asyncio.sleep(10)
        with backlog():
            sites.cut(["n2"], ["n3"], is_cut=False)
            await asyncio.sleep(5)
            await worker.check("n2", "n3")

    across(scenario, 3, 3)


def test_earlier_anti_entropy_does_not_count_for_the_next_loss_of_the_home():
    async def scenario(sites):
        await sites.set_bucket(n=copies(1, 3), home="z0", **LOCAL)
        strike(sites, ["n1"], "kill")
        await asyncio.sleep(10)
        strike(sites, ["n1"], "kill", is_over=True)
        await asyncio.sleep(10)
        with backlog():
            await (await lose_home_while_z1_lags(sites, 1)).check("n2", "n3")

    across(scenario, 3, 3)


def test_fallback_node_does_not_vouch_for_the_keys_of_its_neighbour():
    async def scenario(sites):
        lagging = sites.cluster.nodes["n5"].node.anti_entropy
        lagging.compare_with_live = lambda timeout_ms: asyncio.sleep(0, False)
        worker = await lose_home_while_z1_lags(sites, 1)
        assert await (await sites.connect("n2"))("MGET", *[f"s{key}" for key in worker.keys]) == ["a"] * 30

    across(scenario, 6, 3)


def test_the_last_of_three_replicas_reads_the_other_site_before_it_trusts_fallbacks():
    async def scenario(sites):
        await sites.set_bucket(n={"z0": 3, "z1": 2}, **LOCAL)
        node = sites.cluster.nodes["n1"].node
        view, bucket = node.members.view, node.buckets.get(b"0")
        row = view.targets(bucket.n, b"0").primaries[view.partition_of(digest_of_key(bucket, b"k"))]
        last, *lost = [view.nodes[number] for number in row.tolist() if view.nodes[number] in sites.at("z0")]
        lagging = [name for name in sites.at("z0") if name not in lost]
        with backlog():
            strike(sites, lagging, "cut")
            await asyncio.sleep(5)
            assert await (await sites.connect(lost[0]))("INCR", "k") == 1
            await sites.rest()
            strike(sites, lost, "kill")
            strike(sites, lagging, "cut", is_over=True)
            await asyncio.sleep(8)
            assert await (await sites.connect(last))("INCR", "k") == 2

    across(scenario, 8)


@pytest.mark.parametrize(("write", "read"), [("ZADD # 1 a", "ZRANGE # 0 -1"), ("RPUSH # a", "LRANGE # 0 -1")])
def test_a_read_is_relayed_to_the_home_if_its_link_breaks_meanwhile(write, read):
    async def scenario(sites):
        await sites.set_bucket(n=copies(2), home="z1", **LOCAL)
        writer, readers = await sites.connect("n2"), [await sites.connect("n1") for _ in KEYS]
        sites.cut(sites.at("z1"), sites.at("z0"))
        for key, reader in zip(KEYS, readers, strict=True):
            assert await writer(*write.replace("#", key).split()) == 1
            reader.send(read.replace("#", key).split())
        assert [await reader.take() for reader in readers] == [["a"]] * len(KEYS)

    across(scenario, 6, 3)
