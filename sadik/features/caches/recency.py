"""Access times and counts of the keys of caches, for an approximate LRU or LFU order.

``evictor.py`` records accesses, and ``clock_hand.py`` ranks keys by them. The table is in memory only, so a
read writes nothing to disk. Like a CPU cache it is set-associative: a key's digest selects a set of ``_WAYS``
slots, and a new key replaces the least recently used one of its set. A key that is not in the table counts as
unused.

Time is logical. Accesses are buffered, and each *tick* enters the buffered ones into the table.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import numpy.typing as npt

from sadik.kernels.buffers import Buffer
from sadik.storage.engine import DIGEST_BYTES

_Numbers = npt.NDArray[np.int64]

_WAYS: Final = 8
_KEYS_PER_SET_MAX: Final = 5
_SETS_MIN: Final = 1024
_TAG_BITS: Final = 24
"""A slot holds the tick of the last access, and in its low bits a tag of this many digest bits."""
_TAG: Final = (1 << _TAG_BITS) - 1
_COUNT_MAX: Final = 255
_HALVED_AFTER: Final = 8
"""The counts are halved after this many uses for each slot."""
_FREQUENT_TICKS: Final = 64
"""With ``keeps_frequent``, each counted use keeps a key in the table for this many more ticks."""
_NOTED_MAX: Final = 4096


class Recency:
    """A table of each key's last access, in 15 to 29 bytes per key. An element counts as its key."""

    def __init__(self) -> None:
        self._slots: _Numbers = np.zeros((_SETS_MIN, _WAYS), np.int64)
        self._noted = bytearray()
        self._noted_max = 0
        self._tick = 0
        # The access count of each slot's key. Counts are halved periodically, so that old accesses count
        # less.
        self._counts, self._counted = np.zeros((_SETS_MIN, _WAYS), np.uint8), 0
        # Set while a cache has an LFU policy, so that a scan does not push frequent keys out of the table.
        self.keeps_frequent = False
        self.fit(0)

    @property
    def now(self) -> int:
        """The logical time of the latest uses."""
        return self._tick

    def fit(self, keys: int) -> None:
        """Grow the table for a number of keys."""
        while keys > _KEYS_PER_SET_MAX * len(self._slots):
            # Doubling adds one bit to a key's set index. Both halves get a copy, so each key finds its slot.
            self._slots = np.concatenate((self._slots, self._slots))
            self._counts = np.concatenate((self._counts, self._counts))
        # Accesses within one tick are unordered, so a tick must cover only a small part of all keys.
        self._noted_max = DIGEST_BYTES * min(max(keys // 16, 64), _NOTED_MAX)

    def note(self, digests: Buffer) -> None:
        """Buffer an access to some keys. The table is updated in bulk, by ``tick``."""
        self._noted += memoryview(digests)
        if len(self._noted) >= self._noted_max:
            self.tick()

    def tick(self) -> None:
        """Enter the buffered uses into the table, under a new logical time."""
        if not self._noted:
            return
        sets, tags = self._sets_and_tags(bytes(self._noted))
        self._noted.clear()
        self._tick += 1
        self._counted += len(sets)
        if self._counted > _HALVED_AFTER * self._counts.size:
            self._counts >>= np.uint8(1)
            self._counted = 0
        # Each key takes the slot with its tag (marked -1), or else the oldest slot of its set. The tick is in
        # a slot's high bits, so the oldest slot has the lowest number.
        for _ in range(_WAYS):
            slots, new_slots = self._slots[sets], tags | self._tick << _TAG_BITS
            is_match = slots & _TAG == tags[:, None]
            if self.keeps_frequent:
                slots += self._counts[sets].astype(np.int64) * (_FREQUENT_TICKS << _TAG_BITS)
            slots[is_match] = -1
            ways = slots.argmin(axis=1)
            counts = np.where(slots.min(axis=1) < 0, self._counts[sets, ways], 0)
            self._slots[sets, ways], self._counts[sets, ways] = (
                new_slots,
                np.minimum(counts, _COUNT_MAX - 1) + 1,
            )
            # Two keys of one set may have chosen the same slot. The overwritten one tries again, as a new
            # key: if the slot was its own, it loses its count, like any key that is pushed out of the table.
            collided = self._slots[sets, ways] != new_slots
            if not collided.any():
                return
            sets, tags = sets[collided], tags[collided]

    def ticks(self, digests: bytes) -> _Numbers:
        """The tick of each key's latest use; 0 if none is known."""
        self.tick()
        sets, tags = self._sets_and_tags(digests)
        slots = self._slots[sets]
        ticks: _Numbers = (slots * (slots & _TAG == tags[:, None])).max(axis=1) >> _TAG_BITS
        return ticks

    def counts(self, digests: bytes) -> _Numbers:
        """The number of recent ticks in which each key was used."""
        self.tick()
        sets, tags = self._sets_and_tags(digests)
        matching = self._counts[sets] * (self._slots[sets] & _TAG == tags[:, None])
        counts: _Numbers = matching.max(axis=1).astype(np.int64)
        return counts

    def _sets_and_tags(self, digests: bytes) -> tuple[_Numbers, _Numbers]:
        """Return the set index and the tag of each digest."""
        # Bytes 2 to 7 are the same for a key and its elements, and do not depend on its placement.
        bits = np.frombuffer(digests, ">i8")[::2].astype(np.int64)
        return bits & (len(self._slots) - 1), bits >> _TAG_BITS & _TAG
