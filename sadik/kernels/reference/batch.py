"""The columnar batch that carries operations from a client or a peer to storage, and their results back.

Kernels process a whole batch per call. Each column is a bytearray with one item per operation, in native byte
order, so storage engines can take it as a buffer. Callers must not change a column's length.

A batch is first filled, by ``append``, the RESP parser or a packet decoder. It is then *linked* once:
``link`` chains the operations on the same address and allocates the result columns. Only then can it be
routed (``quorum``) and applied (``replica``).

An *address* identifies one record: a key, or an element of a collection. Its *name* is its byte encoding, and
its *digest* the 16-byte hash of the name (``digest``). A *set* is a version set (``versions``).
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Any, Final

from sadik.errors import SadikError
from sadik.kernels.buffers import Buffer

__all__ = [
    "ADD",
    "AGAIN",
    "APPEND",
    "ASKING",
    "CLAIM",
    "CLOCK",
    "CONTEXTS",
    "CONTEXT_GET",
    "CONTEXT_PUT",
    "DELETE",
    "END",
    "FAILED",
    "FALLBACK",
    "GET",
    "HERE",
    "HERE_BLIND",
    "KEY",
    "LIMIT",
    "LOOK",
    "MAKE",
    "MERGE",
    "NOTHING",
    "OK",
    "OTHER",
    "SCORE",
    "SET",
    "UPDATES",
    "WRITES",
    "Batch",
]  # fmt: skip


# Kinds of operations: the values of the column ``kinds``.
GET: Final = 0
SET: Final = 1
"""Replace the value."""
MERGE: Final = 2
"""Merge the payload, a version set from another node."""
LOOK: Final = 4
"""Read a value's expiry (Unix milliseconds, or -1) and its length, as two int64, but not its bytes."""
DELETE: Final = 5
"""Write a tombstone. Without a live value in this replica, nothing is written and the status is NOTHING."""
ADD: Final = 9
"""Increment a counter. The payload is the delta, an int64 in native byte order."""
KEY: Final = 12
"""Read a collection's own record, from which the following operations learn which elements are hidden.

The status is OK for a collection, and NOTHING for a key without a value.
"""
MAKE: Final = 13
"""Create a collection if the preceding KEY found no value; otherwise the status is NOTHING.

The payload is one byte, the kind of the collection (``typed``).
"""
CLAIM: Final = 17
"""SET only if the key has no value (SETNX). Otherwise the status is NOTHING, and nothing is written."""
APPEND: Final = 21
"""Add the payload to the end of a key's value. The answer is the new length, in decimal digits."""
SCORE: Final = 25
"""Add to the score of a member of a sorted set. The payload is a decimal number of up to 15 digits, and the
answer is the text of the new score.
"""
CONTEXT_GET: Final = 32
"""Read a key's siblings and their context. The answer is, little-endian::

    context length u16, siblings u16, context
    for each sibling, newest first:
        actor u64, timestamp u64, expiry i64, kind u8, metadata length u16, value length u32, metadata, value
"""
CONTEXT_PUT: Final = 33
"""Replace the versions that a context covers by a value or a tombstone. The payload is, little-endian::

    context length u32, metadata length u32, 1 for a tombstone u8, context, metadata, value

The answer is the new context. It is empty if siblings remain.
"""
CONTEXTS: Final = 32
"""A mask: the bit that only CONTEXT_GET and CONTEXT_PUT have."""
OF_CLIENTS = (GET, SET, LOOK, DELETE, ADD, KEY, MAKE, CLAIM, APPEND, SCORE, CONTEXT_GET, CONTEXT_PUT)
WITH_TEXT = (SET, CLAIM, APPEND, SCORE, CONTEXT_PUT)
"""The kinds whose payloads may have any length."""
WITH_TTL = (SET, MAKE, ADD, CLAIM, APPEND, CONTEXT_PUT)
"""The kinds that may create a key, which then gets a time to live."""
PAYLOADS = {ADD: 8, MAKE: 1}
"""The payload lengths of the kinds whose payload has a fixed, nonzero size."""
WRITES: Final = 3
"""A mask: ``kind & WRITES`` is not zero exactly for the kinds that write."""
UPDATES: Final = 16
"""A mask: the bit that marks the updates (read-modify-writes) CLAIM, APPEND and SCORE.

An update depends on the old value, so its coordinator first reads the key from the other replicas.
"""

