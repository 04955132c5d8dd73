"""Requests during rebalancing: writes reach the replicas of both layouts, and no request is refused because
one node has learned of a step before another."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from sadik.errors import QuorumMissed
from sadik.members.layout import COPYING, Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.staging import LayoutState, next_layout
from sadik.node.quorums.options import RequestOptions
from tests.api.resp_node import OK, bulk, command
from tests.node.cluster import BUCKET, GET, SET, Cluster, run

KEYS = [b"key-%d" % number for number in range(200)]


def learn(cluster: Cluster, layout: Layout, *names: str) -> None:
    """Give a layout to some nodes now. The others learn of it by gossip."""
    for name in names or cluster.names:
        members = cluster.node(name).members
        members.state.merge(LayoutState(layout).export())
        members._apply_changes()


def layout_without(cluster: Cluster, name: str) -> Layout:
    """The next layout, in which one node leaves, at the start of its copying step."""
    before = cluster.node(cluster.names[0]).members.state.layout
    return replace(
        next_layout(before, [LayoutChange("leave", cluster.configs[name].node_id)]),
        before=before,
        step=COPYING,
    )


def owners(cluster: Cluster, key: bytes) -> tuple[list[str], list[str]]:
    """A key's current primaries and its next ones."""
    view = cluster.node(cluster.names[0]).members.view
    targets, partition = view.targets(3), view.partition_of(cluster.digest(key))
    also = targets.also or targets
    now, following = ([str(view.nodes[i]) for i in each.primaries[partition]] for each in (targets, also))
    return now, following


def test_writes_reach_the_replicas_of_both_layouts_and_reads_see_them() -> None:
    """From any node, for both blind writes and updates."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            for layout in ((first := layout_without(cluster, "n5")), first.advanced()):
                learn(cluster, layout)
                for name in cluster.names:
                    value = b"%s-%d" % (name.encode(), layout.mark)
                    writes = [(SET, key, value) for key in KEYS]
                    assert all(reply.ok for reply in await cluster.answer(cluster.submit(name, writes)))
                    client = cluster.connect(name)
                    assert await client.call(b"APPEND", KEYS[0], b"!") == b":%d\r\n" % (len(value) + 1)
                    reads = [(GET, key, b"") for key in KEYS]
                    found = [reply.value for reply in await cluster.answer(cluster.submit(name, reads))]
                    assert found == [value + b"!", *[value] * (len(KEYS) - 1)]
                await cluster.pass_s(0.1)
                for key in KEYS:
                    now, following = owners(cluster, key)
                    expected = value + b"!" * (key == KEYS[0])
                    assert [cluster.values(name, key) for name in {*now, *following}] == [[expected]] * len(
                        {*now, *following}
                    )

    run(scenario())


def test_a_write_needs_its_quorum_among_the_next_replicas_too() -> None:
    """Two of the key's three next replicas are cut off, so W of its current replicas are not enough."""

    async def scenario() -> None:
        async with Cluster(6) as cluster:
            learn(cluster, layout_without(cluster, "n6"))
            key = next(key for key in KEYS if "n6" in owners(cluster, key)[0])
            now, following = owners(cluster, key)
            (new,) = set(following) - set(now)
            coordinator = next(name for name in now if name != "n6")
            last = next(name for name in now if name not in (coordinator, "n6"))
            cluster.cut(new)
            cluster.cut(last)
            assert (await cluster.get(coordinator, key)).ok
            reply = await cluster.set(coordinator, key, b"v", timeout_ms=200)
            assert reply.unknown
            assert isinstance(reply.error, QuorumMissed)
            assert "1 of 2 next replicas" in str(reply.error)
            await cluster.wait_until(
                lambda: not cluster.sees(coordinator, new) and not cluster.sees(coordinator, last)
            )
            # From then on, fallbacks store hints for them.
            assert (await cluster.set(coordinator, key, b"w")).ok
            refused = await cluster.set(coordinator, key, b"x", pw=2)
            assert refused.refused
            assert {new, last} <= {owner for name in cluster.names for owner in cluster.hints(name)}

    run(scenario())


def first_to_learn(late: str) -> list[str]:
    """The nodes that learn of a step first: either the clients' node, or all others."""
    return ["n1"] if late == "others" else ["n2", "n3", "n4", "n5"]


def steps(cluster: Cluster) -> list[Layout]:
    first = layout_without(cluster, "n5")
    return [first, first.advanced(), first.advanced().advanced()]


@pytest.mark.parametrize("late", ["others", "asked"])
def test_clients_do_not_notice_that_nodes_learn_of_a_layout_at_different_times(late: str) -> None:
    """A request that is refused because two nodes' layouts differ is routed again, in each client's order."""

    async def scenario() -> None:
        async with Cluster(
            5, limits={"request_timeout_ms": 3000}, peers={"gossip_interval_ms": 400}
        ) as cluster:
            rng = random.Random(late)
            for layout in steps(cluster):
                clients = [cluster.connect("n1") for _ in range(4)]
                learn(cluster, layout, *first_to_learn(late))
                expected = []
                for number, client in enumerate(clients):
                    value = b"%d-%d" % (layout.mark, number)
                    for key in rng.sample(KEYS, 40):
                        own = b"%d-%s" % (number, key)
                        client.send(
                            command(b"SET", own, value), command(b"GET", own), command(b"SET", own, b"")
                        )
                    expected.append([OK, bulk(value), OK] * 40)
                for client, replies in zip(clients, expected, strict=True):
                    assert await client.wait(len(replies)) == replies
                await cluster.wait_until(cluster.is_agreed)

    run(scenario())


