"""A node changes its number of processes by itself, in clusters whose time is a number."""

from __future__ import annotations

import random

import pytest

from sadik.api.supervision.scaling import is_spare
from sadik.ids import NodeId
from sadik.members.bootstrap import away_ms, encode_alive
from sadik.members.persistence import ALIVE
from sadik.node.identity import stored_cluster_state
from tests.features.processes.stories import (
    KEYS,
    arrange,
    fill,
    held,
    scaler_of,
    start_process,
    step,
    values,
)
from tests.node.cluster import GET, SET, Cluster, cluster, run

ALL = [b"v"] * len(KEYS)


async def retire(one: Cluster, name: str) -> None:
    """End a process once it is spare, and delete its directory."""
    await one.wait_until(lambda: is_spare(one.node(name)), f"{name} is spare", within_s=100)
    await one.stop(name)
    del one.disks[name]


@pytest.mark.parametrize("nodes", [1, 2, 3])
def test_data_moves_to_more_processes_and_back(nodes: int) -> None:
    async def story() -> None:
        async with cluster(nodes, engine="log") as one:
            await fill(one)
            await arrange(one, n1=3)
            await one.wait_until(lambda: sum(held(one, "n1").values()) == len(KEYS))
            assert all(held(one, "n1").values())
            assert await values(one, "n1~3") == ALL
            assert await one.node("n1~2").keyspace.count(b"0") == len(KEYS)
            assert not is_spare(one.node("n1~3"))
            await arrange(one, n1=1)
            for name in ("n1~2", "n1~3"):
                await retire(one, name)
            await one.pass_s(1)
            await step(one, "n1", scaler_of(one, "n1", 1))
            assert one.node("n1").members.present() == {f"n{at + 1}" for at in range(nodes)}
            assert (held(one, "n1"), await values(one)) == ({"n1": len(KEYS)}, ALL)
            # A process that was removed comes back with a new directory.
            await arrange(one, n1=2)
            assert await values(one, "n1~2") == ALL

    run(story())


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(6))
def test_changes_that_are_interrupted_lose_nothing(seed: int) -> None:
    """The whole node is killed at any moment, and comes back with another number, while a client writes."""

    async def story() -> None:
        chance = random.Random(seed)
        async with cluster(1 + 2 * (seed % 2), engine="log", seed=seed) as one:
            one.delay = lambda: chance.random() / 200
            await fill(one)
            allowed = {key: {b"v"} for key in KEYS}
            for life in range(6):
                scaler = scaler_of(one, "n1", chance.randint(1, 4))
                for turn in range(chance.randint(1, 25)):
                    await step(one, "n1", scaler)
                    key, value = chance.choice(KEYS), b"%d-%d" % (life, turn)
                    reply = await one.set(chance.choice([*held(one, "n1")]), key, value)
                    allowed[key] = {value} if reply.ok else allowed[key] | {value}
                names = [*held(one, "n1")]
                for name in names:
                    one.crash(name)
                for name in names:
                    await one.restart(name, agreed=False)
            await arrange(one, n1=1)
            for name in [*held(one, "n1")][1:]:
                await retire(one, name)
            assert held(one, "n1") == {"n1": len(KEYS)}
            assert all(value in allowed[key] for key, value in zip(KEYS, await values(one), strict=True))

    run(story())


def test_nodes_that_start_together_all_get_their_processes() -> None:
    async def story() -> None:
        async with cluster(3) as one:
            await fill(one)
            await arrange(one, n1=2, n2=3, n3=2)
            assert one.node("n1").members.state.layout.processes == {"n1": 2, "n2": 3, "n3": 2}
            assert await values(one, "n2~3") == ALL

    run(story())


def test_the_operators_plan_stays_a_plan() -> None:
    async def story() -> None:
        async with cluster(2, spares=1) as one:
            await one.node("n1").administration.stage({"action": "join", "node": "n2"})
            await arrange(one, n1=2)
            state = one.node("n2").members.state
            assert (state.layout.names, [change.node for change in state.staged]) == (("n1", "n1~2"), ["n2"])

    run(story())


