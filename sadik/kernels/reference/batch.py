"""The reference kernel ``batch``; its contract is ``native/batch.pyi``."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Any, Final

from sadik.errors import SadikError
from sadik.kernels.buffers import Buffer

GET, SET, MERGE = range(3)
LOOK, DELETE = 4, 5
ADD, KEY, MAKE = 9, 12, 13
CLAIM, APPEND, SCORE = 17, 21, 25
OF_CLIENTS = (GET, SET, LOOK, DELETE, ADD, KEY, MAKE, CLAIM, APPEND, SCORE)
WITH_TEXT = (SET, CLAIM, APPEND, SCORE)
"""The kinds whose payloads may have any length."""
WITH_TTL = (SET, MAKE, ADD, CLAIM, APPEND)
"""The kinds that may create a key, which then gets a time to live."""
PAYLOADS = {ADD: 8, MAKE: 1}
"""Bytes of the payload of operations without a text, where they have one."""
WRITES, UPDATES = 3, 16
OK, NOTHING, AGAIN, LIMIT, CLOCK, FAILED = range(6)
HERE, OTHER, END, STAND_IN, HERE_BLIND, ASKING = range(6)

_COUNT_LIMIT: Final = 2**31 - 1
_MARKS: Final = 4096


def numbers(column: Buffer, code: str) -> list[int]:
    """The items of a column, or of an argument that is laid out like one; ``code`` is that of ``struct``."""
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
    """A number that a key and its elements share."""
    return int.from_bytes(digest[6:8], "big") % _MARKS


def bucket_length(name: bytes) -> int:
    """The length of the bucket in a name, which begins ``length | bucket | key length, 2 bytes | key``."""
    length = name[0] if name else 0
    if len(name) < length + 3 or _key_bytes(name) > len(name) - length - 3:
        raise ValueError("a name is not that of an address")
    return length


def _key_bytes(name: bytes) -> int:
    return int.from_bytes(name[name[0] + 1 : name[0] + 3], "big")


def key_length(name: bytes) -> int:
    """The length of the key's part of a name, without an element's suffix."""
    return name[0] + 3 + _key_bytes(name)


def is_element(name: bytes) -> bool:
    return len(name) >= 3 and len(name) >= name[0] + 3 and len(name) > key_length(name)


class Batch:
    def __init__(self, operations_max: int = _COUNT_LIMIT, bytes_max: int = _COUNT_LIMIT) -> None:
        if not 1 <= operations_max <= _COUNT_LIMIT:
            raise ValueError(f"operations_max must be 1 to {_COUNT_LIMIT}, not {operations_max}")
        if bytes_max < 1:
            raise ValueError(f"bytes_max must be at least 1, not {bytes_max}")
        self.operations_max = operations_max
        self.bytes_max = bytes_max
        self.count = self.used = self.writes = self.longest = 0
        self.linked = False
        self.data: bytes | bytearray = bytearray()
        # One item an operation; those of the second group are there once the batch is linked.
        self.kinds, self.digests, self.ttl_ms, self.commands = (bytearray() for _ in range(4))
        self.name_starts, self.name_lengths = bytearray(), bytearray()
        self.payload_starts, self.payload_lengths = bytearray(), bytearray()
        self.previous, self.latest, self.places, self.status = (bytearray() for _ in range(4))
        self.spaces, self.floors, self.newest_only, self.flags = (bytearray() for _ in range(4))
        self.value_starts, self.value_lengths, self.values = bytearray(), bytearray(), bytearray()
        self.set_offsets, self.sets = bytearray(), bytearray()
        self.before, self.after, self.due = bytearray(), bytearray(), bytearray()
        self.spans: list[Any] = []
        self.errors: dict[int, SadikError] = {}

    def append(self, kind: int, name: Buffer, payload: Buffer = b"", ttl_ms: int = -1) -> bool:
        if kind not in OF_CLIENTS:
            raise ValueError(f"clients have no operation of kind {kind}")
        if ttl_ms != -1 and (ttl_ms < 1 or kind not in (SET, CLAIM)):
            raise ValueError(f"ttl_ms must be -1, or positive for a SET or CLAIM, not {ttl_ms}")
        if self.linked:
            raise ValueError("the batch is linked: nothing can join it")
        name, payload = bytes(memoryview(name)), bytes(memoryview(payload))
        if kind not in WITH_TEXT and len(payload) != PAYLOADS.get(kind, 0):
            raise ValueError("a SET or an update has a payload, an ADD a number of 8 bytes, a MAKE one byte")
        if self.count == self.operations_max or self.used + len(name) + len(payload) > self.bytes_max:
            return False
        assert isinstance(self.data, bytearray), "a batch on another's data has no room"
        start = len(self.data)
        self.data += name + payload
        payload_start = start + len(name) if kind & WRITES else 0
        self.record(kind, bytes(16), (start, len(name)), (payload_start, len(payload)), ttl_ms, 256 | kind)
        return True

    def record(
        self,
        kind: int,
        digest: bytes,
        name: tuple[int, int],
        payload: tuple[int, int],
        ttl_ms: int,
        command: int = 0,
    ) -> None:
        """The next operation, whose name and payload, (start, length) each, are in ``data`` already."""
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
        batch = Batch()
        data, sets = bytearray(), []
        for digest, name, one in items:
            sets.append(one)
            if len(digest) != 16:
                raise ValueError("a digest has 16 bytes")
            payload = one if merging else b""
            place = len(data), len(name)
            batch.record(MERGE if merging else SET, digest, place, (sum(place), len(payload)), -1)
            data += name + payload
        batch.data = data
        batch.link()
        if not merging:
            batch.keep_sets(sets)
        return batch

    def digest(self, index: int) -> bytes:
        self.check_index(index)
        return bytes(self.digests[16 * index : 16 * index + 16])

    def name(self, index: int) -> bytes:
        return self._slice(self.name_starts, self.name_lengths, index)

    def payload(self, index: int) -> bytes:
        return self._slice(self.payload_starts, self.payload_lengths, index)

    def _slice(self, starts: bytearray, lengths: bytearray, index: int) -> bytes:
        self.check_index(index)
        start, length = item(starts, "q", index), item(lengths, "q", index)
        if start < 0 or length < 0 or start + length > len(self.data):
            raise ValueError("a slice lies outside of data")
        return bytes(self.data[start : start + length])

    def set(self, index: int) -> bytes:
        self.check()
        self.check_index(index)
        first, stop = item(self.set_offsets, "q", index), item(self.set_offsets, "q", index + 1)
        return bytes(self.sets[first:stop])

    def link(self) -> None:
        if self.linked:
            raise ValueError("the batch is linked already")
        self.linked = True
        count = self.count
        writes: dict[bytes, int] = {}
        previous = []
        for i in range(count):
            previous.append(writes.get(self.digest(i), -1))
            if self.kinds[i] & WRITES:
                writes[self.digest(i)] = i
        self.previous = column_of("i", previous)
        self.latest = column_of("i", (writes.get(self.digest(i), -1) for i in range(count)))
        self.places, self.newest_only = bytearray(count), bytearray(count)
        self.flags, self.status = bytearray(count), bytearray(count)
        self.spaces, self.floors = bytearray(4 * count), bytearray(8 * count)
        self.value_starts, self.value_lengths = bytearray(8 * count), bytearray(8 * count)
        self.set_offsets = bytearray(8 * (count + 1))
        self.before, self.after = bytearray(8 * count), bytearray(8 * count)
        self.due = column_of("q", [-1] * count)

    def check(self) -> None:
        """Raise unless a kernel can work on the batch."""
        if not self.linked:
            raise ValueError("the batch is not linked yet")

    def check_index(self, index: int) -> None:
        if not 0 <= index < self.count:
            raise IndexError(f"there is no operation {index}")

    def check_stretch(self, first: int, stop: int) -> None:
        if not 0 <= first <= stop <= self.count:
            raise ValueError(f"{first} to {stop} is not a stretch of {self.count} operations")

    def buckets(self) -> list[tuple[bytes, int, int, bool]]:
        self.check()
        names = [self.name(i) for i in range(self.count)]
        found = []
        for bucket, group in groupby(range(self.count), lambda i: names[i][1 : 1 + bucket_length(names[i])]):
            here = list(group)
            writes = any(self.kinds[i] & WRITES for i in here)
            found.append((bucket, here[0], here[-1] + 1, writes))
        return found

    def set_bucket(
        self, first: int, stop: int, space: int, floor: int, newest_only: bool = False, ttl_ms: int = -1
    ) -> None:
        self.check()
        self.check_stretch(first, stop)
        if not 0 <= space < 2**32 or not 0 <= floor < 2**64:
            raise OverflowError("space must be a uint32 and floor a uint64")
        times = numbers(self.ttl_ms, "q")
        for i in range(first, stop):
            element = is_element(self.name(i))
            put(self.spaces, "I", i, space | element << 31)
            put(self.floors, "Q", i, floor)
            self.newest_only[i] = newest_only
            if self.kinds[i] in WITH_TTL and times[i] < 0 <= ttl_ms and not element:
                put(self.ttl_ms, "q", i, ttl_ms)

    def has_place(self, place: int) -> bool:
        return place in self.places[: self.count]

    def has_due(self, first_ms: int, last_ms: int) -> bool:
        return any(first_ms <= due_ms <= last_ms for due_ms in memoryview(self.due).cast("q")[: self.count])

    def pick(self, index: Buffer, reading: bool = False) -> Batch:
        self.check()
        names = list(zip(numbers(self.name_starts, "q"), numbers(self.name_lengths, "q"), strict=True))
        payloads = list(
            zip(numbers(self.payload_starts, "q"), numbers(self.payload_lengths, "q"), strict=True)
        )
        times = numbers(self.ttl_ms, "q")
        picked = Batch()
        for i in numbers(index, "i"):
            self.check_index(i)
            if reading:
                picked.record(GET, self.digest(i), names[i], (0, 0), -1)
            else:
                picked.record(self.kinds[i], self.digest(i), names[i], payloads[i], times[i])
        return picked.on_data(self.data)

    def on_data(self, data: bytes | bytearray) -> Batch:
        """Make the batch use shared data, and return it. Nothing can be added afterwards."""
        self.data = data
        self.operations_max = self.count
        return self

    def answer(self, index: int, status: int, payload: Buffer = b"") -> None:
        self.check()
        self.check_index(index)
        if not OK <= status <= FAILED:
            raise ValueError(f"there is no status {status}")
        value = bytes(memoryview(payload))
        put(self.value_starts, "q", index, len(self.values) if value else 0)
        put(self.value_lengths, "q", index, len(value))
        self.values += value
        self.status[index] = status

    def keep_sets(self, sets: Sequence[bytes]) -> None:
        """Store the version sets that the first operations have made. The other operations get none."""
        offsets = [0]
        for i in range(self.count):
            offsets.append(offsets[-1] + (len(sets[i]) if i < len(sets) else 0))
        self.sets = bytearray(b"".join(sets))
        self.set_offsets[:] = column_of("q", offsets)

    def drop_sets(self) -> None:
        self.check()
        self.keep_sets([])

    def drop_values(self) -> None:
        self.values = bytearray()
