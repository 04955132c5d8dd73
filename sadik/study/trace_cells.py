"""Parses the timestamps and sizes in the cells of a trace."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Final

from sadik.errors import InvalidRequest
from sadik.study.csv_files import UNITS_PER_S, quoted, unit_of

_NUMBER: Final = re.compile(r"\+?((?:[0-9]+[.,]?[0-9]*|[.,][0-9]+)(?:[eE][+-]?[0-9]{1,2})?)\s*([^\W\d]*)")
_GROUPED_DIGITS: Final = re.compile(r"[1-9][0-9]{0,2}([,.'’ \xa0\u202f])[0-9]{3}(?:\1[0-9]{3})*")
_ISO: Final = re.compile(r"[0-9]{4}(?:[-/][0-9]{2}[-/][0-9]{2}[T ]|[0-9]{4}T)[0-9]{2}", re.I)
_MISSING: Final = frozenset({"", "-", "na", "n/a", "nan", "null", "none", "\\n"})
_SECONDS_MAX: Final = 1e11
"""A larger Unix time must be in a smaller unit than seconds."""
_WHOLE_MAX: Final = 10**18
_UNIT_NAMES: Final = {"s": "seconds", "ms": "milliseconds", "us": "microseconds", "ns": "nanoseconds"}


class TimestampParser:
    """Turns the timestamps of one trace into seconds.

    Args:
        unit: The unit that the header names; empty for none.
    Attributes:
        is_guessed: The unit of some timestamp was taken from its size.
        form: How the timestamps are written, in words; empty before the first one.
    """

    def __init__(self, unit: str) -> None:
        self._unit = unit
        self.is_guessed = False
        self.form = ""

    def seconds(self, cell: str) -> float:
        """Parse a timestamp. Raises InvalidRequest if it is malformed, or in another form than before."""
        time_s, form = self._read(cell)
        if form != (self.form or form):
            raise InvalidRequest(
                f"the timestamp {quoted(cell)} is in {form}, but earlier ones are in {self.form}"
            )
        self.form = form
        return time_s

    def _read(self, cell: str) -> tuple[float, str]:
        text = cell
        if grouped := _GROUPED_DIGITS.match(cell):
            mark, rest = grouped[1], cell[grouped.end() :]
            # A single point or comma is the decimal mark.
            is_fraction = mark in ".," and cell.count(".") + cell.count(",") == 1
            if not is_fraction and not rest[:1].isdigit() and mark not in rest:
                text = grouped[0].replace(mark, "") + rest
        found = _NUMBER.fullmatch(text)
        if found is None or (found[2] and unit_of(found[2]) not in UNITS_PER_S):
            return _parse_date(cell)
        number = float(found[1].replace(",", "."))
        if unit := unit_of(found[2]) or self._unit:
            if number / UNITS_PER_S[unit] < _SECONDS_MAX:
                return number / UNITS_PER_S[unit], "numbers with a unit"
            raise InvalidRequest(
                f"the timestamp {quoted(cell)} is too large for a time in {_UNIT_NAMES[unit]}"
            )
        self.is_guessed = True
        for unit, per_s in UNITS_PER_S.items():
            if number / per_s < _SECONDS_MAX:
                return number / per_s, _UNIT_NAMES[unit]
        raise InvalidRequest(f"the timestamp {quoted(cell)} is too large for a Unix time")


def _parse_date(cell: str) -> tuple[float, str]:
    if not _ISO.match(cell):
        if re.match(r"[0-9]{1,2}:[0-9]{2}", cell):
            cause = "has no date"
        elif re.fullmatch(r"[0-9]{4}-[0-9]{2}-[0-9]{2}", cell):
            cause = "has no time of day"
        elif re.match(r"-[0-9.]", cell):
            cause = "is below 0"
        else:
            cause = "is neither a number nor an ISO 8601 time"
        raise InvalidRequest(
            f"the timestamp {quoted(cell)} {cause}; valid examples are 12.5 and 2026-01-31T09:00:12.5Z"
        )
    try:
        time = datetime.fromisoformat(re.sub(r" ?(UTC|GMT|Z)$", "Z", cell.upper().replace("/", "-")))
    except ValueError as error:
        cause = "" if "isoformat" in str(error) else f": {error}"
        raise InvalidRequest(f"the timestamp {quoted(cell)} is not a valid ISO 8601 time{cause}") from None
    if time.tzinfo is None:
        return time.replace(tzinfo=UTC).timestamp(), "ISO 8601 without a zone"
    return time.timestamp(), "ISO 8601 with a zone"


def whole_number(name: str, cell: str, default: int) -> int:
    """Parse a size or a count; an empty cell gives ``default``. Raises InvalidRequest."""
    if cell.isascii() and cell.isdigit() and len(cell) < 19:
        return int(cell)
    if cell.lower() in _MISSING:
        return default
    if re.fullmatch(r"[1-9][0-9]{0,2}[.,]000", cell):
        small = cell[:-4]
        raise InvalidRequest(f"{name} {cell!r} is ambiguous: write {small} or {small}000")
    grouped = _GROUPED_DIGITS.fullmatch(cell)
    found = _NUMBER.fullmatch(cell.replace(grouped[1], "") if grouped else cell)
    if found and (not found[2] or unit_of(found[2]) == "bytes"):
        number = float(found[1].replace(",", "."))
        if number.is_integer() and number < _WHOLE_MAX:
            return int(number)
    raise InvalidRequest(f"{name} {quoted(cell)} is not a whole number from 0 to 10^18")
