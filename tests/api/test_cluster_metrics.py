"""Metrics of a cluster: each one follows its subject, and no label grows without bound."""

from __future__ import annotations

import dataclasses

from sadik.api.cluster_metrics import LINKS_MAX
from tests.api.node_reports import scraped
from tests.node.cluster import Cluster, run


def test_links_membership_and_layout_are_seen() -> None:
    """Links with their round trips, the age of gossip, and the layout in use."""

    async def scenario() -> None:
        async with Cluster(3) as nodes:
            nodes.delay = lambda: 0.001
            links = nodes.node("n1").transport.statistics
            await nodes.wait_until(lambda: all(link.round_trip_ns for link in links()), "beats")
            members = nodes.node("n1").members
            await nodes.wait_until(lambda: members.statistics().rounds > 0, "gossip")
            found = scraped(nodes)
            for peer in ("n2", "n3"):
                for lane in ("data", "bulk"):
                    assert found["sadik_link_up", lane, peer] == 1
                    assert found["sadik_link_queued_bytes", lane, peer] == 0
                    assert 0 < found["sadik_link_round_trip_seconds", lane, peer] < 1
                assert found["sadik_link_frames_total", "in", "data", peer] > 0
                assert found["sadik_link_bytes_total", "out", "data", peer] > 0
            assert ("sadik_link_up", "data", "n1") not in found
            assert found["sadik_members",] == found["sadik_members_live",] == 3
            assert found["sadik_layout_nodes",] == found["sadik_layout_live_nodes",] == 3
            assert found["sadik_layout_version",] == 2
            assert found["sadik_gossip_rounds_total",] > 0
            assert found["sadik_gossip_bytes_total", "in"] > 0
            assert 0 <= found["sadik_gossip_age_seconds",] < 5
            assert found["sadik_calls_total",] >= found["sadik_gossip_rounds_total",]
            nodes.crash("n3")
            await nodes.wait_until(lambda: not all(link.up for link in links()), "n3 is missed")
            later = scraped(nodes)
            assert not later["sadik_link_up", "data", "n3"]
            assert later["sadik_members",] == 3, "a failure is no departure"
            assert later["sadik_members_live",] == later["sadik_layout_live_nodes",] == 2
            assert later["sadik_view",] > found["sadik_view",]

    run(scenario())


def test_reads_and_writes_are_timed_apart() -> None:
    """Time to R and time to W, each once per operation; a quorum that is out of reach counts as refused."""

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
    """A growing number says that a node is away, and for how long; at the end the totals agree (H1)."""

    async def scenario() -> None:
        async with Cluster(3) as nodes:
            disk = nodes.crash("n3")
            await nodes.wait_until(lambda: sum(nodes.node("n1").batches.view.up) == 2, "n3 is missed")
            for number in range(5):
                assert (await nodes.set("n1", b"%d" % number, b"x")).ok
            found = scraped(nodes)
            assert found["sadik_hints",] == found["sadik_hints_waiting", "n3"] == 5
            assert found["sadik_hints_stored_total",] == 5
            assert 0 <= found["sadik_hints_age_seconds", "n3"] < 60
            assert 0 < found["sadik_hints_bytes",] < found["sadik_hints_bytes_max",]
            await nodes.restart("n3", files=disk)
            await nodes.wait_until(nodes.no_hints, "hints are delivered")
            found = scraped(nodes)
            assert found["sadik_hints_delivered_total",] == 5
            assert ("sadik_hints_waiting", "n3") not in found
            assert found["sadik_hint_replay_items_total",] >= 5
            assert found["sadik_hint_replay_bytes_total",] > 0
            assert found["sadik_hints_stored_total",] == sum(
                found[f"sadik_hints_{end}_total",] for end in ("delivered", "expired", "dropped")
            )

    run(scenario())


def test_comparisons_are_counted() -> None:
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
            found = scraped(nodes)
            assert before["sadik_exchange_peers_total",] == 0
            assert found["sadik_exchange_peers_total",] == 1
            assert found["sadik_exchange_partitions_total",] == 16
            assert found["sadik_exchange_keys_repaired_total",] == 0
            assert found["sadik_exchange_bytes_total", "out"] > 0

    run(scenario())


def test_moves_are_counted_where_the_data_goes_and_where_it_was() -> None:
    """What a new replica has yet to get falls to nothing, and so does what others hold too much."""

    async def scenario() -> None:
        async with Cluster(4, engine="log", spares=1) as nodes:
            for number in range(50):
                assert (await nodes.set("n1", b"%d" % number, b"x")).ok
            operator = nodes.node("n1").administration
            plan = await operator.stage({"action": "join", "node": "n4"})
            await operator.commit(plan["version"], force=False)
            steps = ("copying", "switching", "settled")
            found = scraped(nodes, "n4")
            assert [found["sadik_layout_step", step] for step in steps] == [1, 0, 0]
            assert found["sadik_move_partitions",] == 12
            await nodes.wait_until(nodes.is_settled, "all is moved", within_s=60)
            found = scraped(nodes, "n4")
            assert [found["sadik_layout_step", step] for step in steps] == [0, 0, 1]
            assert found["sadik_move_partitions",] == found["sadik_move_surplus_partitions",] == 0
            assert found["sadik_move_keys_total",] == found["sadik_storage_keys",] > 20
            assert found["sadik_move_bytes_total",] > 0
            old = nodes.node("n1").rebalancing
            await nodes.wait_until(lambda: old.statistics().bytes_given_back_total > 0, "n1 gives back")
            assert scraped(nodes, "n1")["sadik_move_given_back_bytes_total",] > 0

    run(scenario())


def test_more_links_than_are_shown_do_not_make_a_scrape_grow() -> None:
    """A label that follows the number of nodes has a bound, as every label has."""

    async def scenario() -> None:
        async with Cluster(2) as nodes:
            node = nodes.node("n1")
            one = node.transport.statistics()[0]
            many = [dataclasses.replace(one, node=f"n{number:05d}") for number in range(LINKS_MAX + 1)]
            node.transport.statistics = lambda: many  # type: ignore[method-assign]
            up = [labels for labels in scraped(nodes) if labels[0] == "sadik_link_up"]
            assert len(up) == LINKS_MAX

    run(scenario())
