"""Invariants during layout changes, each on one small cluster, so that a bug fails a named test at once."""

from __future__ import annotations

import asyncio
import random

import pytest

from sadik.members.layout import COPYING, SWITCHED
from tests.api.resp_node import OK, bulk, command
from tests.node.cluster import GET, SET, Cluster, run

KEY = b"k"


async def replace(cluster: Cluster, by: str, *pairs: tuple[str, str]) -> None:
    """Replace the first node of each pair with the second, all in one commit."""
    operator = cluster.node(by).administration
    for node, other in pairs:
        plan = await operator.stage({"action": "replace", "node": node, "with": other})
    await operator.commit(plan["version"], force=False)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(16))
def test_each_read_shows_the_last_write_while_two_of_three_replicas_change(seed: int) -> None:
    """Whichever node is asked, and whenever that node learns of each rebalancing step."""

    async def scenario() -> None:
        rng = random.Random(seed)
        async with Cluster(5, spares=2, peers={"gossip_interval_ms": 500}) as cluster:
            cluster.delay = lambda: rng.expovariate(200)
            clients = {name: cluster.connect(name) for name in cluster.names}
            asked = dict.fromkeys(cluster.names, 0)

            async def ask(*words: bytes) -> bytes:
                name = rng.choice(cluster.names)
                clients[name].send(command(*words))
                asked[name] += 1
                return (await clients[name].wait(asked[name]))[-1]

            keys = [b"key-%d" % number for number in range(10)]
            for key in keys:
                assert await ask(b"SET", key, b"old") == OK
            await replace(cluster, "n3", ("n1", "n4"), ("n2", "n5"))
            last = dict.fromkeys(keys, b"old")
            turn = 0
            while not cluster.is_settled() or turn < 100:
                turn += 1
                key = rng.choice(keys)
                if turn % 3:
                    last[key] = b"%d" % turn
                    assert await ask(b"SET", key, last[key]) == OK
                assert await ask(b"GET", key) == bulk(last[key])
            assert {*cluster.preference(keys[0])} == {"n3", "n4", "n5"}

    run(scenario())


async def read_all(cluster: Cluster, keys: list[bytes]) -> list[set[bytes | None]]:
    """Return the values that each new replica reads, from the switch of reads until rebalancing ends."""
    await cluster.wait_until(lambda: cluster.node("n3").members.state.layout.step > COPYING, within_s=60)
    found: list[set[bytes | None]] = [set(), set(), set()]
    while not cluster.is_settled():
        for values, name in zip(found, ("n3", "n4", "n5"), strict=True):
            reads = await cluster.answer(cluster.submit(name, [(GET, key, b"") for key in keys]))
            values.update(reply.value for reply in reads)
    return found


def test_new_replicas_get_the_keys_that_one_old_replica_missed() -> None:
    """If they copied only from that replica, two of three replicas would lack these keys."""

    async def scenario() -> None:
        async with Cluster(5, spares=2) as cluster:
            keys = [b"key-%d" % number for number in range(60)]
            for key in keys:
                assert (await cluster.set("n1", key, b"v", w=3)).ok
                cluster.put("n3", key, b"")
            cluster.delay = lambda: 0.01
            await replace(cluster, "n3", ("n1", "n4"), ("n2", "n5"))
            assert await read_all(cluster, keys) == [{b"v"}] * 3

    run(scenario())


def test_write_survives_an_older_page_that_was_in_flight() -> None:
    """The new replica receives the write first, and the older value afterwards."""

    async def scenario() -> None:
        async with Cluster(5, spares=2) as cluster:
            keys = [b"key-%d" % number for number in range(500)]
            before = cluster.submit("n1", [(SET, key, b"old") for key in keys])
            assert all(reply.ok for reply in await cluster.answer(before))
            cluster.delay = lambda: 0.01
            await replace(cluster, "n3", ("n1", "n4"), ("n2", "n5"))
            writes = []
            for key in keys:
                writes.append(cluster.submit("n3", [(SET, key, b"new")]))
                await asyncio.sleep(0.001)
            assert cluster.node("n3").members.state.layout.step == COPYING
            for write in writes:
                assert (await cluster.answer(write))[0].ok
            assert await read_all(cluster, keys) == [{b"new"}] * 3

    run(scenario())


def test_replaced_node_hands_off_the_data_that_only_it_has_when_it_returns() -> None:
    """It was replaced while it was down. The new replicas must have its data before it drops them."""

    async def scenario() -> None:
        async with Cluster(4, spares=1, engine="log") as cluster:
            assert (await cluster.set("n1", KEY, b"v", w=3)).ok
            alone = cluster.holds("n1", KEY)
            cluster.crash("n1")
            for name in ("n2", "n3"):
                cluster.put(name, KEY, b"")
            await replace(cluster, "n2", ("n1", "n4"))
            await cluster.wait_until(cluster.is_settled)
            assert not cluster.holds("n4", KEY)
            await cluster.restart("n1")
            await cluster.wait_until(lambda: not cluster.holds("n1", KEY), "it is given back", within_s=100)
            assert alone in [cluster.holds(name, KEY) for name in ("n2", "n3", "n4")]

    run(scenario())


