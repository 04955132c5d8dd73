"""A node changes its number of processes on its own, in clusters that run in virtual time."""

from __future__ import annotations

import random

import pytest

from sadik.api.supervision.scaling import is_spare
from sadik.ids import NodeId
from sadik.members.bootstrap import away_ms, encode_alive
from sadik.members.persistence import ALIVE
from sadik.node.identity import stored_cluster_state
from tests.features.processes.scenarios import (
    KEYS,
    arrange,
    fill,
    held,
    scaler_of,
    start_process,
    step,
    values,
)
from tests.node.cluster import GET, SET, Cluster, run

ALL = [b"v"] * len(KEYS)


async def retire(cluster: Cluster, name: str) -> None:
    """Stop a process once it is spare, and delete its directory."""
    await cluster.wait_until(lambda: is_spare(cluster.node(name)), f"{name} is spare", within_s=100)
    await cluster.stop(name)
    del cluster.disks[name]


@pytest.mark.parametrize("nodes", [1, 2, 3])
def test_data_moves_to_more_processes_and_back(nodes: int) -> None:
    async def scenario() -> None:
        async with Cluster(nodes, engine="log") as cluster:
            await fill(cluster)
            await arrange(cluster, n1=3)
            await cluster.wait_until(lambda: sum(held(cluster, "n1").values()) == len(KEYS))
            assert all(held(cluster, "n1").values())
            assert await values(cluster, "n1~3") == ALL
            assert await cluster.node("n1~2").keyspace.count(b"0") == len(KEYS)
            assert not is_spare(cluster.node("n1~3"))
            await arrange(cluster, n1=1)
            for name in ("n1~2", "n1~3"):
                await retire(cluster, name)
            await cluster.pass_s(1)
            await step(cluster, "n1", scaler_of(cluster, "n1", 1))
            assert cluster.node("n1").members.present() == {f"n{at + 1}" for at in range(nodes)}
            assert (held(cluster, "n1"), await values(cluster)) == ({"n1": len(KEYS)}, ALL)
            # A process that was removed comes back with a new directory.
            await arrange(cluster, n1=2)
            assert await values(cluster, "n1~2") == ALL

    run(scenario())


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(6))
def test_changes_that_are_interrupted_lose_nothing(seed: int) -> None:
    """While a client writes, the whole node is killed at random and restarts with another process count."""

    async def scenario() -> None:
        rng = random.Random(seed)
        async with Cluster(1 + 2 * (seed % 2), engine="log", seed=seed) as cluster:
            cluster.delay = lambda: rng.random() / 200
            await fill(cluster)
            allowed = {key: {b"v"} for key in KEYS}
            for restart in range(6):
                scaler = scaler_of(cluster, "n1", rng.randint(1, 4))
                for turn in range(rng.randint(1, 25)):
                    await step(cluster, "n1", scaler)
                    key, value = rng.choice(KEYS), b"%d-%d" % (restart, turn)
                    reply = await cluster.set(rng.choice([*held(cluster, "n1")]), key, value)
                    allowed[key] = {value} if reply.ok else allowed[key] | {value}
                names = [*held(cluster, "n1")]
                for name in names:
                    cluster.crash(name)
                for name in names:
                    await cluster.restart(name, agreed=False)
            await arrange(cluster, n1=1)
            for name in [*held(cluster, "n1")][1:]:
                await retire(cluster, name)
            assert held(cluster, "n1") == {"n1": len(KEYS)}
            assert all(value in allowed[key] for key, value in zip(KEYS, await values(cluster), strict=True))

    run(scenario())


def test_nodes_that_start_together_all_get_their_processes() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster)
            await arrange(cluster, n1=2, n2=3, n3=2)
            assert cluster.node("n1").members.state.layout.processes == {"n1": 2, "n2": 3, "n3": 2}
            assert await values(cluster, "n2~3") == ALL

    run(scenario())


def test_scaling_does_not_commit_the_operators_staged_changes() -> None:
    async def scenario() -> None:
        async with Cluster(2, spares=1) as cluster:
            await cluster.node("n1").administration.stage({"action": "join", "node": "n2"})
            await arrange(cluster, n1=2)
            state = cluster.node("n2").members.state
            assert (state.layout.names, [change.node for change in state.staged]) == (("n1", "n1~2"), ["n2"])

    run(scenario())


