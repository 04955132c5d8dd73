"""The tombstones of evicted keys on one replica: how they are created, stored and purged.

This is the local half of the eviction protocol, and ``protocol.py`` sends its messages. A tombstone is passed
around as an ``Item``: the key's digest, its record name, and a version set that holds only the tombstone.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from sadik.features.caches.clock_hand import RECORD_BYTES, EvictionChoice
from sadik.ids import NodeId, timestamp_at
from sadik.kernels import replica, typed, versions
from sadik.metrics.instruments import CounterChild
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data.items import Item, cleared_at_of
from sadik.node.data.store import Store
from sadik.node.ranges import range_of

_ACTOR: Final = 255
"""The actor id of eviction on all nodes. It writes only tombstones, so its clock entry covers no data.

Two nodes may evict one key. With different timestamps, a merge keeps the later tombstone. With the same, the
dot is used twice, but for identical values. Either way it unites the clocks, so all that either node has
deleted stays deleted.
"""
_BACKDATE: Final = timestamp_at(2000)
"""The tombstone of a string gets a timestamp two seconds in the past, so that a concurrent SET wins."""
_PURGED_BELOW_MARGIN: Final = timestamp_at(1000)
"""``purged_below`` is set a second ahead, to save writes."""
_NUMBER: Final = re.compile(rb"[-+.0-9eE]{1,64}")
_PAGE_KEYS: Final = 2048
_PAGE_BYTES: Final = 16 << 20
_LOT_NS: Final = 30_000_000_000
"""The time for which the tombstones of one eviction wait for their ``Purge``."""
_EVICTED: Final = b"caches:evicted:"
"""The prefix of the system table keys that persist ``EvictionTombstones.purged_below`` by bucket."""


class _Lot(NamedTuple):
    """A group of tombstones that waits for its ``Purge`` until ``until_ns``."""

    bucket: Bucket
    items: Sequence[Item]
    size: int
    until_ns: int


class EvictionTombstones:
    """Creates, stores and purges the tombstones of evicted keys.

    A *lot* is a group of tombstones that one node has created together. They are purged together, too. A lot
    whose purge round fails is *untracked*, and its tombstones stay.

    Attributes:
        awaiting_purge: The digests of the tombstones of all lots, which will soon be purged. The set is
            only a hint for the choice of keys: a key in two lots leaves it with the first of them, and at
            worst is evicted once more. ``purge`` does not use it.
        awaiting_purge_bytes: The size of these tombstones, by bucket.
        purged_below: By bucket, a timestamp above all tombstones that this node has purged. Eviction also
            purges the tombstones of clients' deletes. The timestamp is kept when the bucket stops being a
            cache.
    """

    def __init__(self, store: Store, evicted: CounterChild) -> None:
        self.awaiting_purge: set[bytes] = set()
        self.evicted_by_bucket: Counter[bytes] = Counter()
        self.awaiting_purge_bytes: Counter[bytes] = Counter()
        self._store, self._engine = store, store.engine
        self.purged_below = {
            name.removeprefix(_EVICTED): int.from_bytes(value[:8])
            for name, value in self._engine.system_items()
            if name.startswith(_EVICTED)
        }
        self._evicted = evicted
        self._lots: dict[tuple[NodeId, int], _Lot] = {}

    def make(self, bucket: Bucket, choice: EvictionChoice) -> list[Item]:
        """Return a tombstone for each victim under an ``allkeys`` policy. Raises ``ClockError``."""
        now, now_ms = self._store.timestamp_above(bucket.flushed_at), self._store.clock.wall_ms()
        backdated = now - _BACKDATE
        items = []
        for victim in choice.victims:
            digest, name, stored = victim.digest, victim.name, victim.value or b""
            # A backdated tombstone would spare the newest elements or increments, which only other replicas
            # may have.
            timestamp_min = now if digest in choice.with_elements or _may_be_crdt(stored) else backdated
            items.append((digest, name, tombstone_of(stored, timestamp_min, bucket.flushed_at, now_ms)))
        return items

    def count_evicted(self, bucket: Bucket, keys: int) -> None:
        self._evicted.value += keys
        self.evicted_by_bucket[bucket.name] += keys

    def store(self, bucket: Bucket, items: Sequence[Item]) -> list[Item]:
        """Merge tombstones into the local replica, and return the accepted ones. Raises ``StorageError``."""
        if not items:
            return []
        keys_before = self._engine.count(bucket.space)
        # ``is_evicting`` tells listeners that these writes are evictions, and not a client's use of the keys.
        self._store.changes.is_evicting = True
        try:
            statuses = self._store.merge_items(items)
        finally:
            self._store.changes.is_evicting = False
        self.count_evicted(bucket, max(0, keys_before - self._engine.count(bucket.space)))
        # The statuses up to KNOWN mean that the tombstone was merged, or was stored already.
        return [item for item, status in zip(items, statuses, strict=True) if status <= replica.KNOWN]

    def revoke(self, items: Iterable[Item], before: Mapping[bytes, bytes | None]) -> None:
        """Undo tombstones by restoring the version sets ``before``, unless later writes replaced them.

        Only the coordinator of a ``volatile`` eviction calls this, for its own tombstones that no other
        replica has accepted so far. The result is the state of a replica that has never got the tombstone,
        so its vector clock may shrink. If the tombstone has reached another replica after all, repair brings
        it back, and the key is evicted. A tombstone that is already revoked is skipped.
        """
        for digest, name, tombstone in items:
            for entry in self._engine.entries(digest):
                if stored := _undo_tombstone(entry.value or b"", tombstone, before[digest] or b""):
                    # A merge alone would restore nothing, because the tombstone's clock covers the values. A
                    # failure between the two writes leaves this replica without the record, and repair copies
                    # it from the others. The removal also discards the key's key-only hints, so anti-entropy
                    # brings the restored values to a replica that has missed them.
                    self._store.remove([entry])
                    self._store.merge_items([(digest, name, stored)])
                    if typed.is_typed(stored):
                        # Garbage collection may have removed elements meanwhile, so treat this as a data
                        # loss: write under a new actor id, and have anti-entropy fetch them again.
                        self._store.redraw_actor()
                        self._store.on_gap(self._store.buckets.of_record(name).name)

    def remove_elements(self, bucket: Bucket, items: Sequence[Item]) -> Iterator[None]:
        """Remove the elements that stored tombstones hide. Iterate to run it: it yields between pages."""
        space, seen = bucket.space | ELEMENTS, 0
        if not self._engine.count_bytes(space):
            return
        for digest, name, tombstone in items:
            after, last = range_of(digest)
            timestamp = versions.timestamp_max(tombstone)
            while page := self._engine.scan(after, last, _PAGE_KEYS, _PAGE_BYTES, space):
                elements = [entry for entry in page if entry.value and entry.name.startswith(name)]
                self._store.remove(
                    [entry for entry in elements if versions.timestamp_max(entry.value or b"") <= timestamp]
                )
                after = page[-1].digest
                seen += len(page)
                if seen >= _PAGE_KEYS:
                    seen = 0
                    yield

    def add_lot(self, node: NodeId, number: int, bucket: Bucket, items: Sequence[Item]) -> None:
        """Remember the stored tombstones of one eviction until ``purge`` or ``untrack``."""
        self.untrack(node, number)
        # Two nodes may have chosen the same key.
        new = [
            (digest, name, tombstone)
            for digest, name, tombstone in items
            if digest not in self.awaiting_purge
        ]
        size = sum([RECORD_BYTES + len(name) + len(tombstone) for _, name, tombstone in new])
        self._lots[node, number] = _Lot(bucket, items, size, self._store.clock.monotonic_ns() + _LOT_NS)
        self.awaiting_purge.update([digest for digest, _, _ in new])
        self.awaiting_purge_bytes[bucket.name] += size

    def purge(self, node: NodeId, number: int) -> None:
        """Purge the keys of a lot that have nothing newer than their tombstone. Raises ``StorageError``."""
        lot = self._lots.get((node, number))
        self.untrack(node, number)
        # The lot may have been untracked. If its bucket has been converted, only the leader may remove
        # records.
        if lot is None or lot.bucket.is_strong:
            return
        bucket, sent = lot.bucket, {digest: tombstone for digest, _, tombstone in lot.items}
        # Persist the bound before the removal. A restore relies on it to skip older records, whose tombstones
        # are gone.
        self._note_purged(bucket, max(map(versions.timestamp_max, sent.values()), default=0))
        digests = list(sent)
        has_elements = self._engine.count_bytes(bucket.space | ELEMENTS) > 0
        while entries := self._engine.entries(b"".join(digests), _PAGE_BYTES):
            digests = digests[digests.index(entries[-1].digest) + 1 :]
            purgeable = [
                entry
                for entry in entries
                if entry.space == bucket.space and _is_only_tombstone(entry.value, sent[entry.digest])
            ]
            # A key that still has elements, such as late arrivals, keeps its tombstone. Otherwise they would
            # reappear in the next collection under that key.
            if has_elements:
                purgeable = [
                    entry for entry in purgeable if not self._store.may_have_elements(bucket, entry.name)
                ]
            self._store.remove(purgeable)

    def _note_purged(self, bucket: Bucket, timestamp: int) -> None:
        """Raise a bucket's timestamp in ``purged_below``."""
        if timestamp >= self.purged_below.get(bucket.name, 0):
            timestamp += _PURGED_BELOW_MARGIN
            self._engine.system_put(_EVICTED + bucket.name, timestamp.to_bytes(8))
            self.purged_below[bucket.name] = timestamp

    def untrack(self, node: NodeId, number: int) -> None:
        """Stop waiting for a lot's ``Purge``. A later eviction or garbage collection purges it."""
        if (lot := self._lots.pop((node, number), None)) is not None:
            self.awaiting_purge.difference_update([digest for digest, _, _ in lot.items])
            self.awaiting_purge_bytes[lot.bucket.name] -= lot.size

    def untrack_overdue(self) -> None:
        """Stop tracking the lots whose ``Purge`` has not come in time."""
        now_ns = self._store.clock.monotonic_ns()
        for (node, number), lot in list(self._lots.items()):
            if lot.until_ns < now_ns:
                self.untrack(node, number)

    def untrack_all(self) -> None:
        for node, number in list(self._lots):
            self.untrack(node, number)