# Statuses.
OK: Final = 0
NOTHING: Final = 1
"""No live value was found."""
AGAIN: Final = 2
"""The operation must be retried individually, for example because its record is unreadable or too large."""
LIMIT: Final = 3
"""The version set has too many actors. The operation must be retried individually."""
CLOCK: Final = 4
"""The write needs a timestamp too far ahead of the clock. The operation must be retried individually."""
FAILED: Final = 5
"""The operation has failed, and ``Batch.errors`` has the reason."""

# Values of the column ``routing``, which routing fills: the node that coordinates an operation.
HERE: Final = 0
"""This node coordinates, and holds a replica. This is also the value before routing."""
OTHER: Final = 1
"""Another node coordinates."""
END: Final = 2
"""No node coordinates, because the operation's status is final."""
FALLBACK: Final = 3
"""This node coordinates as a fallback, because no primary is reachable."""
HERE_BLIND: Final = 4
"""This node coordinates, but its own copy is missing or unreadable, and does not count."""
ASKING: Final = 5
"""This node coordinates, but must first read the key from the other replicas."""

_COUNT_LIMIT: Final = 2**31 - 1
_MARKS: Final = 4096


def numbers(column: Buffer, code: str) -> list[int]:
    """Unpack a column, or a buffer with the same layout. ``code`` is a ``struct`` format character."""
    raw = bytes(memoryview(column))
    whole = len(raw) - len(raw) % struct.calcsize(f"={code}")
    return [number for (number,) in struct.iter_unpack(f"={code}", raw[:whole])]


def item(column: bytearray, code: str, index: int) -> int:
    (number,) = struct.unpack_from(f"={code}", column, struct.calcsize(f"={code}") * index)
    return int(number)


def column_of(code: str, items: Iterable[int]) -> bytearray:
    return bytearray(b"".join(struct.pack(f"={code}", item) for item in items))


def put(column: bytearray, code: str, index: int, number: int) -> None:
    struct.pack_into(f"={code}", column, struct.calcsize(f"={code}") * index, number)


def mark_of(digest: bytes) -> int:
    """A 12-bit hash of a digest, which is the same for a key and all of its elements."""
    return int.from_bytes(digest[6:8], "big") % _MARKS


def bucket_length(name: bytes) -> int:
    """The length of the bucket in a name, which begins ``length | bucket | key length, 2 bytes | key``."""
    length = name[0] if name else 0
    if len(name) < length + 3 or _key_bytes(name) > len(name) - length - 3:
        raise ValueError("invalid record name: cannot decode the bucket and key")
    return length


def _key_bytes(name: bytes) -> int:
    return int.from_bytes(name[name[0] + 1 : name[0] + 3], "big")


def key_length(name: bytes) -> int:
    """The length of the key's part of a name, without an element's suffix."""
    return name[0] + 3 + _key_bytes(name)


def is_element(name: bytes) -> bool:
    return len(name) >= 3 and len(name) >= name[0] + 3 and len(name) > key_length(name)


