"""The record codec of the log engine: encodes, verifies, scans and copies segment records in buffers.

``docs/inside/segment-format.md`` gives the bytes. A record has a sequence number, a 16-byte digest, a space
(u32), flags (u8), a name and a value. Its header has a CRC of its own, so the key of a damaged value is still
known. That CRC also covers the segment's random salt and the record's offset. So neither a user's value nor a
record copied from elsewhere can pass for a record.

An *entry* is one record as an index lists it, 40 bytes little-endian: digest, sequence number u64, offset
u32, length u32 (of the whole record), space u32, flags u8, three zero bytes.

The reference packs records with ``struct``, and computes CRC-32C byte by byte.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from sadik.errors import CorruptRecord
from sadik.kernels.buffers import Buffer

__all__ = [
    "BROKEN", "END", "FLAG_CONTINUED", "FLAG_DEAD", "FLAG_FOOTER", "FLAG_MARK", "FLAG_REMOVED", "FLAG_STEP",
    "FLAG_SYSTEM", "FLAG_UNREADABLE", "INDEX_ENTRY_BYTES", "MORE", "PATHS", "RECORD_HEADER_BYTES", "SEQ_MAX",
    "Codec", "Record", "Scan", "crc32c", "use_path",
]  # fmt: skip

PATHS: Final[tuple[str, ...]] = ("plain",)
"""The CRC implementations that this CPU supports, the best first."""
RECORD_HEADER_BYTES: Final = 48
INDEX_ENTRY_BYTES: Final = 40
SEQ_MAX: Final = (1 << 48) - 1
"""Greatest sequence number, 2**48 - 1; the least is 1."""
FLAG_REMOVED: Final = 1
"""The record removes its key. It is the engine's tombstone, and its value is empty."""
FLAG_DEAD: Final = 2
"""The caller has marked the value as only tombstones. The record is kept, but not counted as a key."""
FLAG_SYSTEM: Final = 4
"""The engine's own small table (``Engine.system_put``); not part of the keydir."""
FLAG_STEP: Final = 8
"""The record belongs to an ``Engine.write_step``. Reads through the keydir do not show this flag."""
FLAG_UNREADABLE: Final = 16
"""The record's header is valid, but its body is damaged. Only entries have this flag."""
FLAG_CONTINUED: Final = 32
"""The next record belongs to the same ``Engine.write_batch``. Reads through the keydir do not show this."""
FLAG_MARK: Final = 64
"""The record states up to which offset the file is durable. It never becomes an entry."""
FLAG_FOOTER: Final = 128
"""Last record of a sealed segment; never an entry."""
END: Final = 0
MORE: Final = 1
BROKEN: Final = 2

NAME_BYTES_MAX = 65793
VALUE_BYTES_MAX = (1 << 30) - 1

# The salt's marker and the header CRC, then the fields that this CRC covers besides salt and offset.
_CHECKS = struct.Struct("<4sI")
_HEADER = struct.Struct("<IIQ16sII")
_ENTRY = struct.Struct("<16sQIIIB3x")


class Scan(NamedTuple):
    """The result of ``Codec.scan``: a contiguous sequence of records.

    Attributes:
        entries: One for each record except marks and footers, in file order. A damaged body is flagged
            ``FLAG_UNREADABLE``.
        stop: Offset after the last record.
        reason: ``END``: all was read. ``MORE``: give at least ``need`` bytes from ``stop`` on. ``BROKEN``: no
            valid header at ``stop``.
        durable: Greatest durable offset that a mark states, 0 when there is no mark.
        footer: Offset of the footer, -1 when there is none.
        seq_first: Sequence number of the first record, 0 when there is no record.
        seq_next: One more than that of the last record; that of the last one itself when it is a mark or
            footer.
    """

    entries: bytes
    stop: int
    reason: int
    need: int
    durable: int
    footer: int
    seq_first: int
    seq_next: int


class Record(NamedTuple):
    """One record, decoded."""

    seq: int
    digest: bytes
    space: int
    flags: int
    name: bytes
    value: bytes


class Header(NamedTuple):
    """A record's header whose checks have passed."""

    body_crc: int
    value_length: int
    seq: int
    digest: bytes
    space: int
    name_length: int
    flags: int

    @property
    def length(self) -> int:
        return RECORD_HEADER_BYTES + self.name_length + self.value_length


def _table() -> list[int]:
    table = []
    for byte in range(256):
        value = byte
        for _ in range(8):
            value = (value >> 1) ^ (0x82F63B78 if value & 1 else 0)
        table.append(value)
    return table


_TABLE = _table()


