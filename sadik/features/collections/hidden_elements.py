"""Removes the hidden elements of ended collections, and keeps a key's tombstone until they are gone.

Deleting, overwriting or expiring a collection *ends* it: this only raises the key's clear timestamp
(``cleared_at``), which hides the elements up to it. ``collector.py`` queues such keys in ``HiddenElements``,
which removes their elements page by page.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final

from sadik.features.collections.pruning import is_expired, is_unconfirmed
from sadik.features.collections.revival import Reviver, newer_kind
from sadik.ids import timestamp_at
from sadik.kernels import typed, versions
from sadik.members.copies import Copies
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data.items import KEY_DIGEST_BYTES, digest_in, has_value, key_name_of
from sadik.node.data.store import Store
from sadik.node.garbage_collection.sweeping import ToLeaders, TombstoneSweeper
from sadik.node.ranges import range_of
from sadik.storage.cold_reads import ColdRead
from sadik.storage.engine import Entry, PackedScan

_PAGE_KEYS: Final = 512
_PAGE_BYTES: Final = 4 * 1024 * 1024
_PAGE_COLLECTIONS: Final = 64
_STEP_ELEMENTS: Final = 1536
_REMEMBERED_MAX: Final = 4096
_LONG_LIVED_MS: Final = 3_600_000
"""A collection whose head is this old counts as long-lived."""
_COUNTED_BUCKETS: Final = 16_000
"""With more buckets, the engine's counts are incomplete. It counts 65,534 spaces, up to four a bucket."""


def _may_hold_elements(store: Store, bucket: Bucket) -> bool:
    """False if all stored elements of a bucket are tombstones."""
    return store.engine.count(bucket.space | ELEMENTS) > 0 or len(store.buckets.by_name) > _COUNTED_BUCKETS


@dataclass(slots=True)
class _ClearedKey:
    """A queued key that may be hiding elements.

    Attributes:
        since_ms: A Unix time at or before the delete or expiry that hid them. A purge proof for an earlier
            time need not wait for this key (``has_cleared``).
        after: The digest of the last element that was read; empty before the first page.
        cleared_at: The key's clear timestamp when the first page was read.
        again_ms: If the key was queued again after the first page, the ``since_ms`` of a second pass.
        confirmed_ms: When the other replicas confirmed the key's record; 0 if they were not asked.
    """

    name: bytes
    since_ms: int
    after: bytes = b""
    cleared_at: int = 0
    again_ms: int | None = None
    confirmed_ms: int = 0


