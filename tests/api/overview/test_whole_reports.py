"""The overview, the doctor and ``can-stop`` in a cluster whose nodes have several processes."""

from __future__ import annotations

from typing import Any

import pytest

from sadik.errors import Unavailable
from tests.api.node_reports import by_name, overview_of
from tests.features.processes.scenarios import KEYS, arrange, fill, held
from tests.node.cluster import Cluster, run


def texts(document: dict[str, Any]) -> list[str]:
    return [problem["text"] for problem in document["troubles"]]


def test_a_node_has_one_entry_whose_report_adds_up_its_processes() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await arrange(cluster, n1=3, n2=2)
            await fill(cluster)
            overviews = {name: overview_of(cluster, name) for name in cluster.running}
            operator = cluster.node("n2~2").administration
            current = overviews["n2~2"].document
            await cluster.pass_s(5)
            document = await current()
            nodes = by_name(document)
            assert (document["node"], [*nodes], texts(document)) == ("n2", ["n1", "n2", "n3"], [])
            assert [node["report"]["status"]["keys"] for node in nodes.values()] == [len(KEYS)] * 3
            keys_by_process = {
                process["node"]: process["report"]["status"]["keys"] for process in nodes["n1"]["processes"]
            }
            assert (keys_by_process, document["total"]["keys"]) == (held(cluster, "n1"), len(KEYS))
            assert [part["node"] for part in document["moves"]["nodes"]] == [*nodes]
            assert await operator.can_stop("", await current()) == {"node": "n2", "can_stop": True}

            cluster.node("n2").administration.processes.waits = "n4 cannot be reached"
            overviews["n1~3"].stop()
            cluster.crash("n1~3")
            await cluster.pass_s(2)
            assert texts(await current()) == [
                "Node n1 is missing 1 of its 3 processes: n1~3",
                "Node n2 is waiting to change its process count: n4 cannot be reached",
            ]
            assert (await operator.can_stop("n1", await current()))["can_stop"]
            with pytest.raises(Unavailable, match=r"1 live replica in 5 of 16 partitions .*; n1~3 is down"):
                await operator.can_stop("n2", await current())
            for overview in overviews.values():
                overview.stop()

    run(scenario())


def test_single_node_causes_no_warning_and_may_not_stop() -> None:
    async def scenario() -> None:
        async with Cluster(1) as cluster:
            await arrange(cluster, n1=2)
            overviews = {name: overview_of(cluster, name) for name in cluster.running}
            operator = cluster.node("n1").administration
            current = overviews["n1"].document
            await cluster.pass_s(5)
            assert texts(await current()) == []
            with pytest.raises(Unavailable, match=r"0 with 0 live replicas \(it needs 1\), even with all"):
                await operator.can_stop("n1", await current())
            for overview in overviews.values():
                overview.stop()

    run(scenario())
