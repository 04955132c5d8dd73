"""The proof that nothing older is under way: no request, no message, and no hint with a value.

Forgetting, eviction, the floor of a range removal and the pause of a bucket all need a part of it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from sadik.comms.messages import LANES, Kind, Packed, decoded, encode
from sadik.comms.peers import Peers
from sadik.env.awaiting import until
from sadik.errors import Unavailable
from sadik.ids import NodeId, node_of
from sadik.node.background import wait_all
from sadik.node.repair.hints import HintStore

Work = Callable[[], Collection[object]]
"""Gives the pieces of one kind of work that are under way."""
ALL_ABSENT: Final = "*"
"""As ``Probe.without``, stands for every node without a link."""


class Probe(Packed, frozen=True, tag=2):
    """A barrier behind all earlier messages of its lane. A node with hinted values refuses it.

    Attributes:
        without: The hints for this node do not count.
    """

    without: str = ""


class _ProbeRequest(Packed, frozen=True):
    order: Probe


class Barrier:
    """Waits for the work that this node has begun so far.

    Args:
        batches: The batches that this node coordinates. A read among them may still repair other replicas.
    """

    def __init__(self, peers: Peers, hints: HintStore, batches: Work) -> None:
        self._peers, self._hints = peers, hints
        self._held: set[object] = set()
        self._senders = batches, lambda: self._held
        self._commands: list[Work] = []
        self._draining = asyncio.Lock()
        self._drains_begun = self._drain_done = 0
        self._drained: Collection[NodeId] = ()
        self._drained_without = ""

    def track(self, work: Work) -> None:
        """Make ``requests_ended`` wait for further client work, which sends no version set by itself."""
        self._commands.append(work)

    @contextmanager
    def under_way(self) -> Iterator[None]:
        """Make barriers wait for work that sends version sets without a batch, such as a restore."""
        self._held.add(token := object())
        try:
            yield
        finally:
            self._held.remove(token)

    async def requests_ended(self, timeout_ms: int) -> bool:
        """Wait for the end of all requests and guards that exist now; False if the time is over first."""
        return await _ended([*self._senders, *self._commands], timeout_ms)

    async def drain(self, others: Collection[NodeId], timeout_ms: int, without: str = "") -> None:
        """Return once each value that this node has read so far is at the node that it is meant for.

        Concurrent callers share one wait. Raises as ``probe``, also if the requests do not end.
        """
        begun = self._drains_begun
        async with self._draining:
            is_covered = {*others} <= {*self._drained} and self._drained_without in ("", without)
            if self._drain_done > begun and is_covered:
                return
            self._drains_begun += 1
            if not await _ended(self._senders, timeout_ms + self._peers.limits.request_extra_ms):
                raise Unavailable(f"the requests of node {self._peers.node} do not end")
            await self.probe(others, timeout_ms, without)
            self._drain_done, self._drained, self._drained_without = self._drains_begun, others, without

    async def probe(self, others: Collection[NodeId], timeout_ms: int, without: str = "") -> None:
        """Return once this node's messages have arrived. A link keeps their order, so a reply shows that.

        Raises:
            SadikError: A node does not answer, or has a hint with a value for another node than ``without``.
        """
        self.check_hints(without)
        # A probe has the form of a step of eviction, because earlier versions know it as that.
        call, probe = self._peers.call, encode(_ProbeRequest(Probe(without)))
        await wait_all(
            call(node, Kind.EVICT, probe, timeout_ms=timeout_ms, lane=lane)
            for lane in LANES
            for node in others
        )

    def serve_probes(self) -> None:
        """Answer probes, unless the caches already answer this kind of message."""
        if not self._peers.serves(Kind.EVICT):
            self._peers.serve(Kind.EVICT, self._answer)

    def _answer(self, sender: NodeId, payload: bytes) -> bytes:
        self.check_hints(decoded(payload, _ProbeRequest).order.without)
        return b""

    def check_hints(self, without: str = "") -> None:
        """Answer a probe. Other hints only name a record, and read it when they leave."""
        if self._hints.has_sets and any(
            self._peers.is_up(owner) if without == ALL_ABSENT else node_of(owner) != without
            for owner in self._hints.waiting
        ):
            raise Unavailable(f"node {self._peers.node} has hints to deliver")


async def _ended(kinds: Sequence[Work], timeout_ms: int) -> bool:
    earlier = [(pieces, work) for work in kinds if (pieces := {*work()})]
    return await until(lambda: all(pieces.isdisjoint(work()) for pieces, work in earlier), timeout_ms)
