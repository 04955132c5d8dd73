"""Quorum replication of transactions in eventually consistent buckets.

``QuorumReplication`` implements ``Replication``, whose methods ``interface.py`` documents. It validates what
a run has read against R replicas (``ask``), and waits until W replicas have acknowledged its writes
(``commit``). The requests for single records and those for whole collections are sent together, so they take
one round trip.

A record is *foreign* if this node is not one of its primaries. A ``CollectionRef`` is the tuple (key's
digest, kind, clear timestamp). ``RemoteCopies`` keeps the responses for the next run of the same commands.

The ``*_group`` methods tell callers which keys belong together. Keys with one coordinator share an update or
a subcommand, and keys with the same replicas share a commit.

This module is compiled (``quorum.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import Final

from sadik.comms.peers import Peers
from sadik.config import LimitsConfig
from sadik.errors import SadikError, Unavailable
from sadik.features.collections.comparison import OtherReplicas
from sadik.features.collections.local import LocalCollections
from sadik.features.collections.quorum_reads import CollectionReader, LocalCopy
from sadik.features.collections.remote_copies import (
    UNCHANGED,
    CollectionRef,
    KeyFingerprint,
    ReadOutcome,
    RemoteCopies,
    SentFingerprints,
)
from sadik.features.transactions import fingerprints
from sadik.features.transactions.interface import SUCCESS, CommitOutcome
from sadik.features.transactions.routes import RouteCache
from sadik.features.transactions.transaction import Transaction
from sadik.features.transactions.write_back import records_to_write_back, write_back
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import versions
from sadik.node.buckets.bucket import Bucket
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.fallback import FallbackCoordinator
from sadik.node.coordinator.key_routing import Routing
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.reads.read_repair import repair_local_replica
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.updates import Failures, NewerSets
from sadik.node.data.items import digest_of_key
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.quorums.options import DEFAULT, RequestOptions
from sadik.node.quorums.sizes import QuorumSizes, quorum_sizes_of
from sadik.node.repair.hints.store import HintStore

_ALL_KEYS: Final = -1
"""The ``commit_group`` of a bucket that has only one. Otherwise the group is the partition."""


class BucketQuorums:
    """The quorum parameters of a bucket, cached for one version of its properties and the routes.

    Attributes:
        is_one_commit_group: All nodes hold all keys, or all keys are in one partition.
        holds_all: This node holds all keys.
        quorum_sizes, replicas: The values for requests without options.
    """

    def __init__(self, bucket: Bucket, routes: Routes, collections: CollectionReader) -> None:
        self.name, self.properties, self.routes = bucket.name, bucket.properties, routes
        view = routes.view
        targets = view.targets(bucket.properties.n, bucket.name)
        self.n, self.is_alone = targets.n, view.alone
        self.is_one_commit_group = view.alone or targets.everywhere
        # ``view.me`` is negative on a node that is not in the layout.
        self.holds_all = self.is_one_commit_group and view.me >= 0
        # All keys are in one partition, so any key, here the empty one, gives the replicas.
        if bucket.properties.together:
            replicas = targets.primaries[view.partition_of(digest_of_key(bucket, b""))].tolist()
            self.is_one_commit_group = True
            self.holds_all = view.me in replicas
        # ``widened`` raises R by one for each node that is being refilled, whose response may lack data.
        self.quorum_sizes = routes.widened(quorum_sizes_of(bucket.properties, DEFAULT, targets.n), targets.n)
        self.replicas = collections.replicas(routes, bucket, self.quorum_sizes)


class QuorumReplication:
    """The ``Replication`` of eventually consistent buckets."""

    is_linearizable = False

    def __init__(
        self,
        batches: BatchCoordinator,
        routing: Routing,
        collections: CollectionReader,
        fallback: FallbackCoordinator,
        store: Store,
        hints: HintStore,
        peers: Peers,
        local: LocalCollections,
        limits: LimitsConfig,
    ) -> None:
        self._batches = batches
        self._collections = collections
        self._fallback = fallback
        self._store = store
        self._hints = hints
        self._local = local
        self.set_bytes_max, self._siblings_max = limits.set_bytes_max, limits.siblings_max
        self._updates = batches.updates
        self._peers = peers
        self._last_quorums: BucketQuorums | None = None
        routes = RouteCache(batches, routing)
        self.route = routes.route
        self.update_group = self.subcommand_group = routes.coordinator

    # Routes.

    def routing_token(self, bucket: Bucket) -> object:
        return self._batches.routes, bucket.properties, bucket.is_paused, bucket.is_sealed, bucket.conversion

    def is_local(self, bucket: Bucket) -> bool:
        return self._batches.is_alone

    def commit_group(self, bucket: Bucket, key: bytes) -> Hashable:
        if self.is_one_commit_group(bucket):
            return _ALL_KEYS
        return self._batches.view.partition_of(digest_of_key(bucket, key))

    def is_one_subcommand_group(self, bucket: Bucket) -> bool:
        return self.is_local(bucket)

    def is_one_commit_group(self, bucket: Bucket) -> bool:
        return self._quorums_of(bucket).is_one_commit_group

    def _quorums_of(self, bucket: Bucket) -> BucketQuorums:
        quorums, routes = self._last_quorums, self._batches.routes
        if (
            quorums is None
            or quorums.routes is not routes
            or quorums.properties is not bucket.properties
            or quorums.name != bucket.name
        ):
            quorums = self._last_quorums = BucketQuorums(bucket, routes, self._collections)
        return quorums

    def options_of_write(
        self, bucket: Bucket, key: bytes, others: Sequence[bytes] | None, options: RequestOptions
    ) -> RequestOptions:
        return options

    # Running transactions.

    def begin(self, bucket: Bucket, options: RequestOptions, copies: RemoteCopies) -> Transaction:
        quorums = self._quorums_of(bucket)
        needs_quorum = not quorums.is_alone
        prepare = None if quorums.holds_all else self._prepare
        transaction = Transaction(
            self._store,
            self._local,
            bucket,
            copies,
            needs_quorum,
            prepare,
            self.set_bytes_max,
            self._siblings_max,
        )
        transaction.is_one_commit_group = quorums.is_one_commit_group
        return transaction

    def _prepare(self, transaction: Transaction, record: Record) -> None:
        """If this node is not a primary of a record, let the fallback coordinator handle the record.

        That merges this node's hints into the record, and gives its writes the dots of the fallback's actor.
        """
        if record.parent is not None:
            record.is_foreign = record.parent.is_foreign
        else:
            view, bucket = self._batches.view, transaction.bucket
            primaries = view.targets(bucket.properties.n, bucket.name).primaries
            record.is_foreign = view.me not in primaries[view.partition_of(record.digest)].tolist()
        if record.is_foreign:
            self._fallback.adopt(record)

    def watch_mark(self, record: Record) -> str:
        """Return a key's WATCH token. A fallback sees no changes, so it describes the value instead."""
        if not record.is_foreign:
            return f"{self._local.marks.of(record.digest, self._batches.view.layout)} {record.exists}"
        if not record.exists:
            return ""
        values = [] if record.kind else [(sibling.actor, sibling.stamp) for sibling in record.siblings()]
        collection = record.collection.visible if record.kind else None
        return repr(
            (
                record.kind,
                record.expires_at_ms,
                record.view.total,
                values,
                collection and collection.fingerprint,
            )
        )

    async def remote_watch_mark(self, bucket: Bucket, key: bytes, options: RequestOptions) -> str | None:
        return None

    # Quorum reads.

    def fingerprints_of(
        self, bucket: Bucket, keys: list[bytes], options: RequestOptions, node: NodeId
    ) -> list[KeyFingerprint]:
        """Return this replica's fingerprints of keys, where they can replace its response to a read."""
        if self._is_takeover_unsettled():
            return []
        own = fingerprints.fingerprints_of(
            self._store, self._local.cache, bucket, keys, self._other_replicas(bucket, options), node
        )
        if self._hints.has_sets:
            # A response to a read includes this node's hints, but a fingerprint does not.
            return [fingerprint for fingerprint in own if not self._hints.may_have_sets(fingerprint.digest)]
        return own

    def _is_takeover_unsettled(self) -> bool:
        """Return True while an update from a key's previous coordinator may still be in flight to this node.

        That is so while keys are changing their coordinator, and while a peer has not
        confirmed who is demoted (``is_recording``). A fingerprint taken now could miss that update.
        """
        return self._batches.is_changing_coordinators or self._batches.touched.is_recording

    def apply_fingerprints(
        self, transaction: Transaction, options: RequestOptions, sent: SentFingerprints
    ) -> None:
        """Accept the sender's fingerprints as a response, if it has the same view and no hint is involved."""
        if self._hints.has_sets and self._hints.may_have_sets(b"".join(sent.by_digest)):
            return
        # The tags are equal if both nodes agree on who is demoted.
        if sent.routes_tag == self._batches.takeover_tag:
            fingerprints.confirm(transaction, self._other_replicas(transaction.bucket, options), sent)

    def _other_replicas(self, bucket: Bucket, options: RequestOptions) -> OtherReplicas:
        if options is DEFAULT:
            return self._quorums_of(bucket).replicas
        return self._collections.replicas(self._batches.routes, bucket, self._sizes_for(bucket, options))

    def _sizes_for(self, bucket: Bucket, options: RequestOptions) -> QuorumSizes:
        """Return R and W for a request, after applying its options to the bucket's properties."""
        quorums = self._quorums_of(bucket)
        if options is DEFAULT:
            return quorums.quorum_sizes
        return quorums.routes.widened(quorum_sizes_of(bucket.properties, options, quorums.n), quorums.n)

    def ask(
        self,
        transaction: Transaction,
        options: RequestOptions,
        deadline_ns: int,
        done: Callable[[bool], None],
        is_update: bool = False,
    ) -> None:
        """Start the quorum reads of a run's unconfirmed records and collections, in one frame per node."""
        pending = PendingReads(transaction, done)
        overrides = None if options is DEFAULT else options
        if is_update and self._batches.touched.is_recording:
            # A peer has not confirmed who is demoted, so it may still be coordinating these keys. When it
            # learns of its demotion, it acknowledges only its updates of keys that no other primary has used
            # meanwhile, so log them. The first 8 bytes of a digest identify the key, also for an element.
            asked = [*transaction.unconfirmed_records, *transaction.unconfirmed_collections.values()]
            self._batches.touched.log_keys(b"".join([record.digest[:8] for record in asked]))
        self._peers.hold()
        try:
            if transaction.unconfirmed_collections:
                pending.outstanding += len(transaction.unconfirmed_collections)
                bucket = transaction.bucket
                quorum_sizes = self._sizes_for(bucket, options)
                covered = self._collections.compare(
                    bucket,
                    transaction.unconfirmed_collections,
                    _unchanged_keys(transaction) if is_update else frozenset(),
                    quorum_sizes,
                    deadline_ns,
                    pending.take_collection,
                )
                # The comparison of a collection also checks its key's record, which then needs no read of its
                # own. But if the records differ, a slower comparison takes over (``quorum_reads.py``), which
                # confirms only the elements. So later rounds read the records too.
                if transaction.copies.read_rounds == 1:
                    pending.records = _uncovered(pending.records, covered)
            if pending.records:
                pending.outstanding += 1
                then = partial(self._take_records, pending, deadline_ns)
                self._updates.read(pending.records, overrides, deadline_ns, then, pending.refuse, is_update)
        finally:
            self._peers.flush()
        pending.count_response()

    def _take_records(
        self, pending: PendingReads, deadline_ns: int, answered: PendingBatch, newer_sets: NewerSets
    ) -> None:
        """Put the responses for single records into ``RemoteCopies``, and repair the local replica.

        Args:
            answered: The batch of the read, whose operations are ``pending.records`` in order.
            newer_sets: By index, the version sets that this node may lack.
        """
        batch, records, copies = answered.batch, pending.records, pending.transaction.copies
        if answered.divergent:
            copies.divergent.update([records[i].digest for i in answered.divergent])
        # The routing END marks the records that were skipped, because the batch exceeded the read limit. They
        # stay unconfirmed, so the next run asks for them again.
        has_skipped = batch.has_place(columns.END)
        if not newer_sets and not batch.errors and not has_skipped:
            _note_confirmed(copies, records)
            pending.count_response()
            return
        pending.is_same = False
        # A replica truncates its response at the read limit, and the remaining records then fail. That may be
        # the cause if some replica has sent version sets and some records have succeeded. The failed ones
        # then only stay unconfirmed, because the next request has fewer records and may succeed.
        may_be_truncated = bool(answered.remote_sets) and len(batch.errors) < batch.count
        asks_again = may_be_truncated and self._batches.now_ns() < deadline_ns
        repairs = []
        for i, record in enumerate(records):
            if i in batch.errors and not asks_again:
                copies.failed[record.digest] = batch.errors[i]
            is_skipped = batch.routing[i] == columns.END
            if i in batch.errors or is_skipped:
                continue
            copies.confirmed_records.add(record.digest)
            if i in newer_sets:
                merged = versions.merge(copies.sets.get(record.digest, b""), newer_sets[i])
                copies.sets[record.digest] = merged
                if merged and merged != record.in_engine and record.readable and not record.is_foreign:
                    repairs.append((record.digest, record.name, merged))
        if repairs:
            # Storing the newer sets also updates cached collections, WATCH marks and blocked clients.
            repair_local_replica(self._store, repairs)
        pending.count_response()

    # Commits.

    def commit(
        self,
        transaction: Transaction,
        options: RequestOptions,
        deadline_ns: int,
        done: Callable[[CommitOutcome], None],
        is_update: bool = False,
    ) -> Failures | None:
        """Store and replicate a run's writes, followed by a write-back of what it has read, if needed.

        The write-back (``write_back.py``) begins after the replication, and ``done`` waits for both.

        Returns:
            None, or the errors by key if the commit is rejected. Then nothing is stored, and ``done`` is not
            called.
        """
        records = transaction.changes()
        overrides = None if options is DEFAULT else options
        on_replicated = partial(_report_commit, done)
        # Taking or releasing a guard is not a result that later reads must see.
        may_write_back = is_update and transaction.needs_quorum and not transaction.changes_guards
        if may_write_back and (read := self._unreplicated_reads(transaction, options)):
            batches, store, has_written = self._batches, self._store, bool(records)
            on_replicated = partial(
                write_back, batches, store, read, overrides, deadline_ns, on_replicated, has_written
            )
        if not records:
            on_replicated({})
            return None
        return self._updates.commit(records, overrides, deadline_ns, on_replicated, is_update)

    def _unreplicated_reads(self, transaction: Transaction, options: RequestOptions) -> list[Record]:
        """Return the unchanged records of an update of which a later read may return an older version."""
        bucket, divergent = transaction.bucket, transaction.copies.divergent
        if self._sizes_for(bucket, options).needs_write_back(self._quorums_of(bucket).n):
            return records_to_write_back(transaction)
        if not divergent:
            return []
        return [record for record in records_to_write_back(transaction) if record.digest in divergent]


