"""The tombstones of evicted keys on one replica: how they are made, stored and removed."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from sadik.features.caches.clock_hand import RECORD_BYTES, EvictionChoice
from sadik.ids import NodeId, stamp_at
from sadik.kernels import replica, typed, versions
from sadik.metrics.instruments import CounterChild
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data.items import Item
from sadik.node.data.store import Store
from sadik.node.ranges import range_of

_ACTOR: Final = 255
"""The actor of eviction tombstones on all nodes. It writes no values, so its entry never covers one."""
_BACKDATE_MS: Final = 2000
"""The tombstone of a string is backdated by this time, so that a concurrent SET wins."""
_NUMBER: Final = re.compile(rb"[-+.0-9eE]{1,64}")
_PAGE_KEYS: Final = 2048
_PAGE_BYTES: Final = 16 << 20
_LOT_NS: Final = 30_000_000_000
"""The time for which the tombstones of one eviction wait for their ``Forget``."""
_EVICTED: Final = b"caches:evicted:"
"""In the system table, before the name of a bucket: its stamp in ``EvictionTombstones.forgotten``."""


class _Lot(NamedTuple):
    bucket: Bucket
    items: Sequence[Item]
    size: int
    until_ns: int


class EvictionTombstones:
    """Makes, stores and removes the tombstones of evicted keys.

    A *lot* is the tombstones that one node has made together. They are removed together, too.

    Attributes:
        leaving: The digests of all lots.
        leaving_bytes: Their bytes, by bucket.
        forgotten: By bucket, a stamp above all tombstones that this node has removed. Eviction removes those
            of clients' deletes, too. The stamp stays when the bucket is no cache any more.
    """

    def __init__(self, store: Store, evicted: CounterChild) -> None:
        self.leaving: set[bytes] = set()
        self.evicted_by_bucket: Counter[bytes] = Counter()
        self.leaving_bytes: Counter[bytes] = Counter()
        self._store, self._engine = store, store.engine
        self.forgotten = {
            name.removeprefix(_EVICTED): int.from_bytes(value[:8])
            for name, value in self._engine.system_items()
            if name.startswith(_EVICTED)
        }
        self._evicted = evicted
        self._lots: dict[tuple[NodeId, int], _Lot] = {}

    def make(self, bucket: Bucket, choice: EvictionChoice) -> list[Item]:
        """A tombstone for each cold key under an ``allkeys`` policy. Raises ``ClockError``."""
        now, now_ms = self._store.stamp_above(bucket.floor), self._store.clock.wall_ms()
        earlier = now - stamp_at(_BACKDATE_MS)
        items = []
        for digest, _, _, name, value in choice.cold:
            stored = value or b""
            # An earlier stamp would spare the newest elements or increments, which only others may have.
            least = now if digest in choice.with_elements or _may_have_parts(stored) else earlier
            items.append((digest, name, tombstone_of(stored, least, bucket.floor, now_ms)))
        return items

    def count_evicted(self, bucket: Bucket, keys: int) -> None:
        self._evicted.value += keys
        self.evicted_by_bucket[bucket.name] += keys

    def store(self, bucket: Bucket, items: Sequence[Item]) -> list[Item]:
        """Merge tombstones, and return those that the replica has taken. Raises ``StorageError``."""
        if not items:
            return []
        keys, self._store.changes.is_evicting = self._engine.count(bucket.space), True
        try:
            statuses = self._store.merge_items(items)
        finally:
            self._store.changes.is_evicting = False
        self.count_evicted(bucket, max(0, keys - self._engine.count(bucket.space)))
        return [item for item, status in zip(items, statuses, strict=True) if status <= replica.KNOWN]

    def revoke(self, items: Iterable[Item], before: Mapping[bytes, bytes | None]) -> None:
        """Restore the records that tombstones have replaced, unless later writes have replaced those."""
        for digest, name, dead in items:
            for entry in self._engine.entries(digest):
                if stored := _without(entry.value or b"", dead, before[digest] or b""):
                    self._store.remove([entry])
                    self._store.merge_items([(digest, name, stored)])
                    if typed.is_typed(stored):
                        # Garbage collection may have removed elements meanwhile.
                        self._store.redraw_actor()
                        self._store.on_gap(self._store.buckets.of(name).name)

    def sweep(self, bucket: Bucket, items: Sequence[Item]) -> Iterator[None]:
        """Remove the elements that stored tombstones hide. This yields between pages."""
        space, seen = bucket.space | ELEMENTS, 0
        for digest, name, dead in items if self._engine.count_bytes(space) else ():
            (after, last), stamp = range_of(digest), versions.stamp_max(dead)
            while page := self._engine.scan(after, last, _PAGE_KEYS, _PAGE_BYTES, space):
                own = [one for one in page if one.value and one.name.startswith(name)]
                self._store.remove([one for one in own if versions.stamp_max(one.value or b"") <= stamp])
                after, seen = page[-1].digest, seen + len(page)
                if seen >= _PAGE_KEYS:
                    seen = 0
                    yield

    def add_lot(self, node: NodeId, number: int, bucket: Bucket, items: Sequence[Item]) -> None:
        """Remember the stored tombstones of one eviction until ``forget`` or ``give_up``."""
        self.give_up(node, number)
        # Two nodes may have chosen the same key.
        new = [item for item in items if item[0] not in self.leaving]
        size = sum([RECORD_BYTES + len(name) + len(dead) for _, name, dead in new])
        self._lots[node, number] = _Lot(bucket, items, size, self._store.clock.monotonic_ns() + _LOT_NS)
        self.leaving.update([item[0] for item in new])
        self.leaving_bytes[bucket.name] += size

    def forget(self, node: NodeId, number: int) -> None:
        """Remove the keys of a lot that have nothing but its tombstone. Raises ``StorageError``."""
        lot = self._lots.get((node, number))
        self.give_up(node, number)
        if lot is None or lot.bucket.is_exact:
            return
        bucket, sent = lot.bucket, {digest: dead for digest, _, dead in lot.items}
        self._note_forgotten(bucket, max(map(versions.stamp_max, sent.values()), default=0))
        digests, has_elements = list(sent), self._engine.count_bytes(bucket.space | ELEMENTS) > 0
        while entries := self._engine.entries(b"".join(digests), _PAGE_BYTES):
            digests = digests[digests.index(entries[-1].digest) + 1 :]
            gone = [
                one
                for one in entries
                if one.space == bucket.space and _is_only_tombstone(one.value, sent[one[0]])
            ]
            if has_elements:
                gone = [one for one in gone if not self._store.may_have_elements(bucket, one.name)]
            self._store.remove(gone)

    def _note_forgotten(self, bucket: Bucket, stamp: int) -> None:
        """Raise a bucket's stamp in ``forgotten``. It runs a second ahead, so that it is seldom written."""
        if stamp >= self.forgotten.get(bucket.name, 0):
            stamp += stamp_at(1000)
            self._engine.system_put(_EVICTED + bucket.name, stamp.to_bytes(8))
            self.forgotten[bucket.name] = stamp

    def give_up(self, node: NodeId, number: int) -> None:
        """Stop waiting for the ``Forget`` of some tombstones. Eviction or garbage collection finds them."""
        if (lot := self._lots.pop((node, number), None)) is not None:
            self.leaving.difference_update([item[0] for item in lot.items])
            self.leaving_bytes[lot.bucket.name] -= lot.size

    def give_up_overdue(self, *, all_of_them: bool = False) -> None:
        """Give up the lots whose ``Forget`` will not come."""
        now_ns = self._store.clock.monotonic_ns()
        for place in [place for place, lot in self._lots.items() if all_of_them or lot.until_ns < now_ns]:
            self.give_up(*place)


