"""Sets a bucket to ``updates=one`` before its first transaction on keys of several partitions.

Such a transaction is isolated only if no other node coordinates updates of its keys. With ``updates=one``, a
single node coordinates all updates of the bucket (``routing_inputs.py``), and fails over like any other
coordinator (``node/takeover``). That works only while each node holds all keys. In a larger cluster the
property changes no route, and only marks the bucket as one that needs ``together`` (``scattering.py``).

A bucket is *undecided* while it has none of ``updates``, ``together`` and ``w=local``. An operator's setting
is never overridden.

This module is compiled (``one_coordinator.pxd``).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from sadik.errors import StorageError
from sadik.kernels import digest
from sadik.members.membership import Membership
from sadik.node.buckets.bucket import Bucket
from sadik.node.buckets.registry import BucketRegistry

log = logging.getLogger("sadik.buckets")

_RETRY_NS: Final = 1_000_000_000


class OneCoordinator:
    """Switches a bucket to ``updates=one``."""

    def __init__(self, members: Membership, buckets: BucketRegistry, now_ns: Callable[[], int]) -> None:
        self._members = members
        self._buckets = buckets
        self._now_ns = now_ns
        self._unable_until_ns = 0

    def is_needed(self, bucket: Bucket, keys: Sequence[bytes]) -> bool:
        """Whether ``switch`` must be called before a transaction on these keys."""
        if not bucket.is_undecided or _share_partition(bucket, keys, self._members.view.partition_bits):
            return False
        # The caller switches and then asks again. So the answer must be False while `switch` can do nothing,
        # or the transaction would never run.
        return not bucket.stops_writes and self._now_ns() >= self._unable_until_ns

    def switch(self, name: bytes) -> None:
        """Set ``updates=one``, unless the bucket is no longer undecided, or a conversion stops its writes.

        Raises:
            LimitReached: The bucket does not exist, and no more buckets can be created.
        """
        try:
            bucket = self._buckets.for_write(name)
            if bucket.is_undecided and not bucket.stops_writes:
                # Without a `timestamp` the change gets the lowest possible one, so it never undoes an
                # operator's.
                properties = msgspec.structs.replace(bucket.properties, updates="one")
                self._buckets.set_properties(name, properties, named=["updates"])
                log.info(
                    "bucket %s has transactions on several partitions, so it was switched to updates=one",
                    repr(name)[1:],
                )
        except StorageError:
            # A full disk must not fail the transaction. Another node coordinates it, and makes the switch.
            self._unable_until_ns = self._now_ns() + _RETRY_NS


def _share_partition(bucket: Bucket, keys: Sequence[bytes], bits: int) -> bool:
    """Whether all keys are in one of the ``2**bits`` partitions."""
    first = -1
    for key in keys:
        key_digest = digest.name_digest(digest.address_name(bucket.name, key), bucket.rule, bucket.hasher)
        partition = (key_digest[0] << 8 | key_digest[1]) >> (16 - bits)
        if first not in (-1, partition):
            return False
        first = partition
    return True
