"""Optimistic transactions over this node's replica of one bucket. All command handlers run in one.

Handlers get records and whole collections from the transaction, which tracks their reads and buffers their
writes. It never waits, and has no effect on the node before its commit. One attempt to execute some commands
is a *run*. ``commands/execution/loop.py`` takes it through these stages:

1. Execute. Data that other replicas must confirm is only listed, in ``unconfirmed_records`` and
   ``unconfirmed_collections``.
2. ``close``. A cached collection is shared with the whole node. The transaction applies its changes to it in
   place when a command reads it, and ``close`` reverts them.
3. Quorum read. The bucket's ``Replication`` fetches the listed data into ``RemoteCopies``. If that brings
   newer data, the commands run again in a new transaction.
4. Validate and commit. If nothing that the run read has changed (``is_valid``), its ``changes`` are stored.

A collection has one record for its key (``key_record``), and one per element, whose ``owner`` is the former.
Deleting or overwriting the key *ends* the collection: it raises the key's ``cleared_at``, which hides all
elements up to that timestamp. A *backdated* write gets a timestamp before the present, so that it loses to a
concurrent blind write that it has not seen.

A ``Record`` has three version sets. ``base`` is what the engine held, ``first`` adds what other nodes have
sent, and ``stored`` adds the transaction's changes. A record is *foreign* if this node is not one of its
primaries. It then has hints at most, and no cached collection. ``Record.collection`` is a ``UsedElements``.

This module is compiled (``transaction.pxd``). Over 600 lines, because a compiled class cannot be split.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from itertools import islice
from typing import Final

from sadik.env.clock import wall_ms
from sadik.errors import CorruptRecord, LimitReached, SadikError, WrongType
from sadik.features.collections.collection_cache import search_elements
from sadik.features.collections.local import LocalCollections
from sadik.features.collections.remote_copies import CLOCKS, CollectionRef, RemoteCopies, Unloaded, Unread
from sadik.features.collections.used_elements import UsedElements
from sadik.features.transactions.keys_ahead import KeysAhead
from sadik.kernels import collection_index as kernel
from sadik.kernels import digest, typed, versions
from sadik.node.buckets.bucket import Bucket
from sadik.node.coordinator.writes import (
    check_version_set,
)
from sadik.node.data import amounts
from sadik.node.data.items import HashedKey
from sadik.node.data.records import Record, RecordOwner
from sadik.node.data.store import Store
from sadik.node.data.timestamps import GAP
from sadik.storage.engine import NAME_BYTES_MAX

_SEARCHED_MAX: Final = 256
"""A search for one live element gives up after this many candidates, and loads the whole collection."""
_REMOVED_SINGLY_MAX: Final = 65_536
"""``delete`` writes the key's tombstone for a larger collection, even if the step has read it."""
_COMPARED_MAX: Final = 1024
"""A larger collection is not compared before its delete, because the other replicas would have to load it."""
_SMALL_BYTES: Final = 256
_SIBLINGS_MAX: Final = versions.SIBLINGS_MAX
_HASH: Final = typed.HASH
_LIST: Final = typed.LIST
_NAME_BYTES_MAX: Final = NAME_BYTES_MAX
_LONG_NAME: Final = (
    f"a bucket's name, a key and an element must be at most {NAME_BYTES_MAX - 4} bytes together"
)