def tombstone_of(stored: bytes, timestamp_min: int, flushed_at: int, now_ms: int) -> bytes:
    """Return the tombstone that replaces a version set, timestamped ``timestamp_min`` or later.

    It is also above the bucket's flush timestamp, and above all values of the set.
    """
    hidden_until = flushed_at
    if typed.is_typed(stored) or versions.is_dead(stored):
        # The tombstone erases an elapsed expiry, so it must hide all that the expiry has hidden.
        hidden_until = cleared_at_of(stored, flushed_at, now_ms)
    timestamp = max(timestamp_min, hidden_until + 1, versions.timestamp_max(stored) + 1)
    # The result has the clock of ``stored``, and the tombstone as its only value.
    kind, expires_at_ms, metadata, payload = 0, -1, b"", b""
    return versions.replace(
        stored, _ACTOR, timestamp, versions.TOMBSTONE, kind, expires_at_ms, metadata, payload
    )


def _undo_tombstone(stored: bytes, tombstone_set: bytes, before: bytes) -> bytes:
    """Replace a tombstone by the values that it superseded; empty if ``stored`` no longer has it."""
    _, values = versions.decode(stored)
    old_entries, old_values = versions.decode(before)
    _, (tombstone,) = versions.decode(tombstone_set)
    if tombstone not in values:
        return b""
    kept = {*values} - {tombstone}
    # A counter's later total includes the earlier one of its series, which must not come back. Each series
    # has an actor of its own (``kernels/reference/typed.py``), so this never excludes a base value or a head.
    series_actors = {value.actor for value in kept if value.kind == typed.TOTAL}
    kept |= {value for value in old_values if value.actor not in series_actors}
    # The tombstone was made from a quorum read, so its vector clock may cover values that only other replicas
    # have. Keeping that clock would make a merge drop them, so rebuild it from what this replica has stored.
    seen = dict(old_entries)
    for value in kept:
        seen[value.actor] = max(value.stamp, seen.get(value.actor, 0))
    return versions.encode(sorted(seen.items()), sorted(kept))


def _may_be_crdt(stored: bytes) -> bool:
    """Whether a key is a counter, a collection, or a number that another replica may have incremented."""
    # With no flush and at the time 0, the value is found even if it is hidden or has expired.
    visible_after, now_ms, is_element = 0, 0, False
    *_, payload_start, payload_stop, _ = typed.glance(stored, visible_after, now_ms, is_element)
    return typed.is_typed(stored) or _NUMBER.fullmatch(stored, payload_start, payload_stop) is not None


def _is_only_tombstone(stored: bytes | None, tombstone: bytes) -> bool:
    """Return True if a record has only tombstones, none of which is newer than ``tombstone``."""
    if stored is None:
        return False
    return stored == tombstone or (
        versions.is_dead(stored) and versions.timestamp_max(stored) <= versions.timestamp_max(tombstone)
    )
