"""The ordinary way of every batch through its coordinator: route, apply, send, count, answer.

The way is the same for batches of clients and for batches that other nodes forward, and for a cluster of any
size. Kernels do the work for each operation. Here is one step for each node that is asked.

- *Route*: one of its primaries coordinates each operation. If that is another node, the operation is sent
  there. An operation that cannot get its quorum now is refused before anything is done.
- *Apply*: the own replica does its part first. Some keys wait until R replicas have been asked for them
  (``updates.py``).
- *Send*: each node gets one message with the sets to store, and one with the reads to compare. Reads ask
  other sites only if nearer sites have too few replicas, or these do not answer.
- *Count* and *answer*: a run of operations is answered once all of it is decided.

This module is compiled (``turn.pxd``), so an ordinary batch takes two native calls: ``submit``, and one for
the replies. ``batches.py`` has the steps that are not ordinary.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from typing import Final

from sadik.comms.hedge import Hedge
from sadik.comms.messages import REPLY, Kind
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.config import NodeConfig
from sadik.errors import Overloaded, ProtocolError, SadikError, StorageError, StorageFailed
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, packets, quorum
from sadik.members.view import View
from sadik.node import items
from sadik.node.buckets import Bucket, BucketProperties
from sadik.node.coordinator import refusals
from sadik.node.coordinator.flight import Done, Flight, Request, Share
from sadik.node.fitness import Fitness
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.options import Options
from sadik.node.relays import Relayed, by_relay, pass_on
from sadik.node.repair.hints import HintStore
from sadik.node.store import Span, Store
from sadik.storage.service import SyncService

log = logging.getLogger("sadik.coordinator")

NEVER_NS: Final = 1 << 63

Replies = Sequence[tuple[NodeId, Frame]]
Rules = tuple[quorum.Table, int, int, int, int, int, int]
"""The replicas of a bucket, its R, W, PR and PW, and the W and PW of its next replicas."""

# The compiled module keeps these numbers where no lookup is needed.
_CLIENT: Final = quorum.CLIENT
_ASKED: Final = quorum.ASKED
_HERE: Final = columns.HERE
_ASKING: Final = columns.ASKING
_FORWARD: Final = quorum.FORWARD
_WRITE: Final = quorum.WRITE
_HINT: Final = quorum.HINT
_READ: Final = quorum.READ
_MISSING: Final = quorum.MISSING
_DISK: Final = quorum.DISK
_SPARE: Final = quorum.SPARE
_REFUSED: Final = quorum.SHORT | quorum.STRANGE
_ASIDE: Final = quorum.ASIDE
_FAR: Final = quorum.FAR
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
        return packets.encode_sets(flight.batch, index, items.WRITE)
    if what == _READ:
        return packets.encode_reads(flight.batch, index)
    if what == _FORWARD:
        left_ms = max(1, (flight.deadline_ns - now_ns) // 1_000_000)
        return packets.encode_operations(flight.batch, index, min(left_ms, 0xFFFFFFFF), layout)
    assert owner is not None, "a hint is somebody's"
    return packets.encode_sets(flight.batch, index, items.HINT, owner.encode())


class Turn:
    """Runs batches as long as nothing goes wrong.

    Attributes:
        view: The layout and who is up.
        bytes_held: An estimate of the memory that batches under way take.
        now_ns: Gives the monotonic time.
    """

    def __init__(
        self,
        node: NodeId,
        config: NodeConfig,
        store: Store,
        sync: SyncService,
        hint_sync: SyncService,
        peers: Peers,
        hints: HintStore,
        fitness: Fitness,
        instruments: CoordinatorInstruments,
    ) -> None:
        self.node = node
        self.bytes_held = 0
        self.fitness = fitness
        self.now_ns = fitness.clock.monotonic_ns
        self._timeout_ms = config.limits.request_timeout_ms
        self._bytes_max = config.peers.in_flight_bytes_max
        self._store = store
        self._sync = sync
        self._hint_sync = hint_sync
        self._peers = peers
        self._hints = hints
        self._instruments = instruments
        # The usual times of nodes that coordinate for this one, and of near replicas.
        self._hedge = Hedge()
        self._near_hedge = Hedge()
        self._asked: dict[int, Request] = {}
        # Batches under way, each with the number of the view that it was routed by; the oldest first.
        self._flying: dict[Flight, int] = {}
        # No batch reaches its deadline before this time.
        self._due_ns = NEVER_NS
        peers.on_batch(Kind.SETS | REPLY, self._on_sets)
        peers.on_batch(Kind.HINTED | REPLY, self._on_sets)
        peers.on_batch(Kind.READS | REPLY, self._on_reads)
        peers.on_batch(Kind.FORWARD | REPLY, self._on_answers)

    def on_view(self, view: View) -> None:
        """The layout, or who is up, has changed."""
        self.view, self._unfit = view, self.fitness.unfit
        self._needs_hints = not all(view.up)
        self._has_others = len(view.nodes) > 1
        self._has_sites = len(view.site_names) > 1
        # The properties of the bucket that was routed last, and the rules that follow from them.
        self._ruled: tuple[BucketProperties, Rules] | None = None

    def deadline_ns(self, options: Options | None = None) -> int:
        """The monotonic time at which a request that begins now is over."""
        timeout_ms = self._timeout_ms if options is None or options.timeout_ms is None else options.timeout_ms
        return self.now_ns() + timeout_ms * 1_000_000

    def overload(self) -> Overloaded | None:
        """The refusal of new requests while too many wait for other nodes."""
        if self.bytes_held <= self._bytes_max:
            return None
        return Overloaded("too many requests wait for other nodes; try again later")

    def refuse(self, flight: Flight, error: SadikError) -> None:
        """Give all operations of a batch the same error, before anything is done."""
        self._instruments.refused.value += flight.batch.count
        refusals.refuse(flight.batch, error)

    # Route, apply, send.

    def submit(
        self, batch: columns.Batch, stops: list[int], done: Done, options: Options | None = None
    ) -> bool:
        """Run the plain operations that clients of this node have sent in a turn.

        The batch belongs to the coordinator from now on. An operation with status AGAIN, LIMIT or CLOCK was
        not done, and must be run by itself.

        Args:
            stops: The end of each client's run.
            done: Called once for each run, perhaps before this returns.
            options: None leaves all to the buckets.
        Returns:
            Whether some operation waits for another site.
        """
        count, data, starts, lengths = batch.count, batch.data, batch.name_starts, batch.name_lengths
        digest.name_digests(count, data, starts, lengths, batch.digests)
        if tagged := self._store.buckets.tagged:
            digest.apply_tags(count, data, starts, lengths, batch.digests, tagged)
        batch.link()
        flight = Flight(batch, stops, done, self.now_ns(), self.deadline_ns(options), options)
        self.run(flight, _CLIENT)
        return flight.is_far

    def run(self, flight: Flight, source: int) -> None:
        """Route, apply and send a batch; ``source`` says where it comes from (``quorum``)."""
        self._peers.hold()
        try:
            found = ticket = 0
            if self._admit(flight):
                found = self.route(flight, source)
                ticket = self._apply(flight, source)
            self.ask(flight, ticket)
            # These come last, because their answers may come at once and join the values of ``_apply``.
            if found & _ASIDE:
                self._run_aside(flight)
            if _ASKING in flight.batch.places:
                self._run_updates(flight)
        finally:
            self._peers.flush()

    def _admit(self, flight: Flight) -> bool:
        """Read the sets that a batch needs; False if all operations are refused, or left to run singly."""
        batch = flight.batch
        if (overload := self.overload()) is not None:
            self.refuse(flight, overload)
            return False
        try:
            self._store.lay_out(batch)
        except SadikError:
            # A bucket cannot be recorded, on a full disk say. Run singly, each write gets its error and each
            # read its answer.
            refusals.leave(batch, 0)
            return False
        stored = flight.stored = self._store.read(batch)
        if stored.taken < batch.count:
            refusals.leave(batch, stored.taken)
        return True

    def route(self, flight: Flight, source: int) -> int:
        """Find the coordinator of each operation, and refuse operations that cannot get their quorum now."""
        if self.fitness.unfit is not self._unfit:
            self.on_view(self.view)
        options, full, found = flight.options, self._needs_hints and self._hints.full, 0
        for span in flight.batch.spans:
            if span.bucket.is_exact:
                self._route_exact(flight, span, source)
                continue
            ruled = self._ruled
            if ruled is not None and ruled[0] is span.bucket.properties and options is None:
                table, r, w, pr, pw, next_w, next_pw = ruled[1]
            else:
                table, r, w, pr, pw, next_w, next_pw = self._rules_of(span.bucket, options)
            found |= flight.tally.route(
                span.first, span.stop, table, r, w, pr, pw, source, full, next_w, next_pw
            )
        flight.is_far |= found & _FAR != 0
        if found & _REFUSED:
            refused = refusals.name_refusals(flight.batch, self.view, options, self.fitness, hints_full=full)
            self._instruments.refused.value += refused
        return found

    def _apply(self, flight: Flight, source: int) -> int:
        """Do this node's part of a batch; returns the ticket of the write."""
        if flight.stored is None or _HERE not in flight.batch.places:
            return 0
        try:
            ticket = self._store.apply(flight.batch, flight.stored, self._has_others and source != _ASKED)
        except StorageError as error:
            self._fail_writes(flight, source, error)
            ticket = 0
        flight.began = self._store.applied_at
        return ticket

    def ask(self, flight: Flight, ticket: int) -> None:
        """Send a batch to the other nodes once the own replica has done it, and answer the decided runs.

        Args:
            ticket: That of the own write; 0 if nothing was stored.
        """
        sync = self._hint_sync if flight.stands_in else self._sync
        shares = flight.tally.ask(sync.is_awaited and ticket > 0 and sync.pending(ticket))
        if shares:
            self._send(flight, self.view.nodes, shares, ticket)
        if runs := flight.tally.take():
            self._answer(flight, runs)
        if not self._waits(flight):
            return
        self._flying[flight] = self.view.number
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
            shares, passed = by_relay(shares, self.view.sites)
        for at, (what, number, place, sets, index) in enumerate(shares):
            if what == _MISSING:
                self._keep_hints(flight, nodes[number], index)
                continue
            if what == _SPARE:
                spares = True
                continue
            if what == _FORWARD and number == len(nodes):
                self._run_exact(flight, index)
                continue
            request = peers.next_request()
            flight.open += 1
            if what == _DISK:
                self._asked[request] = Request(flight, what, self.node, None, sets, index, now_ns)
                sync = self._hint_sync if flight.stands_in else self._sync
                sync.wait(ticket, partial(self._on_disk, request))
                continue
            node, owner = nodes[number], None if place < 0 else nodes[place]
            # If all nodes hold all keys, each node gets the same payload.
            if what != last_what or index != last_index or owner is not None:
                payload = encode_share(flight, what, index, owner, self.now_ns(), self.view.layout.mark)
                last_what, last_index = what, index
            self._asked[request] = Request(flight, what, node, owner, sets, index, now_ns)
            if what == _FORWARD:
                self._instruments.forwarded_out.value += len(index) // 4
            elif what == _HINT:
                self._instruments.sloppy.value += len(index) // 4
            if passed and at in passed:
                packet, others = pass_on(flight, node, nodes, payload, passed[at], self._asked, peers)
                if not peers.send(node, Kind.SPREAD, request, (packet,)):
                    self._lose_unsent([request, *others])
            elif not peers.send(node, _KINDS[what], request, (payload,)):
                self._lose_unsent([request])
        if spares:
            self._spare(flight, nodes, shares)

    # Count and answer.

    def _answered(self, node: NodeId, number: int) -> Request | None:
        """Take the request that a node, or the own disk, has answered; None if nobody waits for it."""
        request = self._asked.get(number)
        if request is None or request.node != node:
            return None
        del self._asked[number]
        seconds = self._instruments.replica_seconds.get(request.what)
        if seconds is not None:
            seconds.observe((self.now_ns() - request.sent_ns) / 1e9, len(request.index) // 4)
        return request

    def _on_sets(self, replies: Replies) -> None:
        """Count replies to version sets. A reply is empty if the node took all sets."""
        for node, frame in replies:
            if (request := self._answered(node, frame.request)) is not None:
                payload = frame.payload
                self._settle(request, self._taken_sets(request, payload) if payload else None)

    def _on_reads(self, replies: Replies) -> None:
        """Count replies to reads. A reply is empty if the node has the same sets."""
        for node, frame in replies:
            if (request := self._answered(node, frame.request)) is None:
                continue
            flight = request.flight
            if flight.spared is not None:
                self._near_hedge.observe(node, self.now_ns() - request.sent_ns)
            good = self._learn(request, frame.payload) if frame.payload else None
            if request.owner is None:
                flight.answered.append((node, request.index))
            self._settle(request, good)

    def _on_answers(self, replies: Replies) -> None:
        """Take the replies to forwarded operations."""
        for node, frame in replies:
            if (request := self._answered(node, frame.request)) is None:
                continue
            self._hedge.observe(node, self.now_ns() - request.sent_ns)
            try:
                self._take_answers(request.flight, node, request.index, frame.payload)
            except ProtocolError as error:
                self._give_up(request, str(error))

    def _take_answers(self, flight: Flight, node: NodeId, index: bytes, payload: bytes) -> None:
        """Decide operations by the answers of their coordinator."""
        wanted = flight.tally.undecided(index)
        if failures := packets.take_answers(flight.batch, index, payload, wanted):
            index = self._take_failures(flight, node, index, wanted, failures)
        flight.open -= 1
        self._decide(flight, flight.tally.finish(index))

    def _settle(self, request: Request, good: bytes | None) -> None:
        """Count the answer of a node, or of the own disk.

        Args:
            good: A byte for each operation, 0 if the answer does not count for it; None counts for all.
        """
        flight = request.flight
        flight.open -= 1
        runs = flight.tally.settle(request.index, request.sets, good)
        if good is not None and flight.spared is not None and 0 in good:
            self._ask_spared(flight)
        self._decide(flight, runs)

    def _decide(self, flight: Flight, runs: list[int]) -> None:
        """Answer the runs that are decided now, and end the batch once all nodes have answered."""
        if runs:
            self._answer(flight, runs)
        if self._waits(flight) or self._flying.pop(flight, None) is None:
            return
        self.bytes_held -= flight.size
        if flight.theirs:
            self._repair(flight)

    def _waits(self, flight: Flight) -> bool:
        """Whether more answers will come. Far replicas are asked if the near ones have not been enough."""
        return flight.open > 0 or (flight.spared is not None and self._ask_spared(flight))

    def _answer(self, flight: Flight, runs: list[int]) -> None:
        tally, instruments = flight.tally, self._instruments
        missed = tally.missed
        if missed:
            refusals.name_misses(flight, self.view, runs)
        if flight.merged and not flight.is_internal and not self._show_merged(flight, runs):
            return
        if not tally.waiting and flight.started_ns:
            seconds = (self.now_ns() - flight.started_ns) / 1e9
            reads, writes = tally.reads, tally.writes
            instruments.done.value += reads + writes - missed
            if missed:
                instruments.missed.value += missed
            if reads:
                instruments.read_seconds.observe(seconds, reads)
            if writes:
                instruments.write_seconds.observe(seconds, writes)
            # Other nodes coordinate, and count, the operations that are still open.
            flight.started_ns = 0
        try:
            flight.done(flight.batch, runs)
        except Exception:
            # The replies for other batches come in the same turn, and must not be lost.
            log.exception("the answer to a batch was not taken")

    # Steps that are not ordinary. ``Batches`` has them.

    def _rules_of(self, bucket: Bucket, options: Options | None) -> Rules:
        raise NotImplementedError

    def _route_exact(self, flight: Flight, span: Span, source: int) -> None:
        raise NotImplementedError

    def _run_exact(self, flight: Flight, index: bytes) -> None:
        raise NotImplementedError

    def _run_aside(self, flight: Flight) -> None:
        raise NotImplementedError

    def _run_updates(self, flight: Flight) -> None:
        raise NotImplementedError

    def _fail_writes(self, flight: Flight, source: int, error: StorageError) -> None:
        raise NotImplementedError

    def _keep_hints(self, flight: Flight, owner: NodeId, index: bytes) -> None:
        raise NotImplementedError

    def _spare(self, flight: Flight, nodes: Sequence[NodeId], shares: list[Share]) -> None:
        raise NotImplementedError

    def _ask_spared(self, flight: Flight) -> bool:
        raise NotImplementedError

    def _lose_unsent(self, numbers: list[int]) -> None:
        raise NotImplementedError

    def _on_disk(self, number: int, error: StorageFailed | None) -> None:
        raise NotImplementedError

    def _taken_sets(self, request: Request, payload: bytes) -> bytes:
        raise NotImplementedError

    def _learn(self, request: Request, payload: bytes) -> bytes:
        raise NotImplementedError

    def _take_failures(
        self, flight: Flight, node: NodeId, index: bytes, wanted: bytes, failures: bytes
    ) -> bytes:
        raise NotImplementedError

    def _give_up(self, request: Request, reason: str, *, sent: bool = True) -> None:
        raise NotImplementedError

    def _show_merged(self, flight: Flight, runs: list[int]) -> bool:
        raise NotImplementedError

    def _repair(self, flight: Flight) -> None:
        raise NotImplementedError
