"""The tombstone sweep: removes the tombstones that a proof (``node/purging``) allows to be purged.

``collector.py`` runs it a page at a time. A sweep scans only the records that the engine has flagged as
*dead*, which have nothing but tombstones, so it needs no queue. A sweep starts:

* when ``Store.proven_outside_census``, the timestamp of a full or partial proof, changes, except to 0;
* when ``has_swept`` requests one, which the next proof does before it completes;
* every minute, if there are strongly consistent buckets, whose leaders purge their tombstones.

A partial proof spares the records in ``Store.census``. Purging by age is left to ``collector.py``.
``features/collections/hidden_elements.py`` extends the sweep, to remove the elements that a dead key hides.

A proof waits for a sweep only because of those elements, which must be gone before any replica purges their
key's tombstone (``Collector.has_cleared``). A dead key is *checked* once a sweep has looked for its elements
and queued it if it has any. That holds even if the sweep purges nothing, as while purging is suspended,
because keeping a tombstone is always safe. An unreadable record goes to ``on_unreadable`` instead, with which
the collector makes the proof wait for its repair.

A proof's *margin* is the distance of its timestamp behind the slowest clock: the allowed clock offset plus
the *reach*, the most by which an update is backdated (``node/data/timestamps.py``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from sadik.kernels import versions
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data.pruning import is_proven
from sadik.node.data.store import Store
from sadik.node.garbage_collection.sweep_filter import select_candidates
from sadik.node.ranges import LAST_DIGEST
from sadik.storage.engine import Entry, by_space

_PAGE_KEYS: Final = 512
_PAGE_BYTES: Final = 4 * 1024 * 1024
_STRONG_INTERVAL_NS: Final = 60_000_000_000
"""Strongly consistent buckets need no proof, so a timer starts their sweeps."""
_TOMBSTONE_NS: Final = 50_000
"""The expected time per tombstone. A sweep's time beyond that is *wasted*, for example on live keys."""
_REST_FACTOR: Final = 20
"""The pause after a sweep is this many times as long as its wasted time."""
_REST_MAX_NS: Final = 600_000_000_000
_LONG_SWEEP: Final = 250_000
"""A number of dead records. A sweep through this many takes about a second."""
_LONG_REST_NS: Final = 120_000_000_000
"""The pause after such a long sweep, unless ``has_swept`` requests the next one."""

ToLeaders = Callable[[Sequence[Entry], int], None]
"""Passes records of strongly consistent buckets to their leaders, with the time as of which values expire."""
OnUnreadable = Callable[[bytes], None]
"""Takes the digest of an unreadable record, which may be a key that hides elements."""


