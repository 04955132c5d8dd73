"""Removes tombstones and hidden elements as fast as clients make them.

``TombstoneSweeper`` reads only the records that the engine has flagged dead, so it needs no memory for a
tombstone. ``HiddenElements`` reads only the collections that have ended. ``collector.Collector`` runs both in
steps.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from sadik.ids import stamp_at
from sadik.kernels import typed, versions
from sadik.members.copies import Copies
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data.items import KEY_DIGEST_BYTES, digest_in, has_value, key_bytes
from sadik.node.data.pruning import is_expired, is_unconfirmed, proof_needed
from sadik.node.data.store import Store
from sadik.node.garbage_collection.revival import Reviver, newer_kind
from sadik.node.garbage_collection.sifting import sift
from sadik.node.ranges import LAST_DIGEST, range_of
from sadik.storage.engine import Entry, PackedScan, by_space

_PAGE_KEYS: Final = 512
_PAGE_BYTES: Final = 4 * 1024 * 1024
_PAGE_COLLECTIONS: Final = 64
_STEP_ELEMENTS: Final = 1536
_REMEMBERED_MAX: Final = 4096
_EXACT_INTERVAL_NS: Final = 60_000_000_000
"""Exact buckets need no proof, so a timer starts their sweeps."""
_TOMBSTONE_NS: Final = 50_000
"""The time that a sweep may take for each tombstone. More is wasted, as by an engine that reads every key."""
_REST_FACTOR: Final = 20
"""The rest after a sweep is this many times as long as the wasted time."""
_REST_MAX_NS: Final = 600_000_000_000
_LONG_SWEEP: Final = 250_000
"""A sweep through this many tombstones takes about a second."""
_LONG_REST_NS: Final = 120_000_000_000
_LASTING_MS: Final = 3_600_000
"""A collection whose head is this old counts as long-lived."""
_COUNTED_BUCKETS: Final = 16_000
"""With more buckets, the engine's counts are incomplete. It counts 65,534 spaces, up to four a bucket."""

ToOwners = Callable[[Sequence[Entry], int], None]
"""Passes records of exact buckets to their owners, with the present time."""


def _may_hold_elements(store: Store, bucket: Bucket) -> bool:
    """False if all stored elements of a bucket are tombstones."""
    return store.engine.count(bucket.space | ELEMENTS) > 0 or len(store.buckets.by_name) > _COUNTED_BUCKETS


def _is_proven(stored: bytes, proven: int) -> bool:
    """Whether the proof covers all of a key's version set."""
    if versions.stamp_max(stored) >= proven:
        return False
    return max(map(proof_needed, versions.decode(stored)[1]), default=0) < proven


@dataclass(slots=True)
class _EndedKey:
    """A key that may hide elements.

    Attributes:
        since_ms: It did not hide them before this time.
        after: The last element that was read; empty before the first page.
        bottom: The key's bottom at the first page.
        again_ms: The ``since_ms`` of a request that came after the first page.
        confirmed_ms: The other replicas have confirmed the key's record at this time; 0 if nobody was asked.
    """

    name: bytes
    since_ms: int
    after: bytes = b""
    bottom: int = 0
    again_ms: int | None = None
    confirmed_ms: int = 0


