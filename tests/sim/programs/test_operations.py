"""A program can operate its embedded nodes: restart, add and remove them, and configure their buckets."""

from __future__ import annotations

import asyncio

import pytest

from sadik.env.awaiting import until
from sadik.errors import InvalidRequest, Unavailable
from sadik.members.layout import COPYING, SWITCHED
from sadik.node.embedded import form_cluster
from tests.sim.programs.clusters import KEYS, fill, lost, simulated


def states(node):
    return {member.name: (member.state, member.in_layout) for member in node.list_members()}


def key_counts(nodes, bucket=b"0"):
    return {node.id: node.engine.count(node.buckets.get(bucket).space) for node in nodes}


@simulated
async def test_nodes_without_disks_keep_their_keys_over_a_rolling_restart(world, nodes):
    cluster = await nodes.form("abc")
    await fill(cluster[0])
    for index, name in enumerate("abc"):
        await cluster[index].stop()
        cluster[index] = await nodes.open(name, cluster[index - 1])
        await form_cluster(*cluster)
    assert key_counts(cluster) == dict.fromkeys("abc", len(KEYS))


@simulated
async def test_a_refill_names_the_node_that_it_waits_for(world, nodes):
    _, b, c = await nodes.form("abc")
    await fill(b)
    world.crash(c)
    await world.restart(b)
    with pytest.raises(Unavailable, match=r"node b has not yet copied its data.* down: c"):
        await form_cluster(b, timeout_ms=3000)


@pytest.mark.parametrize("seeds", [(), ("127.0.0.1:7001",)], ids=["no seed", "itself"])
@simulated
async def test_a_founder_without_data_rejoins_its_cluster(world, nodes, seeds):
    a = await nodes.open("a", *seeds, peer="127.0.0.1:7001")
    b, c = await nodes.open("b", a, zone="nyc"), await nodes.open("c", a, zone="nyc")
    await form_cluster(a, b, c)
    await fill(a)
    await a.stop()
    # The other nodes dial it more and more rarely.
    await asyncio.sleep(20)
    a = await nodes.open("a", *seeds, peer="127.0.0.1:7001")
    await form_cluster(a)
    assert key_counts([a]) == {"a": len(KEYS)}


@simulated
async def test_a_node_with_another_name_does_not_join_the_cluster_that_dials_its_address(world, nodes):
    a = await nodes.open("a", peer="127.0.0.1:7001")
    await form_cluster(a, b := await nodes.open("b", a))
    await a.stop()
    other = await nodes.open("other", peer="127.0.0.1:7001")
    with pytest.raises(InvalidRequest, match="b and other are in different clusters"):
        await form_cluster(b, other)


@simulated
async def test_live_nodes_are_replaced_one_by_one(world, nodes):
    cluster = await nodes.form("abc", on_disk=True)
    await fill(cluster[0])
    for name in "def":
        cluster.append(await nodes.open(name, cluster[0], data=name))
        await form_cluster(cluster)
        old = cluster.pop(0)
        await (old if name == "e" else cluster[0]).remove_nodes(old.id)
        assert not await lost(old)
        await old.stop()
    assert key_counts(cluster) == dict.fromkeys("def", len(KEYS))
    assert states(cluster[0]) == dict.fromkeys("abc", ("left", False)) | dict.fromkeys("def", ("alive", True))


@simulated
async def test_a_dead_node_is_removed_and_its_replicas_are_restored(world, nodes):
    *others, dead = await nodes.form("abcd")
    await fill(dead)
    world.crash(dead)
    await asyncio.sleep(1)
    assert states(others[0])["d"] == ("suspect", True)
    for _ in range(2):
        await others[0].remove_nodes("d")
    assert states(others[1])["d"] == ("left", False)
    assert key_counts(others) == dict.fromkeys("abc", len(KEYS))


