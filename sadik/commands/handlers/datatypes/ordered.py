"""A handler's view of a list or a stream. Each element is a record whose name determines its order.

This module is compiled (``ordered.pxd``).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sadik.commands.core.arguments import default_expiry_ms
from sadik.commands.core.call import Call
from sadik.commands.handlers.datatypes.list_positions import POSITION_BYTES_MAX, between, pushed
from sadik.commands.handlers.datatypes.whole_collections import PART_BYTES, PART_ELEMENTS
from sadik.errors import LimitReached
from sadik.kernels import typed
from sadik.node.data.records import Record

Entry = tuple[bytes, bytes]
"""Position and value of an element."""

_LIST: Final = typed.LIST


class OrderedCollection:
    """The list, or stream, of a key. Raises ``WrongType`` if the key holds something else."""

    def __init__(self, call: Call, key_record: Record, kind: int = _LIST) -> None:
        self._call = call
        self._owner = key_record
        self._kind = kind
        self.members = self._call.transaction.whole_collection(self._owner, self._kind)
        self.length = 0 if self.members is None else len(self.members)

    def entries(self, first: int, stop: int) -> list[Entry]:
        return [] if self.members is None else self.members.entries(first, stop)

    def end(self, left: bool) -> bytes:
        """The position at one end; ``b""`` if there is no element."""
        if self.members is None:
            return b""
        return self.members.name_at(0 if left else self.length - 1)

    def at_end(self, count: int, left: bool) -> list[Entry]:
        """Up to ``count`` elements from one end, outermost first, and no more than fit into one commit."""
        count = min(count, PART_ELEMENTS, self.length)
        outermost = self.entries(0, count) if left else self.entries(self.length - count, self.length)
        if not left:
            outermost.reverse()
        return outermost if count <= 1 else outermost[: part_of([entry[1] for entry in outermost])]

    def pop(self, count: int, left: bool) -> list[bytes]:
        """Remove the elements of ``at_end``, and return their values."""
        entries = self.at_end(count, left)
        if entries:
            self._call.let_waiters_go_first(self._owner)
            self.remove(entries)
        return [entry[1] for entry in entries]

    def insert(self, rank: int, value: bytes) -> None:
        """Put a value before the element of a rank."""
        low = self.entries(rank - 1, rank)[0][0] if rank else b""
        high = self.entries(rank, rank + 1)[0][0] if rank < self.length else b""
        self.open()
        position = between(low, high, self._owner.dot_source.actor, self._owner.dot_source.timestamp_above(0))
        if len(position) > POSITION_BYTES_MAX:
            raise LimitReached("too many elements were inserted at the same position of this list")
        self.add(position, value)

    def push(self, values: list[bytes], left: bool) -> None:
        """Put values at one end, one after the other."""
        self.open()
        dot_source = self._owner.dot_source
        positions = pushed(self.end(left), len(values), dot_source.actor, dot_source.timestamp_above(0), left)
        for at in range(len(values)):
            self.add(positions[at], values[at])

    def add(self, position: bytes, value: bytes) -> None:
        """Write an element at a position that was never used."""
        self._call.transaction.new_element(self._owner, self._kind, position).put(value)

    def open(self) -> None:
        """Make the key a collection, unless it is one."""
        call, key_record = self._call, self._owner
        if self.members is None:
            key_record.open(self._kind, default_expiry_ms(call))

    def write(self, entries: Sequence[Entry]) -> None:
        for position, value in entries:
            self._call.transaction.element(self._owner, self._kind, position).put(value)

    def remove(self, entries: Sequence[Entry], keeps_key: bool = False) -> None:
        """Remove elements. Removing the last one also clears the key's expiry, unless ``keeps_key``."""
        for entry in entries:
            self._call.transaction.element(self._owner, self._kind, entry[0]).delete()
        if entries and len(entries) == self.length and not keeps_key and self._owner.expires_at_ms != -1:
            self._owner.expire(-1)


def part_of(values: list[bytes]) -> int:
    """The number of leading values that fit into one commit."""
    count = size = 0
    for value in values:
        count, size = count + 1, size + len(value)
        if count == PART_ELEMENTS or size >= PART_BYTES:
            break
    return count
