"""The engine's spaces that a scan of the buckets with one N must skip."""

from __future__ import annotations

from sadik.members.copies import Copies
from sadik.node.buckets.registry import ELEMENTS, BucketRegistry


class SkippedSpaces:
    """Spaces of the buckets with another N, cached until any bucket changes."""

    def __init__(self, buckets: BucketRegistry) -> None:
        self.buckets = buckets
        self._digest = b""
        self._found: dict[Copies, list[int]] = {}

    def for_copies(self, n: Copies) -> list[int]:
        """The spaces of exact buckets, of buckets with another N, of flushed data and of staged copies."""
        unused = [*self.buckets.leaving, *self.buckets.staged_spaces()]
        if all(one.n == n and not one.consistent for one in self.buckets.kinds()):
            return unused
        digest = self.buckets.digest()
        if digest != self._digest:
            self._digest, self._found = digest, {}
        if n not in self._found:
            buckets = map(self.buckets.get, self.buckets.names())
            spaces = [bucket.space for bucket in buckets if bucket.properties.n != n or bucket.is_exact]
            self._found[n] = [*spaces, *(space | ELEMENTS for space in spaces)]
        return [*self._found[n], *unused]
