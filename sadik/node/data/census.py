"""The records that this node held once it had lost contact with some members.

Those members cannot hold a value that the others write later. So the tombstone of a record outside the census
may be purged without them (``purging/partial.py``).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final
from zlib import crc32

from sadik.kernels import versions
from sadik.node.buckets.facts import ELEMENTS
from sadik.node.data.items import KEY_DIGEST_BYTES, Item, key_bytes
from sadik.node.data.pruning import is_proven

_FOREIGN: Final = 256
"""The actor of no node. In a version vector it marks a write that may replace a value of an absent member."""


class Census:
    """A set of records in four bytes each. A false positive, one in a million, only keeps a tombstone.

    Attributes:
        last: The digest that the scan has reached.
        proven: Like ``Store.proven``, but among the connected members.
        purged_before: The partial proofs of earlier censuses have purged tombstones below this timestamp.
    """

    def __init__(self) -> None:
        self.last = b""
        self.proven = self.purged_before = 0
        self._page_ends: list[bytes] = []
        self._pages: list[bytes] = []
        self._pinned: set[bytes] = set()

    def add_page(self, records: Sequence[tuple[bytes, int]]) -> None:
        """Add the next digests in order, each with its space or 0.

        An element also adds its key, whose tombstone would hide it.
        """
        keys = dict.fromkeys(digest[:KEY_DIGEST_BYTES] for digest, _ in records)
        elements = [digest for digest, space in records if space & ELEMENTS or not space]
        self.last = records[-1][0]
        self._page_ends.append(self.last)
        self._pages.append(b"".join(map(_fingerprint, [*keys, *elements])))

    def pin(self, digest: bytes) -> None:
        """Add a single record."""
        self._pinned.add(digest)

    def has(self, digest: bytes, name: bytes) -> bool:
        wanted = digest if key_bytes(name) < len(name) else digest[:KEY_DIGEST_BYTES]
        page = bisect_left(self._page_ends, wanted)
        is_scanned = page < len(self._pages) and _fingerprint(wanted) in self._pages[page]
        return is_scanned or digest in self._pinned

    def may_purge(self, item: Item, proven: int) -> bool:
        """Return True for a tombstone below ``proven`` that replaces nothing on an absent member."""
        digest, name, stored = item
        return (
            versions.is_dead(stored)
            and not self.has(digest, name)
            and is_proven(stored, proven)
            and _FOREIGN not in dict(versions.context(stored))
        )


def marked_foreign(context: versions.Entries) -> versions.Entries:
    """Mark a context that a client may have brought from the other side of a network partition."""
    return sorted({**dict(context), _FOREIGN: max(stamp for _, stamp in context)}.items())


def _fingerprint(digest: bytes) -> bytes:
    return crc32(digest).to_bytes(4)
