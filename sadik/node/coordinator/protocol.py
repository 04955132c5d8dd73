"""The hook for buckets that replace quorum replication by a protocol of their own."""

from __future__ import annotations

from collections.abc import Sequence

from sadik.errors import InvalidRequest
from sadik.ids import NodeId
from sadik.members.view import View
from sadik.node.coordinator.flight import Flight
from sadik.node.data.batch_store import BatchSpan
from sadik.storage.engine import Entry

_MISSING = "this node runs without strongly consistent buckets"


class BucketProtocol:
    """Replicates the buckets with ``is_exact``. This base class stands for a node without such buckets.

    The core gives them no hints, read repair or anti-entropy, and does not copy their partitions.
    """

    def route(self, flight: Flight, span: BatchSpan, source: int, view: View) -> None:
        """Route one bucket's operations. Those sent to the node number ``len(view.nodes)`` go to ``run``."""
        raise InvalidRequest(_MISSING)

    def run(self, flight: Flight, index: bytes, view: View) -> None:
        """Run some operations here, and pass their results to ``Batches.take_local_answers``."""
        raise InvalidRequest(_MISSING)

    def leader(self, bucket: bytes, key: bytes) -> NodeId | None:
        """Return the node that serves a key, or None for this node."""
        raise InvalidRequest(_MISSING)

    def collect(self, entries: Sequence[Entry], now_ms: int) -> int:
        """Collect the garbage among some records, and return the number of expired keys."""
        return 0

    def rebalancing_blocker(self) -> str:
        """Return the reason why a layout change cannot complete yet, or ``""``."""
        return ""

    async def resign(self, timeout_ms: int, election_ms: int) -> None:
        """Hand this node's partitions to other nodes before a graceful shutdown."""

    async def close(self) -> None:
        """Cancel all tasks, and wait for them."""
