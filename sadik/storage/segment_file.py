"""The names, headers and footers of segment files, and the walk through their records.

``docs/inside/segment-format.md`` specifies the format. Nothing here may change for format version 1:
``tests/storage/test_segment_file.py`` pins the bytes.
"""

from __future__ import annotations

import re
import struct
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import compress
from typing import Final, NamedTuple

from sadik.env.files import File, Files
from sadik.errors import CorruptRecord, WrongFormat
from sadik.kernels import segment
from sadik.storage.cold_reads import Residency

FORMAT_VERSION: Final = 1
SEGMENT_SUFFIX: Final = ".segment"
INDEX_SUFFIX: Final = ".keydir"
TEMPORARY_SUFFIX: Final = ".tmp"

LOG: Final = 0
"""The kind of segment that takes new writes, in the order of their sequence numbers."""
COPY: Final = 1
"""The kind of segment that compaction and recovery write. Its records keep their sequence numbers."""

HEADER_BYTES: Final = 64
DATA_START: Final = 2 * HEADER_BYTES
SEGMENT_BYTES_LIMIT: Final = 1 << 32
"""The greatest size of a segment, because offsets have 32 bits."""
CHUNK_BYTES: Final = 1 << 18
_BLOCK_BYTES: Final = 4096
_MAGIC: Final = b"SADIKSEG"
# magic, version, kind, number, salt, created ms, first seq, run, previous number, previous end; then
# the CRC.
_HEADER: Final = struct.Struct("<8sHHI16sQQIII")
_CRC: Final = struct.Struct("<I")
_FOOTER: Final = struct.Struct("<QQQ")
FOOTER_VALUE_BYTES: Final = HEADER_BYTES + _FOOTER.size
FOOTER_BYTES: Final = segment.RECORD_HEADER_BYTES + FOOTER_VALUE_BYTES
_MARK: Final = struct.Struct("<Q")
MARK_BYTES: Final = segment.RECORD_HEADER_BYTES + _MARK.size
_NUMBER_LIMIT: Final = 1 << 32
_NO_DIGEST: Final = bytes(16)


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    """The header of a segment file.

    Attributes:
        salt: 16 random bytes that every record's CRC covers.
        seq_first: A LOG segment has sequence numbers from this one on. A COPY has only smaller ones.
        run: The number of the engine's run that made the segment. A log's first run has a random number.
        previous: The number of the previous LOG segment, 0 if there is none.
        previous_end: The end of the valid records in that segment.
    """

    number: int
    salt: bytes
    created_ms: int
    seq_first: int
    kind: int
    run: int
    previous: int = 0
    previous_end: int = 0

    def encode(self) -> bytes:
        """Encode the header in 64 bytes. A file starts with two copies."""
        head = _HEADER.pack(
            _MAGIC,
            FORMAT_VERSION,
            self.kind,
            self.number,
            self.salt,
            self.created_ms,
            self.seq_first,
            self.run,
            self.previous,
            self.previous_end,
        )
        return head + _CRC.pack(segment.crc32c(head))

    @classmethod
    def decode(cls, data: bytes) -> SegmentHeader:
        """Decode one copy of the header.

        Raises:
            CorruptRecord: The header fails its checksum.
            WrongFormat: The header is intact, but has a newer version.
        """
        if len(data) < HEADER_BYTES:
            raise CorruptRecord(f"invalid segment header: expected {HEADER_BYTES} bytes, got {len(data)}")
        head = data[: _HEADER.size]
        (crc,) = _CRC.unpack_from(data, _HEADER.size)
        if head[:8] != _MAGIC or crc != segment.crc32c(head):
            raise CorruptRecord("segment header checksum mismatch")
        _, version, kind, number, salt, created_ms, seq_first, run, previous, previous_end = _HEADER.unpack(
            head
        )
        if version > FORMAT_VERSION:
            raise WrongFormat(
                f"segment {number} has format {version}, but this version of Sadik reads only up to "
                f"{FORMAT_VERSION}"
            )
        return cls(number, salt, created_ms, seq_first, kind, run, previous, previous_end)


class Footer(NamedTuple):
    """The last record of a sealed segment. It is written only once all earlier records are durable."""

    header: SegmentHeader
    records: int
    seq_min: int
    seq_max: int


def encode_footer(codec: segment.Codec, offset: int, seq_next: int, footer: Footer) -> bytes:
    """The footer record for ``offset``; ``seq_next`` is greater than every number in the segment."""
    value = footer.header.encode() + _FOOTER.pack(footer.records, footer.seq_min, footer.seq_max)
    return codec.encode(offset, seq_next, _NO_DIGEST, b"", value, 0, segment.FLAG_FOOTER)


