"""Transactions in strongly consistent buckets, as an implementation of ``Replication``.

``features/transactions/interface.py`` documents the methods. A partition's leader runs a transaction on its
local records, like a single-node cluster, and commits it immediately. The replies wait until a majority has
confirmed everything that the transaction read and wrote. A ``Term`` is a group of partitions that this node
leads, and an *entry* is one atomic write that a term replicates (``term.py``).

Here a record is *foreign* if the transaction reads a copy of it (``_prepare``). Its leader returns that copy
only after a majority has confirmed them (``leader_requests.py``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Final

from sadik.config import LimitsConfig
from sadik.errors import (
    CorruptRecord,
    LimitReached,
    Misrouted,
    SadikError,
    StorageError,
    Unavailable,
    cause_of,
)
from sadik.features.collections.local import LocalCollections
from sadik.features.collections.remote_copies import (
    CollectionRef,
    KeyFingerprint,
    RemoteCopies,
    SentFingerprints,
)
from sadik.features.consistent import entries, expiry
from sadik.features.consistent.bucket import StrongBucket
from sadik.features.consistent.leader_requests import (
    READ_ONLY_COPY,
    LeaderRequests,
    Mark,
    ReadCollection,
    ReadSets,
)
from sadik.features.consistent.request_errors import LEADER_CHANGED, no_leader, with_outcome
from sadik.features.consistent.service import StrongService
from sadik.features.consistent.term import Term
from sadik.features.consistent.voting import INTACT
from sadik.features.transactions.interface import LIST_READER, THIS_NODE, CommitOutcome
from sadik.features.transactions.transaction import Transaction
from sadik.ids import NodeId
from sadik.kernels import collection_index as kernel
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.updates import Failures, by_key
from sadik.node.data import amounts
from sadik.node.data.items import digest_of_key
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.hooks import Feature
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.quorums.options import RequestOptions

_CONCURRENT_MAX: Final = 32
"""The most requests in flight to leaders."""


@dataclass(frozen=True, slots=True)
class HomePartitionOptions(RequestOptions):
    """The options of a command that writes in one partition, and may read others.

    The command reads confirmed copies of all other partitions, even of those that this node leads. It
    therefore stores nothing that depends on data that may still be lost.
    """

    partition: int = -1


class StrongReplication(Feature):
    """The ``Replication`` of strongly consistent buckets."""

    is_linearizable = True

    def __init__(
        self,
        strong: StrongService,
        leader_requests: LeaderRequests,
        store: Store,
        local: LocalCollections,
        limits: LimitsConfig,
        instruments: CoordinatorInstruments,
    ) -> None:
        self._buckets = strong.buckets
        self._leader_requests = leader_requests
        self._store = store
        self._local = local
        self._limits = limits
        self._instruments = instruments
        self._now_ns = store.clock.monotonic_ns
        self._request_slots = asyncio.Semaphore(_CONCURRENT_MAX)
        self._tasks: set[asyncio.Task[None]] = set()

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    # Routes.

    def routing_token(self, bucket: Bucket) -> object:
        return self._buckets[bucket.name].routes(), bucket.is_paused, bucket.is_sealed, bucket.conversion

    def is_local(self, bucket: Bucket) -> bool:
        return False

    def route(
        self, bucket: Bucket, key: bytes, need: int, options: RequestOptions, is_forwarded: bool
    ) -> NodeId | None:
        """Return the partition's leader, unless this node leads or may serve a stale read (R=1)."""
        strong_bucket, partition = self._buckets[bucket.name], self._partition_of(bucket, key)
        # The needs are ordered (``transactions/interface.py``), and those above ``LIST_READER`` are updates.
        if need == THIS_NODE or (
            need <= LIST_READER and _allows_stale_read(strong_bucket, partition, options)
        ):
            return None
        # A node that forwarded the command may not have known the leader, so route it again.
        route = strong_bucket.routes(is_forwarded=is_forwarded)[partition]
        if route is None:
            raise no_leader(strong_bucket, partition)
        return None if isinstance(route, Term) else route

    def _partition_of(self, bucket: Bucket, key: bytes) -> int:
        return self._buckets[bucket.name].hard_state.partition_of(digest_of_key(bucket, key))

    def update_group(self, bucket: Bucket, key: bytes) -> Hashable:
        """Group the keys that one command can use atomically. Only a partition always has one leader."""
        return self._partition_of(bucket, key)

    def commit_group(self, bucket: Bucket, key: bytes) -> Hashable:
        """Group the keys that one commit always changes atomically, however the terms are formed."""
        return self._partition_of(bucket, key)

    def is_one_commit_group(self, bucket: Bucket) -> bool:
        return False

    def subcommand_group(self, bucket: Bucket, key: bytes) -> Hashable:
        """Group the keys that go to one term or node, so that a command such as ``DEL`` sends them together.

        A partition without a leader is a group of its own.
        """
        partition = self._partition_of(bucket, key)
        route = self._buckets[bucket.name].routes()[partition]
        # ``commands/execution/ordering.py`` compares groups with the nodes of forwarded commands. The tuple
        # keeps a command that runs here apart from one that is forwarded to the same leader.
        return partition if route is None else (route,)

    def is_one_subcommand_group(self, bucket: Bucket) -> bool:
        return self._buckets[bucket.name].has_single_route()

    def options_of_write(
        self, bucket: Bucket, key: bytes, others: Sequence[bytes] | None, options: RequestOptions
    ) -> RequestOptions:
        """Forbid stale reads, and name the home partition if the command may read other partitions.

        ``others`` are the keys that it reads besides ``key``, or None if they are unknown.
        """
        if options.r == 1:
            # A write must not depend on a stale copy, even if its connection allows stale reads (R=1).
            options = replace(options, r=None)
        partition = self._partition_of(bucket, key)
        if others is not None and all(self._partition_of(bucket, other) == partition for other in others):
            return options
        return HomePartitionOptions(**{**asdict(options), "partition": partition})

    # Running transactions.

    def begin(self, bucket: Bucket, options: RequestOptions, copies: RemoteCopies) -> Transaction:
        return Transaction(
            self._store,
            self._local,
            bucket,
            copies,
            needs_quorum=False,
            prepare=partial(self._prepare, self._buckets[bucket.name], options),
            set_bytes_max=self._limits.set_bytes_max,
            siblings_max=self._limits.siblings_max,
        )

    def _prepare(
        self, strong_bucket: StrongBucket, options: RequestOptions, transaction: Transaction, record: Record
    ) -> None:
        """Attach a record to its partition's term, or mark it as a copy. Raises ``Misrouted``.

        The transaction calls this for each record that it opens. There are three outcomes:

        - ``dot_source`` is a ``Term``: this node leads, and the record can be written.
        - It is ``READ_ONLY_COPY``, and ``is_foreign`` is set: the record is a copy from the leader.
        - It is ``READ_ONLY_COPY`` without ``is_foreign``: the local record serves a stale read (R=1).

        An element follows the record of its key (``parent``). A record that an earlier run has fetched stays
        a copy, even if this node has become its leader since.
        """
        if record.parent is not None:
            record.dot_source, record.is_foreign = record.parent.dot_source, record.parent.is_foreign
        else:
            partition = strong_bucket.hard_state.partition_of(record.digest)
            route = strong_bucket.routes()[partition]
            is_outside_home = isinstance(options, HomePartitionOptions) and options.partition != partition
            is_copied = record.digest in transaction.copies.confirmed_records
            if isinstance(route, Term) and not is_outside_home and not is_copied:
                record.dot_source = route
                record.is_foreign = False
            else:
                record.dot_source = READ_ONLY_COPY
                record.is_foreign = is_copied or not _allows_stale_read(strong_bucket, partition, options)
        if record.is_foreign:
            _make_copy(transaction, record)
            return
        term = _term_of(record)
        if not record.readable:
            self._leader_requests.mark_unverified(term, record.bucket, record.digest)
        elif term and expiry.has_expired(term, record.name, record.encoded, record.now_ms):
            # Delete the key through the term before a command sees it as missing. If it were only hidden, a
            # next leader with a slower clock would show it again.
            expiry.delete(term, [(record.digest, record.name, record.encoded)])
            record.in_engine = self._store.engine.get(record.digest) or b""
            record.begin_with(record.in_engine)

    def watch_mark(self, record: Record) -> str:
        """Return the WATCH token of a key. Only a leader has marks, so a copy gives a constant."""
        term = _term_of(record)
        return repr(0 if term is None else self._local.marks.of(record.digest, term))

    async def remote_watch_mark(self, bucket: Bucket, key: bytes, options: RequestOptions) -> str | None:
        request = Mark(bucket.name, self._partition_of(bucket, key), timeout_ms=0, key=key)
        reply = await self._leader_requests.ask(request, self._leader_requests.deadline_ns(options))
        return repr(reply.mark)

    # Copies of foreign records.

    def fingerprints_of(
        self, bucket: Bucket, keys: list[bytes], options: RequestOptions, node: NodeId
    ) -> list[KeyFingerprint]:
        return []

    def apply_fingerprints(
        self, transaction: Transaction, options: RequestOptions, sent: SentFingerprints
    ) -> None:
        """Do nothing, because a follower's fingerprints prove nothing in a strongly consistent bucket."""

    def ask(
        self,
        transaction: Transaction,
        options: RequestOptions,
        deadline_ns: int,
        done: Callable[[bool], None],
        is_update: bool = False,
    ) -> None:
        """Fetch the transaction's foreign records and collections from their leaders, concurrently.

        ``done`` always gets False, because the commands must run again with the copies.
        """
        hard_state = self._buckets[transaction.bucket.name].hard_state
        by_partition: dict[int, dict[Record, None]] = {}
        for record in transaction.unconfirmed_records:
            # Fetch an element together with its key's record, so that both are from the same state.
            wanted = by_partition.setdefault(hard_state.partition_of(record.digest), {})
            wanted[record.parent or record] = wanted[record] = None
        copies = transaction.copies

        async def ask_all() -> None:
            try:
                await asyncio.gather(
                    *(self._copy(copies, *part, deadline_ns) for part in by_partition.items()),
                    *(
                        self._copy_collection(copies, *part, deadline_ns)
                        for part in transaction.unconfirmed_collections.items()
                    ),
                )
            except Exception as error:  # noqa: BLE001
                # An unexpected error belongs to no single record. Like a passed deadline, it fails each
                # command that still lacks a copy.
                copies.deadline_error = Unavailable(
                    "cannot use the records fetched from another partition's leader: "
                    f"{error!r}; nothing was read"
                )
            done(False)

        task = asyncio.get_running_loop().create_task(ask_all())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _copy(
        self, copies: RemoteCopies, partition: int, records: dict[Record, None], deadline_ns: int
    ) -> None:
        """Fetch some records of one partition from its leader into ``copies``, or record the error there."""
        addresses: list[tuple[bytes, ...]] = [
            (record.key, record.element) if record.element else (record.key,) for record in records
        ]
        request = ReadSets(next(iter(records)).bucket, partition, timeout_ms=0, addresses=addresses)
        try:
            async with self._request_slots:
                reply = await self._leader_requests.ask(request, deadline_ns)
        except SadikError as failure:
            copies.failed.update({record.digest: failure for record in records})
            return
        for record, (_, _, stored), exists in zip(records, reply.items, reply.exist, strict=True):
            copies.confirmed_records.add(record.digest)
            copies.sets[record.digest] = stored
            copies.leader_metadata[record.digest] = reply.wall_ms, exists

    async def _copy_collection(
        self, copies: RemoteCopies, reference: CollectionRef, key_record: Record, deadline_ns: int
    ) -> None:
        """Fetch a whole collection from its leader into ``copies``, or record the error there.

        A collection that is not foreign is read locally, by its leader or in a stale read. It is among the
        ``unconfirmed_collections`` only if it has an unreadable record, and then fails.
        """
        _, kind, _ = reference
        partition = self._buckets[key_record.bucket].hard_state.partition_of(key_record.digest)
        try:
            if not key_record.is_foreign:
                self._leader_requests.mark_unverified(
                    _term_of(key_record), key_record.bucket, key_record.digest
                )
                raise CorruptRecord("a record of this collection cannot be read")
            request = ReadCollection(
                key_record.bucket, partition, timeout_ms=0, key=key_record.key, kind=kind
            )
            async with self._request_slots:
                reply = await self._leader_requests.ask(request, deadline_ns)
        except SadikError as failure:
            copies.failed[reference] = failure
            return
        collection = copies.collections[key_record.digest] = kernel.CollectionIndex(
            key_record.name, kind, reply.cleared_at, amounts.add_up, self._store.buckets.hasher
        )
        collection.is_whole = True
        copies.confirmed_collections.add(reference)
        for digest, name, stored in reply.items:
            collection.put(digest, name, stored)
            copies.confirmed_records.add(digest)
            copies.sets[digest] = stored

    # Commits.

    def commit(
        self,
        transaction: Transaction,
        options: RequestOptions,
        deadline_ns: int,
        done: Callable[[CommitOutcome], None],
        is_update: bool = False,
    ) -> Failures | None:
        """Store the changes as one entry per term, and wait for a majority of every term that was used.

        A failure in the first term rejects the commit. A failure in a later one leaves it partly applied.
        """
        changes: dict[Term, list[Record]] = {}
        for record in transaction.changes():
            if not isinstance(record.dot_source, Term) or not record.dot_source.is_open:
                return by_key(
                    [record],
                    Misrouted("this node is not the leader of the key's partition; nothing was done"),
                )
            changes.setdefault(record.dot_source, []).append(record)
        outcome = CommitOutcome(of_writes={}, of_reads={})
        has_stored = False
        for term, records in changes.items():
            try:
                if not term.is_open:
                    raise Misrouted(LEADER_CHANGED)
                with self._store.changes.as_of(transaction.now_ms):
                    entries.write_records(term, records)
                has_stored = True
            except (LimitReached, Misrouted, StorageError) as error:
                if not has_stored:
                    return by_key(records, error)
                _note_partial_commit(outcome, records, error)
        # Reads need a round too, because this node may have been deposed, or have read unconfirmed writes.
        # Only a transaction that has R=1 and writes nothing accepts that.
        needs_majority = bool(changes) or options.r != 1
        used = _used_by_term(transaction) if needs_majority else {}
        self._confirm_terms(used, changes, deadline_ns, outcome, done)
        return None

    def _confirm_terms(
        self,
        used: dict[Term, list[Record]],
        changes: dict[Term, list[Record]],
        deadline_ns: int,
        outcome: CommitOutcome,
        done: Callable[[CommitOutcome], None],
    ) -> None:
        """Call ``done`` once each used term has its majority, or has added its error to ``outcome``."""
        # The extra count is for the last call below, which completes a commit that has no term to wait for.
        outstanding = len(used) + 1
        began_ns = self._now_ns()

        def on_confirmed(records: list[Record], writes: int, error: Unavailable | None) -> None:
            nonlocal outstanding
            if records:
                took_ns = self._now_ns() - began_ns
                self._instruments.count_confirmed(error is None, took_ns, len(records) - writes, writes)
            if error is not None:
                outcome.of_writes.update(by_key(records, with_outcome(error, wrote=True)))
                outcome.of_reads.update(by_key(records, with_outcome(error, wrote=False)))
            outstanding -= 1
            if not outstanding:
                done(outcome)

        for term, records in used.items():
            written = changes.get(term, [])
            # For the metrics, each use of a key is one read or one write, however many elements it changes.
            writes = min(len(written), len(records))
            term.confirm(
                partial(on_confirmed, records, writes),
                deadline_ns,
                partial(_partitions_of, term, records, written),
            )
        on_confirmed(records=[], writes=0, error=None)


