"""Redis' compact encodings of small collections: ziplists, zipmaps, intsets and listpacks.

Each decoder here is a ``source.Unpack``. Listpacks are the usual encoding since Redis 7, so a kernel decodes
them, and this module only encodes them.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

_END: Final = 0xFF
_LONG: Final = 0xFE
"""The marker before a length of four bytes."""
_UNCOUNTED: Final = 0xFFFF
_ZIPLIST_INTEGER_BYTES: Final = {0xFE: 1, 0xC0: 2, 0xF0: 3, 0xD0: 4, 0xE0: 8}
_INTSET_CODES: Final = {2: "h", 4: "i", 8: "q"}
_BAD_ZIPLIST: Final = "a ziplist is damaged"
DISPUTED_LENGTHS: Final = frozenset((1 << bits) - 1 - 5 for bits in (14, 21, 28))
"""The string lengths for which no listpack encoding is accepted by all servers. The first is 16,378.

With its five-byte header, such a string has a size whose bits are all ones. In the back-length field after
the entry, servers before Redis 8.8 and Valkey 9.1 expect a zero byte before that size, and later ones expect
none. Each crashes on the other form.
"""


def _number(packed: bytes, at: int, size: int, signed: bool = False) -> int:
    return int.from_bytes(packed[at : at + size], "little", signed=signed)


def ziplist_items(packed: bytes, count_max: int) -> list[bytes]:
    at, end = 10, len(packed) - 1
    if end < at or _number(packed, 0, 4) != len(packed) or packed[end] != _END:
        raise ValueError(_BAD_ZIPLIST)
    items: list[bytes] = []
    while at < end:
        if len(items) >= count_max:
            return items
        # Each item begins with the size of the item before it.
        at += 5 if packed[at] == _LONG else 1
        first = packed[min(at, end)]
        if first < 0xC0:
            head = 1 if first < 0x40 else 2 if first < 0x80 else 5
            size = int.from_bytes(packed[at : at + head]) & ~(0xC0 << 8 * (head - 1))
            items.append(packed[at + head : at + head + size])
            at += head + size
        elif size := _ZIPLIST_INTEGER_BYTES.get(first, 0):
            items.append(b"%d" % _number(packed, at + 1, size, signed=True))
            at += 1 + size
        elif 0xF1 <= first <= 0xFD:
            items.append(b"%d" % (first - 0xF1))
            at += 1
        else:
            raise ValueError(_BAD_ZIPLIST)
    if at != end or _number(packed, 8, 2) not in (len(items), _UNCOUNTED):
        raise ValueError(_BAD_ZIPLIST)
    return items


def zipmap_items(packed: bytes, count_max: int) -> list[bytes]:
    at, end = 1, len(packed) - 1
    items: list[bytes] = []
    while at < end and packed[at] != _END:
        if len(items) >= count_max:
            return items
        size, at = (_number(packed, at + 1, 4), at + 5) if packed[at] == _LONG else (packed[at], at + 1)
        # A value also has the number of unused bytes behind it.
        unused, at = (_number(packed, at, 1), at + 1) if len(items) % 2 else (0, at)
        items.append(packed[at : at + size])
        at += size + unused
    if at != end or packed[end] != _END:
        raise ValueError("a zipmap is damaged")
    return items


def intset_items(packed: bytes, count_max: int) -> list[bytes]:
    size, count = _number(packed, 0, 4), _number(packed, 4, 4)
    if size not in _INTSET_CODES or len(packed) != 8 + size * count:
        raise ValueError("an intset is damaged")
    numbers = struct.unpack_from(f"<{min(count, count_max)}{_INTSET_CODES[size]}", packed, 8)
    return [b"%d" % number for number in numbers]


def encode_listpack(items: Sequence[bytes | int], short_sizes: bool = False) -> bytes:
    """A listpack of strings and of unsigned 64-bit integers.

    Args:
        short_sizes: Writes strings of ``DISPUTED_LENGTHS`` in the later form.
    """
    body = b"".join([_with_size(_listpack_item(item), short_sizes) for item in items])
    return struct.pack("<IH", len(body) + 7, min(len(items), _UNCOUNTED)) + body + b"\xff"


def _listpack_item(item: bytes | int) -> bytes:
    if isinstance(item, int):
        if item < 1 << 12:
            return item.to_bytes() if item < 1 << 7 else (0xC000 | item).to_bytes(2)
        first, size = (b"\xf3", 4) if item < 1 << 31 else (b"\xf4", 8)
        return first + item.to_bytes(size, "little")
    if len(item) < 1 << 6:
        return (0x80 | len(item)).to_bytes() + item
    if len(item) < 1 << 12:
        return (0xE000 | len(item)).to_bytes(2) + item
    return b"\xf0" + len(item).to_bytes(4, "little") + item


def _with_size(item: bytes, short_sizes: bool) -> bytes:
    """Append an item's size (the back-length) in 7-bit groups. Only the first group lacks the top bit."""
    size = len(item)
    if size < 1 << 7:
        return item + size.to_bytes()
    bits = (size if short_sizes else size + 1).bit_length()
    first, *others = [size >> shift & 0x7F for shift in reversed(range(0, bits, 7))]
    return item + bytes([first, *(group | 0x80 for group in others)])