@pytest.mark.parametrize("names", ["abc", "abcde"])
@simulated
async def test_two_lost_nodes_can_be_removed_only_by_force(world, nodes, names):
    a, b, c, *others = await nodes.form(names)
    await fill(a, w=3)
    world.crash([b, c])
    new = await nodes.open("new", a)
    for change in (a.remove_nodes("b", "c", timeout_ms=1000), a.add_nodes("new", timeout_ms=1000)):
        with pytest.raises(Unavailable, match=r"down: b, c.*force=True"):
            await change
    await a.remove_nodes("b", "c", force=True)
    await form_cluster(a, new, *others)
    assert not await lost(new)


@pytest.mark.parametrize(
    "zones", [["ams"] * 5, ["ams", "nyc", "sfo", "ams", "nyc"]], ids=["1 site", "3 sites"]
)
@simulated
async def test_all_nodes_change_the_membership_at_once(world, nodes, zones):
    """A split vote would hold every commit up for ten seconds."""
    cluster = await nodes.form("abc", zones[:3])
    await fill(cluster[0])
    cluster += [
        await nodes.open(name, cluster[1], zone=zone) for name, zone in zip("de", zones[3:], strict=True)
    ]
    began_s = world.now_s
    await asyncio.gather(*(node.add_nodes("a", "b", "c", "d", "e") for node in cluster))
    assert world.now_s - began_s < 9
    a, b, c, d, e = cluster
    await asyncio.gather(
        c.remove_nodes("a"), d.remove_nodes("a", "b"), e.remove_nodes("b"), a.remove_nodes(a)
    )
    assert [member.name for member in b.list_members() if member.in_layout] == ["c", "d", "e"]
    assert key_counts([c, d, e]) == dict.fromkeys("cde", len(KEYS))


@simulated
async def test_a_cancelled_call_leaves_no_change_behind(world, nodes):
    a = await nodes.open("a")
    b, _ = await nodes.open("b", a), await nodes.open("c", a)
    await asyncio.sleep(1)
    before = states(a)["c"]
    assert not before[1]
    for turns in range(1, 4):
        adding = asyncio.create_task(a.add_nodes("c"))
        for _ in range(turns):
            await asyncio.sleep(0)
        assert adding.cancel()
    await asyncio.sleep(1)
    assert states(a)["c"] == before
    await form_cluster(a, b)
    assert states(a)["c"] == before


@simulated
async def test_invalid_membership_calls_are_refused_with_a_reason(world, nodes):
    a, _ = await nodes.form("ab")
    for call, text in (
        (a.remove_nodes("x"), "unknown nodes in the cluster of node a: x"),
        (a.remove_nodes(["a", "b"]), "last node"),
        (a.add_nodes(b"b"), "must be a string, not bytes"),
        (a.add_nodes("b", timeout_ms="1s"), "timeout_ms must be a number"),
        (form_cluster("a", "b"), "expects nodes"),
        (form_cluster([]), "expects nodes"),
    ):
        with pytest.raises(InvalidRequest, match=text):
            await call
    await a.stop()
    with pytest.raises(Unavailable, match="not running"):
        await a.add_nodes("b")


@simulated
async def test_keys_are_listed_once_while_a_node_is_down_or_behind(world, nodes):
    a, *others = await nodes.form("abcde", on_disk=True)
    many = [b"%d" % number for number in range(2500)]
    world.crash(a)
    await asyncio.gather(*(others[0].put(key, b"v", bucket=b"many") for key in many))
    await others[0].delete(
        many[0], (await others[0].get(many[0], bucket=b"many")).context, bucket=b"many", w=3
    )
    assert sorted([key async for key in others[1].list_keys(bucket=b"many")]) == sorted(many[1:])
    await world.restart(a)
    await form_cluster(a)
    assert sorted([key async for key in a.list_keys(bucket=b"many")]) == sorted(many[1:])
    assert [key async for key in a.list_keys()] == []
    async for _ in a.list_keys(bucket=b"many"):
        break


