"""Batches that wait for their quorums: send each node its share, count the replies, and answer.

This file has the steps for each node. A kernel counts the replies to each operation, and compares them with R
or W in ``has_quorum`` (``kernels/reference/quorum_rule.py``).

- *Send*: each node gets one message with the sets to store, and one with the reads to compare. Reads ask
  other sites and fallbacks only if the near primaries are too few, or do not answer. A primary that is down,
  or does not take a set, gets a hint.
- *Count* and *answer*: a run of operations is answered once all of it is decided. A batch ends when each of
  its requests is answered or given up (``unanswered.py``).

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
from sadik.node.coordinator import refusals
from sadik.node.coordinator.differences import DivergentReads
from sadik.node.coordinator.fallback import MissedWrites
from sadik.node.coordinator.flight import DeferredReads, Flight, ReplicaRequest
from sadik.node.coordinator.policy_selector import PolicySelector
from sadik.node.coordinator.relays import pass_on
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.unanswered import UnansweredRequests
from sadik.node.data import items
from sadik.node.health import NodeHealth
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.quorums.selection import Relayed, Share, by_relay
from sadik.node.quorums.selection_policy import ReplicaSelection
from sadik.storage.service import SyncService

log = logging.getLogger("sadik.coordinator")

NEVER_NS: Final = (1 << 63) - 1

Replies = Sequence[tuple[NodeId, Frame]]

# The compiled module keeps these numbers where no lookup is needed.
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
    flight: Flight, what: int, index: bytes, owner: NodeId | None, now_ns: int, layout: int
) -> bytes:
    """The payload for some operations of a batch.

    Args:
        owner: The primary in whose place the node is asked.
        layout: ``Layout.mark`` of the layout by which the node was chosen.
    """
    if what == _WRITE:
        return packets.encode_sets(flight.batch, index, _REASON_WRITE)
    if what == _READ:
        return packets.encode_reads(flight.batch, index)
    if what == _FORWARD:
        left_ms = max(1, (flight.deadline_ns - now_ns) // 1_000_000)
        return packets.encode_operations(flight.batch, index, min(left_ms, 0xFFFFFFFF), layout)
    assert owner is not None, "a hint is somebody's"
    return packets.encode_sets(flight.batch, index, items.HINT, owner.encode())


class QuorumTracker:
    """Sends batches to their replicas, and counts the replies until each operation has its quorum.

    Attributes:
        view, routes: The layout, who is up, and who coordinates.
        flying: Batches under way, each with the number of the view that it was routed by; the oldest first.
        bytes_held: An estimate of the memory that these batches take.
        asked: The requests without an answer, by their numbers.
        misrouted: Operations that their coordinator has refused because the layout changes, with their
            batches. Each counts as an open request until it is routed again.
        hedge, near_hedge: The usual times of nodes that coordinate for this one, and of near replicas.
        selector: Applies the replica selection policy; None without one.
        standing_in: The buckets whose next write is reported to ``on_stand_in``, because it may skip a site.
    """

    def __init__(
        self,
        *,
        node: NodeId,
        peers: Peers,
        sync: SyncService,
        hint_sync: SyncService,
        missed: MissedWrites,
        run_protocol: Callable[[Flight, bytes], None],
        differences: DivergentReads,
        health: NodeHealth,
        instruments: CoordinatorInstruments,
        policy: ReplicaSelection | None,
    ) -> None:
        self.flying: dict[Flight, int] = {}
        self.bytes_held = 0
        self.asked: dict[int, ReplicaRequest] = {}
        self.misrouted: list[tuple[Flight, bytes]] = []
        self.standing_in: Collection[bytes] = ()
        self.on_stand_in: Callable[[bytes], None] | None = None
        self.hedge = HedgeDelays()
        self.near_hedge = HedgeDelays()
        self.differences = differences
        self.unanswered = UnansweredRequests(self, peers, missed, instruments.hedged)
        self.selector: PolicySelector | None = None
        if policy is not None:
            self.selector = PolicySelector(
                policy,
                health.clock,
                self.asked,
                lambda: self.routes,
                self.unanswered.read_here,
                self.send_deferred_reads,
            )
        self._node = node
        self._clock = health.clock
        self._peers = peers
        self._sync = sync
        self._hint_sync = hint_sync
        self._missed = missed
        self._run_protocol = run_protocol
        self._health = health
        self._instruments = instruments
        self._replica_seconds = instruments.replica_seconds
        self._done, self._read_seconds = instruments.done, instruments.read_seconds
        self._write_seconds, self._forwarded = instruments.write_seconds, instruments.forwarded_out
        # No batch reaches its deadline before this time.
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
        """Report a write that this node coordinates or forwards, if another site may stand in for it."""
        if bucket in self.standing_in and self.on_stand_in is not None:
            self.on_stand_in(bucket)

    def on_tick(self, now_ns: int) -> None:
        """Ask others for slow reads, and give up overdue requests."""
        if self.selector is not None:
            self.selector.drop_answered()
        self.unanswered.hedge_slow_reads(now_ns, () if self.selector is None else self.selector.hedges)
        for flight in [
            flight for flight in self.flying if flight.deferred and flight.deferred.due_ns <= now_ns
        ]:
            self.send_deferred_reads(flight)
        if now_ns >= self._due_ns:
            self.unanswered.lose_overdue(now_ns)
            self._due_ns = min([flight.deadline_ns for flight in self.flying], default=NEVER_NS)

    def stop(self) -> None:
        if self.selector is not None:
            self.selector.cancel_timer()

    # Send.

    def ask(self, flight: Flight, ticket: int) -> None:
        """Send the shares of a batch whose own write has ``ticket``, and answer the decided runs."""
        sync = self._hint_sync if flight.is_fallback else self._sync
        shares = flight.tally.ask(ticket > 0 and sync.is_awaited and sync.pending(ticket))
        if shares:
            self._send(flight, self._nodes, shares, ticket)
        if runs := flight.tally.take():
            self._answer(flight, runs)
        if not self._waits(flight):
            return
        self.flying[flight] = self._view_number
        batch = flight.batch
        if batch.writes == batch.count:
            flight.stored = None
        held = 0 if flight.stored is None else len(flight.stored.data)
        flight.size = batch.used + 2 * len(batch.sets) + len(batch.values) + held + 160 * batch.count
        self.bytes_held += flight.size
        if flight.deadline_ns < self._due_ns:
            self._due_ns = flight.deadline_ns

    def _send(self, flight: Flight, nodes: Sequence[NodeId], shares: list[Share], ticket: int) -> None:
        peers, now_ns = self._peers, flight.started_ns
        last_what, last_index, payload = -1, b"", b""
        passed: dict[int, list[Relayed]] | None = None
        spares = False
        if self._has_sites and flight.batch.writes:
            shares, passed = by_relay(shares, self._relay_sites)
            if self.standing_in:
                for span in flight.batch.spans:
                    self.note_write(span.bucket.name)
        for at, (what, number, place, sets, index) in enumerate(shares):
            if what == _MISSING:
                self._missed.keep(flight, nodes[number], index)
                continue
            if what == _SPARE:
                spares = True
                continue
            if what == _FORWARD and number == len(nodes):
                # An answer that comes at once must not end the batch.
                flight.open += 1
                self._run_protocol(flight, index)
                flight.open -= 1
                continue
            if what == _FORWARD and peers.is_silent(nodes[number]):
                self.unanswered.hold_back(flight, index)
                continue
            request = peers.next_request()
            flight.open += 1
            if what == _DISK:
                self.asked[request] = ReplicaRequest(flight, what, self._node, None, sets, index, now_ns)
                sync = self._hint_sync if flight.is_fallback else self._sync
                sync.wait(ticket, partial(self._on_disk, request))
                continue
            node, owner = nodes[number], None if place < 0 else nodes[place]
            # If all nodes hold all keys, each node gets the same payload.
            if what != last_what or index != last_index or owner is not None:
                payload = encode_share(flight, what, index, owner, monotonic_ns(self._clock), self._layout)
                last_what, last_index = what, index
            self.asked[request] = ReplicaRequest(flight, what, node, owner, sets, index, now_ns)
            if what == _FORWARD:
                self._forwarded.value += len(index) // 4
                if self.selector is not None:
                    self.selector.on_forward(request, self.hedge.patience_ns(node))
            elif what == _HINT:
                self._instruments.sloppy.value += len(index) // 4
            if passed and at in passed:
                packet, others = pass_on(flight, node, nodes, payload, passed[at], self.asked, peers)
                if not peers.send(node, Kind.SPREAD, request, (packet,)):
                    self.unanswered.lose_unsent([request, *others])
            elif what == _FORWARD and flight.options is not None and any(quorums := flight.options.packed()):
                if not peers.send(node, Kind.FORWARD_QUORUMS, request, (quorums, payload)):
                    self.unanswered.lose_unsent([request])
            elif not peers.send(node, _KINDS[what], request, (payload,)):
                self.unanswered.lose_unsent([request])
        if spares:
            self._defer_far_reads(flight, nodes, shares)

    def _defer_far_reads(self, flight: Flight, nodes: Sequence[NodeId], shares: list[Share]) -> None:
        """Keep the reads for far replicas for as long as the near replicas usually take."""
        near = [nodes[number] for what, number, *_ in shares if what == quorum.READ]
        patience_ns = max(map(self.near_hedge.patience_ns, near), default=0)
        deferred = [(quorum.READ, *share[1:]) for share in shares if share[0] == quorum.SPARE]
        if self.selector is not None:
            has_fallback = max([owner for _, _, owner, _, _ in deferred]) >= 0
            delays_ns = {node: self.near_hedge.patience_ns(node) for node in near}
            patience_ns = self.selector.defer(flight, delays_ns, has_fallback)
        flight.deferred = DeferredReads(flight.started_ns + patience_ns, nodes, deferred)

    def send_deferred_reads(self, flight: Flight) -> bool:
        """Send undecided reads to the far replicas, too; returns whether more answers will come from that."""
        deferred, flight.deferred = flight.deferred, None
        if deferred is None or not flight.tally.waiting:
            return False
        self._instruments.far_reads.value += sum(len(share[4]) // 4 for share in deferred.shares)
        # A share that cannot be sent is settled at once, and must not end the batch.
        flight.open += 1
        self._send(flight, deferred.nodes, deferred.shares, 0)
        flight.open -= 1
        return flight.open > 0

    # Count.

    def _answered(self, node: NodeId, number: int) -> ReplicaRequest | None:
        """Take the request that a node, or the local disk, has answered; None if nobody waits for it."""
        request = self.asked.get(number)
        if request is None or request.node != node:
            return None
        del self.asked[number]
        if self.selector is not None:
            self.selector.on_response(request)
        seconds = self._replica_seconds.get(request.what)
        if seconds is not None:
            seconds.observe((monotonic_ns(self._clock) - request.sent_ns) / 1e9, len(request.index) // 4)
        return request

    def _on_disk(self, number: int, error: StorageFailed | None) -> None:
        """The sync of a local write has ended."""
        if (request := self._answered(self._node, number)) is None:
            return
        good = None
        if error is not None:
            request.flight.reasons.append(("this node", str(error)))
            good = bytes(len(request.index) // 4)
            if self.view.alone:
                # A node that is alone has no quorum to miss, so the client is told of the disk.
                failed = np.frombuffer(request.index, np.int32).tolist()
                request.flight.batch.errors.update(dict.fromkeys(failed, error))
        self.settle(request, good)

    def _on_sets(self, replies: Replies) -> None:
        """Count replies to version sets. A reply is empty if the node took all sets."""
        for node, frame in replies:
            if (request := self._answered(node, frame.request)) is not None:
                payload = frame.payload
                self.settle(request, self._taken_sets(request, payload) if payload else None)

    def _taken_sets(self, request: ReplicaRequest, payload: bytes) -> bytes:
        """A byte for each set that a node was sent, 1 if the node took it. The other sets become hints."""
        flight, node, count = request.flight, request.node, len(request.index) // 4
        if len(payload) != count:
            log.warning("node %s answered %d sets with %d statuses", node, count, len(payload))
            payload = bytes((replica.INVALID,)) * count
        good = np.frombuffer(payload, np.uint8) <= replica.KNOWN
        if not good.all():
            flight.reasons.append(refusals.refusal_reason(node, max(payload), self._health))
            untaken = np.frombuffer(request.index, np.int32)[~good].tobytes()
            self._missed.keep(flight, request.owner or node, untaken)
        return good.tobytes()

    def _on_reads(self, replies: Replies) -> None:
        """Count replies to reads. A reply is empty if the node has the same sets."""
        for node, frame in replies:
            if (request := self._answered(node, frame.request)) is None:
                continue
            flight = request.flight
            if flight.deferred is not None:
                self.near_hedge.observe(node, monotonic_ns(self._clock) - request.sent_ns)
            good = None
            if (payload := frame.payload) or flight.fetched is not None:
                # These sets may be much larger than the local ones, and stay until the batch ends.
                flight.size += len(payload)
                self.bytes_held += len(payload)
                good = self.differences.learn(request, payload, self.flying)
            if request.owner is None:
                flight.answered.append((node, request.index))
            self.settle(request, good)

    def _on_answers(self, replies: Replies) -> None:
        """Take the replies to forwarded operations."""
        for node, frame in replies:
            if (request := self._answered(node, frame.request)) is None:
                continue
            self.hedge.observe(node, monotonic_ns(self._clock) - request.sent_ns)
            try:
                self.take_answers(request.flight, node, request.index, frame.payload)
            except ProtocolError as error:
                self.unanswered.give_up(request, str(error))

    def take_answers(self, flight: Flight, node: NodeId, index: bytes, payload: bytes) -> None:
        """Decide operations by the answers of their coordinator."""
        wanted = flight.tally.undecided(index)
        if failures := packets.take_answers(flight.batch, index, payload, wanted):
            index = self._take_failures(flight, node, index, wanted, failures)
        flight.open -= 1
        self.decide(flight, flight.tally.finish(index))

    def _take_failures(
        self, flight: Flight, node: NodeId, index: bytes, wanted: bytes, failures: bytes
    ) -> bytes:
        """Give operations the errors of their coordinator, and return those that are decided now.

        Operations that were refused because the layout changes are repeated at the next tick.
        """
        misrouted = refusals.set_forwarded_errors(flight.batch, index, wanted, failures, node)
        if node != self._node:
            refusals.leave_to_others(flight.batch, index, self.routes, node)
        if not misrouted or flight.is_part:
            return index
        self.misrouted.append((flight, array("i", misrouted).tobytes()))
        flight.open += 1
        return array("i", sorted({*memoryview(index).cast("i").tolist()}.difference(misrouted))).tobytes()

    def settle(self, request: ReplicaRequest, good: bytes | None) -> None:
        """Count the answer of a node, or of the local disk.

        Args:
            good: A byte for each operation, 0 if the answer does not count for it; None counts for all.
        """
        flight = request.flight
        flight.open -= 1
        runs = flight.tally.settle(request.index, request.sets, good)
        if good is not None and flight.deferred is not None and 0 in good:
            self.send_deferred_reads(flight)
        self.decide(flight, runs)

    # Answer.

    def decide(self, flight: Flight, runs: list[int]) -> None:
        """Answer the runs that are decided now, and end the batch once all nodes have answered."""
        if runs:
            self._answer(flight, runs)
        if self._waits(flight) or self.flying.pop(flight, None) is None:
            return
        self.bytes_held -= flight.size
        if flight.theirs:
            self.differences.repair(flight, self.view)

    def _waits(self, flight: Flight) -> bool:
        """Whether more answers will come. Far replicas are asked if the near ones have not been enough."""
        return flight.open > 0 or (flight.deferred is not None and self.send_deferred_reads(flight))

    def _answer(self, flight: Flight, runs: list[int]) -> None:
        tally = flight.tally
        missed = tally.missed
        if flight.fetched is not None:
            self.differences.answer_direct(flight, runs)
        if missed:
            refusals.set_quorum_errors(flight, self.view, runs)
        if flight.merged and not flight.is_internal and not self.differences.show(flight, runs, self.decide):
            return
        if not tally.waiting and not flight.is_counted:
            seconds = (monotonic_ns(self._clock) - flight.started_ns) / 1e9
            reads, writes = tally.reads, tally.writes
            self._done.value += reads + writes - missed
            if missed:
                self._instruments.missed.value += missed
            if reads:
                self._read_seconds.observe(seconds, reads)
            if writes:
                self._write_seconds.observe(seconds, writes)
            # Other nodes coordinate, and count, the operations that are still open.
            flight.is_counted = True
        self.hand_out(flight, runs)

    def hand_out(self, flight: Flight, runs: list[int]) -> None:
        """Give the answers of some runs to their clients, unless a takeover holds them back."""
        if flight.held_runs is not None:
            flight.held_runs += runs
            return
        try:
            flight.done(flight.batch, runs)
        except Exception:
            # The replies for other batches come in the same turn, and must not be lost.
            log.exception("the answer to a batch was not taken")
