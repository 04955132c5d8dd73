"""Cluster metrics track what they measure, and no label has unbounded cardinality."""

from __future__ import annotations

import dataclasses

from sadik.api.cluster_metrics import LINKS_MAX
from tests.api.node_reports import scraped
from tests.node.cluster import Cluster, run


def test_links_membership_and_layout_are_exported() -> None:
    """Links with their round trips, the age of gossip, and the layout in use."""

    async def scenario() -> None:
        async with Cluster(3) as nodes:
            nodes.delay = lambda: 0.001
            links = nodes.node("n1").transport.statistics
            await nodes.wait_until(lambda: all(link.round_trip_ns for link in links()), "beats")
            members = nodes.node("n1").members
            await nodes.wait_until(lambda: members.statistics().rounds > 0, "gossip")
            samples = scraped(nodes)
            for peer in ("n2", "n3"):
                for lane in ("data", "bulk"):
                    assert samples["sadik_link_up", lane, peer] == 1
                    assert samples["sadik_link_queued_bytes", lane, peer] == 0
                    assert 0 < samples["sadik_link_round_trip_seconds", lane, peer] < 1
                assert samples["sadik_link_frames_total", "in", "data", peer] > 0
                assert samples["sadik_link_bytes_total", "out", "data", peer] > 0
            assert ("sadik_link_up", "data", "n1") not in samples
            assert samples["sadik_members",] == samples["sadik_members_live",] == 3
            assert samples["sadik_layout_nodes",] == samples["sadik_layout_live_nodes",] == 3
            assert samples["sadik_layout_version",] == 2
            assert samples["sadik_gossip_rounds_total",] > 0
            assert samples["sadik_gossip_bytes_total", "in"] > 0
            assert 0 <= samples["sadik_gossip_age_seconds",] < 5
            assert samples["sadik_calls_total",] >= samples["sadik_gossip_rounds_total",]
            nodes.crash("n3")
            await nodes.wait_until(lambda: not all(link.up for link in links()), "n3 is missed")
            later = scraped(nodes)
            assert not later["sadik_link_up", "data", "n3"]
            assert later["sadik_members",] == 3, "a failure is no departure"
            assert later["sadik_members_live",] == later["sadik_layout_live_nodes",] == 2
            assert later["sadik_view",] > samples["sadik_view",]

    run(scenario())


def test_reads_and_writes_are_timed_separately() -> None:
    """Time to R and time to W, each once per operation; an unreachable quorum counts as refused."""

    async def scenario() -> None:
        async with Cluster(3) as nodes:
            instruments = nodes.node("n1").instruments
            for number in range(3):
                assert (await nodes.set("n1", b"%d" % number, b"x")).ok
            assert (await nodes.get("n1", b"0")).ok
            assert sum(instruments.write_seconds.counts) == 3
            assert sum(instruments.read_seconds.counts) == 1
            assert instruments.write_seconds.sum >= 0
            assert (instruments.done.value, instruments.missed.value) == (4, 0)
            await kill(nodes, "n2", "n3")
            assert (await nodes.get("n1", b"0")).refused
            assert instruments.refused.value == 1
            assert sum(instruments.read_seconds.counts) == 1

    run(scenario())


async def kill(nodes: Cluster, *names: str) -> None:
    for name in names:
        nodes.crash(name)
    await nodes.wait_until(lambda: sum(nodes.node("n1").batches.view.up) == 1, "they are missed")


