"""The overview names buckets that outgrow their nodes, need ``together``, or are being converted."""

from __future__ import annotations

import re

import pytest

from sadik.api.disk import Disk
from sadik.api.overview import buckets
from sadik.node.buckets.bucket import ConversionPhase
from tests.api.node_reports import by_name, overview_of
from tests.commands.nodes import serving
from tests.features.keyspace.scenarios import begin_slowly, filled, set_properties, wait_for_phase
from tests.node.cluster import run


def watch(nodes, disk=None):
    return {name: overview_of(nodes, name, disk=disk) for name in nodes.running}["n1"]


async def bucket_problems(overview):
    document = await overview.document()
    by_name(document)
    return document, [problem for problem in document["troubles"] if problem["text"].startswith("Bucket")]


@pytest.mark.parametrize(
    ("free", "large", "reason"),
    [(1 << 40, 1 << 30, ""), (100_000, 1 << 30, "free disk space"), (1 << 40, 100_000, "average data size")],
)
def test_a_bucket_that_outgrows_its_nodes_is_shown(monkeypatch, free, large, reason):
    monkeypatch.setattr(buckets, "LARGE_BYTES", large)

    async def scenario():
        async with serving(5, "plain") as nodes:
            caller = nodes.caller("n1")
            await set_properties(caller, together=True)
            await caller.pipeline([["SET", number, "v" * 1000] for number in range(200)])
            await nodes.pass_s(1)
            document, problems = await bucket_problems(watch(nodes, Disk(free, 1 << 41)))
            (shown,) = document["together"]
            assert (shown["bucket"], shown["keys"], shown["nodes"]) == (
                "0",
                200,
                sorted(nodes.preference(b"k")[:3]),
            )
            assert 200_000 < shown["bytes"] < 250_000
            assert (bool(shown["outgrows"]), len(problems)) == (bool(reason), bool(reason))
            assert all(reason in problem["text"] for problem in problems)

    run(scenario())


@pytest.mark.parametrize(
    ("count", "kind", "warns"), [(3, "plain", False), (4, "plain", True), (1, "exact", True)]
)
def test_bucket_with_unisolated_transactions_is_reported_until_reconfigured(count, kind, warns):
    async def scenario():
        async with serving(count, kind) as nodes:
            caller = [nodes.caller(name) for name in reversed(nodes.names)].pop()
            await caller.run("multi", [["SET", "a", 1], ["SET", "b", 1]])
            overview = watch(nodes)
            advices = [problem["advice"] for problem in (await bucket_problems(overview))[1]]
            assert ["sadik bucket set 0 together=true" in advice for advice in advices] == [True] * warns
            await set_properties(caller, updates="spread")
            assert not (await bucket_problems(overview))[1]

    run(scenario())


def test_stalled_conversion_names_the_unreachable_node():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await filled(nodes)
            await nodes.caller("n3").send(["SADIK.BUCKET", "SET", '{"together": true}'])
            await wait_for_phase(nodes, "n1", ConversionPhase.PREPARED)
            await nodes.kill("n3")
            await nodes.pass_s(5)
            ((level, text, _),) = map(dict.values, (await bucket_problems(watch(nodes)))[1])
            assert (level, text.endswith("n3 cannot be reached")) == ("error", True), text

    run(scenario())


def test_running_conversion_shows_its_progress_at_any_node_and_counts_no_hits():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await filled(nodes)
            hits = [nodes.server(name).instruments.hits.value for name in nodes.names]
            overview, converting = watch(nodes), await begin_slowly(nodes, "n2", 3000, together=True)
            conversions = nodes.node("n2").conversions
            await nodes.pass_s(1)
            ((level, text, advice),) = map(dict.values, (await bucket_problems(overview))[1])
            assert (level, "replace" in advice) == ("warning", False)
            assert re.search(r"converted by node n2: \d+ %, about .+ left", text), text
            (work,) = (await nodes.node("n3").administration.moves())["work"]
            assert (work["node"], work["name"], 0 < work["percent"] < 100) == ("n2", "conversion", True)
            await converting
            assert conversions.progress() == []
            assert [nodes.server(name).instruments.hits.value for name in nodes.names] == hits

    run(scenario())
