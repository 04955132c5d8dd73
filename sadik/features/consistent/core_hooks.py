"""Connects strongly consistent buckets to the core, by implementing its ``BucketProtocol`` hook.

The core calls it instead of its quorum logic to route and run batches, collect garbage, check whether
rebalancing may advance, and shut down.
"""

from __future__ import annotations

from collections.abc import Sequence

from sadik.env.awaiting import until
from sadik.features.consistent.batches import StrongBatches, leave_to_handlers
from sadik.features.consistent.leader_requests import LeaderRequests
from sadik.features.consistent.service import StrongService
from sadik.ids import NodeId
from sadik.kernels import quorum
from sadik.members.view import View
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.protocol import BucketProtocol
from sadik.node.data.batch_store import BatchSpan
from sadik.storage.engine import Entry


class LeaderProtocol(BucketProtocol):
    """Sends each operation to the leader of its partition."""

    def __init__(self, strong: StrongService, records: LeaderRequests, batches: StrongBatches) -> None:
        self._strong, self._records, self._batches = strong, records, batches

    def route(self, pending: PendingBatch, span: BatchSpan, source: int, view: View) -> None:
        """Assign the operations of one bucket in a batch to their leaders.

        Each goes to exactly one node, and one reply completes it, because the leader collects the majority.
        """
        if source == quorum.CLIENT and not pending.is_sub_batch:
            leave_to_handlers(pending, span)
        table = self._batches.table(span.bucket.name, view, is_forwarded=source == quorum.PEER)
        if not span.first:
            # The tally records the batch's source on the first call, so make that call with an empty range.
            pending.tally.route(0, 0, table, 1, 1, 0, 0, source, False)
        # The numbers are R, W, PR and PW. The source is always ``CLIENT``, because the kernel would refuse to
        # forward a peer's operations. The table for those has no guessed routes, which prevents loops.
        pending.tally.route(span.first, span.stop, table, 1, 1, 0, 0, quorum.CLIENT, False)
        pending.is_cross_site |= len(view.site_names) > 1

    def run(self, pending: PendingBatch, index: bytes, view: View) -> None:
        """Run the operations that routing has assigned to this node."""
        self._batches.run(pending, index, view)

    def leader(self, bucket: bytes, key: bytes) -> NodeId | None:
        """Return the node to forward a key's requests to; None for this node."""
        return self._records.leader_of(bucket, key)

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
        await until(lambda: self._strong.has_other_leaders, election_ms)

    async def close(self) -> None:
        await self._strong.close()