class HiddenElements:
    """Removes the elements of collections that were deleted or overwritten, or have expired.

    An expiry counts only if it had passed when the other replicas confirmed the key's record.

    Args:
        to_leaders: Takes the garbage of strongly consistent buckets, which only their leaders remove.
        skew_ms: The bound on the difference between two clocks.

    Attributes:
        removed: The number of elements removed since the node started.
    """

    def __init__(self, store: Store, to_leaders: ToLeaders, reviver: Reviver, skew_ms: int) -> None:
        self.removed = 0
        self._reviver = reviver
        self._skew = timestamp_at(skew_ms)
        self._store = store
        self._to_leaders = to_leaders
        self._keys: OrderedDict[bytes, _ClearedKey] = OrderedDict()
        # For large live collections, the clear timestamp up to which elements were removed. Without it each
        # EXPIRE would cost a read of all elements.
        self._cleared: dict[bytes, int] = {}

    def __len__(self) -> int:
        return len(self._keys)

    def add(self, key: Entry, bucket: Bucket, since_ms: int, confirmed_ms: int = 0) -> None:
        """Queue a key for the removal of its hidden elements. ``_ClearedKey`` explains the times."""
        if not _may_hold_elements(self._store, bucket):
            # There is nothing to remove, but the collection cache may still hold the empty collection.
            self._store.observer.forget_empty(key.digest)
            return
        # A pass that has begun may have skipped elements that are hidden now, so the key needs a second one.
        if (queued := self._keys.get(key.digest)) is None:
            queued = self._keys[key.digest] = _ClearedKey(key.name, since_ms)
        elif not queued.after:
            queued.since_ms = min(queued.since_ms, since_ms)
        elif queued.again_ms is None or since_ms < queued.again_ms:
            queued.again_ms = since_ms
        queued.confirmed_ms = max(queued.confirmed_ms, confirmed_ms)

    def has_cleared(self, since_ms: int) -> bool:
        """Return True if no queued key may have hidden elements at ``since_ms``.

        Until then the key's tombstone must not be purged on any replica. That replica could recreate the key
        without a clear timestamp, and the elements that are left here would reappear.
        """
        times = (time for key in self._keys.values() for time in (key.since_ms, key.again_ms))
        return all(time is None or time > since_ms for time in times)

    def step(self, now_ms: int) -> bool:
        """Process a page of elements; False if no key is queued. A ``StorageError`` leaves keys queued."""
        engine, flushed = self._store.engine, self._store.buckets.retiring
        # By the N of their buckets, the digests and fingerprints of the elements to remove.
        hidden: dict[Copies, tuple[list[bytes], bytearray]] = defaultdict(lambda: ([], bytearray()))
        # Each processed key with the digest up to which it was scanned, which is empty if it is finished.
        reached: list[tuple[bytes, bytes]] = []
        count, size = _STEP_ELEMENTS, _PAGE_BYTES
        # Reread the keys' records for each page, because a later expiry may have arrived.
        waiting = list(islice(self._keys.items(), _PAGE_COLLECTIONS))
        key_sets = self._store.sets([digest for digest, _ in waiting], _PAGE_BYTES)
        for (digest, queued), key_set in zip(waiting, key_sets, strict=False):
            if count <= 0 or size <= 0:
                break
            bucket = self._store.buckets.of_record(queued.name)
            stored, at_ms = key_set or b"", now_ms
            if not bucket.is_strong and is_unconfirmed(stored, bucket.flushed_at, now_ms):
                # Evaluate the key as of its confirmation, so that an unconfirmed expiry removes nothing.
                at_ms = min(now_ms, queued.confirmed_ms)
            if not (cleared_at := self._cleared_at_of(digest, stored, bucket, at_ms)):
                reached.append((digest, b""))
                continue
            if not queued.after:
                queued.cleared_at = cleared_at
            first, last = range_of(digest)
            scan = partial(engine.scan_packed, queued.after or first, last, _PAGE_KEYS, _PAGE_BYTES, flushed)
            try:
                page = self._store.cold_reads.in_step(scan)
            except ColdRead:
                # Finish the keys so far. The next step begins with this one, and has its pages fetched.
                if not reached:
                    raise
                break
            count, size = count - page.taken, size - len(page.values)
            reached.append((digest, b"" if page.last == last else page.last))
            if not bucket.is_strong:
                cleared_at = self._revive_if_newer(digest, queued, stored, cleared_at, page, at_ms)
            # ``page[1:6]`` is the columns ``digests``, ``name_lengths``, ``value_lengths``, ``names`` and
            # ``values``.
            digests, fingerprints = versions.hidden_elements(*page[1:6], queued.name, cleared_at)
            if digests and bucket.is_strong:
                self._to_leaders(
                    [entry for entry in engine.entries(b"".join(digests)) if entry.value], now_ms
                )
            elif digests:
                all_digests, all_fingerprints = hidden[bucket.properties.n]
                all_digests += digests
                all_fingerprints += fingerprints
        for n, (all_digests, all_fingerprints) in hidden.items():
            self._store.remove_elements(n, all_digests, all_fingerprints)
            self.removed += len(all_digests)
        # Advance only after the removal, so that the same pages are read again after an error.
        for digest, after in reached:
            self._advance(digest, after)
        return bool(reached)

    def _revive_if_newer(
        self,
        digest: bytes,
        queued: _ClearedKey,
        stored: bytes,
        cleared_at: int,
        page: PackedScan,
        now_ms: int,
    ) -> int:
        """Revive an ended key if the page has a newer element. Returns the timestamp to remove up to.

        ``stored`` is the version set of the key, and ``now_ms`` the time at which it is evaluated.
        """
        flushed_at = self._store.buckets.of_record(queued.name).flushed_at
        if has_value(typed.look(stored, flushed_at, now_ms)):
            return cleared_at
        has_expired = is_expired(stored, flushed_at, now_ms)
        if has_expired and not is_expired(stored, flushed_at, queued.confirmed_ms or -1):
            # The expiry had not passed when the other replicas confirmed the key, or they were never asked
            # (-1 is before any expiry). Suppose that the key expires here at second 10, but an EXPIRE that
            # this node has missed extends it, and SADD follows at second 20. Reviving the key would write a
            # head that clears it up to second 10, and all replicas would lose the older elements.
            return cleared_at
        # A node with a fast clock may have written an element before the expiry, with a timestamp after it.
        # So after an expiry, only an element beyond the clock skew revives the key, and the others go.
        last = cleared_at + self._skew if has_expired else cleared_at
        if kind := newer_kind(page, queued.name, last, now_ms):
            self._reviver.revive(digest, queued.name, stored, cleared_at, kind)
            return cleared_at
        return last

    def _cleared_at_of(self, digest: bytes, stored: bytes, bucket: Bucket, now_ms: int) -> int:
        """Return the timestamp up to which a key's version set hides elements; 0 if none is left."""
        kind, _, cleared_at = typed.glance(stored, bucket.flushed_at, now_ms, False)[:3]
        # What only a flush hides is left to the full scan. A live collection (``kind``) needs no second pass
        # for a clear timestamp that an earlier one has applied.
        return (
            0
            if cleared_at <= bucket.flushed_at or (kind and self._cleared.get(digest) == cleared_at)
            else cleared_at
        )

    def _advance(self, digest: bytes, after: bytes) -> None:
        """Record the scan position of a key. An unfinished key moves to the back of the queue."""
        queued = self._keys.pop(digest)
        if after:
            queued.after = after
            self._keys[digest] = queued
            return
        # The pass is over. The collection cache drops the collection, unless it still has elements.
        self._store.observer.forget_empty(digest)
        if queued.after:
            # The pass took several pages. Remember the first page's clear timestamp, because a later and
            # higher one was not applied to the earlier pages.
            _remember(self._cleared, digest, queued.cleared_at)
        if queued.again_ms is not None:
            self._keys[digest] = _ClearedKey(queued.name, queued.again_ms, confirmed_ms=queued.confirmed_ms)


