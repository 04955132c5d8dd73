"""The wire format of replication messages: version sets, forwarded operations, reads, and their replies.

A *packet* is the payload of one such message (``frames``), and carries a part of a ``Batch`` in columns. A
coordinator sends *sets* (version sets) to replicas to write them, and *reads* to compare fingerprints, which
replicas answer with *differences*. A node that does not coordinate a key sends the *operations* to one that
does, and gets *answers*.

All numbers are little-endian. A *name* is that of an address (``digest``); digests are 16 bytes each.

Sets (SETS, REPAIRS, HINTED)::

    0   count             u32, at least 1
    4   reason            u8: why they are sent, for metrics
    5   owner length      u8
    6   zero              u16
    8   owner             in HINTED: the node that the hints are for
    ..  digests
    ..  name lengths      u32 each
    ..  set lengths       u32 each
    ..  names, then sets

Operations (FORWARD)::

    0   count             u32, at least 1
    4   timeout_ms        u32: the request's remaining time
    8   layout            u64: identifies the layout by which the sender chose the receiver
    16  kinds             u8 each, as in ``batch``
    ..  digests
    ..  ttl_ms            i64 each, -1 for none
    ..  name lengths      u32 each
    ..  payload lengths   u32 each
    ..  names, then payloads

Answers (FORWARD's reply)::

    0   count             u32
    4   failure bytes     u32
    8   value bytes       u64
    16  statuses          u8 each (``batch``)
    ..  value lengths     u32 each
    ..  failures          why operations with status FAILED have failed
    ..  values

Reads (READS)::

    0   count             u32, at least 1
    4   zero              u32
    8   digests
    ..  fingerprints      u64 each, 0 for nothing

Differences (READS' reply): empty if all fingerprints match, else::

    0   statuses          u8 each (``replica``: SAME, DIFFERENT, UNREADABLE)
    ..  set lengths       u32 each
    ..  sets

Decoding validates the whole packet within the received bytes, and raises ``ProtocolError``. Digests are
trusted, because the sender has the cluster's secret, and the frame has a checksum.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from sadik.errors import ProtocolError
from sadik.kernels.buffers import Buffer
from sadik.kernels.reference.batch import (
    APPEND,
    FAILED,
    LOOK,
    MERGE,
    NOTHING,
    OF_CLIENTS,
    OK,
    PAYLOADS,
    SCORE,
    SET,
    WITH_TEXT,
    WITH_TTL,
    Batch,
    bucket_length,
    column_of,
    numbers,
)
from sadik.kernels.reference.replica import UNREADABLE, Compared

COUNT_MAX: Final = 1 << 24
"""The maximum number of operations in a packet, far above any batch."""
_TTL_MS_MAX: Final = 1 << 48
_SETS_HEADER: Final = struct.Struct("<IBBH")
_OPERATIONS_HEADER: Final = struct.Struct("<IIQ")
_ANSWERS_HEADER: Final = struct.Struct("<IIQ")
_READS_HEADER: Final = struct.Struct("<II")


Columns = bytes | bytearray
Scan = tuple[int, Columns, Columns, Columns, bytes, bytes, bytes, int]
"""A packed scan: count, digests, name lengths, set lengths (uint32 each), names, sets, and unused fields."""


# Encoding.


def _chosen(batch: Batch, index: Buffer) -> list[int]:
    batch._check()
    chosen = numbers(index, "i")
    if not 1 <= len(chosen) <= COUNT_MAX:
        raise ValueError(f"invalid operation count for a packet: expected 1 to {COUNT_MAX}")
    if not all(0 <= i < batch.count for i in chosen):
        raise ValueError("operation index out of range")
    return chosen


def _lengths(parts: Sequence[bytes]) -> bytes:
    return struct.pack(f"<{len(parts)}I", *map(len, parts))


def encode_sets(batch: Batch, index: Buffer, reason: int, owner: bytes = b"") -> bytes:
    """Encode the version sets that some operations of a batch have written.

    Args:
        index: At least one operation number. Each ``index`` in this module is an array of int32.
    Raises:
        ValueError: An operation does not exist, or has no version set.
    """
    chosen = _chosen(batch, index)
    if not 0 <= reason <= 255 or len(owner) > 255:
        raise ValueError("reason code or owner length is out of range (0 to 255)")
    digests, names = [batch.digest(i) for i in chosen], [batch.name(i) for i in chosen]
    sets = [batch.set(i) for i in chosen]
    if not all(sets):
        raise ValueError("cannot encode an operation that has no version set")
    header = _SETS_HEADER.pack(len(chosen), reason, len(owner), 0)
    return b"".join([header, owner, *digests, _lengths(names), _lengths(sets), *names, *sets])


def pass_sets(batch: Batch, index: Buffer, reason: int) -> bytes:
    """Encode the payloads of some MERGE operations for another node. Raises as ``encode_sets``."""
    chosen = _chosen(batch, index)
    if not 0 <= reason <= 255:
        raise ValueError("reason code is out of range (0 to 255)")
    digests, names = [batch.digest(i) for i in chosen], [batch.name(i) for i in chosen]
    sets = [batch.payload(i) for i in chosen]
    header = _SETS_HEADER.pack(len(chosen), reason, 0, 0)
    return b"".join([header, *digests, _lengths(names), _lengths(sets), *names, *sets])


def join_sets(scans: Sequence[Scan], reason: int) -> bytes:
    """Encode version sets straight from the engine's ``scan_packed``. Returns ``b""`` if there are none."""
    for count, digests, name_lengths, set_lengths, *_ in scans:
        if (len(digests), len(name_lengths), len(set_lengths)) != (16 * count, 4 * count, 4 * count):
            raise ValueError("digests and lengths do not match the number of version sets")
    total = sum(scan[0] for scan in scans)
    if total > COUNT_MAX or not 0 <= reason <= 255:
        raise ValueError("cannot encode packet: too many version sets, or invalid reason code")
    header = _SETS_HEADER.pack(total, reason, 0, 0)
    columns = [b"".join([scan[column] for scan in scans]) for column in range(1, 6)]  # type: ignore[misc]
    return b"".join([header, *columns]) if total else b""


