"""The overview: any node reports on all nodes, sums their statistics, and names those that do not respond."""

from __future__ import annotations

import asyncio

import pytest

from sadik.api.disk import Disk
from sadik.comms.messages import Kind
from sadik.metrics.instruments import SECONDS, HistogramChild
from tests.api.node_reports import by_name, overview_of
from tests.commands.nodes import serving
from tests.node.cluster import Cluster, run


def test_any_node_reports_all_nodes_and_their_totals() -> None:
    """Requests are summed over all nodes; a key with three replicas counts once."""

    async def scenario() -> None:
        async with Cluster(3, exchange_interval_ms=0) as nodes:
            seconds = {name: HistogramChild(SECONDS) for name in nodes.names}
            disk = Disk(1 << 30, 1 << 40)
            overviews = {name: overview_of(nodes, name, seconds[name], disk) for name in nodes.names}
            for number in range(5):
                assert (await nodes.set("n1", b"%d" % number, b"x")).ok
            assert (await nodes.get("n2", b"0")).ok
            for second in range(20):
                for name, count in (("n1", 30), ("n2", 10)):
                    seconds[name].observe(0.002 if second else 5.0, count)
                await nodes.pass_s(1)
            for name in nodes.names:
                document = await overviews[name].document()
                assert document["node"] == name
                assert document["total"]["requests"]["per_second"] == pytest.approx(40, rel=0.01)
                # Within the histogram bucket of 2 ms; the slow requests are too old to count.
                assert (
                    1
                    < document["total"]["requests"]["p50_ms"]
                    <= document["total"]["requests"]["p999_ms"]
                    <= 2.5
                )
                assert document["total"]["requests"]["history"][-10:] == pytest.approx([40] * 10, rel=0.01)
                assert document["total"]["keys"] == 5
                assert document["total"]["staleness"]["reads"] == 1
                assert document["total"]["staleness"]["observed"] == 0
                assert [
                    (prediction["r"], prediction["w"])
                    for prediction in document["total"]["staleness"]["predicted"]
                ] == [(r, w) for r in (1, 2, 3) for w in (1, 2, 3)]
                entries = by_name(document)
                rates = [entries[name]["report"]["requests"]["per_second"] for name in nodes.names]
                assert rates == pytest.approx([30, 10, 0], rel=0.01)
                assert entries["n3"]["report"]["requests"]["p50_ms"] is None
                assert entries["n3"]["report"]["disk_free_bytes"] == 1 << 30
                assert entries["n3"]["report"]["disk_size_bytes"] == 1 << 40
            for overview in overviews.values():
                overview.stop()

    run(scenario())


def test_node_without_a_report_is_listed_with_the_reason() -> None:
    """A node that is down, one of an earlier version, and one that sends a malformed report."""

    async def scenario() -> None:
        async with Cluster(4) as nodes:
            overview = overview_of(nodes, "n1")
            nodes.node("n3").peers.serve(Kind.OVERVIEW, lambda sender, payload: b"\x93\x01\x02")
            nodes.crash("n4")
            await nodes.wait_until(lambda: sum(nodes.node("n1").members.view.up) == 3, "n4 is missed")
            document = await overview.document()
            entries = by_name(document)
            assert entries["n1"]["missing"] == ""
            assert "no request of kind 40" in entries["n2"]["missing"]
            assert "node n3 sent a malformed status report" in entries["n3"]["missing"]
            assert entries["n4"]["missing"] == "node n4 cannot be reached"
            assert [entries[name]["report"] is None for name in nodes.names] == [False, True, True, True]
            assert document["moves"]["nodes"][3]["up"] is False
            overview.stop()

    run(scenario())


def test_clocks_are_compared() -> None:
    """A clock offset shows at once, from either node."""

    async def scenario() -> None:
        async with Cluster(2) as nodes:
            await nodes.stop("n2")
            await nodes.restart("n2", offset_ms=400)
            overviews = {name: overview_of(nodes, name) for name in nodes.names}
            for name, other, ahead_ms in (("n1", "n2", 400), ("n2", "n1", -400)):
                entries = by_name(await overviews[name].document())
                assert entries[name]["report"]["clock_offset_ms"] == 0
                assert abs(entries[other]["report"]["clock_offset_ms"] - ahead_ms) <= 5
                overviews[name].stop()

    run(scenario())


def test_requests_within_a_second_share_one_overview() -> None:
    """Ten readers cost the cluster as much as one, and a reader that cancels does not affect the others."""

    async def scenario() -> None:
        async with Cluster(2) as nodes:
            first, second = (overview_of(nodes, name) for name in nodes.names)
            calls = nodes.node("n1").peers.statistics
            nodes.delay = lambda: 0.01
            before = calls().calls
            impatient = asyncio.ensure_future(first.shared())
            others = [asyncio.ensure_future(first.shared()) for _ in range(9)]
            await asyncio.sleep(0)
            impatient.cancel()
            answers = await asyncio.gather(*others)
            assert all(answer is answers[0] for answer in answers)
            assert (await first.shared()) is answers[0]
            gossip = nodes.node("n1").members.statistics().rounds
            assert calls().calls - before <= 1 + gossip
            await nodes.pass_s(1.1)
            assert (await first.shared())["time_ms"] > answers[0]["time_ms"]
            first.stop()
            second.stop()

    run(scenario())


def test_nodes_count_keys_as_the_total_does() -> None:
    """Elements and tombstones are records, but not keys."""

    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            overviews = [overview_of(nodes, name) for name in nodes.names]
            commands = [["SADD", "set", *range(50)], ["MSET", "a", 1, "b", 2], ["DEL", "b"]]
            await nodes.caller("n1").run("alone", commands)
            await nodes.pass_s(0.1)
            document = await overviews[0].document()
            assert [node["report"]["keys"] for node in by_name(document).values()] == [2, 2, 2]
            assert document["total"]["keys"] == 2
            for overview in overviews:
                overview.stop()

    run(scenario())
