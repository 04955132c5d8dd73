"""Layout changes with departed members, a full disk, and writes on the other side of a network partition."""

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


def test_member_that_has_left_is_not_a_replica() -> None:
    """Its join is staged, it leaves, and then the plan is committed. With data, it could not be removed
    again."""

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
            assert {member["node"]: member["state"] for member in operator.members()["members"]}[
                "n5"
            ] == "left"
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


def add_departed_members(table: MemberTable) -> None:
    """Fill the table to its limit, except for three entries. The members have names like those of a container
    scheduler, and have left long ago."""
    for number in range(MEMBERS_MAX - 3):
        name = f"sadik-7f9c6d5b8-{number:05d}"
        hostname = f"{name}.sadik.production.svc.cluster.local"
        table.put(
            Member(
                NodeId(name),
                (1 << 63) + number,
                (1 << 32) + 3,
                (1 << 63) + number,
                state="left",
                peer=f"{hostname}:7381",
                resp=f"{hostname}:7379",
                http=f"{hostname}:7380",
                host=name,
                zone="europe-west3-a",
                changed_ms=1_760_000_000_000,
            )
        )


def test_gossip_continues_with_the_maximum_number_of_members() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            members = cluster.node("n2").members
            add_departed_members(members._table)
            await cluster.pass_s(3)
            size = len(members._table.export())
            before = {name: cluster.node(name).members.statistics().rounds for name in cluster.running}
            await cluster.pass_s(1)
            after = {name: cluster.node(name).members.statistics().rounds for name in cluster.running}
            assert all(after[name] > before[name] for name in after), f"no gossip any more at {size} bytes"

    run(scenario())


def test_joining_node_starts_with_more_members_than_it_can_persist(monkeypatch: pytest.MonkeyPatch) -> None:
    """The cluster sends it the member table before its first start."""
    table = MemberTable()
    add_departed_members(table)
    opened = FullNode.open.__func__  # type: ignore[attr-defined]

    def open_with_members(cls: type[FullNode], config: NodeConfig, environment: Any, joined: Any) -> FullNode:
        node: FullNode = opened(cls, config, environment, (joined[0], {MEMBERS: table.export()}))
        return node

    monkeypatch.setattr(FullNode, "open", classmethod(open_with_members))

    async def scenario() -> None:
        async with Cluster(2, engine="log") as cluster:
            assert (await cluster.set("n2", b"k", b"v")).ok

    run(scenario())


def test_commit_that_is_not_persisted_is_not_acknowledged() -> None:
    """Once ``Administration.commit`` has returned, a power cut must not restore the previous layout."""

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


MAJORITY = ("n1", "n2", "n3")
MINORITY = ("n4", "n5")


def test_commit_loses_no_data_of_buckets_that_the_committing_node_does_not_know() -> None:
    """The cluster's first writes go to the minority of a network partition, while the majority changes the
    layout."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            for name in MINORITY:
                cluster.cut(name, *MAJORITY)
            await cluster.wait_until(
                lambda: not any(cluster.sees(a, b) or cluster.sees(b, a) for a in MAJORITY for b in MINORITY),
                "the split",
            )
            keys = [b"%d" % number for number in range(200)]
            keys = [key for key in keys if set(MINORITY) <= set(cluster.preference(key)[:3])]
            replies = await cluster.answer(cluster.submit("n4", [(SET, key, b"v") for key in keys]))
            assert keys
            assert all(reply.ok for reply in replies)
            operator = cluster.node("n1").administration
            await operator.stage({"action": "leave", "node": "n4"})
            plan = await operator.stage({"action": "leave", "node": "n5"})
            assert "down: n4, n5" in plan["violations"][-1]
            await operator.commit(plan["version"], force=False)
            for name in MINORITY:
                cluster.crash(name)
            await cluster.pass_s(5)
            assert not cluster.is_settled()
            cluster.network.heal()
            for name in MINORITY:
                await cluster.restart(name, agreed=False)
            await cluster.wait_until(cluster.is_settled)
            replies = await cluster.answer(cluster.submit("n1", [(GET, key, b"") for key in keys]))
            assert [reply.value for reply in replies] == [b"v"] * len(keys)

    run(scenario())


def test_writes_of_the_minority_are_readable_after_the_network_heals() -> None:
    """The same, but n4 and n5 keep running. Either their hints deliver the writes, or the plan must be
    refused."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", exchange_interval_ms=500) as cluster:
            for name in MINORITY:
                cluster.cut(name, *MAJORITY)
            await cluster.wait_until(
                lambda: not any(cluster.sees(a, b) or cluster.sees(b, a) for a in MAJORITY for b in MINORITY),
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
