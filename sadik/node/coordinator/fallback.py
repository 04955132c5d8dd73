"""The coordinator's side of sloppy quorums and hinted handoff (Dynamo 4.6).

- ``MissedWrites`` stores hints for the replicas that miss a write.
- ``FallbackCoordinator`` coordinates keys that have no live primary. It reads and writes the hints that this
  node stores for the primaries, which are separate from the node's own data.

A hint's *owner* is the primary to which it will be delivered. A hint holds either a whole version set, or
only a key, whose version set is read from the local replica at delivery. A *ticket* identifies a write of the
hint log, so that its fsync can be awaited. An operation with the status AGAIN is retried in a command
handler.

Invariant: an actor may issue (mint) a dot for a key only while its node holds all earlier writes of that
actor to the key. Hints are removed once delivered, so the fallback writes under a separate actor ID, and
replaces that ID whenever version sets leave the hint store.
"""

from __future__ import annotations

import logging
from array import array
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate

import numpy as np

from sadik.env.entropy import Entropy
from sadik.env.tracebacks import drop_traceback
from sadik.errors import LimitReached, StorageError
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import replica, versions
from sadik.members.view import Targets, View
from sadik.metrics.instruments import CounterChild
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.refusals import end, leave, leave_to_slow_path
from sadik.node.coordinator.writes import is_delete
from sadik.node.data.dot_source import DotSource, draw_actor
from sadik.node.data.items import Item
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.quorums import selection
from sadik.node.repair.hints.store import HintStore
from sadik.storage.engine import ABSENT, ERROR, STORED, ReadBatch
from sadik.storage.service import SyncService

log = logging.getLogger("sadik.coordinator")


