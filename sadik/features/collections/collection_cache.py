"""The cache of whole collections, for commands that need all elements or their order.

A collection is loaded from the engine on first use, and every write keeps it up to date from then on
(``kernels.collection_index``). Transactions and quorum reads (``quorum_reads.py``) use the cache.

A collection's memory is its *index* plus its *spare* bytes: long names and values, which can be evicted and
reread from disk. A collection is *large* if its index has ``_LARGE_BYTES``. Like the engine's key index, such
an index is limited only by ``--memory-max``. All else has the cache's own limit, with second-chance eviction:

    CollectionIndex.bytes_used()  = index + spare
    CacheEntry.counted_bytes      = spare if the collection is large, or else index + spare
    CollectionCache.bytes_used    = the sum of counted_bytes

A collection is in one of these states. Writes update it exactly while it is in ``_index``.

    state    in _index  listed in  holder      is_whole  ends when
    loading  yes        _loading   None        False     its last page is read, or it is abandoned or evicted
    cached   yes        _entries   CacheEntry  True      it is evicted
    failed   yes        _failed    None        False     it is evicted; a record of it was unreadable
    evicted  no         none       None        any       the commands that still refer to it have finished

A cached one that ``is_outdated`` has failed to reread spare bytes, and its next use reloads it. The lookups:

    get      checks nothing, and does not count as a use
    find     checks the key's name and kind, and applies the clear timestamp that the caller gives
    current  is like ``find``, but takes the clear timestamp from the key's stored record

An element's digest consists of the first ``half`` of its key's digest, and a ``low`` half of its own.
Elements up to a collection's clear timestamp (``cleared_at``) are hidden.

This module is compiled (``collection_cache.pxd``).
"""

from __future__ import annotations

import weakref
from collections import OrderedDict
from collections.abc import Callable, Generator, Sequence
from enum import Enum, auto
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from sadik.env.clock import Clock
from sadik.env.entropy import Entropy, random_uint64
from sadik.errors import LimitReached
from sadik.features.collections.element_search import search_elements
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

_PAGE_KEYS: Final = 2048
"""The number of elements that one step reads, in about a millisecond."""
_FIRST_KEYS: Final = 64
"""The size of the first page. Most collections are small, and a page allocates its full capacity."""
_PAGE_BYTES: Final = 1024 * 1024
_SHED_MAX: Final = 4096
"""The most collections that one call of ``shed`` examines."""
_FAILED_MAX: Final = 64
"""Writes keep updating this many failed collections, which quorum reads complete from other replicas."""
_TIGHT_SHARE: Final = 1 / 16
"""Near the node's memory limit, small collections keep this share of the cache."""
_SPARSE_RECORDS: Final = 16
"""A collection with more stored records per live element than this is mostly tombstones."""
_LARGE_BYTES: Final = 256 * 1024
"""A collection below this size loads in a millisecond, unless it has many tombstones."""
_HUGE_BYTES: Final = 16 << 20
"""A collection with a larger index keeps no spare bytes, which would cover too few of its elements."""
_LONG_BYTES: Final = 32
"""A name or value may be left on disk if that saves at least this many bytes of memory."""
_SPARE_BYTES_MAX: Final = 16 << 20
"""One collection keeps at most this many spare bytes."""
_SPARE_BYTES_MIN: Final = 64 * 1024
"""Instead of evicting a collection with this many spare bytes, the cache drops only those."""
_READ_BYTES_MIN: Final = 256 << 20
"""One command may read this much of a collection, or the size of the cache if that is more."""
ELEMENT_INDEX_BYTES: Final = 150
"""The approximate memory of one element in the index of a large collection."""

_EMPTY_VIEW: Final = typed.View(0, -1, -1, None, None)


class LoadStep(Enum):
    """The result of one step of ``CollectionCache.read``."""

    MORE = auto()
    DONE = auto()


_LoadSteps = Generator[tuple[kernel.CollectionIndex, LoadStep | ColdRead]]