def encode_operations(batch: Batch, index: Buffer, timeout_ms: int, layout: int) -> bytes:
    """Encode some operations of a batch for another coordinator."""
    if not 0 <= timeout_ms < 1 << 32 or not 0 <= layout < 1 << 64:
        raise OverflowError("timeout_ms (uint32) or layout (uint64) is out of range")
    chosen = _chosen(batch, index)
    times = numbers(batch.ttl_ms, "q")
    names, payloads = [batch.name(i) for i in chosen], [batch.payload(i) for i in chosen]
    return b"".join(
        [
            _OPERATIONS_HEADER.pack(len(chosen), timeout_ms, layout),
            bytes(batch.kinds[i] for i in chosen),
            *(batch.digest(i) for i in chosen),
            *(struct.pack("<q", times[i]) for i in chosen),
            _lengths(names),
            _lengths(payloads),
            *names,
            *payloads,
        ]
    )


def encode_reads(batch: Batch, index: Buffer) -> bytes:
    """Encode reads, each with the fingerprint of the version set that its address had before the batch."""
    chosen = _chosen(batch, index)
    prints = numbers(batch.before, "Q")
    for i, previous in enumerate(numbers(batch.previous, "i")):
        if previous >= 0:
            prints[i] = prints[previous]
    return b"".join(
        [
            _READS_HEADER.pack(len(chosen), 0),
            *(batch.digest(i) for i in chosen),
            *(struct.pack("<Q", prints[i]) for i in chosen),
        ]
    )


def encode_answers(batch: Batch, first: int, stop: int, failures: bytes = b"") -> bytes:
    """Encode the statuses of operations ``first`` <= i < ``stop``, and the values of those that are OK."""
    batch._check()
    batch._check_stretch(first, stop)
    starts, lengths = numbers(batch.value_starts, "q"), numbers(batch.value_lengths, "q")
    for i in range(first, stop):
        if starts[i] < 0 or lengths[i] < 0 or starts[i] + lengths[i] > len(batch.values):
            raise ValueError("value is out of bounds of the values buffer")
    values = [
        bytes(batch.values[starts[i] : starts[i] + lengths[i]]) if batch.status[i] == OK else b""
        for i in range(first, stop)
    ]
    header = _ANSWERS_HEADER.pack(stop - first, len(failures), sum(map(len, values)))
    return b"".join([header, batch.status[first:stop], _lengths(values), failures, *values])


