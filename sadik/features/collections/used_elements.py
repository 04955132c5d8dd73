"""The state that a ``Transaction`` keeps for the elements of one key, in ``Record.collection``.

The transaction (``features/transactions/transaction.py``) uses it to show commands their own uncommitted
changes of a collection, and to validate at its commit that the collection has not changed. A *step* is one
client command. A *guard* is a lease on a watched key (``watch_guards.py``).

This module is compiled (``used_elements.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.kernels import collection_index as kernel
from sadik.node.data.records import Record

# Shared empty placeholders, which save allocations: a read of a whole collection needs neither.
_NO_RECORDS: Final[list[Record]] = []
_NO_CHANGES: Final[dict[Record, None]] = {}


class UsedElements:
    """The elements of one key in a transaction.

    Attributes:
        records: The elements that commands have used.
        unapplied: The changed elements that have not been applied to ``visible`` yet.
        visible: The collection as commands see it, with the transaction's changes; None until one reads it.
        is_shared: ``visible`` is the collection in the node's cache, and not a private copy.
        is_ended: A write to the key has hidden all stored elements.
        is_compared: The whole collection is compared with the replicas, so single elements need no quorum
            read.
        witness: An element that was live when the transaction last checked, and so proves that the key
            exists.
        exists: Another node's report on whether the stored collection has an element; None without one.
        read_in: The number of the last step that has read the whole collection.
        seen, seen_fingerprint: The stored collection that commands have read, and its fingerprint at that
            time.
        was_guarded: Whether the key had a guard when commands checked; None if they have not.
    """

    def __init__(self) -> None:
        self.records = _NO_RECORDS
        self.unapplied = _NO_CHANGES
        self.visible: kernel.CollectionIndex | None = None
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
        if self.unapplied is _NO_CHANGES:
            self.unapplied = {}
        self.unapplied[record] = None

    def may_expire_fields(self) -> bool:
        """Whether all fields of a hash may expire, as far as ``Transaction.has_elements`` has seen."""
        if self.visible is not None:
            return self.visible.next_expiry() >= 0
        return self.witness is not None and self.witness.expires_at_ms != -1
