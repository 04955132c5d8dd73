"""Counter commands: INCR and its variants.

A counter is a CRDT. Each node keeps the sum of its own increments, and the value is the total of these sums.
All concurrent increments therefore count, even on both sides of a network partition. SET and DEL reset a
counter.

This module is compiled (``counters.pxd``).
"""

from __future__ import annotations

import re
from decimal import Decimal
from functools import partial
from typing import Final

from sadik.commands.core.arguments import (
    INT64_MAX,
    INT64_MIN,
    NOT_AN_INTEGER,
    default_expiry_ms,
    parse_integer,
)
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Reply
from sadik.node.data.amounts import LIMIT, UNIT, text_of, units_of
from sadik.node.data.records import Record

_FLOAT: Final = re.compile(rb"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,4})?")
_DIGITS_MAX: Final = 256
_DECIMALS: Final = 17


def parse_amount(text: bytes, refusal: str = "ERR value is not a valid float") -> int:
    """Parse a decimal number, rounded to the fixed-point units of counters. Raises ``CommandError``."""
    if (canonical := units_of(text)) is not None:
        return canonical
    if not _FLOAT.fullmatch(text) or len(text) > _DIGITS_MAX:
        raise CommandError(refusal)
    number = Decimal(text.decode())
    if not number or number.adjusted() < -_DECIMALS - 1:
        # The number rounds to zero. Its exponent may be too large to expand.
        return 0
    if number.adjusted() > 18:
        raise CommandError("ERR increment would exceed the range of a counter")
    sign, digits, exponent = number.as_tuple()
    assert isinstance(exponent, int), "the pattern matches only finite numbers"
    units, shift = int("".join(map(str, digits))), exponent + _DECIMALS
    if shift < 0:
        units, shift = (units + int("5" + "0" * (-shift - 1))) // int("1" + "0" * -shift), 0
    units *= int("1" + "0" * shift)
    return -units if sign else units


def add_whole(record: Record, amount: int, refusal: str = NOT_AN_INTEGER) -> int:
    """Add to a counter and return its new value. The error is ``refusal`` if it holds no integer."""
    before = record.integer_sum
    if before is None or not INT64_MIN <= before <= INT64_MAX:
        text = record.shown
        before = 0 if text is None else parse_integer(text, refusal)
    total = before + amount
    if not INT64_MIN <= total <= INT64_MAX:
        raise CommandError("ERR increment or decrement would overflow")
    record.add(amount * UNIT)
    return total


def add_amount(record: Record, units: int, refusal: str = "ERR value is not a valid float") -> bytes:
    """Add a decimal amount to a counter, and return its new value as text. Raises as ``add_whole``."""
    text = record.payload if record.exists else b"0"
    before = units_of(text)
    if before is None:
        # The text is not in the canonical form of a counter. Rewrite it, so that it is a counter from now on.
        before = parse_amount(text, refusal)
        record.put(text_of(before), record.expires_at_ms)
    if not -LIMIT <= before + units < LIMIT:
        raise CommandError("ERR increment would exceed the range of a counter")
    record.add(units)
    return text_of(before + units)


def _expire_new(call: Call) -> None:
    when = default_expiry_ms(call)
    if when != -1:
        call.record.expire(when)


def _increase(sign: int, call: Call) -> Reply:
    amount = parse_integer(call.arguments[2]) if len(call.arguments) > 2 else 1
    if sign < 0 and amount == INT64_MIN:
        raise CommandError("ERR decrement would overflow")
    record = call.record
    existed = record.exists
    total = add_whole(record, sign * amount)
    if not existed:
        _expire_new(call)
    return total


def increase_by_float(call: Call) -> Reply:
    """INCRBYFLOAT key increment."""
    existed = call.record.exists
    total = add_amount(call.record, parse_amount(call.arguments[2]))
    if not existed:
        _expire_new(call)
    return total


_FLAGS: Final = ("write", "denyoom", "fast")
_STRING: Final = "string"
_UP, _DOWN = partial(_increase, 1), partial(_increase, -1)

ROWS: Final = (
    Command("incr", 2, _FLAGS, 1, 1, 1, _STRING, "1.0.0", "Adds one to a counter.", _UP),
    Command("decr", 2, _FLAGS, 1, 1, 1, _STRING, "1.0.0", "Subtracts one from a counter.", _DOWN),
    Command("incrby", 3, _FLAGS, 1, 1, 1, _STRING, "1.0.0", "Adds to a counter.", _UP),
    Command("decrby", 3, _FLAGS, 1, 1, 1, _STRING, "1.0.0", "Subtracts from a counter.", _DOWN),
    Command(
        *(
            "incrbyfloat",
            3,
            _FLAGS,
            1,
            1,
            1,
            _STRING,
            "2.6.0",
            "Adds a decimal to a counter.",
            increase_by_float,
        )
    ),
)
