"""Claims of the Dynamo paper about replication, on nodes without features."""

from __future__ import annotations

import asyncio
import random

import pytest

from sadik.errors import QuorumMissed, SadikError
from tests.network import in_virtual_time, pass_ms
from tests.node.cluster import core_cluster, payloads

KEY = b"cart"


@in_virtual_time
async def test_figure_3_concurrent_versions_are_kept_until_a_client_reconciles_them():
    """4.4: D3 and D4 both descend from D2, and D5 replaces both."""
    async with core_cluster(3) as cluster:
        sx, sy, sz = map(cluster.node, cluster.names)
        d2 = await sx.put(KEY, b"D2", await sx.put(KEY, b"D1"), w=3)
        await cluster.isolate("n2")
        await cluster.isolate("n3")
        await sy.put(KEY, b"D3", d2, w=1)
        await sz.put(KEY, b"D4", d2, w=1)
        assert [cluster.values(name, KEY) for name in cluster.names] == [[b"D2"], [b"D3"], [b"D4"]]
        await cluster.heal()
        values, context = await sx.get(KEY, r=3)
        assert sorted(values) == [b"D3", b"D4"]
        await sx.put(KEY, b"D5", context)
        assert (await sz.get(KEY)).values == [b"D5"]


@in_virtual_time
async def test_any_node_accepts_a_request_and_the_first_n_store_the_key():
    """4.3, 4.5: a node outside the first N forwards a write."""
    async with core_cluster(5) as cluster:
        for name in cluster.names:
            node = cluster.node(name)
            await node.put(KEY, name.encode(), (await node.get(KEY)).context, w=3)
            stored = [cluster.values(replica, KEY) for replica in cluster.preference(KEY)]
            assert stored == [[name.encode()]] * 3 + [[]] * 2
        assert cluster.no_hints()


@pytest.mark.parametrize(("r", "w"), [(1, 1), (2, 1), (3, 1), (1, 2), (2, 2), (1, 3)])
@in_virtual_time
async def test_read_sees_the_last_write_if_the_quorums_overlap(r, w):
    """4.5: R + W > N. Only the first W nodes store the write, and only the last R are read."""
    async with core_cluster(3) as cluster:
        for name in cluster.names[w:]:
            cluster.deafen(name)
        await cluster.node("n1").put(KEY, b"v", w=3)
        await cluster.kill(*cluster.names[:-r])
        assert (await cluster.node("n3").get(KEY, r=r)).values == ([b"v"] if r + w > 3 else [])


@in_virtual_time
async def test_requests_need_r_or_w_nodes():
    """4.5, 4.6: with W=1 a write succeeds while a single node is up."""
    async with core_cluster(3) as cluster:
        await cluster.kill("n2", "n3")
        node = cluster.node("n1")
        with pytest.raises(QuorumMissed) as refused:
            await node.put(KEY, b"refused")
        assert not refused.value.maybe_applied
        with pytest.raises(QuorumMissed):
            await node.get(KEY)
        await node.put(KEY, b"accepted", w=1)
        assert (await node.get(KEY, r=1)).values == [b"accepted"]


@pytest.mark.deep
@pytest.mark.parametrize("down", [1, 2, 3])
@in_virtual_time
async def test_fallbacks_complete_the_quorum_and_hand_their_replicas_back(down):
    """4.6: sloppy quorum and hinted handoff. Anti-entropy is off."""
    async with core_cluster(6, engine="log") as cluster:
        order = cluster.preference(KEY)
        await cluster.kill(*order[:down])
        node = cluster.node(order[-1])
        await node.put(KEY, b"old", w=3)
        await node.put(KEY, b"new", (await node.get(KEY)).context, w=3)
        assert (await node.get(KEY)).values == [b"new"]
        assert [payloads(cluster.kept(name, KEY)) for name in order[3:]].count([b"new"]) == down
        for name in order[:down]:
            await cluster.restart(name)
        await cluster.wait_until(cluster.no_hints)
        assert [cluster.values(name, KEY) for name in order] == [[b"new"]] * 3 + [[]] * 3


@pytest.mark.parametrize("reader", [0, 2, 3], ids=["current replica", "stale replica", "no replica"])
@in_virtual_time
async def test_read_repairs_a_stale_replica(reader):
    """5: read repair."""
    async with core_cluster(4) as cluster:
        order = cluster.preference(KEY)
        restore = cluster.deafen(order[2])
        await cluster.node(order[0]).put(KEY, b"v", w=3)
        restore()
        await cluster.pass_s(0.5)
        assert cluster.values(order[2], KEY) == []
        assert (await cluster.node(order[reader]).get(KEY)).values == [b"v"]
        await cluster.wait_until(lambda: cluster.values(order[2], KEY) == [b"v"], within_s=0.1)


