"""A batch on its way through this node, and its requests to other nodes.

This module is compiled (``flight.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import quorum
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.routing import Routes
from sadik.node.data.batch_store import BatchSpan
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.selection import Share
from sadik.storage.engine import STORED, ReadBatch

Done = Callable[[columns.Batch, Sequence[int]], None]
"""A callback that gets a batch, and the numbers of its runs that are decided.

It may be called several times, and names each run once. ``Batch.errors`` has the errors of operations with
status FAILED.
"""


class DeferredReads(NamedTuple):
    """Reads that far replicas get only if near ones have not answered by ``due_ns``.

    Attributes:
        nodes: The nodes by the numbers that the shares use.
    """

    due_ns: int
    nodes: Sequence[NodeId]
    shares: list[Share]


class Flight:
    """The state of one batch at its coordinator, from routing to the last reply.

    Attributes:
        stops: The end of each run. A run is the operations that one client, or one node, has sent.
        started_ns: Monotonic time.
        is_counted: The metrics have counted the batch as decided.
        options: Those of the request; None leaves all to the buckets.
        stored: The sets that this node had before the batch; None if only writes needed them.
        applied_at: The timestamp at which the local replica did its part; 0 if it has no part.
        is_fallback: This node is none of the primaries, so it writes hints.
        is_far: Some quorum needs a replica in another site.
        is_part: The answers go into another batch, which repeats misrouted operations.
        is_internal: No client gets the values of the reads, so these need no merge.
        open: The number of requests to other nodes, and to the local disk, that have not ended.
        size: An estimate of the bytes that the batch holds.
        deferred: Reads that far replicas have not been sent yet.
        fetched: By direct read, the first set that a replica has sent; None without such reads.
        merged: By read, the merge of all answers with the set that the read saw, if replicas know more.
        shown: By read that has a late answer, the set that its client saw; None once it counts as stale.
        theirs: By node and operation, the node's set if it differs; None if the node cannot read it.
        answered: (node, operations) of the primaries that have answered reads, the fastest first.
        reasons: Why nodes did not do their part, for the client.
        are_updates: All operations belong to updates, whatever their kinds.
        routes: The routes by which this node coordinates updates of the batch; None if there are none.
        held_runs: Decided runs whose answers wait, because this node was demoted; None if none must wait.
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
        self.is_counted = False
        self.deadline_ns = deadline_ns
        self.options = options
        self.tally = quorum.Tally(batch, stops)
        self.stored: ReadBatch | None = None
        self.applied_at = 0
        self.is_fallback = self.is_far = self.is_part = self.is_internal = self.are_updates = False
        self.open = self.size = 0
        self.deferred: DeferredReads | None = None
        self.fetched: dict[int, bytes] | None = None
        self.merged: dict[int, bytes] = {}
        self.shown: dict[int, bytes | None] | None = None
        self.theirs: dict[NodeId, dict[int, bytes | None]] = {}
        self.answered: list[tuple[NodeId, bytes]] = []
        self.reasons: list[tuple[str, str]] = []
        self.routes: Routes | None = None
        self.held_runs: list[int] | None = None

    def bucket(self, index: int) -> Bucket:
        """The bucket of operation ``index``."""
        spans: list[BatchSpan] = self.batch.spans
        return next(span.bucket for span in spans if index < span.stop)

    def before(self, index: int) -> bytes:
        """The set that this node had before the batch at the address of an operation.

        Replicas compare their sets with this one. It is ``b""`` if it cannot be read.
        """
        if self.fetched and index in self.fetched:
            return self.fetched[index]
        stored = self.stored
        if stored is None or index >= stored.taken or stored.status[index] != STORED:
            return b""
        places = memoryview(stored.offsets).cast("q")
        return bytes(stored.data[places[index] : places[index + 1]])

    def after(self, index: int) -> bytes:
        """The set that this node has after an operation."""
        links = memoryview(self.batch.previous).cast("i")
        at = index
        while at >= 0:
            if made := self.batch.set(at):
                return made
            at = links[at]
        return self.before(index)

    def operations(self, run: int) -> range:
        """The indices of the operations in one run, which one client or node has sent."""
        return range(self.stops[run - 1] if run else 0, self.stops[run])


class ReplicaRequest:
    """A share of a batch that has been sent, and has no answer yet.

    Attributes:
        what: The kind of share (``quorum``).
        node: The node that answers. For the local disk it is this node.
        owner: The primary in whose place the node is asked; None if the node is a primary.
        sets: The replica sets in which the answer counts.
        index: The operations, int32 each.
        sent_ns: Monotonic time.
        relay: The node that passes the share on; None if the share went straight to its node.
    """

    def __init__(
        self,
        flight: Flight,
        what: int,
        node: NodeId,
        owner: NodeId | None,
        sets: int,
        index: bytes,
        sent_ns: int,
        relay: NodeId | None = None,
    ) -> None:
        self.flight = flight
        self.what = what
        self.node = node
        self.owner = owner
        self.sets = sets
        self.index = index
        self.sent_ns = sent_ns
        self.relay = relay
