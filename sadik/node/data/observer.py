"""The hook for state that is derived from stored records, such as the collection cache.

This module is compiled (``observer.pxd``).
"""

from __future__ import annotations

from collections.abc import Sequence

from sadik.env.clock import Clock
from sadik.kernels import batch as columns
from sadik.node.buckets.bucket import Bucket
from sadik.node.data.records import Record


class WriteObserver:
    """Sees every change of the local replica, once per batch, and answers queries from its state.

    This base class keeps no state.
    """

    def update(self, batch: columns.Batch) -> None:
        """Apply the writes of a batch that the engine has stored."""

    def remove(self, digests: Sequence[bytes]) -> None:
        """Drop records that the engine has removed."""

    def forget_empty(self, digest: bytes) -> None:
        """Drop the state of a deleted key, unless it still has elements."""

    def clear(self) -> None:
        """Drop all state, because a whole bucket was replaced."""

    def has_elements(self, record: Record, bucket: Bucket, clock: Clock) -> bool:
        """Return True if this replica has a live element of a key.

        The base class serves a node without the collections feature, which writes no elements.
        """
        return False
