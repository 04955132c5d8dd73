"""Reads the records of one segment during crash recovery, and tells corruption from torn writes.

``recovery.py`` passes in the offset up to which the segment is *proven*, that is, known to have been synced.
Sync marks and a footer that the scan meets move that offset forward. Records before it go to the index.
Readable records after it are left in ``SegmentScan.unproven``, and recovery keeps them as the segment's tail.

Unreadable bytes before the offset are corruption, and are reported. After it they are a torn write, and are
dropped silently, unless the disk returned a read error for them. If the tail ends within a batch, the batch's
readable records are dropped too.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Protocol

from sadik.kernels import segment
from sadik.storage.log_files import (
    Damage,
    Log,
)
from sadik.storage.segment_file import (
    DATA_START,
    LOG,
    Gap,
    Segment,
    SpanReader,
    count_below,
    entry_flags,
    unpack_entry,
    walk,
)

_CONTINUED: Final = bytes(flags for flags in range(256) if flags & segment.FLAG_CONTINUED)
"""All bytes of flags that include FLAG_CONTINUED, for ``rstrip``."""


@dataclass(slots=True)
class Hole:
    """An unreadable range of a segment. Its records had sequence numbers in [seq_low, seq_high)."""

    start: int
    stop: int
    seq_low: int
    seq_high: int | None


class Recovery(Protocol):
    """The part of ``recovery.LogRecovery`` to which a scan reports what it finds."""

    log: Log
    lost_bytes: int
    seq_max: int

    def index_records(self, source: Segment, entries: bytes) -> None: ...

    def record_hole(self, source: Segment, hole: Hole) -> bool: ...


class SegmentScan:
    """One pass over the records of a segment.

    Attributes:
        proven: The offset up to which the segment is known to have been synced. It only grows.
        seq_after: The first sequence number after the proven part, if it is known.
        seq_next: The sequence number after the last record that was read.
        unproven: The packed index entries of the records that were read beyond ``proven``.
        indexed_up_to: The value of ``proven`` when records were last passed to the index.
        holes: The unreadable ranges, which are judged at the end, when ``proven`` is final.
    """

    def __init__(
        self, recovery: Recovery, source: Segment, reader: SpanReader, proven: int, seq_after: int | None
    ) -> None:
        self.recovery = recovery
        self.source = source
        self.reader = reader
        self.proven = proven
        self.seq_after = seq_after
        self.seq_next = source.header.seq_first
        self.unproven: list[bytes] = []
        self.indexed_up_to = 0
        self.holes: list[Hole] = []
        self.stop = DATA_START

    def run(self, start: int) -> None:
        """Walk from ``start`` to the end of the records."""
        recovery, source = self.recovery, self.source
        self.stop = start
        waiting: Hole | None = None
        for piece in walk(self.reader, source.codec, start, source.end):
            if isinstance(piece, Gap):
                waiting = Hole(piece.start, piece.stop, self.seq_next, None)
                self.holes.append(waiting)
                recovery.lost_bytes += piece.stop - piece.start
                continue
            scan = piece.scan
            if waiting is not None:
                waiting.seq_high = scan.seq_first
                waiting = None
            self.seq_next = scan.seq_next
            self.stop = scan.stop
            recovery.seq_max = max(recovery.seq_max, scan.seq_next - 1)
            self._extend_proof(scan)
            if len(scan.entries):
                self.unproven.append(scan.entries)
            if self.proven > self.indexed_up_to or scan.stop <= self.proven:
                self._index_proven()
        self._judge_holes()
        # A COPY segment has only live records, so FLAG_CONTINUED means nothing there.
        if self.unproven and source.header.kind == LOG:
            self._drop_unfinished_batch()

    def _extend_proof(self, scan: segment.Scan) -> None:
        self.proven = max(self.proven, scan.durable)
        if scan.footer >= 0:
            # Stray bytes follow this footer. They do not count, because a sealed segment gets no records.
            self.proven = max(self.proven, scan.footer)
            self.source.end = min(self.source.end, scan.footer)

    def _index_proven(self) -> None:
        """Pass the waiting records that are now proven to the index. This looks at all waiting records."""
        self.indexed_up_to = self.proven
        keep: list[bytes] = []
        for entries in self.unproven:
            split = count_below(entries, self.proven) * segment.INDEX_ENTRY_BYTES
            self.recovery.index_records(self.source, entries[:split])
            if split < len(entries):
                keep.append(entries[split:])
        self.unproven = keep

    def _judge_holes(self) -> None:
        """Count each hole as corruption or as a torn write, and drop the torn records."""
        recovery, source, log = self.recovery, self.source, self.recovery.log
        self._index_proven()
        for hole in self.holes:
            is_read_error = self.reader.failed_within(hole.start, hole.stop)
            if hole.start < self.proven or is_read_error:
                if hole.seq_high is None and hole.start < self.proven:
                    hole.seq_high = self.seq_after
                source.damaged = True
                source.holes |= recovery.record_hole(source, hole)
                reason = (
                    "the disk returned a read error"
                    if is_read_error
                    else "no record header in this region has a valid checksum"
                )
                log.damage(Damage(source.number, hole.start, hole.stop - hole.start, reason))
            else:
                log.torn_bytes += hole.stop - hole.start
        self.unproven = [kept for entries in self.unproven if (kept := self._drop_torn(entries))]

    def _drop_torn(self, entries: bytes) -> bytes:
        if not any(flags & segment.FLAG_UNREADABLE for flags in set(entry_flags(entries))):
            return entries
        kept = []
        for number in range(len(entries) // segment.INDEX_ENTRY_BYTES):
            entry = unpack_entry(entries, number)
            start = number * segment.INDEX_ENTRY_BYTES
            if entry.flags & segment.FLAG_UNREADABLE and not self.reader.failed_within(
                entry.offset, entry.offset + entry.length
            ):
                self.recovery.log.torn_bytes += entry.length
            else:
                kept.append(entries[start : start + segment.INDEX_ENTRY_BYTES])
        return b"".join(kept)

    def _drop_unfinished_batch(self) -> None:
        """Drop the last records of the tail, if the last record of their batch is missing or torn.

        They may be a part of a commit, such as a delete without the elements that replace the key's value.
        """
        entries = b"".join(self.unproven)
        flags = entry_flags(entries)
        kept = len(flags.rstrip(_CONTINUED))
        if kept == len(flags):
            return
        first, last = unpack_entry(entries, kept), unpack_entry(entries, len(flags) - 1)
        # After a read error, the rest of the batch may exist.
        if not self.reader.failed_within(first.offset, self.source.size):
            self.recovery.log.torn_bytes += last.offset + last.length - first.offset
            self.unproven = [entries[: kept * segment.INDEX_ENTRY_BYTES]] if kept else []