@no_gc
@cclass
class PeerProgress:
    """How far this node has caught up with one peer's changes to a collection (``comparison.py``).

    Attributes:
        incarnation, mark: The incarnation of the peer's cache entry, and a sequence number in it.
        unexplained_fingerprint: This node's fingerprint of the elements, if at the last comparison the peer's
            differed although the peer had no new elements; otherwise 0.
        next_peer: The next item of a short linked list, which takes less memory than a dictionary.
    """

    def __init__(self, node: NodeId, next_peer: PeerProgress | None) -> None:
        self.node, self.next_peer = node, next_peer
        self.incarnation = self.mark = self.unexplained_fingerprint = 0


@no_gc
@cclass
class CacheEntry:
    """A collection in memory.

    Attributes:
        counted_bytes: Its part of ``CollectionCache.bytes_used``, as of its last use.
        large_index_bytes: The memory of its index at that time if the collection is large, or else 0.
        is_used: A local or remote command has used the collection again, so the next eviction skips it.
        incarnation: Identifies this entry. Sequence numbers (``CollectionIndex.mark``) are relative to it.
        peers: The start of a linked list with one ``PeerProgress`` per peer; None if the list is empty.
    """

    def __init__(self, collection: kernel.CollectionIndex, incarnation: int) -> None:
        self.collection = collection
        self.incarnation = incarnation
        self.counted_bytes = self.large_index_bytes = 0
        self.is_used = False
        self.peers: PeerProgress | None = None
        self._record: bytes | None = None
        self._view = _EMPTY_VIEW

    def progress_of(self, node: NodeId) -> PeerProgress:
        """Return the progress with a peer, which is created on first use."""
        progress = self.peers
        while progress is not None and progress.node != node:
            progress = progress.next_peer
        if progress is None:
            progress = self.peers = PeerProgress(node, self.peers)
        return progress

    def note_progress(
        self, node: NodeId, incarnation: int, mark: int, unexplained_fingerprint: int = 0
    ) -> None:
        """Record the last change of a peer's copy that this node has."""
        progress = self.progress_of(node)
        progress.incarnation, progress.mark = incarnation, mark
        progress.unexplained_fingerprint = unexplained_fingerprint

    def view(self, flushed_at: int, now_ms: int) -> typed.View:
        """The cached view of the key's own record, which must be loaded."""
        record, view = self.collection.record, self._view
        # The view changes with a write of the record, when its expiry passes, and with a flush.
        if record is not self._record or 0 <= view.expires_at_ms <= now_ms or view.cleared_at < flushed_at:
            assert record is not None
            self._record, self._view = record, typed.look(record, flushed_at, now_ms)
        return self._view


