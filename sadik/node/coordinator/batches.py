"""Request coordination (Dynamo 4.5): route a batch, apply it locally, and send it to the replicas.

Every batch takes this path, in a cluster of any size. Batches come from clients (``submit``) and from other
nodes (``forwards.py``). Kernels do the work for each operation. A *run* is the consecutive operations of one
client or forwarding node, which are answered together. A *share* is the part of a batch that goes to one
node. A *span* is a range of operations on one bucket. A *ticket* identifies an engine write, so that its
fsync can be awaited. The status AGAIN returns an operation to its caller, which retries it in a command
handler (the *slow path*).

- *Route*: one of the key's primaries coordinates each operation. An operation that cannot reach its quorum
  with the live nodes is rejected immediately.
- *Apply*: the local replica executes its operations before anything is sent.
- *Send*: ``quorum_tracker.py``, which describes the quorum protocol, sends each node its share, counts the
  replies, and answers the clients.

Each operation has a *place*, in the column ``Batch.routing``. It starts as HERE, and each step may change it.
Routing (``Tally.route``) skips END, and the local replica applies only HERE.

| place | the operation | set by |
|---|---|---|
| HERE | is coordinated by this node, as one of its replicas | routing |
| HERE_BLIND | is a read coordinated here, without a usable local copy | routing, ``reads/direct_reads.py`` |
| OTHER | is forwarded to its coordinator | routing |
| ASKING | is coordinated here, but only after a quorum read of its key | routing; ``_apply`` |
| FALLBACK | is coordinated here, because no primary is reachable | routing |
| END | is not run, or not any further: its status is final | any step (``refusals.py``) |

Routing also depends on the *source* of the batch:

| source | the batch | created in |
|---|---|---|
| CLIENT | may be forwarded | ``submit``, ``_retry_misrouted`` |
| PEER | must not be forwarded, for example because it was forwarded already | ``forwards.py`` |
| ASKED | has the ASKING operations of another batch, after their quorum read | ``updates.py`` |
| AS_FALLBACK | has the FALLBACK operations of another batch | ``_run_as_fallback`` |
| READER | has reads that this node coordinates, whichever nodes store the keys | ``updates.py`` |

Some operations run in a *sub-batch*, and their results are copied back into the original batch:

- An update needs the old value, so its key is first read from R replicas (``updates.py``).
- If no primary is reachable, this node coordinates as a fallback (``fallback.py``).
- A strongly consistent bucket has its own replication protocol (``protocol.py``).

An operation whose record is *cold* (not in the page cache) gets the status AGAIN, because only its caller can
wait for the disk.

This module does not use the event loop. Its callers report new views, broken links and timer ticks.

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
from sadik.node.coordinator import context_routing, refusals
from sadik.node.coordinator.fallback import FallbackCoordinator, MissedWrites
from sadik.node.coordinator.pending_batch import Done, PendingBatch
from sadik.node.coordinator.protocol import BucketProtocol
from sadik.node.coordinator.quorum_errors import encode_failures, set_refusal_errors
from sadik.node.coordinator.quorum_tracker import QuorumTracker
from sadik.node.coordinator.reads import direct_reads
from sadik.node.coordinator.reads.differences import DivergentReads
from sadik.node.coordinator.reads.read_repair import ReadRepair
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.routing_inputs import RoutingInputs
from sadik.node.coordinator.touched import TouchedKeys
from sadik.node.coordinator.updates import Updates
from sadik.node.data.batch_store import AFTER_QUORUM_READ, BEFORE_QUORUM_READ, NO_QUORUM_READ, BatchSpan
from sadik.node.data.store import Store
from sadik.node.health import NodeHealth
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.selection_policy import ReplicaSelection
from sadik.node.quorums.sizes import QuorumSizes, quorum_sizes_of
from sadik.node.repair.hints.store import HintStore
from sadik.storage.cold_reads import ColdRead
from sadik.storage.engine import ReadBatch
from sadik.storage.service import SyncService

TICK_MS: Final = 50
"""The interval at which a coordinator checks for timeouts, and retries misrouted operations."""
TIMEOUT_MS_MAX: Final = 1 << 40
"""Longer timeouts are capped at these 35 years, so that a deadline fits in 64 bits."""

# Module-level copies, which the compiled module reads without an attribute lookup.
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


class QuorumPlan:
    """A bucket's routing table and quorum sizes, and the properties from which they were computed.

    Attributes:
        next_w, next_pw: During rebalancing, the second quorum that a write needs, among the next replicas.
    """

    def __init__(
        self, properties: BucketProperties, table: quorum.Table, sizes: QuorumSizes, next_sizes: QuorumSizes
    ) -> None:
        self.properties = properties
        self.table = table
        self.r, self.w, self.pr, self.pw = sizes
        self.next_w, self.next_pw = next_sizes.w, next_sizes.pw

    def route(self, pending: PendingBatch, first: int, stop: int, table: quorum.Table, source: int) -> int:
        """Call ``Tally.route`` with these quorum sizes, for the operations ``first`` <= i < ``stop``."""
        r, w, pr, pw = self.r, self.w, self.pr, self.pw
        return pending.tally.route(
            first, stop, table, r, w, pr, pw, source, pending.are_updates, self.next_w, self.next_pw
        )


class BatchCoordinator:
    """Coordinates batches: it routes their operations, applies them locally, and replicates them.

    Attributes:
        view: The current layout and set of live nodes.
        routes: The coordinator of each partition in that view.
        layout_mark: ``Layout.mark`` of that view. A newer layout has a higher mark.
        is_alone, has_others: This is a single-node cluster (``View.alone``), and the opposite.
        takeover_tag: A number that is equal on two nodes if they agree on who is demoted (``Routes.tag``).
        is_changing_coordinators: Some keys may be moving to another coordinator. This and the fields
            above are copied from ``routes``, because every request reads them.
        has_sites: The cluster has several sites.
        protocol: Routes and runs the operations on strongly consistent buckets.
        touched: The keys used since a takeover, with which a former coordinator detects conflicts.
        awake_until_ns: If the monotonic clock is past this time, the event loop has been blocked since its
            last tick, and the process may have been paused (``resume_guard.py``).
        now_ns: Returns the monotonic time.
        quorums: Tracks the batches that are waiting for replies.
        updates: Runs read-modify-writes: a quorum read, followed by the write.
        on_layout_mismatch: Called with a peer whose request shows that it has a different layout than this
            node.
        may_forward_contexts: Returns False while a connected peer may run a version that is too old to accept
            forwarded operations with a causal context.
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
        on_layout_mismatch: Callable[[NodeId], None],
        instruments: CoordinatorInstruments,
        read_repair: ReadRepair | None = None,
        replica_selection: ReplicaSelection | None = None,
    ) -> None:
        self.node = node
        self.health = health
        self.now_ns = store.clock.monotonic_ns
        self.on_layout_mismatch = on_layout_mismatch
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
            run_strong=lambda pending, index: self.protocol.run(pending, index, self.view),
            differences=DivergentReads(
                store, peers, instruments, self.run, lambda item: fallback.merge(item, self.view), read_repair
            ),
            health=self.health,
            instruments=instruments,
            policy=replica_selection,
        )
        self.updates = Updates(self, store, hints, fallback, instruments.refused)
        self.on_routes(Routes(RoutingInputs(view)))

    def __len__(self) -> int:
        return len(self.quorums.in_flight)

    @property
    def bytes_held(self) -> int:
        """The estimated memory of the batches in flight."""
        return self.quorums.bytes_held

    def deadline_ns(self, options: RequestOptions | None = None) -> int:
        """Return the monotonic time at which a request that starts now times out."""
        timeout_ms = self._timeout_ms if options is None or options.timeout_ms is None else options.timeout_ms
        return monotonic_ns(self._store.clock) + min(timeout_ms, _TIMEOUT_MS_MAX) * 1_000_000

    def set_protocol(self, protocol: BucketProtocol) -> None:
        self.protocol = protocol

    def set_timeout(self, timeout_ms: int) -> None:
        """Change the default timeout, which applies to requests that do not specify one."""
        self._timeout_ms = timeout_ms

    def overload(self) -> Overloaded | None:
        """Return the error for new requests if the batches in flight exceed their memory limit, or None."""
        if self.quorums.bytes_held <= self._bytes_max:
            return None
        return Overloaded("too many requests are waiting for other nodes; try again later")

    def has_recent_cold_reads(self) -> bool:
        """Return True if recent reads have needed records that were not in the page cache."""
        return self._store.cold_reads.is_active

    def refuse(self, pending: PendingBatch, error: SadikError) -> None:
        """Fail all operations of a batch with the same error, before any of them has run."""
        self._instruments.refused.value += pending.batch.count
        refusals.refuse(pending.batch, error)

    # Events: new routes, broken links and timer ticks.

    def on_routes(self, routes: Routes) -> None:
        """Adopt new routes, after a change of the layout, of the live nodes or of a coordinator."""
        self.routes, self.view = routes, routes.view
        self.layout_mark = self.view.layout.mark
        self.is_alone = self.view.alone
        self.has_others = not self.is_alone
        self.takeover_tag = routes.tag
        self.is_changing_coordinators = routes.is_changing_coordinators
        # Limit backdating (``data/fence.py``): a series of increments stays above the deletes of unreachable
        # nodes, and a fallback's update above those from before this change.
        self._store.backdating.note_routes(unreachable=self.view.up.count(False))
        self.has_sites = len(self.view.site_names) > 1
        # A one-entry cache, for the most recently routed bucket (``_plan_of``).
        self._last_plan: QuorumPlan | None = None
        self.quorums.on_routes(routes)

    def oldest_view(self) -> int:
        """Return the number of the oldest view that routed a batch in flight, or else the current one.

        Rebalancing waits for this, because a batch from an earlier view may not write to the next replicas.
        """
        return next(iter(self.quorums.in_flight.values()), self.view.number)

    def check_layout(self, node: NodeId, mark: int) -> None:
        """Compare this node's layout with that of a peer that has forwarded a request.

        Args:
            mark: ``Layout.mark`` of the layout by which the peer chose this node as coordinator.
        Raises:
            Misrouted: The peer's layout is newer. Under this node's older layout, the write quorum might be
                smaller or consist of other nodes.
        """
        own_mark = self.layout_mark
        if mark != own_mark:
            self.on_layout_mismatch(node)
        if mark > own_mark:
            raise Misrouted(f"node {self.node} has not received the latest layout yet; nothing was done")

    def on_link_down(self, node: NodeId, reason: str) -> None:
        """Abandon the outstanding requests to a disconnected node. It may still have received them."""
        self.quorums.unanswered.on_link_down(node, reason)

    def on_tick(self, now_ns: int) -> None:
        """Retry misrouted operations, hedge slow reads, and time out overdue requests."""
        self._retry_misrouted(now_ns)
        self.quorums.on_tick(now_ns)

    # Route, apply, send.

    def submit(
        self,
        batch: columns.Batch,
        stops: list[int],
        done: Done,
        options: RequestOptions | None = None,
        deadline_ns: int = 0,
    ) -> bool:
        """Run the fast-path operations that this node's clients have sent in one turn.

        The coordinator takes ownership of the batch. An operation that ends with the status AGAIN, LIMIT or
        CLOCK was not completed, and the caller must retry it on the slow path.

        Args:
            stops: The exclusive end index of each client's run.
            done: Receives each run exactly once, when it is decided. It may be called before this returns.
            options: The quorums and timeout of the request. None uses the buckets' properties.
            deadline_ns: The monotonic deadline. 0 starts the timeout now.
        Returns:
            Whether some operation needs a reply from another site.
        """
        count, data, starts, lengths = batch.count, batch.data, batch.name_starts, batch.name_lengths
        buckets = self._store.buckets
        digest.name_digests(count, data, starts, lengths, batch.digests, buckets.hasher)
        # Some buckets change the digests of their keys, for example so that keys with one hash tag share a
        # partition.
        if placement_rules := buckets.placement_rules:
            digest.apply_tags(count, data, starts, lengths, batch.digests, placement_rules, buckets.hasher)
        # This chains the operations on each address, so it needs the final digests.
        batch.link()
        pending = PendingBatch(
            batch,
            stops,
            done,
            monotonic_ns(self._store.clock),
            deadline_ns or self.deadline_ns(options),
            options,
        )
        self.run(pending, _CLIENT)
        return pending.is_cross_site

    def run(self, pending: PendingBatch, source: int) -> None:
        """Route, apply and send a batch, whose ``source`` is CLIENT, PEER or ASKED.

        ``send`` may answer some runs at once, but none with an ASKING or FALLBACK operation. Those stay
        undecided until their sub-batch has finished, so the caller's ``done`` has not seen them yet. If the
        batch waits for nothing else, it is never listed as in flight: its sub-batches are, and their
        callbacks refer to it. ``PendingBatch`` has the rules for ``outstanding``.
        """
        # Buffer outgoing messages until ``flush``, so that those for one node share a frame.
        self._peers.hold()
        try:
            route_flags = ticket = 0
            if self._admit(pending, source):
                # These are the buckets that are paused, or have a conflict resolver.
                if self._store.buckets.slow_path_only:
                    refusals.leave_slow_path_buckets(pending.batch, source == _CLIENT)
                route_flags = self.route(pending, source)
                if (
                    pending.batch.has_contexts()
                    and pending.batch.has_place(_OTHER)
                    and not self.may_forward_contexts()
                ):
                    context_routing.withhold_contexts(pending.batch)
                # A former coordinator may still be updating these keys, and will ask for conflicts. Plain
                # reads cause none: its update is not acknowledged yet, so it can be ordered after them.
                if pending.batch.writes and self.touched.is_recording:
                    self.touched.log_batch(pending.batch)
                ticket = self._apply(pending, source)
            # A batch that was not admitted has only the place END. This delivers it, and no sub-batch runs.
            self.send(pending, ticket)
            # Sub-batches run last, because they may finish at once and append to the results of ``_apply``.
            if route_flags & _HAS_FALLBACKS and pending.batch.has_place(columns.FALLBACK):
                self._run_as_fallback(pending)
            if pending.batch.has_place(_ASKING):
                self._run_updates(pending)
        finally:
            self._peers.flush()

    def _admit(self, pending: PendingBatch, source: int) -> bool:
        """Check for overload, and read the batch's version sets from the local replica.

        Returns:
            False if all operations have ended: they were rejected, or were left to the slow path.
        """
        batch = pending.batch
        if (overload := self.overload()) is not None:
            self.refuse(pending, overload)
            return False
        try:
            self._store.resolve_buckets(batch)
        except SadikError:
            # A new bucket cannot be persisted, for example on a full disk. On the slow path, each write gets
            # its own error, and the reads still succeed.
            refusals.leave_to_slow_path(batch, first=0)
            return False
        cold_reads = self._store.cold_reads
        # While ``defers`` is set, a read of a cold record raises ``ColdRead`` instead of blocking.
        cold_reads.defers = source in (_CLIENT, _PEER) and not pending.is_sub_batch
        try:
            stored = self._store.read(batch)
        except ColdRead as cold:
            cold_reads.defers = False
            stored = self._read_warm(pending, cold, source == _PEER)
        finally:
            cold_reads.defers = False
        pending.stored = stored
        # The engine reads a limited number of bytes at once, so it may have skipped the last operations.
        if stored.taken < batch.count:
            refusals.leave_to_slow_path(batch, first=stored.taken)
        return True

    def _read_warm(self, pending: PendingBatch, cold: ColdRead, is_forwarded: bool) -> ReadBatch:
        """Give AGAIN to operations that would block on the disk, and read the version sets of the rest."""
        # Start loading the records now, all together, so that they are on their way when the operations are
        # retried. A client's single cold record is left to its retry, which fetches it.
        if (is_forwarded or len(cold.digests) > 1) and not self._store.cold_reads.is_saturated:
            self._store.cold_reads.fetch(cold)
        digests = refusals.leave_cold(pending.batch, pending.stops, cold.digests, is_forwarded)
        return self._store.read(pending.batch, digests)

    def route(self, pending: PendingBatch, source: int) -> int:
        """Choose the coordinator of each operation, and reject those that cannot reach their quorum.

        Returns:
            The union of the flags of ``Tally.route``, such as ``quorum.NO_QUORUM``.
        """
        options, route_flags = pending.options, 0
        has_contexts = pending.batch.has_contexts()
        for span in pending.batch.spans:
            if span.bucket.is_strong:
                self.protocol.route(pending, span, source, self.view)
            else:
                route_flags |= self._route_span(pending, span, source, has_contexts)
        pending.is_cross_site |= route_flags & _CROSS_SITE != 0
        if route_flags & _HAS_UPDATES:
            # If the coordinators change while these updates are in flight, ``takeover/conflicts.py`` finds
            # the batch by this field.
            pending.routes = self.routes
        if route_flags & _REFUSED:
            # Only a client's operations can be relayed. A forwarded one gets an error for its sender.
            if source == _CLIENT:
                refusals.leave_relayed(pending.batch, self.routes)
            refused = set_refusal_errors(pending.batch, self.routes, options, self.health)
            self._instruments.refused.value += refused
        return route_flags

    def _route_span(self, pending: PendingBatch, span: BatchSpan, source: int, has_contexts: bool) -> int:
        """Route the operations on one eventually consistent bucket, and return the kernel's flags."""
        plan = self._plan_of(span.bucket, pending.options)
        table = plan.table
        # A put with a context prefers the replica that answered the get which issued the context. That
        # matters only if some nodes are not replicas, because a replica coordinates its own puts.
        puts_prefer_replica = span.writes and has_contexts and 0 < table.n < table.nodes
        has_preferences = puts_prefer_replica or self.quorums.selector is not None
        if has_preferences and source == _CLIENT and not pending.are_updates:
            # There are no direct reads here, because they would override the preferred coordinators.
            return self._route_by_preference(pending, span, plan, puts_prefer_replica)
        route_flags = plan.route(pending, span.first, span.stop, table, source)
        # Some reads that would be forwarded are cheaper to coordinate here (``reads/direct_reads.py``). Not
        # across sites, where each replica would send its whole record, and only with the bucket's quorums,
        # for which ``Routes.direct_partitions`` is computed.
        if (
            source == _CLIENT
            and not route_flags & _CROSS_SITE
            and pending.options is None
            and pending.batch.has_place(_OTHER)
        ):
            # ``request_extra_ms`` is positive if some link has a long round trip.
            is_hop_slow = has_contexts and not self.has_sites and self._peers.limits.request_extra_ms > 0
            large_buckets = self.quorums.differences.large_buckets
            direct_reads.choose(pending, span, self.routes, self._store, large_buckets, is_hop_slow)
        return route_flags

    def _route_by_preference(
        self, pending: PendingBatch, span: BatchSpan, plan: QuorumPlan, puts_prefer_replica: bool
    ) -> int:
        """Route a span in ranges, each with the table that a policy or a put's context prefers."""
        ranges = [(span.first, span.stop, plan.table)]
        if self.quorums.selector is not None:
            ranges = [*self.quorums.selector.tables(pending, span, plan.table)]
        if puts_prefer_replica and not pending.is_sub_batch:
            ranges = context_routing.route_puts_after_gets(pending, span, self.routes, ranges)
        route_flags = 0
        for first, stop, table in ranges:
            route_flags |= plan.route(pending, first, stop, table, _CLIENT)
        return route_flags

    def _plan_of(self, bucket: Bucket, options: RequestOptions | None) -> QuorumPlan:
        """Return a bucket's routing table and quorum sizes, which are cached for the next batch."""
        properties, plan = bucket.properties, self._last_plan
        # Identity is enough for the comparison, because a change of a bucket replaces its properties.
        if plan is not None and plan.properties is properties and options is None:
            return plan
        targets = self.view.targets(properties.n, bucket.name)
        # R grows while replicas are copying lost data back. ``targets.also`` has the next replicas.
        sizes = self.routes.widened(quorum_sizes_of(properties, options, targets.n), targets.n)
        next_sizes = quorum_sizes_of(properties, options, (targets.also or targets).n)
        plan = QuorumPlan(properties, self.routes.table(bucket), sizes, next_sizes)
        # Two buckets may share their properties. They are routed alike, except while one changes its N or its
        # coordinators, so nothing is cached then.
        if options is None and not (self.view.layout.resized or self.is_changing_coordinators):
            self._last_plan = plan
        return plan

    def _apply(self, pending: PendingBatch, source: int) -> int:
        """Apply a batch to the local replica, and return the ticket of its write, or 0 if none."""
        if pending.stored is None or not pending.batch.has_place(_HERE):
            return 0
        if self.is_alone:
            # The local copy is the only one, so all operations run.
            stage = NO_QUORUM_READ
        elif source == _ASKED:
            # The local copy includes the replies of a quorum. All operations run, and updates are backdated.
            stage = AFTER_QUORUM_READ
        else:
            # Routing has given the updates ASKING. The kernel adds the operations that would create a
            # collection, and the later ones on their keys, because other replicas may have a value there.
            stage = BEFORE_QUORUM_READ
        try:
            ticket = self._store.apply(pending.batch, pending.stored, stage)
        except StorageError as error:
            self._fail_writes(pending, source, error)
            ticket = 0
        pending.applied_at = self._store.applied_at
        return ticket

    def _fail_writes(self, pending: PendingBatch, source: int, error: StorageError) -> None:
        """Fail the writes that the local engine has refused. Another replica may retry those of clients."""
        failed = refusals.fail_writes(pending.batch, error)
        self.health.check()
        # For a forwarded write, its sender chooses the other replica when it gets the error.
        if source != _PEER:
            refusals.retry_elsewhere(pending.batch, failed, self.routes, self.node)

    def send(self, pending: PendingBatch, ticket: int) -> None:
        """Send a locally applied batch to the other nodes, and answer the runs that are already decided.

        Args:
            ticket: The engine's ticket for the local write; 0 if nothing was stored.
        """
        self.quorums.send(pending, ticket)

    # Operations that run in a sub-batch.

    def _run_updates(self, pending: PendingBatch) -> None:
        """Run the operations on keys that have an update, after a quorum read of those keys."""
        index = _indices_where(pending.batch, columns.ASKING)
        reads = pending.batch.pick(index, reading=True)
        sub_batch = self._sub_batch(pending, index)
        sub_batch.are_updates = True
        pending.is_cross_site |= self.updates.run_sub_batch(sub_batch, reads)

    def _run_as_fallback(self, pending: PendingBatch) -> None:
        """Coordinate the operations that have no reachable primary, with this node's hints as their store."""
        sub_batch = self._sub_batch(pending, _indices_where(pending.batch, columns.FALLBACK))
        self._store.resolve_buckets(sub_batch.batch)
        sub_batch.is_fallback = True
        self.route(sub_batch, quorum.AS_FALLBACK)
        self.send(sub_batch, self._fallback.apply(sub_batch, self.view))

    def _retry_misrouted(self, now_ns: int) -> None:
        """Route misrouted operations again, as one sub-batch, so that those on one key keep their order."""
        misrouted, self.quorums.misrouted = self.quorums.misrouted, []
        for pending, index in misrouted:
            # The batch now waits for the sub-batch instead of this entry.
            pending.outstanding -= 1
            if now_ns >= pending.deadline_ns:
                # The operations keep their ``Misrouted`` errors.
                self.quorums.decide(pending, pending.tally.finish(index))
                continue
            for i in np.frombuffer(index, np.int32).tolist():
                del pending.batch.errors[i]
            self.run(self._sub_batch(pending, index), quorum.CLIENT)

    def _sub_batch(self, pending: PendingBatch, index: bytes) -> PendingBatch:
        """Copy the operations ``index`` into a sub-batch, whose results are copied back into ``pending``."""
        batch = pending.batch.pick(index)
        batch.link()

        def done(answered: columns.Batch, runs: Sequence[int]) -> None:
            failures = encode_failures(answered.errors, 0, answered.count) if answered.errors else b""
            self.take_local_answers(
                pending, index, packets.encode_answers(answered, 0, answered.count, failures)
            )

        sub_batch = PendingBatch(
            batch, [batch.count], done, monotonic_ns(self._store.clock), pending.deadline_ns, pending.options
        )
        sub_batch.is_sub_batch = True
        # The parent waits for the sub-batch. ``done`` subtracts this, in ``take_answers``.
        pending.outstanding += 1
        return sub_batch

    def take_local_answers(self, pending: PendingBatch, index: bytes, answers: bytes) -> None:
        """Copy into a batch the encoded results of operations that have run separately on this node."""
        self.quorums.take_answers(pending, self.node, index, answers)


def _indices_where(batch: columns.Batch, place: int) -> bytes:
    """Return the packed int32 indices of the operations that have this place."""
    return array("i", [i for i in range(batch.count) if batch.routing[i] == place]).tobytes()
