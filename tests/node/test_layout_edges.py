"""The layout and who left, what a disk refuses, and what was written beyond a split."""

from __future__ import annotations

from typing import Any

import pytest

from sadik.api.full_node import FullNode
from sadik.config import NodeConfig
from sadik.errors import StorageError, StorageFull
from sadik.ids import NodeId
from sadik.members.persistence import MEMBERS
from sadik.members.state import MEMBERS_MAX, Member, MemberTable
from tests.node.cluster import GET, SET, Cluster, run


def test_who_left_is_no_replica() -> None:
    """Staged, then gone, then committed; once there is data no layout without it can be made."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            operator = cluster.node("n1").administration
            for action in ("leave", "join"):
                plan = await operator.stage({"action": action, "node": "n5"})
                if action == "leave":
                    await operator.commit(plan["version"], force=False)
                    await cluster.wait_until(lambda: len(cluster.node("n5").members.view.nodes) == 4)
            await cluster.pass_s(1)
            await cluster.node("n5").administration.leave()
            await cluster.pass_s(1)
            assert {it["node"]: it["state"] for it in operator.members()["members"]}["n5"] == "left"
            plan = await operator.plan()
            if plan["refusal"] is None:
                await operator.commit(plan["version"], force=False)
            await cluster.pass_s(1)
            keys = [b"%d" % number for number in range(100)]
            replies = await cluster.answer(cluster.submit("n1", [(SET, key, b"v") for key in keys]))
            assert all(reply.ok for reply in replies), {str(reply.error) for reply in replies}
            names = cluster.node("n1").members.view.nodes
            again = None
            if "n5" in names:
                again = (await operator.stage({"action": "leave", "node": "n5"}))["refusal"]
            assert "n5" not in names, (
                f"n5 has left, holds {plan['nodes'][-1]['after']} replicas; to leave: {again}"
            )

    run(scenario())


def add_crowd(table: MemberTable) -> None:
    """As many members as there may be, beside three. Names as a scheduler of containers gives them; most have
    left long ago.
    """
    for number in range(MEMBERS_MAX - 3):
        name = f"sadik-7f9c6d5b8-{number:05d}"
        reached = f"{name}.sadik.production.svc.cluster.local"
        table.put(
            Member(
                NodeId(name),
                (1 << 63) + number,
                (1 << 32) + 3,
                (1 << 63) + number,
                state="left",
                peer=f"{reached}:7381",
                resp=f"{reached}:7379",
                http=f"{reached}:7380",
                host=name,
                zone="europe-west3-a",
                changed_ms=1_760_000_000_000,
            )
        )


def test_as_many_members_as_there_may_be_are_kept() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            members = cluster.node("n2").members
            add_crowd(members._table)
            await cluster.pass_s(3)
            size = len(members._table.export())
            before = {name: cluster.node(name).members.statistics().rounds for name in cluster.lives}
            await cluster.pass_s(1)
            after = {name: cluster.node(name).members.statistics().rounds for name in cluster.lives}
            assert all(after[name] > before[name] for name in after), f"no gossip any more at {size} bytes"

    run(scenario())


def test_who_joins_starts_with_more_members_than_a_disk_keeps(monkeypatch: pytest.MonkeyPatch) -> None:
    """The cluster tells them before the first start."""
    table = MemberTable()
    add_crowd(table)
    opened = FullNode.open.__func__  # type: ignore[attr-defined]

    def told(cls: type[FullNode], config: NodeConfig, environment: Any, joined: Any) -> FullNode:
        node: FullNode = opened(cls, config, environment, (joined[0], {MEMBERS: table.export()}))
        return node

    monkeypatch.setattr(FullNode, "open", classmethod(told))

    async def scenario() -> None:
        async with Cluster(2, engine="log") as cluster:
            assert (await cluster.set("n2", b"k", b"v")).ok

    run(scenario())


def test_a_commit_that_is_not_kept_is_not_acknowledged() -> None:
    """``Administration.commit``: done means done, a power cut must not bring back the layout before."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            operator = cluster.node("n1").administration
            plan = await operator.stage({"action": "weight", "node": "n1", "capacity": 200})
            engine = cluster.engines["n1"]
            put = engine.system_put

            def full(name: bytes, value: bytes) -> int:
                raise StorageFull("the disk is full")

            engine.system_put = full  # type: ignore[method-assign]
            try:
                with pytest.raises(StorageError):
                    await operator.commit(plan["version"], force=False)
            finally:
                engine.system_put = put  # type: ignore[method-assign]

    run(scenario())


HERE = ("n1", "n2", "n3")
THERE = ("n4", "n5")


def test_a_commit_leaves_no_data_behind_in_buckets_that_are_not_known_here() -> None:
    """The first writes of a cluster go to the smaller side of a split; the larger one changes the layout."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            for name in THERE:
                cluster.cut(name, *HERE)
            await cluster.wait_until(
                lambda: not any(cluster.sees(a, b) or cluster.sees(b, a) for a in HERE for b in THERE),
                "the split",
            )
            keys = [b"%d" % number for number in range(200)]
            keys = [key for key in keys if set(THERE) <= set(cluster.preference(key)[:3])]
            replies = await cluster.answer(cluster.submit("n4", [(SET, key, b"v") for key in keys]))
            assert keys
            assert all(reply.ok for reply in replies)
            operator = cluster.node("n1").administration
            await operator.stage({"action": "leave", "node": "n4"})
            plan = await operator.stage({"action": "leave", "node": "n5"})
            assert "down: n4, n5" in plan["violations"][-1]
            await operator.commit(plan["version"], force=False)
            for name in THERE:
                cluster.crash(name)
            await cluster.pass_s(5)
            assert not cluster.is_settled()
            cluster.network.heal()
            for name in THERE:
                await cluster.restart(name, agreed=False)
            await cluster.wait_until(cluster.is_settled)
            replies = await cluster.answer(cluster.submit("n1", [(GET, key, b"") for key in keys]))
            assert [reply.value for reply in replies] == [b"v"] * len(keys)

    run(scenario())


def test_what_was_written_beyond_the_split_is_found_after_it() -> None:
    """The same, but n4 and n5 live on: their hints bring it, or the plan must refuse."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", exchange_interval_ms=500) as cluster:
            for name in THERE:
                cluster.cut(name, *HERE)
            await cluster.wait_until(
                lambda: not any(cluster.sees(a, b) or cluster.sees(b, a) for a in HERE for b in THERE),
                "the split",
            )
            keys = [b"%d" % number for number in range(200)]
            replies = await cluster.answer(cluster.submit("n4", [(SET, key, b"v") for key in keys]))
            keys = [key for key, reply in zip(keys, replies, strict=True) if reply.ok]
            operator = cluster.node("n1").administration
            await operator.stage({"action": "leave", "node": "n4"})
            plan = await operator.stage({"action": "leave", "node": "n5"})
            if plan["refusal"] is None:
                await operator.commit(plan["version"], force=False)
            cluster.network.heal()
            await cluster.pass_s(15)
            replies = await cluster.answer(cluster.submit("n1", [(GET, key, b"") for key in keys]))
            lost = sum(reply.value != b"v" for reply in replies)
            assert not lost, f"{lost} of {len(keys)} acknowledged writes are lost"

    run(scenario())