@simulated
async def test_a_put_or_its_bucket_gives_a_value_a_ttl(world, nodes):
    a, *others = await nodes.form("abcde")
    await fill(a, ttl_ms=2000)
    await a.put(b"stays", b"v")
    await a.set_properties(bucket=b"brief", ttl_ms="1s")
    await fill(others[0], bucket=b"brief")
    await asyncio.sleep(1.5)
    assert (await lost(others[1]), await lost(a, bucket=b"brief")) == ([], KEYS)
    await asyncio.sleep(1)
    assert await lost(others[1]) == KEYS
    assert [key async for key in a.list_keys()] == [b"stays"]
    for wrong in (0, -1, 1.5):
        with pytest.raises(InvalidRequest, match="ttl_ms"):
            await a.put(b"key", b"v", ttl_ms=wrong)


@simulated
async def test_all_nodes_raise_n_at_once(world, nodes):
    cluster = await nodes.form("abcde")
    await fill(cluster[0])
    for found in await asyncio.gather(*(node.set_properties(n=5, w=5) for node in cluster)):
        assert (found["n"], found["r"], found["w"]) == (5, None, 5)
    assert key_counts(cluster) == dict.fromkeys("abcde", len(KEYS))
    world.crash("e")
    with pytest.raises(Unavailable):
        await cluster[0].put(b"key", b"v")
    for wrong, text in (
        ({"r": 6}, "r must be 1 to n=5"),
        ({"consistent": True}, "unknown property 'consistent'"),
        ({"n": {"mars": 5}}, "zone 'mars'"),
        ({"n": object()}, "numbers, strings or dicts"),
    ):
        with pytest.raises(InvalidRequest, match=text):
            await cluster[0].set_properties(**wrong)


@simulated
async def test_local_quorums_serve_each_site_during_a_partition(world, nodes):
    a, _, c, _ = await nodes.form("abcd", ["ams", "ams", "nyc", "nyc"])
    await a.set_properties(n={"ams": 2, "nyc": 2}, r="local", w="local")
    assert c.properties()["n"] == {"ams": 2, "nyc": 2}
    await asyncio.sleep(2)
    began_s = world.now_s
    await fill(c)
    assert world.now_s - began_s < 0.04
    world.cut("nyc")
    await a.put(b"cart", b"milk")
    await c.put(b"cart", b"eggs")
    world.heal()
    await asyncio.sleep(15)
    assert sorted((await a.get(b"cart")).values) == [b"eggs", b"milk"]


@simulated
async def test_recovered_home_site_has_the_writes_made_during_its_outage(world, nodes):
    a, b, c, d = await nodes.form("abcd", ["ams", "ams", "nyc", "nyc"], on_disk=True)
    await a.set_properties(n={"ams": 2, "nyc": 2}, r="local", w="local", home="ams")
    world.crash("ams")
    await asyncio.sleep(5)
    await fill(c)
    await world.restart("ams")
    await form_cluster(a, b, c, d)
    for _ in range(20):
        assert not await lost(c)
        await asyncio.sleep(0.3)
    began_s = world.now_s
    assert not await lost(a)
    assert world.now_s - began_s < 0.04


def in_layout(node):
    return "".join(member.name for member in node.list_members() if member.in_layout)


@pytest.mark.parametrize("change", ["remove", "force", "add", "raise n"])
@simulated
async def test_a_change_that_would_copy_to_a_dead_node_is_refused(world, nodes, change):
    a, *_ = await nodes.form("abcde")
    await fill(a, w=3)
    await nodes.open("f", a)
    await asyncio.sleep(1)
    world.crash(dead := "f" if change == "add" else "e")
    await asyncio.sleep(1)
    calls = {
        "remove": lambda: a.remove_nodes("d", timeout_ms=1000),
        "force": lambda: a.remove_nodes("d", force=True, timeout_ms=1000),
        "add": lambda: a.add_nodes("f", timeout_ms=1000),
        "raise n": lambda: a.set_properties(n=4, timeout_ms=1000),
    }
    with pytest.raises(Unavailable, match=f"^data must be copied to nodes that are down: {dead}; start"):
        await calls[change]()
    assert (in_layout(a), a.properties()["n"]) == ("abcde", 3)
    await a.remove_nodes(dead)
    await a.remove_nodes("d")
    assert not await lost(a)


