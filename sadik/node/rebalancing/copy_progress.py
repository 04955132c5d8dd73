"""The persistent progress of rebalancing at the receiving node, so that a restart resumes the copy.

``copying.py`` updates it, separately for the buckets of each replication factor N (``Copies``). It is one
small value in the engine's system table. That value follows the copied data in the same log, so it survives a
power failure only if the data does. Progress for another version of the layout is discarded.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec

from sadik.env.clock import Clock
from sadik.errors import StorageError
from sadik.ids import NodeId
from sadik.members.copies import Copies
from sadik.members.persistence import reading
from sadik.node.repair.anti_entropy.messages import UINT16, pack, unpack
from sadik.storage.engine import Engine

_NAME: Final = b"arrivals"
"""The name of the stored value. It is on disk, so it must not change."""
_WRITE_NS: Final = 2_000_000_000
"""The least time between two writes during a copy. With many partitions the value has about 100 KB."""


class _StoredPartitions(msgspec.Struct, array_like=True, frozen=True):
    """The stored form of a ``CopyProgress``. Partitions are uint16 each."""

    copied: bytes
    cursors: dict[int, bytes]
    compared: dict[str, bytes]


class _StoredProgress(msgspec.Struct, array_like=True, frozen=True):
    version: int
    by_n: dict[Copies, _StoredPartitions]


class CopyProgress:
    """The progress of rebalancing for the buckets with one N.

    Attributes:
        copied: The partitions of which all pages have arrived.
        cursors: By partly copied partition, the digest up to which its pages have arrived.
        compared: By old replica, the partitions whose Merkle tree comparison with it is complete.
    """

    def __init__(self) -> None:
        self.copied: set[int] = set()
        self.cursors: dict[int, bytes] = {}
        self.compared: dict[NodeId, set[int]] = {}

    def finish(self, partitions: Iterable[int]) -> None:
        """Note that all pages of some partitions have arrived."""
        for partition in partitions:
            self.copied.add(partition)
            self.cursors.pop(partition, None)


class CopyProgressStore:
    """Stores the progress of rebalancing for each N, for one version of the layout.

    Raises:
        CorruptRecord: The system table cannot be read.
    """

    def __init__(self, engine: Engine, clock: Clock) -> None:
        self._engine = engine
        self._clock = clock
        self._written_ns = clock.monotonic_ns()
        self._written = b""
        self._version = -1
        self._by_n: dict[Copies, CopyProgress] = {}
        for name, value in engine.system_items():
            if name == _NAME:
                self._written = value
                with reading("rebalancing progress"):
                    self._load(msgspec.msgpack.decode(value, type=_StoredProgress))

    def resume_or_reset(self, version: int, n: Copies) -> CopyProgress:
        """Return the progress for one N. Another version of the layout resets all progress."""
        if version != self._version:
            self._version = version
            self._by_n = {}
        return self._by_n.setdefault(n, CopyProgress())

    def discard_comparisons(self) -> None:
        """Drop the results of all comparisons, because a bucket has changed its N.

        The comparisons for its new N did not include it. Copied pages are kept, because the new comparisons
        fetch whatever they lack.
        """
        if any(progress.compared for progress in self._by_n.values()):
            for progress in self._by_n.values():
                progress.compared.clear()
            # A failure must not interrupt the change of a bucket. The next attempt to fetch reports it.
            with suppress(StorageError):
                self.write()

    def write_if_due(self) -> None:
        """Store the progress, unless that was done recently. Raises as ``write``."""
        if self._clock.monotonic_ns() - self._written_ns >= _WRITE_NS:
            self.write()

    def write(self) -> None:
        """Store the progress if it has changed.

        Raises:
            StorageError: The engine refuses.
        """
        self._written_ns = self._clock.monotonic_ns()
        by_n = {
            n: _StoredPartitions(
                pack(sorted(progress.copied), UINT16),
                progress.cursors,
                {node: pack(sorted(partitions), UINT16) for node, partitions in progress.compared.items()},
            )
            for n, progress in self._by_n.items()
        }
        stored = msgspec.msgpack.encode(_StoredProgress(self._version, by_n))
        if stored != self._written:
            self._engine.system_put(_NAME, stored)
            self._written = stored

    def _load(self, stored: _StoredProgress) -> None:
        self._version = stored.version
        for n, kept in stored.by_n.items():
            progress = self._by_n[n] = CopyProgress()
            progress.copied.update(unpack(kept.copied, UINT16))
            progress.cursors.update(kept.cursors)
            for node, partitions in kept.compared.items():
                progress.compared[NodeId(node)] = set(unpack(partitions, UINT16))
