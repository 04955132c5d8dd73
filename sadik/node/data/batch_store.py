"""Runs batches on the local replica (Dynamo 5): read, apply or merge, store, and compare.

A coordinator calls ``resolve_buckets``, ``read`` and ``apply`` for the operations of its clients, and
``commit_batch`` for transactions. A replica calls ``merge`` for the version sets of other nodes, and
``compare`` for their reads. ``store.py`` adds access to single records.

All these writes end in ``_store``, which keeps the hybrid clock, the change feed, the expiry index and the
Merkle trees consistent with the engine. It returns a *ticket*, with which the caller can wait for the fsync.

A batch (``kernels/reference/batch.py``) stores its operations in columns of packed bytes, so item ``i`` of a
64-bit column is the slice ``8 * i : 8 * i + 8``. A *space* is the number under which the engine stores a
bucket's records since its last flush. An update is *backdated* to just above the version that it has read, so
that a concurrent SET wins (``timestamps.py``). A *cache* is a bucket with eviction.

A node above its memory limit is *full*, and ``apply`` rejects its clients' writes that add data. At 10% above
the limit it is *overfull*, and ``merge`` rejects such version sets of other nodes too (``memory.py``).

A batch must be *linked* before ``apply`` or ``merge``: ``Batch.link`` chains the operations on the same
record, so that each sees the result of the previous one.

This module is compiled (``batch_store.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import numpy as np

from sadik.causality.clock import WALL_MS_MAX, HybridClock, limit_at
from sadik.env.clock import Clock, wall_ms
from sadik.env.entropy import Entropy
from sadik.errors import StorageError
from sadik.ids import TIMESTAMP_LOGIC_BITS
from sadik.kernels import batch as columns
from sadik.kernels import deadlines, replica, versions
from sadik.kernels.buffers import Buffer
from sadik.node.buckets.bucket import Bucket
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.data.change_feed import ChangeFeed
from sadik.node.data.dot_source import DotSource, draw_actor
from sadik.node.data.fence import FencedBackdating
from sadik.node.data.items import hash_names
from sadik.node.data.memory import MemoryLimit, growing_sets
from sadik.node.data.observer import WriteObserver
from sadik.node.data.records import Record, RecordContainer
from sadik.node.data.timestamp_bound import TimestampBound
from sadik.node.data.timestamps import BACKDATING_GAP
from sadik.node.data.trees import Trees
from sadik.storage.engine import DIGEST_BYTES, ERROR, Engine, ReadBatch
from sadik.storage.log_engine import cold_reads_of
from sadik.storage.losses import LossWatch

# Two more statuses of a merge, after those of ``replica.merge`` (0 to 4). They are sent to other nodes, so
# the numbers must not change.
NOT_STORED: Final = 5
"""The status of a version set that the engine failed to store."""
NO_MEMORY: Final = 6
"""The status of a version set that was rejected because the node's memory is full."""

# The stages at which ``apply`` runs a batch.
NO_QUORUM_READ: Final = 0
"""No other replica is asked, as on a single node. All operations run, and none is backdated."""
BEFORE_QUORUM_READ: Final = 1
"""Operations that would create a collection are skipped, and marked as ASKING in ``Batch.routing``."""
AFTER_QUORUM_READ: Final = 2
"""The keys were just read from a quorum. All operations run, and the updates are backdated."""

DUE_REVIVED: Final = 0
"""A special value in the column ``Batch.due``, which the kernels fill for each written record:

    -1                      nothing is due
    ``DUE_REVIVED``         a merge has made the elements of an ended collection visible again
    the time of the merge   a merge has hidden the key's elements
    any other Unix ms       a value expires then

The garbage collector looks at the record at that time. ``Batch.has_due`` searches an inclusive range.
"""
_NEVER_MS: Final = (1 << 63) - 1

RunContext = Callable[[DotSource | None, columns.Batch, int, int, bytes | None], tuple[bytes, bytes] | None]
"""The signature of ``ContextOperations.run``, which executes a get or put with a causal context."""


class BatchSpan:
    """The operations ``first`` <= i < ``stop`` of a batch, which belong to one bucket."""

    def __init__(self, first: int, stop: int, bucket: Bucket, writes: bool) -> None:
        self.first = first
        self.stop = stop
        self.bucket = bucket
        self.writes = writes


