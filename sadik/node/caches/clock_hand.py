"""Chooses the keys that a cache evicts.

A clock hand scans the bucket in a circle, and takes the coldest keys of each page.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Final, NamedTuple

import numpy as np

from sadik.env.entropy import Entropy, random_uint64
from sadik.kernels import typed, versions
from sadik.node.buckets.properties import keeps_some_keys, policy_of
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.caches.recency import Recency
from sadik.node.data.items import digest_in, key_bytes
from sadik.node.data.ranges import LAST_DIGEST, range_of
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
        # The range of the latest page.
        self._before = self._after = 2 * random_uint64(entropy).to_bytes(8)

    def give_way(self, taken: Iterable[bytes]) -> None:
        """Jump to a random position if another node's hand has taken keys of the latest page.

        A hand is faster in the wake of another one. So all hands would meet, and then take the same keys.
        """
        if any(self._before < digest <= self._after for digest in taken):
            place = 2 * random_uint64(self._entropy).to_bytes(8)
            if self._bucket.properties.together:
                place = self._after[:2] + place[2:]
            self._before = self._after = place

    def choose(self, wanted: int, leaving: Container[bytes], *, takes_tombstones: bool) -> EvictionChoice:
        """Choose about ``wanted`` bytes from the next page. Records without a value go before any live key.

        Args:
            leaving: The digests of tombstones that will soon be removed.
        """
        engine, bucket = self._engine, self._bucket
        element_bytes = engine.count_bytes(bucket.space | ELEMENTS)
        stored = engine.count_bytes(bucket.space) + element_bytes
        count = _SAMPLES * (1 + wanted * engine.count(bucket.space) // max(stored, 1))
        page = self._next_page(min(max(count, _PAGE_KEYS_MIN), _PAGE_KEYS_MAX))
        stamps = [versions.stamp_max(entry.value or b"") for entry in page]
        flushed: list[Entry] = []
        useless = self._next_orphan() if element_bytes else []
        live: list[int] = []
        dead_bytes, floor = 0, bucket.floor
        for at, entry in enumerate(page):
            if stamps[at] > floor and not versions.is_dead(entry.value or b""):
                live.append(at)
            elif entry.digest in leaving:
                continue
            elif element_bytes and self._weigh(entry)[0]:
                useless.append(entry)
            elif stamps[at] <= floor:
                flushed.append(entry)
            elif takes_tombstones:
                useless.append(entry)
            else:
                dead_bytes += _size_of(entry)
        self.dead_share += ((dead_bytes and dead_bytes / sum(map(_size_of, page))) - self.dead_share) / 8
        policy, expiries = policy_of(bucket.properties), {}
        if keeps_some_keys(bucket.properties):
            expiries = {at: typed.look(page[at].value or b"", floor, 0).expires_at_ms for at in live}
            live = [at for at in live if expiries[at] >= 0]
            # Elements without a live key may be waiting for their head.
            useless = [one for one in useless if one.value and not (element_bytes and self._weigh(one)[0])]
        if (room := -(-len(live) // _SAMPLES) - len(flushed) - len(useless)) <= 0:
            return self._take(flushed, useless, [], wanted)
        digests = b"".join([page[at].digest for at in live])
        # The last of these decides first.
        ranks = [np.array(stamps, np.uint64)[live], self._recency.ticks(digests)]
        if policy.endswith("lfu"):
            ranks.append(self._recency.counts(digests))
        elif policy.endswith("ttl"):
            ranks.append(np.array([expiries[at] for at in live]))
        elif policy.endswith("random"):
            ranks.append(np.frombuffer(self._entropy.random_bytes(8 * len(live)), np.int64))
        order = np.lexsort(ranks)[:room]
        return self._take(flushed, useless, [page[live[at]] for at in order.tolist()], wanted)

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


def _size_of(entry: Entry) -> int:
    return RECORD_BYTES + len(entry.name) + len(entry.value or b"")
