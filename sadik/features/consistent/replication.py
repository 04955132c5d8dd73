"""Exact buckets: the owner of a partition runs a transaction on its own records, like a node without others.

The owner commits at once. The replies wait until a majority has confirmed all that the run has seen and
written. Records of other partitions are copies, which the majority of their owner has confirmed already.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Final

from sadik.config import LimitsConfig
from sadik.errors import CorruptRecord, LimitReached, Misrouted, SadikError, StorageError, Unavailable
from sadik.features.collections.local import LocalCollections
from sadik.features.collections.remote_copies import (
    CollectionRef,
    KeyFingerprint,
    RemoteCopies,
    SentFingerprints,
)
from sadik.features.consistent import expiry
from sadik.features.consistent.batches import no_owner
from sadik.features.consistent.bucket import ExactBucket
from sadik.features.consistent.records import COPIED, ExactRecords, Mark, ReadCollection, ReadSets
from sadik.features.consistent.service import ExactService
from sadik.features.consistent.term import OWNER_CHANGED, Term, outcome_of
from sadik.features.consistent.voting import SOUND
from sadik.features.transactions.interface import LIST_READER, THIS_NODE, CommitOutcome
from sadik.features.transactions.transaction import Transaction
from sadik.ids import NodeId
from sadik.kernels import collection_index as kernel
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.updates import Failures, by_key
from sadik.node.data import amounts
from sadik.node.data.items import digest_in_bucket
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.hooks import Feature
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.quorums.options import RequestOptions

_CONCURRENT_MAX: Final = 32
"""The most questions that are under way to owners."""


@dataclass(frozen=True, slots=True)
class HomePartitionOptions(RequestOptions):
    """The options of a command that writes in one partition, and may read others.

    The command gets confirmed copies of all other partitions. So it stores nothing that may yet be lost.
    """

    partition: int = -1


class ExactReplication(Feature):
    """The ``Replication`` of exact buckets."""

    is_linearizable = True

    def __init__(
        self,
        exact: ExactService,
        owners: ExactRecords,
        store: Store,
        local: LocalCollections,
        limits: LimitsConfig,
        instruments: CoordinatorInstruments,
    ) -> None:
        self._buckets = exact.buckets
        self._owners = owners
        self._store = store
        self._local = local
        self._limits = limits
        self._instruments = instruments
        self._now_ns = store.clock.monotonic_ns
        self._room = asyncio.Semaphore(_CONCURRENT_MAX)
        self._tasks: set[asyncio.Task[None]] = set()

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    # Routes.

    def state(self, bucket: Bucket) -> object:
        return self._buckets[bucket.name].places(), bucket.is_paused, bucket.is_sealed, bucket.conversion

    def is_local(self, bucket: Bucket) -> bool:
        return False

    def route(
        self, bucket: Bucket, key: bytes, need: int, options: RequestOptions, is_sent: bool
    ) -> NodeId | None:
        exact, partition = self._buckets[bucket.name], self._partition_of(bucket, key)
        if need == THIS_NODE or (need <= LIST_READER and _allows_stale_read(exact, partition, options)):
            return None
        # The sender may not have known the owner.
        place = exact.places(is_passed=is_sent)[partition]
        if place is None:
            raise no_owner(exact, partition)
        return None if isinstance(place, Term) else place

    def _partition_of(self, bucket: Bucket, key: bytes) -> int:
        return self._buckets[bucket.name].hard_state.partition_of(digest_in_bucket(bucket, key))

    def step_group(self, bucket: Bucket, key: bytes) -> Hashable:
        return self._partition_of(bucket, key)

    def is_one_group(self, bucket: Bucket) -> bool:
        return False

    def commit_group(self, bucket: Bucket, key: bytes) -> Hashable:
        return self._partition_of(bucket, key)

    def part_group(self, bucket: Bucket, key: bytes) -> Hashable:
        partition = self._partition_of(bucket, key)
        place = self._buckets[bucket.name].places()[partition]
        return partition if place is None else (place,)

    def is_one_part(self, bucket: Bucket) -> bool:
        return self._buckets[bucket.name].has_one_place()

    def options_of_write(
        self, bucket: Bucket, key: bytes, others: Sequence[bytes] | None, options: RequestOptions
    ) -> RequestOptions:
        if options.r == 1:
            # A write must not decide by an old copy, even if its connection asks for fast reads.
            options = replace(options, r=None)
        partition = self._partition_of(bucket, key)
        if others is not None and all(self._partition_of(bucket, one) == partition for one in others):
            return options
        return HomePartitionOptions(**{**asdict(options), "partition": partition})

    # Runs.

    def begin(self, bucket: Bucket, options: RequestOptions, copies: RemoteCopies) -> Transaction:
        prepare, limits = partial(self._prepare, self._buckets[bucket.name], options), self._limits
        return Transaction(
            self._store,
            self._local,
            bucket,
            copies,
            False,
            prepare,
            limits.set_bytes_max,
            limits.siblings_max,
        )

    def _prepare(
        self, exact: ExactBucket, options: RequestOptions, transaction: Transaction, record: Record
    ) -> None:
        """Give a record the term of its partition, or make it a copy. Raises ``Misrouted``."""
        if record.owner is not None:
            record.dot_source, record.is_foreign = record.owner.dot_source, record.owner.is_foreign
        else:
            partition = exact.hard_state.partition_of(record.digest)
            place = exact.places()[partition]
            is_away = isinstance(options, HomePartitionOptions) and options.partition != partition
            is_copied = record.digest in transaction.copies.asked
            record.dot_source = place if isinstance(place, Term) and not (is_away or is_copied) else COPIED
            record.is_foreign = record.dot_source is COPIED and (
                is_copied or not _allows_stale_read(exact, partition, options)
            )
        if record.is_foreign:
            _make_copy(transaction, record)
            return
        term = record.dot_source if isinstance(record.dot_source, Term) else None
        if not record.readable:
            self._owners.doubt(term, record.bucket, record.digest)
        elif term and expiry.has_expired(term, record.name, record.stored, record.now_ms):
            expiry.delete(term, [(record.digest, record.name, record.stored)])
            record.base = self._store.engine.get(record.digest) or b""
            record.begin_with(record.base)

    def mark(self, record: Record) -> str:
        return repr(
            self._local.marks.of(record.digest, record.dot_source)
            if isinstance(record.dot_source, Term)
            else 0
        )

    async def remote_mark(self, bucket: Bucket, key: bytes, options: RequestOptions) -> str | None:
        request = Mark(bucket.name, self._partition_of(bucket, key), 0, key)
        return repr((await self._owners.ask(request, self._owners.deadline_ns(options))).number)

    # Copies.

    def fingerprints_of(
        self, bucket: Bucket, keys: list[bytes], options: RequestOptions, node: NodeId
    ) -> list[KeyFingerprint]:
        return []

    def confirm(self, transaction: Transaction, options: RequestOptions, sent: SentFingerprints) -> None:
        """Do nothing, because the fingerprints of a follower prove nothing in an exact bucket."""

    def ask(
        self,
        transaction: Transaction,
        options: RequestOptions,
        deadline_ns: int,
        done: Callable[[bool], None],
        is_update: bool = False,
    ) -> None:
        hard_state = self._buckets[transaction.bucket.name].hard_state
        by_partition: dict[int, dict[Record, None]] = {}
        for record in transaction.unasked:
            # An element comes with its key, so that the two are one state.
            wanted = by_partition.setdefault(hard_state.partition_of(record.digest), {})
            wanted[record.owner or record] = wanted[record] = None
        copies = transaction.copies

        async def ask_all() -> None:
            try:
                await asyncio.gather(
                    *(self._copy(copies, *part, deadline_ns) for part in by_partition.items()),
                    *(
                        self._copy_collection(copies, *part, deadline_ns)
                        for part in transaction.uncompared.items()
                    ),
                )
            except Exception as error:  # noqa: BLE001  The commands get the error.
                copies.late = Unavailable(
                    f"the copy of an exact partition is not usable: {error!r}; nothing was read"
                )
            done(False)

        task = asyncio.get_running_loop().create_task(ask_all())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _copy(
        self, copies: RemoteCopies, partition: int, records: dict[Record, None], deadline_ns: int
    ) -> None:
        places: list[tuple[bytes, ...]] = [
            (one.key, one.element) if one.element else (one.key,) for one in records
        ]
        try:
            async with self._room:
                reply = await self._owners.ask(
                    ReadSets(next(iter(records)).bucket, partition, 0, places), deadline_ns
                )
        except SadikError as failure:
            copies.failed.update({record.digest: failure for record in records})
            return
        for record, (_, _, stored), exists in zip(records, reply.items, reply.exist, strict=True):
            copies.asked.add(record.digest)
            copies.sets[record.digest] = stored
            copies.facts[record.digest] = reply.number, exists

    async def _copy_collection(
        self, copies: RemoteCopies, reference: CollectionRef, owner: Record, deadline_ns: int
    ) -> None:
        exact = self._buckets[owner.bucket]
        try:
            if not owner.is_foreign:
                self._owners.doubt(
                    owner.dot_source if isinstance(owner.dot_source, Term) else None,
                    owner.bucket,
                    owner.digest,
                )
                raise CorruptRecord("a record of this collection cannot be read")
            request = ReadCollection(
                owner.bucket, exact.hard_state.partition_of(owner.digest), 0, owner.key, reference[1]
            )
            async with self._room:
                reply = await self._owners.ask(request, deadline_ns)
        except SadikError as failure:
            copies.failed[reference] = failure
            return
        collection = copies.collections[owner.digest] = kernel.CollectionIndex(
            owner.name, reference[1], reply.number, amounts.add_up, self._store.buckets.hasher
        )
        collection.is_whole = True
        copies.compared.add(reference)
        for place, name, stored in reply.items:
            collection.put(place, name, stored)
            copies.asked.add(place)
            copies.sets[place] = stored

    # Commits.

    def commit(
        self,
        transaction: Transaction,
        options: RequestOptions,
        deadline_ns: int,
        done: Callable[[CommitOutcome], None],
        is_update: bool = False,
    ) -> Failures | None:
        changes: dict[Term, list[Record]] = {}
        for record in transaction.changes():
            if not isinstance(record.dot_source, Term) or not record.dot_source.is_open:
                return by_key(
                    [record], Misrouted("this node does not own the exact partition; nothing was done")
                )
            changes.setdefault(record.dot_source, []).append(record)
        outcome = CommitOutcome({}, {})
        for number, (term, records) in enumerate(changes.items()):
            try:
                if not term.is_open:
                    raise Misrouted(OWNER_CHANGED)
                expiry.write_records(term, records)
            except (LimitReached, Misrouted, StorageError) as error:
                if not number:
                    return by_key(records, error)
                failure = StorageError(str(error).removesuffix("; nothing was done"), maybe_applied=True)
                outcome.of_writes.update(by_key(records, failure))
                outcome.of_reads.update(by_key(records, StorageError(f"{failure}; nothing was read")))
        seen: dict[Term, list[Record]] = {}
        for record in transaction.used if changes or options.r != 1 else ():
            if isinstance(record.dot_source, Term):
                seen.setdefault(record.dot_source, []).append(record)
        left, began_ns = len(seen) + 1, self._now_ns()

        def count(records: list[Record], writes: int, error: Unavailable | None) -> None:
            nonlocal left
            if records:
                took_ns = self._now_ns() - began_ns
                self._instruments.count_confirmed(error is None, took_ns, len(records) - writes, writes)
            if error is not None:
                outcome.of_writes.update(by_key(records, outcome_of(error, wrote=True)))
                outcome.of_reads.update(by_key(records, outcome_of(error, wrote=False)))
            left -= 1
            if not left:
                done(outcome)

        for term, records in seen.items():
            written = changes.get(term, [])
            term.confirm(
                partial(count, records, min(len(written), len(records))),
                deadline_ns,
                partial(_partitions_of, term, records, written),
            )
        count([], 0, None)
        return None


def _partitions_of(term: Term, *records: list[Record]) -> list[int]:
    return [term.hard_state.partition_of(record.digest) for some in records for record in some]


def _allows_stale_read(exact: ExactBucket, partition: int, options: RequestOptions) -> bool:
    """Whether a request reads this replica's copy, which may be stale, without asking the owner."""
    return (
        options.r == 1
        and exact.me in exact.wanted[partition]
        and exact.hard_state.conditions[partition] == SOUND
    )


def _make_copy(transaction: Transaction, record: Record) -> None:
    """Give a record the set of its owner, or no set until the owner was asked."""
    copies = transaction.copies
    record.is_current = record.digest in copies.asked
    record.begin_with(copies.sets.get(record.digest, b""))
    if record.owner is not None:
        record.now_ms = record.owner.now_ms
    elif facts := copies.facts.get(record.digest):
        record.now_ms, exists = facts
        transaction.trust(record, exists)
