"""Scores of sorted sets: how commands give them, and how records keep them.

This module is compiled (``scores.pxd``).
"""

from __future__ import annotations

import math
import re
import struct
from decimal import Decimal
from typing import Final

from sadik.commands.session import CommandError
from sadik.node import amounts
from sadik.node.records import Record

_NUMBER: Final = re.compile(
    rb"[+-]?(?:(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:e[+-]?[0-9]+)?|inf(?:inity)?)", re.IGNORECASE
)
_SCORE: Final = struct.Struct("<d")

pack = _SCORE.pack
_unpack = _SCORE.unpack


def parse_score(text: bytes, refusal: str = "ERR value is not a valid float") -> float:
    """A score or an amount to add; infinite only where the text says so.

    Raises:
        CommandError: ``refusal``.
    """
    if len(text) < 100 and text.isdigit():
        return float(text)
    if _NUMBER.fullmatch(text):
        score = float(text)
        if math.isfinite(score) or b"i" in text.lower():
            # There is only one zero, so "-0" loses its sign.
            return score + 0.0
    raise CommandError(refusal)


def parse_bound(text: bytes) -> tuple[float, bool]:
    """An end of a range of scores, and whether it is open. An open end begins with ``(``."""
    if text.isdigit():
        return float(text), False
    is_open = text.startswith(b"(")
    number = text[is_open:].partition(b"\0")[0].lstrip()
    if number and not _NUMBER.fullmatch(number):
        raise CommandError("ERR min or max is not a float")
    # Redis reads nothing as 0.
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

    Concurrent increments at several nodes add up. Only an amount that counters cannot hold, such as 1e300 or
    infinity, is written as a new score.
    """
    total = increased(score_of(member), amount)
    units = _units_of(amount)
    if units is None or not -amounts.LIMIT <= (member.view.total or 0) + units < amounts.LIMIT:
        member.put(pack(total))
        return total
    member.add(units)
    return unpack(member.payload)


def _units_of(amount: float) -> int | None:
    """An amount in the units of ``amounts``, or None if these units cannot hold it exactly."""
    if not math.isfinite(amount):
        return None
    units = Decimal(repr(amount)).scaleb(len(str(amounts.UNIT)) - 1)
    return int(units) if units == units.to_integral_value() else None