class Batch:
    """Operations and their results, in columns.

    Args:
        operations_max, bytes_max: The batch's limits. Memory is allocated on demand.
    Attributes:
        count, writes: The number of all operations, and of those that write.
        used, longest: The bytes of all names and payloads, and of the longest payload.
        data: Names and payloads, as slices of int64 starts and lengths.
        kinds: uint8. digests: 16 bytes each.
        ttl_ms: int64: the TTL of a SET, or of a key that another write creates; -1 for none.
        commands: int32: the index of the operation's command in ``resp.FAST_PATH``. A command's first
            operation adds 256 times the number of the command's operations.
        previous: int32: the index of the last earlier write to the same address, -1 for none.
        latest: int32: the index of the batch's last write to the same address, possibly this operation; -1
            for none.
        routing: uint8: where the operation is coordinated, such as HERE or OTHER.
        status: uint8: the outcome, such as OK or NOTHING.
        spaces: uint32: the storage space, which tells the engine the bucket of a record.
        flushed_at: uint64: the bucket's flush timestamp.
        newest_only: uint8: whether only the newest sibling is kept. ``set_bucket`` fills this column and the
            two above.
        flags: uint8: the storage engine's flags for the version sets.
        sets, set_offsets: The version sets produced by writes, concatenated, and their count + 1 offsets
            (int64).
        before, after: uint64: fingerprints of the version set before and after an operation.
        due: int64: when the key needs garbage collection, in Unix milliseconds, or -1. It is the time at
            which a value of the new version set expires, unless one in the old set expires by then. It is the
            current time if ``replica.merge`` or ``replica.describe`` finds that a key hides further elements,
            or holds a hidden counter total. It is 0 if they find that a collection has reappeared whose
            elements a tombstone had hidden.
        values, value_starts, value_lengths: The results of reads; starts and lengths are int64.
        spans: (first, stop, bucket) for each range of operations in one bucket.
        errors: The error of each operation with the status FAILED. An operation with a context may have
            one with AGAIN, too, for clients that have no command handlers to fall back on.

    Callers may assign only ``spans`` and ``errors``.
    """

    def __init__(self, operations_max: int = _COUNT_LIMIT, bytes_max: int = _COUNT_LIMIT) -> None:
        if not 1 <= operations_max <= _COUNT_LIMIT:
            raise ValueError(f"operations_max must be 1 to {_COUNT_LIMIT}, not {operations_max}")
        if bytes_max < 1:
            raise ValueError(f"bytes_max must be at least 1, not {bytes_max}")
        self.operations_max = operations_max
        self.bytes_max = bytes_max
        self.count = self.used = self.writes = self.longest = 0
        self._linked = False
        self.data: bytes | bytearray = bytearray()
        # These columns have one item per operation. Those from ``previous`` on stay empty until ``link``.
        self.kinds, self.digests, self.ttl_ms, self.commands = (bytearray() for _ in range(4))
        self.name_starts, self.name_lengths = bytearray(), bytearray()
        self.payload_starts, self.payload_lengths = bytearray(), bytearray()
        self.previous, self.latest, self.routing, self.status = (bytearray() for _ in range(4))
        self.spaces, self.flushed_at, self.newest_only, self.flags = (bytearray() for _ in range(4))
        self.value_starts, self.value_lengths, self.values = bytearray(), bytearray(), bytearray()
        self.set_offsets, self.sets = bytearray(), bytearray()
        self.before, self.after, self.due = bytearray(), bytearray(), bytearray()
        self.spans: list[Any] = []
        self.errors: dict[int, SadikError] = {}

    def append(self, kind: int, name: Buffer, payload: Buffer = b"", ttl_ms: int = -1) -> bool:
        """Add an operation; False, and nothing added, when it would exceed a limit.

        Raises:
            ValueError: A MERGE, a payload that does not fit the kind, a ``ttl_ms`` that is neither -1 nor a
                positive one of a SET, CLAIM or CONTEXT_PUT, or a batch that is linked.
        """
        if kind not in OF_CLIENTS:
            raise ValueError(f"operation kind {kind} is not valid for client requests")
        if ttl_ms != -1 and (ttl_ms < 1 or kind not in (SET, CLAIM, CONTEXT_PUT)):
            raise ValueError(
                f"invalid ttl_ms {ttl_ms}: expected -1, or a positive TTL for SET, CLAIM or CONTEXT_PUT"
            )
        if self._linked:
            raise ValueError("cannot add operations to a batch after link()")
        name, payload = bytes(memoryview(name)), bytes(memoryview(payload))
        if kind not in WITH_TEXT and len(payload) != PAYLOADS.get(kind, 0):
            raise ValueError(f"invalid payload length for operation kind {kind}")
        if self.count == self.operations_max or self.used + len(name) + len(payload) > self.bytes_max:
            return False
        assert isinstance(self.data, bytearray), (
            "cannot add operations to a batch that borrows its data buffer"
        )
        start = len(self.data)
        self.data += name + payload
        payload_start = start + len(name) if kind & WRITES else 0
        self._record(kind, bytes(16), (start, len(name)), (payload_start, len(payload)), ttl_ms, 256 | kind)
        return True

    def _record(
        self,
        kind: int,
        digest: bytes,
        name: tuple[int, int],
        payload: tuple[int, int],
        ttl_ms: int,
        command: int = 0,
    ) -> None:
        """Append an operation whose name and payload, each a (start, length), are already in ``data``."""
        self.kinds.append(kind)
        self.digests += digest
        self.name_starts += column_of("q", name[:1])
        self.name_lengths += column_of("q", name[1:])
        self.payload_starts += column_of("q", payload[:1])
        self.payload_lengths += column_of("q", payload[1:])
        self.ttl_ms += column_of("q", [ttl_ms])
        self.commands += column_of("i", [command])
        self.count += 1
        self.used += name[1] + payload[1]
        self.writes += kind & WRITES > 0
        self.longest = max(self.longest, payload[1])

    @staticmethod
    def of_sets(items: Iterable[tuple[bytes, bytes, bytes]], merging: bool = False) -> Batch:
        """Build a linked batch from (digest, name, version set) items.

        The version sets become the ``sets`` of finished writes, or with ``merging`` the payloads of MERGEs.
        """
        batch = Batch()
        data, sets = bytearray(), []
        for digest, name, version_set in items:
            sets.append(version_set)
            if len(digest) != 16:
                raise ValueError("invalid digest: expected 16 bytes")
            payload = version_set if merging else b""
            name_slice = len(data), len(name)
            batch._record(MERGE if merging else SET, digest, name_slice, (sum(name_slice), len(payload)), -1)
            data += name + payload
        batch.data = data
        batch.link()
        if not merging:
            batch._keep_sets(sets)
        return batch

    def digest(self, index: int) -> bytes:
        self._check_index(index)
        return bytes(self.digests[16 * index : 16 * index + 16])

    def name(self, index: int) -> bytes:
        return self._slice(self.data, self.name_starts, self.name_lengths, index)

    def payload(self, index: int) -> bytes:
        return self._slice(self.data, self.payload_starts, self.payload_lengths, index)

    def value(self, index: int) -> bytes:
        """The answer of an operation."""
        self._check()
        return self._slice(self.values, self.value_starts, self.value_lengths, index)

    def _slice(self, data: bytes | bytearray, starts: bytearray, lengths: bytearray, index: int) -> bytes:
        self._check_index(index)
        start, length = item(starts, "q", index), item(lengths, "q", index)
        if start < 0 or length < 0 or start + length > len(data):
            raise ValueError("slice is out of bounds of the batch's data")
        return bytes(data[start : start + length])

    def set(self, index: int) -> bytes:
        """The version set that an operation produced, or ``b""`` if it wrote nothing."""
        self._check()
        self._check_index(index)
        first, stop = item(self.set_offsets, "q", index), item(self.set_offsets, "q", index + 1)
        return bytes(self.sets[first:stop])

    def link(self) -> None:
        """Fill ``previous`` and ``latest``, and allocate the result columns.

        Call this once, after all digests are set. Nothing can be added afterwards.

        Cost: some 10 ns per operation.
        """
        if self._linked:
            raise ValueError("link() was already called on this batch")
        self._linked = True
        count = self.count
        writes: dict[bytes, int] = {}
        previous = []
        for i in range(count):
            previous.append(writes.get(self.digest(i), -1))
            if self.kinds[i] & WRITES:
                writes[self.digest(i)] = i
        self.previous = column_of("i", previous)
        self.latest = column_of("i", (writes.get(self.digest(i), -1) for i in range(count)))
        self.routing, self.newest_only = bytearray(count), bytearray(count)
        self.flags, self.status = bytearray(count), bytearray(count)
        self.spaces, self.flushed_at = bytearray(4 * count), bytearray(8 * count)
        self.value_starts, self.value_lengths = bytearray(8 * count), bytearray(8 * count)
        self.set_offsets = bytearray(8 * (count + 1))
        self.before, self.after = bytearray(8 * count), bytearray(8 * count)
        self.due = column_of("q", [-1] * count)

    def _check(self) -> None:
        """Raise ValueError unless the batch is linked."""
        if not self._linked:
            raise ValueError("link() must be called on this batch first")

    def _check_index(self, index: int) -> None:
        if not 0 <= index < self.count:
            raise IndexError(f"operation index {index} is out of range")

    def _check_stretch(self, first: int, stop: int) -> None:
        if not 0 <= first <= stop <= self.count:
            raise ValueError(f"invalid range {first} to {stop} for a batch of {self.count} operations")

    def buckets(self) -> list[tuple[bytes, int, int, bool]]:
        """Return (bucket, first, stop, has writes) for each run of consecutive operations in one bucket.

        Raises:
            ValueError: A name is not that of an address.
        """
        self._check()
        names = [self.name(i) for i in range(self.count)]
        ranges = []
        for bucket, group in groupby(range(self.count), lambda i: names[i][1 : 1 + bucket_length(names[i])]):
            indexes = list(group)
            writes = any(self.kinds[i] & WRITES for i in indexes)
            ranges.append((bucket, indexes[0], indexes[-1] + 1, writes))
        return ranges

    def set_bucket(
        self, first: int, stop: int, space: int, flushed_at: int, newest_only: bool = False, ttl_ms: int = -1
    ) -> None:
        """Set the bucket's columns for the operations ``first`` <= i < ``stop``.

        Args:
            space: The storage space of the bucket's keys. Elements are in this space with bit 31 set.
            flushed_at: The bucket's flush timestamp.
            ttl_ms: The bucket's default TTL, for writes that may create a key and have no TTL of their own.
        """
        self._check()
        self._check_stretch(first, stop)
        if not 0 <= space < 2**32 or not 0 <= flushed_at < 2**64:
            raise OverflowError("space (uint32) or flushed_at (uint64) is out of range")
        times = numbers(self.ttl_ms, "q")
        for i in range(first, stop):
            element = is_element(self.name(i))
            put(self.spaces, "I", i, space | element << 31)
            put(self.flushed_at, "Q", i, flushed_at)
            self.newest_only[i] = newest_only
            if self.kinds[i] in WITH_TTL and times[i] < 0 <= ttl_ms and not element:
                put(self.ttl_ms, "q", i, ttl_ms)

    def has_place(self, routing: int) -> bool:
        """Whether some operation has this value in the column ``routing``."""
        return routing in self.routing[: self.count]

    def has_contexts(self) -> bool:
        """Return True if the batch has a CONTEXT_GET or CONTEXT_PUT."""
        return any(kind & CONTEXTS for kind in self.kinds[: self.count])

    def has_due(self, first_ms: int, last_ms: int) -> bool:
        """Whether the column ``due`` has a time in this range, which includes both ends."""
        return any(first_ms <= due_ms <= last_ms for due_ms in memoryview(self.due).cast("q")[: self.count])

    def pick(self, index: Buffer, reading: bool = False) -> Batch:
        """Copy the operations at ``index`` (int32 each) to a new, unlinked batch.

        Names and payloads are shared, so nothing can be added.

        Args:
            reading: Each operation becomes a GET of its address.
        """
        self._check()
        names = list(zip(numbers(self.name_starts, "q"), numbers(self.name_lengths, "q"), strict=True))
        payloads = list(
            zip(numbers(self.payload_starts, "q"), numbers(self.payload_lengths, "q"), strict=True)
        )
        times = numbers(self.ttl_ms, "q")
        picked = Batch()
        for i in numbers(index, "i"):
            self._check_index(i)
            if reading:
                picked._record(GET, self.digest(i), names[i], (0, 0), -1)
            else:
                picked._record(self.kinds[i], self.digest(i), names[i], payloads[i], times[i])
        return picked._on_data(self.data)

    def _on_data(self, data: bytes | bytearray) -> Batch:
        """Make the batch use shared data, and return it. Nothing can be added afterwards."""
        self.data = data
        self.operations_max = self.count
        return self

    def answer(self, index: int, status: int, payload: Buffer = b"") -> None:
        """Overwrite the status and the result of an operation."""
        self._check()
        self._check_index(index)
        if not OK <= status <= FAILED:
            raise ValueError(f"unknown status {status}")
        value = bytes(memoryview(payload))
        put(self.value_starts, "q", index, len(self.values) if value else 0)
        put(self.value_lengths, "q", index, len(value))
        self.values += value
        self.status[index] = status

    def _keep_sets(self, sets: Sequence[bytes]) -> None:
        """Store the version sets produced by the first ``len(sets)`` operations. The others get none."""
        offsets = [0]
        for i in range(self.count):
            offsets.append(offsets[-1] + (len(sets[i]) if i < len(sets) else 0))
        self.sets = bytearray(b"".join(sets))
        self.set_offsets[:] = column_of("q", offsets)

    def drop_sets(self) -> None:
        """Discard the new version sets, so that they are not stored."""
        self._check()
        self._keep_sets([])

    def drop_values(self) -> None:
        """Free the results of the reads."""
        self.values = bytearray()