def _term_of(record: Record) -> Term | None:
    """Return the term in which this node leads a record; None for a read-only copy."""
    return record.dot_source if isinstance(record.dot_source, Term) else None


def _used_by_term(transaction: Transaction) -> dict[Term, list[Record]]:
    """Group the keys that a transaction has read or written as their leader.

    Durability depends on this including each term with a change. It does, because ``Transaction.key`` adds
    every key to ``used``, and an element is opened only through its key, whose term it shares.
    """
    used: dict[Term, list[Record]] = {}
    for record in transaction.used:
        if isinstance(record.dot_source, Term):
            used.setdefault(record.dot_source, []).append(record)
    return used


def _note_partial_commit(outcome: CommitOutcome, records: list[Record], error: SadikError) -> None:
    """Fail the keys of a term that has rejected its entry after another term has stored one.

    A command may have written in both terms. So the error must not say that nothing was done, neither by its
    text nor by its class: a ``Misrouted`` would be retried, and apply the stored part twice.
    """
    failure = StorageError(cause_of(error), maybe_applied=True)
    outcome.of_writes.update(by_key(records, failure))
    outcome.of_reads.update(by_key(records, StorageError(f"{failure}; nothing was read")))


def _partitions_of(term: Term, *records: list[Record]) -> list[int]:
    return [term.hard_state.partition_of(record.digest) for group in records for record in group]


def _allows_stale_read(strong_bucket: StrongBucket, partition: int, options: RequestOptions) -> bool:
    """Return True if a request may read this replica's possibly stale copy without asking the leader."""
    return (
        options.r == 1
        and strong_bucket.me in strong_bucket.assigned[partition]
        and strong_bucket.hard_state.conditions[partition] == INTACT
    )


def _make_copy(transaction: Transaction, record: Record) -> None:
    """Give a foreign record the version set fetched from its leader, or an empty one until then."""
    copies = transaction.copies
    record.is_current = record.digest in copies.confirmed_records
    record.begin_with(copies.sets.get(record.digest, b""))
    # Expiry is judged by the leader's clock. The leader also says whether a collection has any element,
    # because this node may have none of them.
    if record.parent is not None:
        record.now_ms = record.parent.now_ms
    elif metadata := copies.leader_metadata.get(record.digest):
        record.now_ms, exists = metadata
        transaction.accept_report(record, exists)
