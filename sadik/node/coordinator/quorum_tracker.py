"""The quorum protocol: send a batch to its replicas, count their replies, and answer (Dynamo 4.5, 4.6).

Purpose. A write is acknowledged once W replicas have stored it, and a read is answered once R replicas have
replied. ``batches.py`` passes each batch to ``send`` after routing it and applying it locally, and
``replica/service.py`` is the other side. This file does the work per node. The kernel ``Tally`` counts the
replies per operation, and compares them with R or W (``kernels/reference/quorum_rule.py``).

Messages. The kernel splits a batch into *shares*, each with the operations of one kind for one node. A share
is the tuple (kind, node number, replaced, quorum mask, index):

- ``replaced`` is the number of the primary that the node replaces as a fallback, or -1.
- ``quorum_mask`` has a bit for each quorum in which the reply counts (``quorum_rule.py``). A primary's reply
  counts for W and PW, and a fallback's only for W.
- ``index`` lists the operations as packed int32, so ``len(index) // 4`` is their number.

| share | message | the node | its reply |
|---|---|---|---|
| WRITE | SETS | merges version sets as a primary | empty, or a status for each set |
| HINT | HINTED | stores them for a primary that is down | empty, or a status for each set |
| READ | READS | compares fingerprints with its own sets | empty, or the sets that differ |
| SPARE | READS, later | is remote or a fallback, and serves as a hedge | as for READ |
| FORWARD | FORWARD | coordinates the operations itself | their results |
| FORWARD to ``len(nodes)`` | none | is this node, for a strong bucket (``protocol.py``) | |
| MISSING | none | is down and has no fallback, so it gets hints | |
| DISK | none | is this node, whose write awaits an fsync | |

The *near* replicas of a read are those in the nearest sites that make a quorum. Spare replicas are queried
only if these are too few, or do not reply in time. Writes to another site may travel through a relay, as
SPREAD (``relays.py``). A request with its own quorums is forwarded as FORWARD_QUORUMS.

States. An operation is *decided* once it has its quorum, or can no longer reach it. A *run* is the
consecutive operations of one client.

| what | from | to | when | in |
|---|---|---|---|---|
| request | | outstanding | its share is sent | ``_send_shares`` |
| request | outstanding | counted | its reply arrives | ``settle``, ``take_answers`` |
| request | outstanding | abandoned | its link breaks, or the deadline passes | ``unanswered.py`` |
| run | waiting | answered | all its operations are decided | ``_answer`` |
| batch | in flight | released | no request is outstanding; read repair starts | ``decide`` |

Invariants:

- Each request is counted exactly once, because it is removed from ``requests`` first. Later replies are
  ignored.
- ``PendingBatch.outstanding`` counts all that the batch waits for: its entries in ``requests`` and
  ``misrouted``, and other unfinished work such as sub-batches. The batch is not released while it is above 0.
- Code that may complete a request synchronously adds 1 for its own duration. Suppose that a hedge goes to two
  nodes, and the first send fails at once. The count would reach 0, and release the batch before the second.
  ``send`` need not, because a batch is released only from ``in_flight``, which it enters after sending.
- A primary that is down, or does not acknowledge a version set, gets a hint.
- A write that misses its quorum is not rolled back. Its client learns that it may have been applied.

This module is compiled (``quorum_tracker.pxd``).
"""

from __future__ import annotations

import logging
from array import array
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Final

import numpy as np

from sadik.comms.hedge import HedgeDelays
from sadik.comms.messages import REPLY, Kind
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.env.clock import monotonic_ns
from sadik.errors import ProtocolError, StorageFailed
from sadik.ids import NodeId
from sadik.kernels import packets, quorum, replica
from sadik.node.coordinator import quorum_errors, refusals
from sadik.node.coordinator.fallback import MissedWrites
from sadik.node.coordinator.pending_batch import NEVER_NS, DeferredReads, PendingBatch, ReplicaRequest
from sadik.node.coordinator.policy_selector import PolicySelector
from sadik.node.coordinator.reads.differences import DivergentReads
from sadik.node.coordinator.relays import encode_spread
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.unanswered import UnansweredRequests
from sadik.node.data import items
from sadik.node.health import NodeHealth
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.quorums.selection import Relayed, Share, by_relay
from sadik.node.quorums.selection_policy import ReplicaSelection
from sadik.storage.service import SyncService

log = logging.getLogger("sadik.coordinator")

Replies = Sequence[tuple[NodeId, Frame]]

