"""The requests at the end of a run, which a healed cluster must all answer."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import product
from typing import Final

from sadik.sim.clients.changes import KEYS, PREFIX
from sadik.sim.clients.client import SimClient
from sadik.sim.clients.queues import QUEUES
from sadik.sim.history import History, Phase
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.profiles.run_plan import Plan, Step
from sadik.sim.records.findings import Findings
from sadik.sim.runtime.outside import true_ms

_ATTEMPTS: Final = 8
"""The attempts for each request after healing.

An old packet may still be in flight, and repairing an unreadable record takes two anti-entropy rounds.
"""
_PAUSE_S: Final = 0.1
"""The pause after the first attempt; later ones are longer. A broken link is back in half a second."""


class FinalRequests:
    """Sends the final requests of a run.

    Failures become findings, or stay in the history for the checkers.
    """

    def __init__(
        self,
        plan: Plan,
        cluster: SimCluster,
        history: History,
        findings: Findings,
        new_client: Callable[[int], SimClient],
    ) -> None:
        self._plan = plan
        self._cluster = cluster
        self._history = history
        self._findings = findings
        self._new_client = new_client
        self._names = list(cluster.nodes)

    async def use_core(self, since_ms: float) -> None:
        """Read and write every key through the surviving nodes."""
        keys = self._used_keys()
        if not keys:
            return
        nodes = tuple(node.name for node in self._cluster.up())
        self._history.add(phase := Phase("core", since_ms, nodes=nodes))
        numbers = self._serving_numbers()

        async def use(client: SimClient) -> None:
            for number, key in enumerate(keys):
                await _retry(_rotated(numbers, number), partial(self._update, client, int(key[1:])))

        await self._run_client(1, "the healed core has served its requests", use)
        phase.end_ms = true_ms(self._cluster.loop)

    async def use_every_node(self) -> None:
        """Read and write one key through each serving node."""
        if not self._history.operations:
            return

        async def use(client: SimClient) -> None:
            for number in self._serving_numbers():
                if not await _retry([number], partial(self._update, client, 1000 + number)):
                    reason = self._history.operations[-1].reason
                    text = f"{self._names[number]} serves no requests after all faults were healed: {reason}"
                    self._findings.add("C2", text)

        await self._run_client(2, "every node has served a request", use)

    async def read_everything(self) -> None:
        """Read every key from all of its live primaries. The nodes take turns.

        Fallbacks must not count: after a late heartbeat, two empty fallbacks could make up R.
        """
        self._history.add(Phase("final", true_ms(self._cluster.loop)))
        nodes = self._serving_numbers()
        layout = self._cluster.up()[0].node.members.state.layout
        primaries = self._plan.shape.replicas - sum(name in layout.names for name in self._cluster.lost)
        keys = self._used_keys()

        async def once(client: SimClient, key: bytes, node: int) -> bool:
            return (await client.read(node, key, primaries=primaries)).outcome == "done"

        async def read(client: SimClient) -> None:
            for number, key in enumerate(keys):
                if not await _retry(_rotated(nodes, number), partial(once, client, key)):
                    self._findings.add("C2", f"{key!r} could not be read after all faults were healed")

        await self._run_client(0, "all keys are read", read)

    async def look_at_types(self) -> None:
        """Read all counters and collections through every node."""
        if not self._history.changes:
            return

        async def once(client: SimClient, key: int, node: int) -> bool:
            return (await client.change(node, "look", key)).outcome == "done"

        async def look(client: SimClient) -> None:
            for key, number in product(range(KEYS), self._serving_numbers()):
                if not await _retry([number], partial(once, client, key)):
                    reason = self._history.changes[-1].reason
                    text = f"{self._names[number]} cannot read t{key} after all faults were healed: {reason}"
                    self._findings.add("C2", text)

        await self._run_client(4, "all counters and collections are read", look)

    async def browse_queues(self) -> None:
        """Read all queues through every node."""
        if not self._history.queued:
            return

        async def once(client: SimClient, key: int, node: int) -> bool:
            return (await client.use_queue(node, "browse", key)).outcome == "done"

        async def browse(client: SimClient) -> None:
            for key, number in product(range(QUEUES), self._serving_numbers()):
                if not await _retry([number], partial(once, client, key)):
                    last = self._history.queued[-1]
                    self._findings.add(
                        "C2", f"{last.node} cannot read a queue after all faults were healed: {last.reason}"
                    )

        await self._run_client(4, "all queues are read", browse)

    async def list_everything(self) -> None:
        """Check that SCAN lists exactly the keys that MGET finds.

        A key that expires meanwhile may be listed or not. Each node uses its own clock, so the client waits
        out the clock skew between MGET and SCAN.
        """
        keys = self._used_keys()
        nodes = self._serving_numbers()
        node = nodes[self._plan.seed % len(nodes)]
        apart_s = 2 * self._plan.skew_ms / 1000

        async def compare(client: SimClient) -> None:
            before = await client.find(node, keys)
            await asyncio.sleep(apart_s)
            listed = await client.scan(node)
            await asyncio.sleep(apart_s)
            after = await client.find(node, keys)
            if before is None or listed is None or after is None:
                return
            for key in sorted((before & after) - listed):
                self._findings.add("C2", f"SCAN at {self._names[node]} omits {key!r}, which exists")
            for key in sorted(key for key in listed - (before | after) if not key.startswith(PREFIX)):
                self._findings.add("C2", f"SCAN at {self._names[node]} lists {key!r}, which does not exist")

        await self._run_client(3, "all keys are listed", compare)

    def _used_keys(self) -> list[bytes]:
        return sorted({operation.key for operation in self._history.operations})

    def _serving_numbers(self) -> list[int]:
        """Numbers of the nodes that serve."""
        return [self._names.index(node.name) for node in self._cluster.up()]

    async def _update(self, client: SimClient, key: int, node: int) -> bool:
        """Read a key, and write it. Returns whether both succeeded."""
        operations = self._history.operations
        asked = len(operations)
        await client.take(Step(client.number, 0, "rmw", (key,), node))
        return all(operation.outcome == "done" for operation in operations[asked:])

    async def _run_client(self, number: int, what: str, ask: Callable[[SimClient], Awaitable[None]]) -> None:
        client = self._new_client(self._plan.clients + number)

        async def work() -> None:
            await ask(client)

        task = self._cluster.loop.spawn(client.process, work(), what)
        await self._cluster.wait_for([task], what, 60)
        task.result()


def _rotated(nodes: list[int], number: int) -> list[int]:
    """The list of nodes, rotated by ``number``."""
    first = number % len(nodes)
    return nodes[first:] + nodes[:first]


async def _retry(nodes: list[int], ask: Callable[[int], Awaitable[bool]]) -> bool:
    """Try the nodes in turn, up to ``_ATTEMPTS`` times. Returns whether a request succeeded."""
    for attempt in range(_ATTEMPTS):
        if await ask(nodes[attempt % len(nodes)]):
            return True
        await asyncio.sleep(_PAUSE_S * (1 + attempt))
    return False
