"""BITFIELD and BITFIELD_RO: integers of any width at any bit offset in a string.

This module is compiled (``bitfield.pxd``).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sadik.commands.core.arguments import SYNTAX_ERROR, check_string_bytes, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Reply
from sadik.commands.handlers.datatypes.bits import parse_bit_offset
from sadik.commands.handlers.datatypes.strings import rewrite

_BAD_TYPE: Final = (
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
)
_ARGUMENTS: Final = {b"GET": 2, b"SET": 3, b"INCRBY": 3, b"OVERFLOW": 1}
"""The number of arguments of each operation."""


class _Field:
    """An integer of ``width`` bits that starts at bit ``offset`` of a string.

    Attributes:
        stop: The least length in bytes of a string that holds the whole field.
    """

    def __init__(self, is_signed: bool, width: int, offset: int) -> None:
        self.is_signed, self.width, self.offset = is_signed, width, offset
        self.stop = (offset + width + 7) >> 3
        # The number of bits after the field in its last byte.
        self._trailing_bits = self.stop * 8 - offset - width

    def read(self, data: bytes | bytearray) -> int:
        number = self._covering_bytes(data) >> self._trailing_bits & (1 << self.width) - 1
        return self._wrap(number)

    def write(self, data: bytearray, number: int) -> None:
        """Write the field into ``data``, which must be long enough."""
        mask = (1 << self.width) - 1
        changed = (
            self._covering_bytes(data) & ~(mask << self._trailing_bits)
            | (number & mask) << self._trailing_bits
        )
        first = self.offset >> 3
        data[first : self.stop] = changed.to_bytes(self.stop - first)

    def fit(self, number: int, overflow: bytes) -> int | None:
        """Fit a number into the field's range. Returns None if OVERFLOW FAIL refuses the number."""
        least = -(1 << self.width - 1) if self.is_signed else 0
        most = least + (1 << self.width) - 1
        if least <= number <= most:
            return number
        if overflow == b"FAIL":
            return None
        return min(max(number, least), most) if overflow == b"SAT" else self._wrap(number)

    def _covering_bytes(self, data: bytes | bytearray) -> int:
        """All bits of the bytes that the field touches. Bits past the string's end are 0."""
        number = 0
        for at in range(self.offset >> 3, self.stop):
            number = number << 8 | (data[at] if at < len(data) else 0)
        return number

    def _wrap(self, number: int) -> int:
        number &= (1 << self.width) - 1
        return number - (1 << self.width) if self.is_signed and number >> self.width - 1 else number


_Operation = tuple[bytes, _Field, int, bytes]
"""One operation of BITFIELD: its name, its field, its operand, and its overflow rule."""


def _parse(arguments: list[bytes]) -> list[_Operation]:
    operations: list[_Operation] = []
    overflow = b"WRAP"
    at = 0
    while at < len(arguments):
        word = option_word(arguments[at])
        count = _ARGUMENTS.get(word, len(arguments))
        words = arguments[at + 1 : at + 1 + count]
        if len(words) < count:
            raise CommandError(SYNTAX_ERROR)
        at += 1 + count
        if word == b"OVERFLOW":
            overflow = option_word(words[0])
            if overflow not in (b"WRAP", b"SAT", b"FAIL"):
                raise CommandError("ERR Invalid OVERFLOW type specified")
            continue
        field = _parse_field(words[0], words[1])
        operand = parse_integer(words[2]) if count == 3 else 0
        operations.append((word, field, operand, overflow))
    return operations


def _parse_field(kind: bytes, offset: bytes) -> _Field:
    is_signed = kind.startswith(b"i")
    width = parse_integer(kind[1:], _BAD_TYPE)
    if not (is_signed or kind.startswith(b"u")) or not 1 <= width <= 63 + is_signed:
        raise CommandError(_BAD_TYPE)
    if offset.startswith(b"#"):
        return _Field(is_signed, width, parse_bit_offset(offset[1:], width))
    return _Field(is_signed, width, parse_bit_offset(offset))


def bitfield(read_only: bool, call: Call) -> Reply:
    """BITFIELD key [GET ... | SET ... | INCRBY ... | OVERFLOW ...]...: reads and writes integers.

    SET returns the old number, and INCRBY the new one. The result is null if OVERFLOW FAIL rejects the
    change.
    """
    operations = _parse(call.arguments[2:])
    length = 0
    for word, field, _, _ in operations:
        if word != b"GET":
            length = max(length, field.stop)
    if length and read_only:
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    payload = call.record.payload
    if not length:
        return [operation[1].read(payload) for operation in operations]
    # Checked before a value of that length is built.
    check_string_bytes(call, length)
    data = bytearray(payload.ljust(length, b"\0"))
    replies = [_apply(operation, data) for operation in operations]
    rewrite(call, bytes(data))
    return replies


def _apply(operation: _Operation, data: bytearray) -> int | None:
    word, field, operand, overflow = operation
    old = field.read(data)
    if word == b"GET":
        return old
    if word == b"SET" and not field.is_signed:
        # Redis reads a negative number as an unsigned one of 64 bits, so it overflows.
        operand &= (1 << 64) - 1
    new = field.fit(operand if word == b"SET" else old + operand, overflow)
    if new is None:
        return None
    field.write(data, new)
    return old if word == b"SET" else new


_BITMAP: Final = "bitmap"

ROWS: Final = (
    Command(
        *("bitfield", -2, ("write", "denyoom"), 1, 1, 1, _BITMAP, "3.2.0"),
        "Reads and changes integers within a value.",
        partial(bitfield, False),
    ),
    Command(
        *("bitfield_ro", -2, ("readonly", "fast"), 1, 1, 1, _BITMAP, "6.0.0"),
        "Reads integers within a value.",
        partial(bitfield, True),
    ),
)