class FallbackCoordinator(DotSource):
    """Coordinates keys whose primaries are all down, using this node's hints as their storage.

    Attributes:
        actor: The actor ID in the dots of the fallback's writes. A new one is drawn whenever hints with whole
            version sets were delivered or lost.
        sync: Runs the fsyncs of the hint store.
    """

    def __init__(self, store: Store, hints: HintStore, sync: SyncService, entropy: Entropy) -> None:
        super().__init__(draw_actor(entropy), store.horizon)
        self.sync = sync
        self._store = store
        self._hints = hints
        self._entropy = entropy
        hints.on_sets_removed.subscribe(self.redraw_actor)

    def redraw_actor(self) -> None:
        self.actor = draw_actor(self._entropy)

    def timestamp_above(self, timestamp: int) -> int:
        """Return a new timestamp greater than ``timestamp`` (``DotSource``)."""
        return self._store.timestamp_above(timestamp)

    def apply(self, pending: PendingBatch, view: View) -> int:
        """Apply a batch to the hinted version sets, and return the ticket of the new hints.

        If the version sets are too large to read at once, the last operations get the status AGAIN. So do
        those that would create a collection, because other fallbacks may hold a value for its key.
        """
        batch = pending.batch
        digests = [batch.digest(i) for i in range(batch.count)]
        hinted_sets = self._hints.sets_for(digests, self._store.read_bytes_max)
        stored = pending.stored = read_batch_of(hinted_sets)
        if stored.taken < batch.count:
            leave_to_slow_path(batch, stored.taken)
        # The writes get timestamps from ``first`` on. One above ``limit`` is too far ahead of the wall clock.
        first, limit, now_ms = self._store.hybrid.begin(batch.count)
        # ``DotSource.horizon`` is a copy of the store's, so it is refreshed before each use.
        self.horizon = self._store.horizon
        run_context = partial(self._store.run_context, self, batch, now_ms)
        timestamp_last = replica.apply(
            batch, stored, self.actor, first, limit, now_ms, asks=True, run_context=run_context
        )
        # With ``asks``, the kernel has skipped the operations that need a quorum read first, and marked them
        # as ASKING. At a fallback only a handler does that read, so they get the status AGAIN.
        for i in range(batch.count):
            if batch.routing[i] == columns.ASKING:
                leave(batch, i)
        if not timestamp_last:
            return 0
        # A greater timestamp continues a key that a wrong clock has written. This node's clock must not
        # follow it.
        if timestamp_last <= limit:
            self._store.hybrid.advance(timestamp_last)
        return self._store_writes(pending, view)

    def _store_writes(self, pending: PendingBatch, view: View) -> int:
        """Store a batch's new version sets as hints, and return the ticket. A rejected write fails."""
        batch, ticket = pending.batch, 0
        previous_write = memoryview(batch.previous).cast("i")
        for i in range(batch.count):
            earlier_error = batch.errors.get(previous_write[i])
            if not (new_set := batch.set(i)):
                if earlier_error is not None:
                    # This read has seen an earlier write of the batch that could not be stored.
                    batch.status[i] = columns.AGAIN
            elif earlier_error is not None:
                # This write was computed on top of the rejected one. A counter's total, for example, would
                # bring the rejected increment back.
                end(batch, i, earlier_error)
            else:
                bucket = pending.bucket(i)
                targets = view.targets(bucket.properties.n, bucket.name)
                try:
                    if self._store.memory.is_full and not is_delete(batch, i):
                        raise self._store.memory.error()
                    ticket = max(
                        ticket, self._store_hint(view, batch.digest(i), batch.name(i), new_set, targets)
                    )
                except (StorageError, LimitReached) as error:
                    # A version set that this node could not store must not be sent to other nodes.
                    end(batch, i, drop_traceback(error))
        return ticket

    def adopt(self, record: Record) -> None:
        """Prepare a transaction's record, of which this node is not a primary, by merging in its hints.

        Otherwise a write would cover the dots of these hints without having read their values, and drop them.
        The write gets its dot from the fallback's actor, which also wrote the hints.
        """
        record.dot_source = self
        self.horizon = self._store.horizon
        if merged := self._with_hints(record):
            record.begin_with(merged)

    def is_unchanged(self, record: Record) -> bool:
        """Return True if the record's hints have gained nothing since ``adopt`` (``DotSource``).

        ``record.initial`` is the version set that the transaction started from. Hints that were delivered
        since then are no change, because they bring nothing that it has missed.
        """
        return self._with_hints(record) in (b"", record.initial)

    def _with_hints(self, record: Record) -> bytes:
        """Return the record's initial version set merged with its hints, or ``b""`` if it has no hints."""
        if not self._hints.may_have_sets(record.digest):
            return b""
        hinted = self._hints.sets_for([record.digest], self._store.read_bytes_max)[0]
        if not hinted:
            return b""
        merged = versions.merge(record.initial, hinted)
        return versions.keep_newest(merged) if self._store.bucket(record.bucket).lww else merged

    def read_with_hints(self, batch: columns.Batch) -> ReadBatch:
        """Read this node's version sets for a batch, each merged with the hints for its key.

        A key of which this node is not a replica reads as absent. An unreadable record keeps the status
        ERROR, and its hints are ignored. Fewer keys are read if their version sets are too large in total.
        """
        digests, limit = [batch.digest(i) for i in range(batch.count)], self._store.read_bytes_max
        sets = self._store.sets(digests, limit)
        hinted_sets = (
            self._hints.sets_for(digests[: len(sets)], limit) if self._hints.has_sets else [b""] * len(sets)
        )
        merged_sets: list[bytes] = []
        for place, local, hinted in zip(batch.routing, sets, hinted_sets, strict=False):
            if place != columns.HERE or local is None:
                merged_sets.append(b"")
            else:
                merged_sets.append(versions.merge(local, hinted) if local and hinted else local or hinted)
        read_batch = read_batch_of(merged_sets)
        for i in range(read_batch.taken):
            if sets[i] is None and batch.routing[i] == columns.HERE:
                read_batch.status[i] = ERROR
        return read_batch

    def store_as_hints(self, records: Iterable[Record], view: View) -> int:
        """Store a transaction's changed records as hints for their primaries, and return the ticket.

        Raises:
            StorageError: Not all records were stored. ``maybe_applied`` is set if some were.
        """
        ticket = 0
        for record in records:
            n = self._store.buckets.get(record.bucket).properties.n
            targets = view.targets(n, record.bucket)
            try:
                ticket = max(
                    ticket, self._store_hint(view, record.digest, record.name, record.encoded, targets)
                )
            except (StorageError, LimitReached) as error:
                failed = error if isinstance(error, StorageError) else StorageError(str(error))
                # The hints that were already stored will be delivered.
                failed.maybe_applied |= bool(ticket)
                raise failed from None
            record.changed = False
        return ticket

    def merge(self, item: Item, view: View) -> None:
        """Merge another fallback's version set into the hints, unless their store is full or failing."""
        bucket = self._store.buckets.of_record(item[1])
        with suppress(StorageError, LimitReached):
            self._store_hint(view, *item, view.targets(bucket.properties.n, bucket.name))

    async def copy_into_hints(self, digests: bytes, items: Callable[[Sequence[int]], Sequence[Item]]) -> None:
        """Durably replace key-only hints by whole version sets, before this node drops those keys.

        A key-only hint is delivered by reading the local replica, so it would be void once the key is gone.

        Args:
            digests: The concatenated digests of the keys that will be dropped.
            items: Returns the version sets of some keys, given their indices in ``digests``.
        """
        ticket = 0
        for owner, indices in self._hints.indices_of_key_hints(digests).items():
            try:
                ticket = self._hints.add_sets(owner, items(indices))
            except (StorageError, LimitReached) as error:
                # The current replicas have the version sets, and anti-entropy brings them to the hints'
                # owner.
                log.warning(
                    "dropped %d hints for node %s; anti-entropy will repair that node: %s",
                    len(indices),
                    owner,
                    error,
                )
        await self.sync.secure(ticket)

    def _store_hint(
        self, view: View, digest: bytes, name: bytes, version_set: bytes, targets: Targets
    ) -> int:
        """Store a version set as a hint for the primary that this node replaces, or else for the first.

        The second case is a coordinator that is not the fallback of any primary in this view. It must still
        keep the write, and the hint takes it to a primary later.
        """
        partition = view.partition_of(digest)
        primaries = targets.primaries[partition].tolist()
        contacted = selection.reachable(targets)[partition].tolist()
        # A node replaces at most one primary of a partition.
        owner = primaries[contacted.index(view.me) if view.me in contacted else 0]
        return self._hints.add_sets(view.nodes[owner], [(digest, name, version_set)])


