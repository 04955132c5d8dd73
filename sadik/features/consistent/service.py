"""The service that runs all strongly consistent buckets of one node.

It opens and closes a ``StrongBucket`` as bucket properties change, and passes on the node's events and
messages. It also limits concurrent elections, and gives the replicas a new incarnation (``voting.Voter``)
when the disk may have lost data. ``voting.py`` describes the protocol and its vocabulary.

Invariant: a new incarnation is stored before the evidence of the loss is gone. After a crash the replica
would otherwise vote as before, could form a majority with a lagging replica, and drop a confirmed write.

evidence                 renewed by             stored before the evidence goes, because
``--accept-loss``        ``__init__``           it saves and syncs, or else the node does not start
an old copy of the disk  ``on_old_disk``        it saves, and ``Node._adopt_disk`` syncs before the start
``Engine.in_doubt``      ``_record_data_loss``  ``before_accepting_loss`` saves it, and the node syncs

A *staged copy* is the new form of a bucket that is being converted (``prepare``). It has a hard state but no
``StrongBucket`` yet, and gets a new incarnation on the same occasions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Final

from sadik.comms.peers import Peers
from sadik.env.awaiting import until
from sadik.env.entropy import Entropy
from sadik.errors import StorageError, Unavailable
from sadik.features.consistent import expiry
from sadik.features.consistent.bucket import ElectionCounts, StrongBucket
from sadik.features.consistent.election import Answers, poll_replicas
from sadik.features.consistent.hard_state import HardState, is_hard_state
from sadik.features.consistent.messages import Compare, Join, Message, NoLeader, Poll
from sadik.features.consistent.report import unready_partition
from sadik.features.consistent.sessions import ReplicaSession, ReplicaSessions
from sadik.features.consistent.term import Term
from sadik.features.consistent.voting import INTACT, Ballot, Position, Voter, source_of
from sadik.ids import NodeId
from sadik.members.membership import Membership
from sadik.members.view import View
from sadik.node.buckets.bucket import Bucket
from sadik.node.data.items import bucket_of
from sadik.node.data.store import Store
from sadik.node.hooks import Feature
from sadik.storage.engine import Entry
from sadik.storage.service import SyncService

BUCKETS_MAX: Final = 64
"""The maximum number of strongly consistent buckets. Each has its own elections and tables in memory."""
_CURRENT_MS: Final = 500
"""The timeout of ``wait_until_current`` on fast links."""
_ELECTIONS_MAX: Final = 4
"""The most elections that a node holds at once. More would make links and answers time out."""


class StrongService(Feature):
    """Opens each strongly consistent bucket, and dispatches messages, views and ticks to it.

    Args:
        on_routes_changed: Called when a partition may have another leader.
        has_lost_data: The operator has declared that the disk may lack data (``--accept-loss``).
        always_syncs: See ``HardState``.

    Raises:
        StorageError: The new incarnations that record such a loss cannot be persisted.

    Attributes:
        buckets: The strongly consistent buckets by name.
    """

    def __init__(
        self,
        me: NodeId,
        *,
        store: Store,
        sync: SyncService,
        peers: Peers,
        members: Membership,
        on_routes_changed: Callable[[], None],
        entropy: Entropy,
        timeout_ms: int,
        has_lost_data: bool,
        always_syncs: bool,
    ) -> None:
        self.buckets: dict[bytes, StrongBucket] = {}
        self._members, self._on_routes_changed = members, on_routes_changed
        self.counts = ElectionCounts()
        # By name, the storage space in which each of ``buckets`` was opened.
        self._spaces: dict[bytes, int] = {}
        self._me = me
        self._store = store
        self._sync = sync
        self._always_syncs = always_syncs
        self._view = members.view
        self._entropy = entropy
        self._timeout_ms = timeout_ms
        self._sessions = ReplicaSessions(peers, self._on_new_session)
        peers.watch(lambda identity: self._on_link(identity.node), lambda node, reason: self._on_link(node))
        self._degraded: Collection[NodeId] = frozenset()
        self._memory, self._is_full = store.memory, False
        # The first tick sets this, and ``close`` resets it. Only in between does the node take part.
        # ``Node.close`` stops the ticks before it calls ``close``.
        self._is_running = False
        self._is_tick_due = False
        self._had_unverified_keys = False
        # By storage space, the hard states of staged copies whose new incarnation is not stored yet.
        self._unsaved_staged: dict[int, HardState] = {}
        for name in store.buckets.names():
            self.on_bucket(name)
        self._record_data_loss()
        if has_lost_data:
            self._renew_incarnations()
            if self.buckets or self._unsaved_staged:
                # The operator gives the option only once, so the new incarnations must survive a power cut.
                self._save_incarnations()
                sync.sync_now()

    def on_bucket(self, name: bytes) -> None:
        """Open, close or update a bucket whose properties have changed."""
        current = self._store.buckets.get(name)
        # A strongly consistent bucket keeps its space even in a flush. Only a conversion or removal changes
        # it.
        if name in self.buckets and self._spaces[name] != current.space:
            self._close(name)
        latest_staged_space = current.conversion_space_max
        if current.staged is None and latest_staged_space > current.space:
            # The staged copy has ended, but the bucket has not switched to its space. So the
            # conversion was cancelled, and the hard state from ``prepare`` is garbage.
            self._remove_hard_state(latest_staged_space)
        if not current.properties.consistent:
            return
        if name not in self.buckets:
            self._open(current)
        self.buckets[name].on_view(self._view)
        if current.conversion is not None:
            # Clients may be waiting for the first election.
            self._tick_soon()

    def _open(self, bucket: Bucket) -> None:
        """Create the ``StrongBucket`` of a bucket, at startup or when it becomes strongly consistent."""
        self._spaces[bucket.name] = bucket.space
        strong_bucket = self.buckets[bucket.name] = StrongBucket(
            self._hard_state_of(bucket),
            self._me,
            sessions=self._sessions,
            clock=self._store.clock,
            entropy=self._entropy,
            members=self._members.present,
            may_elect=self._may_elect,
            on_routes_changed=self._on_routes_changed,
            on_vacancy=self._tick_soon,
            timeout_ms=self._timeout_ms,
            counts=self.counts,
        )
        strong_bucket.degraded = self._degraded
        if self._unsaved_staged.pop(bucket.space, None) is not None:
            # The staged copy's new incarnation was never stored, so the bucket has loaded the old one. This
            # renews it and tries to save it, and ``_save_incarnations`` covers the bucket from now on.
            strong_bucket.renew_incarnation()
        is_being_created = self._is_running and bucket.stops_writes
        if is_being_created and bucket.conversion:
            # The first election waits for all members but these. They took no part in the conversion and have
            # had no link since, so they cannot have a copy. After a restart that is unknown. Too few only
            # delay the election, but one too many could have writes that the election then ignores.
            absent = {*bucket.conversion.absent} & self._members.absent()
            strong_bucket.hard_state.absent_since_creation = absent
        # Drop the collection cache, which may hold collections of the bucket's previous form.
        self._store.observer.clear()

    def _hard_state_of(self, bucket: Bucket) -> HardState:
        """Load a bucket's hard state from the engine, or create an empty one."""
        stored, bits = dict(self._store.engine.system_items()), self._view.partition_bits
        return HardState(
            bucket, bits, self._store, self._sync, self._entropy, stored, always_syncs=self._always_syncs
        )

    def _close(self, name: bytes) -> None:
        """Close a bucket whose storage space was retired, and delete its hard state."""
        self.buckets.pop(name).stop()
        self._store.observer.clear()
        self._remove_hard_state(self._spaces.pop(name))

    def _remove_hard_state(self, space: int) -> None:
        """Delete the system values of one storage space (``hard_state.py``)."""
        self._unsaved_staged.pop(space, None)
        engine = self._store.engine
        names = [name for name, _ in engine.system_items() if is_hard_state(name, space)]
        with suppress(StorageError):
            for name in names:
                engine.system_put(name, b"")

    def on_view(self, view: View) -> None:
        self._view = view
        for bucket in self.buckets.values():
            bucket.on_view(view)

    def on_health(self, degraded: Collection[NodeId], suspected: Collection[NodeId]) -> None:
        """Handle a change of the nodes' health (``node/takeover/service.py``).

        Args:
            degraded: All nodes that are degraded or demoted. They should hand over their partitions.
            suspected: The demoted nodes that have just become overdue here, or unreachable for a peer. They
                lose their leadership at once.
        """
        if degraded == self._degraded and not suspected:
            return
        self._degraded = degraded
        for bucket in self.buckets.values():
            bucket.degraded = degraded
            bucket.on_unresponsive(suspected)
            bucket.on_cluster_change()
        if self.buckets:
            self._tick_soon()

    def _tick_soon(self) -> None:
        """Schedule an extra tick for the next event loop iteration, so that elections start at once."""
        if self._is_running and not self._is_tick_due:
            self._is_tick_due = True
            asyncio.get_running_loop().call_soon(self._tick_early)

    def _tick_early(self) -> None:
        self._is_tick_due = False
        if self._is_running:
            self.on_tick(self._store.clock.monotonic_ns())

    def on_tick(self, now_ns: int) -> None:
        """Report changes of the memory state to leaders, retry unsent messages, and tick the due buckets."""
        self._is_running = True
        if self._memory.is_full != self._is_full:
            self._is_full = self._memory.is_full
            for bucket in self.buckets.values():
                bucket.report_memory()
        if self._sessions.unsent:
            self._sessions.on_tick()
        self._record_data_loss()
        if self.buckets and not self._store.engine.in_doubt:
            for bucket in [due for due in self.buckets.values() if due.due_ns <= now_ns]:
                bucket.on_tick(now_ns)

    def _on_link(self, node: NodeId) -> None:
        for bucket in self.buckets.values():
            bucket.hard_state.absent_since_creation.discard(node)
            bucket.on_link(node)

    def _may_elect(self) -> bool:
        """Return True if another election may begin. Those in their long state transfer do not count."""
        voting = [
            election
            for bucket in self.buckets.values()
            for election in bucket.elections
            if not election.is_copying
        ]
        return len(voting) < _ELECTIONS_MAX

    def resign(self) -> None:
        """Hand all partitions to other leaders before shutdown. The node continues to vote."""
        for bucket in self.buckets.values():
            bucket.resign()

    @property
    def has_terms(self) -> bool:
        return any(bucket.terms for bucket in self.buckets.values())

    @property
    def has_handed_over(self) -> bool:
        return all(bucket.has_handed_over() for bucket in self.buckets.values())

    async def close(self) -> None:
        self._is_running = False
        tasks = [task for bucket in self.buckets.values() for task in bucket.stop()]
        await asyncio.gather(*tasks, return_exceptions=True)

    def rebalancing_blocker(self) -> str:
        """Return why rebalancing must wait for this node's strongly consistent partitions, or ``""``."""
        for name, bucket in self.buckets.items():
            if (partition := unready_partition(bucket)) is not None:
                bucket_name = name.decode(errors="replace")
                return f"partition {partition} of bucket {bucket_name} has not reached its new replicas"
        return ""

    def collect(self, entries: Sequence[Entry], now_ms: int) -> int:
        """Run ``expiry.collect`` on the records that belong to open terms. Raises ``StorageError``."""
        by_term: dict[Term, list[Entry]] = {}
        for entry in entries:
            bucket = self.buckets[bucket_of(entry.name)]
            if isinstance(route := bucket.routes()[bucket.hard_state.partition_of(entry.digest)], Term):
                by_term.setdefault(route, []).append(entry)
        return sum(expiry.collect(term, records, now_ms) for term, records in by_term.items())

    # Conversions.

    def prepare(self, staged: Bucket, *, incarnation: int, timestamp: int) -> None:
        """Store the initial hard state of a bucket that is being converted to strong consistency.

        The replicas of the staged copy become the voters of its first position. They all have the same
        records, so the first election copies none. All of them get the same ``incarnation`` and ``timestamp``
        from the conversion, so each computes the same position without a message. Its ballot has the number
        0, which any election outbids. Raises ``StorageError``.
        """
        hard_state, view = self._hard_state_of(staged), self._view
        hard_state.incarnation, ballot = incarnation, Ballot(0, NodeId(""), incarnation)
        groups: dict[frozenset[int], list[int]] = {}
        # ``targets`` needs the bucket's name only while its N changes. A conversion runs in a settled layout.
        for partition, replicas in enumerate(view.targets(staged.properties.n).primaries.tolist()):
            if view.me in replicas:
                groups.setdefault(frozenset(replicas), []).append(partition)
        for numbers, partitions in groups.items():
            voters = tuple(sorted(Voter(view.nodes[number], incarnation) for number in numbers))
            hard_state.promise(partitions, ballot)
            cursor = hard_state.new_cursor(
                Position(ballot, timestamp, (voters,)), first_partition=partitions[0]
            )
            hard_state.mark_intact(partitions, cursor)
        # Mark all partitions as having had data. If their replicas are all wiped, an election then reports
        # the loss, instead of taking them for new ones (``opened_partitions.py``).
        hard_state.note_opened(hard_state.bits_of(range(len(hard_state.cursors))))
        hard_state.save()

    async def wait_until_current(self, name: bytes, partitions: list[int]) -> bool:
        """Wait briefly until this replica has all writes confirmed before the call. False on timeout."""
        bucket, me = self.buckets[name], self._me
        answers: Answers = {partition: {} for partition in partitions}
        others = {node for partition in partitions for node in bucket.assigned[partition]} - {me}
        await poll_replicas(bucket, answers, dict.fromkeys(others, partitions))

        def is_current() -> bool:
            copies = zip(partitions, bucket.copies_of(partitions), strict=True)
            # This replica would qualify as the source of an election, so a majority is not ahead of it.
            return all(source_of(answers[partition] | {me: own}, me) == me for partition, own in copies)

        return await until(is_current, _CURRENT_MS + bucket.limits.extra_ms(round_trips=2))

    def is_intact(self, name: bytes, partitions: Sequence[int]) -> bool:
        return all(self.buckets[name].hard_state.conditions[partition] == INTACT for partition in partitions)

    # Data loss on the local disk.

    def on_unreadable(self, digest: bytes) -> None:
        """Mark an unreadable record's partition as ``UNVERIFIED`` in each bucket that it may belong to."""
        for entry in self._store.engine.entries(digest) if self.buckets else ():
            for bucket in self.buckets.values():
                # The space is 0 if the record is too damaged to tell its bucket.
                if entry.value is None and (
                    not entry.space or bucket.hard_state.bucket.owns_space(entry.space)
                ):
                    bucket.mark_unverified(bucket.hard_state.partition_of(digest))

    def on_old_disk(self, *, is_backup: bool) -> None:
        """Become a new voter everywhere, because the disk is an old copy. Raises ``StorageError``."""
        self._renew_incarnations()
        self._save_incarnations()

    def before_accepting_loss(self) -> None:
        """Store the new incarnations. A ``StorageError`` keeps the engine ``in_doubt``."""
        self._record_data_loss()
        self._save_incarnations()

    def _record_data_loss(self) -> None:
        """Renew and persist the incarnations if the engine is ``in_doubt``, and so may have lost any record.

        That state ends when the engine *accepts* the loss, after a full round of anti-entropy
        (``node/purging/unverified_keys.py``). Until then the buckets get no ticks and no new sessions.
        """
        in_doubt = self._store.engine.in_doubt
        if in_doubt and not self._had_unverified_keys:
            self._renew_incarnations()
        if in_doubt:
            # The next tick retries a failure, and ``before_accepting_loss`` insists on success.
            with suppress(StorageError):
                self._save_incarnations()
        self._had_unverified_keys = in_doubt

    def _renew_incarnations(self) -> None:
        """Make this node a new voter in all buckets, including the staged copies of conversions.

        A bucket only tries to save its state, and a staged copy does not. ``_save_incarnations`` must follow.
        """
        for bucket in self.buckets.values():
            bucket.renew_incarnation()
        for name, converted in self._store.buckets.converting.items():
            if converted.has_prepared_copy and (staged := self._store.buckets.staged_form(name)).is_strong:
                hard_state = self._hard_state_of(staged)
                hard_state.renew_incarnation()
                self._unsaved_staged[staged.space] = hard_state

    def _save_incarnations(self) -> None:
        """Store the new incarnations that are not stored yet. Raises ``StorageError``."""
        for bucket in self.buckets.values():
            bucket.hard_state.save()
        for space, hard_state in list(self._unsaved_staged.items()):
            hard_state.save()
            del self._unsaved_staged[space]

    def _on_new_session(self, session: ReplicaSession, message: Message) -> None:
        """Pass the first message of a session to its bucket. Raises ``Unavailable`` to reject it."""
        if not isinstance(message, Poll | Join | Compare | NoLeader):
            session.end("the session has ended")
            return
        if message.bucket in self.buckets and self._is_running:
            self._record_data_loss()
            if not self._store.engine.in_doubt:
                self.buckets[message.bucket].on_new_session(session, message)
                return
        raise Unavailable(f"node {self._me} is not currently serving this strongly consistent bucket")
