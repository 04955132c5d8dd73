"""Lists the engine's spaces that a scan must skip to read only the buckets with one N.

A *space* is the number under which the engine stores a bucket's records (``registry.py``). Each bucket has
two: ``space`` for its keys, and ``space | ELEMENTS`` for the elements of its collections.
"""

from __future__ import annotations

from sadik.members.copies import Copies
from sadik.node.buckets.registry import ELEMENTS, BucketRegistry


class SkippedSpaces:
    """Computes the spaces to skip for each N, and caches them until any bucket changes."""

    def __init__(self, buckets: BucketRegistry) -> None:
        self.buckets = buckets
        self._revision = -1
        self._by_n: dict[Copies, list[int]] = {}

    def for_copies(self, n: Copies) -> list[int]:
        """Return the spaces to skip: other N, strongly consistent buckets, flushed data and staged copies."""
        # `retiring` has the spaces of flushed buckets that the engine still holds. It shrinks without any
        # change of a bucket, so it is not cached.
        unused = [*self.buckets.retiring, *self.buckets.staged_spaces()]
        if all(
            properties.n == n and not properties.consistent
            for properties in self.buckets.distinct_properties()
        ):
            return unused
        if self._revision != self.buckets.revision:
            self._revision = self.buckets.revision
            self._by_n = {}
        if n not in self._by_n:
            buckets = map(self.buckets.get, self.buckets.names())
            spaces = [bucket.space for bucket in buckets if bucket.properties.n != n or bucket.is_strong]
            self._by_n[n] = [*spaces, *(space | ELEMENTS for space in spaces)]
        return [*self._by_n[n], *unused]
