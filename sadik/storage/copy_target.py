"""Copies the live records of one segment into a new segment, and points the index at the copies.

Compaction (``compaction.py``) copies its victims this way, and ``maintenance.py`` copies the unsynced tails
that recovery has kept. The caller reads the source, and passes it on in *runs* of consecutive records.

The index knows which records of keys are live. Two kinds of record are not in the index, and are decided
here. A *removal record* is copied while it may hide an older record of its key. A *system record* holds a
named value of the node's metadata, and is copied if it is the newest one of its name.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import compress
from typing import Final, NamedTuple

from sadik.errors import StorageError
from sadik.kernels import segment
from sadik.storage.log_files import (
    Damage,
    Log,
    SegmentWriter,
)
from sadik.storage.segment_file import (
    COPY,
    IndexEntry,
    RecordRun,
    Segment,
    chosen_entries,
    count_below,
    entry_flags,
    entry_lengths,
    entry_numbers,
    flagged,
    nonzero,
    unpack_entry,
)

# The marks that ``Keydir.select`` gives to index entries.
_LIVE, _REMOVAL, _SYSTEM, _UNREADABLE = 1, 2, 3, 4
_DEAD_OR_LIVE: Final = bytes((0, _LIVE))
_IS_REMOVAL: Final = bytes(mark == _REMOVAL for mark in range(256))
_REMOVES_KEY: Final = bytes(
    flags & (segment.FLAG_REMOVED | segment.FLAG_SYSTEM) == segment.FLAG_REMOVED for flags in range(256)
)


class NeededRemovals(NamedTuple):
    """The removal records that may still hide something: those from ``seq_min`` on that pass ``test``."""

    seq_min: int
    test: Callable[[IndexEntry], bool] | None

    def __call__(self, entry: IndexEntry) -> bool:
        return entry.seq >= self.seq_min and (self.test is None or self.test(entry))


class CopyTarget:
    """The new segment of a compaction job. Its file is created for the first record."""

    def __init__(self, log: Log, capacity: int) -> None:
        self.log = log
        self.capacity = capacity
        self.writer: SegmentWriter | None = None

    def copy(self, source: Segment, run: RecordRun, is_needed: NeededRemovals) -> int:
        """Copy the live records of a run, and point the index at the copies. Returns the bytes written.

        Args:
            is_needed: Whether a removal record may still hide an older record; otherwise it is dropped.
        Raises:
            StorageError: There is no space, or the write failed. The index still points to the source.
        """
        log = self.log
        entries = run.scan.entries
        mask = log.index.select(source.handle, entries)
        special = bool(mask.translate(None, _DEAD_OR_LIVE)) and self._select_special(
            source, entries, mask, is_needed
        )
        if mask.count(0) == len(mask):
            return 0
        if self.writer is None:
            self.writer = SegmentWriter.create(log, kind=COPY, capacity=self.capacity)
        writer = self.writer
        records, copied, seq_min, seq_max = writer.codec.recode(
            source.codec, run.data, run.base, entries, mask, writer.tail
        )
        if writer.tail + len(records) > writer.capacity:
            raise StorageError("compaction stopped early: the live records exceed the estimated segment size")
        writer.append(records)
        log.index.move(source.handle, writer.handle, writer.tail, records)
        if special:
            self._move_special(source, writer, entries, mask)
        writer.tail += len(records)
        writer.segment.end = writer.segment.size = writer.tail
        writer.segment.note(copied, seq_min, seq_max)
        return len(records)

    def restore(self, entry: IndexEntry) -> bool:
        """Rebuild an unreadable removal or system record from memory. Returns whether that was possible."""
        name = value = b""
        known = self.log.system.get(entry.digest) if entry.flags & segment.FLAG_SYSTEM else None
        if known is not None:
            if known.value is None:
                return False
            name, value = known.name, known.value
        if self.writer is None:
            self.writer = SegmentWriter.create(self.log, kind=COPY, capacity=self.capacity)
        writer = self.writer
        flags = entry.flags & ~segment.FLAG_UNREADABLE
        record = writer.codec.encode(writer.tail, entry.seq, entry.digest, name, value, entry.space, flags)
        if writer.tail + len(record) > writer.capacity:
            raise StorageError(
                "compaction stopped early: the rebuilt records exceed the estimated segment size"
            )
        writer.append(record)
        if known is not None:
            known.handle, known.offset, known.length = writer.handle, writer.tail, len(record)
        else:
            writer.segment.pinned += len(record)
        writer.tail += len(record)
        writer.segment.end = writer.segment.size = writer.tail
        writer.segment.note(1, entry.seq, entry.seq)
        return True

    def _select_special(
        self, source: Segment, entries: bytes, mask: bytearray, is_needed: NeededRemovals
    ) -> bool:
        """Decide in ``mask`` which removals and system records are copied, and report unreadable records.

        Returns whether any of them is copied.
        """
        # Atomic steps (``steps.py``) leave many superseded system records.
        # Examine only the newest one of each name.
        newest = {
            count_below(entries, known.offset)
            for known in self.log.system.values()
            if known.handle == source.handle
        }
        numbers = [number for number in newest if number < len(mask) and mask[number] == _SYSTEM]
        mask[:] = mask.replace(bytes((_SYSTEM,)), bytes(1))
        for number in numbers:
            mask[number] = _SYSTEM
        keeps_removals = _decide_removals(entries, mask, is_needed)
        numbers = list(nonzero(mask.replace(bytes((_LIVE,)), bytes(1))))
        for number in numbers:
            mark = mask[number]
            entry = unpack_entry(entries, number)
            if mark == _SYSTEM:
                current = is_current(self.log, source, entry)
                mask[number] = current and not entry.flags & segment.FLAG_UNREADABLE
                if current and not mask[number] and not self.restore(entry):
                    report_unreadable(self.log, source, entry.offset, entry.length)
            else:
                mask[number] = 0
                report_unreadable(self.log, source, entry.offset, entry.length)
        return keeps_removals or any(mask[number] for number in numbers)

    def _move_special(self, source: Segment, writer: SegmentWriter, entries: bytes, mask: bytearray) -> None:
        """Account for the copied removals and system records, which are not in the index."""
        lengths = entry_lengths(entries)
        removals = compress(entry_flags(entries).translate(_REMOVES_KEY), mask)
        writer.segment.pinned += sum(compress(compress(lengths, mask), removals))
        offset, counted = writer.tail, 0
        for number in filter(mask.__getitem__, flagged(entries, segment.FLAG_SYSTEM)):
            offset += sum(compress(lengths[counted:number], mask[counted:number]))
            entry, counted = unpack_entry(entries, number), number
            if is_current(self.log, source, entry):
                known = self.log.system[entry.digest]
                known.handle, known.offset = writer.handle, offset


def _decide_removals(entries: bytes, mask: bytearray, is_needed: NeededRemovals) -> bool:
    """Mark the removals that must be copied as live, and clear the others; returns whether any is copied."""
    if _REMOVAL not in mask:
        return False
    chosen = mask.translate(_IS_REMOVAL)
    # Most removals are decided by their sequence numbers. Each mask is read as one big integer, so that
    # the masks are combined without a loop in Python.
    kept = int.from_bytes(chosen) & int.from_bytes(
        bytes(map(is_needed.seq_min.__le__, entry_numbers(entries)))
    )
    mask[:] = (int.from_bytes(mask) - _REMOVAL * int.from_bytes(chosen) + _LIVE * kept).to_bytes(len(mask))
    if is_needed.test is None:
        return bool(kept)
    asked = kept.to_bytes(len(mask))
    verdicts = bytes(map(is_needed.test, chosen_entries(entries, asked)))
    for number, verdict in zip(compress(range(len(mask)), asked), verdicts, strict=True):
        mask[number] = verdict
    return _LIVE in verdicts


def report_unreadable(log: Log, source: Segment, offset: int, length: int) -> None:
    """Mark a segment as damaged, and report the range that holds its unreadable records."""
    source.damaged = True
    log.damage(Damage(source.number, offset, length, "the record's body fails its checksum"))


def is_current(log: Log, source: Segment, entry: IndexEntry) -> bool:
    """Whether this is the newest record of its name in the system table."""
    known = log.system.get(entry.digest)
    return known is not None and (known.handle, known.offset) == (source.handle, entry.offset)