@simulated
async def test_a_dead_node_with_the_only_copy_of_writes_is_removed_only_by_force(world, nodes):
    a, *_ = await nodes.form("abcd")
    await a.set_properties(w=1)
    world.crash("d")
    await asyncio.sleep(1)
    with pytest.raises(Unavailable, match=r"^some writes may be only on nodes that are down: d.*force=True"):
        await a.remove_nodes("d", timeout_ms=1000)
    assert in_layout(a) == "abcd"
    await a.remove_nodes("d", force=True)


async def crash_in_step(world, node, step, change, victims):
    """Start a change, and kill some nodes as soon as its layout has reached a step at a node."""
    changing = asyncio.ensure_future(change)
    assert await until(lambda: node.members.state.layout.step == step, 10_000, 0.0001)
    world.crash([*victims])
    with pytest.raises(Unavailable, match=rf"has not finished.*down: {', '.join(victims)}; start"):
        await changing


@simulated
async def test_removing_a_dead_node_reverts_the_rebalancing_that_waits_for_it(world, nodes):
    a, b, *_ = await nodes.form("abcde")
    await fill(a, w=3)
    await crash_in_step(world, a, COPYING, a.remove_nodes("d", timeout_ms=3000), "e")
    await b.remove_nodes("e")
    assert in_layout(b) == "abcd"
    assert not await lost(b)


@simulated
async def test_a_change_of_n_fails_if_its_rebalancing_is_reverted(world, nodes):
    a, b, *_ = await nodes.form("abcde")
    await fill(a, w=3)
    raising = asyncio.ensure_future(a.set_properties(n=4))
    assert await until(lambda: not b.members.state.layout.is_settled, 10_000, 0.0001)
    world.crash("e")
    await b.remove_nodes("e")
    with pytest.raises(Unavailable, match="reverted"):
        await raising
    assert (await a.set_properties(n=4))["n"] == 4


@pytest.mark.parametrize("step", [COPYING, SWITCHED], ids=["copying", "switched"])
@pytest.mark.parametrize(("old", "new"), [("a", "de"), ("abcde", "f")], ids=["new nodes", "old nodes"])
@simulated
async def test_force_ends_a_rebalancing_whose_majority_is_lost(world, nodes, old, new, step):
    a, *_ = await nodes.form(old)
    await fill(a, w=len(old[:3]))
    for name in new:
        await nodes.open(name, a)
    await crash_in_step(world, a, step, a.add_nodes(*new, timeout_ms=3000), "de")
    with pytest.raises(Unavailable, match=r"down: d, e.*force=True"):
        await a.remove_nodes("d", "e", timeout_ms=3000)
    await a.remove_nodes("d", "e", force=True)
    assert {*in_layout(a)}.isdisjoint("de")
    assert not await lost(a)


@simulated
async def test_a_lost_node_that_a_revert_brings_back_leaves_with_the_next_change(world, nodes):
    a, *_ = await nodes.form("abcde")
    await fill(a, w=3)
    world.crash("d")
    await asyncio.sleep(1)
    await crash_in_step(world, a, COPYING, a.remove_nodes("d", force=True, timeout_ms=3000), "e")
    await a.remove_nodes("e", force=True)
    assert in_layout(a) == "abc"
    assert not await lost(a)


@simulated
async def test_seeds_that_have_all_lost_their_data_rejoin_the_other_members(world, nodes):
    seeds = "127.0.0.1:7001", "127.0.0.1:7002"
    a, b = await asyncio.gather(
        *(nodes.open(name, *seeds, peer=peer) for name, peer in zip("ab", seeds, strict=True))
    )
    await form_cluster(a, b, c := await nodes.open("c", *seeds))
    await fill(a, w=3)
    world.crash([a, b])
    await asyncio.sleep(20)
    await world.restart([a, b])
    await form_cluster(a, b, c)
    assert not await lost(a)
