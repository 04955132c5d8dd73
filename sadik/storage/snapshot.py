"""Index snapshots: the index of one sealed segment in a file, like a Bitcask hint file.

Recovery loads the snapshot instead of scanning the segment's data.

If a snapshot is missing, damaged or from another segment, the segment is read instead. A snapshot lists all
records in file order, dead ones too. So it never changes, can be written in steps, and names the keys of a
region that becomes unreadable.
"""

from __future__ import annotations

import struct
from collections.abc import Generator, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from sadik.env.files import File
from sadik.errors import CorruptRecord, WrongFormat
from sadik.kernels import segment
from sadik.storage.log_files import Log, close_quietly, until_cached
from sadik.storage.segment_file import (
    DATA_START,
    HEADER_BYTES,
    TEMPORARY_SUFFIX,
    Gap,
    IndexEntry,
    RecordRun,
    Segment,
    SegmentHeader,
    SpanReader,
    entry_flags,
    index_name,
    unpack_entry,
    walk,
    write_whole,
)

_MAGIC: Final = b"SADIKIDX"
# magic, the segment's header, size covered, records, CRC of the entries; then the CRC of this head.
_HEAD: Final = struct.Struct(f"<8s{HEADER_BYTES}sQQI")
_CRC: Final = struct.Struct("<I")
HEAD_BYTES: Final = _HEAD.size + _CRC.size
_READ_BYTES: Final = segment.INDEX_ENTRY_BYTES << 12


class Snapshot(NamedTuple):
    """The checked head of a snapshot file.

    Attributes:
        end: The offset up to which the snapshot covers its segment. That part is durable.
    """

    path: str
    header: SegmentHeader
    end: int
    records: int
    crc: int

    def pieces(self, log: Log) -> Iterator[bytes]:
        """Yield the index entries in pieces, because together they may be a third as large as the segment.

        Raises:
            CorruptRecord: The checksum is wrong. This shows only after the last piece.
            OSError: The file cannot be read.
        """
        file = log.files.open(self.path)
        try:
            crc = 0
            for piece in _pieces(file, self.records * segment.INDEX_ENTRY_BYTES):
                crc = segment.crc32c(piece, crc)
                yield piece
        finally:
            close_quietly(file)
        if crc != self.crc:
            raise CorruptRecord("checksum mismatch in the index snapshot's entries")


def load_snapshot(log: Log, number: int, *, whole: bool = True) -> Snapshot | None:
    """The snapshot of a segment, None when there is none that passes its own checks.

    Args:
        whole: Also read and check all entries, for callers that cannot undo the use of a wrong one.
    """
    path = log.path(index_name(number))
    try:
        if not log.files.exists(path):
            return None
        file = log.files.open(path)
    except OSError:
        return None
    try:
        snapshot = _read(file)
        if whole:
            for _ in snapshot.pieces(log):
                pass
        return snapshot
    except (OSError, CorruptRecord, WrongFormat):
        return None
    finally:
        close_quietly(file)


def listed_between(log: Log, source: Segment, start: int, stop: int) -> list[IndexEntry] | None:
    """Return the entries with offsets from ``start`` up to ``stop``; None without an intact snapshot."""
    snapshot = load_snapshot(log, source.number)
    if snapshot is None or snapshot.header.salt != source.header.salt or snapshot.end < stop:
        return None
    listed = []
    try:
        for piece in snapshot.pieces(log):
            last = len(piece) // segment.INDEX_ENTRY_BYTES - 1
            if unpack_entry(piece, last).offset < start:
                continue
            entries = [unpack_entry(piece, number) for number in range(last + 1)]
            listed += [entry for entry in entries if start <= entry.offset < stop]
            if entries[-1].offset >= stop:
                break
    except OSError:
        return None
    return listed


def _read(file: File) -> Snapshot:
    head = file.read_at(HEAD_BYTES, 0)
    if len(head) != HEAD_BYTES or _CRC.unpack_from(head, _HEAD.size)[0] != segment.crc32c(head[: _HEAD.size]):
        raise CorruptRecord("checksum mismatch in the index snapshot's header")
    magic, header, end, records, crc = _HEAD.unpack_from(head)
    length = records * segment.INDEX_ENTRY_BYTES
    if magic != _MAGIC or file.size() != HEAD_BYTES + length:
        raise CorruptRecord("the index snapshot is truncated or has an unknown format")
    return Snapshot(file.path, SegmentHeader.decode(header), end, records, crc)


def _pieces(file: File, length: int) -> Iterator[bytes]:
    for offset in range(0, length, _READ_BYTES):
        piece = file.read_at(min(_READ_BYTES, length - offset), HEAD_BYTES + offset)
        if len(piece) != min(_READ_BYTES, length - offset):
            raise OSError(f"{file.path} was truncated while it was being read")
        yield piece


def write_snapshot(log: Log, source: Segment) -> Generator[int]:
    """Write the snapshot of a sealed segment. Each step yields its bytes, or 0 while it waits for a sync.

    A damaged segment gets no snapshot, so that each open finds the damage again.
    """
    temporary = log.path(index_name(source.number) + TEMPORARY_SUFFIX)
    file: File | None = None
    data: File | None = None
    try:
        data = log.files.open(source.path)
        reader = SpanReader(data)
        # An earlier attempt that failed may have left this file behind.
        if log.files.exists(temporary):
            log.files.remove(temporary)
        file = log.files.open(temporary, create=True)
        log.directory_changed = True
        offset = HEAD_BYTES
        crc = 0
        yield from until_cached(source, DATA_START)
        for piece in walk(reader, source.codec, DATA_START, source.end):
            if not _is_intact(piece, reader):
                source.damaged = True
                return
            assert isinstance(piece, RecordRun), "an intact part of a segment has no gaps"
            entries = piece.scan.entries
            write_whole(file, entries, offset)
            crc = segment.crc32c(entries, crc)
            offset += len(entries)
            yield len(piece.data)
            yield from until_cached(source, piece.scan.stop)
        records = (offset - HEAD_BYTES) // segment.INDEX_ENTRY_BYTES
        head = _HEAD.pack(_MAGIC, source.header.encode(), source.end, records, crc)
        write_whole(file, head + _CRC.pack(segment.crc32c(head)), 0)
        log.unsynced_files[temporary] = file
        synced = log.next_round()
        while log.finished_rounds < synced:
            yield 0
        log.files.rename(temporary, log.path(index_name(source.number)))
        log.directory_changed = True
        source.indexed = True
    except OSError:
        # The disk is full or has failed. Without a snapshot, the next open scans this segment.
        source.indexed = True
        with suppress(OSError):
            log.files.remove(temporary)
        return
    finally:
        if data is not None:
            close_quietly(data)
        if file is not None:
            log.unsynced_files.pop(temporary, None)
            log.close_later(file)


def _is_intact(piece: RecordRun | Gap, reader: SpanReader) -> bool:
    if isinstance(piece, Gap) or reader.failed:
        return False
    return not any(flags & segment.FLAG_UNREADABLE for flags in set(entry_flags(piece.scan.entries)))