def _unchanged_keys(transaction: Transaction) -> set[bytes]:
    """Return the digests of the keys whose unconfirmed collections a run has read without changing them."""
    written = transaction.keys_written(0, len(transaction.log))
    return {record.digest for record in transaction.unconfirmed_collections.values() if record not in written}


def _note_confirmed(copies: RemoteCopies, records: list[Record]) -> None:
    for record in records:
        copies.confirmed_records.add(record.digest)


def _uncovered(records: list[Record], covered: set[bytes]) -> list[Record]:
    return [record for record in records if record.digest not in covered]


def _report_commit(done: Callable[[CommitOutcome], None], failures: Failures) -> None:
    done(CommitOutcome(failures, {}) if failures else SUCCESS)


class PendingReads:
    """Counts the responses to the quorum reads of one run.

    Attributes:
        records: The records to read. The comparison of a collection also covers the record of its key.
        outstanding: The number of unanswered requests, plus one until all have been sent.
        is_same: No response so far has brought newer data or an error.
    """

    def __init__(self, transaction: Transaction, done: Callable[[bool], None]) -> None:
        self.transaction = transaction
        self.records = transaction.unconfirmed_records
        self.outstanding = 1
        self.is_same = True
        self._done = done

    def refuse(self, failure: SadikError) -> None:
        """Fail all records, because the read was rejected before it was sent."""
        self.transaction.copies.failed.update({record.digest: failure for record in self.records})
        self.is_same = False
        self.count_response()

    def take_collection(self, reference: CollectionRef, result: ReadOutcome | LocalCopy | SadikError) -> None:
        """Record the result of a collection's quorum read (``CollectionReader.compare``)."""
        copies = self.transaction.copies
        key_digest, _, _ = reference
        if result is not UNCHANGED:
            self.is_same = False
        if result is UNCHANGED or result is ReadOutcome.REPAIRED:
            copies.confirmed_collections.add(reference)
            copies.confirmed_records.add(key_digest)
        elif result is ReadOutcome.CLOCKS_READ:
            # The commands run again, and take their timestamps from the advanced clock.
            copies.confirmed_collections.add(reference)
        elif result is ReadOutcome.CLEARED_LATER:
            # Reading the key's record again fetches the later clear timestamp.
            copies.confirmed_records.discard(key_digest)
        elif isinstance(result, LocalCopy):
            # This comparison has covered only the elements, and not the key's record.
            copies.confirmed_collections.add(reference)
            copies.collections[key_digest] = result.visible
            if result.is_detached:
                copies.unstored[key_digest] = [name for name, _ in result.extra_sets.values()]
            for digest, (_, version_set) in result.extra_sets.items():
                # A read of the single record may have brought a newer set.
                copies.sets[digest] = versions.merge(copies.sets.get(digest, b""), version_set)
        else:
            assert isinstance(result, SadikError)
            copies.failed[reference] = result
            # The read of the key's record may have been left to this comparison, and fails with it.
            if isinstance(result, Unavailable) and key_digest not in copies.confirmed_records:
                copies.failed[key_digest] = result
        self.count_response()

    def count_response(self) -> None:
        """Count one completed request, and call ``done`` after the last one."""
        self.outstanding -= 1
        if not self.outstanding:
            self._done(self.is_same)