class Transaction(RecordOwner):
    """The reads and buffered writes of one run of some commands.

    A *step* is one client command, including the commands nested in it, as in EXEC or a script.

    Args:
        needs_quorum: Other replicas must confirm what the commands read.
        prepare: Called with each newly opened record. It may replace its version set or its source of dots.
        set_bytes_max, siblings_max: The limits of one version set.

    Attributes:
        now_ms: The wall-clock time against which the run checks expiry.
        default_expiry_ms: The expiry of a value that has no TTL of its own; -1 for none.
        unconfirmed_records, unconfirmed_collections: The records and the collections that must still be read
            from other nodes.
        used: The record of a key, once for each use of the key.
        log: The record of each change, in order. A *mark* is an index into this list.
        size: The bytes that commands have read and written.
        is_blind: The current command does not depend on what it reads.
        has_read: An earlier command of the current step has read, or the step has watched keys.
        is_dependent: The current command's writes may depend on what the step has read.
        is_fragile: Any write to this node's data invalidates the run, because the run depends on records
            that it has not opened. A delete of a collection, for example, must rank above all its elements.
        missing_locally: How many unconfirmed records and collections had no local data at all.
        on_key: Called with each key before its use. It may raise to reject the key.
        loaded: By digest, collections that were loaded for the current command. The cache may have evicted
            them.
        is_one_group: All keys of the bucket can change in one commit.
        changes_guards: The commit takes or releases guards of WATCH.
        is_guessed: A script was given a made-up reply, so this run only discovers what the next run needs.
        on_progress: Called between the parts of a long command in a script or an EXEC. It may raise.
        draws: How many random numbers the current step has drawn.
        hits, misses: How many keys reads have found, and have not found.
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
        self.store = self._store = store
        self.read_bytes_max = self._store.read_bytes_max
        self.bucket = bucket
        self.copies = copies
        self.needs_quorum = needs_quorum
        self.now_ms = wall_ms(self._store.clock)
        self.unconfirmed_records: list[Record] = []
        self.unconfirmed_collections: dict[CollectionRef, Record] = {}
        self.used: list[Record] = []
        self.log: list[Record] = []
        # For each change, the argument of ``Record.restore`` that undoes it.
        self._undo_log: list[bytes | None] = []
        self.size = self.missing_locally = self.draws = self.hits = self.misses = 0
        self.is_blind = self.is_fragile = self.changes_guards = self.is_guessed = self.is_one_group = False
        self.has_read = self.is_dependent = False
        self.on_progress: Callable[[], None] | None = None
        self.on_key: Callable[[bytes], None] | None = None
        self.loaded: dict[bytes, kernel.CollectionIndex] | None = None
        self._local = local
        self._prepare = prepare
        self._get = self._store.engine.get
        self.index = local.cache
        self._set_bytes_max = set_bytes_max
        self._siblings_max = min(siblings_max, bucket.properties.siblings_max)
        self._limits_siblings = self._siblings_max < _SIBLINGS_MAX
        self._keeps_newest = self.bucket.lww
        self._flushed_at = self.bucket.flushed_at
        self.default_expiry_ms = -1 if self.bucket.ttl_ms < 0 else self.now_ms + self.bucket.ttl_ms
        self._keys: dict[bytes, Record] = {}
        self._elements: dict[bytes, Record] = {}
        self._records: list[Record] = []
        self._ahead: KeysAhead | None = None
        self._step = 0
        self._is_committed = False
        self._store.check_losses()
        self.actor, self.horizon = self._store.actor, self._store.horizon
        # The state at the start, for ``is_valid``. The engine's ticket changes with every write of this node.
        self._first_actor, self._foreign_actor, self._ticket = self.actor, 0, self._store.ticket_last
        # The last issued timestamp and the bound up to which more need no clock reading; the timestamp that
        # the current step's writes share; and the cached ``update_earliest``.
        self._timestamp = self._timestamp_limit = self._step_timestamp = self._earliest = 0
        self._name, self._rule, self._hasher = self.bucket.name, self.bucket.rule, self.bucket.hasher
        self._is_stored = self.bucket.stored
        # The changes that were applied to shared cached collections, which ``close`` reverts.
        self._applied_to_cache: dict[Record, kernel.CollectionIndex] = {}
        # By a key's digest, whether the commit takes (True) or releases (False) its guard.
        self._guarded: dict[bytes, bool] = {}

    # Records.

    def read_ahead(self, keys: list[bytes]) -> None:
        """Prefetch the keys that the next commands will open, in order. This is only an optimization."""
        self._ahead = KeysAhead(self._store.engine, self.bucket, keys)
        self._store.check_losses()
        self.index.prefetch(self._ahead.digests)

    def key(self, key: bytes) -> Record:
        """The record of a key. Raises ``Unread``."""
        if self.on_key is not None:
            self.on_key(key)
        record = self._keys.get(key)
        if record is None:
            # The prefetched version sets are usable only if the node has written nothing since the start.
            if self._ahead is not None and self._store.ticket_last is self._ticket and self._ahead.find(key):
                name, key_digest, base = self._ahead.name(), self._ahead.digest(), self._ahead.stored()
            else:
                name, base = digest.address_name(self._name, key), None
                key_digest = digest.name_digest(name, self._rule, self._hasher)
            record = self._load(key, name, key_digest, None, 0, base)
            self._keys[key] = record
        if not record.is_current and not self.is_blind:
            self._note_unconfirmed(record)
        self.used.append(record)
        return record

    def element(self, key_record: Record, kind: int, name: bytes) -> Record:
        """The record of an element of a key. Raises ``Unread``."""
        record = self._element(key_record, kind, name)
        elements = key_record.collection
        # An element needs no quorum read of its own if the whole collection gets one, or if this transaction
        # has hidden all stored elements anyway.
        if not (record.is_current or elements.is_compared or elements.is_ended):
            self._note_unconfirmed(record)
        elif not (record.is_current or record.readable or elements.is_ended):
            # The local record is unreadable. Only other replicas know which versions a write must supersede,
            # and ``close`` could not restore the element in the shared collection.
            self._note_unconfirmed(record)
            if elements.visible is not None and elements.is_shared:
                elements.visible, elements.is_shared = elements.visible.above(0), False
        return record

    def new_element(self, key_record: Record, kind: int, name: bytes) -> Record:
        """Return the record of an element whose name was never used, so that no replica is asked for it."""
        record = self._element(key_record, kind, name, True)
        record.is_current = True
        return record

    def _element(self, key_record: Record, kind: int, element: bytes, is_new: bool = False) -> Record:
        """Open the record of an element, or return the open one, without asking for its confirmation."""
        name = digest.name_under(key_record.name, kind, element)
        record = self._elements.get(name)
        if record is None:
            if len(name) > _NAME_BYTES_MAX:
                raise LimitReached(_LONG_NAME)
            element_digest = digest.element_digest(name, key_record.digest, self._hasher)
            record = self._load(
                key_record.key, name, element_digest, key_record, kind, b"" if is_new else None
            )
            self._elements[name] = record
            self._elements_of(key_record).add(record)
        return record

    def _elements_of(self, key_record: Record) -> UsedElements:
        """Return the transaction's state for a key's elements, which is created on first use."""
        if key_record.collection is None:
            key_record.collection = UsedElements()
        elements: UsedElements = key_record.collection
        return elements

    def _load(
        self,
        key: bytes,
        name: bytes,
        record_digest: bytes,
        key_record: Record | None,
        kind: int,
        base: bytes | None,
    ) -> Record:
        """Open a record. ``base`` is its version set in the engine, if that is known."""
        readable = True
        if base is None:
            try:
                base = self._get(record_digest) or b""
            except CorruptRecord:
                base, readable = b"", False
                self.store.check_losses()
        stored = base
        # The node switches to a new actor id when it meets an unreadable record.
        self.actor = self._store.actor
        if self.copies.sets and record_digest in self.copies.sets:
            # If the local record is unreadable, the other replicas' response counts, even an empty one.
            stored, readable = versions.merge(base, self.copies.sets[record_digest]), True
        if self._keeps_newest:
            stored = versions.keep_newest(stored)
        record = Record(
            self._name, key, name, record_digest, stored, base, readable, self._flushed_at, self.now_ms, self
        )
        record.owner, record.element_kind, record.journal = key_record, kind, self
        record.is_current = not self.needs_quorum or record_digest in self.copies.confirmed_records
        self._records.append(record)
        self.size += len(stored)
        if self._prepare is not None:
            self._prepare(self, record)
            if record.is_foreign and not self._foreign_actor:
                self._foreign_actor = record.dot_source.actor
        return record

    def _note_unconfirmed(self, record: Record) -> None:
        """Note that other replicas must confirm a record.

        ``is_current`` is set at once, so that the record is listed only once. The rest of the run may treat
        it as confirmed, because the run is discarded if the quorum read brings anything newer.
        """
        self._check_failed(record.digest)
        record.is_current = True
        self.unconfirmed_records.append(record)
        self.missing_locally += not record.stored

    def _check_failed(self, target: bytes | CollectionRef) -> None:
        """Raise ``Unread`` if the quorum read of a record or collection has failed, or time is up."""
        failure = (
            self.copies.failed.get(target, self.copies.deadline_error)
            if self.copies.failed
            else self.copies.deadline_error
        )
        if failure is not None:
            raise Unread(failure)

    def timestamp_above(self, timestamp: int) -> int:
        """Issue a timestamp above ``timestamp`` (``DotSource``). Only the first of a run reads the clock."""
        if self._timestamp < self._timestamp_limit and timestamp < self._timestamp_limit:
            self._timestamp = max(self._timestamp, timestamp) + 1
        else:
            # The clock has not seen the timestamps of the branch above, and must not issue them again. Before
            # a run's first one, it skips ``GAP`` timestamps. Otherwise another node's backdated update, which
            # ranks just above what it has read, could overtake this run's SET.
            hybrid = self._store.hybrid
            if self._timestamp:
                hybrid.advance(self._timestamp)
            elif self.needs_quorum:
                hybrid.reserve(GAP)
            self._timestamp, self._timestamp_limit = hybrid.mint(timestamp), self._store.timestamp_limit()
        return self._timestamp

    def overwrite(self) -> None:
        """Note that the current command writes the same data whatever it reads, as HSET does."""
        self.is_dependent = self.has_read

    def timestamp_of_write(
        self, record: Record, known: int, fresh: int, deletes: bool, may_repeat: bool
    ) -> int:
        """Choose a write's timestamp: backdated if it depends on a read, or else shared by its step.

        A SET or HSET therefore wins over an update that has missed it, and of two concurrent steps one wins
        as a whole. A write that ends elements keeps its ``fresh`` timestamp, because it must be above all of
        them. So does a write on a single node, where nothing is concurrent, and a write of an unreadable
        record, whose ``known`` says nothing about the versions that it must supersede.

        Backdating needs a quorum read of the record (``is_current`` or ``is_compared``). Without one, the
        write could rank below an acknowledged version that only other replicas have.

        Args:
            known: The greatest timestamp that the write must supersede.
            fresh: A new timestamp from the clock, which is the upper bound of the result.
            may_repeat: The result may equal ``known``.
        """
        if not (self.needs_quorum and record.readable):
            return fresh
        is_backdated = False
        if record.owner is None:
            elements = record.collection
            # A write to the key of a collection ends its elements, including those of this transaction.
            if _kind_of(record) or (elements is not None and elements.records):
                return fresh
            if self.is_dependent and record.is_current and not record.is_foreign:
                # Elements may be stored without their head, and a delete must hide them too.
                if deletes and self.store.may_have_elements(self.bucket, record.name):
                    return fresh
                if record.cleared_at > known and _has_kinds(record.stored):
                    # A counter or collection has expired, which hides everything up to the expiry. The write
                    # must rank above that time, and not only above the stored dots.
                    known = record.cleared_at
                is_backdated = True
        else:
            # Only hash fields have a blind write (HSET) that an update of an element must lose to.
            if self.is_dependent and record.element_kind == _HASH and not record.is_foreign:
                elements = record.owner.collection
                is_backdated = record.is_current or elements.is_compared
            # The kinds from ``_LIST`` on are lists and streams. Their elements each get a timestamp of their
            # own, so a trim can remove the older ones with a single clear timestamp.
            if not is_backdated and (deletes or record.element_kind >= _LIST):
                return fresh
        if is_backdated:
            # Rank just above what was read. But stay above all that may have been purged here, because
            # another replica's copy of it would hide the write. At or below the fence, a failed update of an
            # earlier coordinator may have the same timestamp (``node/data/fence.py``).
            timestamp = min(fresh, max(known + 1, self.update_earliest()))
            return (
                timestamp
                if timestamp > self._store.backdating.fence
                else self.fenced(record, known, timestamp, fresh)
            )
        # The step's timestamp is replaced if it would not supersede this record's versions.
        if self._step_timestamp < known or (self._step_timestamp == known and not may_repeat):
            if fresh > self._timestamp_limit:
                # A key whose timestamp is ahead of the clock must not drag the step's other keys along.
                return fresh
            self._step_timestamp = fresh
        return self._step_timestamp

    def update_earliest(self) -> int:
        """Return the lowest timestamp for this transaction's backdated writes (``RecordOwner``)."""
        if not self._earliest:
            self._earliest = self._store.backdating.earliest(self.now_ms, self.horizon, self.bucket.evicts)
            self._earliest = max(self._earliest, self._store.backdating.timestamp_min)
        return self._earliest

    def fenced(self, record: Record, known: int, timestamp: int, fresh: int) -> int:
        """Raise a backdated timestamp above the failed updates of earlier coordinators (``RecordOwner``)."""
        backdating = self._store.backdating
        if not self.needs_quorum or timestamp > backdating.fence:
            return timestamp
        least = backdating.lowest_timestamp(
            record.digest, record.stored, known, self.actor, self.bucket.evicts
        )
        return max(timestamp, min(least, fresh))

    def series_earliest(self, record: Record, fresh: int) -> int:
        """Return how far increments and TTLs of strings and fields may be backdated (``RecordOwner``).

        These are the updates that race with blind writes. 0 means no backdating.
        """
        # The kinds above ``_HASH`` are sorted sets, lists and streams, which have no such blind writes.
        if not self.needs_quorum or record.is_foreign or record.element_kind > _HASH:
            return 0
        return self._store.backdating.series_earliest(fresh, self.bucket.evicts)

    def before_change(self, record: Record, ends_key: bool) -> None:
        """Remember how to undo a change (``RecordOwner``)."""
        self.log.append(record)
        self._undo_log.append(record.stored if record.changed else None)
        if record.owner is not None:
            elements = record.owner.collection
            if elements.visible is not None:
                elements.note_change(record)
        elif ends_key and record.readable and _kind_of(record):
            # This write's timestamp must be above all elements that are stored before the commit.
            self.is_fragile = True
            elements = self._elements_of(record)
            elements.visible, elements.is_ended = None, True

    def resolved(self, record: Record) -> bytes | None:
        """The result of the bucket's resolver (``RecordOwner``)."""
        return self._store.buckets.resolvers.resolve(self.bucket, record.siblings)

    # Whole collections.

    def members(self, key_record: Record, kind: int) -> kernel.CollectionIndex | None:
        """Return a key's collection with the transaction's changes; None if the key has no elements.

        Later changes appear in the result only after another call.

        Raises:
            WrongType: The key holds another type.
            LimitReached: The collection takes too much memory.
            Unread, Unloaded: The command cannot continue.
        """
        if _kind_of(key_record) != kind:
            if key_record._exists():
                raise WrongType
            return None
        collection = self._visible_collection(key_record)
        self._elements_of(key_record).read_in = self._step
        return collection if len(collection) else None

    def _visible_collection(self, key_record: Record) -> kernel.CollectionIndex:
        """Return a key's collection, after applying the transaction's element changes to it."""
        elements, kind = self._elements_of(key_record), _kind_of(key_record)
        collection = elements.visible
        if collection is None or collection.kind != kind:
            collection = self._unmodified(key_record, elements, kind)
            # Without a stored collection, start from an empty one. Either way, it lacks all changes that the
            # transaction has made so far.
            elements.is_shared = collection is not None
            if collection is None:
                collection = kernel.CollectionIndex(
                    key_record.name, kind, key_record.cleared_at, amounts.add_up, self._hasher
                )
            for record in elements.records:
                if record.changed:
                    elements.note_change(record)
            elements.visible = collection
        if key_record.changed and collection.cleared_at < key_record.cleared_at:
            # The transaction has ended elements. Use a private copy, as other clients must not see that yet.
            collection = elements.visible = collection.above(key_record.cleared_at)
            elements.is_shared = False
        if elements.unapplied:
            for record in elements.unapplied:
                if collection.put(record.digest, record.name, record.stored) and elements.is_shared:
                    self._applied_to_cache[record] = collection
            elements.unapplied.clear()
            collection.expire(key_record.now_ms)
        return collection

    def _unmodified(
        self, key_record: Record, elements: UsedElements, kind: int
    ) -> kernel.CollectionIndex | None:
        """The collection of a key before the transaction; None if it has ended, or was of another kind.

        It is also None for a foreign key whose copy has not been fetched yet. The run then continues with an
        empty collection, and is repeated after the quorum read.
        """
        first_kind, cleared_at = kind, key_record.cleared_at
        if key_record.changed:
            first = typed.glance(key_record.first, key_record.flushed_at, key_record.now_ms, False)
            first_kind, cleared_at = first[0], first[2]
        if elements.is_ended or first_kind != kind:
            return None
        is_compared = (
            bool(self.copies.confirmed_collections)
            and (key_record.digest, kind, cleared_at) in self.copies.confirmed_collections
        )
        collection = self.copies.collections.get(key_record.digest) if is_compared else None
        if not key_record.is_foreign:
            collection = self._own_collection(key_record, kind, cleared_at, collection)
        if collection is not None and collection.count_expired(key_record.now_ms):
            key_record.dot_source.expire_fields(key_record.digest, collection, key_record.now_ms)
        is_whole = collection is not None and collection.is_whole
        # A collection with an unreadable record is not whole. It is listed even on a single node, so that the
        # command does not take the readable elements for all of them.
        if (self.needs_quorum or not is_whole) and not is_compared:
            reference = key_record.digest, kind, cleared_at
            self._check_failed(reference)
            self.unconfirmed_collections[reference] = key_record
            self.missing_locally += collection is None
        # ``is_valid`` compares the collection with this first sight of it, before the run's own changes.
        if collection is not None and not elements.is_compared:
            elements.seen, elements.seen_fingerprint = collection, collection.fingerprint
        elements.is_compared = True
        return collection

    def _own_collection(
        self, key_record: Record, kind: int, cleared_at: int, copy: kernel.CollectionIndex | None
    ) -> kernel.CollectionIndex:
        """Return this replica's collection: the cached one, a usable ``copy``, or a newly loaded one.

        Raises ``Unloaded`` if it is too large to load without yielding to other clients.
        """
        cached = self.index.find(key_record.name, key_record.digest, kind, cleared_at)
        # If the clock was set back, expired fields become live again, so the hash must be reloaded.
        if cached is not None and cached.collection.expired_at_ms <= key_record.now_ms:
            return cached.collection
        if copy is None and self.loaded is not None:
            copy = self.loaded.get(key_record.digest)
        # A copy ``is_outdated`` if it has failed to read an element that it had left on disk.
        if copy is not None and copy.kind == kind and copy.cleared_at == cleared_at and not copy.is_outdated:
            return copy
        collection = self.index.read_small(key_record.name, key_record.digest, kind, cleared_at)
        if collection is None:
            raise Unloaded(
                HashedKey(self.bucket, key_record.key, key_record.name, key_record.digest), kind, cleared_at
            )
        return collection

    def has_elements(self, key_record: Record) -> bool:
        """Whether a collection has a live element. One is enough, so the rest need not be loaded.

        The sources are tried from the cheapest to the most expensive: the collection if the run has it
        already, the elements that the run has used, another node's report, a search of the engine, and a
        load.
        """
        elements = self._elements_of(key_record)
        if elements.visible is not None or elements.is_ended:
            return len(self._visible_collection(key_record)) > 0
        if elements.witness is not None and elements.witness.exists:
            return True
        for record in islice(reversed(elements.records), _SEARCHED_MAX):
            # An unconfirmed element proves nothing, because other replicas may have removed it.
            if (record.is_current or record.changed) and record.readable and record.exists:
                elements.witness = record
                return True
        if elements.exists is not None and not key_record.changed:
            return elements.exists
        if (
            not key_record.is_foreign
            and self.index.get(key_record.digest) is None
            and self._find_live(key_record, elements)
        ):
            return True
        try:
            return len(self._visible_collection(key_record)) > 0
        except LimitReached:
            # Only live elements take memory, so a collection that is too large has some.
            return True

    def is_found(self, key_record: Record) -> bool:
        """Whether a read of a key counts as a hit. This asks for no further data."""
        if not key_record.readable:
            return False
        if not _kind_of(key_record):
            return key_record._exists()
        elements = key_record.collection
        return elements is None or elements.visible is None or len(elements.visible) > 0

    def trust(self, key_record: Record, exists: bool) -> None:
        """Accept another node's report on whether a stored collection has an element."""
        self._elements_of(key_record).exists = exists

    def _find_live(self, key_record: Record, elements: UsedElements) -> bool:
        """Look for a live element in the engine."""
        stored = search_elements(self.store.engine, self.bucket, key_record, self.store.clock.wall_ms())
        for name in islice(stored, _SEARCHED_MAX):
            if name is not None:
                record = self._element(key_record, key_record.kind, name)
                if record.exists:
                    if not (record.is_current or self.is_blind):
                        if self.copies.read_rounds > 1:
                            # Other replicas may have removed many elements, and each would cost a round trip.
                            return False
                        self._note_unconfirmed(record)
                    elements.witness = record
                    return True
        return False

    def delete(self, key_record: Record) -> None:
        """Delete a key.

        A key's tombstone also hides elements that another node is writing concurrently. A step that has read
        the whole collection has not seen those, so it instead removes the elements that it read, one by one.
        """
        elements = key_record.collection
        if self.needs_quorum and elements is not None and elements.read_in == self._step and key_record.kind:
            collection = self._visible_collection(key_record)
            if len(collection) <= _REMOVED_SINGLY_MAX:
                for name in collection.names():
                    self.element(key_record, collection.kind, name).delete()
                # The head stays, and new elements must not inherit its TTL.
                key_record.forget_expiry()
                return
        self.learn_timestamps(key_record)
        key_record.delete()

    def learn_timestamps(self, key_record: Record) -> None:
        """Have the replicas' timestamps fetched before a write that ends a collection.

        A node with a fast clock may have written an element that this node lacks, and the write's timestamp
        must be above it. A small collection is compared instead, which usually needs no extra message.
        """
        if self.needs_quorum and not key_record.is_foreign and _kind_of(key_record):
            cached = self.index.get(key_record.digest)
            if cached is None or len(cached.collection) <= _COMPARED_MAX:
                # A collection that cannot be read can still be deleted.
                with suppress(Unloaded, Unread, LimitReached):
                    self._visible_collection(key_record)
                    return
            if (
                reference := (key_record.digest, CLOCKS, 0)
            ) not in self.copies.confirmed_collections and not self.bucket.is_strong:
                self.unconfirmed_collections[reference] = key_record

    def has_hidden(self, key_record: Record, kind: int) -> bool:
        """Whether this node stores elements of a key that its current kind hides (``RecordOwner``)."""
        stored = search_elements(self.store.engine, self.bucket, key_record, self.store.clock.wall_ms(), kind)
        return any(name is not None for name in stored)

    # Guards of watched keys.

    def is_guarded(self, key_record: Record) -> bool:
        """Whether a key has a guard, after the transaction's own changes."""
        elements = self._elements_of(key_record)
        elements.was_guarded = key_record.digest in self._local.guards
        return self._guarded.get(key_record.digest, elements.was_guarded)

    def set_guard(self, key_record: Record, is_taken: bool) -> None:
        """Take or release a key's guard at the commit. Taking raises ``Misrouted`` during shutdown."""
        if is_taken and self._local.guards.check_new is not None:
            self._local.guards.check_new(key_record.bucket, key_record.key)
        self.changes_guards, self._guarded[key_record.digest] = True, is_taken

    # Steps.

    def begin_step(self) -> int:
        """Begin a step, and return the mark for ``undo``."""
        self._step += 1
        self.draws = self._step_timestamp = 0
        self.has_read = self.is_dependent = False
        return len(self.log)

    def check_changes(self, mark: int) -> None:
        """Raise a ``SadikError`` if one of the changes since a mark cannot be stored."""
        if mark == len(self.log):
            return
        if not self._is_stored:
            self.store.buckets.check_bucket_limit(self.bucket.name)
        for at in range(mark, len(self.log)):
            record = self.log[at]
            stored = record.stored
            self.size += len(stored)
            if self._limits_siblings or len(stored) > self._set_bytes_max:
                check_version_set(stored, self._set_bytes_max, self._siblings_max)

    def refusal_of(self, mark: int) -> SadikError | None:
        """Return the error of an earlier rejected commit that the changes since a mark would hit again."""
        for key_record in self.keys_written(mark, len(self.log)) if self.copies.refused else ():
            if key_record.digest in self.copies.refused:
                return self.copies.refused[key_record.digest]
        return None

    def keys_written(self, first: int, stop: int) -> dict[Record, None]:
        """The keys that the changes between two marks belong to."""
        keys: dict[Record, None] = {}
        for at in range(first, stop):
            record = self.log[at]
            keys[record if record.owner is None else record.owner] = None
        return keys

    def undo(self, mark: int, only: Collection[Record] | None = None) -> None:
        """Roll back the changes since a mark. With ``only``, other keys keep their changes."""
        # Records are restored from the newest change to the oldest. The collections that commands see are
        # corrected lazily: ``note_change`` has their next read apply the restored element.
        undone, remaining = list(zip(self.log[mark:], self._undo_log[mark:], strict=True)), []
        del self.log[mark:], self._undo_log[mark:]
        for record, earlier in reversed(undone):
            if only is not None and (record if record.owner is None else record.owner) not in only:
                remaining.append((record, earlier))
                continue
            record.restore(earlier)
            if record.owner is not None:
                elements = record.owner.collection
                elements.note_change(record)
            elif record.collection is not None:
                elements = record.collection
                elements.visible = None
                # The elements stay ended only if an earlier change, which remains, has hidden them.
                if elements.is_ended:
                    first = typed.look(record.first, record.flushed_at, record.now_ms)
                    elements.is_ended = record.readable and record.view.cleared_at > first.cleared_at
                # The next read starts from the shared collection again. That still has the changes applied so
                # far, which may include undone ones.
                for element in elements.records:
                    if element in self._applied_to_cache:
                        elements.note_change(element)
        for record, earlier in reversed(remaining):
            self.log.append(record)
            self._undo_log.append(earlier)

    def shorten_log(self, mark: int) -> None:
        """Free the large intermediate states in the undo log after a mark. ``undo(mark)`` still works."""
        oldest: dict[Record, bytes | None] = {}
        for at in range(mark, len(self.log)):
            earlier = self._undo_log[at]
            first = oldest.setdefault(self.log[at], earlier)
            if earlier is not None and len(earlier) > _SMALL_BYTES:
                self._undo_log[at] = first

    # Validation and commit.

    def close(self) -> None:
        """End the execution, and revert its changes to the node's cached collections."""
        self._ahead = None
        # Reverting in reverse order gives a set its old order after two runs, so SPOP soon repeats a choice.
        while self._applied_to_cache:
            record, collection = self._applied_to_cache.popitem()
            collection.put(record.digest, record.name, record.first)
        if self.bucket.evicts:
            digests = b"".join([record.digest for record in self._keys.values()])
            self._store.buckets.on_use(self.bucket, digests, False, False)
        if self._timestamp:
            self._store.hybrid.advance(self._timestamp)

    def is_valid(self) -> bool:
        """Whether all that the run has read is unchanged, so that its writes may be stored.

        The caller must store the writes before it yields to the event loop.
        """
        store = self._store
        try:
            current_sets = store.engine.get_many([record.digest for record in self._records])
        except CorruptRecord:
            return False
        store.check_losses()
        # A new actor id means that the node has lost data. The run's dots could then cover values of the old
        # actor that only other replicas still have. A new flush may hide what the run has read.
        if store.actor != self._first_actor or store.bucket(self._name).flushed_at != self._flushed_at:
            return False
        # If a change of coordinators has raised the limit since the writes were backdated, they could lose to
        # a failed update of an earlier coordinator. ``_earliest`` is 0 if nothing was backdated.
        if 0 < self._earliest < store.backdating.timestamp_min:
            return False
        if self.is_fragile and store.ticket_last != self._ticket:
            return False
        now_ms = wall_ms(self._store.clock)
        for at, record in enumerate(self._records):
            if record.collection is not None and not self._is_unchanged(record, record.collection):
                return False
            if (current_sets[at] or b"") != record.base:
                return False
            # Foreign records are validated through their source of dots. A rerun may use other names, such as
            # new stream ids, and could then ask and rerun forever.
            if record.is_foreign and not (
                record.dot_source.actor == self._foreign_actor and record.dot_source.is_unchanged(record)
            ):
                return False
            # A value that has expired since the run began has changed without any write.
            if now_ms != self.now_ms and 0 <= versions.next_expiry(record.first, self.now_ms) <= now_ms:
                return False
        return True

    def _is_unchanged(self, key_record: Record, elements: UsedElements) -> bool:
        """True if the key's collection and guard have not changed since the transaction read them."""
        if elements.seen is not None:
            cached = self.index.get(key_record.digest)
            # Writes no longer update an evicted collection, so its fingerprint would prove nothing.
            if cached is None or cached.collection is not elements.seen:
                return False
            if cached.collection.fingerprint != elements.seen_fingerprint:
                return False
        return elements.was_guarded is None or elements.was_guarded == (
            key_record.digest in self._local.guards
        )

    def changes(self) -> list[Record]:
        """The records to store."""
        return [record for record in self._records if record.changed] if self.log else []

    def on_commit(self) -> None:
        """Apply the guard changes once the writes are stored. A second call does nothing."""
        for key_digest, is_taken in self._guarded.items():
            (self._local.guards.take if is_taken else self._local.guards.release)(key_digest)
        self._guarded.clear()
        is_first, self._is_committed = not self._is_committed, True
        for at in range(len(self.log) if is_first else 0):
            # A member that was removed and added again looks unchanged in the commit, but must fail WATCH.
            record, earlier = self.log[at], self._undo_log[at]
            if earlier is not None and record.owner is not None and versions.is_dead(earlier):
                self._local.marks.forget(record.digest)

    def release(self) -> None:
        """Break the records' reference cycles, so that large copies need not wait for the cycle collector."""
        for record in self._records:
            record.journal = record.collection = None
        self._keys, self._elements, self._records, self._guarded = {}, {}, [], {}
        self.unconfirmed_records, self.unconfirmed_collections, self.used, self.log, self._undo_log = (
            [],
            {},
            [],
            [],
            [],
        )


def _has_kinds(stored: bytes) -> bool:
    """Whether a version set has more than plain strings and deletes."""
    # Totals, heads and the tombstones of expired values have a kind other than 0.
    return any(value.kind for value in versions.decode(stored)[1])


def _kind_of(record: Record) -> int:
    """The kind of a key's collection; 0 if it has none. This is a faster ``Record.kind``."""
    record._look()
    return record.seen_kind
