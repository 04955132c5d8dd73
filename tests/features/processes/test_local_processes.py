"""Orders for all processes of a node, and the operator's commands about such a node."""

from __future__ import annotations

import pytest

from sadik.comms.messages import Kind, encode
from sadik.errors import InvalidRequest, Unavailable
from sadik.features.processes.local_processes import ProcessRequest
from sadik.ids import NodeId
from sadik.node.buckets.registry import BucketProperties
from tests.features.processes.stories import KEYS, arrange, fill, held, values
from tests.node.cluster import cluster, run


def test_orders_reach_the_other_processes_of_the_node_only() -> None:
    def refuse() -> None:
        raise InvalidRequest("not now")

    async def story() -> None:
        async with cluster(2) as one:
            await arrange(one, n1=3)
            for name in one.lives:
                one.node(name).administration.processes.serve(
                    "add", lambda number, name=name: f"{name}+{number}"
                )
                one.node(name).administration.processes.serve("refuse", refuse)
            siblings = one.node("n1~2").administration.processes
            assert await siblings.ask("add", 1) == ["n1+1", "n1~3+1"]
            with pytest.raises(InvalidRequest, match="not now"):
                await siblings.ask("refuse")
            with pytest.raises(InvalidRequest, match="n1 does not accept the command 'add' from n2"):
                await one.node("n2").peers.call(
                    NodeId("n1"), Kind.PROCESS, encode(ProcessRequest("add", (1,))), timeout_ms=1000
                )
            await one.kill("n1~3")
            assert await siblings.ask_live("add", 2) == ["n1+2"]
            with pytest.raises(Unavailable, match="process n1~3 of this node is down"):
                await siblings.ask("add", 3)

    run(story())


def test_a_node_joins_is_replaced_and_is_removed_with_all_its_processes() -> None:
    async def story() -> None:
        async with cluster(5, spares=2) as one:
            operator = one.node("n1").administration

            async def change(**wanted: str) -> None:
                await operator.commit((await operator.stage(wanted))["version"], force=False)
                await one.wait_until(one.is_settled)

            await fill(one)
            await arrange(one, n4=3, n5=2)
            await change(action="join", node="n4")
            assert all(held(one, "n4").values())
            with pytest.raises(InvalidRequest, match="process n4~2 is up"):
                operator.remove("n4")
            for name in held(one, "n4"):
                one.crash(name)
            await one.wait_until(one.is_agreed)
            await change(action="replace", node="n4", **{"with": "n5"})
            assert one.node("n1").members.state.layout.processes == {"n1": 1, "n2": 1, "n3": 1, "n5": 2}
            states = {member["node"]: member["state"] for member in operator.remove("n4")["members"]}
            assert states == {"n1": "alive", "n2": "alive", "n3": "alive", "n4": "left", "n5": "alive"}
            assert "n4~3" not in one.node("n1").members.present()
            assert await values(one, "n5~2") == [b"v"] * len(KEYS)

    run(story())


def test_a_node_has_one_vote() -> None:
    """Two small nodes replace a large one that is dead."""

    async def story() -> None:
        async with cluster(3) as one:
            await arrange(one, n1=5)
            for name in held(one, "n1"):
                one.crash(name)
            await one.wait_until(one.is_agreed)
            operator = one.node("n2").administration
            plan = await operator.stage({"action": "leave", "node": "n1"})
            layout = await operator.commit(plan["version"], force=False)
            assert [node["node"] for node in layout["nodes"]] == ["n2", "n3"]

    run(story())


def test_all_processes_hear_of_a_change_at_once() -> None:
    async def story() -> None:
        async with cluster(1) as one:
            await arrange(one, n1=6)
            for life in one.lives.values():
                life.node.members._begin_round = lambda: None
            await one.pass_s(20)
            one.node("n1~2").buckets.set_properties(b"new", BucketProperties(n=1))
            await one.pass_s(0.1)
            assert {one.node(name).buckets.get(b"new").properties.n for name in one.lives} == {1}

    run(story())