def test_the_change_waits_for_a_node_that_is_down() -> None:
    async def story() -> None:
        async with cluster(3, engine="log") as one:
            one.crash("n3")
            scaler = scaler_of(one, "n1", 2)
            for _ in range(60):
                await step(one, "n1", scaler)
            assert (scaler.waits, scaler.is_done) == ("n3 cannot be reached", False)
            await one.restart("n3")
            await arrange(one, n1=2)

    run(story())


def test_the_change_waits_for_room_on_the_disk() -> None:
    async def story() -> None:
        async with cluster(1, engine="log") as one:
            await fill(one)
            live = one.node("n1").engine.statistics().live_bytes
            for free, count, waits in (
                (live // 2, 1, "rebalancing needs 1 MiB of disk space"),
                (live, 2, ""),
            ):
                scaler = scaler_of(one, "n1", 2, free)
                for _ in range(60):
                    await step(one, "n1", scaler)
                assert scaler.waits.partition(",")[0] == waits
                assert one.node("n1").members.state.layout.processes == {"n1": count}
                assert await values(one) == ALL

    run(story())


def test_a_process_of_the_layout_is_needed_whatever_the_operator_wants() -> None:
    """A node that has lost its disk comes back with fewer processes: the others fill it all the same."""

    async def story() -> None:
        async with cluster(3, engine="log") as one:
            await fill(one)
            await arrange(one, n2=3)
            for name in held(one, "n2"):
                one.crash(name)
                del one.disks[name]
            await one.restart("n2", agreed=False)
            await one.wait_until(lambda: one.node("n2").members.state.layout.processes.get(NodeId("n2")) == 3)
            await arrange(one, n2=2)
            await retire(one, "n2~3")
            await one.repair()
            assert sum(held(one, "n2").values()) == len(KEYS)

    run(story())


def test_keys_of_a_dead_process_are_refused_on_a_single_node() -> None:
    """No read says that such a key does not exist, and the keys of the other processes are served."""

    async def story() -> None:
        async with cluster(1, engine="log") as one:
            await fill(one)
            await arrange(one, n1=3)
            await one.wait_until(lambda: sum(held(one, "n1").values()) == len(KEYS))
            lost = held(one, "n1")["n1~2"]
            await one.kill("n1~2")
            for kind in (GET, SET):
                replies = await one.answer(one.submit("n1", [(kind, key, b"v") for key in KEYS]))
                assert sum(reply.refused for reply in replies) == lost
                assert all(reply.ok or reply.refused for reply in replies)
            await start_process(one, "n1", 2)
            await one.wait_until(one.is_agreed)
            assert await values(one) == ALL

    run(story())


def test_two_processes_of_one_node_are_no_quorum() -> None:
    async def story() -> None:
        async with cluster(3) as one:
            await arrange(one, n1=4)
            one.crash("n2")
            await one.kill("n3")
            replies = await one.answer(one.submit("n1", [(SET, key, b"v") for key in KEYS]))
            assert all(reply.refused for reply in replies)

    run(story())


def test_a_single_node_forgets_deletes_at_once_and_may_stand_still() -> None:
    """It has no other replica, as with one process: no trees, no old deletes, no limit on its absence."""

    async def story() -> None:
        async with cluster(1, engine="log") as one:
            await fill(one)
            await arrange(one, n1=2)
            assert await one.connect("n1").call(b"DEL", *KEYS) == b":%d\r\n" % len(KEYS)
            await one.wait_until(lambda: not any(held(one, "n1").values()), within_s=200)
            assert [one.node(name).store.trees for name in one.lives] == [None, None]
            stored = stored_cluster_state(one.node("n1").engine) | {ALIVE: encode_alive(0)}
            assert away_ms(stored, NodeId("n1"), 1 << 40) == 0

    run(story())