def decode_footer(value: bytes) -> Footer:
    """Decode the value of a footer record.

    Raises:
        CorruptRecord: The header copy inside fails its check.
    """
    if len(value) != FOOTER_VALUE_BYTES:
        raise CorruptRecord(f"invalid segment footer: expected {FOOTER_VALUE_BYTES} bytes, got {len(value)}")
    return Footer(SegmentHeader.decode(value[:HEADER_BYTES]), *_FOOTER.unpack_from(value, HEADER_BYTES))


def encode_mark(codec: segment.Codec, offset: int, seq_next: int, durable: int) -> bytes:
    """Encode a sync mark, the record that says that its file is synced up to offset ``durable``."""
    return codec.encode(offset, seq_next, _NO_DIGEST, b"", _MARK.pack(durable), 0, segment.FLAG_MARK)


_ENTRY: Final = struct.Struct("<16sQIIIB3x")
_OFFSET_AT: Final = 24
_NONZERO: Final = re.compile(b"[^\0]")


class IndexEntry(NamedTuple):
    """The index entry of one record. ``length`` includes the record's header."""

    digest: bytes
    seq: int
    offset: int
    length: int
    space: int
    flags: int


def unpack_entry(entries: bytes, number: int) -> IndexEntry:
    """Unpack the entry at position ``number`` of packed index entries."""
    return IndexEntry._make(_ENTRY.unpack_from(entries, number * _ENTRY.size))


def chosen_entries(entries: bytes, marks: bytes | bytearray) -> Iterator[IndexEntry]:
    """The packed entries whose marks are not zero."""
    return map(partial(tuple.__new__, IndexEntry), compress(_ENTRY.iter_unpack(entries), marks))