def tombstone_of(stored: bytes, least: int, floor: int, now_ms: int) -> bytes:
    """The tombstone that replaces a version set, with a timestamp of at least ``least``."""
    if typed.is_typed(stored) or versions.is_dead(stored):
        # The tombstone erases an elapsed expiry, so it must hide all that the expiry has hidden.
        floor = typed.glance(stored, floor, now_ms, False)[2]
    stamp = max(least, floor + 1, versions.stamp_max(stored) + 1)
    return versions.replace(stored, _ACTOR, stamp, versions.TOMBSTONE, 0, -1, b"", b"")


def _without(stored: bytes, dead: bytes, before: bytes) -> bytes:
    """Swap a tombstone for the values that it has replaced; empty if the set no longer has the tombstone."""
    values, (old_entries, old_values) = versions.decode(stored)[1], versions.decode(before)
    (tombstone,) = versions.decode(dead)[1]
    if tombstone not in values:
        return b""
    kept = {*values} - {tombstone}
    # A later total includes the earlier one of its series.
    series = {value.actor for value in kept if value.kind == typed.TOTAL}
    kept |= {value for value in old_values if value.actor not in series}
    # The tombstone's entries could cover values that only the quorum read has seen.
    seen = dict(old_entries)
    for value in kept:
        seen[value.actor] = max(value.stamp, seen.get(value.actor, 0))
    return versions.encode(sorted(seen.items()), sorted(kept))


def _may_have_parts(stored: bytes) -> bool:
    """Whether a key is a counter, a collection, or a number that another replica may have incremented."""
    start, stop = typed.glance(stored, 0, 0, False)[4:6]
    return typed.is_typed(stored) or _NUMBER.fullmatch(stored, start, stop) is not None


def _is_only_tombstone(stored: bytes | None, dead: bytes) -> bool:
    """Whether a record has no value, and nothing that is newer than a tombstone."""
    if stored is None:
        return False
    return stored == dead or (
        versions.is_dead(stored) and versions.stamp_max(stored) <= versions.stamp_max(dead)
    )