def encode_differences(compared: Compared, first: int, stop: int) -> bytes:
    """Encode the reply to reads ``first`` <= i < ``stop``. It is empty if all fingerprints match."""
    status, sets, set_offsets = compared
    offsets = numbers(set_offsets, "q")
    if not 0 <= first <= stop <= min(len(status), len(offsets) - 1):
        raise ValueError(f"invalid record range {first} to {stop}")
    bounds = offsets[first : stop + 1]
    if bounds != sorted(bounds) or bounds[0] < 0 or bounds[-1] > len(sets):
        raise ValueError("version set is out of bounds of its buffer")
    if not any(status[first:stop]):
        return b""
    parts = [bytes(sets[offsets[i] : offsets[i + 1]]) for i in range(first, stop)]
    return b"".join([status[first:stop], _lengths(parts), *parts])


# Decoding.


class _Reader:
    """A bounds-checked cursor over a packet."""

    def __init__(self, packet: bytes, header: struct.Struct, operation_bytes_min: int) -> None:
        if len(packet) < header.size:
            raise ProtocolError("truncated packet header")
        self.fields = header.unpack_from(packet)
        self.count: int = self.fields[0]
        if not 1 <= self.count <= (len(packet) - header.size) // operation_bytes_min:
            raise ProtocolError("a packet's operation count does not match its length")
        self._packet = packet
        self._at = header.size

    def take(self, length: int) -> bytes:
        if length > len(self._packet) - self._at:
            raise ProtocolError("a packet is shorter than its declared length")
        self._at += length
        return self._packet[self._at - length : self._at]

    def each(self, code: str) -> list[int]:
        """Read one number for each operation."""
        column = struct.Struct(f"<{self.count}{code}")
        return list(column.unpack(self.take(column.size)))

    def digests(self) -> list[bytes]:
        taken = self.take(16 * self.count)
        return [taken[16 * i : 16 * i + 16] for i in range(self.count)]

    def slices(self, lengths: list[int]) -> list[tuple[int, int]]:
        """Skip one slice of each given length, and return their (start, length) in the packet."""
        slices = []
        for length in lengths:
            slices.append((self._at, length))
            self.take(length)
        return slices

    def names(self, lengths: list[int]) -> list[tuple[int, int]]:
        slices = self.slices(lengths)
        for start, length in slices:
            name = self._packet[start : start + length]
            try:
                bucket = bucket_length(name)
            except ValueError:
                bucket = 0
            if not bucket:
                raise ProtocolError("invalid record name in packet")
        return slices

    def end(self) -> None:
        if self._at != len(self._packet):
            raise ProtocolError("a packet is longer than its declared length")


class _Operation(NamedTuple):
    kind: int
    digest: bytes
    name: tuple[int, int]
    payload: tuple[int, int]
    ttl_ms: int


def _readers(packets: list[bytes], header: struct.Struct, operation_bytes_min: int) -> list[_Reader]:
    if not packets:
        raise ValueError("no packets")
    readers = [_Reader(packet, header, operation_bytes_min) for packet in packets]
    if sum(reader.count for reader in readers) > COUNT_MAX:
        raise ProtocolError(f"too many operations in packets: the limit is {COUNT_MAX}")
    return readers


def _batch_of(packets: list[bytes], parts: list[list[_Operation]]) -> tuple[Batch, list[int]]:
    """One batch with the operations of all packets, and the end of each packet in it."""
    batch, stops, offset = Batch(), [], 0
    for packet, operations in zip(packets, parts, strict=True):
        for kind, digest, (name, name_bytes), (payload, payload_bytes), ttl_ms in operations:
            batch._record(
                kind, digest, (offset + name, name_bytes), (offset + payload, payload_bytes), ttl_ms
            )
        stops.append(batch.count)
        offset += len(packet)
    batch._on_data(b"".join(packets)).link()
    return batch, stops


def decode_sets(packets: list[bytes]) -> tuple[Batch, list[int], list[int], list[bytes]]:
    """Decode packets of version sets into one linked batch of MERGE operations.

    Returns the batch, and for each packet its end in the batch, its reason and its owner.
    """
    parts, reasons, owners = [], [], []
    for reader in _readers(packets, _SETS_HEADER, 24):
        _, reason, owner_length, _ = reader.fields
        reasons.append(reason)
        owners.append(reader.take(owner_length))
        digests, names, sets = reader.digests(), reader.each("I"), reader.each("I")
        slices = zip(digests, reader.names(names), reader.slices(sets), strict=True)
        parts.append(
            [_Operation(MERGE, digest, name, version_set, -1) for digest, name, version_set in slices]
        )
        reader.end()
    batch, stops = _batch_of(packets, parts)
    return batch, stops, reasons, owners


