"""Garbage collection: removes expired values, old tombstones and obsolete clock entries from version sets.

* An expired value becomes a tombstone with the same dot, so that a stale replica cannot resurrect the values
  that it replaced. If those have expired, too (``versions.ephemeral``), no tombstone is needed.
* An expired value or a tombstone is kept while it hides an older sibling, which would otherwise reappear.
* A value below its bucket's flush timestamp (FLUSHDB) is removed.
* A tombstone is purged once a proof shows that every replica has it (``Store.proven``), or by age once it is
  below the *horizon* (``Store.horizon``). ``node/purging`` computes both. A clock entry without values is
  dropped when no other replica can hold what it covers.
* ``Store.proven`` is 0 while purging is suspended, and while a node is down. A *partial* proof
  (``Census.proven``) then allows only the removal of whole records outside the *census*, the set that the
  absent node may hold. The sweep and ``without_purgeable`` apply it, and ``_prune_set`` does not.
* A key with nothing left is removed from the engine.

Expired keys are found by their deadlines (``Store.deadlines``), and tombstones by their flag
(``sweeping.py``). The full scan (``node/full_scans.py``) finds the rest, and the garbage from before a
restart. Each step reads a page, decides by a pure function (``data/pruning.py``), and writes the changes as
one batch.

The elements of collections are records of their own, whose *space* (the engine's label of a record) has the
``ELEMENTS`` bit. Records of strongly consistent buckets are left to their partitions' leaders.

``as_of_ms`` is the time as of which values count as expired. In all that changes the store, it is the wall
clock minus ``GRACE_MS``.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

from sadik.env.clock import Clock
from sadik.errors import StorageError, StorageFull
from sadik.ids import timestamp_at
from sadik.kernels import deadlines, typed, versions
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data import pruning
from sadik.node.data.items import digest_of_name, key_of
from sadik.node.data.pruning import prune_string
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.garbage_collection.sweeping import TombstoneSweeper
from sadik.storage.cold_reads import ColdRead
from sadik.storage.engine import DIGEST_BYTES, Entry

_PAGE_KEYS = 256
_PAGE_BYTES = 16 * 1024 * 1024
_EXPIRE_PAGES = 16
_EXPIRE_NS = 4_000_000
_EXPIRE_NS_MAX = 16_000_000
"""One call of ``expire`` handles up to ``_EXPIRE_PAGES`` pages, in a time between these two bounds."""
_OBSOLETE_MAX = 100_000
"""The most obsolete deadlines that are tolerated in memory, 24 bytes each."""
GRACE_MS = 1000
"""A value is removed this long after its expiry, so that it has expired by the other clocks, too."""


Changes = Sequence[tuple[Entry, bytes]]
"""Stored records, each with its pruned version set."""
Decoded = tuple[versions.Entries, Sequence[versions.Value]]
"""A version set's vector clock and sibling values."""
CollectStrong = Callable[[Sequence[Entry], int], int]
"""Takes records of strongly consistent buckets and the time; returns how many keys have expired."""


class Horizons(NamedTuple):
    """The timestamps below which a key's garbage may be purged. They differ in the evidence that they need.

    Attributes:
        tombstones: The greater of the proof and ``by_age``.
        clock_entries: The greater of the proof and ``Store.horizon``. On a single node that is infinite, so
            the entries go at once.
        by_age: Both ``horizon_ms`` old and below ``Store.horizon``, which does not advance while a node is
            down. Old totals of counters are folded below it.
    """

    tombstones: int
    clock_entries: int
    by_age: int


def _has_expired(stored: bytes, as_of_ms: int) -> bool:
    """Return True if a version set has an expired value. Tombstones do not count."""
    return 0 <= versions.next_expiry(stored, -1) <= as_of_ms and not versions.is_dead(stored)


def _needs_no_tombstone(stored: bytes, as_of_ms: int) -> bool:
    """Return True if a set has values, and they and all that they have replaced have expired.

    ``all_gone_at`` is the last expiry in a set whose actors are all ephemeral. It is -1 for any other set,
    and 0 without values. Tombstones with an expiry count as values, such as those of ``_keep_recent_dots``.
    """
    return 0 < versions.all_gone_at(stored) <= as_of_ms