class TombstoneSweeper:
    """Purges the tombstones below the current proof whenever that changes. ``removed`` counts them.

    The only subclass is ``CollectionSweeper``. It overrides these methods, and calls those on the right:

        _begin          before each sweep          _is_requested, _examine_keys_with_elements
        _purgeable      for each space of a page   _unswept_since_ms

    So ``_hiding``, like ``_strong``, is set before a sweep's first page, and is fixed until its end.
    """

    def __init__(self, store: Store, to_leaders: ToLeaders, on_unreadable: OnUnreadable) -> None:
        self.removed = 0
        self._store = store
        self._clock = store.clock
        self._to_leaders = to_leaders
        self._on_unreadable = on_unreadable
        # The cursor of the sweep; None between two sweeps.
        self._after: bytes | None = None
        # The lowest value of ``Store.proven_outside_census`` during the latest sweep. If purging was
        # suspended during it, some pages kept their tombstones, and the difference makes another sweep due.
        self._proven = 0
        # The latest time that was requested through ``has_swept``.
        self._requested_ms = -1
        # The request that the current sweep serves, and the one that the last finished sweep has served.
        self._serving_ms = self._swept_ms = -1
        # The buckets in which the sweep examines all dead records, and those in which it examines the dead
        # keys that still have elements. Only the subclass for collections fills `_hiding`.
        self._strong: set[bytes] = set()
        self._hiding: set[bytes] = set()
        # The wasted time of the latest sweep, which is negative if it was fast, and its number of records.
        self._wasted_ns = self._records_read = 0
        # The start of the pause and of the timer for strongly consistent buckets: the end of the last page,
        # or the last time that this timer found nothing to sweep.
        self._ended_ns = self._clock.monotonic_ns()

    def has_swept(self, since_ms: int) -> bool:
        """Return True if a sweep has checked all keys that were dead at ``since_ms``.

        Otherwise this call also *requests* such a sweep, so the caller only has to poll.
        """
        now_ms = self._clock.wall_ms()
        if now_ms < self._requested_ms:
            # The clock was set back.
            self._requested_ms = self._serving_ms = self._swept_ms = -1
        if self._swept_ms >= since_ms:
            return True
        # A sweep that begins now cannot cover keys that die later, so never request a future time.
        self._requested_ms = max(self._requested_ms, min(since_ms, now_ms))
        return False

    def step(self, as_of_ms: int) -> bool:
        """Read a page of dead records; False if no sweep is due. After an error it is read again."""
        if self._after is None and not self._begin():
            return False
        engine, began_ns = self._store.engine, self._clock.monotonic_ns()
        self._proven = min(self._proven, self._store.proven_outside_census)
        # Only a read through `in_step` raises `ColdRead`. The later ones block if their data is not cached.
        page = self._store.cold_reads.in_step(
            partial(engine.scan_packed, self._after or b"", LAST_DIGEST, _PAGE_KEYS, _PAGE_BYTES, dead=True)
        )
        gone: list[Entry] = []
        wanted = select_candidates(
            page, engine, self._store.buckets, self._store.proven_outside_census, self._strong, self._hiding
        )
        candidates = engine.entries(wanted)
        readable = [entry for entry in candidates if entry.value]
        has_unreadable = page.unreadable or any(entry.value is None for entry in candidates)
        if has_unreadable and self._is_requested():
            self._report_unreadable(self._after or b"", page.last)
        for space, entries in by_space(readable).items():
            bucket = self._store.buckets.of_record(entries[0].name)
            # A space that the bucket no longer has was flushed, and is discarded as a whole.
            if bucket.owns_space(space) and bucket.is_strong:
                self._to_leaders(entries, as_of_ms)
            elif bucket.owns_space(space):
                gone += self._purgeable(entries, bucket)
        self._store.remove(gone)
        self.removed += len(gone)
        self._records_read += page.taken
        self._after = page.last
        self._ended_ns = self._clock.monotonic_ns()
        self._wasted_ns += self._ended_ns - began_ns - page.taken * _TOMBSTONE_NS
        if page.last == LAST_DIGEST:
            self._after = None
            self._swept_ms = self._serving_ms
        return True

    def _report_unreadable(self, after: bytes, last: bytes) -> None:
        """Pass the unreadable records of a page, which the sweep cannot check, to ``on_unreadable``."""
        engine = self._store.engine
        # All older records are unreadable then, and no anti-entropy round counts for a proof.
        if engine.in_doubt:
            return
        digests = []
        while entries := engine.scan(after, last, _PAGE_KEYS, _PAGE_BYTES):
            after = entries[-1].digest
            digests += [entry.digest for entry in entries if entry.value is None]
        for digest in digests:
            self._on_unreadable(digest)
        if not digests:
            # The error has passed, and left some key unchecked. So the request needs another sweep.
            self._serving_ms = self._swept_ms

    def _is_requested(self) -> bool:
        """Return True if ``has_swept`` has requested a time that no finished sweep has served."""
        return self._requested_ms > self._swept_ms

    def _unswept_since_ms(self) -> int:
        """Return the earliest time at which a key that no finished sweep has checked can have died."""
        return self._swept_ms + 1

    def _examine_keys_with_elements(self, buckets: set[bytes]) -> None:
        """Have the sweep pass these buckets' dead keys to ``_purgeable`` if they still have elements."""
        self._hiding = buckets

    def _begin(self) -> bool:
        """Start a sweep if one is due, and the pause after the last one is over. Returns True if it has."""
        store = self._store
        now_ns = self._clock.monotonic_ns()
        rested_ns = now_ns - self._ended_ns
        if rested_ns < min(_REST_FACTOR * self._wasted_ns, _REST_MAX_NS):
            return False
        is_asked = self._is_requested()
        # The next proof requests a sweep anyway. If sweeps are long, that one serves this proof, too.
        if not is_asked and self._records_read >= _LONG_SWEEP and rested_ns < _LONG_REST_NS:
            return False
        # `proven_outside_census` is 0 while purging is suspended.
        is_due = is_asked or store.proven_outside_census not in (0, self._proven)
        if not is_due and rested_ns < _STRONG_INTERVAL_NS:
            return False
        self._strong = {name for name, bucket in store.buckets.by_name.items() if bucket.is_strong}
        if not (is_due or self._strong):
            # There is nothing to sweep, so restart the timer for strongly consistent buckets.
            self._ended_ns = now_ns
            self._wasted_ns = 0
            return False
        self._after = b""
        self._proven = store.proven_outside_census
        self._serving_ms = self._requested_ms
        self._wasted_ns = self._records_read = 0
        return True

    def _purgeable(self, entries: Sequence[Entry], bucket: Bucket) -> list[Entry]:
        """Select the tombstones of one space that may be purged now."""
        census, proven = self._store.census, self._store.proven_outside_census
        # During an outage, only the records that no absent member can hold may be purged.
        if census is not None:
            return [
                entry
                for entry in entries
                if census.may_purge((entry.digest, entry.name, entry.value or b""), proven)
            ]
        if entries[0].space & ELEMENTS:
            # An element is backdated by less than the margin, so a proof above its timestamp covers its
            # write. It hides no other records either.
            return [entry for entry in entries if versions.timestamp_max(entry.value or b"") < proven]
        # EXPIRE backdates a string by up to an hour, far more than the margin. A string that it rewrites at
        # 12:00 may get the timestamp 11:00, which its tombstone keeps. A proof for 11:30 lies above that, but
        # does not show that all replicas have the write. So `is_proven` requires a proof for 12:00.
        return [entry for entry in entries if is_proven(entry.value or b"", proven)]