def decode_operations(packets: list[bytes]) -> tuple[Batch, list[int], list[int], list[int]]:
    """Decode packets of forwarded operations into one linked batch.

    Returns the batch, and for each packet its end in the batch, its ``timeout_ms`` and its ``layout``.
    """
    parts, timeouts_ms, layouts = [], [], []
    for reader in _readers(packets, _OPERATIONS_HEADER, 33):
        _, timeout_ms, layout = reader.fields
        timeouts_ms.append(timeout_ms)
        layouts.append(layout)
        kinds, digests, times = reader.each("B"), reader.digests(), reader.each("q")
        names, payloads = reader.each("I"), reader.each("I")
        columns = (kinds, digests, reader.names(names), reader.slices(payloads), times)
        parts.append([_Operation(*fields) for fields in zip(*columns, strict=True)])
        reader.end()
        for kind, _, _, (_, payload_bytes), ttl_ms in parts[-1]:
            is_timed = -1 <= ttl_ms <= (_TTL_MS_MAX if kind in WITH_TTL else -1)
            fits = kind in WITH_TEXT or payload_bytes == PAYLOADS.get(kind, 0)
            if not (kind in OF_CLIENTS and is_timed and fits):
                raise ProtocolError("unknown or malformed operation in packet")
    batch, stops = _batch_of(packets, parts)
    return batch, stops, timeouts_ms, layouts


def decode_reads(packets: list[bytes]) -> tuple[int, bytearray, bytearray, list[int]]:
    """Decode packets of reads; returns the count, the digests, the fingerprints, and each packet's end."""
    digests, prints, stops = bytearray(), bytearray(), []
    for reader in _readers(packets, _READS_HEADER, 24):
        digests += reader.take(16 * reader.count)
        prints += column_of("Q", reader.each("Q"))
        reader.end()
        stops.append(len(digests) // 16)
    return stops[-1], digests, prints, stops


def take_answers(batch: Batch, index: Buffer, packet: bytes, wanted: Buffer | None = None) -> bytes:
    """Copy the answers in a packet to the operations at ``index``; returns the encoded failures.

    Args:
        wanted: uint8 for each of them; 0 leaves an operation as it is.
    """
    chosen = _chosen(batch, index)
    reader = _Reader(packet, _ANSWERS_HEADER, 5)
    _, failure_bytes, value_bytes = reader.fields
    if reader.count != len(chosen):
        raise ProtocolError("a response does not match the operations of its request")
    status, lengths = reader.each("B"), reader.each("I")
    failures = reader.take(failure_bytes)
    values = [packet[start : start + length] for start, length in reader.slices(lengths)]
    reader.end()
    if sum(lengths) != value_bytes:
        raise ProtocolError("the value lengths in a response do not match its size")
    for i, outcome, value in zip(chosen, status, values, strict=True):
        if outcome > FAILED or (value and outcome != OK):
            raise ProtocolError("invalid response: unknown status or unexpected value")
        if outcome == NOTHING and batch.kinds[i] in (SET, APPEND, SCORE):
            raise ProtocolError("invalid response: unexpected not-found status for a write")
        if outcome == OK and batch.kinds[i] == LOOK and len(value) != 16:
            raise ProtocolError("invalid response to a LOOK operation: expected 16 bytes")
        if outcome == FAILED and not failures:
            raise ProtocolError("invalid response: failure status without an error message")
    is_wanted = [1] * len(chosen) if wanted is None else numbers(wanted, "B")
    if len(is_wanted) < len(chosen):
        raise ValueError(f"'wanted' is too short: expected {len(chosen)} bytes, got {len(is_wanted)}")
    for i, outcome, value, mark in zip(chosen, status, values, is_wanted, strict=False):
        if mark:
            batch.answer(i, outcome, value)
    return failures


def decode_differences(packet: bytes, count: int) -> list[tuple[int, int, bytes]]:
    """Decode the reply to reads: (index, status, version set) for each read whose status is not SAME."""
    if len(packet) < 5 * count or count < 0:
        raise ProtocolError("a read response is too short")
    status, lengths = packet[:count], numbers(packet[count : 5 * count], "I")
    sets, at = [], 5 * count
    for length in lengths:
        sets.append(packet[at : at + length])
        at += length
    if at != len(packet) or any(outcome > UNREADABLE for outcome in status):
        raise ProtocolError("invalid read response: length mismatch or unknown status")
    return [(i, outcome, sets[i]) for i, outcome in enumerate(status) if outcome]
