"""Small pre-formed clusters on simulated machines, and their clients."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Any

from sadik.sim.clients.client import OperationJournal, SimClient
from sadik.sim.history import History
from sadik.sim.nodes.cluster import FORMED_S, SimCluster, formed_disks, without_logs
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.loop import VirtualLoop, run
from sadik.sim.runtime.outside import true_ms
from sadik.sim.shape import Shape


def play[T](shape: Shape, scenario: Callable[[SimCluster], Awaitable[T]], **options: Any) -> T:
    """Run a scenario on a cluster once all its nodes are serving."""
    disks = formed_disks(shape)
    loop = VirtualLoop(random.Random("machines"))
    loop.now_s += FORMED_S

    async def main() -> T:
        cluster = SimCluster(shape, loop, EventLog(loop.time), "machines", disks=disks, **options)
        cluster.start()
        await cluster.wait_until(cluster.is_ready, "all nodes serve", 60)
        return await scenario(cluster)

    with without_logs():
        return run(main(), lambda: loop)


def client(cluster: SimCluster, kind: type[SimClient] = SimClient, **named: Any) -> SimClient:
    """A client that can reach every node. Run its requests with ``ask``."""
    loop = cluster.loop
    journal = OperationJournal(History(), cluster.trace, lambda: true_ms(loop))
    addresses = [(node.name, node.address) for node in cluster.nodes.values()]
    return kind(0, loop, journal, addresses, timeout_s=1.0, **named)


async def ask[T](cluster: SimCluster, sim_client: SimClient, work: Awaitable[T]) -> T:
    """Run ``work`` in the client's simulated process, and return its result."""

    async def within() -> T:
        return await work

    task = cluster.loop.spawn(sim_client.process, within(), "client")
    await cluster.wait_for([task], "the client is answered", 60)
    return task.result()
