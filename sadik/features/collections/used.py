"""A transaction's notes on the elements of one key.

This module is compiled (``used.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.kernels import collection_index as kernel
from sadik.node.data.records import Record

# These placeholders serve until the first element is used or changed. Reads of a whole collection use none.
_NO_RECORDS: Final[list[Record]] = []
_NO_CHANGES: Final[dict[Record, None]] = {}


class UsedElements:
    """The elements of one key in a transaction.

    Attributes:
        records: The elements that commands have used.
        unshown: The elements that have changed since ``shown`` was shown.
        shown: The collection with the transaction's changes; None until a command looks at it.
        is_shared: ``shown`` is the node's own collection.
        is_ended: A write to the key has ended all stored elements.
        is_compared: Replicas compare the stored collection, so nobody asks for single elements.
        witness: An element that was live when the transaction looked last.
        exists: Another node says that the stored collection has an element; None if no node has said so.
        read_in: The number of the last step that has read the whole collection.
        seen, seen_fingerprint: The stored collection that commands have looked at, and its fingerprint then.
        was_guarded: Whether the key had a guard when commands looked; None if they have not.
    """

    def __init__(self) -> None:
        self.records = _NO_RECORDS
        self.unshown = _NO_CHANGES
        self.shown: kernel.CollectionIndex | None = None
        self.is_shared = self.is_ended = self.is_compared = False
        self.witness: Record | None = None
        self.exists: bool | None = None
        self.read_in = -1
        self.seen: kernel.CollectionIndex | None = None
        self.seen_fingerprint = 0
        self.was_guarded: bool | None = None

    def add(self, record: Record) -> None:
        if self.records is _NO_RECORDS:
            self.records = [record]
        else:
            self.records.append(record)

    def note_change(self, record: Record) -> None:
        if self.unshown is _NO_CHANGES:
            self.unshown = {}
        self.unshown[record] = None

    def may_lapse(self) -> bool:
        """Whether all fields of a hash may expire, as far as ``Transaction.has_elements`` has seen."""
        if self.shown is not None:
            return self.shown.next_expiry() >= 0
        return self.witness is not None and self.witness.expires_at_ms != -1
