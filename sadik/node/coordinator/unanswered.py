"""Failure handling for requests without a reply: they cannot be sent, their link breaks, or they time out.

``QuorumTracker`` delegates these cases to this module. What happens depends on the request:

- A replica that is abandoned counts as a failure in the quorum, and gets hints for its writes.
- A forwarded read that is slow, or whose link breaks, is hedged: it gets the status AGAIN, so that the slow
  path repeats it from this node.
- A forwarded write fails with an unknown outcome. It is not resent, because it could be applied twice. Only
  one that never left this node may go to another coordinator.

A request carries some operations of one batch, whose indices are packed as int32 in ``index``. An operation
is *decided* once it has its quorum or has failed. The *slow path* is the command handlers, to which the
status AGAIN returns an operation.

Invariant: a request is removed from ``QuorumTracker.requests`` before it is counted, so a late reply is
ignored. Counting runs callbacks, which may add and remove requests, so the loops use ``_still_outstanding``.
Each request counts once in its batch's ``outstanding``, which ``QuorumTracker.settle`` or ``fail_forward``
takes back. The batch is released at 0 (``PendingBatch``).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import takewhile
from typing import TYPE_CHECKING

import numpy as np
import numpy.typing as npt

from sadik.comms.messages import REPLY, Kind
from sadik.comms.peers import Peers
from sadik.errors import Overloaded, Unavailable
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import quorum
from sadik.metrics.instruments import CounterChild
from sadik.node.coordinator import refusals
from sadik.node.coordinator.fallback import MissedWrites
from sadik.node.coordinator.pending_batch import PendingBatch, ReplicaRequest
from sadik.node.health import NOTHING_WAS_READ

if TYPE_CHECKING:
    from sadik.node.coordinator.quorum_tracker import QuorumTracker, Replies


class UnansweredRequests:
    """Abandons the requests that get no reply. ``hedged`` counts the hedged reads."""

    def __init__(
        self,
        quorums: QuorumTracker,
        peers: Peers,
        missed: MissedWrites,
        hedged: CounterChild,
    ) -> None:
        self._quorums = quorums
        self._requests = quorums.requests
        self._missed = missed
        self._hedged = hedged
        peers.on_batch(Kind.SPREAD | REPLY, self._on_relay_failed)

    def on_link_down(self, node: NodeId, reason: str) -> None:
        """Abandon the requests sent to, or relayed by, a disconnected node. They may have arrived."""
        for number, request in self._still_outstanding(self._requests):
            if node in (request.node, request.relay) and request.kind != quorum.DISK:
                if request.kind == quorum.FORWARD:
                    # This must come first, because abandoning the request fails whatever is still undecided.
                    self.hedge_forwarded_reads(request)
                # The hedge has run callbacks, too.
                if number in self._requests:
                    self._abandon(number, f"its link broke: {reason}")

    def _on_relay_failed(self, replies: Replies) -> None:
        """Abandon the requests that a relay could not forward (``relays.py``)."""
        for node, frame in replies:
            if frame.request in self._requests and self._requests[frame.request].relay == node:
                self._abandon(frame.request, f"the relay node {node} cannot reach it")

    def abandon_unsent(self, numbers: list[int]) -> None:
        """Abandon requests that could not be queued on their link."""
        for number, _ in self._still_outstanding(numbers):
            self._abandon(number, "its queue is full, or its link is down", sent=False)

    def abandon_overdue(self, now_ns: int) -> None:
        """Abandon the requests of the batches that have reached their deadline."""
        for number, request in self._still_outstanding(self._requests):
            if request.pending.deadline_ns <= now_ns:
                self._abandon(number, "it did not answer in time")

    def abandon_unneeded(self, nodes: Collection[NodeId], before_ns: int) -> None:
        """Abandon the old requests to unresponsive replicas, if all operations of their batches are decided.

        Otherwise these requests would pile up until the link closes, and then all become hints in one turn.
        """
        # ``requests`` is in the order of sending, so the old ones come first.
        old = takewhile(lambda number: self._requests[number].sent_ns < before_ns, self._requests)
        for number, request in self._still_outstanding(old):
            # ``Tally.waiting`` counts only the operations that this node coordinates, so a client may still
            # be waiting for a forwarded one.
            is_needless = request.kind != quorum.FORWARD and not request.pending.tally.waiting
            if is_needless and request.node in nodes:
                self._abandon(number, "it did not answer in time")

    def _still_outstanding(self, numbers: Iterable[int]) -> Iterator[tuple[int, ReplicaRequest]]:
        """Yield some requests with their numbers, except those that a callback has removed meanwhile."""
        for number in list(numbers):
            if (request := self._requests.get(number)) is not None:
                yield number, request

    def _abandon(self, number: int, reason: str, *, sent: bool = True) -> None:
        request = self._requests.pop(number)
        if request.kind == quorum.FORWARD:
            self.fail_forward(request, reason, sent=sent)
            return
        request.pending.reasons.append(("this node" if request.kind == quorum.DISK else request.node, reason))
        if request.kind in (quorum.WRITE, quorum.HINT):
            # If the node was a fallback, the hints are for the primary that it replaces (``owner``).
            self._missed.store_hints(request.pending, request.owner or request.node, request.index)
        # A zero for each operation means that the request counts for none of them.
        self._quorums.settle(request, bytes(len(request.index) // 4))

    # Operations that another node coordinates.

    def withhold_forward(self, pending: PendingBatch, index: bytes) -> None:
        """Leave an unresponsive coordinator's operations to the handlers, which can wait for a takeover."""
        for i in memoryview(index).cast("i"):
            pending.batch.status[i] = columns.AGAIN
        # The batch's remaining shares are not sent yet, so it must not be released.
        pending.outstanding += 1
        self._quorums.decide(pending, pending.tally.finish(index))
        pending.outstanding -= 1

    def hedge_slow_reads(self, now_ns: int, scheduled: Collection[int]) -> None:
        """Hedge the forwarded reads that take longer than usual, except those that a policy has scheduled."""
        timeout_ns = self._quorums.forward_hedge.timeout_ns
        # A request that a callback removes meanwhile is harmless: only its undecided reads are hedged.
        for number, request in [pair for pair in self._requests.items() if pair[1].kind == quorum.FORWARD]:
            if number not in scheduled and now_ns - request.sent_ns > timeout_ns(request.node):
                self.hedge_forwarded_reads(request)

    def hedge_forwarded_reads(self, request: ReplicaRequest) -> None:
        """Hedge forwarded reads: return them for a retry from this node, and ignore their later reply."""
        pending, index = request.pending, request.index
        if all(pending.batch.kinds[i] & columns.WRITES for i in memoryview(index).cast("i")):
            return
        reads = np.frombuffer(index, np.int32)
        reads = _without_writes(pending, reads[np.frombuffer(pending.tally.undecided(index), np.bool_)])
        if len(reads):
            self._hedged.value += len(reads)
            for i in reads.tolist():
                pending.batch.status[i] = columns.AGAIN
            self._quorums.decide(pending, pending.tally.finish(reads.tobytes()))

    def fail_forward(self, request: ReplicaRequest, reason: str, *, sent: bool = True) -> None:
        """Fail the undecided operations of a FORWARD request that will get no reply.

        Args:
            sent: False if the request never left this node, so that it certainly had no effect.
        """
        pending, node, index = request.pending, request.node, request.index
        pending.outstanding -= 1
        text = f"node {node}: {reason}"
        # A second coordinator might apply a write twice, so its outcome stays unknown.
        outcome_unknown = Unavailable(f"{text}; may have been applied", maybe_applied=True)
        read_failed = Unavailable(f"{text}; {NOTHING_WAS_READ}")
        if not sent:
            outcome_unknown = read_failed = Overloaded(f"{text}; nothing was done")
        undecided = np.frombuffer(pending.tally.undecided(index), np.bool_)
        for i in np.frombuffer(index, np.int32)[undecided].tolist():
            pending.batch.status[i] = columns.FAILED
            pending.batch.errors[i] = (
                outcome_unknown if pending.batch.kinds[i] & columns.WRITES else read_failed
            )
        refusals.retry_elsewhere(pending.batch, index, self._quorums.routes, node)
        self._quorums.decide(pending, pending.tally.finish(index))


def _without_writes(pending: PendingBatch, index: npt.NDArray[np.int32]) -> npt.NDArray[np.int32]:
    """Return those of the operations ``index`` whose runs contain no write.

    In any other run, a repeated read would see the writes that followed the original read.
    """
    batch = pending.batch
    kinds = np.frombuffer(batch.kinds, np.uint8, batch.count)
    # ``writes[i]`` is the number of writes before operation i.
    writes = np.concatenate(([0], np.cumsum(kinds & columns.WRITES > 0)))
    stops = np.asarray(pending.stops)
    run_has_writes = writes[stops] > writes[np.concatenate(([0], stops[:-1]))]
    chosen: npt.NDArray[np.int32] = index[~run_has_writes[np.searchsorted(stops, index, side="right")]]
    return chosen