def read_batch_of(sets: Sequence[bytes]) -> ReadBatch:
    """Pack version sets into a ``ReadBatch``, as an engine would. An empty one means an absent key."""
    offsets = array("q", accumulate(map(len, sets), initial=0))
    return ReadBatch(
        len(sets),
        bytearray([STORED if version_set else ABSENT for version_set in sets]),
        b"".join(sets),
        bytearray(offsets),
    )


class MissedWrites:
    """Stores hints for writes that a replica has missed. ``lost`` counts the hints that cannot be stored."""

    def __init__(self, hints: HintStore, lost: CounterChild) -> None:
        self._hints = hints
        self._lost = lost
        # The nodes whose latest hints could not be stored. Only the first failure in a row is logged.
        self._refused: set[NodeId] = set()

    def store_hints(self, pending: PendingBatch, owner: NodeId, index: bytes) -> None:
        """Store hints for the node ``owner``, which has missed the writes among the operations ``index``.

        A primary stores key-only hints, because it has the data. A fallback stores whole version sets.
        """
        if not index:
            return
        batch = pending.batch
        try:
            if pending.is_fallback:
                indices = np.frombuffer(index, np.int32).tolist()
                self._hints.add_sets(owner, [(batch.digest(i), batch.name(i), batch.set(i)) for i in indices])
            else:
                missed = batch.pick(index)
                self._hints.add_keys(
                    owner, missed.count, missed.digests, missed.data, missed.name_starts, missed.name_lengths
                )
        except (LimitReached, StorageError) as error:
            # Losing the hint is safe. Either other replicas have acknowledged the write, or its client learns
            # that the outcome is unknown. A rise of ``given_up`` starts anti-entropy, which finds the
            # replicas that lack the write.
            count = len(index) // 4
            self._hints.given_up += count
            self._lost.value += count
            if owner not in self._refused:
                self._refused.add(owner)
                log.warning("cannot store hints for %s; anti-entropy will repair that node: %s", owner, error)
        else:
            self._refused.discard(owner)
