"""The change feed: it reports the local replica's writes, and its removals that clients can notice.

Clients, repair, expiry and eviction all write through the store, so a listener misses none of them. The store
calls ``prepare`` before a write and ``notify`` after it. Without listeners, it only checks one flag per
batch. A record *ends* when it expires, is evicted or is removed.

``prepare`` leaves its results in the feed, so each ``notify`` needs its own ``prepare``, and a listener must
not write to the store.

| listener | listens to |
|---|---|
| waiting clients and WATCH (``wakeups.py``, ``watch_marks.py`` in ``features/collections``) | single keys |
| client caches (``features/events/invalidations.py``) | buckets |
| the events ``expired`` and ``evicted`` (``features/events/notifications.py``) | records that end |
| conversions (``features/conversions/sender.py``) | the names of a bucket's changed records |

This module is compiled (``change_feed.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from sadik.errors import CorruptRecord
from sadik.kernels import batch as columns
from sadik.kernels import versions
from sadik.node.data.items import Item, bucket_of, half_of, is_element
from sadik.storage.engine import Engine, Entry

KeyListener = Callable[[bytes, bytes, bytes], None]
"""Takes the digest, name and new version set of a key or element. The set is empty if it was removed."""
BucketListener = Callable[[bytes, list[Item]], None]
"""Takes the name of a bucket, and the digest, name and version set of its changed records."""
EndListener = Callable[[Entry, bytes], "Callable[[], None] | None"]
"""Takes a stored record and the version set that will replace it. May return a callback for afterwards."""

_FILTER_BYTES: Final = 1 << 16
_FILTER_SHIFT: Final = 48
_COUNT_MAX: Final = 255


class ChangeFeed:
    """Notifies listeners of changed records. This happens before the collection cache is updated.

    Attributes:
        has_listeners: There is at least one listener. Only then does the store call the feed.
        is_evicting: The current write evicts its keys from a cache.
        as_of_ms: The time that ``as_of`` has set for the current write, or else 0.
    """

    def __init__(self, engine: Engine) -> None:
        self.has_listeners = self.is_evicting = False
        self.as_of_ms = 0
        self._engine = engine
        self._key_listeners: dict[int, tuple[KeyListener, ...]] = {}
        self._bucket_listeners: dict[bytes, BucketListener] = {}
        self._end_listener: EndListener | None = None
        self._tracked: dict[bytes, dict[bytes, bytes]] = {}
        # A counting filter: by two bytes of a digest, the number of such keys with listeners. It saves most
        # writes a dict lookup. A counter that reaches ``_COUNT_MAX`` stays there.
        self._filter = bytearray(_FILTER_BYTES)
        # The notifications that ``prepare`` has collected for the current write.
        self._ends: list[Callable[[], None]] = []
        self._removed: list[Item] = []

    # For listeners.

    def listen(self, half: int, listener: KeyListener) -> None:
        """Report each change of a key and of its elements. ``half`` is ``half_of`` its digest."""
        listeners = self._key_listeners.get(half, ())
        if not listeners and self._filter[half >> _FILTER_SHIFT] < _COUNT_MAX:
            self._filter[half >> _FILTER_SHIFT] += 1
        if listener not in listeners:
            self._key_listeners[half] = (*listeners, listener)
        self.has_listeners = True

    def unlisten(self, half: int, listener: KeyListener) -> None:
        """Undo ``listen``. The listener must be listening to this half."""
        listeners = self._key_listeners.pop(half)
        if len(listeners) > 1:
            self._key_listeners[half] = tuple([other for other in listeners if other != listener])
        elif self._filter[half >> _FILTER_SHIFT] < _COUNT_MAX:
            self._filter[half >> _FILTER_SHIFT] -= 1
        self._note_listeners()

    def listen_to_buckets(self, listeners: dict[bytes, BucketListener]) -> None:
        """Report all changes of these buckets from now on, and of no others."""
        self._bucket_listeners = listeners
        self._note_listeners()

    def listen_to_ends(self, listener: EndListener | None) -> None:
        """Report each record before it ends. This adds a read to each write."""
        self._end_listener = listener
        self._note_listeners()

    def track(self, bucket: bytes, changed: dict[bytes, bytes] | None) -> None:
        """Collect in ``changed``, by digest, the names of the records that a bucket writes or removes.

        Passing None stops the tracking.
        """
        if changed is None:
            del self._tracked[bucket]
        else:
            self._tracked[bucket] = changed
        self._note_listeners()

    def _note_listeners(self) -> None:
        self.has_listeners = (
            bool(self._key_listeners or self._bucket_listeners or self._tracked)
            or self._end_listener is not None
        )

    # For the store.

    @contextmanager
    def as_of(self, time_ms: int) -> Iterator[None]:
        """Tell listeners the time against which the writes of a block have checked expiry.

        By a later reading of the clock, a key could have expired that a write has just found alive.
        """
        outer_ms, self.as_of_ms = self.as_of_ms, time_ms
        try:
            yield
        finally:
            self.as_of_ms = outer_ms

    def track_removal(self, removed: Sequence[bytes]) -> None:
        """Collect the names of some records for ``track``, before the engine removes them."""
        if not (self._tracked and removed):
            return
        for entry in self._engine.entries(b"".join(removed)):
            if entry.name and (bucket := bucket_of(entry.name)) in self._tracked:
                self._tracked[bucket][entry.digest] = entry.name

    def prepare(self, batch: columns.Batch | None, removed: Sequence[bytes] = ()) -> None:
        """Read the records that a write will end or remove. Call ``notify`` once the write is stored."""
        self._ends, self._removed = [], []
        self.track_removal(removed)
        for digest in removed:
            if (
                self._bucket_listeners
                or self._end_listener is not None
                or half_of(digest) in self._key_listeners
            ):
                self._read(digest, b"")
        if batch is not None and self._end_listener is not None:
            written = {digest: stored for digest, _, stored in _written(batch, 0, batch.count)}
            # An eviction ends every key that it writes. Any other write can end only a record with an expiry.
            for digest in written if self.is_evicting else self._expiring(list(written)):
                self._read(digest, written[digest])

    def _expiring(self, digests: list[bytes]) -> list[bytes]:
        """Return those digests whose stored records may have an expiry, which is any after the time -1."""
        try:
            return [
                digest for digest in digests if versions.next_expiry(self._engine.get(digest) or b"", -1) >= 0
            ]
        except CorruptRecord:
            return digests

    def _read(self, digest: bytes, new_set: bytes) -> None:
        """Prepare the notifications for a live record that ``new_set`` replaces; ``b""`` for a removal."""
        for entry in self._engine.entries(digest):
            if not entry.value or versions.is_dead(entry.value):
                continue
            if self._end_listener is not None and (end := self._end_listener(entry, new_set)) is not None:
                self._ends.append(end)
            # An element without an expiry is removed only after its key has hidden it, and that change of the
            # key was reported already.
            if not new_set and (not is_element(entry.name) or versions.next_expiry(entry.value, -1) >= 0):
                self._removed.append((digest, entry.name, b""))

    def notify(self, batch: columns.Batch | None) -> None:
        """Notify the listeners of a write that the engine has accepted."""
        by_bucket: dict[bytes, list[Item]] = {}
        for digest, name, stored in self._removed:
            self._notify_key(digest, name, stored)
            by_bucket.setdefault(bucket_of(name), []).append((digest, name, stored))
        if batch is not None:
            for i in _with_listeners(batch, self._filter, self._key_listeners):
                if stored := batch.set(i):
                    self._notify_key(batch.digest(i), batch.name(i), stored)
        if batch is not None and (self._bucket_listeners or self._tracked):
            for bucket, first, stop, _ in batch.buckets():
                if bucket in self._tracked:
                    for digest, name, _ in _written(batch, first, stop):
                        self._tracked[bucket][digest] = name
                if bucket in self._bucket_listeners:
                    by_bucket.setdefault(bucket, []).extend(_written(batch, first, stop))
        for bucket, items in by_bucket.items():
            if items and bucket in self._bucket_listeners:
                self._bucket_listeners[bucket](bucket, items)
        for end in self._ends:
            end()

    def notify_expired(self, digest: bytes) -> None:
        """Report a record that has expired, but stays in the store unchanged."""
        self.prepare(None, [digest])
        self.notify(None)

    def _notify_key(self, digest: bytes, name: bytes, stored: bytes) -> None:
        for listener in self._key_listeners.get(half_of(digest), ()):
            listener(digest, name, stored)


def _written(batch: columns.Batch, first: int, stop: int) -> list[Item]:
    """Return the writes among a range of operations, which may also contain reads."""
    writes = []
    for i in range(first, stop):
        if stored := batch.set(i):
            writes.append((batch.digest(i), batch.name(i), stored))
    return writes


def _with_listeners(batch: columns.Batch, key_filter: bytearray, halves: dict[int, Any]) -> list[int]:
    """Return the indices of the operations whose keys have a listener."""
    digests, indices = batch.digests, []
    for i in range(batch.count):
        # This is the little-endian ``half_of`` without creating objects. The filter uses its top two bytes.
        low, high = digests[16 * i + 6], digests[16 * i + 7]
        if key_filter[high << 8 | low]:
            half = 0
            for offset in range(16 * i + 7, 16 * i - 1, -1):
                half = half << 8 | digests[offset]
            if half in halves:
                indices.append(i)
    return indices
