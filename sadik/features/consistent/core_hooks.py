"""Connects strongly consistent buckets to the core, by implementing its ``BucketProtocol`` hook.

The core calls it instead of its quorum logic to route and run batches, collect garbage, check whether
rebalancing may advance, and shut down.
"""

from __future__ import annotations

from collections.abc import Sequence

from sadik.env.awaiting import until
from sadik.features.consistent.batches import StrongBatches
from sadik.features.consistent.leader_requests import LeaderRequests
from sadik.features.consistent.service import StrongService
from sadik.ids import NodeId
from sadik.members.view import View
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.protocol import BucketProtocol
from sadik.node.data.batch_store import BatchSpan
from sadik.storage.engine import Entry


class LeaderProtocol(BucketProtocol):
    """Sends each operation to the leader of its partition."""

    def __init__(
        self, strong: StrongService, leader_requests: LeaderRequests, fast_path: StrongBatches
    ) -> None:
        self._strong = strong
        self._leader_requests = leader_requests
        self._fast_path = fast_path

    def route(self, pending: PendingBatch, span: BatchSpan, source: int, view: View) -> None:
        """Assign the operations of one bucket in a batch to their leaders."""
        self._fast_path.route(pending, span, source, view)

    def run(self, pending: PendingBatch, index: bytes, view: View) -> None:
        """Run the operations that ``route`` has assigned to this node, listed in ``index`` (packed int32)."""
        self._fast_path.run(pending, index, view)

    def leader(self, bucket: bytes, key: bytes) -> NodeId | None:
        """Return the node to forward a key's requests to; None for this node."""
        return self._leader_requests.leader_of(bucket, key)

    def collect(self, entries: Sequence[Entry], now_ms: int) -> int:
        """Collect garbage among some records, and return the number of expired keys."""
        return self._strong.collect(entries, now_ms)

    def rebalancing_blocker(self) -> str:
        return self._strong.rebalancing_blocker()

    async def resign(self, timeout_ms: int, election_ms: int) -> None:
        """Hand all partitions over to other leaders before a shutdown, within the two timeouts."""
        self._strong.resign()
        await until(lambda: not self._strong.has_terms, timeout_ms)
        # Stay until the elections end: they keep the other nodes busy, so quorums need this node most now.
        await until(lambda: self._strong.has_handed_over, election_ms)

    async def close(self) -> None:
        await self._strong.close()
