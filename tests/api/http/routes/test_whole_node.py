"""Any process answers for its whole node."""

from __future__ import annotations

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families as read_open_metrics
from prometheus_client.parser import text_string_to_metric_families as read_text

from sadik.api.http.routes import whole_node
from sadik.errors import InvalidRequest, Unavailable
from sadik.metrics.registry import Registry
from tests.features.processes.stories import KEYS, arrange, fill, held
from tests.node.cluster import Cluster, cluster, run


def serve(one: Cluster) -> dict[str, Registry]:
    registries = {name: Registry() for name in one.lives}
    for name, registry in registries.items():
        registry.histogram("sadik_wait_seconds", "Waits.", [1.0]).child.observe(0.5)
        whole_node.serve(one.node(name).administration, one.node(name).about, registry)
    return registries


def test_status_hints_and_repair_are_those_of_all_processes() -> None:
    async def story() -> None:
        async with cluster(3, engine="log") as one:
            await arrange(one, n1=3)
            serve(one)
            await one.kill("n3")
            await fill(one)
            asked = one.node("n1~2")
            status = await whole_node.status(asked.administration, asked.about)
            assert (status["node"], status["processes"], status["keys"]) == ("n1", 3, len(KEYS))
            assert (status["members"], status["live_members"]) == (3, 2)
            kept = sum(one.node(name).hints.statistics().present for name in held(one, "n1"))
            hints = await whole_node.hints(asked.administration)
            assert kept > asked.hints.statistics().present
            assert [(owner["owner"], owner["hints"]) for owner in hints["owners"]] == [("n3", kept)]
            with pytest.raises(Unavailable, match="some hints are still undelivered"):
                await whole_node.wait_hints(asked.administration, 3000)
            await one.restart("n3")
            assert (await whole_node.wait_hints(asked.administration, 9000))["delivered"] == kept
            assert (await whole_node.repair(asked.administration, None))["running"]
            await one.pass_s(2)
            repaired = await whole_node.repair_status(asked.administration)
            assert (repaired["running"], repaired["partitions_done"]) == (False, 2 * 16)

    run(story())


@pytest.mark.parametrize(
    ("accept", "read"), [("", read_text), ("application/openmetrics-text; version=1.0.0", read_open_metrics)]
)
def test_metrics_have_a_label_for_the_process(accept: str, read) -> None:
    async def story() -> None:
        async with cluster(2) as one:
            await arrange(one, n1=3)
            registries = serve(one)
            for name, numbers in (("n1~3", ["3", "1", "2"]), ("n2", [None])):
                text, _ = await whole_node.metrics(one.node(name).administration, registries[name], accept)
                families = list(read(text.decode()))
                assert len({family.name for family in families}) == len(families)
                samples = [sample for family in families for sample in family.samples]
                for metric in ("sadik_wait_seconds_count", "python_info"):
                    assert [it.labels.get("process") for it in samples if it.name == metric] == numbers

    run(story())


def test_a_plan_is_whole_whichever_processes_are_asked() -> None:
    """Further processes hear no gossip here, as if each request came before it."""

    async def story() -> None:
        async with cluster(3, spares=2) as one:
            await arrange(one, n1=3)
            serve(one)
            asked = [one.node(name).administration for name in ("n1~2", "n1~3")]
            for name in ("n1~2", "n1~3"):
                one.node(name).members.state.merge = lambda data: False
            for administration, node in zip(asked, ("n2", "n3"), strict=True):
                await whole_node.run_at_first_process(
                    administration, "stage", {"action": "join", "node": node}
                )
            with pytest.raises(InvalidRequest, match="version 9 was planned"):
                await whole_node.run_at_first_process(asked[0], "commit", 9, False, "")
            layout = await whole_node.run_at_first_process(asked[0], "commit", 3, False, "")
            assert [node["node"] for node in layout["nodes"]] == ["n1", "n2", "n3"]
            one.crash("n1")
            await one.wait_until(lambda: not one.sees("n1~2", "n1"))
            assert (await whole_node.run_at_first_process(asked[0], "members"))["members"][0][
                "state"
            ] == "suspect"

    run(story())


def test_all_processes_leave_or_none() -> None:
    async def story() -> None:
        async with cluster(2, spares=1, engine="log") as one:
            await arrange(one, n1=2, n2=3)
            serve(one)
            with pytest.raises(InvalidRequest, match="node n1 is in the layout"):
                await whole_node.leave(one.node("n1~2").administration)
            one.crash("n2~3")
            await one.wait_until(lambda: not one.node("n2~2").peers.is_up("n2~3"))
            with pytest.raises(Unavailable, match="process n2~3 of this node is down"):
                await whole_node.leave(one.node("n2~2").administration)
            await one.restart("n2~3")
            serve(one)
            assert len(one.node("n1").members.present()) == 5
            await whole_node.leave(one.node("n2~2").administration)
            await one.wait_until(lambda: one.node("n1").members.present() == {"n1", "n1~2"})

    run(story())
