"""The reads of a transaction: opens records and whole collections. ``transaction.py`` extends this class.

Reads never wait. They use this node's replica, merged with what earlier *runs* (attempts) of the same
commands have fetched from other nodes (``RemoteCopies``). Data that other replicas have yet to confirm is
*listed* in ``unconfirmed_records`` or ``unconfirmed_collections``, and gets a quorum read after the run. If
that brings anything newer, the run is discarded. So a run may treat listed data as confirmed, and
``Record.is_current`` means "confirmed, listed, or in no need of confirmation". ``Unread`` is raised for data
whose quorum read has failed.

A ``Record`` has three version sets. ``in_engine`` is what the engine held, ``initial`` adds what other nodes
have sent, and ``encoded`` adds the transaction's changes. A record is *foreign* if this node is not one of
its primaries. It then has hints at most, and no cached collection.

A collection has one record for its key (``key_record``), and one per element, whose ``parent`` is the former.
Deleting or overwriting the key *ends* the collection: it raises the key's ``cleared_at``, which hides all
elements up to that timestamp. ``key_record.collection`` is a ``UsedElements``, in one of these states:

    visible  is_shared  is_ended
    None     any        any       No command has read the whole collection, or ``Transaction`` has reset it
                                  after a change or undo of the key. ``_visible_collection`` builds it.
    set      True       False     It is the stored collection itself, usually the one in the node's cache.
                                  Changes are applied in place, and are noted in ``_applied_to_cache``.
    set      False      False     It is private: a copy of the stored one, or empty if there was none.
    set      False      True      It is private, and began empty because the transaction has ended the key.

Unless it is None, ``visible`` with ``unapplied`` has all of the transaction's changes of elements. The other
fields survive a reset of ``visible``. ``is_confirmed_or_listed``, ``seen`` and ``reported_exists`` describe
the stored collection, which the transaction does not change, and ``live_element`` is checked at each use.

``kind_of(record)`` and ``record._exists()`` equal the properties ``kind`` and ``exists``, but compile to
direct calls.

This module is compiled (``reads.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from sadik.errors import CorruptRecord, LimitReached, SadikError, WrongType
from sadik.features.collections.collection_cache import CollectionCache
from sadik.features.collections.element_search import search_elements
from sadik.features.collections.remote_copies import CLOCKS, CollectionRef, RemoteCopies, Unloaded, Unread
from sadik.features.collections.used_elements import UsedElements, kind_of
from sadik.features.transactions.keys_ahead import KeysAhead
from sadik.features.transactions.write_timestamps import WriteTimestamps
from sadik.kernels import collection_index as kernel
from sadik.kernels import digest, typed, versions
from sadik.node.data import amounts
from sadik.node.data.items import HashedKey
from sadik.node.data.records import Record
from sadik.storage.engine import NAME_BYTES_MAX

_SEARCHED_MAX: Final = 256
"""A search for one live element gives up after this many candidates, and loads the whole collection."""
_REMOVED_SINGLY_MAX: Final = 65_536
"""``delete`` writes the key's tombstone for a larger collection, even if the step has read it."""
_COMPARED_MAX: Final = 1024
"""A larger collection is not compared before its delete, because the other replicas would have to load it."""
_NAME_BYTES_MAX: Final = NAME_BYTES_MAX
"""A copy that the compiled module holds as a C integer."""
_LONG_NAME: Final = (
    f"a bucket's name, a key and an element must be at most {NAME_BYTES_MAX - 4} bytes together"
)


def _make_private(elements: UsedElements, shared: kernel.CollectionIndex) -> kernel.CollectionIndex:
    """Continue with a copy of a shared collection, which has all its elements, and return it."""
    elements.visible = shared.above(0)
    elements.is_shared = False
    return elements.visible