def use_path(name: str) -> None:
    """Select one of ``PATHS`` for this module's CRCs, in tests. Raises ValueError for any other name."""
    if name not in PATHS:
        raise ValueError(f"this CPU does not support the CRC implementation {name!r}")


def crc32c(data: Buffer, seed: int = 0) -> int:
    """CRC-32C (Castagnoli) of ``data``, continuing from ``seed``, the CRC of what came before.

    Cost: about 8 bytes a nanosecond with the CPU's CRC instruction, 1 without.
    """
    state = ~seed & 0xFFFFFFFF
    for byte in bytes(data):
        state = _TABLE[(state ^ byte) & 0xFF] ^ (state >> 8)
    return ~state & 0xFFFFFFFF


def _check_lengths(digest: Buffer, name: Buffer, value: Buffer) -> None:
    if len(memoryview(digest)) != 16:
        raise ValueError("invalid digest: expected 16 bytes")
    if len(memoryview(name)) > NAME_BYTES_MAX or len(memoryview(value)) > VALUE_BYTES_MAX:
        raise ValueError("record name or value is too long")


def _number(value: int, bits: int) -> int:
    if not 0 <= value < 1 << bits:
        raise OverflowError(f"{value} does not fit in {bits} bits")
    return value


def _check_bounds(offset: int, seq: int, count: int, length: int) -> None:
    if seq < 1 or count > SEQ_MAX - seq + 1:
        raise ValueError(f"sequence number {seq} is outside 1..2**48-1")
    if offset + length > 1 << 32 or offset >= 1 << 32:
        raise OverflowError("records exceed the 4 GiB segment size limit")


def _acquired(source: Buffer, need: int, name: str) -> bytes:
    data = bytes(source)
    if len(data) < need:
        raise ValueError(f"{name} is too short: expected {need} bytes, got {len(data)}")
    return data


