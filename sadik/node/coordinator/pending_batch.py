"""The coordinator's state for one batch in flight, and for each of its requests to other nodes.

``batches.py`` creates a ``PendingBatch``, and ``quorum_tracker.py`` updates it as replies arrive. A *run* is
the consecutive operations that one client or one forwarding node has sent, and a *share* is the part of a
batch that goes to one node. An operation is *decided* once it has its quorum, or cannot reach it any more. In
a *direct read*, this node coordinates a key of which it has no replica (``reads/direct_reads.py``).

This module is compiled (``pending_batch.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import quorum
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.routing import Routes
from sadik.node.data.batch_store import BatchSpan
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.selection import Share
from sadik.storage.engine import STORED, ReadBatch

NEVER_NS: Final = (1 << 63) - 1
"""A monotonic time that is never reached."""

Done = Callable[[columns.Batch, Sequence[int]], None]
"""A callback that receives a batch, and the numbers of its newly decided runs.

It may be called several times, and receives each run exactly once. ``Batch.errors`` holds the errors of the
operations with the status FAILED.
"""


class DeferredReads(NamedTuple):
    """Hedged reads, which go to remote replicas and fallbacks only if near ones are too slow or too few.

    Attributes:
        due_ns: The monotonic time at which they are sent if some operation is still undecided.
        nodes: Maps the node numbers in ``shares`` to nodes.
    """

    due_ns: int
    nodes: Sequence[NodeId]
    shares: list[Share]


@dataclass(slots=True)
class QuorumResult:
    """The version set that the client of a read saw, and whether a later reply has proven it stale."""

    version_set: bytes
    is_stale: bool = False


class PendingBatch:
    """The state of one batch at its coordinator, from routing to the last reply.

    The creator of a batch sets four flags before routing it, and they never change. Only these combinations
    occur. A *sub-batch* runs some operations of another batch, its *parent*.

    | the batch | created in | flags |
    |---|---|---|
    | comes from clients, or is forwarded | ``submit``, ``forwards.py`` | none |
    | retries misrouted operations | ``_retry_misrouted`` | ``is_sub_batch`` |
    | runs updates after their quorum read | ``_run_updates`` | ``is_sub_batch``, ``are_updates`` |
    | has keys without a live primary | ``_run_as_fallback`` | ``is_sub_batch``, ``is_fallback`` |
    | is a quorum read | ``Updates.read_from_replicas`` | ``is_internal``, maybe ``are_updates`` |
    | commits a transaction | ``Updates.commit`` | maybe ``is_fallback``, maybe ``are_updates`` |
    | writes back what a transaction has read | ``transactions/write_back.py`` | none |
    | recreates deleted collections | ``reads/differences.py`` | ``is_internal`` |

    ``outstanding`` counts what the batch waits for. At 0 it is *released*: it leaves
    ``QuorumTracker.in_flight``, and read repair starts. Its columns stay valid, because they are ordinary
    objects. Whoever adds 1 must subtract it exactly once, and then call ``QuorumTracker.decide``:

    | the batch waits for | added in | subtracted in |
    |---|---|---|
    | a replica, or the local fsync | ``_send_shares``, ``relays.py`` | ``settle`` |
    | another coordinator | ``_send_shares`` | ``take_answers``, ``fail_forward`` |
    | a sub-batch, or a strong bucket's leader | ``_sub_batch``, ``BucketProtocol.run`` | ``take_answers`` |
    | the retry of misrouted operations | ``_take_failures`` | ``_retry_misrouted`` |
    | the recreation of collections | ``_recreate_collections`` | there |

    Code that sends several shares holds one extra count meanwhile, so that the batch is not released early.

    Attributes:
        stops: The exclusive end index of each run.
        tally: The kernel that routes the operations and counts their replies.
        started_ns, deadline_ns: Monotonic times.
        options: The quorums and timeout of the request. None uses the buckets' properties.
        is_sub_batch: The results are copied into the parent. A sub-batch retries no misrouted operations.
        is_fallback: This node is not a primary of the keys, so it stores the writes as hints.
        is_internal: No client receives the results of the reads, so they are not recomputed after a merge.
        are_updates: All operations belong to updates, whatever their kinds, and are routed as such.
        is_cross_site: Some quorum needs a replica in another site. Routing sets this.
        has_recorded_metrics: The batch has been recorded in the latency and outcome metrics.
        size: The estimated memory of the batch, in bytes.
        stored: The local version sets before the batch, one per operation (``before``). None until they are
            read. If the batch only writes, it is reset to None after sending, because only reads need it.
        applied_at: The wall time, as a timestamp, at which the local replica ran the batch or its direct
            reads began. Read repair uses it to tell earlier writes from later ones. It is 0 otherwise: for
            the quorum read of an update, and at a fallback.
        deferred: Hedged reads that have not been sent yet.
        direct_reads: By index of a direct read, the first version set that a replica sent. None if the batch
            has no direct reads.
        merged: By index of a read, its local version set merged with all replies. It has an entry only if the
            local result must be recomputed.
        divergent: The reads of updates and empty deletes whose quorum has disagreed, or None.
        quorum_results: For the stale-read metric, by index of a read with a late reply. None before the
            first.
        remote_sets: By node and index of a read, that node's version set if it differs from the local one, or
            None if the node cannot read it. Read repair uses this.
        answered: (node, packed indices) of the primaries that have replied to reads, in order of arrival.
            Read repair sends only to these.
        reasons: (node, reason) for each node that failed, for the client's error message.
        routes: The routes under which this node coordinates the batch's updates. After a change of
            coordinators, ``takeover/conflicts.py`` waits for such batches, and then resets this. None if the
            batch has no updates.
        held_runs: Decided runs whose replies are withheld, because this node was demoted and must first check
            for conflicts. None if replies are sent at once.
    """

    def __init__(
        self,
        batch: columns.Batch,
        stops: list[int],
        done: Done,
        started_ns: int,
        deadline_ns: int,
        options: RequestOptions | None = None,
    ) -> None:
        self.batch = batch
        self.stops = stops
        self.done = done
        self.started_ns = started_ns
        self.deadline_ns = deadline_ns
        self.options = options
        self.tally = quorum.Tally(batch, stops)
        self.stored: ReadBatch | None = None
        self.applied_at = 0
        self.is_sub_batch = False
        self.is_fallback = False
        self.is_internal = False
        self.are_updates = False
        self.is_cross_site = False
        self.has_recorded_metrics = False
        self.outstanding = 0
        self.size = 0
        self.deferred: DeferredReads | None = None
        self.direct_reads: dict[int, bytes] | None = None
        self.merged: dict[int, bytes] = {}
        self.divergent: set[int] | None = None
        self.quorum_results: dict[int, QuorumResult] | None = None
        self.remote_sets: dict[NodeId, dict[int, bytes | None]] = {}
        self.answered: list[tuple[NodeId, bytes]] = []
        self.reasons: list[tuple[str, str]] = []
        self.routes: Routes | None = None
        self.held_runs: list[int] | None = None

    def bucket(self, index: int) -> Bucket:
        """The bucket of operation ``index``."""
        spans: list[BatchSpan] = self.batch.spans
        return next(span.bucket for span in spans if index < span.stop)

    def before(self, index: int) -> bytes:
        """Return the local version set at an operation's address, as it was before the batch.

        Replicas compare their version sets with this one. It is ``b""`` if it is absent or unreadable, and
        if ``stored`` is None.

        For a direct read, it is the first replica's version set.
        """
        if self.direct_reads and index in self.direct_reads:
            return self.direct_reads[index]
        stored = self.stored
        # The engine reads a limited number of bytes at once, so ``stored`` covers only ``taken`` operations.
        if stored is None or index >= stored.taken or stored.status[index] != STORED:
            return b""
        offsets = memoryview(stored.offsets).cast("q")
        return bytes(stored.data[offsets[index] : offsets[index + 1]])

    def after(self, index: int) -> bytes:
        """Return the local version set at an operation's address, just after that operation."""
        # ``Batch.previous`` links each operation to the preceding write of its address, or holds -1.
        previous_write = memoryview(self.batch.previous).cast("i")
        position = index
        while position >= 0:
            if written := self.batch.set(position):
                return written
            position = previous_write[position]
        return self.before(index)

    def operations(self, run: int) -> range:
        """Return the indices of the operations in a run."""
        return range(self.stops[run - 1] if run else 0, self.stops[run])


class ReplicaRequest:
    """An outstanding request: a share of a batch that has been sent, and has no reply yet.

    Attributes:
        kind: The kind of share, such as ``quorum.WRITE`` or ``quorum.READ``.
        node: The node that must reply. For an fsync of the local disk it is this node.
        owner: The primary that ``node`` replaces as a fallback; None if ``node`` is a primary.
        quorum_mask: A bit mask of the replica sets in whose quorums the reply counts (``quorum_rule.py``).
        index: The indices of the operations, as packed int32.
        sent_ns: The monotonic time from which the request's latency is measured.
        relay: The node that relays the share to ``node``; None if it was sent directly.
    """

    def __init__(
        self,
        pending: PendingBatch,
        kind: int,
        node: NodeId,
        owner: NodeId | None,
        quorum_mask: int,
        index: bytes,
        sent_ns: int,
        relay: NodeId | None = None,
    ) -> None:
        self.pending = pending
        self.kind = kind
        self.node = node
        self.owner = owner
        self.quorum_mask = quorum_mask
        self.index = index
        self.sent_ns = sent_ns
        self.relay = relay
