"""Commands sent to all processes of a node, and operator commands for a multi-process node."""

from __future__ import annotations

import pytest

from sadik.comms.messages import Kind, encode
from sadik.errors import InvalidRequest, Unavailable
from sadik.features.processes.local_processes import ProcessRequest
from sadik.ids import NodeId
from sadik.node.buckets.registry import BucketProperties
from tests.features.processes.scenarios import KEYS, arrange, fill, held, values
from tests.node.cluster import Cluster, run


def test_process_commands_reach_only_the_other_processes_of_the_same_node() -> None:
    def refuse() -> None:
        raise InvalidRequest("not now")

    async def scenario() -> None:
        async with Cluster(2) as cluster:
            await arrange(cluster, n1=3)
            for name in cluster.running:
                cluster.node(name).administration.processes.serve(
                    "add", lambda number, name=name: f"{name}+{number}"
                )
                cluster.node(name).administration.processes.serve("refuse", refuse)
            siblings = cluster.node("n1~2").administration.processes
            assert await siblings.ask("add", 1) == ["n1+1", "n1~3+1"]
            with pytest.raises(InvalidRequest, match="not now"):
                await siblings.ask("refuse")
            with pytest.raises(InvalidRequest, match="n1 does not accept the command 'add' from n2"):
                await cluster.node("n2").peers.call(
                    NodeId("n1"), Kind.PROCESS, encode(ProcessRequest("add", (1,))), timeout_ms=1000
                )
            await cluster.kill("n1~3")
            assert await siblings.ask_live("add", 2) == ["n1+2"]
            with pytest.raises(Unavailable, match="process n1~3 of this node is down"):
                await siblings.ask("add", 3)

    run(scenario())


def test_a_node_joins_is_replaced_and_is_removed_with_all_its_processes() -> None:
    async def scenario() -> None:
        async with Cluster(5, spares=2) as cluster:
            operator = cluster.node("n1").administration

            async def change(**wanted: str) -> None:
                await operator.commit((await operator.stage(wanted))["version"], force=False)
                await cluster.wait_until(cluster.is_settled)

            await fill(cluster)
            await arrange(cluster, n4=3, n5=2)
            await change(action="join", node="n4")
            assert all(held(cluster, "n4").values())
            with pytest.raises(InvalidRequest, match="process n4~2 is up"):
                operator.remove("n4")
            for name in held(cluster, "n4"):
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            await change(action="replace", node="n4", **{"with": "n5"})
            assert cluster.node("n1").members.state.layout.processes == {"n1": 1, "n2": 1, "n3": 1, "n5": 2}
            states = {member["node"]: member["state"] for member in operator.remove("n4")["members"]}
            assert states == {"n1": "alive", "n2": "alive", "n3": "alive", "n4": "left", "n5": "alive"}
            assert "n4~3" not in cluster.node("n1").members.present()
            assert await values(cluster, "n5~2") == [b"v"] * len(KEYS)

    run(scenario())


def test_a_node_has_one_vote_however_many_processes_it_has() -> None:
    """Two single-process nodes can remove a dead node of five processes from the layout."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await arrange(cluster, n1=5)
            for name in held(cluster, "n1"):
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            operator = cluster.node("n2").administration
            plan = await operator.stage({"action": "leave", "node": "n1"})
            layout = await operator.commit(plan["version"], force=False)
            assert [node["node"] for node in layout["nodes"]] == ["n2", "n3"]

    run(scenario())


def test_all_processes_learn_of_a_change_without_a_gossip_round() -> None:
    async def scenario() -> None:
        async with Cluster(1) as cluster:
            await arrange(cluster, n1=6)
            for instance in cluster.running.values():
                instance.node.members._begin_round = lambda: None
            await cluster.pass_s(20)
            cluster.node("n1~2").buckets.set_properties(b"new", BucketProperties(n=1))
            await cluster.pass_s(0.1)
            assert {cluster.node(name).buckets.get(b"new").properties.n for name in cluster.running} == {1}

    run(scenario())