class TransactionReads(WriteTimestamps):
    """The part of a transaction that opens records and collections, and tracks what must be confirmed.

    Attributes:
        unconfirmed_records, unconfirmed_collections: The listed data. A collection maps to its key's record.
        missing_locally: How many of those had no local data at all.
        used: The record of a key, once for each use of the key.
        size: The bytes that commands have read and written.
        is_blind: The current command does not depend on what it reads, so its keys are not listed. It is True
            for a SET that follows no read in the same script or EXEC.
        on_key: Called with each key before its use. It may raise to reject the key.
        loaded: By digest, collections that were loaded for the current command. The cache may have evicted
            them.

    The code in ``commands/`` sets the last three for each command.
    """

    def _init_reads(
        self, cache: CollectionCache, copies: RemoteCopies, prepare: Callable[[Any, Record], None] | None
    ) -> None:
        """Initialize this part, after ``_init_timestamps``.

        Args:
            prepare: Gets the transaction and each newly opened record. It may set ``is_foreign`` and
                ``dot_source``, replace the initial version set (``begin_with``), or raise ``Misrouted``.
        """
        self.cache = cache
        self.copies = copies
        self.read_bytes_max = self.store.read_bytes_max
        self.unconfirmed_records: list[Record] = []
        self.unconfirmed_collections: dict[CollectionRef, Record] = {}
        self.used: list[Record] = []
        self.size = self.missing_locally = 0
        self.is_blind = False
        self.on_key: Callable[[bytes], None] | None = None
        self.loaded: dict[bytes, kernel.CollectionIndex] | None = None
        self._prepare = prepare
        self._get = self.store.engine.get
        self._bucket_name, self._rule, self._hasher = self.bucket.name, self.bucket.rule, self.bucket.hasher
        self._keeps_newest = self.bucket.lww
        self._flushed_at = self.bucket.flushed_at
        # The open records: the keys, the elements by their full names, and both in the order of opening.
        self._keys: dict[bytes, Record] = {}
        self._elements: dict[bytes, Record] = {}
        self._records: list[Record] = []
        self._ahead: KeysAhead | None = None
        # The number of the current *step*: one client command with those nested in it, as in a script.
        self._step = 0
        # The engine's ticket changes with every write of this node.
        self._first_ticket = self.store.ticket_last
        # The actor that writes the foreign records, as of the first one. ``Transaction.is_valid`` checks it.
        self._foreign_actor = 0
        # The changes that were applied to shared collections, which ``Transaction.close`` reverts.
        self._applied_to_cache: dict[Record, kernel.CollectionIndex] = {}

    # Records.

    def read_ahead(self, keys: list[bytes]) -> None:
        """Prefetch the keys that the next commands will open, in order. This is only an optimization."""
        self._ahead = KeysAhead(self.store.engine, self.bucket, keys)
        self.store.check_losses()
        self.cache.prefetch(self._ahead.digests)

    def key(self, key: bytes) -> Record:
        """The record of a key. Raises ``Unread``."""
        if self.on_key is not None:
            self.on_key(key)
        record = self._keys.get(key)
        if record is None:
            # The prefetched version sets are usable only if the node has written nothing since the start.
            # ``is`` is cheaper than ``==``, and a false negative only costs an ordinary read.
            if (
                self._ahead is not None
                and self.store.ticket_last is self._first_ticket
                and self._ahead.find(key)
            ):
                name, key_digest, in_engine = self._ahead.name(), self._ahead.digest(), self._ahead.stored()
            else:
                name = digest.address_name(self._bucket_name, key)
                key_digest = digest.name_digest(name, self._rule, self._hasher)
                in_engine = None
            record = self._open(key, name, key_digest, key_record=None, kind=0, in_engine=in_engine)
            self._keys[key] = record
        if not record.is_current and not self.is_blind:
            self._list_unconfirmed(record)
        self.used.append(record)
        return record

    def element(self, key_record: Record, kind: int, name: bytes) -> Record:
        """The record of an element of a key. Raises ``Unread``."""
        record = self._element(key_record, kind, name)
        elements = key_record.collection
        # If this transaction has hidden all stored elements, their old versions do not matter.
        if record.is_current or elements.is_ended:
            return record
        if not elements.is_confirmed_or_listed:
            self._list_unconfirmed(record)
        elif not record.readable:
            # The quorum read of the whole collection is not enough for an unreadable record. Only other
            # replicas know which versions a write must supersede. And ``Transaction.close`` could not restore
            # the element in a shared collection, so continue with a private copy.
            self._list_unconfirmed(record)
            if elements.visible is not None and elements.is_shared:
                _make_private(elements, elements.visible)
        return record

    def new_element(self, key_record: Record, kind: int, name: bytes) -> Record:
        """Return the record of an element whose name was never used, so that no replica is asked for it."""
        record = self._element(key_record, kind, name, is_new=True)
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
            in_engine = b"" if is_new else None
            record = self._open(key_record.key, name, element_digest, key_record, kind, in_engine)
            self._elements[name] = record
            self._elements_of(key_record).add(record)
        return record

    def _elements_of(self, key_record: Record) -> UsedElements:
        """Return the transaction's state for a key's elements, which is created on first use."""
        if key_record.collection is None:
            key_record.collection = UsedElements()
        elements: UsedElements = key_record.collection
        return elements

    def _open(
        self,
        key: bytes,
        name: bytes,
        record_digest: bytes,
        key_record: Record | None,
        kind: int,
        in_engine: bytes | None,
    ) -> Record:
        """Open a record. ``in_engine`` is its version set in the engine, if that is known."""
        readable = True
        if in_engine is None:
            try:
                in_engine = self._get(record_digest) or b""
            except CorruptRecord:
                in_engine, readable = b"", False
                self.store.check_losses()
        initial = in_engine
        # The node switches to a new actor id when it meets an unreadable record.
        self.actor = self.store.actor
        if self.copies.sets and record_digest in self.copies.sets:
            # If the local record is unreadable, the other replicas' response counts, even an empty one.
            initial = versions.merge(in_engine, self.copies.sets[record_digest])
            readable = True
        if self._keeps_newest:
            initial = versions.keep_newest(initial)
        record = Record(
            self._bucket_name,
            key,
            name,
            record_digest,
            initial,
            in_engine,
            readable,
            self._flushed_at,
            self.now_ms,
            self,
        )
        record.parent, record.element_kind, record.container = key_record, kind, self
        record.is_current = not self.needs_quorum or record_digest in self.copies.confirmed_records
        self._records.append(record)
        self.size += len(initial)
        if self._prepare is not None:
            self._prepare(self, record)
            if record.is_foreign and not self._foreign_actor:
                self._foreign_actor = record.dot_source.actor
        return record

    def _list_unconfirmed(self, record: Record) -> None:
        """List a record for the quorum read, and set ``is_current`` so that it is listed only once."""
        self._check_failed(record.digest)
        record.is_current = True
        self.unconfirmed_records.append(record)
        if not record.encoded:
            self.missing_locally += 1

    def _check_failed(self, target: bytes | CollectionRef) -> None:
        """Raise ``Unread`` if the quorum read of a record or collection has failed, or time is up."""
        failure: SadikError | None = self.copies.deadline_error
        if self.copies.failed:
            failure = self.copies.failed.get(target, failure)
        if failure is not None:
            raise Unread(failure)

    def resolved(self, record: Record) -> bytes | None:
        """The result of the bucket's resolver (``RecordContainer``), which fetches the siblings on demand."""
        return self.store.buckets.resolvers.resolve(self.bucket, record.siblings)

    # Whole collections.

    def whole_collection(self, key_record: Record, kind: int) -> kernel.CollectionIndex | None:
        """Return a key's collection with the transaction's changes; None if the key has no elements.

        Later changes appear in the result only after another call.

        Raises:
            WrongType: The key holds another type.
            LimitReached: The collection takes too much memory.
            Unread, Unloaded: The command cannot continue.
        """
        if kind_of(key_record) != kind:
            if key_record._exists():
                raise WrongType
            return None
        collection = self._visible_collection(key_record)
        self._elements_of(key_record).read_in_step = self._step
        return collection if len(collection) else None

    def _visible_collection(self, key_record: Record) -> kernel.CollectionIndex:
        """Return a key's collection, after applying the transaction's element changes to it."""
        elements, kind = self._elements_of(key_record), kind_of(key_record)
        collection = elements.visible
        if collection is None or collection.kind != kind:
            collection = self._stored_collection(key_record, elements, kind)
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
            if self.copies.unstored and elements.is_shared:
                self._note_unstored(key_record, elements, kind)
        if key_record.changed and collection.cleared_at < key_record.cleared_at:
            # The transaction has ended elements. Use a private copy, as other clients must not see that yet.
            collection = elements.visible = collection.above(key_record.cleared_at)
            elements.is_shared = False
        if elements.unapplied:
            for record in elements.unapplied:
                # ``Transaction.close`` reverts an element to ``initial``, and the cache must not get ahead of
                # the engine that way.
                if (
                    elements.is_shared
                    and record.initial != record.in_engine
                    and collection.holder is not None
                ):
                    collection = _make_private(elements, collection)
                is_applied = collection.put(record.digest, record.name, record.encoded)
                if is_applied and elements.is_shared:
                    self._applied_to_cache[record] = collection
            elements.unapplied.clear()
            collection.expire(key_record.now_ms)
        return collection

    def _note_unstored(self, key_record: Record, elements: UsedElements, kind: int) -> None:
        """Have the elements that read repair has failed to store applied like changes of the transaction."""
        prefix = digest.name_under(key_record.name, kind, b"")
        for name in self.copies.unstored.get(key_record.digest, ()):
            if name.startswith(prefix):
                elements.note_change(self._element(key_record, kind, name[len(prefix) :]))

    def _stored_collection(
        self, key_record: Record, elements: UsedElements, kind: int
    ) -> kernel.CollectionIndex | None:
        """Return a key's collection without the transaction's changes, and list it unless it is confirmed.

        The result is None if the transaction has ended the collection, or if that was of another kind. It is
        also None for a foreign key whose copy has not been fetched yet. The run then continues with an empty
        collection, and is repeated after the quorum read.
        """
        initial_kind, cleared_at = kind, key_record.cleared_at
        if key_record.changed:
            # The stored collection goes with the key's record as it was before the transaction.
            initial_kind, _, cleared_at, _, _, _, _ = typed.glance(
                key_record.initial, key_record.flushed_at, key_record.now_ms, element=False
            )
        if elements.is_ended or initial_kind != kind:
            return None
        is_confirmed = (
            bool(self.copies.confirmed_collections)
            and (key_record.digest, kind, cleared_at) in self.copies.confirmed_collections
        )
        collection = self.copies.collections.get(key_record.digest) if is_confirmed else None
        if not key_record.is_foreign:
            collection = self._local_collection(key_record, kind, cleared_at, collection)
        if collection is not None and collection.count_expired(key_record.now_ms):
            # The source of dots drops them, because a strongly consistent leader must record their expiry.
            key_record.dot_source.expire_fields(key_record.digest, collection, key_record.now_ms)
        if not is_confirmed:
            self._list_collection(key_record, kind, cleared_at, collection)
        # ``Transaction.is_valid`` compares the collection with its state at this first read.
        if collection is not None and not elements.is_confirmed_or_listed:
            elements.seen, elements.seen_fingerprint = collection, collection.fingerprint
        elements.is_confirmed_or_listed = True
        return collection

    def _list_collection(
        self, key_record: Record, kind: int, cleared_at: int, collection: kernel.CollectionIndex | None
    ) -> None:
        """List an unconfirmed collection for the quorum read, if it needs one. Raises ``Unread``."""
        # A collection with an unreadable record is not whole. It is listed even on a single node, so that the
        # command does not take the readable elements for all of them.
        if self.needs_quorum or collection is None or not collection.is_whole:
            reference = key_record.digest, kind, cleared_at
            self._check_failed(reference)
            self.unconfirmed_collections[reference] = key_record
            if collection is None:
                self.missing_locally += 1

    def _local_collection(
        self, key_record: Record, kind: int, cleared_at: int, copy: kernel.CollectionIndex | None
    ) -> kernel.CollectionIndex:
        """Return this replica's collection: the cached one, a usable ``copy``, or a newly loaded one.

        Raises ``Unloaded`` if it is too large to load without yielding to other clients.
        """
        cached = self.cache.find(key_record.name, key_record.digest, kind, cleared_at)
        # If the clock was set back, expired fields become live again, so the hash must be reloaded.
        if cached is not None and cached.collection.expired_at_ms <= key_record.now_ms:
            return cached.collection
        if copy is None and self.loaded is not None:
            copy = self.loaded.get(key_record.digest)
        # A copy ``is_outdated`` if it has failed to read an element that it had left on disk.
        if copy is not None and copy.kind == kind and copy.cleared_at == cleared_at and not copy.is_outdated:
            return copy
        collection = self.cache.read_small(key_record.name, key_record.digest, kind, cleared_at)
        if collection is None:
            raise Unloaded(
                HashedKey(self.bucket, key_record.key, key_record.name, key_record.digest), kind, cleared_at
            )
        return collection

    def has_elements(self, key_record: Record) -> bool:
        """Return True if a collection has a live element. One is enough, so the rest need not be loaded.

        The sources are tried from the cheapest to the most expensive: the collection if the run has it
        already, the elements that the run has used, another node's report, a search of the engine, and a
        load.
        """
        elements = self._elements_of(key_record)
        if elements.visible is not None or elements.is_ended:
            return len(self._visible_collection(key_record)) > 0
        if elements.live_element is not None and elements.live_element.exists:
            return True
        for record in islice(reversed(elements.records), _SEARCHED_MAX):
            # An unconfirmed element proves nothing, because other replicas may have removed it.
            if (record.is_current or record.changed) and record.readable and record.exists:
                elements.live_element = record
                return True
        if elements.reported_exists is not None and not key_record.changed:
            return elements.reported_exists
        if (
            not key_record.is_foreign
            and self.cache.get(key_record.digest) is None
            and self._find_live(key_record, elements)
        ):
            return True
        try:
            return len(self._visible_collection(key_record)) > 0
        except LimitReached:
            # Only live elements take memory, so a collection that is too large has some.
            return True

    def is_found(self, key_record: Record) -> bool:
        """Return True if a read of a key counts as a hit. This asks for no further data."""
        if not key_record.readable:
            return False
        if not kind_of(key_record):
            return key_record._exists()
        elements = key_record.collection
        return elements is None or elements.visible is None or len(elements.visible) > 0

    def accept_report(self, key_record: Record, exists: bool) -> None:
        """Accept another node's report on whether a stored collection has an element."""
        self._elements_of(key_record).reported_exists = exists

    def _find_live(self, key_record: Record, elements: UsedElements) -> bool:
        """Look for a live element in the engine, and list it. False if the search is inconclusive."""
        stored = search_elements(self.store.engine, self.bucket, key_record, self.store.clock.wall_ms())
        for name in islice(stored, _SEARCHED_MAX):
            if name is None:
                continue
            record = self._element(key_record, kind_of(key_record), name)
            if not record.exists:
                continue
            if not (record.is_current or self.is_blind):
                if self.copies.read_rounds > 1:
                    # Other replicas may have removed many elements, and each would cost a round trip.
                    return False
                self._list_unconfirmed(record)
            elements.live_element = record
            return True
        return False

    def delete(self, key_record: Record) -> None:
        """Delete a key.

        A key's tombstone also hides elements that another node is writing concurrently. A step that has read
        the whole collection has not seen those, so it instead removes the elements that it read, one by one.
        """
        elements = key_record.collection
        if (
            self.needs_quorum
            and elements is not None
            and elements.read_in_step == self._step
            and kind_of(key_record)
        ):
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
        if not self.needs_quorum or key_record.is_foreign or not kind_of(key_record):
            return
        cached = self.cache.get(key_record.digest)
        if cached is None or len(cached.collection) <= _COMPARED_MAX:
            # A collection that cannot be read can still be deleted.
            with suppress(Unloaded, Unread, LimitReached):
                self._visible_collection(key_record)
                return
        # With ``CLOCKS`` in place of a kind, the quorum read fetches only the replicas' clocks. They advance
        # this node's clock, from which the next run takes the write's timestamp. This read needs no
        # ``_check_failed``: it ends as confirmed even if too few replicas answer (``replica_clocks.py``).
        reference = key_record.digest, CLOCKS, 0
        if reference not in self.copies.confirmed_collections and not self.bucket.is_strong:
            self.unconfirmed_collections[reference] = key_record

    def has_hidden(self, key_record: Record, kind: int) -> bool:
        """Return True if this node stores elements of a key that its current kind hides."""
        stored = search_elements(self.store.engine, self.bucket, key_record, self.store.clock.wall_ms(), kind)
        return any(name is not None for name in stored)