class CollectionLoad:
    """A load, with the digests that are left (``after``, ``last``). It ``is_intact`` until a read fails."""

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
        bytes_used: The memory of small collections, and the spare bytes of large ones.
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
        self._index = kernel.Index()
        # Python's cycle collector cannot see into a collection, so a strong reference would leak the node.
        self._proxy = weakref.proxy(self)
        # By the first half of the digest, in eviction order.
        self._entries: OrderedDict[bytes, CacheEntry] = OrderedDict()
        # By the same half. A load is listed only once it pauses, as no other code can run before that.
        self._loading: dict[bytes, kernel.CollectionIndex] = {}
        self._failed: dict[bytes, kernel.CollectionIndex] = {}
        # Those of ``_entries`` that have been large. One that shrinks stays here until it is evicted.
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
        """The memory of the large, loading and failed collections. It overlaps with ``bytes_used``."""
        collections = [*self._large.values(), *self._loading.values(), *self._failed.values()]
        return sum([collection.bytes_used() for collection in collections])

    def sample(self, count: int) -> list[kernel.CollectionIndex]:
        """Return up to ``count`` large collections, and up to ``count`` of the newest entries."""
        halves = dict.fromkeys([*islice(self._large, count), *islice(reversed(self._entries), count)])
        return [self._entries[half].collection for half in halves]

    def update(self, batch: columns.Batch) -> None:
        """Apply the writes of a batch to the cached collections."""
        self._index.update(batch)

    def prefetch(self, digests: bytes) -> None:
        """Prefetch the collections of some packed digests into the CPU cache."""
        self._index.prefetch(digests)

    def has_elements(self, record: Record, bucket: Bucket, clock: Clock) -> bool:
        """Return True if a collection has a live element, according to the cache or else to the engine."""
        if (has_cached := self._has_cached_elements(record)) is not None:
            return has_cached
        names = search_elements(self._engine, bucket, record, clock.wall_ms())
        return any(name is not None for name in names)

    def _has_cached_elements(self, record: Record) -> bool | None:
        """``has_elements`` from the cache alone; None if the cache cannot tell."""
        view, cached = record.view, self.get(record.digest)
        if cached is None or (cached.collection.key, cached.collection.kind) != (record.name, view.kind):
            return None
        collection, now_ms = cached.collection, record.now_ms
        # The cache cannot tell if it has dropped fields that expire only after the record's time.
        if not self._advance_cleared_at(collection, view.cleared_at) or collection.expired_at_ms > now_ms:
            return None
        return len(collection) > collection.count_expired(now_ms)

    def forget_empty(self, digest: bytes) -> None:
        """Evict the collection of a deleted or expired key, if it has no elements left."""
        cached = self.get(digest)
        if cached is not None and not len(cached.collection):
            self._forget(digest[:8])

    def remove(self, digests: Sequence[bytes]) -> None:
        """Drop removed records, of elements or of keys, from the cached collections."""
        if not len(self._index):
            return
        for digest in digests:
            collection = self._index.get(digest)
            if collection is None:
                continue
            # ``remove`` is False unless the record was a visible element.
            if not collection.remove(digest):
                # It may be the key's own record, so have that reread.
                collection.record = None
            elif collection.is_outdated:
                self._forget(digest[:8])
            elif (cached := self._entries.get(digest[:8])) is not None:
                # The peers still have the element, and their deltas would not resend it.
                cached.peers = None

    def clear(self) -> None:
        """Evict all collections, because records were removed without a call of ``remove``."""
        # The earlier pages of a load in progress may have such records too.
        for half in [*self._entries, *self._loading, *self._failed]:
            self._forget(half)

    def shed(self, wanted_bytes: int, evicts_unused: bool) -> None:
        """Evict collections, the oldest first, because the node is short of memory.

        Collections that are slow to reload stay while they are in use, and so do the others up to a share of
        the cache. A collection that is mostly tombstones always stays: evicting it would free little, and
        reloading it would scan them all.

        Args:
            wanted_bytes: Stop once evicted collections add up to this. Freed spare bytes come on top.
            evicts_unused: Also evict the collections that were not used since the last call with this flag.
        """
        for half in list(self._failed):
            self._forget(half)
        records = self._engine.statistics().large_collections
        for half in list(islice(self._entries, _SHED_MAX)):
            cached = self._entries[half]
            # ``bytes_whole`` also counts the names and values that were left on disk.
            is_slow_to_reload = cached.collection.bytes_whole() >= _LARGE_BYTES
            is_surplus = not is_slow_to_reload and self.bytes_used > _TIGHT_SHARE * self._bytes_max
            is_unused = evicts_unused and not cached.is_used
            is_sparse = records.get(half, 0) > _SPARSE_RECORDS * len(cached.collection)
            if (is_surplus or is_unused) and not is_sparse:
                wanted_bytes -= cached.collection.bytes_used()
                self._forget(half)
                if wanted_bytes <= 0:
                    return
            else:
                if is_slow_to_reload:
                    self._free_spare(cached)
                if evicts_unused:
                    cached.is_used = False
                self._entries.move_to_end(half)

    def get(self, digest: bytes) -> CacheEntry | None:
        """Return a cached collection by its key's digest. Its clear timestamp may be outdated."""
        collection = self._index.get(digest)
        cached: CacheEntry | None = None if collection is None else collection.holder
        return cached

    def current(self, key: HashedKey, kind: int, now_ms: int) -> CacheEntry | None:
        """Return a cached collection, checked against its key's record; None if absent or outdated."""
        cached = self.get(key.digest)
        if cached is None or cached.collection.kind != kind or cached.collection.key != key.name:
            return None
        collection = cached.collection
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
            # It is loading or has failed, and another reader may be using it.
            return None
        load = self._begin_load(name, digest, kind, cleared_at)
        try:
            is_done = self._read_page(load, _FIRST_KEYS)
            if not is_done and not first_page_only:
                is_done = self._read_page(load, _PAGE_KEYS)
        except BaseException:
            self._abandon(load)
            raise
        if not is_done:
            self._abandon(load)
            return None
        self._finish_load(load)
        return load.collection

    def _advance_cleared_at(self, collection: kernel.CollectionIndex, cleared_at: int) -> bool:
        """Hide a collection's elements up to a clear timestamp. False if it must be reloaded instead.

        Hidden elements are dropped from memory, so a lower timestamp needs a reload. So does a higher one
        that hides only some versions of an element, and a collection that has failed to read an element from
        disk (``is_outdated``).
        """
        if cleared_at < collection.cleared_at:
            return False
        if cleared_at > collection.cleared_at and not collection.advance_cleared_at(cleared_at):
            return False
        return not collection.is_outdated

    def read(self, key: HashedKey, kind: int, cleared_at: int) -> _LoadSteps:
        """Load a collection page by page, and yield the elements so far with the result of each step.

        After a ``ColdRead``, the caller must fetch its data. A caller that stops early must close the
        generator. The collection is not ``is_whole`` in the end if some record is unreadable, or if it was
        evicted meanwhile. Raises ``LimitReached`` if the node has no memory for its index.
        """
        load = self._begin_load(key.name, key.digest, kind, cleared_at)
        try:
            yield from self._read_pages(load)
        except BaseException:
            # This includes the caller closing the generator.
            self._abandon(load)
            raise
        self._finish_load(load)
        yield load.collection, LoadStep.DONE

    def _read_pages(self, load: CollectionLoad) -> _LoadSteps:
        """Read all pages of a load, and yield between them."""
        count = _FIRST_KEYS
        while True:
            step: LoadStep | ColdRead
            try:
                step = LoadStep.DONE if self._read_page(load, count) else LoadStep.MORE
            except ColdRead as cold:
                step = cold
            if step is LoadStep.DONE:
                return
            # The small first page is not worth a pause.
            if step is not LoadStep.MORE or count != _FIRST_KEYS:
                if self._is_registered(load):
                    self._loading[load.digest[:8]] = load.collection
                yield load.collection, step
            count = _PAGE_KEYS

    def _begin_load(self, name: bytes, digest: bytes, kind: int, cleared_at: int) -> CollectionLoad:
        """Start loading a collection, and evict any earlier copy of it."""
        collection = kernel.CollectionIndex(name, kind, cleared_at, amounts.add_up, self._hasher)
        spare_bytes_max = min(_SPARE_BYTES_MAX, self._bytes_max // 4)
        read_bytes_max = max(_READ_BYTES_MIN, self._bytes_max)
        collection.use_disk(ElementReader(self._proxy, digest), _LONG_BYTES, spare_bytes_max, read_bytes_max)
        if self._index.get(digest) is not None:
            self._forget(digest[:8])
        # Register the collection before the first page, so that no write between pages is missed.
        self._index.add(digest, collection)
        # An engine ``in_doubt`` has lost a region of its log, which may have held any of the elements.
        return CollectionLoad(digest, collection, is_intact=not self._engine.in_doubt)

    def _is_registered(self, load: CollectionLoad) -> bool:
        """Return False if a load's collection has been evicted or replaced, and so has missed writes."""
        return self._index.get(load.digest) is load.collection

    def _abandon(self, load: CollectionLoad) -> None:
        """Evict an unfinished collection, but not another one that has replaced it."""
        if self._is_registered(load):
            self._forget(load.digest[:8])

    def _read_page(self, load: CollectionLoad, count: int) -> bool:
        """Read some more elements, without those that are only tombstones; True if they were the last."""
        collection = load.collection
        page = self._engine.scan_packed(load.after, load.last, count, _PAGE_BYTES, dead=False)
        collection.load(
            page.taken, page.digests, page.names, page.name_lengths, page.values, page.value_lengths
        )
        if page.unreadable:
            load.is_intact = False
            self.cold_reads.attempt(partial(self._report_unreadable, load.after, page.last), defers=False)
        load.after = page.last
        if self._memory.is_overfull and collection.bytes_used() > self._bytes_max:
            raise LimitReached(
                "the node has too little memory to index this collection: raise --memory-max, delete keys, "
                "or read single elements"
            )
        return page.last >= load.last

    def _finish_load(self, load: CollectionLoad) -> None:
        """Cache a collection whose last page has been read, unless it may lack elements."""
        if not self._is_registered(load):
            return
        self._loading.pop(load.digest[:8], None)
        if not load.is_intact:
            self._failed[load.digest[:8]] = load.collection
            if len(self._failed) > _FAILED_MAX:
                self._forget(next(iter(self._failed)))
            return
        load.collection.is_whole = True
        # Start at a random number, so that a peer's mark from before a restart matches no new entry.
        self._incarnation = (self._incarnation or random_uint64(self._entropy) >> 1) + 1
        self._touch(load.digest, CacheEntry(load.collection, self._incarnation))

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
        """Add an entry or mark it as used, and evict others if the cache is over its limit."""
        self._recount(cached)
        if cached.large_index_bytes:
            self._large[digest[:8]] = cached.collection
            if cached.large_index_bytes > _HUGE_BYTES and cached.counted_bytes:
                self._free_spare(cached)
        if cached.collection.holder is None:
            self._entries[digest[:8]] = cached.collection.holder = cached
        else:
            cached.is_used = True
        if self.bytes_used > self._bytes_max:
            self._shrink_to_limit(cached)

    def _shrink_to_limit(self, in_use: CacheEntry) -> None:
        """Evict by second chance, but keep the entry that the caller is about to use.

        The loop ends, because each visit of an entry clears its ``is_used``, frees its spare bytes, or evicts
        it. A large entry without spare bytes counts 0, so at worst only ``in_use`` is left to count.
        """
        while self.bytes_used > self._bytes_max:
            half = next(iter(self._entries))
            oldest = self._entries[half]
            must_stay = oldest is in_use or oldest.large_index_bytes > 0
            if oldest.is_used:
                oldest.is_used = False
            elif must_stay or oldest.collection.spare_bytes >= _SPARE_BYTES_MIN:
                self._free_spare(oldest)
            else:
                self._forget(half)
                continue
            self._entries.move_to_end(half)
            # Only the caller's collection is left, and it stays although it exceeds the limit.
            if self.bytes_used == in_use.counted_bytes and not in_use.collection.spare_bytes:
                return

    def _recount(self, cached: CacheEntry) -> None:
        """Update the memory accounting of an entry, and decide whether it is large."""
        all_bytes = cached.collection.bytes_used()
        index_bytes = all_bytes - cached.collection.spare_bytes
        cached.large_index_bytes = index_bytes if index_bytes >= _LARGE_BYTES else 0
        counted_bytes = all_bytes - cached.large_index_bytes
        self.bytes_used += counted_bytes - cached.counted_bytes
        cached.counted_bytes = counted_bytes

    def _free_spare(self, cached: CacheEntry) -> None:
        """Drop a collection's long names and values from memory. They are reread from disk on use."""
        cached.collection.free_spare()
        self._recount(cached)

    def _read_element(self, half: bytes, low: bytes) -> tuple[bytes, bytes] | None:
        """Read an element's name and version set from the engine; None if it is missing or unreadable."""
        self.disk_reads += 1
        if not self.disk_reads % 256:
            self.keep_alive()
        # This read blocks, because the kernel cannot interrupt a comparison of names.
        for entry in self.cold_reads.attempt(partial(self._engine.entries, half + low), defers=False):
            if entry.value is not None:
                return entry.name, entry.value
            self._on_unreadable(entry.digest)
        return None

    def _forget(self, half: bytes) -> None:
        """Evict a collection, in any state."""
        cached = self._entries.pop(half, None)
        if cached is not None:
            self.bytes_used -= cached.counted_bytes
            cached.collection.holder = None
        for collections in (self._loading, self._failed, self._large):
            collections.pop(half, None)
        self._index.discard(half + bytes(8))
