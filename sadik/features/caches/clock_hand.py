"""Victim selection: chooses the keys that a cache evicts. ``evictor.py`` calls ``choose``.

As in the CLOCK algorithm, a cursor (the hand) scans the bucket in a circle, in the order of digests. It reads
one page of records at a time, and takes the least used keys of each page according to ``recency.py``. So, as
in Redis, the order is approximated by sampling. Under a ``volatile`` policy the hand first collects a sample
of keys with a TTL, which may take many pages.

Garbage is chosen before live keys: flushed records, tombstones, and orphans, which are elements whose key has
no record.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Final, NamedTuple

import numpy as np

from sadik.env.entropy import Entropy, random_uint64
from sadik.features.caches.recency import Recency
from sadik.kernels import typed, versions
from sadik.node.buckets.properties import evicts_only_volatile, policy_of
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data.items import digest_of_name, has_value, key_name_of
from sadik.node.ranges import LAST_DIGEST, range_of
from sadik.storage.engine import Engine, Entry

RECORD_BYTES: Final = 40
"""The approximate bytes that an engine counts for a record in addition to its name and value."""

_KEYS_PER_VICTIM: Final = 4
"""The hand evicts at most one in this many live keys of a page."""
_PAGE_KEYS_MIN: Final = 32
_PAGE_KEYS_MAX: Final = 1024
_PAGE_BYTES: Final = 16 << 20
_MEASURED_ELEMENTS_MAX: Final = 2048
"""The hand takes no further key of a page once the chosen collections have this many elements."""


class EvictionChoice(NamedTuple):
    """The records of one page that the clock hand has chosen for eviction.

    Attributes:
        flushed: Records that the bucket's flush timestamp hides. They are removed without a tombstone.
        victims: Records to evict.
        with_elements: The digests of those records in ``victims`` that have elements.
        size, records: The approximate bytes and number of all chosen records, including their elements.
    """

    flushed: list[Entry]
    victims: list[Entry]
    with_elements: set[bytes]
    size: int
    records: int


class ClockHand:
    """The clock hand of one cache on one node: its position in the bucket, and its choice of keys.

    Attributes:
        tombstone_fraction: A moving average of the fraction of a page's bytes that is taken by tombstones
            which cannot be purged now. Under a ``volatile`` policy, plain keys without a TTL are not counted.
    """

    def __init__(self, engine: Engine, recency: Recency, bucket: Bucket, entropy: Entropy) -> None:
        self.tombstone_fraction = 0.0
        self._engine = engine
        self._recency = recency
        self._bucket = bucket
        self._entropy = entropy
        self._after_element = b""
        # The digests of an incomplete sample, and the number of live keys that were scanned for it.
        self._sample: dict[bytes, None] = {}
        self._scanned = 0
        # The range of digests that the latest page covered. The hand starts at a random digest, which is 8
        # random bytes twice.
        self._page_start = self._page_end = 2 * random_uint64(entropy).to_bytes(8)

    @property
    def is_sampling(self) -> bool:
        """Whether the hand has found keys with a TTL, but too few to choose among them."""
        return bool(self._sample)

    def jump_if_overlapping(self, taken: Iterable[bytes]) -> None:
        """Jump to a random position if another node's hand has evicted keys of the latest page.

        A hand moves faster through a range that another hand has just thinned out. Without the jump, the
        hands of all replicas would therefore converge, and then choose the same keys. A page that wraps
        around the last digest never counts as overlapping, which only delays the jump.
        """
        if any(self._page_start < digest <= self._page_end for digest in taken):
            digest = 2 * random_uint64(self._entropy).to_bytes(8)
            # With ``together``, all keys are in one partition, so keep the bytes that select it.
            if self._bucket.properties.together:
                digest = self._page_end[:2] + digest[2:]
            self._page_start = self._page_end = digest

    def choose(
        self,
        wanted_bytes: int,
        awaiting_purge: Container[bytes],
        nominated: Container[bytes],
        now_ms: int,
        *,
        takes_tombstones: bool,
    ) -> EvictionChoice:
        """Choose about ``wanted_bytes`` from the next page. Garbage is chosen before any live key.

        Args:
            awaiting_purge: The digests of tombstones that an eviction in progress will remove. They are
                skipped.
            nominated: The digests of keys whose coordinators have yet to decide (``volatile_eviction.py``).
            takes_tombstones: Tombstones can be purged now, so evicting them frees space.
        """
        engine, bucket = self._engine, self._bucket
        element_bytes = engine.count_bytes(bucket.space | ELEMENTS)
        stored = engine.count_bytes(bucket.space) + element_bytes
        # Size the page so that its least used quarter frees about the wanted bytes. While a sample is
        # incomplete, pages grow with the number of keys scanned for it.
        count = _KEYS_PER_VICTIM * (1 + wanted_bytes * engine.count(bucket.space) // max(stored, 1))
        page = self._next_page(min(max(count, self._scanned, _PAGE_KEYS_MIN), _PAGE_KEYS_MAX))
        dead_bytes, flushed_at, needs_ttl = 0, bucket.flushed_at, evicts_only_volatile(bucket.properties)
        scanned = len(page)
        if needs_ttl:
            # A lasting value is a single live value without a TTL, which a volatile policy must keep.
            is_lasting = versions.is_lasting_value
            page = [
                entry
                for entry in page
                if not (is_lasting(entry.value or b"", flushed_at) or entry.digest in nominated)
            ]
        flushed: list[Entry] = []
        garbage = self._next_orphan() if element_bytes and not needs_ttl else []
        live: list[Entry] = []
        for entry in page:
            is_flushed = versions.timestamp_max(entry.value or b"") <= flushed_at
            if not (is_flushed or versions.is_dead(entry.value or b"")):
                live.append(entry)
            elif entry.digest in awaiting_purge:
                continue
            elif element_bytes and self._measure_elements(entry) != (0, 0):
                # A deleted or flushed key still has elements, which evicting it removes. A volatile policy
                # leaves them to garbage collection, because they may belong to a new collection without a TTL
                # whose head has not arrived yet.
                if not needs_ttl:
                    garbage.append(entry)
            elif is_flushed:
                flushed.append(entry)
            elif takes_tombstones:
                garbage.append(entry)
            else:
                dead_bytes += _size_of(entry)
        fraction = dead_bytes / sum(map(_size_of, page)) if dead_bytes else 0
        # Each page has a weight of 1/8.
        self.tombstone_fraction += (fraction - self.tombstone_fraction) / 8
        if needs_ttl:
            skipped_live_keys = scanned - len(page)
            live = self._extend_sample(live, skipped_live_keys + len(live), now_ms)
        else:
            self._sample, self._scanned = {}, 0
        # Take a quarter of the live keys, rounded up, and one fewer for each piece of garbage.
        live_quota = -(-len(live) // _KEYS_PER_VICTIM) - len(flushed) - len(garbage)
        return self._take(
            flushed, garbage, self._least_used(live, live_quota) if live_quota > 0 else [], wanted_bytes
        )

    def _extend_sample(self, live: list[Entry], scanned: int, now_ms: int) -> list[Entry]:
        """Add a page's keys with a TTL. Returns the sample once it is large enough or covers the bucket."""
        bucket = self._bucket
        with_ttl = {
            entry.digest: entry
            for entry in live
            if is_volatile(entry.value or b"", bucket.flushed_at, now_ms)
        }
        self._sample |= dict.fromkeys(with_ttl)
        self._scanned += scanned
        if len(self._sample) < _PAGE_KEYS_MIN and self._scanned < self._engine.count(bucket.space):
            return []
        earlier = self._engine.entries(
            b"".join([digest for digest in self._sample if digest not in with_ttl]), _PAGE_BYTES
        )
        self._sample, self._scanned = {}, 0
        return [
            *with_ttl.values(),
            *(entry for entry in earlier if entry.value and not versions.is_dead(entry.value)),
        ]

    def _least_used(self, live: list[Entry], count: int) -> list[Entry]:
        """Return the ``count`` keys that come first in the eviction order of the bucket's policy."""
        policy, flushed_at = policy_of(self._bucket.properties), self._bucket.flushed_at
        digests = b"".join([entry.digest for entry in live])
        timestamps = np.array([versions.timestamp_max(entry.value or b"") for entry in live], np.uint64)
        # ``np.lexsort`` sorts by the last array first, so the write timestamp only breaks ties.
        ranks = [timestamps, self._recency.ticks(digests)]
        if policy.endswith("lfu"):
            ranks.append(self._recency.counts(digests))
        elif policy.endswith("ttl"):
            ranks.append(
                np.array([typed.look(entry.value or b"", flushed_at, 0).expires_at_ms for entry in live])
            )
        elif policy.endswith("random"):
            ranks.append(np.frombuffer(self._entropy.random_bytes(8 * len(live)), np.int64))
        return [live[index] for index in np.lexsort(ranks)[:count].tolist()]

    def _take(
        self, flushed: list[Entry], garbage: list[Entry], least_used: list[Entry], wanted_bytes: int
    ) -> EvictionChoice:
        """Take the garbage and then the least used keys, until about ``wanted_bytes`` are chosen."""
        has_elements = self._engine.count_bytes(self._bucket.space | ELEMENTS) > 0
        size, measured = sum(map(_size_of, flushed)), 0
        victims: list[Entry] = []
        with_elements: set[bytes] = set()
        for entry in garbage + least_used:
            # Garbage is taken beyond ``wanted_bytes``, because it costs no live key.
            if measured >= _MEASURED_ELEMENTS_MAX or (size >= wanted_bytes and len(victims) >= len(garbage)):
                break
            victims.append(entry)
            size += _size_of(entry)
            element_count, element_bytes = self._measure_elements(entry) if has_elements else (0, 0)
            if element_count:
                with_elements.add(entry.digest)
                measured += element_count
                size += element_bytes
                if element_count == _MEASURED_ELEMENTS_MAX:
                    # The collection may have more elements than were measured, and free enough bytes alone.
                    size = max(size, wanted_bytes)
        return EvictionChoice(flushed, victims, with_elements, size, len(flushed) + len(victims) + measured)

    def _next_page(self, count: int) -> list[Entry]:
        """Advance the hand, and return the readable records. The scan wraps around at the last digest."""
        scan, space, after = self._engine.scan, self._bucket.space, self._page_end
        page = scan(after, LAST_DIGEST, count, _PAGE_BYTES, space)
        # A short page may have hit its limit of bytes, so wrap around only if no record follows it.
        if len(page) < count and not (page and scan(page[-1].digest, LAST_DIGEST, 1, 1, space)):
            page += scan(b"", after, count - len(page), _PAGE_BYTES, space)
        if page:
            self._page_start, self._page_end = after, page[-1].digest
        return [entry for entry in page if entry.value]

    def _next_orphan(self) -> list[Entry]:
        """Check the next collection's elements, and return a placeholder for their key if it is missing.

        A flush that is concurrent with writes leaves such orphans.
        """
        bucket = self._bucket
        elements = self._engine.scan(self._after_element, LAST_DIGEST, 1, 1, bucket.space | ELEMENTS)
        # One element per key is enough, so continue after this key's range of digests.
        self._after_element = range_of(elements[0].digest)[1] if elements else b""
        if not elements or not elements[0].value:
            return []
        name = key_name_of(elements[0].name)
        digest = digest_of_name(bucket, name)
        if any(entry.space == bucket.space for entry in self._engine.entries(digest)):
            return []
        return [Entry(digest, bucket.space, 0, name, b"")]

    def _measure_elements(self, key: Entry) -> tuple[int, int]:
        """Return the number and the bytes of a key's elements, reading at most one page of them."""
        space = self._bucket.space | ELEMENTS
        page = self._engine.scan(*range_of(key.digest), _MEASURED_ELEMENTS_MAX, _PAGE_BYTES, space)
        return len(page), sum(map(_size_of, page))


def is_volatile(stored: bytes, flushed_at: int, now_ms: int) -> bool:
    """Whether every value of a key has a TTL, including all siblings.

    An ``expires_at_ms`` of -1 means no TTL. A key without a live value counts as volatile.
    """
    if typed.is_typed(stored):
        view = typed.look(stored, flushed_at, now_ms)
        return view.expires_at_ms >= 0 or not has_value(view)
    return all(value.expires_at_ms >= 0 for value in versions.siblings(stored, flushed_at, now_ms))


def _size_of(entry: Entry) -> int:
    return RECORD_BYTES + len(entry.name) + len(entry.value or b"")
