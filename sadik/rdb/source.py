"""Reads the lengths, strings and numbers of an RDB file. Each length is checked before any allocation."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from typing import Final

from sadik.kernels import rdb as kernel
from sadik.rdb.format import INT64
from sadik.rdb.model import OversizedRdbError, UnreadableRdbError

STEP: Final = 2048
"""Elements that are read or written in a few milliseconds."""
STRING_BYTES_MAX: Final = 512 << 20
"""The longest string that Redis allows."""
ITEM_BYTES: Final = 48
"""The approximate memory overhead of one string."""
_BLOCK_BYTES: Final = 1 << 18
_ENDS_EARLY: Final = "the data ends too early"

type Reading[T] = Generator[None, None, T]
"""A read in steps. It yields after each ``STEP`` of elements, so a server can serve other clients."""
Unpack = Callable[[bytes, int], list[bytes]]
"""Unpacks at most a given number of items of a packed string. Raises ``ValueError`` if it is damaged."""


def finished[T](reading: Reading[T]) -> T:
    """Run a stepwise read to its end, and return its result."""
    try:
        while True:
            next(reading)
    except StopIteration as end:
        result: T = end.value
        return result


class RdbSource:
    """The input, with its offset and its checksum. All methods raise ``UnreadableRdbError``.

    Args:
        size: The length of the input, if it is known.
        bytes_max: The memory that one value may take.

    Attributes:
        bytes_left: The memory that is left for the current value.
        omitted: Names the parts of the present value that the model cannot hold.
    """

    def __init__(self, read: Callable[[int], bytes], size: int | None, bytes_max: int) -> None:
        self.bytes_left = self.bytes_max = bytes_max
        self.omitted: list[str] = []
        self._read = read
        self._size = size
        self._block = b""
        self._at = self._block_offset = self._earlier_crc = 0

    @property
    def offset(self) -> int:
        return self._block_offset + self._at

    def crc(self) -> int:
        """The checksum of all bytes before ``offset``."""
        return kernel.crc64(self._block[: self._at], self._earlier_crc)

    def error(self, reason: str, back: int = 0) -> UnreadableRdbError:
        return UnreadableRdbError(reason, self.offset - back)

    def reserve(self, size: int) -> None:
        self.bytes_left -= size
        if self.bytes_left < 0:
            raise OversizedRdbError(f"a value needs more than {self.bytes_max} bytes of memory", self.offset)

    def is_at_end(self) -> bool:
        return self._at == len(self._block) and not self._fill(1)

    def _fill(self, size: int) -> bool:
        """Start a new block of at least ``size`` bytes. Only bytes that actually arrive take memory."""
        parts = [self._block[self._at :]]
        missing = size - len(parts[0])
        while missing > 0:
            if not (part := self._read(_BLOCK_BYTES)):
                return False
            parts.append(part)
            missing -= len(part)
        self._earlier_crc, self._block_offset = self.crc(), self.offset
        self._block, self._at = b"".join(parts), 0
        return True

    def _check_left(self, size: int) -> None:
        if self._size is not None and size > self._size - self.offset:
            raise self.error(_ENDS_EARLY)

    def take(self, size: int) -> bytes:
        if self._at + size > len(self._block):
            self._check_left(size)
            if not self._fill(size):
                raise self.error(_ENDS_EARLY)
        self._at += size
        return self._block[self._at - size : self._at]

    def byte(self) -> int:
        if self._at == len(self._block):
            return self.take(1)[0]
        self._at += 1
        return self._block[self._at - 1]

    def time(self) -> int:
        time_ms: int = INT64.unpack(self.take(8))[0]
        return time_ms

    def length(self) -> int:
        return self._length(self.byte())

    def _length(self, first: int) -> int:
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 0x3F) << 8 | self.byte()
        if first > 0x81:
            raise self.error(f"invalid length encoding: its first byte is {first}", back=1)
        return int.from_bytes(self.take(4 if first == 0x80 else 8))

    def steps(self) -> Iterator[range]:
        """Read a number of elements, and give a range for each ``STEP`` of them."""
        count = self.length()
        self._check_left(count)
        return (range(min(STEP, count - first)) for first in range(0, count, STEP))

    def string(self) -> bytes:
        first = self.byte()
        if first < 0x40:
            self.reserve(first + ITEM_BYTES)
            return self.take(first)
        if 0xC0 <= first <= 0xC2:
            self.reserve(ITEM_BYTES)
            return b"%d" % int.from_bytes(self.take(1 << (first & 3)), "little", signed=True)
        is_compressed = first == 0xC3
        stored = self.length() if is_compressed else self._length(first)
        length = self.length() if is_compressed else stored
        self._check_left(stored)
        if (size := max(stored, length)) > STRING_BYTES_MAX:
            raise self.error(f"a string of {size} bytes is longer than {STRING_BYTES_MAX} bytes")
        self.reserve(size + ITEM_BYTES)
        text = self.take(stored)
        try:
            return kernel.lzf_expand(text, length) if is_compressed else text
        except ValueError as damage:
            raise self.error(str(damage), back=stored) from None

    def skip_string(self) -> None:
        """Skip a string of any size."""
        first = self.byte()
        if first == 0xC3:
            size, _expanded = self.length(), self.length()
        else:
            size = 1 << (first & 3) if 0xC0 <= first <= 0xC2 else self._length(first)
        self._check_left(size)
        for left in range(size, 0, -_BLOCK_BYTES):
            self.take(min(left, _BLOCK_BYTES))

    def items(self, unpack: Unpack, width: int = 1) -> list[bytes]:
        """The items of a packed string. Each element has ``width`` items."""
        offset, packed = self.offset, self.string()
        try:
            items = unpack(packed, self.bytes_left // ITEM_BYTES + 1)
        except ValueError as damage:
            raise UnreadableRdbError(str(damage), offset) from None
        self.reserve(ITEM_BYTES * len(items))
        if len(items) % width:
            raise UnreadableRdbError("the last element of a collection is incomplete", offset)
        return items
