"""Loans: the guards of watched keys (``commands/watching.py``), and list elements that SADIK.LEND hides.

Only nodes of earlier versions send that command, for their blocking pops. A loan is kept in the memory of the
key's coordinator only. If it ends, or the coordinator dies, the next pop gets the element.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence

from sadik.env.listeners import Listeners
from sadik.node.data.items import token_of


class Loans:
    """The lent elements of all lists.

    Args:
        now_ns: Gives the monotonic time.
        length_ms: The duration of a loan.
    Attributes:
        check_new: Takes a bucket and a key, and raises ``Misrouted`` if this node must not begin a loan.
        on_overdue: Called when elements show again without a write.
    """

    def __init__(self, now_ns: Callable[[], int], length_ms: int) -> None:
        self.check_new: Callable[[bytes, bytes], None] | None = None
        self.on_overdue: Listeners[[]] = Listeners()
        self._now_ns = now_ns
        self._length_ns = length_ms * 1_000_000
        # By the token of the key and by position, the end of the loan.
        self._lent: dict[int, dict[bytes, int]] = {}
        self._ends: deque[tuple[int, int, Sequence[bytes]]] = deque()
        self.is_empty = True

    def set_length(self, length_ms: int) -> None:
        """Change the duration of later loans. A shorter loan may last until the earlier ones have ended."""
        self._length_ns = length_ms * 1_000_000

    def of(self, digest: bytes) -> Collection[bytes]:
        """The positions that are lent of the list with this digest."""
        return self._lent.get(token_of(digest), ()) if self._lent else ()

    def all(self) -> set[tuple[int, bytes, int]]:
        """All present loans, each as a tuple that differs from that of any later loan."""
        return {(token, *loan) for token, lent in self._lent.items() for loan in lent.items()}

    def add(self, digest: bytes, positions: Sequence[bytes]) -> None:
        if positions:
            token, end_ns = token_of(digest), self._now_ns() + self._length_ns
            self._lent.setdefault(token, {}).update(dict.fromkeys(positions, end_ns))
            self.is_empty = False
            # The collector of cycles ignores tuples of bytes, and these stay for the whole duration.
            self._ends.append((end_ns, token, tuple(positions)))

    def end(self, digest: bytes, positions: Sequence[bytes]) -> None:
        """End loans before their time."""
        self._end(token_of(digest), positions)

    def end_overdue(self, now_ns: int) -> Iterator[int]:
        """End the loans whose time is over, and yield the tokens of their keys."""
        while self._ends and self._ends[0][0] <= now_ns:
            end_ns, token, positions = self._ends.popleft()
            lent = self._lent.get(token, {})
            if overdue := [position for position in positions if lent.get(position) == end_ns]:
                self._end(token, overdue)
                self.on_overdue()
                yield token

    def _end(self, token: int, positions: Sequence[bytes]) -> None:
        lent = self._lent.get(token, {})
        for position in positions:
            lent.pop(position, None)
        if not lent:
            self._lent.pop(token, None)
            self.is_empty = not self._lent
