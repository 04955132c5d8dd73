"""Marks, the version numbers that WATCH compares. A key gets a new mark when it really changes.

Adding an existing member to a set stores it again, so that it survives a concurrent remove. A sorted set does
the same for an unchanged score. As in Redis, these writes do not count as changes, and neither do writes to a
stream's consumer groups.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import count
from typing import Final

from sadik.features.collections.collection_cache import CollectionCache
from sadik.features.collections.stream_records import is_of_group
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed
from sadik.node.data import amounts
from sadik.node.data.change_feed import ChangeFeed
from sadik.node.data.items import half_of, key_bytes

MARKS_MAX: Final = 65_536
"""The most marks that a node keeps. It evicts the oldest first, and that mark's EXEC then fails."""


class WatchMarks:
    """Gives out the marks that WATCH compares, and drops a mark when its key changes.

    Args:
        run: A random number for this run of the node, so that marks are not reused after a restart.
    """

    def __init__(self, feed: ChangeFeed, cache: CollectionCache, run: int) -> None:
        self._feed = feed
        self._cache = cache
        # This run counts its marks from here, and ``is_own`` accepts the next 2**40 numbers. Dividing the
        # 64-bit ``run`` keeps all of them within the 64 bits that a message has for a mark.
        self._least = 1 + run // 4
        self._next = count(self._least).__next__
        # By the start of a key's digest: its mark, and the period in which that was issued.
        self._marks: OrderedDict[int, tuple[int, object]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._marks)

    def of(self, digest: bytes, period: object) -> int:
        """Return the mark of a key, and watch the key for changes.

        Args:
            period: Identifies a period in which this node sees all changes of the key. It is the layout, or
                the term of a strongly consistent partition. Another object gives a new mark, even if it is
                equal.
        """
        token = half_of(digest)
        if token in self._marks:
            mark, issued_in = self._marks.pop(token)
            if issued_in is not period:
                mark = self._next()
        else:
            self._feed.listen(token, self._on_change)
            mark = self._next()
        self._marks[token] = mark, period
        if len(self._marks) > MARKS_MAX:
            self._feed.unlisten(self._marks.popitem(last=False)[0], self._on_change)
        return mark

    def is_own(self, text: str) -> bool:
        """Return True if the first word of a ``Replication.watch_mark`` is a mark from this run."""
        number = text.partition(" ")[0]
        # A mark has at most 20 digits.
        return number.isdecimal() and len(number) < 21 and 0 <= int(number) - self._least < 1 << 40

    def forget(self, digest: bytes) -> None:
        """Invalidate a key's mark, because the key or one of its elements has changed."""
        if self._marks.pop(token := half_of(digest), None):
            self._feed.unlisten(token, self._on_change)

    def _on_change(self, digest: bytes, name: bytes, stored: bytes) -> None:
        """Drop the mark of a key whose record or element was written, unless the write changes nothing."""
        # An empty ``stored`` means that the record was removed, which always counts as a change.
        is_unchanged = stored and (
            is_of_group(name[key_bytes(name) :]) or self._is_same(digest, name, stored)
        )
        if not is_unchanged:
            self.forget(digest)

    def _is_same(self, digest: bytes, name: bytes, stored: bytes) -> bool:
        """Return True if a write stores a member of a set or sorted set as it was.

        The feed reports a write before the cache applies it, so the cached collection still has the old
        member. Without a cached collection the write counts as a change.
        """
        cached = self._cache.get(digest)
        if cached is None or cached.collection.kind not in (typed.SET, typed.SORTED):
            return False
        collection = cached.collection
        written = kernel.CollectionIndex(
            collection.key, collection.kind, collection.cleared_at, amounts.add_up, collection.hasher
        )
        written.put(digest, name, stored)
        member = name[len(collection.key) + 1 :]
        return member in written and written.get(member) == collection.get(member)