class Codec:
    """Encodes and decodes the records of one segment, given its 16-byte salt (further bytes are ignored)."""

    def __init__(self, salt: Buffer) -> None:
        self._salt = _acquired(salt, 16, "salt")[:16]

    def _header_at(self, data: bytes, base: int, offset: int) -> Header | None:
        """The header at an offset, None when the bytes there are not one."""
        head = data[offset - base : offset - base + RECORD_HEADER_BYTES]
        if len(head) < RECORD_HEADER_BYTES:
            return None
        mark, crc = _CHECKS.unpack_from(head)
        covered = head[_CHECKS.size :]
        body_crc, value_length, seq, digest, space, name_flags = _HEADER.unpack(covered)
        name_length, flags = name_flags & 0xFFFFFF, name_flags >> 24
        if mark != self._salt[12:] or crc != crc32c(self._salt + offset.to_bytes(8, "little") + covered):
            return None
        if not 1 <= seq <= SEQ_MAX or value_length > VALUE_BYTES_MAX or name_length > NAME_BYTES_MAX:
            return None
        return Header(body_crc, value_length, seq, digest, space, name_length, flags)

    def _seal(self, offset: int, covered: bytes) -> bytes:
        crc = crc32c(self._salt + offset.to_bytes(8, "little") + covered)
        return _CHECKS.pack(self._salt[12:], crc) + covered

    def _record(
        self, offset: int, seq: int, digest: bytes, name: bytes, value: bytes, space: int, flags: int
    ) -> bytes:
        name_flags = len(name) | flags << 24
        covered = _HEADER.pack(crc32c(name + value), len(value), seq, digest, space, name_flags)
        return self._seal(offset, covered) + name + value

    def encode(
        self,
        offset: int,
        seq: int,
        digest: Buffer,
        name: Buffer,
        value: Buffer,
        space: int = 0,
        flags: int = 0,
    ) -> bytes:
        """One record for ``offset``.

        Raises:
            ValueError: A length or the sequence number is out of range.
            OverflowError: The record would reach beyond 4 GiB, or a number does not fit its field.
        Cost: about 0.15 us and 0.2 us per KiB.
        """
        _number(offset, 64), _number(seq, 64), _number(space, 32), _number(flags, 8)
        _check_lengths(digest, name, value)
        _check_bounds(offset, seq, 1, RECORD_HEADER_BYTES + len(bytes(name)) + len(bytes(value)))
        return self._record(offset, seq, bytes(digest), bytes(name), bytes(value), space, flags)

    def encode_many(
        self,
        offset: int,
        seq: int,
        items: Sequence[tuple[bytes, bytes, bytes]],
        space: int = 0,
        flags: int = 0,
    ) -> bytes:
        """Encode (digest, name, value) items as consecutive records, with rising sequence numbers.

        Raises as ``encode``, and TypeError unless all parts are bytes.
        """
        _number(offset, 64), _number(seq, 64), _number(space, 32), _number(flags, 8)
        rows = list(items)
        for row in rows:
            if len(row) != 3 or not all(isinstance(part, bytes) for part in row):
                raise (
                    TypeError("digest, name and value must be bytes")
                    if len(row) == 3
                    else ValueError("each item must be a tuple of digest, name and value")
                )
            _check_lengths(*row)
        total = sum(RECORD_HEADER_BYTES + len(name) + len(value) for _, name, value in rows)
        _check_bounds(offset, seq, len(rows), total)
        out = b""
        for number, (digest, name, value) in enumerate(rows):
            out += self._record(offset + len(out), seq + number, digest, name, value, space, flags)
        return out

    def encode_batch(
        self,
        offset: int,
        seq: int,
        count: int,
        digests: Buffer,
        names: Buffer,
        name_starts: Buffer,
        name_lengths: Buffer,
        values: Buffer,
        value_offsets: Buffer,
        spaces: Buffer,
        flags: Buffer,
        step: bool = False,
    ) -> bytes:
        """Encode a record for each operation whose value is not empty, with rising sequence numbers.

        The arguments are those of ``Engine.write_batch``. With ``step`` each record gets ``FLAG_STEP``.
        Otherwise all but the last get ``FLAG_CONTINUED``.

        Raises:
            ValueError: An array is short, a slice lies outside of its buffer, a flag is not the caller's, or
                as ``encode``.
        Cost: about 50 ns per operation of 100 bytes.
        """
        _number(offset, 64), _number(seq, 64)
        if not 0 <= count <= 1 << 40:
            raise ValueError(f"count {count} is not a valid batch size")
        all_digests = _acquired(digests, 16 * count, "digests")
        all_names = bytes(names)
        starts = struct.unpack_from(f"<{count}q", _acquired(name_starts, 8 * count, "name_starts"))
        lengths = struct.unpack_from(f"<{count}q", _acquired(name_lengths, 8 * count, "name_lengths"))
        all_values = bytes(values)
        offsets = struct.unpack_from(
            f"<{count + 1}q", _acquired(value_offsets, 8 * (count + 1), "value_offsets")
        )
        all_spaces = struct.unpack_from(f"<{count}I", _acquired(spaces, 4 * count, "spaces"))
        all_flags = _acquired(flags, count, "flags")
        if offsets[0] < 0 or offsets[-1] > len(all_values):
            raise ValueError("value_offsets are out of bounds")
        rows = []
        for i in range(count):
            if offsets[i + 1] < offsets[i] or offsets[i + 1] > len(all_values):
                raise ValueError(f"value_offsets are unsorted or out of bounds at operation {i}")
            if offsets[i + 1] == offsets[i]:
                continue
            if starts[i] < 0 or lengths[i] < 0 or starts[i] + lengths[i] > len(all_names):
                raise ValueError(f"record name of operation {i} is out of bounds")
            if all_flags[i] not in (0, FLAG_DEAD):
                raise ValueError(f"flags {all_flags[i]} of operation {i} are reserved for the engine")
            digest = all_digests[16 * i : 16 * i + 16]
            name = all_names[starts[i] : starts[i] + lengths[i]]
            value = all_values[offsets[i] : offsets[i + 1]]
            _check_lengths(digest, name, value)
            rows.append((digest, name, value, all_spaces[i], all_flags[i]))
        total = sum(RECORD_HEADER_BYTES + len(row[1]) + len(row[2]) for row in rows)
        _check_bounds(offset, seq, len(rows), total)
        out = b""
        for number, (digest, name, value, space, given) in enumerate(rows):
            added = FLAG_STEP if step else FLAG_CONTINUED if number < len(rows) - 1 else 0
            out += self._record(offset + len(out), seq + number, digest, name, value, space, given | added)
        return out

    def scan(self, data: Buffer, base: int, end: int) -> Scan:
        """Verify and list the records in ``data``, which starts at offset ``base`` of its segment.

        The segment's records end at ``end``. Both header and body CRCs are checked. A valid header whose body
        reaches beyond ``end`` is listed as an unreadable record that extends to ``end``.

        Raises:
            ValueError: ``data`` reaches beyond ``end``, or ``end`` beyond 4 GiB.
        Cost: about 40 ns per record of 160 bytes.
        """
        raw = bytes(data)
        _number(base, 64), _number(end, 64)
        if end > 1 << 32 or base >= 1 << 32 or base + len(raw) > end:
            raise ValueError("data extends past the end of the segment")
        entries = []
        stop, reason, need = base, END, 0
        durable = seq_first = seq_next = 0
        footer = -1
        while stop != end:
            available = base + len(raw) - stop
            if available < RECORD_HEADER_BYTES:
                reason, need = (
                    (BROKEN, 0) if end - stop < RECORD_HEADER_BYTES else (MORE, RECORD_HEADER_BYTES)
                )
                break
            header = self._header_at(raw, base, stop)
            if header is None:
                reason = BROKEN
                break
            length = min(header.length, end - stop)
            if length == header.length > available:
                reason, need = MORE, length
                break
            body = raw[stop - base + RECORD_HEADER_BYTES : stop - base + length]
            intact = length == header.length and crc32c(body) == header.body_crc
            value = body[header.name_length :]
            seq_first = seq_first or header.seq
            if header.flags & (FLAG_MARK | FLAG_FOOTER):
                seq_next = header.seq
                if intact and header.flags & FLAG_FOOTER:
                    footer = stop
                elif intact and len(value) == 8:
                    (durable,) = struct.unpack("<Q", value)
            else:
                seq_next = header.seq + 1
                flags = header.flags if intact else header.flags | FLAG_UNREADABLE
                entries.append(_ENTRY.pack(header.digest, header.seq, stop, length, header.space, flags))
            stop += length
        return Scan(b"".join(entries), stop, reason, need, durable, footer, seq_first, seq_next)

    def find(self, data: Buffer, base: int, start: int) -> int:
        """Find the first valid record header at or after ``start``, to resume a scan after damage.

        Returns its offset, or -1 if no whole header lies in ``data``.

        Cost: a search for one byte of the salt, about 0.1 ns per byte in ordinary data, and 10 ns at worst.
        """
        raw = bytes(data)
        _number(base, 64), _number(start, 64)
        if not base <= start <= base + len(raw):
            raise ValueError(f"start offset {start} is out of bounds")
        for offset in range(start, base + len(raw) - RECORD_HEADER_BYTES + 1):
            if self._header_at(raw, base, offset) is not None:
                return offset
        return -1

    def decode(self, data: Buffer, base: int, offset: int) -> Record:
        """The record at ``offset``.

        Raises:
            CorruptRecord: No record starts there, or it fails a check.
            ValueError: ``offset`` is outside of the data.
        """
        raw = bytes(data)
        _number(base, 64), _number(offset, 64)
        if not base <= offset <= base + len(raw):
            raise ValueError(f"offset {offset} is out of bounds")
        header = self._header_at(raw, base, offset)
        if header is None:
            raise CorruptRecord(f"no record at offset {offset}")
        start = offset - base + RECORD_HEADER_BYTES
        body = raw[start : start + header.name_length + header.value_length]
        if len(body) != header.name_length + header.value_length or crc32c(body) != header.body_crc:
            raise CorruptRecord("record checksum mismatch")
        name, value = body[: header.name_length], body[header.name_length :]
        return Record(header.seq, header.digest, header.space, header.flags, name, value)

    def recode(
        self, source: Codec, data: Buffer, base: int, entries: Buffer, mask: Buffer, offset: int
    ) -> tuple[bytes, int, int, int]:
        """Copy records of another segment to ``offset`` of this one. Sequence numbers and bodies stay.

        Args:
            data: The source's bytes at ``base``, as given to ``scan``; ``entries`` what it found.
            mask: A byte for each entry; not zero means copy.
        Returns:
            The records, how many, their smallest and greatest sequence numbers (``SEQ_MAX`` and 0 when none).
        Raises:
            CorruptRecord: The data no longer has a valid header there.
            ValueError: An entry lies outside of the data.
        """
        raw, packed_entries = bytes(data), bytes(entries)
        _number(base, 64), _number(offset, 64)
        count = len(packed_entries) // INDEX_ENTRY_BYTES
        wanted = _acquired(mask, count, "mask")
        chosen = [
            _ENTRY.unpack_from(packed_entries, i * INDEX_ENTRY_BYTES) for i in range(count) if wanted[i]
        ]
        for _, _, at, length, _, _ in chosen:
            if at < base or at + length > base + len(raw) or length < RECORD_HEADER_BYTES:
                raise ValueError("index entry is out of bounds")
        _check_bounds(offset, 1, 0, sum(entry[3] for entry in chosen))
        out = b""
        numbers = []
        for _, _, at, length, _, _ in chosen:
            header = source._header_at(raw, base, at)
            if header is None or header.length != length:
                raise CorruptRecord("record checksum mismatch")
            record = raw[at - base : at - base + length]
            covered = record[_CHECKS.size : RECORD_HEADER_BYTES]
            out += self._seal(offset + len(out), covered) + record[RECORD_HEADER_BYTES:]
            numbers.append(header.seq)
        return out, len(numbers), min(numbers, default=SEQ_MAX), max(numbers, default=0)
