"""The cache of whole collections, for commands that need all elements or their order.

A collection is loaded from the engine on first use, and every write keeps it up to date from then on
(``kernels.collection_index``). Transactions and quorum reads (``quorum_reads.py``) use the cache.

The *order* of a collection is its in-memory index. That of a large collection is treated like the key index,
so only ``--memory-max`` limits it. Small collections, and *spare* bytes (long names and values, which can be
reread from disk), have their own limit, which second-chance eviction enforces.

An element's digest consists of the first ``half`` of its key's digest, and a ``low`` half of its own.
Elements up to a collection's clear timestamp (``cleared_at``) are hidden.

This module is compiled (``collection_cache.pxd``).
"""

from __future__ import annotations

import weakref
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from sadik.env.clock import Clock
from sadik.env.entropy import Entropy, random_uint64
from sadik.errors import LimitReached
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed
from sadik.kernels.buffers import Hasher
from sadik.node.buckets.bucket import Bucket
from sadik.node.data import amounts
from sadik.node.data.items import HashedKey
from sadik.node.data.memory import MemoryLimit
from sadik.node.data.observer import WriteObserver
from sadik.node.data.records import Record
from sadik.node.ranges import range_of as range_of
from sadik.storage.cold_reads import ColdRead
from sadik.storage.engine import Engine
from sadik.storage.log_engine import cold_reads_of

if TYPE_CHECKING:
    from cython import cclass, no_gc
else:
    from sadik.sources import cclass, no_gc

_SEARCH_KEYS: Final = 16
_SEARCH_BYTES: Final = 4 * 1024 * 1024
_PAGE_KEYS: Final = 2048
"""The number of elements that one step reads, in about a millisecond."""
_FIRST_KEYS: Final = 64
"""The size of the first page. Most collections are small, and a page allocates its full capacity."""
_PAGE_BYTES: Final = 1024 * 1024
_SHED_MAX: Final = 4096
"""The most collections that one call of ``shed`` examines."""
_TIGHT_SHARE: Final = 1 / 16
"""Near the node's memory limit, small collections keep this share of the cache."""
_SPARSE_RECORDS: Final = 16
"""A collection with more stored records per live element is mostly tombstones."""
_LARGE_BYTES: Final = 256 * 1024
"""A collection of this size counts as large. A smaller one without tombstones loads in a millisecond."""
_LONG_BYTES: Final = 32
"""A name or value may be left on disk if that saves at least this many bytes of memory."""
_KEPT_BYTES: Final = 16 << 20
"""One collection keeps at most this many bytes of long names and values in memory."""
_SPARE_BYTES_MIN: Final = 64 * 1024
"""Eviction drops only the long names and values of a collection that has this many bytes of them."""
_READ_BYTES_MIN: Final = 256 << 20
"""One command may read this much of a collection, or the size of the cache if that is more."""
ORDER_BYTES: Final = 150
"""The approximate memory of one element in the order of a large collection."""

_EMPTY_VIEW: Final = typed.View(0, -1, -1, None, None)


@no_gc
@cclass
class PeerProgress:
    """How far this node has caught up with one peer's changes to a collection (``comparison.py``).

    Attributes:
        incarnation, mark: The incarnation of the peer's cache entry, and a sequence number in it.
        unshared: This node's fingerprint, if the peer's differed although the peer had no new elements; or 0.
        other: The progress of the next peer. A short linked list takes less memory than a dictionary.
    """

    def __init__(self, node: NodeId, other: PeerProgress | None) -> None:
        self.node, self.other = node, other
        self.incarnation = self.mark = self.unshared = 0


@no_gc
@cclass
class CacheEntry:
    """A collection in memory.

    Attributes:
        size: Its share of ``CollectionCache.bytes_used``, as of its last use.
        order_bytes: The memory of its order at that time if the collection is large, or else 0.
        is_used: A local or remote command has used the collection again, so the next eviction skips it.
        incarnation: Identifies this entry. Sequence numbers (``CollectionIndex.mark``) are valid only within
            it.
        known: The start of a linked list with one ``PeerProgress`` per peer; None if the list is empty.
    """

    def __init__(self, collection: kernel.CollectionIndex, incarnation: int) -> None:
        self.collection = collection
        self.incarnation = incarnation
        self.size = self.order_bytes = 0
        self.is_used = False
        self.known: PeerProgress | None = None
        self._record: bytes | None = None
        self._view = _EMPTY_VIEW

    def progress_of(self, node: NodeId) -> PeerProgress:
        """Return the progress with a peer, which is created on first use."""
        known = self.known
        while known is not None and known.node != node:
            known = known.other
        if known is None:
            known = self.known = PeerProgress(node, self.known)
        return known

    def note_progress(self, node: NodeId, incarnation: int, mark: int, unshared: int = 0) -> None:
        """Record the last change of a peer's copy that this node has."""
        known = self.progress_of(node)
        known.incarnation, known.mark, known.unshared = incarnation, mark, unshared

    def view(self, flushed_at: int, now_ms: int) -> typed.View:
        """The cached view of the key's own record, which must be loaded."""
        record, view = self.collection.record, self._view
        # The view changes with a write of the record, when its expiry passes, and with a flush.
        if record is not self._record or 0 <= view.expires_at_ms <= now_ms or view.cleared_at < flushed_at:
            assert record is not None
            self._record, self._view = record, typed.look(record, flushed_at, now_ms)
        return self._view


