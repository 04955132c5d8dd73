"""The summary of a gossiped table, by which two nodes find the records that differ (``gossip.py``).

It is a hash tree of two levels. Each record has a fingerprint, and its key hashes to one of 256 slots. The
summary keeps the sum of all fingerprints, and a sum for each slot. Equal nodes compare 16 bytes. Other nodes
compare 2 KB to find the records to send. A change costs the same in a table of any size.

Changes are numbered, so a peer that is nearly up to date gets only the latest ones.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from itertools import takewhile
from typing import Final

from sadik.hashing.digest import BLAKE3

SLOTS: Final = 256
RECORDS_MAX: Final = 256
"""The most records of a table in one message, some milliseconds of merging. A slot is never divided."""

_SUM_MODULUS: Final = 1 << 128
_SLOT_MODULUS: Final = 1 << 64
_SUM: Final = struct.Struct("<Q")


class TableSummary:
    """Keeps the fingerprints of a table's records, their sums, and the numbers of the latest changes.

    Attributes:
        number: Number of changes so far.
    """

    def __init__(self) -> None:
        self.number = 0
        self._sum = 0
        self._digest = bytes(16)
        self._sums = bytearray(_SUM.size * SLOTS)
        # Only slots that have keys.
        self._slots: dict[int, dict[bytes, int]] = {}
        # By key, the number of its last change; the latest comes last.
        self._changes: dict[bytes, int] = {}

    def __len__(self) -> int:
        return len(self._changes)

    def __contains__(self, key: bytes) -> bool:
        return key in self._changes

    def put(self, key: bytes, record: bytes) -> None:
        """Note a new or changed record. ``record`` is its encoding for gossip, which includes the key."""
        number = BLAKE3.digest(key)[0]
        fingerprint = int.from_bytes(BLAKE3.digest(record), "little")
        slot = self._slots.setdefault(number, {})
        if not (change := fingerprint - slot.get(key, 0)):
            return
        slot[key] = fingerprint
        self._sum = (self._sum + change) % _SUM_MODULUS
        self._digest = self._sum.to_bytes(16, "little")
        at = _SUM.size * number
        _SUM.pack_into(self._sums, at, (_SUM.unpack_from(self._sums, at)[0] + change) % _SLOT_MODULUS)
        self.number += 1
        self._changes.pop(key, None)
        self._changes[key] = self.number

    def digest(self) -> bytes:
        """A digest of 16 bytes. Tables with equal records have equal digests."""
        return self._digest

    def slots(self) -> bytes:
        """Sum of each slot, 8 bytes each."""
        return bytes(self._sums)

    def since(self, number: int) -> Iterator[bytes]:
        """Keys whose records have changed after a number, the latest first."""
        return takewhile(lambda key: self._changes[key] > number, reversed(self._changes))

    def differing(self, theirs: bytes) -> list[bytes]:
        """Return the keys of the first slots whose sums differ: up to ``RECORDS_MAX``, or one whole slot."""
        selected: list[bytes] = []
        for keys in self._differing(theirs):
            if selected and len(selected) + len(keys) > RECORDS_MAX:
                break
            selected += keys
        return selected

    def _differing(self, peer_slots: bytes) -> Iterator[dict[bytes, int]]:
        for number in sorted(self._slots):
            at = _SUM.size * number
            if peer_slots[at : at + _SUM.size] != self._sums[at : at + _SUM.size]:
                yield self._slots[number]
