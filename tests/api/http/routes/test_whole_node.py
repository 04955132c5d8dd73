"""Any process of a multi-process node responds on behalf of the whole node."""

from __future__ import annotations

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families as read_open_metrics
from prometheus_client.parser import text_string_to_metric_families as read_text

from sadik.api.http.routes import whole_node
from sadik.errors import InvalidRequest, Unavailable
from sadik.metrics.registry import Registry
from tests.features.processes.scenarios import KEYS, arrange, fill, held
from tests.node.cluster import Cluster, run


def serve(cluster: Cluster) -> dict[str, Registry]:
    registries = {name: Registry() for name in cluster.running}
    for name, registry in registries.items():
        registry.histogram("sadik_wait_seconds", "Waits.", [1.0]).child.observe(0.5)
        whole_node.serve(cluster.node(name).administration, cluster.node(name).about, registry)
    return registries


def test_status_hints_and_repair_cover_all_processes() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await arrange(cluster, n1=3)
            serve(cluster)
            await cluster.kill("n3")
            await fill(cluster)
            process = cluster.node("n1~2")
            status = await whole_node.status(process.administration, process.about)
            assert (status["node"], status["processes"], status["keys"]) == ("n1", 3, len(KEYS))
            assert (status["members"], status["live_members"]) == (3, 2)
            stored = sum(cluster.node(name).hints.statistics().present for name in held(cluster, "n1"))
            hints = await whole_node.hints(process.administration)
            assert stored > process.hints.statistics().present
            assert [(owner["owner"], owner["hints"]) for owner in hints["owners"]] == [("n3", stored)]
            with pytest.raises(Unavailable, match="some hints are still undelivered"):
                await whole_node.wait_hints(process.administration, 3000)
            await cluster.restart("n3")
            assert (await whole_node.wait_hints(process.administration, 9000))["delivered"] == stored
            assert (await whole_node.repair(process.administration, None))["running"]
            await cluster.pass_s(2)
            repaired = await whole_node.repair_status(process.administration)
            assert (repaired["running"], repaired["partitions_done"]) == (False, 2 * 16)

    run(scenario())


@pytest.mark.parametrize(
    ("accept", "read"), [("", read_text), ("application/openmetrics-text; version=1.0.0", read_open_metrics)]
)
def test_metrics_have_a_label_for_the_process(accept: str, read) -> None:
    async def scenario() -> None:
        async with Cluster(2) as cluster:
            await arrange(cluster, n1=3)
            registries = serve(cluster)
            for name, numbers in (("n1~3", ["3", "1", "2"]), ("n2", [None])):
                text, _ = await whole_node.metrics(
                    cluster.node(name).administration, registries[name], accept
                )
                families = list(read(text.decode()))
                assert len({family.name for family in families}) == len(families)
                samples = [sample for family in families for sample in family.samples]
                for metric in ("sadik_wait_seconds_count", "python_info"):
                    assert [
                        sample.labels.get("process") for sample in samples if sample.name == metric
                    ] == numbers

    run(scenario())


def test_plan_is_complete_whichever_processes_get_the_requests() -> None:
    """The extra processes receive no gossip here, as if each request arrived before the gossip."""

    async def scenario() -> None:
        async with Cluster(3, spares=2) as cluster:
            await arrange(cluster, n1=3)
            serve(cluster)
            administrations = [cluster.node(name).administration for name in ("n1~2", "n1~3")]
            for name in ("n1~2", "n1~3"):
                cluster.node(name).members.state.merge = lambda data: False
            for administration, node in zip(administrations, ("n2", "n3"), strict=True):
                await whole_node.run_at_first_process(
                    administration, "stage", {"action": "join", "node": node}
                )
            with pytest.raises(InvalidRequest, match=r"stale plan: .* got 9"):
                await whole_node.run_at_first_process(administrations[0], "commit", 9, False, "")
            layout = await whole_node.run_at_first_process(administrations[0], "commit", 3, False, "")
            assert [node["node"] for node in layout["nodes"]] == ["n1", "n2", "n3"]
            cluster.crash("n1")
            await cluster.wait_until(lambda: not cluster.sees("n1~2", "n1"))
            assert (await whole_node.run_at_first_process(administrations[0], "members"))["members"][0][
                "state"
            ] == "suspect"

    run(scenario())


def test_all_processes_leave_or_none() -> None:
    async def scenario() -> None:
        async with Cluster(2, spares=1, engine="log") as cluster:
            await arrange(cluster, n1=2, n2=3)
            serve(cluster)
            with pytest.raises(InvalidRequest, match="node n1 is still in the layout"):
                await whole_node.leave(cluster.node("n1~2").administration)
            cluster.crash("n2~3")
            await cluster.wait_until(lambda: not cluster.node("n2~2").peers.is_up("n2~3"))
            with pytest.raises(Unavailable, match="process n2~3 of this node is down"):
                await whole_node.leave(cluster.node("n2~2").administration)
            await cluster.restart("n2~3")
            serve(cluster)
            assert len(cluster.node("n1").members.present()) == 5
            await whole_node.leave(cluster.node("n2~2").administration)
            await cluster.wait_until(lambda: cluster.node("n1").members.present() == {"n1", "n1~2"})

    run(scenario())
