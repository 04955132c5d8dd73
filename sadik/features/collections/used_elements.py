"""The state that a ``Transaction`` keeps for the elements of one key, in ``Record.collection``.

The transaction (``features/transactions/reads.py``) uses it to show commands their own uncommitted changes
of a collection, and to validate at its commit that the collection has not changed. A *step* is one client
command. A *guard* is a lease on a watched key (``watch_guards.py``).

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
        records: The elements that commands have used. Change it only through ``add``.
        unapplied: The changed elements that ``visible`` lacks so far. Add to it only through ``note_change``.
        visible: The collection as commands see it, with the transaction's changes; None until one reads it.
        is_shared: ``visible`` outlives the transaction, which must revert each change that it applies to it.
        is_ended: A write to the key has hidden all stored elements.
        is_confirmed_or_listed: Other replicas have confirmed the whole collection, or will before the commit.
            Single elements then need no quorum read.
        live_element: An element that was live when the transaction last checked. It proves the key exists.
        reported_exists: Another node's report on whether the stored collection has an element, or None.
        read_in_step: The number of the last step that has read the whole collection.
        seen, seen_fingerprint: The stored collection that commands have read, and its fingerprint at that
            time.
        seen_guard: The id of the key's guard, or ``NO_GUARD``, when commands checked; None if they have not.
    """

    def __init__(self) -> None:
        self.records = _NO_RECORDS
        self.unapplied = _NO_CHANGES
        self.visible: kernel.CollectionIndex | None = None
        self.is_shared = self.is_ended = self.is_confirmed_or_listed = False
        self.live_element: Record | None = None
        self.reported_exists: bool | None = None
        self.read_in_step = -1
        self.seen: kernel.CollectionIndex | None = None
        self.seen_fingerprint = 0
        self.seen_guard: int | None = None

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
        """Return False if the hash cannot become empty by expiry. True means that some field has a TTL."""
        if self.visible is not None:
            return self.visible.next_expiry() >= 0
        return self.live_element is not None and self.live_element.expires_at_ms != -1


def kind_of(record: Record) -> int:
    """The kind of a key's collection; 0 if it has none. This is a faster ``Record.kind``."""
    record._glance()
    return record.seen_kind
