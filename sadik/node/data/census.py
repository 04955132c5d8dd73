"""Tombstone purging during an outage: the records that existed when some members became unreachable.

A tombstone is normally purged after a *proof* that all members have it (``node/purging``), so a member that
is down would block all purging. But an absent member cannot hold a value that the others first write after it
left.

The *census* is a compact set of the records that existed at that time. The tombstone of a record outside the
census may be purged after a *partial proof* among the connected members. ``purging/partial.py`` takes the
census by scanning the store, and runs these proofs.

Invariant: the set may have false positives, but never false negatives, which could resurrect deleted data.
That holds once the scan is complete, and only then does the census become ``Store.census``.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final
from zlib import crc32

from sadik.kernels import versions
from sadik.node.buckets.bucket import ELEMENTS
from sadik.node.data.items import KEY_DIGEST_BYTES, Item, is_element
from sadik.node.data.pruning import is_proven

_ABSENT_MARK: Final = 256
"""A reserved actor ID. In a version vector it marks a write that may supersede an absent member's value.

Real actors are random 64-bit numbers, so any small unused number serves. It is stored, and must not change.
"""


class Census:
    """An approximate set of records, with a four-byte checksum for each.

    A false positive, about one in a million, only keeps a tombstone for longer.

    Attributes:
        last: The digest that the scan has reached.
        proven: Like ``Store.proven``, but only among the connected members.
        purged_before: The partial proofs of earlier censuses have purged tombstones below this timestamp.
    """

    def __init__(self) -> None:
        self.last = b""
        self.proven = self.purged_before = 0
        # For each page of the scan, its last digest and its concatenated checksums.
        self._page_ends: list[bytes] = []
        self._pages: list[bytes] = []
        self._pinned: set[bytes] = set()

    def add_page(self, records: Sequence[tuple[bytes, int]]) -> None:
        """Add the scan's next page of (digest, space or 0 if unknown) pairs: ascending, and not empty.

        Every record adds the first half of its digest, which stands for its key, whose tombstone would hide
        an element. So ``has`` finds a key in the first page that has any record of it.
        """
        keys = dict.fromkeys(digest[:KEY_DIGEST_BYTES] for digest, _ in records)
        # A record of unknown space may be an element, so it is entered in both forms.
        elements = [digest for digest, space in records if space & ELEMENTS or not space]
        self.last = records[-1][0]
        self._page_ends.append(self.last)
        self._pages.append(b"".join(map(_checksum, [*keys, *elements])))

    def pin(self, digest: bytes) -> None:
        """Add a single record, wherever the scan is, because a hint for it stays (``purging/partial.py``).

        Unlike ``add_page``, this does not add an element's key. If that key's tombstone hid the hinted value,
        the hint would be obsolete, and be discarded.
        """
        self._pinned.add(digest)

    def has(self, digest: bytes, name: bytes) -> bool:
        """Return True if a record may be in the census. Keys are looked up by half their digest."""
        lookup = digest if is_element(name) else digest[:KEY_DIGEST_BYTES]
        page = bisect_left(self._page_ends, lookup)
        # A match that straddles two checksums is only one more false positive.
        is_scanned = page < len(self._pages) and _checksum(lookup) in self._pages[page]
        return is_scanned or digest in self._pinned

    def may_purge(self, item: Item, below: int) -> bool:
        """Return True for a tombstone ``below`` a proof that cannot supersede a value on an absent member."""
        digest, name, stored = item
        return (
            versions.is_dead(stored)
            and not self.has(digest, name)
            and is_proven(stored, below)
            and _ABSENT_MARK not in dict(versions.context(stored))
        )


def marked_foreign(context: versions.Entries) -> versions.Entries:
    """Mark a context that a client may have brought from the other side of a network partition.

    A tombstone that is written with it is kept until a proof by all members. The context must not be empty.
    """
    return sorted({**dict(context), _ABSENT_MARK: max(timestamp for _, timestamp in context)}.items())


def _checksum(digest: bytes) -> bytes:
    return crc32(digest).to_bytes(4)
