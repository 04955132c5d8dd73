"""Redis-compatible argument parsing, and the checks that several handlers share.

This module is compiled (``arguments.pxd``).
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sadik.commands.core.call import Call
from sadik.commands.core.command import number_of
from sadik.commands.core.session import CommandError
from sadik.errors import LimitReached

if TYPE_CHECKING:
    from sadik.commands.core.services import Services

INT64_MAX: Final = (1 << 63) - 1
INT64_MIN: Final = -(1 << 63)
STRING_BYTES_MAX: Final = 512 << 20
"""Redis' limit for strings, whose error clients know. Sadik's own limit is ``value_bytes_max``."""
VALUE_BYTES_MAX_SETTING: Final = "value_bytes_max"

_ZERO: Final = ord("0")
_MINUS: Final = ord("-")
_UPPER_A: Final = ord("A")
_UPPER_Z: Final = ord("Z")
_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")

SYNTAX_ERROR: Final = "ERR syntax error"
NOT_AN_INTEGER: Final = "ERR value is not an integer or out of range"


def parse_integer(argument: bytes, refusal: str = NOT_AN_INTEGER) -> int:
    """Parse a signed 64-bit integer in canonical form: no sign but ``-``, no leading zero, no space.

    Raises:
        CommandError: With the text ``refusal``.
    """
    number = number_of(argument)
    if number >= 0 and (argument[0] != _ZERO or len(argument) == 1):
        return number
    if argument == b"-1":
        return -1
    if is_integer(argument):
        return int(argument)
    raise CommandError(refusal)


def is_integer(argument: bytes) -> bool:
    """Whether ``parse_integer`` accepts a text."""
    if not argument or not (argument[0] == _MINUS or _ZERO <= argument[0] <= _ZERO + 9):
        return False
    return _INTEGER.fullmatch(argument) is not None and INT64_MIN <= int(argument) <= INT64_MAX


def counted_keys(arguments: Sequence[bytes], at: int) -> tuple[Sequence[bytes], Sequence[bytes]]:
    """Split the arguments at ``numkeys``, which is at position ``at``: returns the keys and the rest."""
    count = parse_integer(arguments[at], "ERR numkeys should be greater than 0")
    if count <= 0:
        raise CommandError("ERR numkeys should be greater than 0")
    if count > len(arguments) - at - 1:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    return arguments[at + 1 : at + 1 + count], arguments[at + 1 + count :]


def option_word(argument: bytes) -> bytes:
    """An option in upper case. Redis compares options as C strings, so a zero byte ends them."""
    for byte in argument:
        if not _UPPER_A <= byte <= _UPPER_Z:
            return (argument.partition(b"\0")[0] if 0 in argument else argument).upper()
    return argument


def as_text(argument: bytes) -> str:
    """Decode an argument for an error message: latin-1, and cut at the first zero byte as in Redis."""
    return argument.partition(b"\0")[0].decode("latin-1")


def check_value_bytes(server: Services, length: int) -> None:
    """Raise ``LimitReached`` for a value longer than ``value_bytes_max``."""
    limit = server.value_bytes_max
    if length > limit:
        raise LimitReached(f"a value of {length} bytes is longer than {VALUE_BYTES_MAX_SETTING} {limit}")


def check_string_bytes(call: Call, length: int) -> None:
    """Check the length of a string that a command extends. Beyond Redis' limit the error is Redis' own."""
    if length > STRING_BYTES_MAX:
        raise CommandError("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
    check_value_bytes(call.server, length)


def wrong_arity_error(name: str) -> CommandError:
    return CommandError(f"ERR wrong number of arguments for '{name}' command")


def default_expiry_ms(call: Call) -> int:
    """The expiry of a value written now without its own TTL: from the bucket's ``ttl_ms``, or -1."""
    return call.transaction.default_expiry_ms
