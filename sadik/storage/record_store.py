"""The interface between ``RecordEngine`` and the store that holds its records.

``record_engine.py`` checks arguments, and handles batches and tickets. A ``RecordStore`` only fetches,
changes and walks records. ``memory_engine.py`` and ``key_value_engine.py`` each implement one.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from sadik.kernels import segment
from sadik.storage.engine import (
    DIGEST_BYTES,
    Entry,
    Statistics,
)
from sadik.storage.spaces import Footprint, Spaces


class Record(NamedTuple):
    """One key as it is stored."""

    space: int
    flags: int
    name: bytes
    value: bytes

    @property
    def size(self) -> int:
        """The size of the record's digest, name and value together."""
        return DIGEST_BYTES + len(self.name) + len(self.value)


class Unreadable(NamedTuple):
    """The result of ``RecordStore.fetch`` for a record that cannot be read."""

    reason: str


def footprint(record: Record) -> Footprint:
    return Footprint(record.space, bool(record.flags & segment.FLAG_DEAD), record.size)


class RecordStore(ABC):
    """The records of a ``RecordEngine``.

    Attributes:
        spaces: The counts of each space. ``apply`` updates them once its changes are stored.
        failure: Why writes are refused, or None.
        losses: How often a record was found unreadable.
        needs_flush: False if ``flush`` would make no change more durable.
    """

    def __init__(self, *, needs_flush: bool) -> None:
        self.spaces = Spaces()
        self.failure: str | None = None
        self.losses = 0
        self.needs_flush = needs_flush

    @abstractmethod
    def fetch(self, digests: Iterable[bytes]) -> Iterator[Record | Unreadable | None]:
        """The record of each digest, as of one moment."""

    @abstractmethod
    def apply(self, changes: Sequence[tuple[bytes, Record | None]]) -> None:
        """Apply all changes in order or none, and update the counts. None as a record removes the key.

        Raises:
            StorageFull, StorageFailed: Nothing was stored.
        """

    @abstractmethod
    def walk(self, after: bytes, stop: bytes, count: int, bytes_max: int, space: int = 0) -> list[Entry]:
        """Read one page for ``scan``, which has checked that the space has records."""

    @abstractmethod
    def apply_system(self, name: bytes, value: bytes) -> None:
        """Store a system value, or remove it if the value is empty. Raises as ``apply``."""

    @abstractmethod
    def system(self) -> list[tuple[bytes, bytes]]:
        """All system values, sorted by name."""

    @abstractmethod
    def release(self) -> None:
        """Release memory, files and locks."""

    @abstractmethod
    def flush(self) -> None:
        """Make all earlier changes durable. This may run on another thread. Raises OSError."""

    @abstractmethod
    def statistics(self) -> Statistics: ...

    def apply_step(
        self, changes: Sequence[tuple[bytes, Record | None]], system: Sequence[tuple[bytes, bytes]]
    ) -> None:
        """``apply`` and ``apply_system`` together. An engine that can fail between them overrides this."""
        self.apply(changes)
        for name, value in system:
            self.apply_system(name, value)

    def has_room(self) -> bool:
        return True