@in_virtual_time
async def test_anti_entropy_transfers_only_the_keys_that_differ():
    """4.7: Merkle trees find a lost write without a read or a hint."""
    async with core_cluster(3) as cluster:
        node = cluster.node("n1")
        await asyncio.gather(*(node.put(b"%d" % number, b"v", w=3) for number in range(200)))
        restore = cluster.deafen("n3")
        await node.put(KEY, b"v", w=3)
        restore()
        assert not cluster.equal()
        await cluster.repair("n1")
        assert cluster.values("n3", KEY) == [b"v"]
        assert node.anti_entropy.statistics().round.keys_repaired == 1
        assert node.anti_entropy.statistics().round.keys_compared < 50


@pytest.mark.deep
@in_virtual_time
async def test_new_nodes_take_over_their_ranges_while_requests_continue():
    """4.9: the previous replicas transfer the keys, and then drop them."""
    async with core_cluster(5, spares=2) as cluster:
        rng, nodes = random.Random(1), [cluster.node(name) for name in cluster.names]
        latest = {b"%d" % number: b"first" for number in range(60)}
        for key, value in latest.items():
            await nodes[0].put(key, value)
        cluster.delay = lambda: rng.uniform(0, 0.004)
        join, writes = asyncio.create_task(nodes[0].add_nodes("n4", "n5")), []

        async def update(key):
            while not join.done():
                values, context = await rng.choice(nodes).get(key)
                assert values == [latest[key]]
                latest[key] = rng.randbytes(8)
                writes.append(await rng.choice(nodes).put(key, latest[key], context))

        await asyncio.gather(join, *map(update, list(latest)[:5]))
        assert len(writes) > 100
        await cluster.wait_until(
            lambda: sum(len(cluster.local_replica(name)) for name in cluster.names) == 180
        )
        assert all(map(cluster.local_replica, cluster.names))
        for key, value in latest.items():
            assert [cluster.values(name, key) for name in cluster.preference(key)[:3]] == [[value]] * 3


@pytest.mark.deep
@in_virtual_time
async def test_tombstone_is_purged_only_after_every_replica_has_it():
    """The paper leaves deletes open. A replica that missed one must not bring the value back."""
    peers = {"gossip_interval_ms": 1000, "heartbeat_interval_ms": 500, "peer_timeout_ms": 2000}
    async with core_cluster(3, engine="log", exchange_interval_ms=5000, peers=peers) as cluster:
        node = cluster.node("n1")
        context = await node.put(KEY, b"v", w=3)
        await cluster.kill("n3")
        await node.delete(KEY, context)
        await pass_ms(240_000)
        assert cluster.holds("n1", KEY)
        await cluster.restart("n3")
        await pass_ms(240_000)
        assert not any(cluster.holds(name, KEY) for name in cluster.names)
        assert (await cluster.node("n3").get(KEY, r=3)).values == []


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(3))
@in_virtual_time
async def test_add_to_cart_is_never_lost(seed):
    """4.4: through crashes and partitions, carts keep each acknowledged item and gain no refused one."""
    rng, keys = random.Random(seed), [b"cart-%d" % number for number in range(8)]
    acknowledged, unknown = set(), set()

    async def inject_faults():
        for _ in range(8):
            victims = rng.sample(cluster.names, rng.randint(1, 3))
            crashed = victims[: rng.choice([0, 1, 3])]
            for name in victims:
                cluster.cut(name, *(other for other in cluster.names if other not in victims))
            for name in crashed:
                cluster.crash(name)
            await asyncio.sleep(rng.uniform(0.1, 1))
            cluster.network.heal()
            for name in crashed:
                await cluster.restart(name, agreed=False)
            await asyncio.sleep(rng.uniform(0, 0.5))

    async def shop():
        while not faults.done():
            await asyncio.sleep(rng.uniform(0, 0.05))
            key, item = rng.choice(keys), b"%x" % rng.getrandbits(48)
            try:
                values, context = await rng.choice([*cluster.running.values()]).node.get(
                    key, r=rng.randint(1, 2)
                )
            except SadikError:
                continue
            cart = b" ".join(sorted({item, *b" ".join(values).split()}))
            try:
                await rng.choice([*cluster.running.values()]).node.put(
                    key, cart, context, w=rng.randint(1, 3)
                )
                acknowledged.add(item)
            except SadikError as error:
                if getattr(error, "maybe_applied", False):
                    unknown.add(item)

    async with core_cluster(5, engine="log", seed=seed) as cluster:
        cluster.delay = lambda: rng.uniform(0, 0.003)
        faults = asyncio.create_task(inject_faults())
        await asyncio.gather(faults, *(shop() for _ in range(6)))
        await cluster.settle()
        carts = [cart for key in keys for cart in (await cluster.node("n1").get(key)).values]
        assert acknowledged <= {*b" ".join(carts).split()} <= acknowledged | unknown
        assert len(acknowledged) > 100
        assert unknown
