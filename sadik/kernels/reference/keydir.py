# This file has over 600 lines because it also documents the native kernel.
"""The keydir (as in Bitcask): the log engine's in-memory index from digest to newest record.

A key takes 36 to 41 bytes. The keydir also holds the memory maps of the segments, so one call looks a key up,
checks bounds and both CRCs, compares the digest and copies the value out. Access to a map is guarded: a
truncated file or an unreadable page is an error of that record, and does not crash the process
(``docs/inside/decisions/0002-mapped-reads.md``).

A segment is identified by a *handle*. Handles count from 0, and are reused after ``detach``. The *live bytes*
of a segment are the sum of its current records' lengths, each rounded up to eight significant bits, which is
the precision that an index slot stores.

A *removal* is the engine's own tombstone (``FLAG_REMOVED``), which deletes a key from the index. A *dead key*
(``FLAG_DEAD``) is still indexed, but its version set holds only tombstones, so it is not counted. A *space*
is a number that groups the records of a bucket. *Retiring* a space hides all its keys at once, and ``sweep``
or compaction drops them later. An *entry* is a record as a segment's index lists it (``segment``).

The reference is a dict from digest to location. It has no guard against SIGBUS, so reading a truncated file
ends the process.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from sadik.errors import CorruptRecord
from sadik.kernels.buffers import Buffer, ReadBatch
from sadik.kernels.reference import segment as segment_kernel
from sadik.kernels.reference.segment import (
    FLAG_DEAD,
    FLAG_REMOVED,
    FLAG_SYSTEM,
    FLAG_UNREADABLE,
    INDEX_ENTRY_BYTES,
    RECORD_HEADER_BYTES,
    SEQ_MAX,
)

_STORED, _ABSENT, _ERROR = 0, 1, 2
_SLOT_BYTES = 32
_SKIPS_PER_LOOK = 128
_BLOCK_BYTES = 4096
# The fields of a record's header that the native kernel reads unchecked: value length, sequence number,
# digest, space, name length and flags.
_FIELDS = struct.Struct("<12xIQ16sII")
_ENTRY = struct.Struct("<16sQIIIB3x")


class Location(NamedTuple):
    """The location of a key's newest record. ``flags`` has ``FLAG_DEAD`` and ``FLAG_UNREADABLE``."""

    segment: int
    offset: int
    seq: int
    flags: int


class _Residency(Protocol):
    """Tracks which parts of a segment are in the page cache (``storage/cold_reads.py``).

    Attributes:
        cached: A bit for each block of 4 KiB, the lowest bit first. ``put`` sets those of new records.
    """

    cached: bytearray

    def admit(self, offset: int, length: int, digest: bytes) -> bool:
        """Called before reading a record that may not be cached. False makes the read fail as unreadable."""

    def request(self, offset: int, length: int) -> None:
        """Called before reading a cached record of 64 KiB or more."""


@dataclass
class _Key:
    """An index slot. ``counted`` is the rounded record length, and ``unscanned`` the full scan's mark."""

    segment: int
    offset: int
    seq: int
    space: int
    counted: int
    dead: bool
    removed: bool
    unreadable: bool
    unscanned: bool = False


@dataclass
class _Segment:
    view: memoryview
    codec: segment_kernel.Codec
    size: int
    residency: _Residency | None
    dead_seq_min: int = SEQ_MAX


