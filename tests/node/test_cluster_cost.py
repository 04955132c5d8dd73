"""On the normal path, an operation creates no event loop object of its own.

A Python task or future costs ten microseconds or more, as much as ten operations on the data path. So they
are all created per batch, which these tests count on the loop itself.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

from sadik.sim.runtime.loop import run
from tests.api.resp_node import OK, bulk, command
from tests.network import ScriptedLoop
from tests.node.cluster import GET, SET, Cluster

OPERATIONS = 10_000
SMALL = 1_000


class CountingLoop(ScriptedLoop):
    """A loop in virtual time that counts its tasks, futures, handles and timers in ``made``."""

    def __init__(self) -> None:
        self.made: Counter[str] = Counter()
        super().__init__()

    def create_task(self, *args: Any, **named: Any) -> Any:
        self.made["task"] += 1
        return super().create_task(*args, **named)

    def create_future(self) -> Any:
        self.made["future"] += 1
        return super().create_future()

    def call_soon(self, *args: Any, **named: Any) -> Any:
        self.made["handle"] += 1
        return super().call_soon(*args, **named)

    def call_at(self, *args: Any, **named: Any) -> Any:
        self.made["timer"] += 1
        return super().call_at(*args, **named)


async def count_loop_objects(cluster: Cluster, chunks: list[bytes], expected: list[bytes]) -> Counter[str]:
    """Count the loop objects created while one client's pipeline is answered, beyond those of an idle
    cluster."""
    client = cluster.connect("n1")
    await cluster.pass_s(0.2)
    before, began_s = Counter(cluster.loop.made), cluster.loop.time()
    for chunk in chunks:
        client.send(chunk)
    turns = 0
    while len(client.transport.received) < sum(map(len, expected)):
        await cluster.turns(1)
        turns += 1
        assert turns < 5000
    assert bytes(client.transport.received) == b"".join(expected)
    # Almost no time has passed, so gossip and heartbeat timers have not fired.
    assert cluster.loop.time() - began_s < 0.05
    made = Counter(cluster.loop.made)
    made.subtract(before)
    made["handle"] -= turns
    return made


def pipeline(count: int, kind: int) -> tuple[list[bytes], list[bytes]]:
    """Commands in chunks, as a socket delivers them, and their replies."""
    keys = [b"key-%d" % number for number in range(count)]
    if kind == SET:
        commands, replies = [command(b"SET", key, b"v" + key) for key in keys], [OK] * count
    else:
        commands, replies = [command(b"GET", key) for key in keys], [bulk(b"v" + key) for key in keys]
    data = b"".join(commands)
    return [data[at : at + 65536] for at in range(0, len(data), 65536)], replies


def test_pipelined_operations_create_no_task_future_timer_or_handle_each() -> None:
    """With three nodes, quorums and replication, neither 1,000 nor 10,000 operations create a task or future.
    Handles are created per batch and frame."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            for kind in (SET, GET):
                small = await count_loop_objects(cluster, *pipeline(SMALL, kind))
                large = await count_loop_objects(cluster, *pipeline(OPERATIONS, kind))
                for made in (small, large):
                    assert made["task"] == 0, made
                    assert made["future"] == 0, made
                    assert made["timer"] <= 16, made
                assert large["handle"] < OPERATIONS // 20, large

    run(scenario(), CountingLoop)


def test_coordinating_a_batch_costs_handles_per_frame_not_per_operation() -> None:
    """The same below the client layer: a batch of 4000 creates as many loop objects as a batch of 40."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            made: dict[tuple[int, int], Counter[str]] = {}
            await cluster.pass_s(0.2)
            for kind in (SET, GET):
                for count in (40, 4000):
                    operations = [(kind, b"key-%d" % number, b"v") for number in range(count)]
                    before = Counter(cluster.loop.made)
                    request = cluster.submit("n1", operations)
                    turns = 0
                    while not request.done or len(cluster.node("n1").batches):
                        await cluster.turns(1)
                        turns += 1
                    after = Counter(cluster.loop.made)
                    after.subtract(before)
                    after["handle"] -= turns
                    made[kind, count] = after
                assert made[kind, 40]["task"] == made[kind, 4000]["task"] == 0
                assert made[kind, 40]["future"] == made[kind, 4000]["future"] == 0
                assert made[kind, 4000]["handle"] <= made[kind, 40]["handle"] + 8, made
                assert made[kind, 4000]["handle"] < 40, made

    run(scenario(), CountingLoop)


def test_batch_split_among_five_nodes_costs_per_node_not_per_operation() -> None:
    """Five nodes: a batch is split among its coordinators, and each part is one frame."""

    async def scenario() -> None:
        async with Cluster(5, partitions=64) as cluster:
            await cluster.pass_s(0.2)
            for kind in (SET, GET):
                operations = [(kind, b"key-%d" % number, b"v") for number in range(4000)]
                before = Counter(cluster.loop.made)
                request = cluster.submit("n1", operations)
                turns = 0
                while not request.done:
                    await cluster.turns(1)
                    turns += 1
                made = Counter(cluster.loop.made)
                made.subtract(before)
                assert made["task"] == made["future"] == 0, made
                assert made["timer"] == 0, made
                assert made["handle"] - turns < 200, made

    run(scenario(), CountingLoop)


def test_finished_batch_leaves_no_state_behind() -> None:
    """After its last reply, the held bytes and the pending requests are zero again."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            for name in cluster.names:
                operations = [(SET, b"key-%d" % number, bytes(100)) for number in range(2000)]
                await cluster.answer(cluster.submit(name, operations))
                await cluster.answer(cluster.submit(name, [(GET, key, b"") for _, key, _ in operations]))
            await cluster.wait_until(
                lambda: not any(len(cluster.node(name).batches) for name in cluster.names)
            )
            for name in cluster.names:
                pending_batches = cluster.node(name).batches
                assert pending_batches.bytes_held == 0
                assert not pending_batches.quorums.requests

    run(scenario(), CountingLoop)