@pytest.mark.parametrize("late", ["others", "asked"])
def test_a_write_with_context_finds_its_coordinator_while_nodes_learn_of_a_layout(late: str) -> None:
    async def scenario() -> None:
        async with Cluster(
            5, limits={"request_timeout_ms": 3000}, peers={"gossip_interval_ms": 400}
        ) as cluster:
            values = cluster.plain("n1")
            for layout in steps(cluster):
                contexts = [(await values.read(BUCKET, key, RequestOptions())).context for key in KEYS]
                learn(cluster, layout, *first_to_learn(late))
                value = b"%d" % layout.mark
                for key, context in zip(KEYS, contexts, strict=True):
                    await values.write(
                        BUCKET, key, value, context=context or None, metadata=b"", options=RequestOptions()
                    )
                await cluster.wait_until(cluster.is_agreed)
                for key in KEYS:
                    assert (await cluster.get("n2", key)).value == value

    run(scenario())


@pytest.mark.parametrize("late", ["others", "asked"])
def test_updates_find_their_coordinator_while_nodes_learn_of_a_layout(late: str) -> None:
    """Each update is applied exactly once."""

    async def scenario() -> None:
        async with Cluster(
            5, limits={"request_timeout_ms": 3000}, peers={"gossip_interval_ms": 400}
        ) as cluster:
            for number, layout in enumerate(steps(cluster)):
                client = cluster.connect("n1")
                learn(cluster, layout, *first_to_learn(late))
                for key in KEYS:
                    client.send(2 * command(b"APPEND", key, b"x"))
                expected = [b":%d\r\n" % (2 * number + 1), b":%d\r\n" % (2 * number + 2)] * len(KEYS)
                assert await client.wait(len(expected)) == expected
                await cluster.wait_until(cluster.is_agreed)

    run(scenario())


@pytest.mark.parametrize("turns", range(1, 9))
def test_update_follows_a_change_of_its_coordinator(turns: int) -> None:
    """Between the update's read and its write, the coordinator stops being a replica of the key."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            learn(cluster, copying := layout_without(cluster, "n5"))
            keys = [key for key in KEYS if owners(cluster, key)[0][0] == "n5"][:10]
            direct, forwarded = ([cluster.connect(name) for _ in keys] for name in ("n5", "n1"))
            for client, key in zip([*direct, *forwarded], 2 * keys, strict=True):
                client.send(command(b"APPEND", key, b"x"))
            await cluster.turns(turns)
            learn(cluster, copying.advanced())
            for key, *clients in zip(keys, direct, forwarded, strict=True):
                assert {(await client.wait(1))[0] for client in clients} == {b":1\r\n", b":2\r\n"}
                assert (await cluster.get("n1", key)).value == b"xx"

    run(scenario())


def test_oldest_view_is_that_of_the_oldest_batch_in_flight() -> None:
    """A node does not count as using the new layout until its last write under the previous one has ended."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            batches = cluster.node("n1").batches
            before = batches.view.number
            assert batches.oldest_view() == before
            cluster.cut("n3")
            request = cluster.submit("n1", [(SET, KEYS[0], b"v")])
            learn(cluster, layout_without(cluster, "n3"), "n1")
            assert batches.view.number > before
            assert batches.oldest_view() == before
            cluster.submit("n1", [(SET, KEYS[1], b"v")])
            assert batches.oldest_view() == before
            assert (await cluster.answer(request))[0].ok
            await cluster.wait_until(lambda: not len(batches))
            assert batches.oldest_view() == batches.view.number

    run(scenario())


def test_bucket_wide_requests_work_during_rebalancing() -> None:
    """Keys are counted and listed on the replicas that serve reads. A flush hides them on all nodes."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            learn(cluster, layout_without(cluster, "n5"))
            await cluster.answer(cluster.submit("n1", [(SET, key, b"v") for key in KEYS]))
            await cluster.pass_s(0.1)
            coordinator = cluster.node("n1")
            assert abs(await coordinator.keyspace.count(BUCKET) - len(KEYS)) < len(KEYS) / 2
            listed, cursor = [], 0
            while True:
                page = await coordinator.listing.page(BUCKET, cursor, 50)
                listed += page.keys
                if not (cursor := page.cursor):
                    break
            assert sorted(listed) == sorted(KEYS)
            key = next(key for key in KEYS if "n5" in owners(cluster, key)[0])
            now, following = owners(cluster, key)
            found = {role: set() for role in ("primary", "next", "fallback")}
            for replica in (await coordinator.keyspace.explain(BUCKET, key)).replicas:
                found[replica.role].add((replica.node, replica.state))
            assert found["primary"] == {(node, "stored") for node in now}
            assert found["next"] == {(node, "stored") for node in {*following} - {*now}}
            await coordinator.bucket_changes.flush([BUCKET])
            assert not any(cluster.local_replica(name) for name in cluster.names)

    run(scenario())