def _reject(batch: columns.Batch, first: int, stop: int) -> None:
    """Empty some incoming version sets, so that ``replica.merge`` skips them with the status INVALID."""
    batch.payload_lengths[8 * first : 8 * stop] = bytes(8 * (stop - first))


class BatchStore(RecordContainer):
    """Runs batches on a storage engine, and keeps the indexes and Merkle trees consistent with it.

    Attributes:
        actor: The actor ID in this node's dots. A new one is drawn at each start, and whenever stored version
            sets were discarded or lost.
        horizon: The timestamp below which tombstones may be purged by age. ``Store`` sets it.
        backdating: Limits how far back an update's timestamp may lie (``timestamps.py``, ``fence.py``).
        bound: A persistent upper bound of every timestamp on this disk, including those of earlier runs.
        applied_at: The wall clock at the latest ``apply``, as a timestamp. By it, read repair recognises this
            node's writes that came after a read.
        ticket_last: The ticket of the latest write.
        write_error: The error with which the engine rejected the latest write; None if it succeeded.
        memory: Tracks whether the node has memory for more data.
        deadlines: The expiry index: stored records that have a value which will expire.
        observer: Updates derived state after every change.
        changes: Notifies listeners of changed keys.
        run_context: ``ContextOperations.run``, which the node sets.
    """

    def __init__(
        self,
        engine: Engine,
        buckets: BucketRegistry,
        clock: Clock,
        hybrid: HybridClock,
        entropy: Entropy,
        read_bytes_max: int,
        value_bytes_max: int,
        clock_offset_max_ms: int,
    ) -> None:
        self.engine, self.cold_reads = engine, cold_reads_of(engine)
        self.bound = TimestampBound(engine, hybrid, clock_offset_max_ms)
        self.backdating = FencedBackdating(hybrid)
        self.buckets, self._by_name = buckets, buckets.by_name
        self.clock = clock
        self.hybrid = hybrid
        self._offset_max_ms = min(clock_offset_max_ms, WALL_MS_MAX)
        self.applied_at = 0
        self.ticket_last = 0
        self.write_error: StorageError | None = None
        self.memory = MemoryLimit()
        self.trees: Trees | None = None
        self.read_bytes_max = read_bytes_max
        self._value_bytes_max = value_bytes_max
        self._entropy = entropy
        self.deadlines = deadlines.Deadlines()
        self.observer = WriteObserver()
        self.changes = ChangeFeed(engine)
        self.run_context: RunContext = lambda *_: None
        self._losses = LossWatch(engine)
        RecordContainer.__init__(self, draw_actor(entropy), horizon=0)

    def set_observer(self, observer: WriteObserver) -> None:
        self.observer = observer

    def resolve_buckets(self, batch: columns.Batch, merging: bool = False) -> None:
        """Resolve a batch's buckets: set ``batch.spans``, and each operation's space and flush timestamp.

        A bucket is persisted before its first write. Reads persist nothing, so bucket names that are never
        written take no disk space.

        Args:
            merging: The data comes from another node, which has already checked the limit on buckets.
        Raises:
            InvalidRequest, LimitReached, StorageError: A new bucket cannot be persisted.
        """
        spans: list[BatchSpan] = []
        for name, first, stop, writes in batch.buckets():
            bucket = self._by_name.get(name)
            # ``stored`` means that the bucket is persisted. A client's write recreates a removed bucket.
            if bucket is None or not bucket.stored or bucket.is_removed:
                bucket = self._new_bucket(name, writes, merging)
            batch.set_bucket(first, stop, bucket.space, bucket.flushed_at, bucket.lww, bucket.ttl_ms)
            spans.append(BatchSpan(first, stop, bucket, writes))
            if bucket.evicts:
                # A cache chooses the keys to evict by their use.
                digests = batch.digests[DIGEST_BYTES * first : DIGEST_BYTES * stop]
                self.buckets.on_use(bucket, digests, writes, merging)
        batch.spans = spans

    def bucket(self, name: bytes) -> Bucket:
        """``BucketRegistry.get``, for compiled callers."""
        bucket = self._by_name.get(name)
        return self.buckets.get(name) if bucket is None else bucket

    def _new_bucket(self, name: bytes, writes: bool, merging: bool) -> Bucket:
        if not writes:
            return self.buckets.get(name)
        try:
            return self.buckets.for_merge(name) if merging else self.buckets.for_write(name)
        except StorageError as error:
            self.write_error = error
            raise

    # Reading.

    def read(self, batch: columns.Batch, digests: Buffer | None = None) -> ReadBatch:
        """Read the stored version sets of as many operations as the read limit allows, and at least one.

        Args:
            digests: The digests to read instead of the batch's own.
        """
        # A value that the batch writes may grow by all of the batch's bytes, and each operation may read it.
        # If even that fits the limit, no closer check is needed.
        fits = batch.count * batch.used <= self.read_bytes_max or not self._reads_own_writes(batch)
        count = batch.count if fits else self._count_within_limit(batch)
        return self._read(count, batch.digests if digests is None else digests)

    def _reads_own_writes(self, batch: columns.Batch) -> bool:
        """Return True if reads of values that the same batch writes may exceed the read limit."""
        if batch.writes in (0, batch.count):
            return False
        has_appends = batch.kinds.find(columns.APPEND, 0, batch.count) >= 0
        return has_appends or batch.count * batch.longest > self.read_bytes_max

    def _read(self, count: int, digests: Buffer) -> ReadBatch:
        stored = self.engine.read_batch(count, digests, self.read_bytes_max)
        self.check_losses()
        return stored

    def check_losses(self) -> None:
        """Draw a new actor ID if the engine has lost any data.

        An actor may issue a dot for a key only while its node holds all of the actor's earlier writes to that
        key. Otherwise its vector clock entry would cover, and so delete, values that only other replicas
        still have.
        """
        if self._losses.has_new_losses():
            self.redraw_actor()

    def _count_within_limit(self, batch: columns.Batch) -> int:
        """Return the number of leading operations whose replies together stay within the read limit.

        The engine limits the bytes that it reads, but does not see reads of values that the same batch
        writes. One SET of a megabyte and a thousand GETs of it are a megabyte of input, but a gigabyte of
        replies.
        """
        count = batch.count
        # For each operation, the index of the batch's last earlier write to the same record, or -1.
        previous_write = np.frombuffer(batch.previous, np.int32, count)
        lengths = np.frombuffer(batch.payload_lengths, np.int64, count)
        kinds = np.frombuffer(batch.kinds, np.uint8, count)
        appends = kinds == columns.APPEND
        # The result of an APPEND is estimated as the batch's longest payload plus all its APPENDs so far.
        lengths = np.where(appends, (lengths * appends).cumsum() + batch.longest, lengths)
        repeated = np.where((previous_write >= 0) & (kinds == columns.GET), lengths[previous_write], 0)
        within = int(np.searchsorted(repeated.cumsum(), self.read_bytes_max, side="right"))
        return max(within, 1)

    def note_unreadable(self, digest: bytes) -> None:
        if self.trees is not None:
            self.trees.note_unreadable(digest)

    def redraw_actor(self) -> None:
        """Draw a new actor ID and rebuild the Merkle trees, after stored data was lost or discarded."""
        self._losses.accept()
        self.actor = draw_actor(self._entropy)
        if self.trees is not None:
            self.trees.rebuild()

    def compare(self, count: int, digests: Buffer, fingerprints: Buffer) -> replica.Compared:
        """Compare a coordinator's fingerprints with the stored version sets, and return those that differ.

        The result ends once it reaches the read limit. The remaining reads get the status UNREADABLE.
        """
        stored = self._read(count, digests)
        taken = stored.taken
        part = replica.compare_batch(taken, digests, fingerprints, stored.status, stored.data, stored.offsets)
        return part if taken == count else self._compare_rest(count, digests, fingerprints, part)

    def _compare_rest(
        self, count: int, digests: Buffer, fingerprints: Buffer, compared: replica.Compared
    ) -> replica.Compared:
        """Continue a comparison whose stored version sets were too large for one read of the engine."""
        status, sets, offsets = compared
        while len(status) < count and len(sets) < self.read_bytes_max:
            done = len(status)
            keys, expected = memoryview(digests)[DIGEST_BYTES * done :], memoryview(fingerprints)[8 * done :]
            stored = self._read(count - done, keys)
            part = replica.compare_batch(
                stored.taken, keys, expected, stored.status, stored.data, stored.offsets
            )
            status += part.status
            offsets += (np.frombuffer(part.set_offsets, np.int64)[1:] + len(sets)).tobytes()
            sets += part.sets
        unread = count - len(status)
        status += bytes((replica.UNREADABLE,)) * unread
        offsets += bytes(offsets[-8:]) * unread
        return replica.Compared(status, sets, offsets)

    # Writing.

    def timestamp_above(self, timestamp: int) -> int:
        """Return a new timestamp above ``timestamp`` and above all earlier ones of this node (``DotSource``).

        Raises ``ClockError`` if it would be too far ahead of the wall clock.
        """
        return self.hybrid.mint(timestamp)

    def timestamp_limit(self) -> int:
        """``HybridClock.limit``, for compiled callers."""
        return limit_at(max(0, wall_ms(self.clock)), self._offset_max_ms)

    def batch_of(self, records: Sequence[Record]) -> columns.Batch:
        """Pack changed records into a batch for ``commit_batch``. Raises like ``resolve_buckets``."""
        items, base_sets = [], []
        name, newest_only = b"", False
        for record in records:
            if record.bucket is not name:
                name = record.bucket
                newest_only = self.bucket(name).lww
            if newest_only:
                record.encoded = versions.keep_newest(record.encoded)
            items.append((record.digest, record.name, record.encoded))
            base_sets.append(record.in_engine)
        batch = columns.Batch.of_sets(items)
        self.resolve_buckets(batch)
        replica.describe(batch, base_sets, max(0, wall_ms(self.clock)))
        return batch

    def commit_batch(self, batch: columns.Batch, records: Sequence[Record]) -> int:
        """Store the result of ``batch_of``, and mark its records as unchanged. Raises like ``apply``."""
        # A key that was written by a fast clock has greater timestamps than this node's clock has issued.
        timestamp_last: int = self.hybrid.last
        for record in records:
            timestamp_last = max(timestamp_last, versions.timestamp_max(record.encoded))
        # The records of one commit come from one transaction or collector pass, so they share their time.
        now_ms = records[0].now_ms if records else 0
        ticket = self._store(batch, timestamp_last, self.timestamp_limit(), now_ms)
        for record in records:
            record.in_engine = record.encoded
            record.changed = False
        return ticket

    def apply(self, batch: columns.Batch, stored: ReadBatch, stage: int = NO_QUORUM_READ) -> int:
        """Execute the reads and writes of a batch in order on its version sets, and store the results.

        Args:
            stored: The result of ``read`` for this batch, with no write to the store since. Only the first
                ``stored.taken`` operations run. The caller leaves the others to the slow path
                (``coordinator/batches.py``).
            stage: ``NO_QUORUM_READ``, ``BEFORE_QUORUM_READ`` or ``AFTER_QUORUM_READ``.
        Returns:
            The ticket of the write; 0 if nothing was stored.
        Raises:
            StorageError: Nothing was stored.
        """
        has_replicated_writes = batch.writes > 0 and stage != NO_QUORUM_READ
        # Leave some timestamps unused below the batch. If another node concurrently updates one of its keys,
        # it backdates that update to just above the key's previous write. The gap keeps the update below this
        # batch's SET, even if the previous write took the last timestamp of this node's clock.
        gap = BACKDATING_GAP if has_replicated_writes else 0
        timestamp_first, timestamp_limit, now_ms = self.hybrid.begin(gap + batch.count)
        timestamp_first += gap
        self.applied_at = now_ms << TIMESTAMP_LOGIC_BITS
        # How far back an update, and a new series of increments, may be dated. 0 is not at all.
        update_earliest = series_earliest = 0
        # An increment (ADD) is backdated too, although it runs without a quorum read before it.
        if stage == AFTER_QUORUM_READ or (has_replicated_writes and columns.ADD in batch.kinds):
            backdating = self.backdating
            # In a cache, writes must also stay above the purged evictions. The kernel takes one limit for the
            # whole batch, so the other buckets' writes share this higher one, and are backdated less.
            is_cache = True in [span.bucket.evicts for span in batch.spans]
            # Both limits keep writes above the failed updates of an earlier coordinator (``fence.py``):
            # ``series_earliest`` includes the fence itself, and ``timestamp_min`` is derived from it.
            series_earliest = backdating.series_earliest(timestamp_first, is_cache)
            update_earliest = max(
                backdating.earliest(now_ms, self.horizon, is_cache), backdating.timestamp_min
            )
        defers_creations = stage == BEFORE_QUORUM_READ
        timestamp_last = replica.apply(
            batch,
            stored,
            self.actor,
            timestamp_first,
            timestamp_limit,
            now_ms,
            self._value_bytes_max,
            defers_creations,
            update_earliest,
            series_earliest,
            partial(self.run_context, self, batch, now_ms) if batch.has_contexts() else None,
        )
        # The kernel returns the greatest timestamp that it has written, or 0 if it has written nothing.
        if not timestamp_last:
            return 0
        if self.memory.is_full:
            self.memory.refuse_growth(batch)
        return self._store(batch, timestamp_last, timestamp_limit, now_ms)

    def merge(self, batch: columns.Batch) -> int:
        """Merge version sets of other nodes into the stored ones.

        The batch gets the statuses of ``replica.merge``. A set for a strongly consistent bucket, or with a
        digest of another generation of its bucket, gets ``replica.INVALID``. Its sender treats that like any
        other refusal, and does not count the set as stored.

        Returns:
            The ticket of the write; 0 if nothing was stored.
        Raises:
            MemoryFull: Some sets have the status ``NO_MEMORY``. The others are merged, up to ``ticket_last``.
            StorageError: All sets have the status ``NOT_STORED``, even if a first part was stored. That is
                safe, because merging a set again changes nothing.
        """
        try:
            self.resolve_buckets(batch, merging=True)
            refused = self._reject_growing_sets(batch) if self.memory.is_overfull else None
            ticket = self._merge(batch)
        except StorageError:
            batch.status[:] = bytes((NOT_STORED,)) * batch.count
            raise
        if refused:
            for index in refused:
                batch.status[index] = NO_MEMORY
            raise self.memory.error()
        return ticket

    def _reject_growing_sets(self, batch: columns.Batch) -> list[int]:
        """Reject the version sets that need more memory, and return their indices."""
        refused = growing_sets(self.engine, batch)
        for index in refused:
            _reject(batch, index, index + 1)
        return refused

    def _reject_misplaced_sets(self, batch: columns.Batch) -> None:
        """Reject the version sets hashed for another generation of their bucket, as a late hint's may be."""
        received = bytes(batch.digests)
        hash_names(batch, self.buckets.placement_rules, self.buckets.hasher)
        if batch.digests != received:
            for index in range(batch.count):
                if not received.startswith(batch.digest(index), DIGEST_BYTES * index):
                    _reject(batch, index, index + 1)

    def _merge(self, batch: columns.Batch) -> int:
        """Do the work of ``merge`` on a batch whose buckets are resolved."""
        may_be_misplaced = False
        for span in batch.spans:
            # After a conversion, a late sender may still use the old digests. While this node is sealed, a
            # sender that has switched already uses the new ones.
            if span.bucket.generation or span.bucket.is_sealed:
                may_be_misplaced = True
            if span.bucket.is_strong:
                # Only the leader writes to a strongly consistent bucket.
                _reject(batch, span.first, span.stop)
        if may_be_misplaced:
            self._reject_misplaced_sets(batch)
        stored = self.read(batch)
        now_ms = max(0, wall_ms(self.clock))
        timestamp_limit = limit_at(now_ms, self._offset_max_ms)
        ticket = self._merge_part(batch, stored, timestamp_limit, now_ms)
        done = stored.taken
        while done < batch.count:
            # The stored version sets, which may be much larger than the incoming ones, exceeded the read
            # limit. So the rest is merged in parts, each of which is a new batch.
            rest = batch.pick(np.arange(done, batch.count, dtype=np.int32).tobytes())
            rest.link()
            self.resolve_buckets(rest, merging=True)
            stored = self.read(rest)
            ticket = self._merge_part(rest, stored, timestamp_limit, now_ms) or ticket
            batch.status[done : done + stored.taken] = rest.status[: stored.taken]
            done += stored.taken
        return ticket

    def _merge_part(self, batch: columns.Batch, stored: ReadBatch, timestamp_limit: int, now_ms: int) -> int:
        """Merge and store the first ``stored.taken`` version sets. Returns the ticket; 0 if none changed."""
        timestamp_last, unreadable = replica.merge(batch, stored, timestamp_limit, now_ms)
        ticket = 0
        if timestamp_last:
            self._store(batch, timestamp_last, timestamp_limit, now_ms)
            # See ``DUE_REVIVED`` for these two values.
            if batch.has_due(DUE_REVIVED, DUE_REVIVED) or batch.has_due(now_ms, now_ms):
                self.report_merged_collections(batch, now_ms)
            # The listeners of that report may have written, too.
            ticket = self.ticket_last
        if unreadable:
            self._note_replaced(batch, stored)
        return ticket

    def _note_replaced(self, batch: columns.Batch, stored: ReadBatch) -> None:
        """Request the repair of unreadable records that a merge has overwritten, possibly with older data."""
        # An engine with unverified data reports every new key as unreadable, and the node then runs
        # anti-entropy on all of its data anyway.
        if self.engine.in_doubt:
            return
        for index in range(stored.taken):
            if stored.status[index] == ERROR and batch.status[index] == replica.MERGED:
                self.note_unreadable(batch.digest(index))

    def report_merged_collections(self, batch: columns.Batch, now_ms: int) -> None:
        """A hook after a merge at ``now_ms`` that may have revived a collection, or hidden its elements."""

    def _store(self, batch: columns.Batch, timestamp_last: int, timestamp_limit: int, now_ms: int) -> int:
        """Write a batch's version sets to the engine, update all derived state, and return the ticket.

        Args:
            timestamp_last: The greatest timestamp in the batch.
            timestamp_limit: The greatest timestamp that a correct clock can have issued by now.
            now_ms: The time against which the writes have checked expiry.
        """
        # The hybrid clock advances past the stored timestamps, so that later writes of other keys rank above
        # them too. If a wrong clock has put one into the future, the clock does not advance for this batch at
        # all. The order within each record holds anyway, because a write exceeds its own version set.
        if timestamp_last <= timestamp_limit:
            self.hybrid.advance(timestamp_last)
        has_listeners = self.changes.has_listeners
        if has_listeners:
            with self.changes.as_of(now_ms):
                self.changes.prepare(batch)
        try:
            # The bound is logged before the write, so that a crash cannot keep the write and lose its bound.
            if timestamp_last >= self.bound.ceiling:
                self.bound.cover(timestamp_last)
            # A flush may discard a bucket's whole space only if its timestamp covers ``newest``.
            for span in batch.spans:
                if span.writes and timestamp_last > span.bucket.newest:
                    span.bucket.newest = timestamp_last
            ticket = self.engine.write_batch(
                batch.count,
                batch.digests,
                batch.data,
                batch.name_starts,
                batch.name_lengths,
                batch.sets,
                batch.set_offsets,
                batch.spaces,
                batch.flags,
            )
        except StorageError as error:
            self.write_error = error
            raise
        self.write_error = None
        self.ticket_last = ticket
        if has_listeners:
            self.changes.notify(batch)
        self.observer.update(batch)
        # Schedule the garbage collector for all records that are due at any time.
        if batch.has_due(0, _NEVER_MS):
            self.deadlines.add(batch.count, batch.digests, batch.due)
        if self.trees is not None:
            self._update_trees(batch, self.trees)
        return ticket

    def _update_trees(self, batch: columns.Batch, trees: Trees) -> None:
        """Replace the written records' old fingerprints by their new ones in the Merkle trees."""
        digests: Buffer
        before: Buffer
        after: Buffer
        for span in batch.spans:
            digests, before, after = batch.digests, batch.before, batch.after
            first = span.first
            if first:
                digests = memoryview(digests)[DIGEST_BYTES * first :]
                before, after = memoryview(before)[8 * first :], memoryview(after)[8 * first :]
            if trees.scan is None:
                # This is a shortcut of ``Trees.update``, which only adds a filter for a running scan.
                forest = trees.forest(span.bucket.n)
                forest.update_many(span.stop - first, digests, before, after)
            else:
                trees.update(span.bucket.n, span.stop - first, digests, before, after)
