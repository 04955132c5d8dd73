"""Marks of watched keys. A key keeps its mark until the key really changes, and WATCH compares marks.

A set stores a member again that it has already, so that the member survives a concurrent remove. A sorted set
does the same for an unchanged score. As in Redis, these writes are no changes.

This module is compiled (``marks.pxd``).
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import count
from typing import Final

from sadik.kernels import batch as columns
from sadik.kernels import members as kernel
from sadik.kernels import typed
from sadik.node import amounts
from sadik.node.elements.index import MemberIndex
from sadik.node.elements.loans import token_of

MARKS_MAX: Final = 65_536
"""The most marks that a node keeps. It forgets the oldest one first, and that mark's EXEC then fails."""
_SIEVE_BYTES: Final = 1 << 16


class Marks:
    """The marks of one node.

    Args:
        run: A random number of this run of the node, so that no other run gives the same marks.
    """

    def __init__(self, index: MemberIndex, run: int) -> None:
        self._index = index
        self._least = 1 + run // 4
        self._next = count(self._least).__next__
        self._marks: OrderedDict[int, tuple[int, object]] = OrderedDict()
        # By two bytes of a key's digest, 1 if such a key may have a mark. So most writes need no lookup.
        self._sieve = bytearray()

    def __len__(self) -> int:
        return len(self._marks)

    def of(self, digest: bytes, reign: object) -> int:
        """The mark of a key.

        Args:
            reign: Stands for the time in which this node sees all changes of the key. Another one gives
                another mark.
        """
        if not self._marks:
            self._sieve = bytearray(_SIEVE_BYTES)
            self._index.listen(self._on_stored)
        self._sieve[digest[6] << 8 | digest[7]] = 1
        token = token_of(digest)
        known = self._marks.pop(token, None)
        mark = known[0] if known is not None and known[1] is reign else self._next()
        self._marks[token] = mark, reign
        if len(self._marks) > MARKS_MAX:
            self._marks.popitem(last=False)
        return mark

    def is_own(self, text: str) -> bool:
        """Whether a text begins with a mark that this run has given."""
        number = text.partition(" ")[0]
        return number.isdecimal() and len(number) < 21 and 0 <= int(number) - self._least < 1 << 40

    def forget(self, digest: bytes) -> None:
        """Note that a key has changed, or one of its elements."""
        if self._marks.pop(token_of(digest), None) and not self._marks:
            self._index.listen(self._on_stored, is_on=False)

    def _on_stored(self, batch: columns.Batch) -> None:
        for i in _sifted(batch, self._sieve):
            # A batch also has the reads that came with its writes.
            is_marked = token_of(batch.digest(i)) in self._marks
            if is_marked and (stored := batch.set(i)) and not self._is_same(batch, i, stored):
                self.forget(batch.digest(i))

    def _is_same(self, batch: columns.Batch, i: int, stored: bytes) -> bool:
        """Whether a write stores a member of a set or sorted set as it was."""
        kept = self._index.get(batch.digest(i))
        if kept is None or kept.members.kind not in (typed.SET, typed.SORTED):
            return False
        known, name = kept.members, batch.name(i)
        written = kernel.Members(known.key, known.kind, known.floor, amounts.add_up, known.hasher)
        written.put(batch.digest(i), name, stored)
        member = name[len(known.key) + 1 :]
        return member in written and written.get(member) == known.get(member)


def _sifted(batch: columns.Batch, sieve: bytearray) -> list[int]:
    """The operations whose keys may have a mark."""
    digests, found = batch.digests, []
    for i in range(batch.count):
        high, low = digests[16 * i + 6], digests[16 * i + 7]
        if sieve[high << 8 | low]:
            found.append(i)
    return found
