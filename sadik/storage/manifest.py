"""The manifest lists the segments that a log must have, and holds a copy of the system table.

Without the list, a missing file would go unnoticed. A sync round writes the manifest after all listed data is
durable. A segment is deleted only when the manifest on disk no longer requires it. So a crash never leaves a
required file missing.

The file is double-buffered: its two halves are overwritten alternately. So a new manifest needs no new space,
and segments can be deleted on a full disk. ``docs/inside/segment-format.md`` specifies the format.
"""

from __future__ import annotations

import struct
from contextlib import closing, suppress
from typing import Final, NamedTuple

from sadik.env.files import File, Files
from sadik.errors import CorruptRecord
from sadik.kernels import segment
from sadik.storage.segment_file import (
    HEADER_BYTES,
    SEGMENT_BYTES_LIMIT,
    SegmentHeader,
    replace_file,
    write_whole,
)

MANIFEST_FILE: Final = "MANIFEST"
_MAGIC: Final = b"SADIKMAN"
# magic, generation, bytes before the CRC, number_next, run, doubt_below, whole, segments, system values
_HEAD: Final = struct.Struct("<8sQQIIQIII")
_SEGMENT: Final = struct.Struct(f"<{HEADER_BYTES}sQQ")
_VALUE: Final = struct.Struct("<QII")
_CRC: Final = struct.Struct("<I")
_BLOCK_BYTES: Final = 4096
RUNS_APART_MAX: Final = 1 << 16
SEGMENTS_MAX: Final = (1 << 16) - 1
"""The maximum number of segments in one log, because the index has 16 bits for a segment."""


class ListedSegment(NamedTuple):
    """The entry of one segment in a manifest.

    Attributes:
        end: The minimum size that the file must have, or 0 if the file may be missing.
        seq_after: A bound above all sequence numbers in the segment, or 0 while it may get more records.
    """

    header: SegmentHeader
    end: int
    seq_after: int


class ListedValue(NamedTuple):
    """A value of the system table. It is empty if the name was removed."""

    seq: int
    name: bytes
    value: bytes