def entry_lengths(entries: bytes) -> memoryview:
    """The length of every packed entry's record."""
    return memoryview(entries).cast("I")[_OFFSET_AT // 4 + 1 :: _ENTRY.size // 4]


def entry_numbers(entries: bytes) -> memoryview:
    """The sequence number of every packed entry."""
    return memoryview(entries).cast("Q")[2 :: _ENTRY.size // 8]


def entry_flags(entries: bytes) -> bytes:
    """The flags byte of every packed entry."""
    return entries[36 :: _ENTRY.size]


def flagged(entries: bytes, bits: int) -> Iterator[int]:
    """Yield the indexes of the packed entries that have any of ``bits``, without a Python loop."""
    return nonzero(entry_flags(entries).translate(_mask_table(bits)))


def nonzero(marks: bytes | bytearray) -> Iterator[int]:
    """Yield the indexes of all bytes that are not zero."""
    return map(re.Match.start, _NONZERO.finditer(marks))


@cache
def _mask_table(bits: int) -> bytes:
    return bytes(flags & bits for flags in range(256))


def count_below(entries: bytes, offset: int) -> int:
    """How many packed entries lie below ``offset``. Their offsets must rise."""
    offsets = memoryview(entries).cast("I")[_OFFSET_AT // 4 :: _ENTRY.size // 4]
    return bisect_left(offsets, offset)


def segment_name(number: int) -> str:
    return f"{number:010d}{SEGMENT_SUFFIX}"


def index_name(number: int) -> str:
    return f"{number:010d}{INDEX_SUFFIX}"


def segment_number(name: str) -> int | None:
    """The number of a segment file's name, None for other names."""
    stem = name.removesuffix(SEGMENT_SUFFIX)
    if stem == name or len(stem) != 10 or not (stem.isascii() and stem.isdigit()):
        return None
    return number if (number := int(stem)) < _NUMBER_LIMIT else None


@dataclass(slots=True, eq=False)
class Segment:
    """The in-memory state of one segment file.

    Attributes:
        handle: The segment's id in the index (the keydir).
        residency: Tracks which of its blocks are in the page cache.
        end: The offset at which its records end, without the footer. Later bytes are ignored.
        size: The size of the file.
        seq_min, seq_max: Bounds of its sequence numbers; ``seq_min`` is 0 if parts could not be read.
        pinned: The bytes of its removal records for keys. The index does not point to these.
        sealed: The segment is complete, and durable up to ``end``.
        indexed: It has an index snapshot, or none can be written.
        damaged: It has unreadable parts.
        holes: The keys of some unreadable parts are unknown, so the file stays until the loss is accepted.
        accepted: The segment had holes, and their loss is accepted.
        evacuated: Compaction has copied its readable live records.
        had_read_error: A read by compaction has failed with an I/O error once.
        compared: A comparison has found its removal records to be needed (``removals.py``).
        trusted: Its offsets came from a snapshot, so after a failed read it is scanned to correct them.
        proven: The number of bytes that must exist at the next open; 0 if the file may be missing.
        seq_after: A bound above all its sequence numbers; 0 while it may get more records.
        holders: The number of checkpoints that keep it from being deleted.
    """

    path: str
    header: SegmentHeader
    codec: segment.Codec
    handle: int
    residency: Residency
    end: int
    size: int
    seq_min: int = segment.SEQ_MAX
    seq_max: int = 0
    records: int = 0
    pinned: int = 0
    sealed: bool = False
    indexed: bool = False
    damaged: bool = False
    holes: bool = False
    accepted: bool = False
    evacuated: bool = False
    had_read_error: bool = False
    compared: bool = False
    trusted: bool = False
    proven: int = 0
    seq_after: int = 0
    holders: int = 0

    @property
    def number(self) -> int:
        return self.header.number

    def note(self, records: int, seq_min: int, seq_max: int) -> None:
        """Count new records, and widen the segment's range of sequence numbers."""
        self.records += records
        self.seq_min = min(self.seq_min, seq_min)
        self.seq_max = max(self.seq_max, seq_max)


@dataclass(slots=True)
class SpanReader:
    """Reads ranges of a file, and fills unreadable or missing parts with zeros, which fail every checksum.

    Attributes:
        failed: The offset and length of each block that gave an I/O error.
    """

    file: File
    failed: list[tuple[int, int]] = field(default_factory=list)

    def read(self, offset: int, length: int) -> bytes:
        try:
            data = self.file.read_at(length, offset)
        except OSError:
            data = b"".join(
                self._read_block(at, min(_BLOCK_BYTES, offset + length - at))
                for at in range(offset, offset + length, _BLOCK_BYTES)
            )
        # A file that was truncated meanwhile reads as zeros from its new end on.
        return data if len(data) == length else data + bytes(length - len(data))

    def _read_block(self, offset: int, length: int) -> bytes:
        try:
            data = self.file.read_at(length, offset)
        except OSError:
            self.failed.append((offset, length))
            data = b""
        return data + bytes(length - len(data))

    def failed_within(self, start: int, stop: int) -> bool:
        """Whether a read between ``start`` and ``stop`` has given an I/O error."""
        return any(offset < stop and start < offset + length for offset, length in self.failed)


class RecordRun(NamedTuple):
    """Consecutive records of a segment: their scan, their bytes, and the offset of these bytes."""

    scan: segment.Scan
    data: bytes
    base: int


class Gap(NamedTuple):
    """Bytes that hold no readable record header."""

    start: int
    stop: int


def walk(reader: SpanReader, codec: segment.Codec, start: int, end: int) -> Iterator[RecordRun | Gap]:
    """Yield the runs of records and the gaps between them, from ``start`` to ``end``.

    After a corrupt record header the walk searches for the next intact one. A header has a marker and a CRC
    of 32 bits each, and the CRC covers salt and offset. So neither chance nor a user's value gives a false
    match.
    """
    offset = start
    want = CHUNK_BYTES
    while offset < end:
        data = reader.read(offset, min(want, end - offset))
        scan = codec.scan(data, offset, end)
        want = CHUNK_BYTES
        if scan.stop > offset:
            yield RecordRun(scan, data, offset)
            offset = scan.stop
        if scan.reason == segment.MORE:
            want = max(CHUNK_BYTES, scan.need)
        elif scan.reason == segment.BROKEN:
            stop = _next_header(reader, codec, offset + 1, end)
            yield Gap(offset, stop)
            offset = stop


def _next_header(reader: SpanReader, codec: segment.Codec, start: int, end: int) -> int:
    """Return the offset of the first intact record header from ``start`` on, or else ``end``."""
    offset = start
    while end - offset >= segment.RECORD_HEADER_BYTES:
        data = reader.read(offset, min(CHUNK_BYTES, end - offset))
        found = codec.find(data, offset, offset)
        if found >= 0:
            return found
        # A header may begin in the last bytes of this piece.
        offset += max(1, len(data) - segment.RECORD_HEADER_BYTES + 1)
    return end


def write_whole(file: File, data: bytes, offset: int) -> None:
    """Write all of ``data``, however many calls it takes. On OSError any part of it may be there."""
    written = file.write_at(data, offset)
    while written < len(data):
        more = file.write_at(data[written:], offset + written)
        if more <= 0:
            raise OSError(f"{file.path}: the write system call wrote 0 bytes")
        written += more


def replace_file(files: Files, directory: str, name: str, data: bytes) -> None:
    """Make ``data`` a file's content, durably: a crash leaves the old file or the new one. Raises OSError."""
    temporary = f"{directory}/{name}{TEMPORARY_SUFFIX}"
    if files.exists(temporary):
        files.remove(temporary)
    file = files.open(temporary, create=True)
    try:
        write_whole(file, data, 0)
        file.sync()
    except OSError:
        # The partial file would waste room on a full disk.
        with suppress(OSError):
            files.remove(temporary)
        raise
    finally:
        file.close()
    files.rename(temporary, f"{directory}/{name}")
    files.sync_directory(directory)
