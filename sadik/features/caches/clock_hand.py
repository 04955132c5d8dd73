"""Chooses the keys that a cache evicts.

A clock hand scans the bucket in a circle, and takes the coldest keys of each page. Under a ``volatile``
policy it first collects a sample of keys with a TTL, which may take many pages.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Final, NamedTuple

import numpy as np

from sadik.env.entropy import Entropy, random_uint64
from sadik.features.caches.recency import Recency
from sadik.kernels import typed, versions
from sadik.node.buckets.properties import keeps_some_keys, policy_of
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data.items import digest_in, has_value, key_bytes
from sadik.node.ranges import LAST_DIGEST, range_of
from sadik.storage.engine import Engine, Entry

RECORD_BYTES: Final = 40
"""The approximate bytes that an engine counts for a record, beside its name and its value."""

_SAMPLES: Final = 4
"""The hand evicts at most one in this many live keys of a page."""
_PAGE_KEYS_MIN: Final = 32
_PAGE_KEYS_MAX: Final = 1024
_PAGE_BYTES: Final = 16 << 20
_WEIGHED_MAX: Final = 2048
"""The hand takes no further key of a page once its collections have this many elements."""


class EvictionChoice(NamedTuple):
    """The records of one page that the clock hand has chosen for eviction.

    Attributes:
        flushed: Records that the bucket's floor hides. They need no tombstone.
        cold: Records to evict.
        with_elements: The digests of those that have elements.
        size, records: The approximate bytes and number of all these, with their elements.
    """

    flushed: list[Entry]
    cold: list[Entry]
    with_elements: set[bytes]
    size: int
    records: int


class ClockHand:
    """The clock hand of one cache on one node: its position in the bucket, and its choice of keys.

    Attributes:
        dead_share: The share of tombstones in the bytes of the keys of the latest pages.
    """

    def __init__(self, engine: Engine, recency: Recency, bucket: Bucket, entropy: Entropy) -> None:
        self.dead_share = 0.0
        self._engine = engine
        self._recency = recency
        self._bucket = bucket
        self._entropy = entropy
        self._after_element = b""
        # The digests of an incomplete sample, and the number of live keys that were scanned for it.
        self._sample: dict[bytes, None] = {}
        self._scanned = 0
        # The range of the latest page.
        self._before = self._after = 2 * random_uint64(entropy).to_bytes(8)

    @property
    def is_sampling(self) -> bool:
        """Whether the hand has found keys with a TTL, but too few to choose among them."""
        return bool(self._sample)

    def give_way(self, taken: Iterable[bytes]) -> None:
        """Jump to a random position if another node's hand has taken keys of the latest page.

        A hand is faster in the wake of another one. So all hands would meet, and then take the same keys.
        """
        if any(self._before < digest <= self._after for digest in taken):
            place = 2 * random_uint64(self._entropy).to_bytes(8)
            if self._bucket.properties.together:
                place = self._after[:2] + place[2:]
            self._before = self._after = place

    def choose(
        self,
        wanted: int,
        leaving: Container[bytes],
        nominated: Container[bytes],
        now_ms: int,
        *,
        takes_tombstones: bool,
    ) -> EvictionChoice:
        """Choose about ``wanted`` bytes from the next page. Records without a value go before any live key.

        Args:
            leaving: The digests of tombstones that will soon be removed.
            nominated: The digests of keys whose coordinators have yet to decide.
        """
        engine, bucket = self._engine, self._bucket
        element_bytes = engine.count_bytes(bucket.space | ELEMENTS)
        stored = engine.count_bytes(bucket.space) + element_bytes
        count = _SAMPLES * (1 + wanted * engine.count(bucket.space) // max(stored, 1))
        page = self._next_page(min(max(count, self._scanned, _PAGE_KEYS_MIN), _PAGE_KEYS_MAX))
        dead_bytes, floor, needs_ttl = 0, bucket.floor, keeps_some_keys(bucket.properties)
        scanned = len(page)
        if needs_ttl:
            is_lasting = versions.is_lasting_value
            page = [
                one for one in page if not (is_lasting(one.value or b"", floor) or one.digest in nominated)
            ]
        flushed: list[Entry] = []
        useless = self._next_orphan() if element_bytes and not needs_ttl else []
        live: list[Entry] = []
        for entry in page:
            is_flushed = versions.stamp_max(entry.value or b"") <= floor
            if not (is_flushed or versions.is_dead(entry.value or b"")):
                live.append(entry)
            elif entry.digest in leaving:
                continue
            elif element_bytes and self._weigh(entry)[0]:
                if not needs_ttl:
                    useless.append(entry)
            elif is_flushed:
                flushed.append(entry)
            elif takes_tombstones:
                useless.append(entry)
            else:
                dead_bytes += _size_of(entry)
        self.dead_share += ((dead_bytes and dead_bytes / sum(map(_size_of, page))) - self.dead_share) / 8
        if needs_ttl:
            live = self._extend_sample(live, scanned - len(page) + len(live), now_ms)
        else:
            self._sample, self._scanned = {}, 0
        room = -(-len(live) // _SAMPLES) - len(flushed) - len(useless)
        return self._take(flushed, useless, self._coldest(live, room) if room > 0 else [], wanted)

    def _extend_sample(self, live: list[Entry], scanned: int, now_ms: int) -> list[Entry]:
        """Add a page's keys with a TTL. Returns the sample once it is large enough or covers the bucket."""
        bucket = self._bucket
        found = {one.digest: one for one in live if is_volatile(one.value or b"", bucket.floor, now_ms)}
        self._sample |= dict.fromkeys(found)
        self._scanned += scanned
        if len(self._sample) < _PAGE_KEYS_MIN and self._scanned < self._engine.count(bucket.space):
            return []
        earlier = self._engine.entries(
            b"".join([one for one in self._sample if one not in found]), _PAGE_BYTES
        )
        self._sample, self._scanned = {}, 0
        return [*found.values(), *(one for one in earlier if one.value and not versions.is_dead(one.value))]

    def _coldest(self, live: list[Entry], count: int) -> list[Entry]:
        policy, floor = policy_of(self._bucket.properties), self._bucket.floor
        digests = b"".join([entry.digest for entry in live])
        stamps = np.array([versions.stamp_max(entry.value or b"") for entry in live], np.uint64)
        # The last of these decides first.
        ranks = [stamps, self._recency.ticks(digests)]
        if policy.endswith("lfu"):
            ranks.append(self._recency.counts(digests))
        elif policy.endswith("ttl"):
            ranks.append(np.array([typed.look(entry.value or b"", floor, 0).expires_at_ms for entry in live]))
        elif policy.endswith("random"):
            ranks.append(np.frombuffer(self._entropy.random_bytes(8 * len(live)), np.int64))
        return [live[at] for at in np.lexsort(ranks)[:count].tolist()]

    def _take(
        self, flushed: list[Entry], useless: list[Entry], coldest: list[Entry], wanted: int
    ) -> EvictionChoice:
        has_elements = self._engine.count_bytes(self._bucket.space | ELEMENTS) > 0
        size, weighed = sum(map(_size_of, flushed)), 0
        cold: list[Entry] = []
        with_elements: set[bytes] = set()
        for entry in useless + coldest:
            if weighed >= _WEIGHED_MAX or (size >= wanted and len(cold) >= len(useless)):
                break
            cold.append(entry)
            size += _size_of(entry)
            if has_elements and (weight := self._weigh(entry))[0]:
                with_elements.add(entry.digest)
                weighed, size = weighed + weight[0], size + weight[1]
                if weight[0] == _WEIGHED_MAX:
                    # The rest of this collection may free all that is wanted.
                    size = max(size, wanted)
        return EvictionChoice(flushed, cold, with_elements, size, len(flushed) + len(cold) + weighed)

    def _next_page(self, count: int) -> list[Entry]:
        """The next readable keys. The scan wraps around at the last digest."""
        scan, space, after = self._engine.scan, self._bucket.space, self._after
        page = scan(after, LAST_DIGEST, count, _PAGE_BYTES, space)
        if len(page) < count and not (page and scan(page[-1].digest, LAST_DIGEST, 1, 1, space)):
            page += scan(b"", after, count - len(page), _PAGE_BYTES, space)
        if page:
            self._before, self._after = after, page[-1].digest
        return [entry for entry in page if entry.value]

    def _next_orphan(self) -> list[Entry]:
        """The key of the next elements, if it has no record. A flush during writes leaves such orphans."""
        bucket = self._bucket
        found = self._engine.scan(self._after_element, LAST_DIGEST, 1, 1, bucket.space | ELEMENTS)
        self._after_element = range_of(found[0].digest)[1] if found else b""
        if not found or not found[0].value:
            return []
        name = found[0].name[: key_bytes(found[0].name)]
        digest = digest_in(bucket, name)
        if any(entry.space == bucket.space for entry in self._engine.entries(digest)):
            return []
        return [Entry(digest, bucket.space, 0, name, b"")]

    def _weigh(self, key: Entry) -> tuple[int, int]:
        """The number and the bytes of a key's first elements."""
        space = self._bucket.space | ELEMENTS
        page = self._engine.scan(*range_of(key.digest), _WEIGHED_MAX, _PAGE_BYTES, space)
        return len(page), sum(map(_size_of, page))


def is_volatile(stored: bytes, floor: int, now_ms: int) -> bool:
    """Whether a key has no value without a TTL, not even among its siblings."""
    if typed.is_typed(stored):
        view = typed.look(stored, floor, now_ms)
        return view.expires_at_ms >= 0 or not has_value(view)
    return all(value.expires_at_ms >= 0 for value in versions.siblings(stored, floor, now_ms))


def _size_of(entry: Entry) -> int:
    return RECORD_BYTES + len(entry.name) + len(entry.value or b"")