def _rounded(length: int) -> int:
    """A length rounded up to eight significant bits."""
    unit = 1 << max(0, length.bit_length() - 8)
    return -(-length // unit) * unit


def _fields(data: bytes, at: int) -> tuple[int, int, bytes, int, int]:
    """Length, number, digest, space and flags of a record."""
    value_length, seq, digest, space, name_flags = _FIELDS.unpack_from(data, at)
    return (
        RECORD_HEADER_BYTES + (name_flags & 0xFFFFFF) + value_length,
        seq,
        digest,
        space,
        name_flags >> 24,
    )


def _entries(entries: Buffer) -> list[tuple[bytes, int, int, int, int, int]]:
    packed = bytes(entries)
    return [
        _ENTRY.unpack_from(packed, i * INDEX_ENTRY_BYTES) for i in range(len(packed) // INDEX_ENTRY_BYTES)
    ]


def _digest(digest: Buffer) -> bytes:
    whole = bytes(digest)
    if len(whole) != 16:
        raise ValueError(f"invalid digest: expected 16 bytes, got {len(whole)}")
    return whole


class Keydir:
    """One table per partition (the top bits of the digest), each in digest order.

    Attributes:
        unverified_below: Set when a part of the log is unreadable, and may hide newer records. Keys with a
            smaller sequence number are unverified and read as errors, as do absent keys. 0 disables this.

    Memory: a table grows by an eighth when nine tenths full. Digests that are not evenly spread are correct,
        but slow.
    """

    def __init__(self, partitions: int) -> None:
        """Create an empty index. ``partitions`` is a power of two, 1 to 2**20."""
        if partitions < 1 or partitions > 1 << 20 or partitions & (partitions - 1):
            raise ValueError(f"partitions must be a power of two up to 2**20, not {partitions}")
        self.unverified_below = 0
        self._keys: dict[bytes, _Key] = {}
        self._segments: dict[int, _Segment] = {}
        self._retired: set[int] = set()

    def __len__(self) -> int:
        """The number of keys, including dead and unreadable ones."""
        return len(self._keys)

    def bytes_used(self) -> int:
        """Memory of the tables."""
        return _SLOT_BYTES * len(self._keys)

    def growth_bytes(self) -> int:
        """The extra memory that the largest table needs temporarily while it is resized."""
        return 0

    def large_crowds(self, keys_min: int) -> dict[bytes, int]:
        """Return the digest prefixes (8 bytes) that many keys share, each with an estimated key count.

        The elements of one collection share such a prefix. The reference reports none.
        """
        return {}

    def shrink(self, slots: int) -> bool:
        """Shrink tables that are a quarter empty, about ``slots`` slots per call. Returns False when done."""
        return False

    def attach(self, view: Buffer, salt: Buffer, size: int, residency: _Residency | None = None) -> int:
        """Register a segment and return its handle. Only the first ``size`` bytes of ``view`` may be read.

        Raises:
            ValueError: ``size`` is beyond the view, the bitmap is too short, or 65535 segments are attached.
        """
        mapped = memoryview(view).cast("B")
        if size > len(mapped):
            raise ValueError("size exceeds the mapped view")
        if residency is not None and 8 * _BLOCK_BYTES * len(residency.cached) < len(mapped):
            raise ValueError("the cached-block bitmap is too short for the segment")
        codec = segment_kernel.Codec(salt)
        handle = next(number for number in range(65536) if number not in self._segments)
        if handle == 65535:
            raise ValueError("too many segments")
        self._segments[handle] = _Segment(mapped, codec, size, residency)
        return handle

    def detach(self, segment: int) -> Buffer:
        """Unregister a segment and return its view. Raises ValueError if keys still point to it."""
        self._segment(segment)
        if any(key.segment == segment for key in self._keys.values()):
            raise ValueError("cannot detach the segment: keys still refer to it")
        return self._segments.pop(segment).view

    def set_size(self, segment: int, size: int) -> None:
        """Set the number of bytes of a segment that may be read."""
        attached = self._segment(segment)
        if size > len(attached.view):
            raise ValueError("size exceeds the mapped view")
        attached.size = size

    def live(self, segment: int) -> tuple[int, int, int]:
        """The number of keys in a segment, their live bytes, and its oldest dead record.

        The last is the smallest sequence number of a replaced or removed record, or 2**48 - 1 for none.
        """
        attached = self._segment(segment)
        keys = [key for key in self._keys.values() if key.segment == segment]
        return len(keys), sum(key.counted for key in keys), attached.dead_seq_min

    def _segment(self, segment: int) -> _Segment:
        if segment not in self._segments:
            raise ValueError(f"segment {segment} is not attached")
        return self._segments[segment]

    # Adding records

    def _note_dead_record(self, key: _Key) -> None:
        """Track a segment's oldest obsolete record. Removals do not count: they hide older records."""
        if not key.removed:
            attached = self._segments[key.segment]
            attached.dead_seq_min = min(attached.dead_seq_min, key.seq)

    def _forget(self, digest: bytes) -> None:
        key = self._keys.pop(digest, None)
        if key is not None:
            self._note_dead_record(key)

    def put(self, segment: int, base: int, records: Buffer) -> int:
        """Index the records that were just appended at ``base``. A removal record deletes its key.

        Each record must be newer than all before it.

        The records' CRCs are trusted, but their lengths are checked. The segment's ``size`` grows to include
        them. Returns the number of records.

        Raises:
            ValueError: The records are truncated, or exceed the segment's view. Earlier ones stay indexed.
            MemoryError: A table cannot grow. Earlier records stay indexed.
        """
        attached = self._segment(segment)
        data = bytes(records)
        if base + len(data) > min(len(attached.view), 1 << 32):
            raise ValueError("records extend past the end of the segment")
        if attached.residency is not None and data:
            for block in range(base // _BLOCK_BYTES, (base + len(data) - 1) // _BLOCK_BYTES + 1):
                attached.residency.cached[block // 8] |= 1 << block % 8
        at = count = 0
        while at < len(data):
            if len(data) - at < RECORD_HEADER_BYTES:
                raise ValueError("truncated record header")
            length, seq, digest, space, flags = _fields(data, at)
            if length > len(data) - at or seq == 0:
                raise ValueError("truncated or invalid record")
            attached.size = max(attached.size, base + at + length)
            unscanned = digest in self._keys and self._keys[digest].unscanned
            self._forget(digest)
            if not flags & FLAG_REMOVED:
                dead, unreadable = bool(flags & FLAG_DEAD), bool(flags & FLAG_UNREADABLE)
                self._keys[digest] = _Key(
                    segment, base + at, seq, space, _rounded(length), dead, False, unreadable, unscanned
                )
            at += length
            count += 1
        return count

    def load(self, segment: int, entries: Buffer) -> tuple[int, int, int]:
        """Index records in any order: the greater sequence number wins.

        In a tie the first record wins, unless only the second is readable.

        Removals stay in the index, as keys that cannot be found, until ``settle``. They shadow older records
        that are loaded later. System entries are skipped.

        Returns:
            The number of indexed records, and the smallest and greatest sequence number of all entries.
        """
        self._segment(segment)
        taken, seq_min, seq_max = 0, SEQ_MAX, 0
        for digest, seq, offset, length, space, flags in _entries(entries):
            seq_min, seq_max = min(seq_min, seq), max(seq_max, seq)
            if flags & FLAG_SYSTEM or seq == 0:
                continue
            new = _Key(
                segment,
                offset,
                seq,
                space,
                _rounded(length),
                bool(flags & FLAG_DEAD),
                bool(flags & FLAG_REMOVED),
                bool(flags & FLAG_UNREADABLE),
            )
            old = self._keys.get(digest)
            if old is not None and (old.seq, not old.unreadable) >= (new.seq, not new.unreadable):
                self._note_dead_record(new)
                continue
            new.unscanned = old is not None and old.unscanned
            self._forget(digest)
            self._keys[digest] = new
            taken += 1
        return taken, seq_min, seq_max

    def settle(self) -> int:
        """Finish loading: drop the removal records, and return their number."""
        removed = [digest for digest, key in self._keys.items() if key.removed]
        for digest in removed:
            del self._keys[digest]
        return len(removed)

    def select(self, segment: int, entries: Buffer) -> bytearray:
        """Decide how compaction treats each entry of a segment; returns one byte for each.

        0 means drop, and 1 copy. 2 is a removal that nothing newer covers, and 3 a system record. 4 is a live
        key with an unreadable record, which is flagged from now on.

        Keys of retired spaces are dropped from the index along the way.
        """
        self._segment(segment)
        mask = bytearray()
        for digest, seq, offset, _, _, flags in _entries(entries):
            key = self._keys.get(digest)
            mark = 0
            if flags & FLAG_SYSTEM:
                mark = 3
            elif flags & FLAG_REMOVED:
                mark = (
                    2 if key is None or key.seq < seq or (key.segment, key.offset) == (segment, offset) else 0
                )
            elif key is not None and (key.segment, key.offset, key.seq) == (segment, offset, seq):
                if key.space in self._retired:
                    self._forget(digest)
                elif key.unreadable or flags & FLAG_UNREADABLE:
                    key.unreadable = True
                    mark = 4
                else:
                    mark = 1
            mask.append(mark)
        return mask

    def move(self, source: int, target: int, base: int, records: Buffer) -> int:
        """Point keys to the copies that compaction wrote at ``base`` of ``target``, unless overwritten since.

        Returns the number of keys moved. Raises ValueError if the records reach beyond the target's view.
        """
        self._segment(source)
        destination = self._segment(target)
        data = bytes(records)
        if base + len(data) > min(len(destination.view), 1 << 32):
            raise ValueError("records extend past the end of the segment")
        at = moved = 0
        while at + RECORD_HEADER_BYTES <= len(data):
            length, seq, digest, _, flags = _fields(data, at)
            if at + length > len(data):
                break
            key = self._keys.get(digest)
            ordinary = not flags & (FLAG_SYSTEM | FLAG_REMOVED)
            if ordinary and key is not None and (key.segment, key.seq) == (source, seq):
                self._note_dead_record(key)
                key.segment, key.offset = target, base + at
                moved += 1
            at += length
        destination.size = max(destination.size, base + at)
        return moved

    def relocate(self, segment: int, entries: Buffer) -> int:
        """Correct the offsets of a segment's keys; returns the number of corrections.

        A key moves if ``entries`` has a readable record with its sequence number at another offset.
        """
        self._segment(segment)
        corrected = 0
        for digest, seq, offset, _, _, flags in _entries(entries):
            key = self._keys.get(digest)
            if flags & (FLAG_SYSTEM | FLAG_REMOVED | FLAG_UNREADABLE) or key is None:
                continue
            if (key.segment, key.seq) == (segment, seq) and key.offset != offset:
                key.offset = offset
                key.unreadable = False
                corrected += 1
        return corrected

    # Looking up

    def keys_after(self, after: Buffer, count: int) -> list[tuple[bytes, int]]:
        """Return (digest, space) of the next ``count`` keys, without any read. An untracked space is 0."""
        if len(low := bytes(after)) not in (0, 16) or count < 1:
            raise ValueError(
                "invalid scan arguments: expected a 16-byte or empty cursor and a positive count"
            )
        keys = self._keys.items()
        return sorted((digest, key.space) for digest, key in keys if digest > low and not key.removed)[:count]

    def entries_of(self, segment: int) -> list[tuple[int, bytes]]:
        """(offset, digest) of all keys in a segment, by offset. Cost: a walk over the whole index."""
        self._segment(segment)
        return sorted((key.offset, digest) for digest, key in self._keys.items() if key.segment == segment)

    def find(self, digest: Buffer) -> Location | None:
        """The location of a key's newest record, or None if the key is absent."""
        key = self._keys.get(_digest(digest))
        if key is None:
            return None
        flags = (FLAG_DEAD if key.dead else 0) | (FLAG_UNREADABLE if key.unreadable else 0)
        return Location(key.segment, key.offset, key.seq, flags)

    def present(self, digests: Iterable[bytes]) -> list[bytes]:
        """The digests for which ``find`` has a record."""
        return [digest for digest in digests if self.find(digest) is not None]

    def flag_unreadable(self, digest: Buffer) -> bool:
        """Make reads of this key fail until it is written or removed. Returns False if it is absent."""
        key = self._keys.get(_digest(digest))
        if key is not None:
            key.unreadable = True
        return key is not None

    # Support for the full scan. Each key has an "unscanned" mark, which survives writes and compaction. A new
    # key is unmarked.

    def mark_unscanned(self, table: int, slots: int) -> int:
        """Mark the keys of about ``slots`` slots, from a table on. Returns the next table, or 0 at the end.

        Until the last table is done, all digests count as marked, and new keys get the mark.
        """
        for key in self._keys.values():
            key.unscanned = True
        return 0

    def count_unscanned(self, segment: int) -> int:
        """The number of marked keys in a segment. Cost: O(1)."""
        self._segment(segment)
        return sum(key.unscanned for key in self._keys.values() if key.segment == segment)

    def are_unscanned(self, digests: Buffer) -> bytearray:
        """A byte for each of some packed digests: 1 if its key is marked, and else 0."""
        return bytearray(key is not None and key.unscanned for _, key in self._keys_of(digests))

    def mark_scanned(self, digests: Buffer) -> None:
        """Remove the marks of some packed digests."""
        for _, key in self._keys_of(digests):
            if key is not None:
                key.unscanned = False

    def unscanned_in(self, segment: int, entries: Buffer) -> list[bytes]:
        """The digests of the marked keys whose newest records are among some entries of a segment."""
        return [
            digest
            for digest, _, offset, *_ in _entries(entries)
            if (key := self._keys.get(digest)) and key.unscanned
            if (key.segment, key.offset) == (segment, offset)
        ]

    def unscanned_after(self, after: Buffer, count: int) -> tuple[list[bytes], bytes]:
        """The next marked digests in order, and the digest to continue after, which is empty at the end.

        One call examines ``count`` >= 1 keys, where 128 unmarked keys count as one.
        """
        digests, examined = [], 0
        for digest, _ in self.keys_after(after, count * _SKIPS_PER_LOOK):
            digests += [digest] * self._keys[digest].unscanned
            examined += _SKIPS_PER_LOOK if self._keys[digest].unscanned else 1
            if examined >= count * _SKIPS_PER_LOOK:
                return digests, digest
        return digests, b""

    def _keys_of(self, digests: Buffer) -> list[tuple[bytes, _Key | None]]:
        raw = bytes(digests)
        return [(raw[at : at + 16], self._keys.get(raw[at : at + 16])) for at in range(0, len(raw) - 15, 16)]

    # Reading

    def check_cached(self, digests: Buffer) -> None:
        """Run the page cache checks that reading these digests would run, but read nothing."""
        for digest, key in self._keys_of(digests):
            if key is not None and key.space not in self._retired:
                self._may_read(digest, key)

    def _may_read(self, digest: bytes, key: _Key) -> bool:
        attached = self._segments[key.segment]
        if (
            key.unreadable
            or key.seq < self.unverified_below
            or attached.size - key.offset < RECORD_HEADER_BYTES
        ):
            return False
        if attached.residency is None:
            return True
        length, cached = min(key.counted, attached.size - key.offset), attached.residency.cached
        # The length is rounded up, so its last 128th may belong to other records.
        last = (key.offset + length - length // 128 - 1) // _BLOCK_BYTES
        is_known = all(cached[at // 8] >> at % 8 & 1 for at in range(key.offset // _BLOCK_BYTES, last + 1))
        if is_known and length >= 1 << 16:
            attached.residency.request(key.offset, length)
        return is_known or attached.residency.admit(key.offset, length, digest)

    def _header(self, digest: bytes, key: _Key) -> segment_kernel.Header | None:
        """The header of a key's record; None if it is damaged, names another key, or is cut off."""
        attached = self._segments[key.segment]
        if not self._may_read(digest, key):
            return None
        head = bytes(attached.view[key.offset : min(key.offset + RECORD_HEADER_BYTES, attached.size)])
        header = attached.codec._header_at(head, key.offset, key.offset)
        if header is None or header.digest != digest or key.offset + header.length > attached.size:
            return None
        return header

    def _record(self, digest: bytes, key: _Key) -> segment_kernel.Record:
        header = self._header(digest, key)
        if header is None:
            raise CorruptRecord("the record is unreadable")
        attached = self._segments[key.segment]
        data = bytes(attached.view[key.offset : key.offset + header.length])
        return attached.codec.decode(data, key.offset, key.offset)

    def read(self, digest: Buffer) -> bytes | None:
        """The value, None when absent.

        Raises:
            CorruptRecord: The record is unreadable, or may be stale (``unverified_below``).
        Cost: about 0.3 us with a million keys.
        """
        whole = _digest(digest)
        key = self._keys.get(whole)
        if key is None or key.space in self._retired:
            # The unreadable region may hold a newer record of an absent or unverified key. It cannot hold one
            # of a retired key whose record is newer than the region.
            if self.unverified_below and (key is None or key.seq < self.unverified_below):
                raise CorruptRecord("the record of this key may be in a corrupt region of the log")
            return None
        return self._record(whole, key).value

    def read_many(self, digests: Sequence[bytes]) -> list[bytes | None]:
        """Read the values of many keys. Cost: about 0.2 us per key for hundreds, because of prefetching."""
        return [self.read(digest) for digest in digests]

    def read_batch(self, count: int, digests: Buffer, bytes_max: int) -> ReadBatch:
        """Read the values of some digests.

        The read stops before the values would exceed ``bytes_max``, but always takes the first one. The
        lengths come from the headers, so a value that then fails its check counts, too.
        """
        if not 0 <= count <= 1 << 40:
            raise ValueError(f"count {count} is not a valid batch size")
        packed = bytes(digests)
        if len(packed) < 16 * count:
            raise ValueError(f"expected {count} digests, but the buffer holds fewer")
        status = bytearray()
        data = b""
        offsets = [0]
        planned = 0
        for i in range(count):
            digest = packed[16 * i : 16 * i + 16]
            key = self._keys.get(digest)
            garbage = key is None or key.space in self._retired
            header = None if key is None or garbage else self._header(digest, key)
            if header is not None:
                if planned + header.value_length > bytes_max and i > 0:
                    break
                planned += header.value_length
            try:
                value = self.read(digest)
                mark = _ABSENT if value is None else _STORED
            except CorruptRecord:
                value, mark = None, _ERROR
            status.append(mark)
            data += value or b""
            offsets.append(len(data))
        return ReadBatch(len(status), status, data, bytearray(struct.pack(f"<{len(offsets)}q", *offsets)))

    def scan(
        self, after: Buffer, stop: Buffer, count: int, bytes_max: int = (1 << 30) - 1, space: int = 0
    ) -> list[tuple[bytes, int, int, bytes, bytes | None]]:
        """Return up to ``count`` >= 1 records with ``after`` < digest <= ``stop``, in digest order.

        Each is (digest, space, flags, name, value). An unreadable one has an empty name and the value None. A
        nonzero ``space`` restricts the scan to that space, and an empty ``after`` starts it at the first key.
        The list ends with the value that brings the total to ``bytes_max``.

        Cost with a space: that of its own keys, plus 2 ns for each other key whose digest begins with the
        same 10 bits as one of them.
        """
        low, high = bytes(after), bytes(stop)
        if len(low) not in (0, 16) or len(high) != 16:
            raise ValueError("invalid scan bounds: expected 16-byte digests (the start may be empty)")
        if count < 1:
            raise ValueError("count must be at least 1")
        records: list[tuple[bytes, int, int, bytes, bytes | None]] = []
        for digest in sorted(self._keys):
            key = self._keys[digest]
            if (low and digest <= low) or digest > high or key.removed or len(records) >= count:
                continue
            if space and (key.space != space or space in self._retired):
                continue
            if sum(len(entry[4] or b"") for entry in records) >= bytes_max:
                break
            records.append(self._entry(digest, key))
        return records

    def _entry(self, digest: bytes, key: _Key) -> tuple[bytes, int, int, bytes, bytes | None]:
        try:
            record = self._record(digest, key)
        except CorruptRecord:
            return digest, key.space, FLAG_DEAD if key.dead else 0, b"", None
        return digest, record.space, record.flags & FLAG_DEAD, record.name, record.value

    def entries(
        self, digests: Buffer, bytes_max: int = (1 << 30) - 1
    ) -> list[tuple[bytes, int, int, bytes, bytes | None]]:
        """The records of some digests, in the form of ``scan``.

        The list ends with the value that reaches ``bytes_max``. It leaves out absent keys and retired spaces.
        """
        records = []
        for digest, key in self._keys_of(digests):
            if bytes_max <= 0:
                break
            if key is not None and key.space not in self._retired:
                records.append(self._entry(digest, key))
                bytes_max -= len(records[-1][4] or b"")
        return records

    def scan_packed(
        self,
        after: Buffer,
        stop: Buffer,
        count: int,
        bytes_max: int,
        without: Iterable[int] = (),
        dead: bool | None = None,
    ) -> tuple[int, bytearray, bytearray, bytearray, bytes, bytes, bytes, int]:
        """Scan a page of records into the columns of ``Engine.scan_packed``. ``count`` is at least 1.

        ``without`` lists spaces to leave out. ``dead`` selects only the dead or only the other keys, and 128
        keys that it skips count as one towards ``count``. Unverified keys and those flagged unreadable are
        never skipped.

        Cost: about 0.15 us per key that is in no cache, and 0.2 us per KiB.
        """
        last, taken, unreadable = bytes(stop), 0, 0
        records: list[tuple[bytes, bytes, bytes]] = []
        left_out = set(without) | self._retired
        examined = skipped = 0
        for digest, _, _, name, value in self.scan(
            after, stop, count * (1 if dead is None else _SKIPS_PER_LOOK)
        ):
            key = self._keys[digest]
            is_skipped = (
                dead not in (None, key.dead) and not key.unreadable and key.seq >= self.unverified_below
            )
            skipped += is_skipped
            examined += not is_skipped or skipped % _SKIPS_PER_LOOK == 0
            if not is_skipped and key.space not in left_out:
                if value is None:
                    unreadable += 1
                else:
                    records.append((digest, name, value))
                    taken += len(name) + len(value)
            if examined == count or taken >= bytes_max:
                last = digest
                break
        digests, names, values = ([row[part] for row in records] for part in range(3))
        lengths = [bytearray(struct.pack(f"<{len(records)}I", *map(len, part))) for part in (names, values)]
        return (
            *(len(records), bytearray(b"".join(digests)), lengths[0], lengths[1]),
            *(b"".join(names), b"".join(values), last, unreadable),
        )

    # Spaces

    def _live_in(self, space: int) -> list[_Key]:
        if space in self._retired:
            return []
        return [key for key in self._keys.values() if key.space == space and not (key.dead or key.removed)]

    def count(self, space: int) -> int:
        """Keys of a space that are not dead; 0 when it is retired. Cost: O(1)."""
        return len(self._live_in(space))

    def count_bytes(self, space: int) -> int:
        """The bytes of a space's records, dead ones included. Each is rounded up by less than 1%.

        Cost: O(1).
        """
        keys = () if space in self._retired else self._keys.values()
        return sum(key.counted for key in keys if key.space == space and not key.removed)

    def spaces_known(self) -> list[int]:
        """The sorted spaces that have keys and are not retired.

        The keydir tracks 65534 spaces at a time. It stores the keys of further ones, but does not count them.
        """
        return sorted({key.space for key in self._keys.values()} - self._retired)

    def retire(self, space: int) -> None:
        """Hide all keys of a space from reads and counts.

        This has no effect on a space beyond the 65534 that are tracked. Cost: O(1).
        """
        if any(key.space == space for key in self._keys.values()):
            self._retired.add(space)

    def forget(self, space: int, digests: Iterable[bytes]) -> None:
        """Drop the given keys if they are in ``space``, as ``sweep`` does for a retired one."""
        for digest in digests:
            if digest in self._keys and self._keys[digest].space == space:
                self._forget(digest)

    def sweep(self, tables: int) -> bool:
        """Drop the keys of retired spaces from the next ``tables`` tables. Returns False when done."""
        if tables:
            for digest in [digest for digest, key in self._keys.items() if key.space in self._retired]:
                self._forget(digest)
        self._retired &= {key.space for key in self._keys.values()}
        return bool(self._retired)
