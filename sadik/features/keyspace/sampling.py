"""Picks a random key of a bucket, for RANDOMKEY.

A draw lists the few keys that follow a random position in digest order, and chooses one of them. Hash tags,
slots and ``together`` crowd keys into narrow ranges that share a digest prefix, and a draw over all positions
would find only the first keys of such a range. So a further draw is made within the range of the key that was
found. A *position* is the leading ``POSITION_BITS`` bits of a digest, as in the cursor of SCAN.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import numpy as np

from sadik.env.entropy import Entropy, random_uint64
from sadik.errors import Unavailable
from sadik.members.view import View
from sadik.node.buckets.registry import Bucket, BucketRegistry
from sadik.node.data.items import digest_of_key
from sadik.node.keyspace.cursors import POSITION_BITS, position_of
from sadik.node.keyspace.listing import BucketLister

_CHOICES: Final = 8
"""The number of keys per draw. With only one, a key right after another would seldom be drawn."""
_TAG_BITS: Final = 16
"""The number of leading digest bits that keys with the same hash tag share, with ``tags``."""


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
        """Return a random key, or None if the bucket is empty. Raises as ``BucketLister.page_at``."""
        bucket = self._buckets.get(name)
        # The first draw has a prefix of 0 bits, and so covers all positions.
        keys = await self._following(bucket, 0, 0)
        for bits in self._shared_bits(bucket):
            if len(keys) < _CHOICES:
                # These are all keys of the range, or all that can be reached.
                break
            key = self._choose(keys)
            prefix = position_of(digest_of_key(bucket, key)) >> (POSITION_BITS - bits)
            keys = await self._following(bucket, prefix, bits) or [key]
        return self._choose(keys) if keys else None

    def _shared_bits(self, bucket: Bucket) -> list[int]:
        """Return the bit lengths of the prefixes that many digests may share: partition, then tag."""
        properties, bits = bucket.properties, self._view().partition_bits
        if properties.together or properties.slots:
            return [bits]
        return [bits, _TAG_BITS] if properties.tags else []

    def _choose(self, keys: list[bytes]) -> bytes:
        return keys[random_uint64(self._entropy) % len(keys)]

    async def _following(self, bucket: Bucket, prefix: int, bits: int) -> list[bytes]:
        """Return up to ``_CHOICES`` keys after a random position within a prefix, wrapping around."""
        size = 1 << (POSITION_BITS - bits)
        low, partition_bits = prefix * size, self._view().partition_bits
        start = low + random_uint64(self._entropy) % size
        # A mask of the one partition that has the prefix; None for all partitions.
        partitions = None
        if bits:
            partition = low >> (POSITION_BITS - partition_bits)
            partitions = np.arange(1 << partition_bits) == partition
        keys: list[bytes] = []
        try:
            for cursor, stop in ((start, low + size), (low, start)):
                while cursor < stop and len(keys) < _CHOICES:
                    page = await self._page(bucket.name, cursor, _CHOICES - len(keys), partitions)
                    keys += [key for key in page.keys if position_of(digest_of_key(bucket, key)) < stop]
                    # A cursor of 0 means that no keys follow.
                    cursor = page.cursor or stop
        except Unavailable:
            if not keys:
                raise
        return keys
