"""Optimistic transactions over this node's replica of one bucket. All command handlers run in one.

Handlers get records and whole collections from the transaction, which tracks their reads and buffers their
writes. It never waits, and has no effect on the node before its commit. One attempt to execute some commands
is a *run*. ``commands/execution/loop.py`` takes it through these stages:

1. Execute. Data that other replicas must confirm is only listed.
2. ``close``. A cached collection is shared with the whole node. The transaction applies its changes to it in
   place when a command reads it, and ``close`` reverts them.
3. Quorum read. The bucket's ``Replication`` fetches the listed data into ``RemoteCopies``. If that brings
   newer data, the commands run again in a new transaction.
4. Validate and commit. If nothing that the run read has changed (``is_valid``), its ``changes`` are stored.

Each job has a class, and each class extends the one above it, so that a run allocates only one object:

    WriteTimestamps   write_timestamps.py   chooses the timestamps of writes
    TransactionReads  reads.py              opens records and collections, and lists them for stage 3
    Transaction       this file             logs changes for undo, holds guards, validates and commits

A collection has one record for its key (``key_record``), and one per element, whose ``parent`` is the former.
Deleting or overwriting the key *ends* the collection: it raises the key's ``cleared_at``, which hides all
elements up to that timestamp. ``Record.collection`` is a ``UsedElements``. Its ``visible`` is the collection
as commands see it, and is rebuilt after it was set to None (``reads.py`` has its states). A rebuild applies
the elements that are changed by then, so a reset after an undo must go through ``_reset_collection``.

A ``Record`` has three version sets. ``in_engine`` is what the engine held, ``initial`` adds what other nodes
have sent, and ``encoded`` adds the transaction's changes. A record is *foreign* if this node is not one of
its primaries. A *guard* is a short lease on a watched key (``features/collections/watch_guards.py``).

This module is compiled (``transaction.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from sadik.env.clock import wall_ms
from sadik.errors import CorruptRecord, SadikError
from sadik.features.collections.local import LocalCollections
from sadik.features.collections.remote_copies import RemoteCopies
from sadik.features.collections.used_elements import UsedElements, kind_of
from sadik.features.collections.watch_guards import ANY_GUARD, NO_GUARD
from sadik.features.transactions.reads import TransactionReads
from sadik.kernels import typed, versions
from sadik.node.buckets.bucket import Bucket
from sadik.node.coordinator.writes import check_version_set
from sadik.node.data.records import Record
from sadik.node.data.store import Store

_SMALL_BYTES: Final = 256
"""``shorten_log`` keeps the version sets up to this size."""
_SIBLINGS_MAX: Final = versions.SIBLINGS_MAX


class Transaction(TransactionReads):
    """The reads and buffered writes of one run of some commands.

    A *step* is one client command, including the commands nested in it, as in EXEC or a script.

    Args:
        needs_quorum: Other replicas must confirm what the commands read.
        prepare: Called with each newly opened record. It may replace its version set or its source of dots.
        set_bytes_max, siblings_max: The limits of one version set.

    Attributes:
        default_expiry_ms: The expiry of a value that has no TTL of its own; -1 for none.
        log: The record of each change, in order. A *savepoint* is an index into this list.
        is_fragile: Any write to this node's data invalidates the run, because the run depends on records
            that it has not opened. Set by a write that ends a collection, and by WATCH. Never reset.
        changes_guards: The commit takes or releases guards. Never reset.

    It uses this private state of ``TransactionReads``:

        _records, _keys, _elements  the open records
        _applied_to_cache           the changes of shared collections, which ``close`` reverts
        _step, _ahead               the number of the current step; the prefetched keys
        _first_ticket, _flushed_at  the engine's write counter and the bucket's flush timestamp at the start
        _foreign_actor              the actor that writes the foreign records, as of the first one

    The remaining attributes are kept here for ``commands/``, and have no effect on the transaction:
    ``is_one_commit_group`` (all keys of the bucket can change in one commit), ``is_guessed`` (a script was
    given a made-up reply, so the run must not commit), ``on_progress`` (called between the parts of a long
    nested command), ``draws`` (the random numbers that the step has drawn), and ``hits`` and ``misses``.
    """

    def __init__(
        self,
        store: Store,
        local: LocalCollections,
        bucket: Bucket,
        copies: RemoteCopies,
        needs_quorum: bool,
        prepare: Callable[[Transaction, Record], None] | None,
        set_bytes_max: int,
        siblings_max: int,
    ) -> None:
        self._init_timestamps(store, bucket, needs_quorum)
        self._init_reads(local.cache, copies, prepare)
        self.default_expiry_ms = -1 if self.bucket.ttl_ms < 0 else self.now_ms + self.bucket.ttl_ms
        self.log: list[Record] = []
        # For each change, the record's version set before it; None if the record was unchanged until then.
        self._undo_log: list[bytes | None] = []
        self.draws = self.hits = self.misses = 0
        self.is_fragile = self.changes_guards = self.is_guessed = self.is_one_commit_group = False
        self.on_progress: Callable[[], None] | None = None
        self._local = local
        self._set_bytes_max = set_bytes_max
        self._siblings_max = min(siblings_max, bucket.properties.siblings_max)
        self._limits_siblings = self._siblings_max < _SIBLINGS_MAX
        self._is_bucket_stored = self.bucket.stored
        self._is_committed = False
        self._first_actor = self.actor
        # By a key's digest, the id of the guard that the commit takes, or ``NO_GUARD`` to release it.
        self._guarded: dict[bytes, int] = {}

    # Guards of watched keys.

    def is_guarded(self, key_record: Record) -> bool:
        """Return True if a key has a guard, after the transaction's own changes."""
        return self._guard_of(key_record) != NO_GUARD

    def _guard_of(self, key_record: Record) -> int:
        guard_id = self._elements_of(key_record).seen_guard = self._local.guards.id_of(key_record.digest)
        return self._guarded.get(key_record.digest, guard_id)

    def take_guard(self, key_record: Record) -> int:
        """Take a key's guard at the commit, and return its id. Raises ``Misrouted`` during shutdown."""
        guards = self._local.guards
        if guards.check_new is not None:
            guards.check_new(key_record.bucket, key_record.key)
        self.changes_guards = True
        guard_id = self._guarded[key_record.digest] = guards.new_id()
        return guard_id

    def release_guard(self, key_record: Record, guard_id: int) -> None:
        """Release a key's guard at the commit, unless it has another id."""
        self.changes_guards = True
        if guard_id in (ANY_GUARD, self._guard_of(key_record)):
            self._guarded[key_record.digest] = NO_GUARD

    # Steps, and the log of changes.

    def begin_step(self) -> int:
        """Begin a step, and return the savepoint for ``undo``."""
        self._step += 1
        self.draws = 0
        self._begin_timestamp_step()
        return len(self.log)

    def before_change(self, record: Record, overwrites_key: bool) -> None:
        """Remember how to undo a change (``RecordContainer``)."""
        self.log.append(record)
        self._undo_log.append(record.encoded if record.changed else None)
        if record.parent is not None:
            elements = record.parent.collection
            if elements.visible is not None:
                elements.note_change(record)
        elif overwrites_key and record.readable and kind_of(record):
            # This write's timestamp must be above all elements, so none may be stored before the commit.
            self.is_fragile = True
            elements = self._elements_of(record)
            elements.visible = None
            elements.is_ended = True

    def check_changes(self, savepoint: int) -> None:
        """Raise a ``SadikError`` if one of the changes since a savepoint cannot be stored."""
        if savepoint == len(self.log):
            return
        if not self._is_bucket_stored:
            self.store.buckets.check_bucket_limit(self.bucket.name)
        for at in range(savepoint, len(self.log)):
            record = self.log[at]
            stored = record.encoded
            self.size += len(stored)
            if self._limits_siblings or len(stored) > self._set_bytes_max:
                check_version_set(stored, self._set_bytes_max, self._siblings_max)

    def refusal_of(self, savepoint: int) -> SadikError | None:
        """Return the error of an earlier rejected commit of a key that was changed since a savepoint."""
        if not self.copies.refused:
            return None
        for key_record in self.keys_written(savepoint, len(self.log)):
            if key_record.digest in self.copies.refused:
                return self.copies.refused[key_record.digest]
        return None

    def keys_written(self, first: int, stop: int) -> dict[Record, None]:
        """The keys that the changes between two savepoints belong to."""
        keys: dict[Record, None] = {}
        for at in range(first, stop):
            record = self.log[at]
            keys[record if record.parent is None else record.parent] = None
        return keys

    def undo(self, savepoint: int, only: Collection[Record] | None = None) -> None:
        """Roll back the changes since a savepoint. With ``only``, other keys keep their changes.

        Guards are not rolled back. Changing one is the last action of its command, and a guard that a failed
        step leaves behind expires by itself.
        """
        # Records are restored from the newest change to the oldest. The collections that commands see are
        # corrected lazily: ``note_change`` has their next read apply the restored element.
        undone = list(zip(self.log[savepoint:], self._undo_log[savepoint:], strict=True))
        remaining = []
        del self.log[savepoint:], self._undo_log[savepoint:]
        for record, earlier in reversed(undone):
            key_record = record if record.parent is None else record.parent
            if only is not None and key_record not in only:
                remaining.append((record, earlier))
                continue
            record.restore(earlier)
            if record.parent is not None:
                record.parent.collection.note_change(record)
            elif record.collection is not None:
                self._reset_collection(record, record.collection)
        for record, earlier in reversed(remaining):
            self.log.append(record)
            self._undo_log.append(earlier)

    def _reset_collection(self, key_record: Record, elements: UsedElements) -> None:
        """Have the next read rebuild a collection, after a change of its key was undone."""
        elements.visible = None
        # The elements stay ended only if an earlier change, which remains, has hidden them.
        if elements.is_ended:
            initial = typed.look(key_record.initial, key_record.flushed_at, key_record.now_ms)
            elements.is_ended = key_record.readable and key_record.view.cleared_at > initial.cleared_at
        # That read starts from the shared collection again, which still has the changes applied so far. They
        # may include undone ones.
        for element in elements.records:
            if element in self._applied_to_cache:
                elements.note_change(element)

    def shorten_log(self, savepoint: int) -> None:
        """Free the large intermediate states in the undo log after a savepoint.

        Each is replaced by its record's state at the savepoint. So ``undo`` still works for this savepoint
        and for earlier ones, but the later savepoints that exist now become invalid.
        """
        oldest: dict[Record, bytes | None] = {}
        for at in range(savepoint, len(self.log)):
            earlier = self._undo_log[at]
            at_savepoint = oldest.setdefault(self.log[at], earlier)
            # Tombstones stay, because ``on_commit`` looks for them.
            if earlier is not None and len(earlier) > _SMALL_BYTES and not versions.is_dead(earlier):
                self._undo_log[at] = at_savepoint

    # Validation and commit.

    def close(self) -> None:
        """End the execution, and revert its changes to the node's cached collections."""
        self._ahead = None
        # Revert the newest change first. Any order restores the contents, but removing a member also reorders
        # a set in memory, and SPOP draws by position. With this order the positions repeat every second run,
        # so a rerun soon draws members that the replicas have already confirmed.
        while self._applied_to_cache:
            record, collection = self._applied_to_cache.popitem()
            # For a cached collection this equals ``in_engine`` (``_visible_collection``).
            collection.put(record.digest, record.name, record.initial)
        if self.bucket.evicts:
            digests = b"".join([record.digest for record in self._keys.values()])
            is_write = is_merged = False
            self.store.buckets.on_use(self.bucket, digests, is_write, is_merged)
        # From here on other code may run, and take timestamps from the node's clock.
        self._advance_clock()

    def is_valid(self) -> bool:
        """Return True if all that the run has read is unchanged, so that its writes may be stored.

        The caller must store the writes before it yields to the event loop. Only a run that has waited is
        validated, because nothing can change during one that has not. After False, the rerun usually finds
        everything confirmed, does not wait, and so commits without this check. A lasting reason for False,
        such as an unreadable record, therefore does not cause endless reruns.
        """
        store = self.store
        try:
            current_sets = store.engine.get_many([record.digest for record in self._records])
        except CorruptRecord:
            return False
        store.check_losses()
        # A new actor id means that the node has lost data. The run's dots could then cover values of the old
        # actor that only other replicas still have. A new flush may hide what the run has read.
        if store.actor != self._first_actor or store.bucket(self._bucket_name).flushed_at != self._flushed_at:
            return False
        # A takeover has raised the lowest timestamp that a backdated write may have.
        if self._has_outdated_timestamps():
            return False
        if self.is_fragile and store.ticket_last != self._first_ticket:
            return False
        now_ms = wall_ms(self.store.clock)
        for at, record in enumerate(self._records):
            if record.collection is not None and not self._is_unchanged(record, record.collection):
                return False
            if (current_sets[at] or b"") != record.in_engine:
                return False
            # A foreign record was read from this node's hints or from a leader, and not from the engine. So
            # its source of dots validates it. Simply failing here would not do: a rerun may open other
            # records, such as new stream ids, and could then wait and rerun forever.
            if record.is_foreign and not (
                record.dot_source.actor == self._foreign_actor and record.dot_source.is_unchanged(record)
            ):
                return False
            # A value that has expired since the run began has changed without any write.
            if now_ms != self.now_ms and 0 <= versions.next_expiry(record.initial, self.now_ms) <= now_ms:
                return False
        return True

    def _is_unchanged(self, key_record: Record, elements: UsedElements) -> bool:
        """True if the key's collection and guard have not changed since the transaction read them."""
        if elements.seen is not None:
            cached = self.cache.get(key_record.digest)
            # Writes no longer update an evicted collection, so its fingerprint would prove nothing.
            if cached is None or cached.collection is not elements.seen:
                return False
            if cached.collection.fingerprint != elements.seen_fingerprint:
                return False
        if elements.seen_guard is None:
            return True
        return elements.seen_guard == self._local.guards.id_of(key_record.digest)

    def changes(self) -> list[Record]:
        """The records to store."""
        return [record for record in self._records if record.changed] if self.log else []

    def on_commit(self) -> None:
        """Update the guards and marks of WATCH once the writes are stored. A second call does nothing."""
        for key_digest, guard_id in self._guarded.items():
            if guard_id != NO_GUARD:
                self._local.guards.take(key_digest, guard_id)
            else:
                self._local.guards.release(key_digest)
        self._guarded.clear()
        if self._is_committed:
            return
        self._is_committed = True
        for at in range(len(self.log)):
            # A member that was removed and added again looks unchanged in the commit, but must fail WATCH.
            record, earlier = self.log[at], self._undo_log[at]
            if earlier is not None and record.parent is not None and versions.is_dead(earlier):
                self._local.marks.forget(record.digest)

    def release(self) -> None:
        """Break the records' reference cycles, so that large copies need not wait for the cycle collector."""
        for record in self._records:
            record.container = record.collection = None
        self._keys, self._elements, self._records, self._guarded = {}, {}, [], {}
        self.unconfirmed_records, self.unconfirmed_collections = [], {}
        self.used, self.log, self._undo_log = [], [], []
