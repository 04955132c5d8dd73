"""Argument parsing for the hash field expiry commands. Options may come before or after the fields.

This module is compiled (``field_arguments.pxd``).
"""

from __future__ import annotations

from typing import Final, TypeAlias

from sadik.commands.core.arguments import as_text, option_word, parse_integer
from sadik.commands.core.session import CommandError
from sadik.commands.handlers.keyspace.expiry import UNITS, invalid_expire_time

EXPIRY_MS_MAX: Final = (1 << 46) - 1
"""The latest expiry of a field, as in Redis."""

_COUNT_MAX: Final = (1 << 31) - 1
_TWICE: Final = "ERR FIELDS keyword specified multiple times"
_MISSING: Final = "ERR missing FIELDS argument"
_NO_COUNT: Final = "ERR FIELDS requires at least numfields and one field argument"


class FieldPositions:
    """The positions of some fields among the arguments. Compiled, this costs far less than a ``range``."""

    def __init__(self, start: int, count: int, step: int) -> None:
        self.start, self.count, self.step = start, count, step

    def at(self, number: int) -> int:
        return self.start + number * self.step

    def after(self, count: int) -> FieldPositions | None:
        """Skip ``count`` fields. Returns the remaining fields, or None if no field remains."""
        return FieldPositions(self.at(count), self.count - count, self.step) if count < self.count else None


FieldArguments: TypeAlias = "tuple[FieldPositions, bytes, int | None]"
"""The parsed arguments of one command: the fields, a condition, and an expiry.

The condition is NX, XX, GT, LT, FNX or FXX, or empty. The expiry is in Unix milliseconds, or -1 for none.
None keeps the old expiry.
"""


def first_field(words: list[bytes]) -> int:
    """The position of the first field, for ``Command.skipped``. The arguments are not validated yet."""
    for at in range(2, len(words)):
        if option_word(words[at]) == b"FIELDS":
            return at + 2
    return len(words)


def parse_fields(words: list[bytes]) -> FieldPositions:
    """The positions of the fields in ``key FIELDS numfields field [field ...]``."""
    if option_word(words[2]) != b"FIELDS":
        raise CommandError("ERR Mandatory argument FIELDS is missing or not at the right position")
    refusal = "ERR Number of fields must be a positive integer"
    if (count := parse_integer(words[3], refusal)) <= 0:
        raise CommandError(refusal)
    if count != len(words) - 4:
        raise CommandError("ERR The `numfields` parameter must match the number of arguments")
    return FieldPositions(4, count, 1)


def parse_hexpire(words: list[bytes], unit: bytes, now_ms: int) -> FieldArguments:
    """The arguments of HEXPIRE and its variants. ``unit`` is a key of ``UNITS``."""
    when = _time(words, 2, unit, now_ms)
    positions, condition, has_several, at = None, b"", False, 3
    while at < len(words):
        word = option_word(words[at])
        if word == b"FIELDS":
            if positions is not None:
                raise CommandError(_TWICE)
            if at + 2 >= len(words):
                raise CommandError(_NO_COUNT)
            positions = _field_positions(words, at, 1, "ERR Parameter `numFields` should be greater than 0")
            at = positions.at(positions.count)
        elif word in (b"NX", b"XX", b"GT", b"LT"):
            has_several |= condition not in (b"", word)
            condition, at = word, at + 1
        else:
            raise _unknown_argument(words[at])
    if positions is None:
        raise CommandError(_MISSING)
    if has_several:
        raise CommandError("ERR Multiple condition flags specified")
    return positions, condition, when


def parse_options(words: list[bytes], now_ms: int, has_values: bool) -> FieldArguments:
    """The arguments of HSETEX, which has values, or of HGETEX."""
    without_time = b"KEEPTTL" if has_values else b"PERSIST"
    when = -1 if has_values else None
    positions, condition, has_timer, at = None, b"", False, 2
    while at < len(words):
        word = option_word(words[at])
        if word == b"FIELDS":
            if positions is not None:
                raise CommandError(_TWICE)
            if at + 1 == len(words):
                raise CommandError(_NO_COUNT)
            positions = _field_positions(words, at, 1 + has_values, "ERR invalid number of fields")
            at = positions.at(positions.count)
        elif word in UNITS or word == without_time:
            if has_timer:
                timers = f"EX, PX, EXAT, PXAT or {without_time.decode()}"
                raise CommandError(f"ERR Only one of {timers} arguments can be specified")
            has_timer, when, at = True, None if has_values else -1, at + 1
            if word in UNITS:
                when, at = _time(words, at, word, now_ms), at + 1
        elif has_values and word in (b"FNX", b"FXX"):
            if condition:
                raise CommandError("ERR Only one of FXX or FNX arguments can be specified")
            condition, at = word, at + 1
        else:
            raise _unknown_argument(words[at])
    if positions is None:
        raise CommandError(_MISSING)
    return positions, condition, when


def _field_positions(words: list[bytes], at: int, step: int, refusal: str) -> FieldPositions:
    """The positions of the fields that follow the keyword FIELDS at position ``at``."""
    count = parse_integer(words[at + 1], refusal)
    if not 0 < count <= _COUNT_MAX:
        raise CommandError(refusal)
    if at + 2 + count * step > len(words):
        raise CommandError("ERR wrong number of arguments")
    return FieldPositions(at + 2, count, step)


def _time(words: list[bytes], at: int, unit: bytes, now_ms: int) -> int:
    if at >= len(words):
        raise CommandError("ERR missing expire time")
    if (number := parse_integer(words[at])) < 0:
        raise CommandError("ERR invalid expire time, must be >= 0")
    unit_ms, is_relative = UNITS[unit]
    when = number * unit_ms + (now_ms if is_relative else 0)
    if when > EXPIRY_MS_MAX:
        raise invalid_expire_time(as_text(words[0]).lower())
    return when


def _unknown_argument(word: bytes) -> CommandError:
    return CommandError(f"ERR unknown argument: {as_text(word[:128])}")