class HiddenElements:
    """Removes the elements of collections that were deleted or overwritten, or have expired.

    An expiry counts only if it had passed when the other replicas confirmed the key's record.

    Args:
        skew_ms: The bound on the difference between two clocks.

    Attributes:
        removed: Elements since the start.
    """

    def __init__(self, store: Store, to_owners: ToOwners, reviver: Reviver, skew_ms: int) -> None:
        self.removed = 0
        self._reviver = reviver
        self._skew = stamp_at(skew_ms)
        self._store = store
        self._to_owners = to_owners
        self._keys: OrderedDict[bytes, _EndedKey] = OrderedDict()
        # The bottoms of large live collections. Without them each EXPIRE would cost a read of all elements.
        self._cleared: dict[bytes, int] = {}

    def __len__(self) -> int:
        return len(self._keys)

    def add(self, key: Entry, bucket: Bucket, since_ms: int, confirmed_ms: int = 0) -> None:
        """Queue a key for the removal of its hidden elements. ``_EndedKey`` explains the times."""
        if not _may_hold_elements(self._store, bucket):
            self._store.observer.forget_empty(key.digest)
            return
        if (ended := self._keys.get(key.digest)) is None:
            ended = self._keys[key.digest] = _EndedKey(key.name, since_ms)
        elif not ended.after:
            ended.since_ms = min(ended.since_ms, since_ms)
        elif ended.again_ms is None or since_ms < ended.again_ms:
            ended.again_ms = since_ms
        ended.confirmed_ms = max(ended.confirmed_ms, confirmed_ms)

    def has_cleared(self, since_ms: int) -> bool:
        """Whether the elements are removed of all keys that may have hidden some at the time ``since_ms``."""
        times = (time for one in self._keys.values() for time in (one.since_ms, one.again_ms))
        return all(time is None or time > since_ms for time in times)

    def step(self, now_ms: int) -> bool:
        """Read a page of elements; False if no key waits. After a ``StorageError`` the keys still wait."""
        engine, flushed = self._store.engine, self._store.buckets.leaving
        hidden: dict[Copies, tuple[list[bytes], bytearray]] = defaultdict(lambda: ([], bytearray()))
        reached: list[tuple[bytes, bytes]] = []
        count, size = _STEP_ELEMENTS, _PAGE_BYTES
        # The keys are read for each page, because a later expiry may have arrived.
        waiting = list(islice(self._keys.items(), _PAGE_COLLECTIONS))
        heads = self._store.sets([digest for digest, _ in waiting], _PAGE_BYTES)
        for (digest, ended), head in zip(waiting, heads, strict=False):
            if count <= 0 or size <= 0:
                break
            bucket = self._store.buckets.of(ended.name)
            stored, at_ms = head or b"", now_ms
            if not bucket.is_exact and is_unconfirmed(stored, bucket.floor, now_ms):
                at_ms = min(now_ms, ended.confirmed_ms)
            if not (bottom := self._bottom_of(digest, stored, bucket, at_ms)):
                reached.append((digest, b""))
                continue
            if not ended.after:
                ended.bottom = bottom
            first, last = range_of(digest)
            page = engine.scan_packed(ended.after or first, last, _PAGE_KEYS, _PAGE_BYTES, flushed)
            count, size = count - page.taken, size - len(page.values)
            reached.append((digest, b"" if page.last == last else page.last))
            if not bucket.is_exact:
                bottom = self._settle_newer(digest, ended, stored, bottom, page, at_ms)
            found, fingerprints = versions.hidden_elements(*page[1:6], ended.name, bottom)
            if found and bucket.is_exact:
                self._to_owners([entry for entry in engine.entries(b"".join(found)) if entry.value], now_ms)
            elif found:
                all_found, all_fingerprints = hidden[bucket.properties.n]
                all_found += found
                all_fingerprints += fingerprints
        for n, (all_found, all_fingerprints) in hidden.items():
            self._store.remove_elements(n, all_found, all_fingerprints)
            self.removed += len(all_found)
        for digest, after in reached:
            self._advance(digest, after)
        return bool(reached)

    def _settle_newer(
        self, digest: bytes, ended: _EndedKey, stored: bytes, bottom: int, page: PackedScan, now_ms: int
    ) -> int:
        """Revive an ended key if a page has a newer element. Returns the stamp up to which elements go."""
        floor = self._store.buckets.of(ended.name).floor
        if has_value(typed.look(stored, floor, now_ms)):
            return bottom
        has_expired = is_expired(stored, floor, now_ms)
        if has_expired and not is_expired(stored, floor, ended.confirmed_ms or -1):
            # The head would end the older elements on a replica that knows a later expiry.
            return bottom
        # A fast clock may have stamped an element after the expiry, on a node that had not heard of it.
        last = bottom + self._skew if has_expired else bottom
        if kind := newer_kind(page, ended.name, last, now_ms):
            self._reviver.revive(digest, ended.name, stored, bottom, kind)
            return bottom
        return last

    def _bottom_of(self, digest: bytes, head: bytes, bucket: Bucket, now_ms: int) -> int:
        """The stamp up to which a key hides elements; 0 if none of them is left to remove."""
        kind, _, bottom = typed.glance(head, bucket.floor, now_ms, False)[:3]
        return 0 if bottom <= bucket.floor or (kind and self._cleared.get(digest) == bottom) else bottom

    def _advance(self, digest: bytes, after: bytes) -> None:
        """Note how far a key is read. A large collection then waits behind the others."""
        ended = self._keys.pop(digest)
        if after:
            ended.after = after
            self._keys[digest] = ended
            return
        self._store.observer.forget_empty(digest)
        if ended.after:
            _remember(self._cleared, digest, ended.bottom)
        if ended.again_ms is not None:
            self._keys[digest] = _EndedKey(ended.name, ended.again_ms, confirmed_ms=ended.confirmed_ms)


