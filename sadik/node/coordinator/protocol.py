"""The hook through which strongly consistent buckets replace quorum replication by their own protocol.

``features/consistent/core_hooks.py`` implements it, so that the core does not import that feature.
"""

from __future__ import annotations

from collections.abc import Sequence

from sadik.errors import InvalidRequest
from sadik.ids import NodeId
from sadik.members.view import View
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.data.batch_store import BatchSpan
from sadik.storage.engine import Entry

_MISSING = "this node does not support strongly consistent buckets"


class BucketProtocol:
    """Replicates strongly consistent buckets. This base class serves a node that lacks the feature.

    The core gives such buckets no hinted handoff, read repair or anti-entropy, and does not copy their
    partitions during rebalancing.
    """

    def route(self, pending: PendingBatch, span: BatchSpan, source: int, view: View) -> None:
        """Route one bucket's operations with ``pending.tally.route``, which fills ``Batch.routing``.

        Those that it forwards to the pseudo-node ``len(view.nodes)`` come back to ``run``.

        Args:
            source: Where the batch comes from, such as ``quorum.CLIENT`` or ``quorum.PEER`` (``batches.py``).
        """
        raise InvalidRequest(_MISSING)

    def run(self, pending: PendingBatch, index: bytes, view: View) -> None:
        """Run some operations here, and pass their results to ``BatchCoordinator.take_local_answers``.

        Add 1 to ``pending.outstanding`` for each such call. ``QuorumTracker.take_answers`` subtracts it.

        Args:
            index: The indices of the operations, as packed int32.
        """
        raise InvalidRequest(_MISSING)

    def leader(self, bucket: bytes, key: bytes) -> NodeId | None:
        """Return the leader of a key's partition, or None if that is this node."""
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