class CollectionLoad:
    """The progress of loading one collection into the cache.

    Attributes:
        after, last: The range of digests that is left.
        is_intact: All records so far could be read.
    """

    def __init__(self, digest: bytes, collection: kernel.CollectionIndex, is_intact: bool) -> None:
        self.digest = digest
        self.collection = collection
        self.after, self.last = range_of(digest)
        self.is_intact = is_intact


@no_gc
@cclass
class ElementReader:
    """Reads elements that a cached collection has left on disk, by the second half of their digest."""

    def __init__(self, cache: CollectionCache, digest: bytes) -> None:
        self._cache, self._digest = cache, digest

    def __call__(self, low: bytes) -> tuple[bytes, bytes] | None:
        return self._cache._read_element(self._digest[:8], low)

    def expect(self, lows: list[bytes]) -> None:
        """Raise ``ColdRead`` unless these elements are in the page cache, if disk reads are deferred now."""
        if (cold_reads := self._cache.cold_reads).defers:
            half = self._digest[:8]
            cold_reads.require(half + half.join(lows))


class CollectionCache(WriteObserver):
    """Keeps whole collections in memory, within a limit of bytes.

    Args:
        bytes_max: The limit of ``bytes_used``.
        on_unreadable: Called with the digest of a record that cannot be read.
        hasher: ``BucketRegistry.hasher``.

    Attributes:
        bytes_used: The memory of small collections, and of long names and values.
        disk_reads: The elements that commands have read from the engine.
        keep_alive: Called during a long read, so that peers do not consider this node dead.
    """

    def __init__(
        self,
        engine: Engine,
        bytes_max: int,
        entropy: Entropy,
        on_unreadable: Callable[[bytes], None],
        hasher: Hasher | None,
        memory: MemoryLimit | None = None,
    ) -> None:
        self._memory = memory or MemoryLimit()
        self._engine = engine
        self._bytes_max = bytes_max
        self._entropy = entropy
        self._incarnation = 0
        self._on_unreadable = on_unreadable
        self._hasher = hasher
        # ``_index`` has all collections that writes keep up to date, including those still being loaded. A
        # completely loaded one is also in ``_entries``, and only then is its ``holder`` a ``CacheEntry``.
        self._index = kernel.Index()
        # Python's cycle collector cannot see into a collection, so a strong reference would leak a closed
        # node.
        self._proxy = weakref.proxy(self)
        # By the first half of the digest, in eviction order.
        self._entries: OrderedDict[bytes, CacheEntry] = OrderedDict()
        # The large collections, and those whose load takes several steps, by the same half.
        self._large: dict[bytes, kernel.CollectionIndex] = {}
        self.bytes_used = self.disk_reads = 0
        self.cold_reads = cold_reads_of(engine)
        self.keep_alive: Callable[[], None] = lambda: None

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def bytes_max(self) -> int:
        return self._bytes_max

    def large_bytes_now(self) -> int:
        """The memory of the large collections at this moment, also of those that are being loaded."""
        return sum([collection.bytes_used() for collection in self._large.values()])

    def some(self, count: int) -> list[kernel.CollectionIndex]:
        """Return a sample: up to ``count`` large collections, and up to ``count`` of the newest entries."""
        halves = dict.fromkeys([*islice(self._large, count), *islice(reversed(self._entries), count)])
        return [self._entries[half].collection for half in halves if half in self._entries]

    def update(self, batch: columns.Batch) -> None:
        """Apply the writes of a batch to the cached collections."""
        self._index.update(batch)

    def prefetch(self, digests: bytes) -> None:
        """Prefetch the collections of some packed digests into the CPU cache."""
        self._index.prefetch(digests)

    def has_elements(self, record: Record, bucket: Bucket, clock: Clock) -> bool:
        """Whether a collection has a live element, according to the cache or else to the engine."""
        if (known := self._has_cached_elements(record)) is not None:
            return known
        names = search_elements(self._engine, bucket, record, clock.wall_ms())
        return any(name is not None for name in names)

    def _has_cached_elements(self, record: Record) -> bool | None:
        """``has_elements`` from the cache alone; None if the cache cannot tell."""
        view, cached = record.view, self.get(record.digest)
        if cached is None or (cached.collection.key, cached.collection.kind) != (record.name, view.kind):
            return None
        collection = cached.collection
        if collection.cleared_at < view.cleared_at:
            collection.advance_cleared_at(view.cleared_at)
        # The cache cannot tell if it failed to advance, or has dropped elements that this record still shows:
        # by a later clear timestamp, or by an expiry after the record's time.
        if collection.cleared_at != view.cleared_at or collection.expired_at_ms > record.now_ms:
            return None
        return len(collection) > collection.count_expired(record.now_ms)

    def forget_empty(self, digest: bytes) -> None:
        """Evict the collection of a deleted or expired key, if it has no elements left."""
        cached = self.get(digest)
        if cached is not None and not len(cached.collection):
            self._forget(digest)

    def remove(self, digests: Sequence[bytes]) -> None:
        """Drop removed records, of elements or of keys, from the cached collections."""
        for digest in digests if len(self._index) else ():
            collection = self._index.get(digest)
            if collection is None:
                continue
            # ``remove`` is False unless the record was a visible element.
            if not collection.remove(digest):
                # It may be the key's own record, so have that reread.
                collection.record = None
            elif collection.is_outdated:
                self._forget(digest)
            elif (cached := self._entries.get(digest[:8])) is not None:
                # The peers still have the element, and their deltas would not resend it, so reset the
                # progress.
                cached.known = None

    def clear(self) -> None:
        """Evict all collections, because records were removed without a call of ``remove``."""
        for half in list(self._entries):
            self._forget(half + bytes(8))

    def shed(self, wanted_bytes: int, ages: bool) -> None:
        """Evict collections, the oldest first, because the node is short of memory.

        Large collections that are in use stay, and so do small ones up to a share of the cache. A collection
        that is mostly tombstones always stays: evicting it would free little, and reloading it would scan
        them all.

        Args:
            ages: Also evict the collections that were not used since the last call with this flag.
        """
        records = self._engine.statistics().large_collections
        for half in list(islice(self._entries, _SHED_MAX)):
            cached = self._entries[half]
            is_large = cached.collection.bytes_whole() >= _LARGE_BYTES
            is_surplus = not is_large and self.bytes_used > _TIGHT_SHARE * self._bytes_max
            is_sparse = records.get(half, 0) > _SPARSE_RECORDS * len(cached.collection)
            if (is_surplus or (ages and not cached.is_used)) and not is_sparse:
                wanted_bytes -= cached.collection.bytes_used()
                self._forget(half + bytes(8))
                if wanted_bytes <= 0:
                    return
            else:
                if is_large:
                    self._free_spare(cached)
                cached.is_used &= not ages
                self._entries.move_to_end(half)

    def get(self, digest: bytes) -> CacheEntry | None:
        """Return a cached collection by its key's digest. Its clear timestamp may be outdated."""
        collection = self._index.get(digest)
        cached: CacheEntry | None = None if collection is None else collection.holder
        return cached

    def current(self, key: HashedKey, kind: int, now_ms: int) -> CacheEntry | None:
        """Return a cached collection, checked against its key's record; None if absent or outdated."""
        cached = self.get(key.digest)
        if cached is None:
            return None
        collection = cached.collection
        if collection.kind != kind or collection.key != key.name:
            return None
        if collection.record is None and not self._read_record(key, collection):
            return None
        view = cached.view(key.bucket.flushed_at, now_ms)
        if view.kind != kind or not self._advance_cleared_at(collection, view.cleared_at):
            return None
        self._touch(key.digest, cached)
        return cached

    def find(self, name: bytes, digest: bytes, kind: int, cleared_at: int) -> CacheEntry | None:
        """Return a cached collection as of a clear timestamp; None if it must be loaded."""
        cached = self.get(digest)
        if cached is None or cached.collection.kind != kind or cached.collection.key != name:
            return None
        if not self._advance_cleared_at(cached.collection, cleared_at):
            return None
        self._touch(digest, cached)
        return cached

    def read_small(
        self, name: bytes, digest: bytes, kind: int, cleared_at: int, first_page_only: bool = False
    ) -> kernel.CollectionIndex | None:
        """Read a collection in one step; None if it is too large for that. Raises as ``read``."""
        existing = self._index.get(digest)
        if existing is not None and existing.holder is None:
            # Another reader has begun.
            return None
        reading = self._begin(name, digest, kind, cleared_at)
        try:
            if self._read_page(reading, _FIRST_KEYS) or (
                not first_page_only and self._read_page(reading, _PAGE_KEYS)
            ):
                return reading.collection
        except ColdRead:
            self._forget(digest)
            raise
        self._forget(digest)
        return None

    def _advance_cleared_at(self, collection: kernel.CollectionIndex, cleared_at: int) -> bool:
        """Hide a collection's elements up to a clear timestamp. False if it must be reloaded instead.

        Hidden elements are dropped from memory, so a lower timestamp needs a reload. So does a higher one
        that hides only some versions of an element, and a collection that has failed to read an element from
        disk (``is_outdated``).
        """
        is_raised = cleared_at == collection.cleared_at or (
            cleared_at > collection.cleared_at and collection.advance_cleared_at(cleared_at)
        )
        return is_raised and not collection.is_outdated

    def read(
        self, key: HashedKey, kind: int, cleared_at: int
    ) -> Iterator[tuple[kernel.CollectionIndex, ColdRead | bool]]:
        """Load a collection page by page, and yield the elements so far with a state.

        The state is True for the last step, False if more follow, or a ``ColdRead`` whose data the caller
        must fetch. The result is not ``is_whole`` if some record is unreadable, or another reader has
        replaced it. Raises ``LimitReached`` if the node has no memory for its order.
        """
        reading, is_first = self._begin(key.name, key.digest, kind, cleared_at), True
        while True:
            state: ColdRead | bool
            try:
                state = self._read_page(reading, _FIRST_KEYS if is_first else _PAGE_KEYS)
            except ColdRead as cold:
                state = cold
            if state is True:
                yield reading.collection, True
                return
            # Yield after each page except the small first one, and whenever a disk read is needed.
            if state or not is_first:
                if self._index.get(key.digest) is reading.collection:
                    self._large[key.digest[:8]] = reading.collection
                yield reading.collection, state
            is_first = False

    def _begin(self, name: bytes, digest: bytes, kind: int, cleared_at: int) -> CollectionLoad:
        """Start loading a collection, and evict any earlier copy of it."""
        collection = kernel.CollectionIndex(name, kind, cleared_at, amounts.add_up, self._hasher)
        read, kept = ElementReader(self._proxy, digest), min(_KEPT_BYTES, self._bytes_max // 4)
        collection.use_disk(read, _LONG_BYTES, kept, max(_READ_BYTES_MIN, self._bytes_max))
        if self._index.get(digest) is not None:
            self._forget(digest)
        # Register the collection before the first page, so that no write between pages is missed.
        self._index.add(digest, collection)
        # An engine ``in_doubt`` has lost a region of its log, which may have held any of the elements.
        return CollectionLoad(digest, collection, not self._engine.in_doubt)

    def _read_page(self, reading: CollectionLoad, count: int) -> bool:
        """Read some more elements; True if they were the last ones."""
        collection, digest = reading.collection, reading.digest
        taken, digests, name_lengths, value_lengths, names, values, last, unreadable = (
            # No space is excluded, and records with only tombstones are skipped.
            self._engine.scan_packed(reading.after, reading.last, count, _PAGE_BYTES, (), False)
        )
        collection.load(taken, digests, names, name_lengths, values, value_lengths)
        if unreadable:
            reading.is_intact = False
            self.cold_reads.attempt(partial(self._report_unreadable, reading.after, last), False)
        reading.after = last
        if self._memory.is_overfull and collection.bytes_used() > self._bytes_max:
            self._forget(digest)
            raise LimitReached(
                "the node has too little memory to index this collection: raise --memory-max, delete keys, "
                "or read single elements"
            )
        if last < reading.last:
            return False
        # A collection that has left the index meanwhile has missed writes, and must not be cached.
        if reading.is_intact and self._index.get(digest) is collection:
            collection.is_whole = True
            # Start at a random number, so that a peer's mark from before a restart matches no new entry.
            self._incarnation = (self._incarnation or random_uint64(self._entropy) >> 1) + 1
            self._touch(digest, CacheEntry(collection, self._incarnation))
        return True

    def _read_record(self, key: HashedKey, collection: kernel.CollectionIndex) -> bool:
        """Load the key's own record into its collection; False if it is missing or unreadable."""
        own = self._engine.entries(key.digest)
        collection.record = own[0].value if own else None
        return collection.record is not None

    def _report_unreadable(self, after: bytes, last: bytes) -> None:
        """Report the unreadable records in a range of digests."""
        while page := self._engine.scan(after, last, _PAGE_KEYS, _PAGE_BYTES):
            after = page[-1].digest
            for entry in page:
                if entry.value is None:
                    self._on_unreadable(entry.digest)

    def _touch(self, digest: bytes, cached: CacheEntry) -> None:
        """Mark a collection as used, and evict others if the cache is over its limit."""
        self._count(cached)
        if cached.order_bytes:
            self._large[digest[:8]] = cached.collection
            if cached.order_bytes > _KEPT_BYTES and cached.size:
                # The values that fit in memory are too small a part of so large a collection to be useful.
                self._free_spare(cached)
        if cached.collection.holder is None:
            self._entries[digest[:8]] = cached.collection.holder = cached
        else:
            cached.is_used = True
        # Second chance: a used entry goes to the back once. The next time it is evicted, or only loses its
        # spare bytes if they are many, if it is large, or if it is the one that the caller is about to use.
        while self.bytes_used > self._bytes_max:
            half = next(iter(self._entries))
            oldest = self._entries[half]
            if oldest.is_used:
                oldest.is_used = False
            elif oldest.collection.spare_bytes >= _SPARE_BYTES_MIN or oldest.order_bytes or oldest is cached:
                self._free_spare(oldest)
            else:
                self._forget(half + bytes(8))
                continue
            self._entries.move_to_end(half)
            # Only the caller's collection is left, and it stays although it exceeds the limit.
            if self.bytes_used == cached.size and not cached.collection.spare_bytes:
                return

    def _count(self, cached: CacheEntry) -> None:
        """Update the memory accounting of an entry. A large collection's order is outside the limit."""
        size = cached.collection.bytes_used()
        order_bytes = size - cached.collection.spare_bytes
        if order_bytes < _LARGE_BYTES:
            order_bytes = 0
        self.bytes_used += size - order_bytes - cached.size
        cached.size, cached.order_bytes = size - order_bytes, order_bytes

    def _free_spare(self, cached: CacheEntry) -> None:
        """Drop a collection's long names and values from memory. They are reread from disk on use."""
        cached.collection.free_spare()
        self._count(cached)

    def _read_element(self, half: bytes, low: bytes) -> tuple[bytes, bytes] | None:
        """Read an element's name and version set from the engine; None if it is missing or unreadable."""
        self.disk_reads += 1
        if not self.disk_reads % 256:
            self.keep_alive()
        # This read blocks, because the kernel cannot interrupt a comparison of names.
        for entry in self.cold_reads.attempt(partial(self._engine.entries, half + low), False):
            if entry.value is not None:
                return entry.name, entry.value
            self._on_unreadable(entry.digest)
        return None

    def _forget(self, digest: bytes) -> None:
        """Evict a collection. Only the first half of ``digest`` matters."""
        cached = self._entries.pop(digest[:8], None)
        if cached is not None:
            self.bytes_used -= cached.size
            cached.collection.holder = None
        self._large.pop(digest[:8], None)
        self._index.discard(digest)


def search_elements(
    engine: Engine, bucket: Bucket, record: Record, now_ms: int, kind: int = 0
) -> Iterator[bytes | None]:
    """Yield the names of a collection's live elements, and None for a hidden one or a run of tombstones.

    Args:
        kind: The kind of the elements; by default that of the collection.
    """
    view = record.view
    start = record.name + bytes((kind or view.kind,))
    after, last = range_of(record.digest)
    # Leaving out the space of keys skips the key's own record. Often the first element is enough.
    count, without = 1, (bucket.space,)
    while after < last:
        page = engine.scan_packed(after, last, count, _SEARCH_BYTES, without, dead=False)
        if not page.taken:
            yield None
        for entry in engine.entries(bytes(page.digests)):
            is_live = False
            if entry.value is not None and entry.name.startswith(start) and bucket.owns_space(entry.space):
                element = typed.look(entry.value, view.cleared_at, now_ms, True)
                is_live = element.value is not None or element.total is not None
            yield entry.name[len(start) :] if is_live else None
        after, count = page.last, _SEARCH_KEYS