class Manifest(NamedTuple):
    """The segments and system values of a log at one moment.

    Attributes:
        generation: One more than that of the previous manifest.
        number_next: No segment had this number or a greater one.
        run: The number of the engine's run, from one open to the next, that wrote the manifest.
        unverified_below: Usually 0. After the loss of a manifest any segment may be missing. Absent keys, and
            keys with a smaller sequence number than this, are then unverified: they are errors until the loss
            is accepted.
        whole: All segments and system values are listed. Otherwise there was no space, or some were
            unreadable.
    """

    generation: int
    number_next: int
    run: int
    unverified_below: int
    segments: list[ListedSegment]
    system: list[ListedValue]
    whole: bool = True

    def encode(self) -> bytes:
        """Encode the manifest as one half of its file, without the padding."""
        parts = [_SEGMENT.pack(header.encode(), end, after) for header, end, after in self.segments]
        for seq, name, value in self.system:
            parts += [_VALUE.pack(seq, len(name), len(value)), name, value]
        length = _HEAD.size + sum(map(len, parts))
        fields = (self.generation, length, self.number_next, self.run, self.unverified_below, self.whole)
        data = b"".join([_HEAD.pack(_MAGIC, *fields, len(self.segments), len(self.system)), *parts])
        return data + _CRC.pack(segment.crc32c(data))

    @classmethod
    def decode(cls, data: bytes) -> Manifest:
        """Decode a manifest, and ignore the bytes after it.

        Raises:
            CorruptRecord: It fails its check, or has numbers that no log can reach.
        """
        if len(data) < _HEAD.size or not data.startswith(_MAGIC):
            raise CorruptRecord("the file is not a manifest")
        _, generation, length, number_next, run, unverified_below, whole, count, values = _HEAD.unpack_from(
            data
        )
        if data[length : length + _CRC.size] != _CRC.pack(segment.crc32c(data[:length])):
            raise CorruptRecord("manifest checksum mismatch")
        if count > SEGMENTS_MAX:
            raise CorruptRecord(f"too many segments in the manifest: {count} (limit {SEGMENTS_MAX})")
        offset, segments, system = _HEAD.size, [], []
        try:
            for _ in range(count):
                header, end, after = _SEGMENT.unpack_from(data, offset)
                segments.append(ListedSegment(SegmentHeader.decode(header), end, after))
                offset += _SEGMENT.size
            for _ in range(values):
                seq, name_length, value_length = _VALUE.unpack_from(data, offset)
                offset += _VALUE.size
                middle = offset + name_length
                system.append(ListedValue(seq, data[offset:middle], data[middle : middle + value_length]))
                offset = middle + value_length
        except struct.error:
            raise CorruptRecord("the manifest is truncated") from None
        numbers = [
            unverified_below,
            *(entry.seq_after for entry in segments),
            *(listed.seq for listed in system),
        ]
        is_oversized = any(entry.end >= SEGMENT_BYTES_LIMIT for entry in segments)
        if is_oversized or generation >> 63 or max(numbers) > segment.SEQ_MAX:
            raise CorruptRecord("the manifest is corrupt: a size or sequence number is out of range")
        return cls(generation, number_next, run, unverified_below, segments, system, bool(whole))

    def file(self) -> bytes:
        """Encode a new manifest file with room to grow. Both halves hold this manifest."""
        data = self.encode()
        longer = 2 * len(data) // _BLOCK_BYTES * _BLOCK_BYTES + _BLOCK_BYTES
        return (data + bytes(longer - len(data))) * 2

    def write(self, files: Files, directory: str) -> bool:
        """Durably write the manifest. Returns False if the disk had room for only a part of it.

        Raises:
            OSError: The write has failed, and the old manifest stays valid.
        """
        data = self.encode()
        path = f"{directory}/{MANIFEST_FILE}"
        half = 0
        if files.exists(path):
            file = files.open(path, write=True)
            try:
                half = file.size() // 2
                if len(data) <= half:
                    self._write_half(file, data, half)
                    return True
            finally:
                file.close()
        try:
            replace_file(files, directory, MANIFEST_FILE, self.file())
        except OSError:
            if not half:
                raise
            file = files.open(path, write=True)
            try:
                count = (half - _HEAD.size - _CRC.size) // _SEGMENT.size
                part = self._replace(segments=self.segments[:count], system=[], whole=False)
                self._write_half(file, part.encode(), half)
            finally:
                file.close()
            return False
        return True

    def _write_half(self, file: File, data: bytes, half: int) -> None:
        write_whole(file, data, half * (self.generation % 2))
        file.sync()

    def is_own(self, header: SegmentHeader) -> bool:
        """Whether an unlisted segment may belong to this log, whose runs have consecutive numbers."""
        return not self.whole or abs(runs_between(self.run, header.run)) < RUNS_APART_MAX


def runs_between(first: int, second: int) -> int:
    """The signed distance from one run number to another, modulo 2**32."""
    return ((second - first + (1 << 31)) & 0xFFFFFFFF) - (1 << 31)


def read_manifest(files: Files, directory: str) -> Manifest | None:
    """The directory's manifest, None where there is none that passes its check.

    Raises:
        OSError: The file exists, but cannot be read.
    """
    path = f"{directory}/{MANIFEST_FILE}"
    if not files.exists(path):
        return None
    newest: Manifest | None = None
    with closing(files.open(path)) as file:
        size = file.size()
        if size % (2 * _BLOCK_BYTES):
            # The file is truncated, so only the older half may be left.
            return None
        for start in (0, size // 2):
            with suppress(CorruptRecord):
                manifest = Manifest.decode(_read_half(file, start, size // 2))
                if newest is None or newest.generation < manifest.generation:
                    newest = manifest
    return newest


def _read_half(file: File, start: int, size: int) -> bytes:
    """Read one half of the file without its padding, which may be of any size."""
    head = file.read_at(_HEAD.size, start)
    if len(head) < _HEAD.size or not head.startswith(_MAGIC):
        return b""
    length = _HEAD.unpack(head)[2] + _CRC.size
    return file.read_at(length, start) if length <= size else b""
