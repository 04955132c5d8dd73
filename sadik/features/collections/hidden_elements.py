"""Removes the hidden elements of ended collections, and keeps a key's tombstone until they are gone.

Deleting, overwriting or expiring a collection *ends* it: this only raises the key's clear timestamp
(``cleared_at``), which hides the elements up to it. ``collector.py`` queues such keys in ``HiddenElements``,
which removes their elements page by page.

An element may be newer than the clear timestamp, if its writer had not seen the delete. This replica then
*revives* the key: it writes and replicates a new *head*, the value that makes the key a collection
(``revival.py``). That does not undo the delete, because the head keeps the clear timestamp.

A delete is final, but an expiry is not, because this replica may have missed an EXPIRE that extended the TTL.
So an expiry counts only if it had passed when other replicas *confirmed* the key's record, by a quorum read:
A collector replaces an expired value by a tombstone only after that. ``_time_to_judge`` and ``_may_revive``
implement this table, in which an expiry is confirmed if it is at or before the key's ``confirmed_ms``:

    the key's record                  is read as of   elements are removed up to   a newer one revives it
    live, or overwritten              now             its clear timestamp          no
    deleted                           now             its clear timestamp          yes
    expired value, unconfirmed        confirmed_ms    an earlier clear timestamp   no
    expired value, confirmed          confirmed_ms    ``_removal_bound``           yes
    expiry's tombstone, unconfirmed   now             its clear timestamp          no
    expiry's tombstone, confirmed     now             ``_removal_bound``           yes

``is_key_expired`` holds in the last four rows, and ``is_expiry_unconfirmed`` in the two with an expired
value. A strongly consistent bucket is read as of now, and never revived, because its leader decides.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final

from sadik.features.collections.pruning import is_expiry_unconfirmed, is_key_expired
from sadik.features.collections.revival import Reviver, hidden_in, newer_kind
from sadik.ids import timestamp_at
from sadik.kernels import typed, versions
from sadik.members.copies import Copies
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data.items import KEY_DIGEST_BYTES, digest_of_name, has_value, key_name_of
from sadik.node.data.store import Store
from sadik.node.garbage_collection.sweeping import OnUnreadable, ToLeaders, TombstoneSweeper
from sadik.node.ranges import range_of
from sadik.storage.cold_reads import ColdRead
from sadik.storage.engine import Entry

_PAGE_KEYS: Final = 512
_PAGE_BYTES: Final = 4 * 1024 * 1024
_PAGE_COLLECTIONS: Final = 64
_STEP_ELEMENTS: Final = 1536
_REMEMBERED_MAX: Final = 4096
_LONG_LIVED_MS: Final = 3_600_000
"""A collection whose head is this old counts as long-lived."""
_UNCONFIRMED: Final = 0
"""The ``confirmed_ms`` of a key whose replicas were not asked. As of time 0, no value has expired."""
_COUNTED_BUCKETS: Final = 16_000
"""With more buckets, the engine's counts are incomplete. It counts 65,534 spaces, up to four a bucket."""


def _bucket_may_have_elements(store: Store, bucket: Bucket) -> bool:
    """False if all stored elements of a bucket are tombstones."""
    return store.engine.count(bucket.space | ELEMENTS) > 0 or len(store.buckets.by_name) > _COUNTED_BUCKETS


def _time_to_judge(stored: bytes, bucket: Bucket, now_ms: int, confirmed_ms: int) -> int:
    """Return the time as of which to read a key's version set, so that no unconfirmed expiry counts."""
    # The leader of a strongly consistent bucket needs no confirmation.
    if not bucket.is_strong and is_expiry_unconfirmed(stored, bucket.flushed_at, now_ms):
        return min(now_ms, confirmed_ms)
    return now_ms


def _may_revive(stored: bytes, bucket: Bucket, at_ms: int, confirmed_ms: int) -> bool:
    """Return True if a key has no value at ``at_ms``, because of a delete or of a confirmed expiry.

    Suppose that the key expires here at second 10, but an EXPIRE that this node has missed extends it, and
    SADD follows at second 20. Reviving the key would write a head that clears it up to second 10, and all
    replicas would lose the older elements.
    """
    if has_value(typed.look(stored, bucket.flushed_at, at_ms)):
        return False
    if not is_key_expired(stored, bucket.flushed_at, at_ms):
        return True
    return confirmed_ms != _UNCONFIRMED and is_key_expired(stored, bucket.flushed_at, confirmed_ms)


