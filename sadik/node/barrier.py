"""A drain barrier: it establishes that no earlier request, message or hinted value is still in flight.

An old value that arrives after its tombstone was purged would bring deleted data back. So tombstone purging,
eviction, the removal of ranges of elements, and bucket pauses each need some of these guarantees:

- ``requests_ended`` waits until the requests that exist now have finished.
- ``probe`` sends a ``Probe`` to other nodes on every *lane* (one of the FIFO channels between two nodes), so
  the replies prove that all earlier messages have arrived. The probe fails while either side holds hints that
  contain values, because their delivery is still to come.
- ``drain`` waits for the work that may send version sets, and then probes.

The barrier blocks nothing: work that begins after the call is not covered.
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
from sadik.node.repair.hints.store import HintStore

Work = Callable[[], Collection[object]]
"""A callback that returns the items of one kind of work that are currently in flight."""
ALL_ABSENT: Final = "*"
"""The value of ``Probe.without`` that stands for every disconnected node."""


class Probe(Packed, frozen=True, tag=2):
    """A barrier message, ordered after all earlier ones on its lane. A node with hinted values rejects it.

    Attributes:
        without: The hints for the node with this name are ignored, or with ``ALL_ABSENT`` those for all
            disconnected nodes. If it is empty, all hints count.
    """

    without: str = ""


class _ProbeRequest(Packed, frozen=True):
    """The envelope of an EVICT message (``features/caches``), whose field ``order`` is a probe."""

    order: Probe


class Barrier:
    """Waits for the work that this node has started so far.

    Args:
        batches: Returns the batches that this node coordinates. Reads count, because they may cause read
            repair.
    """

    def __init__(self, peers: Peers, hints: HintStore, batches: Work) -> None:
        self._peers, self._hints = peers, hints
        # One token for each open ``in_flight`` block.
        self._open_blocks: set[object] = set()
        self._senders = batches, lambda: self._open_blocks
        self._tracked: list[Work] = []
        self._draining = asyncio.Lock()
        # Drains are numbered. A caller can reuse the last successful one if that began after its own call,
        # and covered the same nodes and hints.
        self._drains_begun = self._last_successful_drain = 0
        self._drained_nodes: frozenset[NodeId] = frozenset()
        self._drained_without = ""

    def track(self, work: Work) -> None:
        """Make ``requests_ended`` also wait for this client work, which sends no version sets by itself."""
        self._tracked.append(work)

    @contextmanager
    def in_flight(self) -> Iterator[None]:
        """Make barriers wait for work that sends version sets without a batch, such as a restore."""
        self._open_blocks.add(token := object())
        try:
            yield
        finally:
            self._open_blocks.remove(token)

    async def requests_ended(self, timeout_ms: int) -> bool:
        """Wait until all requests and ``in_flight`` blocks that exist now have ended; False on a timeout."""
        return await _ended([*self._senders, *self._tracked], timeout_ms)

    async def drain(self, others: Collection[NodeId], timeout_ms: int, without: str = "") -> None:
        """Return once every value that this node has read so far has reached the node that it is meant for.

        Concurrent callers share one wait. Raises like ``probe``, and also if the requests do not end in time.

        Args:
            without: As in ``Probe``.
        """
        begun = self._drains_begun
        async with self._draining:
            # A drain that ignored no hints ("") is stricter than any other, and so covers it.
            is_covered = self._drained_nodes.issuperset(others) and self._drained_without in ("", without)
            if self._last_successful_drain > begun and is_covered:
                return
            self._drains_begun += 1
            if not await _ended(self._senders, timeout_ms + self._peers.limits.request_extra_ms):
                raise Unavailable(f"node {self._peers.node} timed out waiting for in-flight requests")
            await self.probe(others, timeout_ms, without)
            self._last_successful_drain = self._drains_begun
            self._drained_nodes, self._drained_without = frozenset(others), without

    async def probe(self, others: Collection[NodeId], timeout_ms: int, without: str = "") -> None:
        """Return once all of this node's earlier messages to ``others`` have arrived.

        Raises:
            SadikError: A node does not answer, or holds a hinted value for a node other than ``without``.
        """
        self.check_hints(without)
        # A probe is encoded as a step of eviction, because older versions know it only in that form.
        call, probe = self._peers.call, encode(_ProbeRequest(Probe(without)))
        await wait_all(
            call(node, Kind.EVICT, probe, timeout_ms=timeout_ms, lane=lane)
            for lane in LANES
            for node in others
        )

    def serve_probes(self) -> None:
        """Serve probes, unless the caches feature already serves EVICT messages."""
        if not self._peers.serves(Kind.EVICT):
            self._peers.serve(Kind.EVICT, self._answer)

    def _answer(self, sender: NodeId, payload: bytes) -> bytes:
        """Answer a probe with an empty reply, or with an error if this node holds hinted values."""
        self.check_hints(decoded(payload, _ProbeRequest).order.without)
        return b""

    def check_hints(self, without: str = "") -> None:
        """Raise ``Unavailable`` if this node has hinted version sets to deliver, except to ``without``.

        Key-only hints are harmless, because they read their record only when they are delivered. But this
        check is coarse: once any hint has a value, all nodes with hints count.
        """
        if self._hints.has_sets and not all(self._is_ignored(node, without) for node in self._hints.waiting):
            raise Unavailable(f"node {self._peers.node} still has hints to deliver")

    def _is_ignored(self, target: NodeId, without: str) -> bool:
        """Return True if ``without`` excuses the hints for a node, or for a process of that node."""
        if without == ALL_ABSENT:
            return not self._peers.is_up(target)
        return node_of(target) == without


async def _ended(sources: Sequence[Work], timeout_ms: int) -> bool:
    """Wait until all items that are in flight now have finished; False on a timeout."""
    earlier = [(outstanding, work) for work in sources if (outstanding := {*work()})]
    return await until(lambda: all(pieces.isdisjoint(work()) for pieces, work in earlier), timeout_ms)