# Module-level copies, which the compiled module reads without an attribute lookup.
_FORWARD: Final = quorum.FORWARD
_WRITE: Final = quorum.WRITE
_HINT: Final = quorum.HINT
_READ: Final = quorum.READ
_MISSING: Final = quorum.MISSING
_DISK: Final = quorum.DISK
_SPARE: Final = quorum.SPARE
_REASON_WRITE: Final = items.WRITE
_KINDS: Final[dict[int, int]] = {
    quorum.FORWARD: Kind.FORWARD.value,
    quorum.WRITE: Kind.SETS.value,
    quorum.HINT: Kind.HINTED.value,
    quorum.READ: Kind.READS.value,
}
"""The kind of message for each kind of share."""


def encode_share(
    pending: PendingBatch, share_kind: int, index: bytes, owner: NodeId | None, now_ns: int, layout: int
) -> bytes:
    """Encode the message payload for one share of a batch.

    Args:
        index: The indices of the share's operations, as packed int32.
        owner: The primary that the receiver replaces as a fallback.
        layout: ``Layout.mark`` of the layout by which the receiver was chosen.
    """
    if share_kind == _WRITE:
        return packets.encode_sets(pending.batch, index, _REASON_WRITE)
    if share_kind == _READ:
        return packets.encode_reads(pending.batch, index)
    if share_kind == _FORWARD:
        remaining_ms = max(1, (pending.deadline_ns - now_ns) // 1_000_000)
        return packets.encode_operations(pending.batch, index, min(remaining_ms, 0xFFFFFFFF), layout)
    assert owner is not None, "a HINT share names the primary that it is for"
    return packets.encode_sets(pending.batch, index, items.HINT, owner.encode())


class QuorumTracker:
    """Sends batches to their replicas, and counts the replies until each operation has its quorum.

    ``on_routes`` completes the initialization, and must be called before the first batch.

    Attributes:
        view, routes: The current layout and live nodes, and the coordinator of each partition.
        in_flight: The batches in flight, oldest first, each with the number of the view that routed it.
        bytes_held: The estimated memory of these batches.
        requests: The outstanding requests by request number, oldest first.
        misrouted: (batch, packed indices) of operations that their coordinator rejected during a layout
            change. Each entry counts as an outstanding request of its batch until it is routed again.
        forward_hedge, near_hedge: Latency estimates that give the hedge delays: for the coordinators to which
            this node forwards, and for near replicas.
        selector: Applies the replica selection policy; None without one.
        failover_buckets: The buckets whose next write may bypass a site, because a fallback site serves its
            keys. That write is reported to ``on_failover_write``, so that the bypassed replicas are marked as
            stale.
    """

    def __init__(
        self,
        *,
        node: NodeId,
        peers: Peers,
        sync: SyncService,
        hint_sync: SyncService,
        missed: MissedWrites,
        run_strong: Callable[[PendingBatch, bytes], None],
        differences: DivergentReads,
        health: NodeHealth,
        instruments: CoordinatorInstruments,
        policy: ReplicaSelection | None,
    ) -> None:
        self.in_flight: dict[PendingBatch, int] = {}
        self.bytes_held = 0
        self.requests: dict[int, ReplicaRequest] = {}
        self.misrouted: list[tuple[PendingBatch, bytes]] = []
        self.failover_buckets: Collection[bytes] = ()
        self.on_failover_write: Callable[[bytes], None] | None = None
        self.forward_hedge = HedgeDelays()
        self.near_hedge = HedgeDelays()
        self.differences = differences
        self.unanswered = UnansweredRequests(self, peers, missed, instruments.hedged)
        self.selector: PolicySelector | None = None
        if policy is not None:
            self.selector = PolicySelector(
                policy,
                health.clock,
                self.requests,
                lambda: self.routes,
                self.unanswered.hedge_forwarded_reads,
                self.send_deferred_reads,
            )
        self._node = node
        self._clock = health.clock
        self._peers = peers
        self._sync = sync
        self._hint_sync = hint_sync
        self._missed = missed
        self._run_strong = run_strong
        self._health = health
        self._instruments = instruments
        self._replica_seconds = instruments.replica_seconds
        self._done, self._read_seconds = instruments.done, instruments.read_seconds
        self._write_seconds, self._forwarded = instruments.write_seconds, instruments.forwarded_out
        # A lower bound of all deadlines in flight, so that most ticks need not look for timeouts.
        self._due_ns = NEVER_NS
        peers.on_batch(Kind.SETS | REPLY, self._on_sets)
        peers.on_batch(Kind.HINTED | REPLY, self._on_sets)
        peers.on_batch(Kind.READS | REPLY, self._on_reads)
        peers.on_batch(Kind.FORWARD | REPLY, self._on_answers)

    def on_routes(self, routes: Routes) -> None:
        self.routes = routes
        self.view = view = routes.view
        self._nodes, self._view_number, self._layout = view.nodes, view.number, view.layout.mark
        self._has_sites = len(view.site_names) > 1
        self._relay_sites = routes.relay_sites()

    def note_write(self, bucket: bytes) -> None:
        """Report a write that this node coordinates or forwards, if a fallback site may be serving it."""
        if bucket in self.failover_buckets and self.on_failover_write is not None:
            self.on_failover_write(bucket)

    def on_tick(self, now_ns: int) -> None:
        """Hedge slow reads, and time out overdue requests."""
        if self.selector is not None:
            self.selector.drop_answered()
        self.unanswered.hedge_slow_reads(now_ns, () if self.selector is None else self.selector.hedges)
        for pending in [
            pending for pending in self.in_flight if pending.deferred and pending.deferred.due_ns <= now_ns
        ]:
            self.send_deferred_reads(pending)
        if now_ns >= self._due_ns:
            self.unanswered.abandon_overdue(now_ns)
            self._due_ns = min([pending.deadline_ns for pending in self.in_flight], default=NEVER_NS)

    def stop(self) -> None:
        if self.selector is not None:
            self.selector.cancel_timer()

    # Send.

    def send(self, pending: PendingBatch, ticket: int) -> None:
        """Send a batch's shares, answer the runs that are already decided, and track the remaining replies.

        Args:
            ticket: The engine's ticket for the local write; 0 if nothing was stored.
        """
        sync = self._hint_sync if pending.is_fallback else self._sync
        # If the local write still awaits its fsync, it does not count yet, and becomes a DISK share.
        shares = pending.tally.ask(ticket > 0 and sync.is_awaited and sync.pending(ticket))
        if shares:
            self._send_shares(pending, self._nodes, shares, ticket, pending.started_ns)
        if runs := pending.tally.take():
            self._answer(pending, runs)
        if not self._keep_waiting(pending):
            return
        self.in_flight[pending] = self._view_number
        batch = pending.batch
        if batch.writes == batch.count:
            # Only the replies to reads are compared with the old version sets, so their memory can go.
            pending.stored = None
        stored_bytes = 0 if pending.stored is None else len(pending.stored.data)
        # A rough estimate, with 160 bytes per operation for the batch's columns.
        pending.size = batch.used + 2 * len(batch.sets) + len(batch.values) + stored_bytes + 160 * batch.count
        self.bytes_held += pending.size
        if pending.deadline_ns < self._due_ns:
            self._due_ns = pending.deadline_ns

    def _send_shares(
        self, pending: PendingBatch, nodes: Sequence[NodeId], shares: list[Share], ticket: int, sent_ns: int
    ) -> None:
        """Send each share as one message, and register it as an outstanding request.

        Args:
            nodes: Maps the node numbers in ``shares`` to nodes.
            sent_ns: The time from which the latencies of the replies are measured.
        """
        peers = self._peers
        last_kind, last_index, payload = -1, b"", b""
        relayed: dict[int, list[Relayed]] | None = None
        has_spares = False
        if self._has_sites and pending.batch.writes:
            shares, relayed = by_relay(shares, self._relay_sites)
            if self.failover_buckets:
                for span in pending.batch.spans:
                    self.note_write(span.bucket.name)
        for position, (share_kind, number, replaced, quorum_mask, index) in enumerate(shares):
            if share_kind == _MISSING:
                self._missed.store_hints(pending, nodes[number], index)
                continue
            if share_kind == _SPARE:
                has_spares = True
                continue
            is_for_strong_bucket = share_kind == _FORWARD and number == len(nodes)
            if is_for_strong_bucket:
                # The protocol may answer synchronously, which must not release the batch.
                pending.outstanding += 1
                self._run_strong(pending, index)
                pending.outstanding -= 1
                continue
            if share_kind == _FORWARD and peers.is_silent(nodes[number]):
                # Once a write is sent to a node that hangs, it cannot be retried elsewhere.
                self.unanswered.withhold_forward(pending, index)
                continue
            request = peers.next_request()
            pending.outstanding += 1
            if share_kind == _DISK:
                self.requests[request] = ReplicaRequest(
                    pending, share_kind, self._node, None, quorum_mask, index, sent_ns
                )
                sync = self._hint_sync if pending.is_fallback else self._sync
                sync.wait(ticket, partial(self._on_disk, request))
                continue
            node = nodes[number]
            owner = None if replaced < 0 else nodes[replaced]
            # If all nodes hold all keys, consecutive shares are equal, and their payload is encoded once. A
            # payload for a fallback is not shared, because a hint names its primary.
            if share_kind != last_kind or index != last_index or owner is not None:
                payload = encode_share(
                    pending, share_kind, index, owner, monotonic_ns(self._clock), self._layout
                )
                last_kind, last_index = share_kind, index
            self.requests[request] = ReplicaRequest(
                pending, share_kind, node, owner, quorum_mask, index, sent_ns
            )
            if share_kind == _FORWARD:
                self._forwarded.value += len(index) // 4
                if self.selector is not None:
                    self.selector.on_forward(request, self.forward_hedge.timeout_ns(node))
            elif share_kind == _HINT:
                self._instruments.sloppy.value += len(index) // 4
            if relayed and position in relayed:
                self._send_through_relay(pending, request, node, nodes, payload, relayed[position])
            else:
                self._send_message(pending, request, node, share_kind, payload)
        if has_spares:
            self._defer_spare_reads(pending, nodes, shares)

    def _send_message(
        self, pending: PendingBatch, request: int, node: NodeId, share_kind: int, payload: bytes
    ) -> None:
        """Send one share to its node, and abandon its request if the link does not take it."""
        if share_kind == _FORWARD and pending.options is not None and any(pending.options.packed()):
            parts = pending.options.packed(), payload
            is_queued = self._peers.send(node, Kind.FORWARD_QUORUMS, request, parts)
        else:
            is_queued = self._peers.send(node, _KINDS[share_kind], request, (payload,))
        if not is_queued:
            self.unanswered.abandon_unsent([request])

    def _send_through_relay(
        self,
        pending: PendingBatch,
        request: int,
        relay: NodeId,
        nodes: Sequence[NodeId],
        payload: bytes,
        others: list[Relayed],
    ) -> None:
        """Send a relay its own writes, and the shares of the ``others`` in its site."""
        packet, relayed_requests = encode_spread(
            pending, relay, nodes, payload, others, self.requests, self._peers
        )
        if not self._peers.send(relay, Kind.SPREAD, request, (packet,)):
            self.unanswered.abandon_unsent([request, *relayed_requests])

    def _defer_spare_reads(self, pending: PendingBatch, nodes: Sequence[NodeId], shares: list[Share]) -> None:
        """Hold back the reads for spare replicas for as long as the near replicas usually take to reply."""
        delays_ns: dict[NodeId, int] = {}
        deferred: list[Share] = []
        has_fallback = False
        for share_kind, number, replaced, quorum_mask, index in shares:
            if share_kind == _READ:
                delays_ns[nodes[number]] = self.near_hedge.timeout_ns(nodes[number])
            elif share_kind == _SPARE:
                deferred.append((_READ, number, replaced, quorum_mask, index))
                has_fallback |= replaced >= 0
        if self.selector is None:
            delay_ns = max(delays_ns.values(), default=0)
        else:
            delay_ns = self.selector.defer(pending, delays_ns, has_fallback)
        pending.deferred = DeferredReads(pending.started_ns + delay_ns, nodes, deferred)

    def send_deferred_reads(self, pending: PendingBatch) -> bool:
        """Send the deferred reads to the spare replicas, unless all operations are decided.

        Returns:
            True if reads were sent, and the batch now has outstanding requests.
        """
        deferred, pending.deferred = pending.deferred, None
        if deferred is None or not pending.tally.waiting:
            return False
        # This counts a read once per spare replica, whether that is in another site or a nearby fallback.
        self._instruments.remote_reads.value += sum(len(index) // 4 for *_, index in deferred.shares)
        # A share that cannot be sent fails synchronously, which must not release the batch.
        pending.outstanding += 1
        self._send_shares(pending, deferred.nodes, deferred.shares, 0, monotonic_ns(self._clock))
        pending.outstanding -= 1
        return pending.outstanding > 0

    # Count.

    def _pop_request(self, node: NodeId, number: int) -> ReplicaRequest | None:
        """Remove and return the request that a node or the local disk has answered; None if it is unknown."""
        request = self.requests.get(number)
        if request is None or request.node != node:
            return None
        del self.requests[number]
        if self.selector is not None:
            self.selector.on_response(request)
        seconds = self._replica_seconds.get(request.kind)
        if seconds is not None:
            seconds.observe((monotonic_ns(self._clock) - request.sent_ns) / 1e9, len(request.index) // 4)
        return request

    def _on_disk(self, number: int, error: StorageFailed | None) -> None:
        """Count the completed fsync of a local write as this node's acknowledgement, or as its failure."""
        if (request := self._pop_request(self._node, number)) is None:
            return
        counts_for = None
        if error is not None:
            request.pending.reasons.append(("this node", str(error)))
            counts_for = bytes(len(request.index) // 4)
            if self.view.alone:
                # In a single-node cluster, a quorum error would mislead, so the client gets the disk error.
                failed = np.frombuffer(request.index, np.int32).tolist()
                request.pending.batch.errors.update(dict.fromkeys(failed, error))
        self.settle(request, counts_for)

    def _on_sets(self, replies: Replies) -> None:
        """Count the acknowledgements of SETS and HINTED. A reply is empty if the node stored all sets."""
        for node, frame in replies:
            if (request := self._pop_request(node, frame.request)) is not None:
                payload = frame.payload
                self.settle(request, self._check_set_statuses(request, payload) if payload else None)

    def _check_set_statuses(self, request: ReplicaRequest, payload: bytes) -> bytes:
        """Return one byte per version set, which is 1 if the replica stored it. The others become hints."""
        pending, node, count = request.pending, request.node, len(request.index) // 4
        if len(payload) != count:
            log.warning(
                "node %s sent a malformed write acknowledgement: expected %d statuses, got %d",
                node,
                count,
                len(payload),
            )
            payload = bytes((replica.INVALID,)) * count
        # The statuses above KNOWN are rejections.
        is_stored = np.frombuffer(payload, np.uint8) <= replica.KNOWN
        if not is_stored.all():
            pending.reasons.append(quorum_errors.refusal_reason(node, max(payload), self._health))
            rejected = np.frombuffer(request.index, np.int32)[~is_stored].tobytes()
            # If a fallback has rejected them, the hints are for the primary that it replaces.
            self._missed.store_hints(pending, request.owner or node, rejected)
        return is_stored.tobytes()

    def _on_reads(self, replies: Replies) -> None:
        """Count the replies to READS. A reply is empty if all of the replica's version sets match."""
        for node, frame in replies:
            if (request := self._pop_request(node, frame.request)) is None:
                continue
            pending = request.pending
            if pending.deferred is not None:
                self.near_hedge.observe(node, monotonic_ns(self._clock) - request.sent_ns)
            counts_for = None
            # For a direct read (``reads/direct_reads.py``), an empty reply matters too: the key is absent.
            if (payload := frame.payload) or pending.direct_reads is not None:
                # Account for the reply's version sets. They may be much larger than the local ones, and stay
                # in memory until the batch ends.
                pending.size += len(payload)
                self.bytes_held += len(payload)
                counts_for = self.differences.merge_reply(request, payload, self.in_flight)
            # Read repair skips fallbacks, which would store the repair as their own data.
            if request.owner is None:
                pending.answered.append((node, request.index))
            self.settle(request, counts_for)

    def _on_answers(self, replies: Replies) -> None:
        """Handle the replies to FORWARD, which contain the results of the forwarded operations."""
        for node, frame in replies:
            if (request := self._pop_request(node, frame.request)) is None:
                continue
            self.forward_hedge.observe(node, monotonic_ns(self._clock) - request.sent_ns)
            try:
                self.take_answers(request.pending, node, request.index, frame.payload)
            except ProtocolError as error:
                self.unanswered.fail_forward(request, str(error))

    def take_answers(self, pending: PendingBatch, node: NodeId, index: bytes, payload: bytes) -> None:
        """Copy the results from the operations' coordinator into the batch, and mark them as decided.

        The caller must hold one count of ``pending.outstanding``, which this releases.
        """
        # A read that was hedged meanwhile is decided already, and must not be overwritten.
        wanted = pending.tally.undecided(index)
        if failures := packets.take_answers(pending.batch, index, payload, wanted):
            index = self._take_failures(pending, node, index, wanted, failures)
        pending.outstanding -= 1
        self.decide(pending, pending.tally.finish(index))

    def _take_failures(
        self, pending: PendingBatch, node: NodeId, index: bytes, wanted: bytes, failures: bytes
    ) -> bytes:
        """Copy a coordinator's errors into the batch, and return the packed indices that are now decided.

        Operations that were rejected because of a layout change stay undecided, and are retried at the next
        tick. A *sub-batch* is a part of another batch that runs separately, such as that retry
        (``batches.py``). It passes the error on to its parent instead, which retries them.
        """
        misrouted = quorum_errors.set_forwarded_errors(pending.batch, index, wanted, failures, node)
        if node != self._node:
            refusals.retry_elsewhere(pending.batch, index, self.routes, node)
        if not misrouted or pending.is_sub_batch:
            return index
        self.misrouted.append((pending, array("i", misrouted).tobytes()))
        pending.outstanding += 1
        return array("i", sorted({*memoryview(index).cast("i").tolist()}.difference(misrouted))).tobytes()

    def settle(self, request: ReplicaRequest, counts_for: bytes | None) -> None:
        """Count the reply of a node or of the local disk, or its failure, towards the quorums.

        Args:
            counts_for: One byte per operation, which is 0 if the reply does not count for it. None means that
                it counts for all.
        """
        pending = request.pending
        pending.outstanding -= 1
        runs = pending.tally.settle(request.index, request.quorum_mask, counts_for)
        # A near replica has failed, so there is no point in waiting for the hedge delay. If it fails during
        # ``send``, nothing is deferred yet. The hedge then waits for that delay, or for the other replies.
        if counts_for is not None and pending.deferred is not None and 0 in counts_for:
            self.send_deferred_reads(pending)
        self.decide(pending, runs)

    # Answer.

    def decide(self, pending: PendingBatch, runs: list[int]) -> None:
        """Answer newly decided runs. If nothing is outstanding, release the batch and start read repair."""
        if runs:
            self._answer(pending, runs)
        # The batch is not in ``in_flight`` if it was released before, or if ``send`` is still sending it.
        if self._keep_waiting(pending) or self.in_flight.pop(pending, None) is None:
            return
        self.bytes_held -= pending.size
        if pending.remote_sets:
            self.differences.repair(pending, self.view)

    def _keep_waiting(self, pending: PendingBatch) -> bool:
        """Send the deferred reads if nothing else can decide the batch. Returns True if replies are due."""
        if pending.outstanding > 0:
            return True
        return pending.deferred is not None and self.send_deferred_reads(pending)

    def _answer(self, pending: PendingBatch, runs: list[int]) -> None:
        """Finalize the results and errors of decided runs, record the metrics, and deliver the runs."""
        tally = pending.tally
        missed = tally.missed
        if pending.direct_reads is not None:
            self.differences.answer_direct(pending, runs)
        if missed:
            quorum_errors.set_quorum_errors(pending, self.view, runs)
        # Some replica had newer data. If a collection must be recreated first, the runs return here later.
        # No client sees the reads of an internal batch, such as an update's quorum read, so they are skipped.
        if (
            pending.merged
            and not pending.is_internal
            and not self.differences.recompute_results(pending, runs, self.decide)
        ):
            return
        # Record the metrics once, when all operations that this node coordinates are decided. Forwarded ones
        # are recorded by their own coordinators.
        if not tally.waiting and not pending.has_recorded_metrics:
            seconds = (monotonic_ns(self._clock) - pending.started_ns) / 1e9
            reads, writes = tally.reads, tally.writes
            self._done.value += reads + writes - missed
            if missed:
                self._instruments.missed.value += missed
            if reads:
                self._read_seconds.observe(seconds, reads)
            if writes:
                self._write_seconds.observe(seconds, writes)
            pending.has_recorded_metrics = True
        self.deliver(pending, runs)

    def deliver(self, pending: PendingBatch, runs: list[int]) -> None:
        """Pass the results of some runs to the batch's callback, unless a takeover withholds them.

        ``held_runs`` is a list only if this node was demoted while the batch's updates were in flight. The
        next coordinator may have updated the same keys, so two clients could get the same result of INCR.
        ``takeover/conflicts.py`` checks for that, and then delivers the runs.
        """
        if pending.held_runs is not None:
            pending.held_runs += runs
            return
        try:
            pending.done(pending.batch, runs)
        except Exception:
            # Replies for other batches are processed in the same turn, and must not be lost.
            log.exception("internal error while delivering the results of a batch")