@dataclass(slots=True)
class _ClearedKey:
    """A queued key that may be hiding elements.

    Attributes:
        since_ms: A Unix time at or before the delete or expiry that hid them. A purge proof for an earlier
            time need not wait for this key.
        after: The digest of the last element that was read; empty before the first page.
        cleared_at: The key's clear timestamp when the first page was read.
        again_ms: If the key was queued again after the first page, the ``since_ms`` of a second pass.
        confirmed_ms: When the other replicas confirmed the key's record, or ``_UNCONFIRMED``.
    """

    name: bytes
    since_ms: int
    after: bytes = b""
    cleared_at: int = 0
    again_ms: int | None = None
    confirmed_ms: int = _UNCONFIRMED


class HiddenElements:
    """Removes the elements of collections that were deleted or overwritten, or have expired.

    Args:
        to_leaders: Takes the garbage of strongly consistent buckets, which only their leaders remove.
        skew_ms: The bound on the difference between two clocks.

    Attributes:
        removed: The number of elements removed since the node started.
    """

    def __init__(
        self, store: Store, to_leaders: ToLeaders, on_unreadable: OnUnreadable, reviver: Reviver, skew_ms: int
    ) -> None:
        self._on_unreadable = on_unreadable
        self.removed = 0
        self._reviver = reviver
        self._skew = timestamp_at(skew_ms)
        self._store = store
        self._to_leaders = to_leaders
        self._keys: OrderedDict[bytes, _ClearedKey] = OrderedDict()
        # For large live collections, the clear timestamp up to which elements were removed. Without it each
        # EXPIRE would cost a read of all elements.
        self._removed_up_to: dict[bytes, int] = {}

    def __len__(self) -> int:
        return len(self._keys)

    def add(self, key: Entry, bucket: Bucket, since_ms: int, confirmed_ms: int = _UNCONFIRMED) -> None:
        """Queue a key for the removal of its hidden elements. ``_ClearedKey`` explains the times."""
        if not _bucket_may_have_elements(self._store, bucket):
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

    def has_finished_keys_ended_by(self, time_ms: int) -> bool:
        """Return True if no key in the queue can have ended at or before ``time_ms``.

        Until then no replica may purge the tombstones of that time. It could recreate such a key without a
        clear timestamp, and the elements that are left here would reappear.
        """
        times = (time for key in self._keys.values() for time in (key.since_ms, key.again_ms))
        return all(time is None or time > time_ms for time in times)

    def step(self, now_ms: int) -> bool:
        """Remove hidden elements from one page of each of the next keys; False if no key is queued.

        It revives a key whose page has a newer element. A ``StorageError`` leaves the keys queued.
        """
        engine = self._store.engine
        # The records of flushed buckets are discarded as a whole, so the scan skips their spaces.
        skipped_spaces = self._store.buckets.retiring
        # By the N of their buckets, the digests and fingerprints of the elements to remove.
        hidden: dict[Copies, tuple[list[bytes], bytearray]] = defaultdict(lambda: ([], bytearray()))
        # Each processed key with the digest up to which it was scanned, which is empty if it is finished.
        reached: list[tuple[bytes, bytes]] = []
        elements_left, bytes_left = _STEP_ELEMENTS, _PAGE_BYTES
        # Reread the keys' records for each page, because a later expiry may have arrived.
        waiting = list(islice(self._keys.items(), _PAGE_COLLECTIONS))
        key_sets = self._store.sets([digest for digest, _ in waiting], _PAGE_BYTES)
        for (digest, queued), key_set in zip(waiting, key_sets, strict=False):
            if elements_left <= 0 or bytes_left <= 0:
                break
            bucket = self._store.buckets.of_record(queued.name)
            # An unreadable key (None) gives no clear timestamp, so it leaves the queue and nothing is
            # removed. The collector holds back purge proofs, and queues it again after its repair.
            if key_set is None:
                self._on_unreadable(digest)
            stored = key_set or b""
            at_ms = _time_to_judge(stored, bucket, now_ms, queued.confirmed_ms)
            cleared_at = self._cleared_at_of(digest, stored, bucket, at_ms)
            if not cleared_at:
                # A pass that ends early must not be remembered as complete (``_advance``).
                queued.after = b""
                reached.append((digest, b""))
                continue
            if not queued.after:
                queued.cleared_at = cleared_at
            first, last = range_of(digest)
            scan = partial(
                engine.scan_packed, queued.after or first, last, _PAGE_KEYS, _PAGE_BYTES, skipped_spaces
            )
            try:
                page = self._store.cold_reads.in_step(scan)
            except ColdRead:
                # Finish the keys so far. The next step begins with this one, and has its pages fetched.
                if not reached:
                    raise
                break
            elements_left -= page.taken
            bytes_left -= len(page.values)
            reached.append((digest, b"" if page.last == last else page.last))
            remove_up_to = cleared_at
            if not bucket.is_strong and _may_revive(stored, bucket, at_ms, queued.confirmed_ms):
                bound = self._removal_bound(stored, bucket, cleared_at, at_ms)
                if kind := newer_kind(page, queued.name, bound, at_ms):
                    # The collection lives on, so only the elements that its new head hides are removed.
                    self._reviver.revive(digest, queued.name, stored, cleared_at, kind)
                else:
                    remove_up_to = bound
            digests, fingerprints = hidden_in(page, queued.name, remove_up_to)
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

    def _removal_bound(self, stored: bytes, bucket: Bucket, cleared_at: int, at_ms: int) -> int:
        """Return the timestamp above which an element revives an ended key.

        A page without such an element is removed up to this bound. After an expiry it is *above* the clear
        timestamp, by the clock skew. A node with a fast clock may have written an element before the expiry,
        but with a timestamp after it.

        Each page is judged alone, so a later page may revive the key after earlier ones have lost their
        elements between the two timestamps. The clocks cannot tell whether those preceded the expiry, so
        both removing and keeping them is allowed.
        """
        return cleared_at + self._skew if is_key_expired(stored, bucket.flushed_at, at_ms) else cleared_at

    def _cleared_at_of(self, digest: bytes, stored: bytes, bucket: Bucket, at_ms: int) -> int:
        """Return the timestamp up to which a key's version set hides elements; 0 if none is left."""
        kind, _, cleared_at, _, _, _, _ = typed.glance(stored, bucket.flushed_at, at_ms, element=False)
        # The full scan removes the elements that only a flush hides.
        if cleared_at <= bucket.flushed_at:
            return 0
        # A live collection needs no second pass for a clear timestamp that an earlier one has applied.
        if kind and self._removed_up_to.get(digest) == cleared_at:
            return 0
        return cleared_at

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
            _remember(self._removed_up_to, digest, queued.cleared_at)
        if queued.again_ms is not None:
            self._keys[digest] = _ClearedKey(queued.name, queued.again_ms, confirmed_ms=queued.confirmed_ms)