class TombstoneSweeper:
    """Sweeps through the dead records whenever ``Store.proven`` has risen, and removes those below it.

    Attributes:
        removed: Tombstones since the start.
    """

    def __init__(self, store: Store, hidden: HiddenElements, to_owners: ToOwners) -> None:
        self.removed = 0
        self._store = store
        self._clock = store.clock
        self._hidden = hidden
        self._to_owners = to_owners
        # None between two sweeps.
        self._after: bytes | None = None
        # The least proven stamp during the latest sweep.
        self._proven = 0
        # The latest time that ``has_swept`` has got: now, before this sweep, and before the last one.
        self._asked_ms = self._began_ms = self._swept_ms = -1
        # The buckets in which the sweep looks at all dead records, and at all dead keys.
        self._exact: set[bytes] = set()
        self._hiding: set[bytes] = set()
        self._wasted_ns = self._read = 0
        self._ended_ns = self._clock.monotonic_ns()
        self._used: dict[bytes, int] = {}

    def has_swept(self, since_ms: int) -> bool:
        """Whether a sweep has checked all keys that were dead at a time. If not, this requests one."""
        now_ms = self._clock.wall_ms()
        if now_ms < self._asked_ms:
            # The clock was set back.
            self._asked_ms = self._began_ms = self._swept_ms = -1
        if self._swept_ms >= since_ms:
            return True
        self._asked_ms = max(self._asked_ms, min(since_ms, now_ms))
        return False

    def last_used(self, digest: bytes) -> int:
        """A stamp above the tombstones that a long-lived collection has lost; 0 if none is known."""
        return self._used.get(digest[:KEY_DIGEST_BYTES], 0)

    def note_used(self, elements: Sequence[Entry], bucket: Bucket) -> None:
        """Note the recent use of long-lived collections whose element tombstones are being removed."""
        proven = self._store.proven
        for half, name in {one.digest[:KEY_DIGEST_BYTES]: one.name for one in elements}.items():
            for key in self._store.engine.entries(digest_in(bucket, name[: key_bytes(name)])):
                if versions.stamp_max(key.value or b"") < proven - stamp_at(_LASTING_MS):
                    _remember(self._used, half, proven)

    def step(self, now_ms: int) -> bool:
        """Read a page of dead records; False if no sweep is due. After a ``StorageError`` it is read anew."""
        if self._after is None and not self._begin():
            return False
        engine, began_ns = self._store.engine, self._clock.monotonic_ns()
        self._proven = min(self._proven, self._store.proven)
        page = engine.scan_packed(self._after or b"", LAST_DIGEST, _PAGE_KEYS, _PAGE_BYTES, dead=True)
        gone: list[Entry] = []
        wanted = sift(page, engine, self._store.buckets, self._store.proven, self._exact, self._hiding)
        readable = [entry for entry in engine.entries(wanted) if entry.value]
        for space, entries in by_space(readable).items():
            bucket = self._store.buckets.of(entries[0].name)
            if bucket.has(space):
                gone += self._forgettable(entries, bucket, now_ms)
        self._store.remove(gone)
        self.removed += len(gone)
        self._read += page.taken
        self._after, self._ended_ns = page.last, self._clock.monotonic_ns()
        self._wasted_ns += self._ended_ns - began_ns - page.taken * _TOMBSTONE_NS
        if page.last == LAST_DIGEST:
            self._after, self._swept_ms = None, self._began_ms
        return True

    def _begin(self) -> bool:
        store, rested_ns = self._store, self._clock.monotonic_ns() - self._ended_ns
        if rested_ns < min(_REST_FACTOR * self._wasted_ns, _REST_MAX_NS):
            return False
        is_asked = self._asked_ms > self._swept_ms
        # The next proof asks for a sweep anyway. If sweeps are long, that one serves this proof, too.
        if not is_asked and self._read >= _LONG_SWEEP and rested_ns < _LONG_REST_NS:
            return False
        is_due = is_asked or store.proven not in (0, self._proven)
        if not is_due and rested_ns < _EXACT_INTERVAL_NS:
            return False
        buckets = store.buckets.by_name.values()
        self._exact = {one.name for one in buckets if one.is_exact}
        self._hiding = {one.name for one in buckets if is_asked and _may_hold_elements(store, one)}
        if not (is_due or self._exact):
            self._ended_ns, self._wasted_ns = self._ended_ns + rested_ns, 0
            return False
        self._after, self._proven, self._wasted_ns = b"", store.proven, 0
        self._began_ms, self._read = self._asked_ms, 0
        return True

    def _forgettable(self, entries: Sequence[Entry], bucket: Bucket, now_ms: int) -> list[Entry]:
        """Filter the dead records of one space for those that may be removed now."""
        store, proven = self._store, self._store.proven
        if bucket.is_exact:
            self._to_owners(entries, now_ms)
            return []
        if entries[0].space & ELEMENTS:
            old = [entry for entry in entries if versions.stamp_max(entry.value or b"") < proven]
            self.note_used(old, bucket)
            return old
        old = [entry for entry in entries if _is_proven(entry.value or b"", proven)]
        if not _may_hold_elements(store, bucket):
            return old
        # A key stays while it has elements, which may have arrived after its delete.
        hiding: set[bytes] = set()
        for entry in entries:
            if store.engine.scan(*range_of(entry.digest), 1, 1, bucket.space | ELEMENTS):
                self._hidden.add(entry, bucket, self._swept_ms + 1)
                hiding.add(entry.digest)
        return [entry for entry in old if entry.digest not in hiding]


def _remember(stamps: dict[bytes, int], place: bytes, stamp: int) -> None:
    """Store a stamp in a table of limited size, which forgets its oldest."""
    stamps.pop(place, None)
    stamps[place] = stamp
    if len(stamps) > _REMEMBERED_MAX:
        del stamps[next(iter(stamps))]
