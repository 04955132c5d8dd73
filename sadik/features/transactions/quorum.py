"""Quorum replication of transactions in eventually consistent buckets.

``QuorumReplication`` implements ``Replication``, whose methods ``interface.py`` documents. It validates what
a run has read against R replicas (``ask``), and waits until W replicas have acknowledged its writes
(``commit``). The requests for single records and those for whole collections are sent together, so they take
one round trip.

A record is *foreign* if this node is not one of its primaries. A ``CollectionRef`` is the tuple (key's
digest, kind, clear timestamp). ``RemoteCopies`` keeps the responses for the next run of the same commands.

This module is compiled (``quorum.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from functools import partial

from sadik.comms.peers import Peers
from sadik.config import LimitsConfig
from sadik.errors import SadikError, Unavailable
from sadik.features.collections.comparison import OtherReplicas
from sadik.features.collections.local import LocalCollections
from sadik.features.collections.quorum_reads import CollectionReader, LocalCopy
from sadik.features.collections.remote_copies import (
    CLOCKS,
    CollectionRef,
    KeyFingerprint,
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
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.reads.read_repair import repair_local_replica
from sadik.node.coordinator.routing import Routes, Routing
from sadik.node.coordinator.updates import Failures, NewerSets
from sadik.node.data.items import digest_in_bucket
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.quorums.options import DEFAULT, RequestOptions
from sadik.node.quorums.sizes import QuorumSizes, quorum_sizes_of
from sadik.node.repair.hints.store import HintStore


class BucketQuorums:
    """The quorum parameters of a bucket, cached for one version of its properties and the routes.

    Attributes:
        is_one_group: All nodes hold all keys, or all keys are in one partition.
        holds_all: This node holds all keys.
        quorum_sizes, replicas: The values for requests without options.
    """

    def __init__(self, bucket: Bucket, routes: Routes, collections: CollectionReader) -> None:
        self.name, self.properties, self.routes, view = bucket.name, bucket.properties, routes, routes.view
        targets = view.targets(bucket.properties.n, bucket.name)
        self.n, self.is_alone = targets.n, view.alone
        self.is_one_group = view.alone or targets.everywhere
        # ``view.me`` is negative on a node that is not in the layout.
        self.holds_all = self.is_one_group and view.me >= 0
        # All keys are in one partition, so any key, here the empty one, gives the replicas.
        if bucket.properties.together:
            replicas = targets.primaries[view.partition_of(digest_in_bucket(bucket, b""))].tolist()
            self.is_one_group, self.holds_all = True, view.me in replicas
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
        self.step_group = self.part_group = routes.coordinator

    # Routes.

    def state(self, bucket: Bucket) -> object:
        return self._batches.routes, bucket.properties, bucket.is_paused, bucket.is_sealed, bucket.conversion

    def is_local(self, bucket: Bucket) -> bool:
        return self._batches.is_alone

    def commit_group(self, bucket: Bucket, key: bytes) -> Hashable:
        return (
            -1
            if self.is_one_group(bucket)
            else self._batches.view.partition_of(digest_in_bucket(bucket, key))
        )

    def is_one_part(self, bucket: Bucket) -> bool:
        return self.is_local(bucket)

    def is_one_group(self, bucket: Bucket) -> bool:
        return self._quorums_of(bucket).is_one_group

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
        transaction = Transaction(
            self._store,
            self._local,
            bucket,
            copies,
            not quorums.is_alone,
            None if quorums.holds_all else self._prepare,
            self.set_bytes_max,
            self._siblings_max,
        )
        transaction.is_one_group = quorums.is_one_group
        return transaction

    def _prepare(self, transaction: Transaction, record: Record) -> None:
        """If this node is not a primary of a record, let the fallback coordinator handle the record.

        That merges this node's hints into the record, and gives its writes the dots of the fallback's actor.
        """
        if record.owner is not None:
            record.is_foreign = record.owner.is_foreign
        else:
            view, bucket = self._batches.view, transaction.bucket
            primaries = view.targets(bucket.properties.n, bucket.name).primaries
            record.is_foreign = view.me not in primaries[view.partition_of(record.digest)].tolist()
        if record.is_foreign:
            self._fallback.adopt(record)

    def mark(self, record: Record) -> str:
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

    async def remote_mark(self, bucket: Bucket, key: bytes, options: RequestOptions) -> str | None:
        return None

    # Quorum reads.

    def fingerprints_of(
        self, bucket: Bucket, keys: list[bytes], options: RequestOptions, node: NodeId
    ) -> list[KeyFingerprint]:
        """Return this replica's fingerprints of keys, where they can replace its response to a read."""
        if self._batches.has_earlier or self._batches.touched.is_recording:
            # An update from a key's previous coordinator may still be in flight.
            return []
        prints = fingerprints.fingerprints_of(
            self._store, self._local.cache, bucket, keys, self._other_replicas(bucket, options), node
        )
        if self._hints.has_sets:
            # A response to a read includes this node's hints, but a fingerprint does not.
            return [
                fingerprint for fingerprint in prints if not self._hints.may_have_sets(fingerprint.digest)
            ]
        return prints

    def confirm(self, transaction: Transaction, options: RequestOptions, sent: SentFingerprints) -> None:
        """Accept the sender's fingerprints as a response, if it has the same view and no hint is involved."""
        if self._hints.has_sets and self._hints.may_have_sets(b"".join(sent.by_digest)):
            return
        # ``sent.layout`` is the sender's ``Routes.tag``, which is equal if both nodes have one takeover view.
        if sent.layout == self._batches.tag:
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
        pending, given = PendingReads(transaction, done), None if options is DEFAULT else options
        if is_update and self._batches.touched.is_recording:
            # A demoted coordinator may not know of its demotion yet. When it learns of it, it acknowledges
            # only its updates of keys that no other primary has used meanwhile, so log these keys. The first
            # 8 bytes of a digest identify the key, also for an element.
            asked = [*transaction.unconfirmed_records, *transaction.unconfirmed_collections.values()]
            self._batches.touched.note(b"".join([record.digest[:8] for record in asked]))
        self._peers.hold()
        try:
            if transaction.unconfirmed_collections:
                pending.outstanding += len(transaction.unconfirmed_collections)
                bucket = transaction.bucket
                quorum_sizes = self._sizes_for(bucket, options)
                covered = self._collections.compare(
                    bucket,
                    transaction.unconfirmed_collections,
                    quorum_sizes,
                    deadline_ns,
                    pending.take_collection,
                )
                # The comparison of a collection also checks its key's record, which then needs no read of its
                # own. But if the records differ, the comparison by parts takes over, and that confirms only
                # the elements. So later rounds read the records too.
                if transaction.copies.read_rounds == 1:
                    pending.records = _uncovered(pending.records, covered)
            if pending.records:
                pending.outstanding += 1
                then = partial(self._take_records, pending, deadline_ns)
                self._updates.read(pending.records, given, deadline_ns, then, pending.refuse, is_update)
        finally:
            self._peers.flush()
        pending.count()

    def _take_records(
        self, pending: PendingReads, deadline_ns: int, pending_batch: PendingBatch, remote_sets: NewerSets
    ) -> None:
        """Put the responses for single records into ``RemoteCopies``, and repair the local replica."""
        batch, records, copies = pending_batch.batch, pending.records, pending.transaction.copies
        # ``remote_sets`` has, by index, the version sets that this node may lack. A record with the routing
        # END and no error was not read, because the batch exceeded the read limit. It stays unconfirmed, so
        # the next run asks for it again.
        if not remote_sets and not batch.errors and not batch.has_place(columns.END):
            _note_confirmed(copies, records)
            pending.count()
            return
        pending.is_same = False
        # A replica truncates its response at the read limit, and the remaining records then fail. So if some
        # replica has sent version sets and some records have succeeded, leave the failed ones unconfirmed.
        # The next request has fewer records, and may succeed.
        asks_again = bool(pending_batch.remote_sets) and len(batch.errors) < batch.count
        asks_again &= self._batches.now_ns() < deadline_ns
        repairs = []
        for i, record in enumerate(records):
            if i in batch.errors and not asks_again:
                copies.failed[record.digest] = batch.errors[i]
            if i in batch.errors or batch.routing[i] == columns.END:
                continue
            copies.confirmed_records.add(record.digest)
            if i in remote_sets:
                copies.sets[record.digest] = merged = versions.merge(
                    copies.sets.get(record.digest, b""), remote_sets[i]
                )
                if merged and merged != record.base and record.readable and not record.is_foreign:
                    repairs.append((record.digest, record.name, merged))
        if repairs:
            # Storing the newer sets also updates cached collections, WATCH marks and blocked clients.
            repair_local_replica(self._store, repairs)
        pending.count()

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
        """
        records, bucket = transaction.changes(), transaction.bucket
        given, on_replicated = None if options is DEFAULT else options, partial(_report_commit, done)
        # Taking or releasing a guard is not a result that later reads must see.
        may_write_back = is_update and transaction.needs_quorum and not transaction.changes_guards
        if (
            may_write_back
            and self._sizes_for(bucket, options).needs_write_back(self._quorums_of(bucket).n)
            and (read := records_to_write_back(transaction))
        ):
            batches, store = self._batches, self._store
            on_replicated = partial(
                write_back, batches, store, read, given, deadline_ns, on_replicated, bool(records)
            )
        if not records:
            on_replicated({})
            return None
        return self._updates.commit(records, given, deadline_ns, on_replicated, is_update)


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
        self.count()

    def take_collection(self, reference: CollectionRef, result: bool | LocalCopy | SadikError | None) -> None:
        """Record the result of a collection's quorum read (``CollectionReader.compare``)."""
        copies = self.transaction.copies
        if result is not True:
            self.is_same = False
        if isinstance(result, SadikError):
            copies.failed[reference] = result
            # The read of the key's record may have been left to this comparison, and fails with it.
            if isinstance(result, Unavailable) and reference[0] not in copies.confirmed_records:
                copies.failed[reference[0]] = result
        elif result is None:
            # A replica knows a later clear timestamp. Reading the key's record again fetches it.
            copies.confirmed_records.discard(reference[0])
        else:
            copies.confirmed_collections.add(reference)
            # Only the fast path, whose results are booleans, has compared the key's record as well.
            if (result is True or result is False) and reference[1] != CLOCKS:
                copies.confirmed_records.add(reference[0])
            elif isinstance(result, LocalCopy):
                copies.collections[reference[0]] = result.visible
                copies.sets.update(
                    {digest: version_set for digest, (_, version_set) in result.extra_sets.items()}
                )
        self.count()

    def count(self) -> None:
        """Count one completed request, and call ``done`` after the last one."""
        self.outstanding -= 1
        if not self.outstanding:
            self._done(self.is_same)