class CollectionSweeper(TombstoneSweeper):
    """Extends the core's tombstone sweep to elements, and queues deleted keys that still have some.

    It also remembers when a long-lived collection was last used, which its purged tombstones no longer show.
    ``collector.py`` keeps the head of an empty collection while it is in use.

    It uses three fields of ``TombstoneSweeper``. A purge proof raises ``_requested_ms`` to have all keys
    checked that were dead at that Unix time. ``_swept_ms`` is the time for which a finished sweep has done
    so. In the buckets of ``_hiding``, ``_purgeable`` also gets the dead keys that still have elements, even
    if their tombstones are too young to be purged.
    """

    def __init__(self, store: Store, hidden: HiddenElements, to_leaders: ToLeaders) -> None:
        super().__init__(store, to_leaders)
        self._hidden = hidden
        self._used: dict[bytes, int] = {}

    def last_used(self, digest: bytes) -> int:
        """Return a timestamp above the purged element tombstones of a long-lived collection, or 0."""
        return self._used.get(digest[:KEY_DIGEST_BYTES], 0)

    def note_used(self, elements: Sequence[Entry], bucket: Bucket) -> None:
        """Note the recent use of long-lived collections whose element tombstones are being removed."""
        # The purged tombstones lie below ``proven``, so it bounds the time of their deletes. A young head
        # shows the recent use by itself, and needs no entry in the bounded table.
        proven = self._store.proven_outside_census
        for half, name in {entry.digest[:KEY_DIGEST_BYTES]: entry.name for entry in elements}.items():
            for key in self._store.engine.entries(digest_in(bucket, key_name_of(name))):
                if versions.timestamp_max(key.value or b"") < proven - timestamp_at(_LONG_LIVED_MS):
                    _remember(self._used, half, proven)

    def _begin(self) -> bool:
        """Begin a sweep, and note the buckets whose tombstones may still hide elements."""
        if has_begun := super()._begin():
            # Only a sweep that a purge proof has requested looks for elements behind young tombstones.
            buckets = self._store.buckets.by_name.values() if self._requested_ms > self._swept_ms else ()
            self._hiding = {bucket.name for bucket in buckets if _may_hold_elements(self._store, bucket)}
        return has_begun

    def _purgeable(self, entries: Sequence[Entry], bucket: Bucket) -> list[Entry]:
        """Return the tombstones of a page that may be purged. All entries are keys, or all are elements."""
        store = self._store
        if entries[0].space & ELEMENTS:
            old = super()._purgeable(entries, bucket)
            self.note_used(old, bucket)
            return old
        # A key's tombstone stays while it has elements, which may have arrived after the delete.
        hiding: set[bytes] = set()
        for entry in entries if _may_hold_elements(store, bucket) else ():
            if store.engine.scan(*range_of(entry.digest), 1, 1, bucket.space | ELEMENTS):
                # The previous sweep has dealt with the keys that were dead at ``_swept_ms``.
                self._hidden.add(entry, bucket, self._swept_ms + 1)
                hiding.add(entry.digest)
        return [entry for entry in super()._purgeable(entries, bucket) if entry.digest not in hiding]


def _remember(table: dict[bytes, int], digest: bytes, timestamp: int) -> None:
    """Store a timestamp in a bounded table, which evicts its oldest entry."""
    table.pop(digest, None)
    table[digest] = timestamp
    if len(table) > _REMEMBERED_MAX:
        del table[next(iter(table))]
