"""Scores of sorted sets: their parsing, their stored form, and increments.

This module is compiled (``scores.pxd``).
"""

from __future__ import annotations

import math
import re
import struct
from decimal import Decimal
from fractions import Fraction
from typing import Final

from sadik.commands.core.session import CommandError
from sadik.kernels import typed
from sadik.node.data import amounts
from sadik.node.data.records import Record

_NUMBER: Final = re.compile(
    rb"[+-]?(?:(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:e[+-]?[0-9]+)?|inf(?:inity)?)", re.IGNORECASE
)
_ROUNDED: Final = float(1 << 52)
"""A score of at least this size has no fraction, so each increment is rounded as in Redis."""
_ROUNDED_UNITS: Final = (1 << 52) * amounts.UNIT
_SCORE: Final = struct.Struct("<d")

pack = _SCORE.pack
_unpack = _SCORE.unpack


def _is_plain(text: bytes) -> bool:
    """Check that a text has only digits and at most one decimal point, as in ``12.5``."""
    points = 0
    for byte in text:
        if byte == ord("."):
            points += 1
        elif not ord("0") <= byte <= ord("9"):
            return False
    return points <= 1 and points < len(text)


def parse_score(text: bytes, refusal: str = "ERR value is not a valid float") -> float:
    """Parse a score or an increment. A number that overflows to infinity or underflows to 0 is refused.

    Raises:
        CommandError: ``refusal``.
    """
    if len(text) < 100 and _is_plain(text):
        return float(text)
    if _NUMBER.fullmatch(text):
        score = float(text)
        if score and (math.isfinite(score) or b"i" in text.lower()):
            return score
        if not text.lower().partition(b"e")[0].strip(b"+-.0"):
            # There is only one zero, so "-0" loses its sign.
            return 0.0
    raise CommandError(refusal)


def parse_bound(text: bytes) -> tuple[float, bool]:
    """An end of a range of scores, and whether it is open. An open end begins with ``(``."""
    if text.isdigit():
        return float(text), False
    is_open = text.startswith(b"(")
    number = text[is_open:].partition(b"\0")[0].lstrip()
    if number and not _NUMBER.fullmatch(number):
        raise CommandError("ERR min or max is not a float")
    # Redis reads an empty bound as 0.
    return float(number or b"0"), is_open


def unpack(payload: bytes) -> float:
    """The score that a member's payload holds."""
    score: float = _unpack(payload)[0]
    return score


def score_of(member: Record) -> float | None:
    """The score of a member, or None if there is no such member."""
    payload = member.shown
    return None if payload is None else unpack(payload)


def increased(score: float | None, amount: float) -> float:
    """A score after an increment. A new member begins at 0."""
    total = (score or 0.0) + amount
    if math.isnan(total):
        raise CommandError("ERR resulting score is not a number (NaN)")
    return total


def increase(member: Record, amount: float) -> float:
    """Add to a score, and return the new one.

    The increment is stored like that of a CRDT counter, so concurrent increments on several nodes add up.
    Only a change that a counter cannot represent, such as 1e300 or infinity, is written as a new score.
    """
    before = score_of(member) or 0.0
    after = increased(before, amount)
    view = member.view
    total = view.total or 0
    if abs(before) < _ROUNDED and abs(after) < _ROUNDED and abs(total) < _ROUNDED_UNITS:
        units = _units_of(amount)
    else:
        units = _rounded_change(None if view.value is None else view.value.payload, total, after)
    if units is None or not -amounts.LIMIT <= total + units < amounts.LIMIT:
        member.put(pack(after))
        return after
    member.add(units)
    return unpack(member.payload)


def _units_of(amount: float) -> int | None:
    """An amount in the units of ``amounts``, or None if these units cannot hold it exactly."""
    units = Decimal(repr(amount)).scaleb(len(str(amounts.UNIT)) - 1)
    return int(units) if units == units.to_integral_value() else None


def _rounded_change(payload: bytes | None, total: int, wanted: float) -> int | None:
    """The units to add to ``total``, so that the member's score becomes exactly ``wanted``; or None."""
    change = wanted - (0.0 if payload is None else unpack(payload))
    if not abs(change) < 1 << 63:
        return None
    units = round(Fraction(change) * amounts.UNIT)
    return units - total if amounts.add_up(typed.SORTED, payload, units) == pack(wanted) else None