def test_the_change_waits_for_a_node_that_is_down() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            cluster.crash("n3")
            scaler = scaler_of(cluster, "n1", 2)
            for _ in range(60):
                await step(cluster, "n1", scaler)
            assert (scaler.waits, scaler.is_done) == ("n3 cannot be reached", False)
            await cluster.restart("n3")
            await arrange(cluster, n1=2)

    run(scenario())


def test_the_change_waits_for_free_disk_space() -> None:
    async def scenario() -> None:
        async with Cluster(1, engine="log") as cluster:
            await fill(cluster)
            live = cluster.node("n1").engine.statistics().live_bytes
            for free, count, waits in (
                (live // 2, 1, "rebalancing needs 1 MiB of disk space"),
                (live, 2, ""),
            ):
                scaler = scaler_of(cluster, "n1", 2, free)
                for _ in range(60):
                    await step(cluster, "n1", scaler)
                assert scaler.waits.partition(",")[0] == waits
                assert cluster.node("n1").members.state.layout.processes == {"n1": count}
                assert await values(cluster) == ALL

    run(scenario())


def test_process_in_the_layout_is_started_whatever_count_is_configured() -> None:
    """A node that has lost its disk restarts with fewer processes; the other nodes refill it all the same."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await fill(cluster)
            await arrange(cluster, n2=3)
            for name in held(cluster, "n2"):
                cluster.crash(name)
                del cluster.disks[name]
            await cluster.restart("n2", agreed=False)
            await cluster.wait_until(
                lambda: cluster.node("n2").members.state.layout.processes.get(NodeId("n2")) == 3
            )
            await arrange(cluster, n2=2)
            await retire(cluster, "n2~3")
            await cluster.repair()
            assert sum(held(cluster, "n2").values()) == len(KEYS)

    run(scenario())


def test_keys_of_a_dead_process_are_refused_on_a_single_node() -> None:
    """No read says that such a key does not exist, and the keys of the other processes are served."""

    async def scenario() -> None:
        async with Cluster(1, engine="log") as cluster:
            await fill(cluster)
            await arrange(cluster, n1=3)
            await cluster.wait_until(lambda: sum(held(cluster, "n1").values()) == len(KEYS))
            lost = held(cluster, "n1")["n1~2"]
            await cluster.kill("n1~2")
            for kind in (GET, SET):
                replies = await cluster.answer(cluster.submit("n1", [(kind, key, b"v") for key in KEYS]))
                assert sum(reply.refused for reply in replies) == lost
                assert all(reply.ok or reply.refused for reply in replies)
            await start_process(cluster, "n1", 2)
            await cluster.wait_until(cluster.is_agreed)
            assert await values(cluster) == ALL

    run(scenario())


def test_two_processes_of_one_node_are_no_quorum() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await arrange(cluster, n1=4)
            cluster.crash("n2")
            await cluster.kill("n3")
            replies = await cluster.answer(cluster.submit("n1", [(SET, key, b"v") for key in KEYS]))
            assert all(reply.refused for reply in replies)

    run(scenario())


def test_single_node_purges_tombstones_at_once_and_may_be_down_indefinitely() -> None:
    """As with one process, there is no other replica: no Merkle trees, kept tombstones or downtime limit."""

    async def scenario() -> None:
        async with Cluster(1, engine="log") as cluster:
            await fill(cluster)
            await arrange(cluster, n1=2)
            assert await cluster.connect("n1").call(b"DEL", *KEYS) == b":%d\r\n" % len(KEYS)
            await cluster.wait_until(lambda: not any(held(cluster, "n1").values()), within_s=200)
            assert [cluster.node(name).store.trees for name in cluster.running] == [None, None]
            stored = stored_cluster_state(cluster.node("n1").engine) | {ALIVE: encode_alive(0)}
            assert away_ms(stored, NodeId("n1"), 1 << 40) == 0

    run(scenario())
