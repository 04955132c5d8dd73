"""The in-memory state of each node that hints are stored for (their *owner*), and its recovery at startup.

``store.py`` keeps one ``HintOwner`` per owner. None of this state is stored, so ``find_owners`` rebuilds it
from the hints themselves. ``records.py`` defines hint digests and spaces.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Final

from sadik.errors import CorruptRecord
from sadik.ids import NodeId
from sadik.kernels.buffers import Buffer
from sadik.node.ranges import digest_range
from sadik.node.repair.hints.records import Hint, OwnerRange, decode
from sadik.storage.engine import DIGEST_BYTES, Engine

log = logging.getLogger("sadik.hints")

READ_BYTES_MAX: Final = 16 * 1024 * 1024
PAGE_HINTS: Final = 256


class HintOwner(OwnerRange):
    """A node that hints are kept for.

    Attributes:
        checked_out: The hint digests of the hints that are being delivered.
        oldest_ms: A Unix time that no hint of this owner is older than, once the first scan has ended.
        scan_after: The cursor of the scan for expired hints; None while no scan is running.
        scan_oldest_ms: The oldest time that this scan has seen, or the time of its start.
    """

    def __init__(self, owner: NodeId, oldest_ms: int, now_ms: int, scan_after: bytes | None = None) -> None:
        super().__init__(owner)
        self.checked_out: set[bytes] = set()
        # Those of `checked_out` that were written again meanwhile.
        self._rewritten: set[bytes] = set()
        self.oldest_ms = oldest_ms
        self.scan_after = scan_after
        self.scan_oldest_ms = now_ms

    def check_out(self, hint_digests: Iterable[bytes]) -> None:
        self.checked_out.update(hint_digests)

    def check_in(self, hint_digest: bytes) -> None:
        self.checked_out.discard(hint_digest)
        self._rewritten.discard(hint_digest)

    def is_unchanged(self, hint_digest: bytes) -> bool:
        """Return True for a hint that is checked out, and has not been written again since."""
        return hint_digest in self.checked_out and hint_digest not in self._rewritten

    def touch(self, digests: Buffer) -> None:
        """Note new writes to these hint digests, so that a delivery in flight does not remove them.

        That delivery has sent the key's earlier state, so the owner's confirmation does not cover the writes.
        """
        if self.checked_out:
            packed = bytes(digests)
            for at in range(0, len(packed), DIGEST_BYTES):
                if packed[at : at + DIGEST_BYTES] in self.checked_out:
                    self._rewritten.add(packed[at : at + DIGEST_BYTES])


def find_owners(engine: Engine, now_ms: int) -> tuple[dict[NodeId, HintOwner], int]:
    """Find the owners of the hints that earlier runs have stored. Also returns the number of removed hints.

    All hint digests of an owner share their first byte, so the first hint in each of the 256 ranges finds
    nearly all owners. The scan continues if owners share a byte, or hints are corrupt.

    Unreadable hints of an unknown owner are removed, even after an I/O error that may be transient. Purge
    proofs would not wait for them, so after a later restart they could resurrect deleted values.
    """
    owners: dict[NodeId, HintOwner] = {}
    # The spaces that have hints, but whose owner is not found yet. An owner has one for key-only hints
    # and one for version sets. They differ in the low bit, so `space & ~1` identifies the owner.
    unknown = {space & ~1 for space in engine.spaces() if engine.count(space)}
    ranges = dict(digest_range(first, 8) for first in range(256))
    corrupt: list[tuple[int, bytes]] = []
    # The first pass reads one hint of each range, and later passes read whole pages.
    count = 1
    while unknown and ranges:
        for after, last in list(ranges.items()):
            del ranges[after]
            for entry in (page := engine.scan(after, last, count, READ_BYTES_MAX)):
                if entry.space & ~1 not in unknown:
                    continue
                hint = try_decode(entry.value, entry.name, entry.digest)
                if hint is None:
                    corrupt.append((entry.space & ~1, entry.digest))
                else:
                    # This hint need not be the oldest, so start a scan that finds `oldest_ms`.
                    owners[hint.owner] = HintOwner(hint.owner, hint.stored_ms, now_ms, scan_after=b"")
                    unknown.discard(entry.space & ~1)
            if page:
                ranges[page[-1].digest] = last
        count = PAGE_HINTS
    ownerless = [hint_digest for space, hint_digest in corrupt if space in unknown]
    for hint_digest in ownerless:
        log.warning("removed a corrupt hint whose target node is unknown")
        engine.remove(hint_digest)
    return owners, len(ownerless)


def try_decode(value: bytes | bytearray | None, name: bytes, hint_digest: bytes) -> Hint | None:
    """Decode a stored hint; None if it is unreadable or malformed."""
    try:
        return None if value is None else decode(value, name, hint_digest)
    except CorruptRecord as error:
        log.warning("cannot decode a stored hint: %s", error)
        return None