class CollectionSweeper(TombstoneSweeper):
    """Extends the core's tombstone sweep to elements, and queues deleted keys that still have some.

    It also remembers when a long-lived collection was last used, which its purged tombstones no longer show.
    ``collector.py`` keeps the head of an empty collection while it is in use.

    The base class (``node/garbage_collection/sweeping.py``) calls ``_begin`` when a sweep may be due, and
    ``_purgeable`` with the dead records of each page. It offers these methods to this class:

        _is_requested                a purge proof is waiting for this sweep
        _examine_keys_with_elements  in these buckets, also pass young dead keys that have elements
        _unswept_since_ms            the earliest time at which a key that no sweep has checked can have died
    """

    def __init__(
        self, store: Store, hidden: HiddenElements, to_leaders: ToLeaders, on_unreadable: OnUnreadable
    ) -> None:
        super().__init__(store, to_leaders, on_unreadable)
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
            for key in self._store.engine.entries(digest_of_name(bucket, key_name_of(name))):
                if versions.timestamp_max(key.value or b"") < proven - timestamp_at(_LONG_LIVED_MS):
                    _remember(self._used, half, proven)

    def _begin(self) -> bool:
        """Begin a sweep, and note the buckets whose tombstones may still hide elements."""
        has_begun = super()._begin()
        if has_begun:
            # In these buckets ``_purgeable`` also gets the dead keys whose tombstones are too young to be
            # purged, if they still have elements. Only a purge proof needs that.
            buckets = self._store.buckets.by_name.values() if self._is_requested() else ()
            self._examine_keys_with_elements(
                {bucket.name for bucket in buckets if _bucket_may_have_elements(self._store, bucket)}
            )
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
        if _bucket_may_have_elements(store, bucket):
            for entry in entries:
                after, last = range_of(entry.digest)
                if store.engine.scan(after, last, count=1, bytes_max=1, space=bucket.space | ELEMENTS):
                    # Earlier sweeps have queued the keys that ended before this time. A later time would let
                    # a proof pass while this key still has its elements.
                    self._hidden.add(entry, bucket, since_ms=self._unswept_since_ms())
                    hiding.add(entry.digest)
        return [entry for entry in super()._purgeable(entries, bucket) if entry.digest not in hiding]


def _remember(table: dict[bytes, int], digest: bytes, timestamp: int) -> None:
    """Store a timestamp in a bounded table, which evicts its oldest entry."""
    table.pop(digest, None)
    table[digest] = timestamp
    if len(table) > _REMEMBERED_MAX:
        del table[next(iter(table))]
