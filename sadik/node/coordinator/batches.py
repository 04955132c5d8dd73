"""The way of every batch through its coordinator: route, apply, and ask the other nodes.

The way is the same for batches of clients and for batches that other nodes forward, and for a cluster of any
size. Kernels do the work for each operation.

- *Route*: one of its primaries coordinates each operation. If that is another node, the operation is sent
  there, except for ``direct_reads.py``. An operation that cannot get its quorum now is refused at once.
- *Apply*: the local replica does its part first.
- *Ask*: ``quorum_tracker.py`` sends each node its share, counts the replies, and answers.

Some operations leave their batch, and their answers come back into it:

- An update needs the old value, so R replicas are asked for its key first (``updates.py``).
- No primary can be reached, so this node coordinates as a fallback (``fallback.py``).
- The bucket has a protocol of its own (``protocol.py``).

An operation whose record is not in the page cache is left undone, because only its caller can wait.

Nothing here knows the event loop. The callers bring views, lost links and ticks.

This module is compiled (``batches.pxd``).
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Sequence
from typing import Final

import numpy as np

from sadik.comms.peers import Peers
from sadik.config import NodeConfig
from sadik.env.clock import monotonic_ns
from sadik.errors import Misrouted, Overloaded, SadikError, StorageError
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, packets, quorum
from sadik.members.view import View
from sadik.node.buckets.registry import Bucket, BucketProperties
from sadik.node.coordinator import context_routing, direct_reads, refusals
from sadik.node.coordinator.differences import DivergentReads
from sadik.node.coordinator.fallback import FallbackCoordinator, MissedWrites
from sadik.node.coordinator.flight import Done, Flight
from sadik.node.coordinator.protocol import BucketProtocol
from sadik.node.coordinator.quorum_tracker import QuorumTracker
from sadik.node.coordinator.read_repair import ReadRepair
from sadik.node.coordinator.refusals import encode_failures
from sadik.node.coordinator.routing import Choice, Routes
from sadik.node.coordinator.touched import TouchedKeys
from sadik.node.coordinator.updates import Updates
from sadik.node.data.store import Store
from sadik.node.health import NodeHealth
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.selection_policy import ReplicaSelection
from sadik.node.quorums.sizes import quorum_sizes_of
from sadik.node.repair.hints import HintStore
from sadik.storage.cold_reads import ColdRead
from sadik.storage.engine import ReadBatch
from sadik.storage.service import SyncService

Rules = tuple[quorum.Table, int, int, int, int, int, int]
"""The replicas of a bucket, its R, W, PR and PW, and the W and PW of its next replicas."""

TICK_MS: Final = 50
"""A coordinator looks this often for overdue requests, and repeats misrouted ones."""
TIMEOUT_MS_MAX: Final = 1 << 40
"""A longer timeout is cut to these 35 years, so that its deadline fits 64 bits."""

# The compiled module keeps these numbers where no lookup is needed.
_TIMEOUT_MS_MAX: Final = TIMEOUT_MS_MAX
_CLIENT: Final = quorum.CLIENT
_PEER: Final = quorum.PEER
_ASKED: Final = quorum.ASKED
_HERE: Final = columns.HERE
_OTHER: Final = columns.OTHER
_ASKING: Final = columns.ASKING
_REFUSED: Final = quorum.NO_QUORUM | quorum.MISROUTED
_HAS_FALLBACKS: Final = quorum.HAS_FALLBACKS
_CROSS_SITE: Final = quorum.CROSS_SITE
_HAS_UPDATES: Final = quorum.HAS_UPDATES


class Batches:
    """Coordinates batches: it routes their operations, applies them here, and sends them to other nodes.

    Attributes:
        view: The layout and who is up.
        routes: The coordinators in that view.
        layout_mark: ``Layout.mark`` of that view.
        is_alone, tag, has_earlier: Copies from the view and the routes, for each request.
        has_others, has_sites: Batches may wait for other nodes, and for other sites.
        touched: The keys that were used since a takeover.
        awake_until_ns: A later time shows that the event loop was blocked since its last tick.
        now_ns: Gives the monotonic time.
        quorums: Has the batches that wait for answers.
        updates: Reads keys from R replicas, and writes them then.
        on_behind: Called with a node whose request shows that it knows another layout than this node.
        may_forward_contexts: Returns False while a linked node may be too old for operations with a context.
    """

    def __init__(
        self,
        *,
        node: NodeId,
        config: NodeConfig,
        store: Store,
        sync: SyncService,
        peers: Peers,
        view: View,
        hints: HintStore,
        fallback: FallbackCoordinator,
        health: NodeHealth,
        on_behind: Callable[[NodeId], None],
        instruments: CoordinatorInstruments,
        read_repair: ReadRepair | None = None,
        replica_selection: ReplicaSelection | None = None,
    ) -> None:
        self.node = node
        self.health = health
        self.now_ns = store.clock.monotonic_ns
        self.on_behind = on_behind
        self.may_forward_contexts: Callable[[], bool] = lambda: True
        self._timeout_ms = config.limits.request_timeout_ms
        self._bytes_max = config.peers.in_flight_bytes_max
        self._store = store
        self._peers = peers
        self.touched = TouchedKeys()
        self.awake_until_ns = 0
        self._fallback = fallback
        self._instruments = instruments
        self.protocol = BucketProtocol()
        self.quorums = QuorumTracker(
            node=node,
            peers=peers,
            sync=sync,
            hint_sync=fallback.sync,
            missed=MissedWrites(hints, instruments.hints_lost),
            run_protocol=lambda flight, index: self.protocol.run(flight, index, self.view),
            differences=DivergentReads(
                store, peers, instruments, self.run, lambda item: fallback.merge(item, self.view), read_repair
            ),
            health=self.health,
            instruments=instruments,
            policy=replica_selection,
        )
        self.updates = Updates(self, store, hints, fallback, instruments.refused)
        self.on_routes(Routes(Choice(view)))

    def __len__(self) -> int:
        return len(self.quorums.flying)

    @property
    def bytes_held(self) -> int:
        """An estimate of the memory that batches in flight take."""
        return self.quorums.bytes_held

    def deadline_ns(self, options: RequestOptions | None = None) -> int:
        """The monotonic time at which a request that begins now is over."""
        timeout_ms = self._timeout_ms if options is None or options.timeout_ms is None else options.timeout_ms
        return monotonic_ns(self._store.clock) + min(timeout_ms, _TIMEOUT_MS_MAX) * 1_000_000

    def set_protocol(self, protocol: BucketProtocol) -> None:
        self.protocol = protocol

    def set_timeout(self, timeout_ms: int) -> None:
        """Change the timeout of requests that bring none."""
        self._timeout_ms = timeout_ms

    def overload(self) -> Overloaded | None:
        """The refusal of new requests while too many wait for other nodes."""
        if self.quorums.bytes_held <= self._bytes_max:
            return None
        return Overloaded("too many requests wait for other nodes; try again later")

    def meets_cold_records(self) -> bool:
        return self._store.cold_reads.is_active

    def refuse(self, flight: Flight, error: SadikError) -> None:
        """Give all operations of a batch the same error, before anything is done."""
        self._instruments.refused.value += flight.batch.count
        refusals.refuse(flight.batch, error)

    # Layouts, links and time.

    def on_routes(self, routes: Routes) -> None:
        """The layout, who is up, or a coordinator has changed."""
        self.routes, self.view = routes, routes.view
        self.layout_mark = self.view.layout.mark
        self.is_alone, self.tag, self.has_earlier = self.view.alone, routes.tag, routes.has_earlier
        self._store.backdating.note_unreachable(self.view.up.count(False))
        self._has_replicas = len(self.view.nodes) > 1
        self.has_others, self.has_sites = not self.is_alone, len(self.view.site_names) > 1
        # The properties of the bucket that was routed last, and the rules that follow from them.
        self._last_rules: tuple[BucketProperties, Rules] | None = None
        self.quorums.on_routes(routes)

    def oldest_view(self) -> int:
        """The number of the oldest view by which a batch in flight was routed, or of the current view."""
        return next(iter(self.quorums.flying.values()), self.view.number)

    def check_layout(self, node: NodeId, mark: int) -> None:
        """Compare layouts with a node that has forwarded something.

        Args:
            mark: ``Layout.mark`` of the layout by which that node has chosen this one.
        Raises:
            Misrouted: This node does not know the layout yet. By an older one W may be fewer or other nodes.
        """
        known = self.layout_mark
        if mark != known:
            self.on_behind(node)
        if mark > known:
            raise Misrouted(f"node {self.node} does not know the newest layout yet; nothing was done")

    def on_link_down(self, node: NodeId, reason: str) -> None:
        """Give up the requests to a node. They may have arrived."""
        self.quorums.unanswered.on_link_down(node, reason)

    def on_tick(self, now_ns: int) -> None:
        """Repeat misrouted operations, ask others for slow reads, and give up overdue requests."""
        self._retry_misrouted(now_ns)
        self.quorums.on_tick(now_ns)

    # Route, apply, ask.

    def submit(
        self,
        batch: columns.Batch,
        stops: list[int],
        done: Done,
        options: RequestOptions | None = None,
        deadline_ns: int = 0,
    ) -> bool:
        """Run the fast-path operations that clients of this node have sent in a turn.

        The batch belongs to the coordinator from now on. An operation with status AGAIN, LIMIT or CLOCK was
        not done, and must be run by itself.

        Args:
            stops: The end of each client's run.
            done: Called once for each run, perhaps before this returns.
            options: None leaves all to the buckets.
            deadline_ns: 0 starts the timeout now.
        Returns:
            Whether some operation waits for another site.
        """
        count, data, starts, lengths = batch.count, batch.data, batch.name_starts, batch.name_lengths
        buckets = self._store.buckets
        digest.name_digests(count, data, starts, lengths, batch.digests, buckets.hasher)
        if tagged := buckets.tagged:
            digest.apply_tags(count, data, starts, lengths, batch.digests, tagged, buckets.hasher)
        batch.link()
        flight = Flight(
            batch,
            stops,
            done,
            monotonic_ns(self._store.clock),
            deadline_ns or self.deadline_ns(options),
            options,
        )
        self.run(flight, _CLIENT)
        return flight.is_far

    def run(self, flight: Flight, source: int) -> None:
        """Route, apply and send a batch; ``source`` says where it comes from (``quorum``)."""
        self._peers.hold()
        try:
            found = ticket = 0
            if self._admit(flight, source):
                if self._store.buckets.unbatched:
                    refusals.leave_unbatched(flight.batch, source == _CLIENT)
                found = self.route(flight, source)
                if (
                    flight.batch.has_contexts()
                    and flight.batch.has_place(_OTHER)
                    and not self.may_forward_contexts()
                ):
                    context_routing.keep_from_older_nodes(flight.batch)
                if flight.batch.writes and self.touched.is_recording:
                    self.touched.note_batch(flight.batch)
                ticket = self._apply(flight, source)
            self.ask(flight, ticket)
            # These come last, because their answers may come at once and join the values of ``_apply``.
            if found & _HAS_FALLBACKS and flight.batch.has_place(columns.FALLBACK):
                self._run_as_fallback(flight)
            if flight.batch.has_place(_ASKING):
                self._run_updates(flight)
        finally:
            self._peers.flush()

    def _admit(self, flight: Flight, source: int) -> bool:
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
        cold_reads = self._store.cold_reads
        cold_reads.defers = source in (_CLIENT, _PEER) and not flight.is_part
        try:
            stored = self._store.read(batch)
        except ColdRead as cold:
            cold_reads.defers = False
            stored = self._read_warm(flight, cold, source == _PEER)
        finally:
            cold_reads.defers = False
        flight.stored = stored
        if stored.taken < batch.count:
            refusals.leave(batch, stored.taken)
        return True

    def _read_warm(self, flight: Flight, cold: ColdRead, is_forwarded: bool) -> ReadBatch:
        """Leave the operations that would wait for the disk, and read the sets of the others."""
        if (is_forwarded or len(cold.digests) > 1) and not self._store.cold_reads.is_saturated:
            self._store.cold_reads.fetch(cold)
        digests = refusals.leave_cold(flight.batch, flight.stops, cold.digests, is_forwarded)
        return self._store.read(flight.batch, digests)

    def route(self, flight: Flight, source: int) -> int:
        """Find the coordinator of each operation, and refuse operations that cannot get their quorum now."""
        options, found, selector = flight.options, 0, self.quorums.selector
        has_contexts = flight.batch.has_contexts()
        for span in flight.batch.spans:
            if span.bucket.is_exact:
                self.protocol.route(flight, span, source, self.view)
                continue
            last_rules = self._last_rules
            if last_rules is not None and last_rules[0] is span.bucket.properties and options is None:
                table, r, w, pr, pw, next_w, next_pw = last_rules[1]
            else:
                table, r, w, pr, pw, next_w, next_pw = self._rules_of(span.bucket, options)
            follows_gets = span.writes and has_contexts and 0 < table.n < table.nodes
            if (selector is not None or follows_gets) and source == _CLIENT and not flight.are_updates:
                ranges = (
                    [*selector.tables(flight, span, table)] if selector else [(span.first, span.stop, table)]
                )
                if follows_gets and not flight.is_part:
                    ranges = context_routing.follow_gets(flight, span, self.routes, ranges)
                for first, stop, chosen in ranges:
                    found |= flight.tally.route(
                        first, stop, chosen, r, w, pr, pw, source, False, next_w, next_pw
                    )
                continue
            routed = flight.tally.route(
                span.first, span.stop, table, r, w, pr, pw, source, flight.are_updates, next_w, next_pw
            )
            if (
                source == _CLIENT
                and not routed & _CROSS_SITE
                and options is None
                and flight.batch.has_place(_OTHER)
            ):
                is_hop_slow = has_contexts and not self.has_sites and self._peers.limits.request_extra_ms > 0
                direct_reads.choose(
                    flight,
                    span,
                    self.routes,
                    self._store,
                    self.quorums.differences.large_buckets,
                    is_hop_slow,
                )
            found |= routed
        flight.is_far |= found & _CROSS_SITE != 0
        if found & _HAS_UPDATES:
            flight.routes = self.routes
        if found & _REFUSED:
            refused = refusals.set_refusal_errors(
                flight.batch, self.routes, options, self.health, source == _CLIENT
            )
            self._instruments.refused.value += refused
        return found

    def _rules_of(self, bucket: Bucket, options: RequestOptions | None) -> Rules:
        """Find the replicas and quorums of a bucket, and remember them for the next batch."""
        properties = bucket.properties
        targets = self.view.targets(properties.n, bucket.name)
        now = self.routes.widened(quorum_sizes_of(properties, options, targets.n), targets.n)
        then = quorum_sizes_of(properties, options, (targets.also or targets).n)
        rules = (self.routes.table(bucket), *now, then.w, then.pw)
        # Of two buckets with the same properties one may be changing its N, or its coordinators.
        if options is None and not (self.view.layout.resized or self.has_earlier):
            self._last_rules = properties, rules
        return rules

    def _apply(self, flight: Flight, source: int) -> int:
        """Do this node's part of a batch; returns the ticket of the write."""
        if flight.stored is None or not flight.batch.has_place(_HERE):
            return 0
        try:
            has_asked = self._has_replicas and source == _ASKED
            ticket = self._store.apply(
                flight.batch, flight.stored, self._has_replicas and not has_asked, has_asked
            )
        except StorageError as error:
            self._fail_writes(flight, source, error)
            ticket = 0
        flight.applied_at = self._store.applied_at
        return ticket

    def _fail_writes(self, flight: Flight, source: int, error: StorageError) -> None:
        """The local engine has refused a batch. Another replica may coordinate the writes of clients."""
        failed = refusals.fail_writes(flight.batch, error)
        self.health.look()
        if source != _PEER:
            refusals.leave_to_others(flight.batch, failed, self.routes, self.node)

    def ask(self, flight: Flight, ticket: int) -> None:
        """Send a batch to the other nodes once the local replica has done it, and answer the decided runs.

        Args:
            ticket: The engine's ticket for the local write; 0 if nothing was stored.
        """
        self.quorums.ask(flight, ticket)

    # Operations that leave their batch.

    def _run_updates(self, flight: Flight) -> None:
        """Run the operations on keys with an update, after a read of these keys."""
        index = _with_place(flight.batch, columns.ASKING)
        question = flight.batch.pick(index, reading=True)
        part = self._part_of(flight, index)
        part.are_updates = True
        flight.is_far |= self.updates.run(part, question)

    def _run_as_fallback(self, flight: Flight) -> None:
        """Run the operations none of whose primaries can be reached, on the hints that this node keeps."""
        part = self._part_of(flight, _with_place(flight.batch, columns.FALLBACK))
        self._store.lay_out(part.batch)
        part.is_fallback = True
        self.route(part, quorum.AS_FALLBACK)
        self.ask(part, self._fallback.apply(part, self.view))

    def _retry_misrouted(self, now_ns: int) -> None:
        """Route the misrouted operations again. They form a batch, so those on one key keep their order."""
        misrouted, self.quorums.misrouted = self.quorums.misrouted, []
        for flight, index in misrouted:
            flight.open -= 1
            if now_ns >= flight.deadline_ns:
                self.quorums.decide(flight, flight.tally.finish(index))
                continue
            for i in np.frombuffer(index, np.int32).tolist():
                del flight.batch.errors[i]
            self.run(self._part_of(flight, index), quorum.CLIENT)

    def _part_of(self, flight: Flight, index: bytes) -> Flight:
        """Some operations as a batch of their own, whose answers go back into ``flight``."""
        batch = flight.batch.pick(index)
        batch.link()

        def done(answered: columns.Batch, runs: Sequence[int]) -> None:
            failures = encode_failures(answered.errors, 0, answered.count) if answered.errors else b""
            self.take_local_answers(
                flight, index, packets.encode_answers(answered, 0, answered.count, failures)
            )

        part = Flight(
            batch, [batch.count], done, monotonic_ns(self._store.clock), flight.deadline_ns, flight.options
        )
        part.is_part = True
        flight.open += 1
        return part

    def take_local_answers(self, flight: Flight, index: bytes, answers: bytes) -> None:
        """Take the answers of operations that have run apart on this node."""
        self.quorums.take_answers(flight, self.node, index, answers)


def _with_place(batch: columns.Batch, place: int) -> bytes:
    """The indices of the operations with this value in the column ``places``, int32 each."""
    return array("i", [i for i in range(batch.count) if batch.places[i] == place]).tobytes()
