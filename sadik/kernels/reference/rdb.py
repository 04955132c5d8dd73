"""Byte-level decoders for Redis' RDB format, used by ``sadik/rdb``: CRC-64, LZF and listpacks."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

_BAD_LZF: Final = "a compressed string is damaged"
_BAD_LISTPACK: Final = "a listpack is damaged"
_INTEGER_BYTES: Final = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}


def _remainder(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ (0x95AC9329AC4BC9B5 if crc & 1 else 0)
    return crc


_TABLE: Final = [_remainder(byte) for byte in range(256)]


def crc64(data: bytes, crc: int = 0) -> int:
    """The CRC-64 of Redis (Jones' polynomial, reflected). ``crc`` is that of the bytes before ``data``."""
    for byte in data:
        crc = _TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc


def _runs(packed: bytes) -> Iterator[tuple[int, int, int]]:
    """Each run's length, its distance back (0 for literal bytes), and its end in the input."""
    at = done = 0
    while at < len(packed):
        first = packed[at]
        stop = at + (first + 2 if first < 32 else 3 if first >= 224 else 2)
        if stop > len(packed):
            raise ValueError(_BAD_LZF)
        count, distance = first + 1, 0
        if first >= 32:
            count = (first >> 5) + 2 + (packed[at + 1] if first >= 224 else 0)
            distance = ((first & 31) << 8 | packed[stop - 1]) + 1
        if distance > done:
            raise ValueError(_BAD_LZF)
        yield count, distance, stop
        at, done = stop, done + count


def lzf_expand(packed: bytes, length: int) -> bytes:
    """The ``length`` bytes that LZF has compressed. The input is checked before they are allocated.

    Raises:
        ValueError: The input is damaged, or gives another length.
    """
    if sum(count for count, _, _ in _runs(packed)) != length:
        raise ValueError(_BAD_LZF)
    expanded = bytearray()
    for count, distance, stop in _runs(packed):
        if distance:
            expanded += (expanded[-distance:] * (count // distance + 1))[:count]
        else:
            expanded += packed[stop - count : stop]
    return bytes(expanded)


def listpack_items(packed: bytes, count_max: int) -> list[bytes]:
    """The first ``count_max`` items of a listpack. Integers come as their decimal text.

    Raises:
        ValueError: The listpack is damaged.
    """
    end = len(packed) - 1
    if end < 6 or int.from_bytes(packed[:4], "little") != len(packed) or packed[end] != 0xFF:
        raise ValueError(_BAD_LISTPACK)
    items: list[bytes] = []
    at = 6
    while at < end:
        if len(items) >= count_max:
            return items
        first, head, length, number = packed[at], 1, 0, None
        if first < 0x80:
            number = first
        elif first < 0xC0:
            length = first & 63
        elif first < 0xE0:
            head, number = 2, ((first & 15) << 8 | packed[at + 1]) - (first & 16) * 256
        elif first < 0xF0:
            head, length = 2, (first & 15) << 8 | packed[at + 1]
        elif first == 0xF0:
            head, length = 5, int.from_bytes(packed[at + 1 : at + 5], "little")
        elif first in _INTEGER_BYTES:
            head += _INTEGER_BYTES[first]
            number = int.from_bytes(packed[at + 1 : at + head], "little", signed=True)
        else:
            raise ValueError(_BAD_LISTPACK)
        size = head + length
        if at + size >= end:
            raise ValueError(_BAD_LISTPACK)
        items.append(packed[at + head : at + size] if number is None else b"%d" % number)
        # The size follows in groups of seven bits. Some servers put a zero before a size of all ones.
        at += size + (size.bit_length() + 6) // 7 + (packed[at + size] == 0)
    if at != end or int.from_bytes(packed[4:6], "little") not in (len(items), 0xFFFF):
        raise ValueError(_BAD_LISTPACK)
    return items
