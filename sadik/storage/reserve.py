"""The reserve is the disk space that writes leave free, so that compaction can still run."""

from __future__ import annotations

from typing import Final

from sadik.errors import StorageFull
from sadik.kernels import segment
from sadik.kernels.buffers import Buffer
from sadik.storage.log_files import Log

_RESERVE_DIVISOR: Final = 16
RESERVE_SEGMENTS: Final = 3
"""Tombstones may take half of the reserve. The rest must hold the copy of any segment."""
_SEGMENT_BYTES_MIN: Final = 1 << 18


def usual_reserve(log: Log, segment_bytes_max: int) -> int:
    """The default reserve: a sixteenth of the log and the free space together, at most three segments.

    A share of the free space alone would shrink with each open on a full disk.
    """
    total_bytes = log.free_bytes(1 << 62) + sum(member.size for member in log.segments.values())
    return reserve_of(total_bytes, segment_bytes_max)


def reserve_of(total_bytes: int, segment_bytes_max: int) -> int:
    """Return the reserve of a log whose files and free space add up to ``total_bytes``."""
    return min(RESERVE_SEGMENTS * segment_bytes_max, total_bytes // _RESERVE_DIVISOR)


def segment_bytes_for(log: Log, segment_bytes_max: int) -> int:
    """The size of a new segment. It is smaller on a small disk, so that it fits into the reserve."""
    fitting = usual_reserve(log, segment_bytes_max) // RESERVE_SEGMENTS
    return min(segment_bytes_max, max(fitting, _SEGMENT_BYTES_MIN))


def check_free(log: Log, length: int, reserve_bytes: int) -> int:
    """Return the free bytes. Raises StorageFull if a write of ``length`` bytes would use the reserve."""
    free = log.free_bytes(1 << 62)
    if free - length < reserve_bytes:
        raise StorageFull(
            f"the disk is full: {log.directory} has {free} bytes free, and {reserve_bytes} are reserved for "
            "compaction"
        )
    return free


def only_buries(count: int, value_offsets: Buffer, flags: Buffer) -> bool:
    """Whether a batch stores only records that are flagged dead, such as tombstones."""
    marks = bytes(memoryview(flags).cast("B")[:count])
    if segment.FLAG_DEAD not in marks:
        return False
    offsets = memoryview(value_offsets).cast("B").cast("q")
    return all(mark or offsets[number] == offsets[number + 1] for number, mark in enumerate(marks))


def stores_nothing(count: int, value_offsets: Buffer) -> bool:
    """Whether all values of a batch are empty."""
    offsets = bytes(memoryview(value_offsets).cast("B")[: 8 * (count + 1)])
    return offsets[:8] == offsets[-8:]
