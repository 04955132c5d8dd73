"""Updates (read-modify-write operations): a quorum read, followed by the write.

A write that was sent without that read could overwrite a value that only other replicas have, and it could
not be undone. So the key's coordinator runs every update in two steps:

1. One batch reads the records from R replicas.
2. Their replies are merged into the local replica, the update is computed on the result, and a second batch
   writes the new version sets.

Other batches may write the same keys between the steps. Step 2 sees those writes, because it rereads the
local replica. So the updates of one coordinator are serialized without locks.

There are two callers:

- ``batches.py`` calls ``run_sub_batch`` for the updates that a kernel computes: SETNX (the operation CLAIM),
  APPEND, ZINCRBY (SCORE) and the first element of a collection. A key with two kinds of writes on one record
  also takes this path. Otherwise its first write might have to be repeated (``reads/merged_reads.py``), and
  would then undo the second.
- All other updates are transactions (``features/transactions/quorum.py``). They run optimistically, then call
  ``read``, rerun if a replica had newer data, and finally call ``commit``.

Step 1 is ``read_from_replicas`` for both.

Terms:

- An operation that is *left* to the slow path gets the status AGAIN, and is retried in a command handler.
- The *half* of a digest is its first 8 bytes, which a key shares with the elements of its collection.
- An operation's *place* (``Batch.routing``) is HERE if this node coordinates it as a replica, END if its
  status is final, and FALLBACK if no primary is reachable. ``batches.py`` lists all places, and the *sources*
  (READER, PEER, ASKED) that tell routing where a batch comes from.

This module is compiled (``updates.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from sadik.env.clock import monotonic_ns
from sadik.env.tracebacks import drop_traceback
from sadik.errors import CorruptRecord, LimitReached, Misrouted, SadikError, StorageError, Unavailable
from sadik.kernels import batch as columns
from sadik.kernels import quorum, replica, typed, versions
from sadik.members.view import View
from sadik.metrics.instruments import CounterChild
from sadik.node.coordinator import refusals
from sadik.node.coordinator.fallback import FallbackCoordinator
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.routing import Routes
from sadik.node.data.items import KEY_DIGEST_BYTES
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.health import NOTHING_WAS_READ
from sadik.node.quorums.options import RequestOptions
from sadik.node.repair.hints.store import HintStore
from sadik.storage.engine import ERROR

if TYPE_CHECKING:
    from sadik.node.coordinator.batches import BatchCoordinator

NewerSets = dict[int, bytes]
"""By index of a read, a version set that the local replica may lack. It is empty for an unreadable record."""

# Module-level copies, which the compiled module reads without an attribute lookup.
_PEER: Final = quorum.PEER
_READER: Final = quorum.READER
_MISROUTED: Final = quorum.MISROUTED
_NO_QUORUM: Final = quorum.NO_QUORUM
_HERE: Final = columns.HERE
_END: Final = columns.END

Failures = dict[bytes, SadikError]
"""Errors by the whole digest of their key."""
BlockedHalves = dict[bytes, SadikError | None]
"""The keys that a kernel must not update, by half: the error to report, or None to leave them."""

_TIMED_OUT: Final = "the request timed out while reading the old value"
"""The start of two messages. Their endings are part of the protocol, because errors reach other nodes as
text: ``health.is_refusal`` lets another replica retry after "nothing was done", but not after
``NOTHING_WAS_READ``."""


def by_key(records: Iterable[Record], failure: SadikError) -> Failures:
    """Map the key of each record to the same error. For an element, that is the key of its collection."""
    drop_traceback(failure)
    return {(record.parent or record).digest: failure for record in records}


class PendingCommit:
    """Waits until each batch of one commit has reached its quorum or failed, and then calls ``done``.

    Attributes:
        outstanding: The number of unanswered batches, plus one until all have been sent.
    """

    def __init__(self, done: Callable[[Failures], None]) -> None:
        self.failures: Failures = {}
        self.outstanding = 1
        self._done = done

    def on_answered(self, records: list[Record], batch: columns.Batch, runs: Sequence[int]) -> None:
        for i, error in batch.errors.items():
            self.failures.update(by_key([records[i]], error))
        self.finish_one()

    def finish_one(self) -> None:
        """Note that one batch is answered, or that all are sent. The last call runs ``done``."""
        self.outstanding -= 1
        if not self.outstanding:
            self._done(self.failures)


class Updates:
    """Runs updates: a quorum read, then a write. ``refused`` counts the reads refused for overload."""

    def __init__(
        self,
        batches: BatchCoordinator,
        store: Store,
        hints: HintStore,
        fallback: FallbackCoordinator,
        refused: CounterChild,
    ) -> None:
        self._refused = refused
        self._batches = batches
        self._store = store
        self._hints = hints
        self._fallback = fallback

    def read_from_replicas(
        self,
        batch: columns.Batch,
        deadline_ns: int,
        options: RequestOptions | None,
        on_read: Callable[[PendingBatch, NewerSets], None],
        is_update: bool = False,
    ) -> bool:
        """Read a batch of GETs from R replicas, with this node as coordinator.

        Args:
            on_read: Called once all reads are decided, with the version sets that the local replica may lack.
            is_update: The reads belong to updates, whose quorums must intersect (``quorum_rule.py``).
        Returns:
            True if the batch needs a reply from another site.
        """
        batches = self._batches
        batch.link()
        self._store.resolve_buckets(batch)
        pending = PendingBatch(
            batch, [batch.count], _ignore, monotonic_ns(self._store.clock), deadline_ns, options
        )
        pending.is_internal = True
        pending.are_updates = is_update
        # READER keeps all reads on this node. The route must be known before the local read, because a key
        # that is not replicated here (not HERE in ``Batch.routing``) must read as absent.
        batches.route(pending, _READER)
        uses_hints = self._uses_hints(batch)
        pending.done = partial(self._on_read, pending, batches.view, uses_hints, on_read)
        stored = self._fallback.read_with_hints(batch) if uses_hints else self._store.read(batch)
        pending.stored = stored
        if stored.taken < batch.count:
            refusals.leave_to_slow_path(batch, stored.taken)
        # This computes the fingerprints that the replicas compare, but no results.
        replica.look(batch, stored)
        batches.send(pending, 0)
        return pending.is_cross_site

    def _uses_hints(self, batch: columns.Batch) -> bool:
        """Return True if a batch reads a key that may have hints here, or is not replicated here."""
        for i in range(batch.count):
            if batch.routing[i] != _HERE:
                return True
        return self._hints.has_sets and self._hints.may_have_sets(batch.digests[: 16 * batch.count])

    def _on_read(
        self,
        pending: PendingBatch,
        view: View,
        uses_hints: bool,
        on_read: Callable[[PendingBatch, NewerSets], None],
        batch: columns.Batch,
        runs: Sequence[int],
    ) -> None:
        """Pass on the result of a quorum read, which began in ``view``."""
        # Break a reference cycle, so that the batch is freed without the garbage collector.
        pending.done = _ignore
        newer_sets, stored = dict(pending.merged), pending.stored
        assert stored is not None
        # The replicas have confirmed the version sets that this node had when the read began. After a change
        # of view, or if hints were included, these may be gone from here, for example because a hint was
        # delivered. So they are passed on as well. An unreadable local record (ERROR) always gets an entry,
        # which is empty unless a replica has sent a version set.
        may_be_gone = uses_hints or self._batches.view is not view
        if may_be_gone or ERROR in stored.status:
            for i in range(stored.taken):
                if may_be_gone or stored.status[i] == ERROR:
                    newer_sets.setdefault(i, pending.before(i))
        on_read(pending, newer_sets)

    # Updates that a kernel computes.

    def run_sub_batch(self, part: PendingBatch, reads: columns.Batch) -> bool:
        """Run a sub-batch after a quorum read of its keys. Returns True if the read needs another site.

        Args:
            reads: A batch that reads the addresses of ``part``, in the same order.
        """
        on_read = partial(self._apply_sub_batch, part, self._batches.routes)
        return self.read_from_replicas(reads, part.deadline_ns, part.options, on_read, part.are_updates)

    def _apply_sub_batch(
        self, part: PendingBatch, routes: Routes, quorum_read: PendingBatch, newer_sets: NewerSets
    ) -> None:
        """Step 2: merge the replies, and run the operations on the keys that are now up to date locally."""
        batches, batch = self._batches, part.batch
        now_ns = monotonic_ns(self._store.clock)
        # Failed reads say more than a timeout. The last branch reports them, unless a handler retries.
        if now_ns >= part.deadline_ns and not quorum_read.batch.errors:
            # With this ending, no other replica retries the operations, whose time is up.
            batches.refuse(part, Unavailable(f"{_TIMED_OUT}; {NOTHING_WAS_READ}"))
        elif batches.routes is not routes or now_ns > batches.awake_until_ns:
            # Another node may coordinate these keys by now. After a pause of this process, the message that
            # says so may still be unread in a socket.
            refusals.leave_to_slow_path(batch, 0)
        else:
            blocked = self._merge_answers(quorum_read.batch, newer_sets)
            for half in self._halves_behind_fence(batch, quorum_read):
                blocked.setdefault(half, None)
            for i in quorum_read.divergent or ():
                # The delete may find nothing, and then needs a write-back.
                if batch.kinds[i] == columns.DELETE:
                    blocked.setdefault(batch.digest(i)[:KEY_DIGEST_BYTES], None)
            if blocked:
                _end_blocked(batch, blocked)
        # This runs the operations that have not been ended above, and delivers the results of all.
        batches.run(part, quorum.ASKED)

    def _halves_behind_fence(self, batch: columns.Batch, quorum_read: PendingBatch) -> list[bytes]:
        """Return the keys to which the kernel would give too low a timestamp after a change of coordinator.

        An update is *backdated*: its timestamp lies just above the version that it read. Suppose that the old
        coordinator stored an APPEND to version 100 as 101, and failed to replicate it. This node's APPEND
        would get 101 too, and the failed one could later replace it. So each change of coordinators raises a
        *fence*, and the first update of a version below it must skip ahead (``data/fence.py``). Only the
        command handlers implement that skip.

        Of the updates, the kernel backdates only CLAIM and APPEND. The others get the current time, which is
        above the fence.
        """
        store, backdating = self._store, self._store.backdating
        now_ms = store.clock.wall_ms()
        # The kernel backdates no update below this, as in ``BatchStore.apply``. For a cache its bound may be
        # higher, so at worst a key is left to the handlers needlessly.
        kernel_min = max(backdating.earliest(now_ms, store.horizon, is_cache=False), backdating.timestamp_min)
        if kernel_min > backdating.fence:
            return []
        halves = []
        for i in range(batch.count):
            if batch.kinds[i] not in (columns.CLAIM, columns.APPEND):
                continue
            digest, bucket = batch.digest(i), quorum_read.bucket(i)
            # The kernel leaves an unreadable record to the handler anyway.
            with suppress(CorruptRecord):
                stored = store.engine.get(digest) or b""
                superseded = _superseded_timestamp(stored, bucket.flushed_at, now_ms)
                by_kernel = max(superseded + 1, kernel_min)
                required = backdating.lowest_timestamp(digest, stored, superseded, store.actor, bucket.evicts)
                if by_kernel < required:
                    halves.append(digest[:KEY_DIGEST_BYTES])
        return halves

    def _merge_answers(self, reads: columns.Batch, newer_sets: NewerSets) -> BlockedHalves:
        """Merge the version sets from a quorum read into the local replica.

        Returns:
            The keys whose local records could not be brought up to date, each with its read's error, if any.
        """
        if not (newer_sets or reads.errors or reads.has_place(_END)):
            return {}
        # A read with END in ``Batch.routing`` was rejected or left out, so its key has no read quorum.
        # Neither is a key up to date if its merge is rejected, which is any status above KNOWN.
        failed = [i for i, place in enumerate(reads.routing) if place == _END]
        if items := {
            i: (reads.digest(i), reads.name(i), version_set)
            for i, version_set in newer_sets.items()
            if version_set
        }:
            try:
                statuses = self._store.merge_items(list(items.values()))
                failed += [i for i, status in zip(items, statuses, strict=True) if status > replica.KNOWN]
            except StorageError:
                self._batches.health.check()
                failed += items
        errors: dict[int, SadikError | None] = {**dict.fromkeys(failed), **reads.errors}
        return {reads.digest(i)[:KEY_DIGEST_BYTES]: error for i, error in errors.items()}

    # Updates that a transaction computes.

    def read(
        self,
        records: list[Record],
        options: RequestOptions | None,
        deadline_ns: int,
        on_read: Callable[[PendingBatch, NewerSets], None],
        refuse: Callable[[SadikError], None],
        is_update: bool = False,
    ) -> None:
        """Call ``read_from_replicas`` for some records. An overloaded node calls ``refuse`` instead."""
        if (overload := self._batches.overload()) is not None:
            self._refused.value += len(records)
            refuse(overload)
            return
        self.read_from_replicas(_reads_of(records), deadline_ns, options, on_read, is_update)

    def commit(
        self,
        records: list[Record],
        options: RequestOptions | None,
        deadline_ns: int,
        done: Callable[[Failures], None],
        is_update: bool,
    ) -> Failures | None:
        """Store a transaction's changed records locally, and replicate them.

        Records of which this node is not a replica (*foreign* records) form a second batch, and are stored as
        hints.

        Args:
            done: Called with the errors once each record is on W replicas, as durably as configured, or has
                failed. It may be called before this returns.
            is_update: The writes depend on what was read, so this node must be their only coordinator.
        Returns:
            None, or the errors if the commit is rejected. Then no record is stored, and ``done`` is not
            called. The errors may name only some keys, such as those without a quorum. The caller reruns the
            transaction, in which the commands on those keys fail, and commits the others again.
        """
        batches, now_ns = self._batches, monotonic_ns(self._store.clock)
        if deadline_ns <= now_ns:
            return by_key(records, Unavailable(f"{_TIMED_OUT}; nothing was done"))
        if (overload := batches.overload()) is not None:
            return by_key(records, overload)
        foreign = _foreign_records(records)
        parts = [_own_records(records), foreign] if foreign else [records]
        commit = PendingCommit(done)
        pending_batches: list[tuple[PendingBatch, list[Record]]] = []
        # Route all batches before storing any, so that a rejected commit has no effect.
        for part in parts:
            if not part:
                continue
            try:
                batch = self._store.batch_of(part)
            except SadikError as error:
                # The engine may have refused to store a new bucket.
                batches.health.check()
                return by_key(records, error)
            pending = PendingBatch(
                batch, [batch.count], partial(commit.on_answered, part), now_ns, deadline_ns, options
            )
            pending.is_fallback = part is foreign
            pending.are_updates = is_update
            # PEER forbids forwarding: the records were computed here, so they are misrouted if another node
            # coordinates them by now.
            route_flags = batches.route(pending, _PEER)
            if route_flags & _MISROUTED:
                text = "the layout or the set of live nodes has just changed; nothing was done, try again"
                return by_key([part[i] for i in batch.errors], batches.health.write_error or Misrouted(text))
            if route_flags & _NO_QUORUM:
                return {(part[i].parent or part[i]).digest: error for i, error in batch.errors.items()}
            pending_batches.append((pending, part))
        for number, (pending, part) in enumerate(pending_batches):
            try:
                ticket = self._write(pending, part)
            except (StorageError, LimitReached) as error:
                batches.health.check()
                is_nothing_stored = number == 0 and not getattr(error, "maybe_applied", False)
                if is_nothing_stored:
                    return by_key(records, error)
                # Earlier batches stay written, and a command may have records in both, so the outcome is
                # unknown.
                unknown = error if isinstance(error, StorageError) else StorageError(str(error))
                unknown.maybe_applied = True
                for _, rest in pending_batches[number:]:
                    commit.failures.update(by_key(rest, unknown))
                break
            commit.outstanding += 1
            batches.send(pending, ticket)
        commit.finish_one()
        return None

    def _write(self, pending: PendingBatch, records: Sequence[Record]) -> int:
        """Write the records to the engine, or to the hints; returns the ticket."""
        batch = pending.batch
        if pending.is_fallback:
            # Routing has marked these operations as FALLBACK, which the quorum kernel skips. They are about
            # to be stored as hints, so it must count and replicate them.
            batch.routing[:] = bytes((columns.HERE,)) * batch.count
            return self._fallback.store_as_hints(records, self._batches.view)
        return self._store.commit_batch(batch, records)


def _superseded_timestamp(stored: bytes, flushed_at: int, now_ms: int) -> int:
    """Return the greatest timestamp that an update of this version set must exceed.

    This must match ``_replace`` in ``kernels/reference/replica.py``.
    """
    timestamp = max(versions.timestamp_max(stored), flushed_at)
    _, values = versions.decode(stored)
    if any(value.kind for value in values):
        # A counter or collection also hides the writes up to its expiry or delete.
        return max(timestamp, typed.look(stored, flushed_at, now_ms).cleared_at)
    return timestamp


def _end_blocked(batch: columns.Batch, blocked: BlockedHalves) -> None:
    for i in range(batch.count):
        if (half := batch.digest(i)[:KEY_DIGEST_BYTES]) in blocked:
            refusals.end(batch, i, blocked[half])


def _foreign_records(records: list[Record]) -> list[Record]:
    return [record for record in records if record.is_foreign]


def _own_records(records: list[Record]) -> list[Record]:
    return [record for record in records if not record.is_foreign]


def _reads_of(records: list[Record]) -> columns.Batch:
    batch, get = columns.Batch(), columns.GET
    for record in records:
        batch.append(get, record.name)
    batch.digests[: 16 * batch.count] = b"".join([record.digest for record in records])
    return batch


def _ignore(batch: columns.Batch, runs: Sequence[int]) -> None:
    """A callback that does nothing, as a placeholder for ``PendingBatch.done``."""
