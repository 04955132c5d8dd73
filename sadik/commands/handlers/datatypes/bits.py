"""Commands on the bits of a string: bit 0 is the highest bit of the first byte.

Bits past the end are 0, and a write there extends the string. Like APPEND, a write reads the newest value and
replaces it as a whole. Of concurrent writes on two nodes, one is hidden (last write wins).

This module is compiled (``bits.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial, reduce
from operator import and_, or_, xor
from typing import Final

import numpy as np
from numpy.typing import NDArray

from sadik.commands.core.arguments import (
    STRING_BYTES_MAX,
    SYNTAX_ERROR,
    check_string_bytes,
    default_expiry_ms,
    option_word,
    parse_integer,
)
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Reply
from sadik.commands.handlers.datatypes.strings import rewrite
from sadik.node.data.records import Record

_BAD_OFFSET: Final = "ERR bit offset is not an integer or out of range"
_BAD_BIT: Final = "ERR bit is not an integer or out of range"
_SHORT_BYTES: Final = 2048
"""Up to this length ``int.bit_count`` is faster than numpy, whose calls have a fixed cost."""

_Bytes = NDArray[np.uint8]


def _in_exactly_one(first: _Bytes, others: Iterable[_Bytes]) -> _Bytes:
    seen, repeated = first, np.zeros_like(first)
    for operand in others:
        seen, repeated = seen | operand, repeated | (seen & operand)
    return seen & ~repeated


_OPERATIONS: Final[dict[bytes, Callable[[_Bytes, Iterable[_Bytes]], _Bytes]]] = {
    b"AND": lambda first, others: reduce(and_, others, first),
    b"OR": lambda first, others: reduce(or_, others, first),
    b"XOR": lambda first, others: reduce(xor, others, first),
    b"NOT": lambda first, others: ~first,
    b"DIFF": lambda first, others: first & ~reduce(or_, others),
    b"DIFF1": lambda first, others: ~first & reduce(or_, others),
    b"ANDOR": lambda first, others: first & reduce(or_, others),
    b"ONE": _in_exactly_one,
}


def parse_bit_offset(argument: bytes, width: int = 1) -> int:
    """Parse an offset in units of ``width`` bits, and return it in bits."""
    offset = parse_integer(argument, _BAD_OFFSET) * width
    if not 0 <= offset < STRING_BYTES_MAX * 8:
        raise CommandError(_BAD_OFFSET)
    return offset


def getbit(call: Call) -> Reply:
    """GETBIT key offset."""
    offset = parse_bit_offset(call.arguments[2])
    byte_index, bit = offset >> 3, offset & 7
    payload = call.record.payload
    return 1 if byte_index < len(payload) and payload[byte_index] & 0x80 >> bit else 0


def setbit(call: Call) -> Reply:
    """SETBIT key offset value: the old bit."""
    offset = parse_bit_offset(call.arguments[2])
    byte_index, bit = offset >> 3, offset & 7
    wanted = parse_integer(call.arguments[3], _BAD_BIT)
    if wanted not in (0, 1):
        raise CommandError(_BAD_BIT)
    # Checked before a value of that length is built.
    check_string_bytes(call, byte_index + 1)
    changed = bytearray(call.record.payload.ljust(byte_index + 1, b"\0"))
    mask = 0x80 >> bit
    old = changed[byte_index] & mask
    changed[byte_index] = changed[byte_index] & ~mask | mask * wanted
    rewrite(call, bytes(changed))
    return 1 if old else 0


def _bit_range(call: Call, first: int, length: int, keeps_order: bool) -> tuple[int, int]:
    """Parse ``[start [end [BYTE | BIT]]]`` from argument ``first`` on, into a half-open range of bits.

    ``length`` is the string's length in bytes.

    Args:
        keeps_order: Two negative offsets in the wrong order give an empty range. Otherwise both may lie
            before the start of the string, and are clamped to its first byte or bit.
    """
    words = call.arguments[first:]
    if not words:
        return 0, length * 8
    if len(words) > 3:
        raise CommandError(SYNTAX_ERROR)
    start = parse_integer(words[0])
    end = parse_integer(words[1]) if len(words) > 1 else -1
    unit = option_word(words[2]) if len(words) > 2 else b"BYTE"
    if unit not in (b"BYTE", b"BIT"):
        raise CommandError(SYNTAX_ERROR)
    width = 8 if unit == b"BYTE" else 1
    total = length * 8 // width
    if keeps_order and start < 0 and end < 0 and start > end:
        return 0, 0
    start = max(start + total, 0) if start < 0 else start
    end = max(end + total, 0) if end < 0 else end
    return start * width, min(end + 1, total) * width


def _bits(payload: bytes, start: int, stop: int, outside: int) -> bytes:
    """The bytes that hold the bits from ``start`` to ``stop``. Their other bits become ``outside``."""
    whole = payload[start >> 3 : (stop + 7) >> 3]
    if not (start | stop) & 7:
        return whole
    part = bytearray(whole)
    head, tail = 0xFF00 >> (start & 7) & 0xFF, 0xFF >> ((stop - 1 & 7) + 1)
    for byte_index, mask in ((0, head), (-1, tail)):
        part[byte_index] = part[byte_index] | mask if outside else part[byte_index] & ~mask
    return bytes(part)


def bitcount(call: Call) -> Reply:
    """BITCOUNT key [start end [BYTE | BIT]]."""
    payload = call.record.payload
    if len(call.arguments) == 3:
        raise CommandError(SYNTAX_ERROR)
    start, stop = _bit_range(call, 2, len(payload), True)
    if start >= stop:
        return 0
    part = _bits(payload, start, stop, 0)
    if len(part) <= _SHORT_BYTES:
        return int.from_bytes(part).bit_count()
    return int(np.bitwise_count(np.frombuffer(part, np.uint8)).sum())


def bitpos(call: Call) -> Reply:
    """BITPOS key bit [start [end [BYTE | BIT]]]: the first such bit, or -1.

    Without an end, the string counts as followed by zeros.
    """
    wanted = parse_integer(call.arguments[2])
    if wanted not in (0, 1):
        raise CommandError("ERR The bit argument must be 1 or 0.")
    record = call.record
    payload = record.payload
    start, stop = _bit_range(call, 3, len(payload), False)
    if not record.exists:
        return -wanted
    if start >= stop:
        return -1
    part = _bits(payload, start, stop, 1 - wanted)
    skipped = 0 if wanted else 0xFF
    for byte_index in range(len(part)):
        if part[byte_index] != skipped:
            matching_bits = part[byte_index] ^ skipped
            return ((start >> 3) + byte_index) * 8 + 8 - matching_bits.bit_length()
    return -1 if wanted or len(call.arguments) > 4 else len(payload) * 8


def _padded(length: int, source: Record) -> _Bytes:
    return np.frombuffer(source.payload.ljust(length, b"\0"), np.uint8)


def bitop(call: Call) -> Reply:
    """BITOP operation destkey key [key ...]: the length of the result.

    Shorter strings count as followed by zeros. A result without bytes deletes the destination.
    """
    word = option_word(call.arguments[1])
    destination, *sources = call.records
    if word not in _OPERATIONS:
        raise CommandError(SYNTAX_ERROR)
    if word == b"NOT" and len(sources) != 1:
        raise CommandError("ERR BITOP NOT must be called with a single source key.")
    if word in (b"DIFF", b"DIFF1", b"ANDOR") and len(sources) < 2:
        raise CommandError(f"ERR BITOP {word.decode()} must be called with at least two source keys.")
    length = max([len(source.payload) for source in sources])
    if not length:
        if destination.exists:
            destination.delete()
        return 0
    operands = map(partial(_padded, length), sources)
    result = _OPERATIONS[word](next(operands), operands)
    check_string_bytes(call, length)
    destination.put(result.tobytes(), default_expiry_ms(call))
    return length


_READ: Final = ("readonly",)
_WRITE: Final = ("write", "denyoom")
_BITMAP: Final = "bitmap"

ROWS: Final = (
    Command("setbit", 4, _WRITE, 1, 1, 1, _BITMAP, "2.2.0", "Sets a bit, and returns its old value.", setbit),
    Command(
        "getbit", 3, ("readonly", "fast"), 1, 1, 1, _BITMAP, "2.2.0", "Returns one bit of a string.", getbit
    ),
    Command("bitcount", -2, _READ, 1, 1, 1, _BITMAP, "2.6.0", "Counts bits that are 1.", bitcount),
    Command("bitpos", -3, _READ, 1, 1, 1, _BITMAP, "2.8.7", "Finds the first 0 or 1.", bitpos),
    Command(
        *("bitop", -4, _WRITE, 2, -1, 1, _BITMAP, "2.6.0", "Applies a bitwise operation to strings.", bitop),
        target=0,
    ),
)
