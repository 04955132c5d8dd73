"""Fixed-point arithmetic for counters. Amounts are integers in units of 10**-17, so sums commute exactly.

This represents every 64-bit integer, and the 17 decimals that Redis prints. A counter's value is an optional
base value plus the *totals* of its *series* of increments, each from one actor
(``kernels/reference/typed.py``).

This module is compiled (``amounts.pxd``).
"""

from __future__ import annotations

import re
import struct
from typing import Final

from sadik.kernels import typed, versions

UNIT: Final = 10**17
LIMIT: Final = (1 << 63) * UNIT
"""The exclusive upper bound of an amount.

Commands check it before they increment. Concurrent increments may still exceed it, so ``add_up`` does not.
"""

_SCORE: Final = struct.Struct("<d")
"""The payload of a sorted set's member, a double."""
_NUMBER: Final = re.compile(rb"(-?)(0|[1-9][0-9]{0,18})(?:\.([0-9]{1,17}))?")


def units_of(text: bytes) -> int | None:
    """Parse a decimal number into units; None if the text is no such number, or out of range.

    The syntax is plain decimal notation without an exponent (``_NUMBER``). It includes "-0".
    """
    # A shortcut for small whole numbers, which cannot be out of range.
    if len(text) <= 18 and text.isdigit() and (len(text) == 1 or not text.startswith(b"0")):
        return int(text) * UNIT
    match = _NUMBER.fullmatch(text)
    if match is None:
        return None
    sign, whole, fraction = match.groups(b"")
    units = int(whole) * UNIT + int(fraction.ljust(17, b"0"))
    units = -units if sign else units
    return units if -LIMIT <= units < LIMIT else None


def text_of(units: int) -> bytes:
    """Format an amount as a decimal number without trailing zeros."""
    whole, fraction = divmod(abs(units), UNIT)
    sign = b"-" if units < 0 else b""
    if not fraction:
        return b"%s%d" % (sign, whole)
    return b"%s%d.%s" % (sign, whole, (b"%017d" % fraction).rstrip(b"0"))


def series_start(total: versions.Value) -> int:
    """Return the timestamp at which the series of increments behind a total began.

    A total's payload is that timestamp (u64), followed by the sum (i128).
    """
    return int.from_bytes(total.payload[:8], "little")


def add_up(kind: int, payload: bytes | None, total: int) -> bytes:
    """Add the total of a counter's increments to its base value, and return the payload.

    Args:
        kind: The kind of the element's collection; 0 for a key.
        payload: The base value, or None.
        total: In units.
    """
    if kind == typed.SORTED:
        score = 0.0 if payload is None else _SCORE.unpack(payload)[0]
        return _SCORE.pack(score + total / UNIT)
    units = 0 if payload is None else units_of(payload)
    # A non-numeric value that another client wrote concurrently is returned unchanged.
    return payload if units is None and payload is not None else text_of((units or 0) + total)


def visible_value(view: typed.View, kind: int = 0) -> bytes | None:
    """Return the value that clients see in a view, or None if it has none. ``kind`` is as for ``add_up``."""
    payload = None if view.value is None else view.value.payload
    return payload if view.total is None else add_up(kind, payload, view.total)
