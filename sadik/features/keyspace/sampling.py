"""Draws a random key of a bucket.

A draw chooses among the few keys that follow a random position. Tags, slots and ``together`` crowd keys into
narrow ranges of positions, and a draw from all positions finds only the first keys of such a range. So a
further draw looks into the range of the key that was found.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import numpy as np

from sadik.env.entropy import Entropy, random_uint64
from sadik.errors import Unavailable
from sadik.members.view import View
from sadik.node.buckets.registry import Bucket, BucketRegistry
from sadik.node.data.items import digest_in_bucket
from sadik.node.keyspace.listing import POSITION_BITS, BucketLister, position_of

_CHOICES: Final = 8
"""The number of keys in one draw. With only one, a key right behind another would seldom be drawn."""
_TAG_BITS: Final = 16
"""The first bits of a digest, which keys with one tag share in a bucket with ``tags``."""


class KeySampler:
    """Draws keys from the pages of a listing."""

    def __init__(
        self, listing: BucketLister, buckets: BucketRegistry, view: Callable[[], View], entropy: Entropy
    ) -> None:
        self._page = listing.page_at
        self._buckets = buckets
        self._view = view
        self._entropy = entropy

    async def random_key(self, name: bytes) -> bytes | None:
        """Some existing key, or None. Raises as ``BucketLister.page``."""
        bucket = self._buckets.get(name)
        keys = await self._following(bucket, 0, 0)
        for bits in self._shared_bits(bucket):
            if len(keys) < _CHOICES:
                # These are all keys of the range.
                break
            key = self._choose(keys)
            prefix = position_of(digest_in_bucket(bucket, key)) >> (POSITION_BITS - bits)
            keys = await self._following(bucket, prefix, bits) or [key]
        return self._choose(keys) if keys else None

    def _shared_bits(self, bucket: Bucket) -> list[int]:
        """The numbers of first bits in which many digests of a bucket may agree, ascending."""
        properties, bits = bucket.properties, self._view().partition_bits
        if properties.together or properties.slots:
            return [bits]
        return [bits, _TAG_BITS] if properties.tags else []

    def _choose(self, keys: list[bytes]) -> bytes:
        return keys[random_uint64(self._entropy) % len(keys)]

    async def _following(self, bucket: Bucket, prefix: int, bits: int) -> list[bytes]:
        """Some keys after a random position within a prefix. The scan wraps around at its end."""
        size = 1 << (POSITION_BITS - bits)
        low, partition_bits = prefix * size, self._view().partition_bits
        start = low + random_uint64(self._entropy) % size
        only = np.arange(1 << partition_bits) == low >> (POSITION_BITS - partition_bits) if bits else None
        keys: list[bytes] = []
        try:
            for cursor, stop in ((start, low + size), (low, start)):
                while cursor < stop and len(keys) < _CHOICES:
                    page = await self._page(bucket.name, cursor, _CHOICES - len(keys), only)
                    keys += [key for key in page.keys if position_of(digest_in_bucket(bucket, key)) < stop]
                    cursor = page.cursor or stop
        except Unavailable:
            if not keys:
                raise
        return keys
