"""Gives a bucket ``updates=one`` before its first transaction on keys of several partitions.

Such a transaction is isolated only if no other node coordinates updates of its keys. While each node holds
all keys, one node can coordinate them all (``coordinator/routing.py``), and takes them over like any other
key (``node/takeover``). In a larger cluster the property changes no route, and marks the bucket as one that
needs ``together``.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from sadik.errors import StorageError, Unavailable
from sadik.members.view import View
from sadik.node.buckets.registry import Bucket, BucketRegistry
from sadik.node.data.items import digest_in_bucket
from sadik.node.whole_buckets.pauses import LEVEL

log = logging.getLogger("sadik.buckets")

_RETRY_NS: Final = 1_000_000_000


class OneCoordinator:
    """Switches a bucket to ``updates=one``.

    Attributes:
        check_level: ``Membership.check_level``, for the members that have told their versions.
    """

    def __init__(self, view: Callable[[], View], buckets: BucketRegistry, now_ns: Callable[[], int]) -> None:
        self.check_level: Callable[[int, str], None] = lambda level, what: None
        self._view = view
        self._buckets = buckets
        self._now_ns = now_ns
        self._unable_until_ns = 0

    def is_needed(self, bucket: Bucket, keys: Sequence[bytes]) -> bool:
        """Return True if a transaction on some keys must come after ``switch``."""
        if not bucket.is_undecided or bucket.stops_writes or self._now_ns() < self._unable_until_ns:
            return False
        partition_of = self._view().partition_of
        first = partition_of(digest_in_bucket(bucket, keys[0]))
        if all(partition_of(digest_in_bucket(bucket, key)) == first for key in keys[1:]):
            return False
        try:
            self.check_level(LEVEL, "buckets with one coordinator")
        except Unavailable:
            return False
        return True

    def switch(self, name: bytes) -> None:
        """Give a bucket the property, unless it has a value of ``updates`` by now.

        Raises:
            LimitReached: The bucket does not exist, and no more can be made.
        """
        try:
            bucket = self._buckets.for_write(name)
            if bucket.is_undecided and not bucket.stops_writes:
                # The least stamp, so that this change never undoes one of an operator.
                self._buckets.set_properties(name, msgspec.structs.replace(bucket.properties, updates="one"))
                log.info("bucket %s has transactions on several partitions: updates=one", repr(name)[1:])
        except StorageError:
            # A full disk must not fail the transaction. Another node coordinates it, and makes the switch.
            self._unable_until_ns = self._now_ns() + _RETRY_NS
