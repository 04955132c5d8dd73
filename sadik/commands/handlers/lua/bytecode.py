"""Removes tail calls from compiled Lua, so that an error names the line of the script's call.

A tail call ``return f(x)`` drops the caller's frame before ``f`` starts, and with it the line number. In
Redis the API functions are written in C, and calling them keeps the frame. Sadik's are written in Lua.
"""

from __future__ import annotations

import struct
from typing import Final

_HEADER: Final = b"\x1bLua\x51\x00\x01\x04\x08\x04\x08\x00"
"""The header of Lua 5.1 bytecode: little-endian, with sizes of 8 bytes and numbers as doubles."""
_OPCODE: Final = 0x3F
_CALL: Final = 28
_TAIL_CALL: Final = 29
"""Only the opcode differs from a call: the next instruction returns all results either way."""
_SET_LIST: Final = 34
_CONSTANTS: Final = {0: 0, 1: 1, 3: 8}
"""Bytes of a constant by its type: nil, true or false, number. Text has its length before it."""
_OPCODES: Final = bytes(byte & _OPCODE for byte in range(256))
"""The opcode of an instruction, by its first byte."""
_WITHOUT_TAIL_CALL: Final = bytes(
    byte & ~_OPCODE | _CALL if byte & _OPCODE == _TAIL_CALL else byte for byte in range(256)
)

_INTEGER: Final = struct.Struct("<I")
_LENGTH: Final = struct.Struct("<Q")


def without_tail_calls(compiled: bytes) -> bytes:
    """Replace the tail calls in the output of ``string.dump`` with calls. Other formats are unchanged."""
    if not compiled.startswith(_HEADER):
        return compiled
    code = bytearray(compiled)
    _rewrite_function(code, len(_HEADER))
    return bytes(code)


def _rewrite_function(code: bytearray, at: int) -> int:
    """Rewrite the function at offset ``at``, and its inner functions. Returns the offset after it."""
    # Skip the function's name, its two line numbers, and four fields of one byte.
    at = _skip_string(code, at) + 12
    (count,) = _INTEGER.unpack_from(code, at)
    at += 4
    _change_instructions(code, at, at + 4 * count)
    at += 4 * count
    (count,) = _INTEGER.unpack_from(code, at)
    at += 4
    for _ in range(count):
        size = _CONSTANTS.get(code[at])
        at = _skip_string(code, at + 1) if size is None else at + 1 + size
    (count,) = _INTEGER.unpack_from(code, at)
    at += 4
    for _ in range(count):
        at = _rewrite_function(code, at)
    # Skip the debug data: line numbers, local variables, and names of upvalues.
    at += 4 + 4 * _INTEGER.unpack_from(code, at)[0]
    for more in (8, 0):
        (count,) = _INTEGER.unpack_from(code, at)
        at += 4
        for _ in range(count):
            at = _skip_string(code, at) + more
    return at


def _change_instructions(code: bytearray, first: int, stop: int) -> None:
    heads = code[first:stop:4]
    changed = heads.translate(_WITHOUT_TAIL_CALL)
    opcodes = heads.translate(_OPCODES)
    number = opcodes.find(_SET_LIST)
    while number >= 0:
        (instruction,) = _INTEGER.unpack_from(code, first + 4 * number)
        if not instruction >> 14 & 0x1FF:
            # The next word is not an instruction, but the operand of SETLIST for a long list.
            changed[number + 1] = heads[number + 1]
        number = opcodes.find(_SET_LIST, number + 1)
    code[first:stop:4] = changed


def _skip_string(code: bytearray, at: int) -> int:
    return at + 8 + int(_LENGTH.unpack_from(code, at)[0])