def test_node_that_regains_a_key_does_not_supersede_what_it_handed_off() -> None:
    """Its earlier write is only on a node that is down, so a later write must not claim to have seen it."""

    async def scenario() -> None:
        async with Cluster(4, spares=1, engine="log") as cluster:
            assert (await cluster.set("n1", KEY, b"before", w=3)).ok
            await replace(cluster, "n2", ("n1", "n4"))
            await cluster.wait_until(
                lambda: cluster.is_settled() and not cluster.holds("n1", KEY), within_s=100
            )
            cluster.crash("n2")
            for name in ("n3", "n4"):
                cluster.put(name, KEY, b"")
            await replace(cluster, "n3", ("n4", "n1"))
            await cluster.wait_until(cluster.is_settled)
            assert (await cluster.set("n1", KEY, b"after")).ok
            await cluster.restart("n2")
            await cluster.wait_until(cluster.no_hints)
            await cluster.repair()
            assert sorted(cluster.values("n1", KEY)) == [b"after", b"before"]

    run(scenario())


def test_tombstone_is_kept_until_the_last_former_replica_has_handed_off() -> None:
    """That replica is cut off for eleven days while another node replaces it. Tombstones are kept for ten."""

    async def scenario() -> None:
        async with Cluster(4, spares=1) as cluster:
            await cluster.delete_behind("n1", KEY)
            await replace(cluster, "n2", ("n1", "n4"))
            others = ("n2", "n3", "n4")
            layouts = [cluster.node(name).members.state for name in others]
            await cluster.wait_until(lambda: all(state.layout.is_settled for state in layouts), within_s=60)
            await cluster.repair(*others)
            await cluster.collect(24 * 11)
            await cluster.heal()
            await cluster.wait_until(lambda: not cluster.holds("n1", KEY), "it is given back", within_s=100)
            await cluster.repair()
            assert [cluster.values(name, KEY) for name in cluster.names] == [[]] * 4

    run(scenario())


def test_layout_change_waits_for_requests_that_began_before_it() -> None:
    """A write of n3 has reached n1, and waits for n2, which is cut off.

    Until the write ends, n3 does not report that it uses the new layout, and no data is copied.
    """

    async def scenario() -> None:
        async with Cluster(4, spares=1, peers={"peer_timeout_ms": 5000}) as cluster:
            old = cluster.node("n1").members.state.layout
            cluster.cut("n3", "n2")
            write = cluster.submit("n3", [(SET, KEY, b"v")])
            await replace(cluster, "n1", ("n2", "n4"))
            batches, members = cluster.node("n3").batches, cluster.node("n3").members
            await cluster.wait_until(lambda: members.state.layout != old)
            while len(batches):
                report = cluster.node("n1").members.reports.get(members.me)
                assert report is None or report.mark <= old.mark
                assert not cluster.holds("n4", KEY)
                await cluster.pass_s(0.01)
            assert write.done
            cluster.network.heal()
            await cluster.wait_until(cluster.is_settled, within_s=60)

    run(scenario())


@pytest.mark.parametrize("step", [COPYING, SWITCHED])
def test_rebalancing_does_not_advance_until_every_node_follows_its_step(step: int) -> None:
    """Simulates a request that began under the previous step and never ends."""

    async def scenario() -> None:
        async with Cluster(4, spares=1) as cluster:
            node = cluster.node("n3")
            node.rebalancing._oldest_view = lambda: (
                0 if node.members.state.layout.step == step else node.members.view.number
            )
            await replace(cluster, "n1", ("n2", "n4"))
            await cluster.pass_s(5)
            assert {cluster.node(name).members.state.layout.step for name in cluster.names} == {step}
            node.rebalancing._oldest_view = node.batches.oldest_view
            await cluster.wait_until(cluster.is_settled, within_s=60)

    run(scenario())


def test_hints_for_a_replaced_node_go_to_the_new_replicas() -> None:
    """The replaced node is dead, and must not keep the hints from draining."""

    async def scenario() -> None:
        async with Cluster(4, spares=1) as cluster:
            await cluster.kill("n1")
            assert (await cluster.set("n2", KEY, b"v")).ok
            assert not cluster.no_hints()
            await replace(cluster, "n2", ("n1", "n4"))
            await cluster.wait_until(lambda: cluster.is_settled() and cluster.no_hints(), within_s=60)
            assert cluster.values("n4", KEY) == [b"v"]

    run(scenario())
