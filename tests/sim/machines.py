"""Small clusters on simulated machines that have been formed before, and clients of theirs."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from sadik.sim.clients.client import OperationJournal, SimClient
from sadik.sim.history import History
from sadik.sim.nodes.cluster import FORMED_S, SimCluster, formed_disks, without_logs
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.loop import VirtualLoop, run
from sadik.sim.runtime.outside import true_ms
from sadik.sim.shape import Shape

T = TypeVar("T")


def play(shape: Shape, story: Callable[[SimCluster], Awaitable[T]], **options: Any) -> T:
    """Tell a story of a cluster whose nodes all serve."""
    disks = formed_disks(shape)
    loop = VirtualLoop(random.Random("machines"))
    loop.now_s += FORMED_S

    async def whole() -> T:
        cluster = SimCluster(shape, loop, EventLog(loop.time), "machines", disks=disks, **options)
        cluster.start()
        await cluster.wait_until(cluster.is_ready, "all nodes serve", 60)
        return await story(cluster)

    with without_logs():
        return run(whole(), lambda: loop)


def client(cluster: SimCluster, kind: type[SimClient] = SimClient, **named: Any) -> SimClient:
    """A client that may ask every node; ``ask`` lets it work."""
    loop = cluster.loop
    journal = OperationJournal(History(), cluster.trace, lambda: true_ms(loop))
    addresses = [(node.name, node.address) for node in cluster.nodes.values()]
    return kind(0, loop, journal, addresses, timeout_s=1.0, **named)


async def ask(cluster: SimCluster, one: SimClient, work: Awaitable[T]) -> T:
    """What a client's work gives, done on the client's machine."""

    async def within() -> T:
        return await work

    task = cluster.loop.spawn(one.process, within(), "client")
    await cluster.wait_for([task], "the client is answered", 60)
    return task.result()
