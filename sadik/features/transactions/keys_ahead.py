"""Read-ahead of the keys that a transaction is about to open (``Transaction.read_ahead``).

Reading the keys of many commands together is faster, because BLAKE3 hashes eight names at once, and the CPU
cache misses of a batch of reads overlap.

This module is compiled (``keys_ahead.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.kernels import digest
from sadik.node.buckets.bucket import Bucket
from sadik.storage.engine import ERROR, Engine

_BYTES_MAX: Final = 32 * 1024
"""Longer values gain nothing from a batch, and the transaction may end before it needs them."""
_SEARCHED_MAX: Final = 15
"""``find`` looks at this many keys. Keys that are already open are never looked up here."""
_ERROR: Final = ERROR


class KeysAhead:
    """Some keys of a bucket in the order of their use, with their stored version sets.

    The sets are a snapshot. The transaction stops using them once this node has written anything.

    Attributes:
        digests: The digests of the keys, packed.
    """

    def __init__(self, engine: Engine, bucket: Bucket, keys: list[bytes]) -> None:
        self._keys, name = keys, bucket.name
        self._names = [digest.address_name(name, key) for key in self._keys]
        self.digests = digest.key_digests(self._names, bucket.rule, bucket.hasher)
        result = engine.read_batch(len(keys), self.digests, _BYTES_MAX)
        self._taken, self._status, self._data = result.taken, bytes(result.status), bytes(result.data)
        self._offsets = bytes(result.offsets)
        self._at = -1

    def find(self, key: bytes) -> bool:
        """Advance to a key, if that same object is among the next ones. The other methods describe it."""
        for index in range(self._at + 1, min(len(self._keys), self._at + 1 + _SEARCHED_MAX)):
            if self._keys[index] is key:
                self._at = index
                return True
        return False

    def name(self) -> bytes:
        return self._names[self._at]

    def digest(self) -> bytes:
        digests = self.digests
        return digests[16 * self._at : 16 * self._at + 16]

    def stored(self) -> bytes | None:
        """Return the key's version set. A missing key gives ``b""``, and an unread key gives None."""
        # The batch read has stopped after ``_taken`` keys, at its limit of bytes.
        if self._at >= self._taken or self._status[self._at] == _ERROR:
            return None
        start, stop, data = self._offset(self._at), self._offset(self._at + 1), self._data
        return data[start:stop] if 0 <= start <= stop <= len(self._data) else None

    def _offset(self, number: int) -> int:
        """An item of ``ReadBatch.offsets``, which is a little-endian int64 and never negative."""
        offset = 0
        for at in range(8 * number + 7, 8 * number - 1, -1):
            offset = offset << 8 | self._offsets[at]
        return offset