def test_hints_are_counted_by_owner_until_they_are_delivered() -> None:
    """Their number and age show that a node is down, and for how long; in the end the totals agree (H1)."""

    async def scenario() -> None:
        async with Cluster(3) as nodes:
            disk = nodes.crash("n3")
            await nodes.wait_until(lambda: sum(nodes.node("n1").batches.view.up) == 2, "n3 is missed")
            for number in range(5):
                assert (await nodes.set("n1", b"%d" % number, b"x")).ok
            samples = scraped(nodes)
            assert samples["sadik_hints",] == samples["sadik_hints_waiting", "n3"] == 5
            assert samples["sadik_hints_stored_total",] == 5
            assert 0 <= samples["sadik_hints_age_seconds", "n3"] < 60
            assert 0 < samples["sadik_hints_bytes",] < samples["sadik_hints_bytes_max",]
            await nodes.restart("n3", files=disk)
            await nodes.wait_until(nodes.no_hints, "hints are delivered")
            samples = scraped(nodes)
            assert samples["sadik_hints_delivered_total",] == 5
            assert ("sadik_hints_waiting", "n3") not in samples
            assert samples["sadik_hint_replay_items_total",] >= 5
            assert samples["sadik_hint_replay_bytes_total",] > 0
            assert samples["sadik_hints_stored_total",] == sum(
                samples[f"sadik_hints_{end}_total",] for end in ("delivered", "expired", "dropped")
            )

    run(scenario())


def test_anti_entropy_exchanges_are_counted() -> None:
    """A round of exchange counts compared and repaired keys, and the trees it can compare."""

    async def scenario() -> None:
        async with Cluster(2) as nodes:
            assert (await nodes.set("n1", b"a", b"x")).ok
            for name in nodes.names:
                trees = nodes.node(name).trees
                await nodes.wait_until(lambda trees=trees: trees.statistics().built == 16, "trees are built")
            before = scraped(nodes)
            exchange = nodes.node("n1").anti_entropy
            exchange.repair(None)
            await nodes.wait_until(lambda: exchange.statistics().rounds == 1, "a round")
            samples = scraped(nodes)
            assert before["sadik_exchange_peers_total",] == 0
            assert samples["sadik_exchange_peers_total",] == 1
            assert samples["sadik_exchange_partitions_total",] == 16
            assert samples["sadik_exchange_keys_repaired_total",] == 0
            assert samples["sadik_exchange_bytes_total", "out"] > 0

    run(scenario())


def test_rebalancing_is_counted_at_the_new_and_the_former_replicas() -> None:
    """The partitions that a new replica has yet to receive fall to zero, as does the surplus data."""

    async def scenario() -> None:
        async with Cluster(4, engine="log", spares=1) as nodes:
            for number in range(50):
                assert (await nodes.set("n1", b"%d" % number, b"x")).ok
            operator = nodes.node("n1").administration
            plan = await operator.stage({"action": "join", "node": "n4"})
            await operator.commit(plan["version"], force=False)
            steps = ("copying", "switching", "settled")
            samples = scraped(nodes, "n4")
            assert [samples["sadik_layout_step", step] for step in steps] == [1, 0, 0]
            assert samples["sadik_move_partitions",] == 12
            await nodes.wait_until(nodes.is_settled, "all is moved", within_s=60)
            samples = scraped(nodes, "n4")
            assert [samples["sadik_layout_step", step] for step in steps] == [0, 0, 1]
            assert samples["sadik_move_partitions",] == samples["sadik_move_surplus_partitions",] == 0
            assert samples["sadik_move_keys_total",] == samples["sadik_storage_keys",] > 20
            assert samples["sadik_move_bytes_total",] > 0
            old = nodes.node("n1").rebalancing
            await nodes.wait_until(lambda: old.statistics().bytes_given_back_total > 0, "n1 gives back")
            assert scraped(nodes, "n1")["sadik_move_given_back_bytes_total",] > 0

    run(scenario())


def test_link_metrics_are_capped_at_links_max() -> None:
    """Like every label, one that grows with the number of nodes has a cardinality limit."""

    async def scenario() -> None:
        async with Cluster(2) as nodes:
            node = nodes.node("n1")
            link = node.transport.statistics()[0]
            many = [dataclasses.replace(link, node=f"n{number:05d}") for number in range(LINKS_MAX + 1)]
            node.transport.statistics = lambda: many  # type: ignore[method-assign]
            up = [labels for labels in scraped(nodes) if labels[0] == "sadik_link_up"]
            assert len(up) == LINKS_MAX

    run(scenario())