def _expiry_of(entry: Entry, bucket: Bucket) -> int:
    """The time from which reads no longer see a key or field; -1 for never."""
    return typed.look(entry.value or b"", bucket.flushed_at, 0, bool(entry.space & ELEMENTS)).expires_at_ms


class Collector:
    """The garbage collector of one node.

    ``features/collections/collector.py`` extends it for elements. Methods that it overrides are starred, and
    their docstrings say what an override must do. It also replaces ``_tombstones`` by a sweeper of its own.

        deadlines   expire > _expire_step* > _expire_page > _expire_keys* > _expire_records, which calls
                    _tombstone_for* or _prune_set*, and then _write*
        sweep       expire > _expire_step* > ``TombstoneSweeper.step``
        full scan   prune_page > _prune_page* > _can_skip*, _prune_entry* > _prune_set*, and then _write*
        others      collected*, has_cleared*, _on_unreadable*, and without_purgeable > _prune_set*

    No step awaits between its read and its write, so the entries that it has read are still the stored ones.

    A *deadline* is an entry of ``Store.deadlines``, the in-memory queue of the times at which to look at a
    record again. ``_expire_page`` takes deadlines out, so a record that still has an expiring value
    afterwards needs a new one. A needless or duplicate deadline costs only a read.

    Attributes:
        is_first_scan: ``Store.deadlines`` is incomplete until the next full scan ends, which fills it. This
            holds after a start, and again whenever the queue is discarded or the keys' digests change.
        is_scanning: A scan has begun with ``begin_scan``, and is still valid.
        reduced: The number of version sets that were pruned, but not removed.
        expired: The number of keys whose TTL has elapsed.
        expiring: Keys with a TTL per bucket, as of the last full scan.
        sibling_keys, siblings_max: Keys with several live values in that scan, and the most values of one.
    """

    def __init__(
        self, store: Store, clock: Clock, horizon_ms: int, collect_strong: CollectStrong = lambda *_: 0
    ) -> None:
        self._store, self._clock, self._horizon_ms = store, clock, horizon_ms
        self._collect_strong = collect_strong
        self.reduced = self.expired = self._removed = 0
        self.is_first_scan = True
        self.is_scanning = False
        self.expiring: dict[bytes, int] = {}
        # The statistics of the current scan, which `end_scan` publishes.
        self._expiring: dict[bytes, int] = {}
        # The records with a TTL that this scan has found.
        self._ttl_records = 0
        self.sibling_keys = self.siblings_max = 0
        self._sibling_keys = self._siblings_max = 0
        self._tombstones = TombstoneSweeper(store, self._to_leaders, self._on_unreadable)
        # The end of the last ``expire``, if it has left work.
        self._yielded_ns: int | None = None

    @property
    def collected(self) -> int:
        """Records removed from the engine since the start."""
        return self._removed + self._tombstones.removed

    def has_cleared(self, since_ms: int) -> bool:
        """Return True if all data that was deleted or expired at ``since_ms`` is removed.

        Callers poll this. Once the deadlines are complete, a call also requests the sweep that it waits for.
        An override adds its own unfinished work. Until all is done, no replica may purge the tombstones of
        that time.

        Suppose that one purges the tombstone of a deleted collection, and a client recreates the key there.
        The new record would replace the tombstone on this node, and the old elements here would reappear.
        """
        # Before the first scan has ended, `deadlines` lacks the keys from before the restart.
        if self.is_first_scan or not self._tombstones.has_swept(since_ms):
            return False
        earliest_ms = self._store.deadlines.first
        has_no_deadline = earliest_ms < 0
        return has_no_deadline or earliest_ms > since_ms

    def begin_scan(self) -> None:
        self.is_scanning = True
        self._expiring = {}
        self._ttl_records = self._sibling_keys = self._siblings_max = 0

    def prune_page(self, page: Sequence[Entry]) -> None:
        """Prune a page of the full scan. Digest order keeps the elements of a collection together."""
        self._prune_page(sorted(page), self._clock.wall_ms() - GRACE_MS)

    def end_scan(self) -> None:
        self.is_first_scan = self.is_scanning = False
        self.expiring = self._expiring
        self.sibling_keys, self.siblings_max = self._sibling_keys, self._siblings_max
        if len(self._store.deadlines) > 2 * self._ttl_records + _OBSOLETE_MAX:
            # Most deadlines belong to keys that were flushed or overwritten. The next scan finds the valid
            # ones again.
            self._store.deadlines = deadlines.Deadlines()
            self.is_first_scan = True

    def _prune_page(self, page: Sequence[Entry], as_of_ms: int) -> None:
        """Prune a page that is in digest order. An override must call this, and may add work after it."""
        if self.is_first_scan:
            self._schedule_next_expiries(page, as_of_ms)
        records = self._with_buckets(page)
        self._to_leaders([entry for entry, bucket in records if bucket.is_strong], as_of_ms)
        pruned = [
            (entry, self._prune_entry(entry, bucket, as_of_ms))
            for entry, bucket in records
            if not bucket.is_strong and not self._can_skip(entry, bucket, as_of_ms)
        ]
        self._write([(entry, remaining) for entry, remaining in pruned if remaining != entry.value], as_of_ms)

    def restart_first_scan(self) -> None:
        """Restart the first scan, because the digests of some keys have changed."""
        self.is_first_scan = True
        self.is_scanning = False

    def expire(self) -> bool:
        """Remove some expired values and old tombstones; False if none is left.

        A busy event loop calls this rarely, so the step grows with the time since the previous one. After a
        ``StorageError`` the next call retries.
        """
        now_ns = self._clock.monotonic_ns()
        waited_ns = 0 if self._yielded_ns is None else now_ns - self._yielded_ns
        self._yielded_ns = None
        until_ns = now_ns + min(max(_EXPIRE_NS, waited_ns // 2), _EXPIRE_NS_MAX)
        for _ in range(_EXPIRE_PAGES):
            if not self._expire_step(self._clock.wall_ms() - GRACE_MS):
                return False
            if (now_ns := self._clock.monotonic_ns()) >= until_ns:
                break
        self._yielded_ns = now_ns
        return True

    def _expire_step(self, as_of_ms: int) -> bool:
        """Do a bounded piece of work; False if there was none. An override must run both of these parts."""
        # `|` runs both, so that a backlog of expired keys does not starve the tombstone sweep.
        return self._expire_page(as_of_ms) | self._tombstones.step(as_of_ms)

    def _expire_page(self, as_of_ms: int) -> bool:
        """Take a page of passed deadlines out of the queue, and prune their records; False if none."""
        first_ms = self._store.deadlines.first
        digests = self._store.deadlines.take(as_of_ms, _PAGE_KEYS)
        if digests:
            self._expire_keys(digests, first_ms, as_of_ms)
        return bool(digests)

    def _expire_keys(self, digests: bytes, first_ms: int, as_of_ms: int) -> None:
        """Prune the records whose deadlines have passed since ``first_ms``.

        An override reads them with ``_read_due``. It passes each to ``_expire_records``, or must itself come
        back to it later, because its deadline has left the queue.
        """
        with self._read_due(digests, first_ms) as records:
            self._expire_records(records, as_of_ms)

    @contextmanager
    def _read_due(self, digests: bytes, due_ms: int) -> Iterator[list[tuple[Entry, Bucket]]]:
        """Read a page of due records. The rest keep their deadlines, as all do after an error."""
        try:
            store = self._store
            entries = store.cold_reads.in_step(partial(store.engine.entries, digests, _PAGE_BYTES))
            if sum([len(entry.value or b"") for entry in entries]) >= _PAGE_BYTES:
                digests = self._put_back(digests, entries[-1].digest, due_ms)
            for entry in entries:
                if entry.value is None:
                    self._on_unreadable(entry.digest)
            # A key that was written several times may have several deadlines.
            yield self._with_buckets({entry.digest: entry for entry in entries}.values())
        except (ColdRead, StorageError):
            self._put_back(digests, b"", due_ms)
            raise

    def _on_unreadable(self, digest: bytes) -> None:
        """Handle a due or swept record that cannot be read. Here it hides no others, so it is skipped."""

    def _expire_records(self, records: Sequence[tuple[Entry, Bucket]], as_of_ms: int) -> None:
        """Prune records whose deadlines have passed, and schedule the next deadline of those that stay."""
        changed: list[tuple[Entry, bytes]] = []
        # The records that may have a value with a later expiry.
        waiting: list[Entry] = []
        for entry, bucket in records:
            stored = entry.value or b""
            if bucket.is_strong:
                self._schedule_leader_retry(entry, bucket, as_of_ms)
                waiting.append(entry)
                continue
            # An `lww` bucket needs a tombstone, because its merges drop values that may expire later.
            if _needs_no_tombstone(stored, as_of_ms) and not bucket.properties.lww:
                changed.append((entry, b""))
                continue
            decoded = versions.decode(stored)
            if tombstone := self._tombstone_for(entry, decoded, bucket, as_of_ms):
                changed.append((entry, tombstone))
                continue
            remaining = self._prune_set(bucket, entry.name, stored, decoded, as_of_ms)
            if remaining != stored:
                changed.append((entry, remaining))
            elif self._store.changes.has_listeners and 0 <= _expiry_of(entry, bucket) <= as_of_ms:
                # The expired value must stay for now, but subscribers learn that the key has expired.
                with self._store.changes.as_of(as_of_ms):
                    self._store.changes.notify_expired(entry.digest)
            waiting.append(entry)
        self._to_leaders([entry for entry, bucket in records if bucket.is_strong], as_of_ms)
        self._write(changed, as_of_ms)
        self._schedule_next_expiries(waiting, as_of_ms)

    def _tombstone_for(self, entry: Entry, decoded: Decoded, bucket: Bucket, as_of_ms: int) -> bytes | None:
        """Return the version set of one tombstone that replaces a due record; None to use ``_prune_set``.

        This shortcut serves the common case: a counter or collection whose only head has expired.
        """
        return pruning.expired_head(entry.value or b"", *decoded, bucket.flushed_at, as_of_ms)

    def _schedule(self, digests: Sequence[bytes], due_ms: int) -> None:
        """Give some records a deadline."""
        self._store.deadlines.add(len(digests), b"".join(digests), array("q", [due_ms] * len(digests)))

    def _schedule_leader_retry(self, entry: Entry, bucket: Bucket, as_of_ms: int) -> None:
        """Recheck an expired record with exponential backoff, because its leader may fail to remove it."""
        if 0 <= (expiry_ms := _expiry_of(entry, bucket)) <= as_of_ms:
            self._schedule([entry.digest], as_of_ms + max(GRACE_MS, as_of_ms - expiry_ms))

    def _to_leaders(self, entries: Sequence[Entry], as_of_ms: int) -> None:
        """Pass records of strongly consistent buckets to their leaders, which remove what is due."""
        if entries:
            with self._store.changes.as_of(as_of_ms):
                self.expired += self._collect_strong(entries, as_of_ms)

    def _put_back(self, digests: bytes, last: bytes, due_ms: int) -> bytes:
        """Put the deadlines after the digest ``last`` back, or all if it is empty. Returns the others."""
        offsets = range(0, len(digests), DIGEST_BYTES)
        stop = next((at + DIGEST_BYTES for at in offsets if last and digests.startswith(last, at)), 0)
        count = (len(digests) - stop) // DIGEST_BYTES
        self._store.deadlines.add(count, digests[stop:], array("q", [due_ms] * count))
        return digests[:stop]

    def _schedule_next_expiries(self, entries: Iterable[Entry], as_of_ms: int) -> None:
        """Schedule some entries for the time at which their next value expires."""
        times = [(versions.next_expiry(entry.value or b"", as_of_ms), entry.digest) for entry in entries]
        if due := [(time, digest) for time, digest in times if time >= 0]:
            digests = b"".join(digest for _, digest in due)
            self._store.deadlines.add(len(due), digests, array("q", [time for time, _ in due]))

    def _write(self, changes: Changes, as_of_ms: int) -> Changes:
        """Store pruned version sets, and remove the empty ones. Returns the changes that were applied.

        These may differ from ``changes``, so an override must call this, and act only on its result.
        """
        removals: list[tuple[Entry, bytes]] = []
        dead: list[tuple[Entry, bytes]] = []
        living: list[tuple[Entry, bytes]] = []
        for entry, remaining in self._keep_recent_dots(changes, as_of_ms):
            if not remaining:
                removals.append((entry, remaining))
            elif versions.is_dead(remaining):
                dead.append((entry, remaining))
            else:
                living.append((entry, remaining))
        with self._store.changes.as_of(as_of_ms):
            self._store.remove([entry for entry, _ in removals])
        self._count(removals, as_of_ms)
        # Commit version sets with only tombstones separately. They may use the space that a full disk
        # reserves for deletes, which a batch with live values may not.
        if dead:
            records = [self._record(entry, remaining, as_of_ms) for entry, remaining in dead]
            batch = self._store.batch_of(records)
            # The deadlines of these keys have passed, so schedule no new ones.
            batch.due[:] = array("q", [-1] * len(records))
            self._store.commit_batch(batch, records)
            self._count(dead, as_of_ms)
        try:
            self._store.commit([self._record(entry, remaining, as_of_ms) for entry, remaining in living])
        except StorageFull:
            # These records stay unpruned, which readers cannot see. A later scan prunes them.
            return [*removals, *dead]
        self._count(living, as_of_ms)
        return [*removals, *dead, *living]

    def _count(self, applied: Changes, as_of_ms: int) -> None:
        """Add changes that the engine has accepted to the statistics."""
        for entry, remaining in applied:
            if remaining:
                self.reduced += 1
            else:
                self._removed += 1
            is_key = not entry.space & ELEMENTS
            if (
                is_key
                and _has_expired(entry.value or b"", as_of_ms)
                and not _has_expired(remaining, as_of_ms)
            ):
                self.expired += 1

    def _keep_recent_dots(self, changes: Changes, as_of_ms: int) -> Changes:
        """Keep tombstones for expired values that are so recent that an update may get an older timestamp.

        Suppose that this node removes such a value without a trace, and then coordinates an update of the
        key. The update is backdated, and may fall below the removed value. A replica that still has that
        value would then hide the update. The tombstone keeps the update's timestamp above it until
        ``kept_until_ms``, when backdating can no longer reach that far.

        The record is thus removed in two passes. The first writes tombstones that keep the values' expiries,
        and sets a deadline. At that deadline ``_needs_no_tombstone`` still holds, and the second removes it.
        """
        if self._store.is_only_replica:
            return changes
        adjusted: list[tuple[Entry, bytes]] = []
        for entry, remaining in changes:
            stored = entry.value or b""
            if remaining or not _needs_no_tombstone(stored, as_of_ms):
                adjusted.append((entry, remaining))
                continue
            until_ms = self._store.backdating.kept_until_ms(versions.timestamp_max(stored))
            if until_ms <= as_of_ms:
                adjusted.append((entry, b""))
                continue
            self._schedule([entry.digest], until_ms)
            if not versions.is_dead(stored):
                adjusted.append((entry, pruning.as_tombstones(stored)))
        return adjusted

    def _with_buckets(self, entries: Iterable[Entry]) -> list[tuple[Entry, Bucket]]:
        """Pair entries with their buckets, without unreadable records and those in retired spaces."""
        pairs = [(entry, self._store.buckets.of_record(entry.name)) for entry in entries if entry.name]
        return [(entry, bucket) for entry, bucket in pairs if entry.value and bucket.owns_space(entry.space)]

    def _can_skip(self, entry: Entry, bucket: Bucket, as_of_ms: int) -> bool:
        """Return True if the full scan should leave a record as it is.

        Here that is a *lasting value*: one unflushed string without an expiry or other clock entries, which
        has no garbage. An override that skips a record with garbage must have it pruned in another way.
        """
        return versions.is_lasting_value(entry.value or b"", bucket.flushed_at)

    def _prune_entry(self, entry: Entry, bucket: Bucket, as_of_ms: int) -> bytes:
        """Count a scanned record in the statistics, and return its pruned version set."""
        stored, is_key = entry.value or b"", not entry.space & ELEMENTS
        _, values = decoded = versions.decode(stored)
        if any(value.expires_at_ms > as_of_ms for value in values):
            self._ttl_records += 1
            if is_key:
                self._expiring[bucket.name] = self._expiring.get(bucket.name, 0) + 1
        if len(values) > 1 and is_key:
            live = len(versions.siblings(stored, bucket.flushed_at, as_of_ms))
            if live > 1:
                self._sibling_keys += 1
                self._siblings_max = max(self._siblings_max, live)
        return self._prune_set(bucket, entry.name, stored, decoded, as_of_ms)

    def without_purgeable(self, name: bytes, stored: bytes, ignores_outages: bool = False) -> bytes:
        """Return a version set without the tombstones and expired values that may be purged now.

        Anti-entropy compares these sets, so that replicas match even if only one of them has purged. This
        changes no record, so it judges expiries by the wall clock, without ``GRACE_MS``.

        Args:
            ignores_outages: Purge by age as if no node had ever been down.
        """
        bucket, census = self._store.buckets.of_record(name), self._store.census
        if census is not None and census.may_purge(
            (digest_of_name(bucket, name), name, stored), census.proven
        ):
            return b""
        return self._prune_set(
            bucket, name, stored, versions.decode(stored), self._clock.wall_ms(), ignores_outages
        )

    def _prune_set(
        self,
        bucket: Bucket,
        name: bytes,
        stored: bytes,
        decoded: Decoded,
        as_of_ms: int,
        ignores_outages: bool = False,
    ) -> bytes:
        """Return a version set without its garbage; ``b""`` if nothing is left.

        It must not change the store, because ``without_purgeable`` calls it for sets that are not stored. An
        override may always keep more, by returning ``stored``.
        """
        entries, values = decoded
        horizons = self._horizons(values, as_of_ms, ignores_outages)
        limits = {
            "flushed_at": bucket.flushed_at,
            "now_ms": as_of_ms,
            "tombstone_horizon": horizons.tombstones,
            "entry_horizon": horizons.clock_entries,
        }
        # A typed version set holds a counter, or the head of a collection.
        if typed.is_typed(stored):
            return pruning.prune_key(stored, entries, values, **limits, fold_horizon=horizons.by_age)
        return prune_string(stored, entries, values, **limits, lww=bucket.properties.lww)

    def _horizons(self, values: Sequence[versions.Value], as_of_ms: int, ignores_outages: bool) -> Horizons:
        """Return the timestamps below which the garbage of a key with these values may be purged."""
        old_enough = timestamp_at(max(0, as_of_ms - self._horizon_ms))
        horizon = old_enough if ignores_outages else self._store.horizon
        by_age = min(old_enough, horizon)
        proven = self._store.proven
        if proven and max(map(pruning.proof_needed, values), default=0) >= proven:
            # A backdated or expiring value may have been written long after its timestamp, so some replica
            # may still lack it. The proof applies to a key only once it covers all of its values.
            proven = 0
        return Horizons(tombstones=max(by_age, proven), clock_entries=max(horizon, proven), by_age=by_age)

    def _record(self, entry: Entry, remaining: bytes, as_of_ms: int) -> Record:
        """Build the record that replaces an entry's version set by ``remaining``.

        It is made from the scanned entry, because a second read might exceed the read limit.
        """
        bucket = self._store.buckets.of_record(entry.name)
        record = Record(
            bucket=bucket.name,
            key=key_of(entry.name),
            name=entry.name,
            digest=entry.digest,
            encoded=remaining,
            in_engine=entry.value or b"",
            readable=True,
            flushed_at=bucket.flushed_at,
            now_ms=as_of_ms,
            dot_source=self._store,
        )
        record.changed = True
        return record
