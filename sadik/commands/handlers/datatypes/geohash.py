"""Geohash encoding of locations as sorted set scores, and the score ranges that cover an area.

Longitude and latitude are each quantized into 2^26 steps. A score interleaves the bits of the two step
numbers. All scores with a common prefix therefore lie in one rectangle, a *cell*, and each cell is one range
of scores.

The constants and the order of the floating-point operations reproduce Redis' results to the last bit.

This module is compiled (``geohash.pxd``).
"""

from __future__ import annotations

import math
from math import degrees, pi
from typing import Final

LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878
"""The highest latitude: maps in the Web Mercator projection end here."""
_EARTH_RADIUS_M: Final = 6372797.560856

_STEPS: Final = 1 << 26
ALL_SCORES: Final = (0, 4 * _STEPS * _STEPS)
"""The score range of all locations. The eastern and northern edges have step 2^26, so one more bit."""
_CELLS_MAX: Final = 16
"""The most cells that cover an area. More cells would fit closer, but each costs a lookup."""
_MARGIN: Final = 1e-5
"""The margin around an area that absorbs rounding errors, in degrees: about a metre."""
_ALPHABET: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"
_UINT64_MAX: Final = (1 << 64) - 1
_MASKS: Final = [_UINT64_MAX // ((1 << (1 << at)) + 1) for at in range(6)]
"""Every second bit, every second pair of bits, and so on."""

_RADIANS: Final = pi / 180

Point = tuple[float, float]
"""Longitude and latitude in degrees."""


def _radians(angle: float) -> float:
    return angle * _RADIANS


def _spread(number: int) -> int:
    """Move bit i of 32 bits to bit 2i."""
    for at in range(4, -1, -1):
        number = (number | number << (1 << at)) & _MASKS[at]
    return number


def _step(angle: float, limit: float) -> int:
    return int((angle + limit) / (2 * limit) * _STEPS)


def _interleaved(point: Point, latitude_max: float) -> int:
    return _spread(_step(point[0], LONGITUDE_MAX)) << 1 | _spread(_step(point[1], latitude_max))


def score_at(point: Point) -> float:
    """The score of a point within the limits."""
    return float(_interleaved(point, LATITUDE_MAX))


def point_of(score: float) -> Point:
    """The middle of a score's smallest cell. Any score gives a point, because ZADD may have written it."""
    bits = int(score) & _UINT64_MAX if math.isfinite(score) else 0
    return _middle(_gathered(bits >> 1), LONGITUDE_MAX), _middle(_gathered(bits), LATITUDE_MAX)


def _gathered(bits: int) -> int:
    """Move bit 2i of 64 bits to bit i."""
    bits &= _MASKS[0]
    for at in range(5):
        bits = (bits | bits >> (1 << at)) & _MASKS[at + 1]
    return bits


def _middle(step: int, limit: float) -> float:
    if step >= _STEPS:
        return limit
    whole = 2 * limit
    return ((step / _STEPS * whole - limit) + ((step + 1) / _STEPS * whole - limit)) / 2


def text_of(point: Point) -> bytes:
    """The standard geohash, whose latitudes reach to the poles. Its eleventh character is always 0."""
    bits = _interleaved(point, 90.0)
    return bytes([_ALPHABET[bits >> shift & 31] for shift in range(47, 0, -5)]) + b"0"


def distance_m(origin: Point, other: Point) -> float:
    """The distance on a sphere, by the haversine formula."""
    first, second = _radians(origin[1]), _radians(other[1])
    across = math.sin((_radians(other[0]) - _radians(origin[0])) / 2)
    if not across:
        return _EARTH_RADIUS_M * abs(second - first)
    along = math.sin((second - first) / 2)
    haversine = along * along + math.cos(first) * math.cos(second) * across * across
    return 2 * _EARTH_RADIUS_M * math.asin(math.sqrt(haversine) if haversine < 1 else 1)


class GeoCircle:
    """The area within a distance of a centre."""

    def __init__(self, radius_m: float) -> None:
        self.radius_m = radius_m

    def distance_within(self, centre: Point, point: Point) -> float | None:
        """The distance of a point from the centre; None if the point is outside."""
        distance = distance_m(centre, point)
        return distance if distance <= self.radius_m else None

    def reach(self, latitude: float) -> tuple[float, float]:
        """How far the area extends from a centre at ``latitude``, in degrees of longitude and latitude."""
        angle, centre = self.radius_m / _EARTH_RADIUS_M, _radians(abs(latitude))
        if centre + angle >= pi / 2:
            return LONGITUDE_MAX, degrees(angle)
        return degrees(math.asin(min(math.sin(angle) / math.cos(centre), 1))), degrees(angle)


class GeoBox:
    """An area with the methods of ``GeoCircle``. Its width is measured at the latitude of each point."""

    def __init__(self, width_m: float, height_m: float) -> None:
        self.width_m, self.height_m = width_m, height_m

    def distance_within(self, centre: Point, point: Point) -> float | None:
        corner = centre[0], point[1]
        if distance_m(corner, centre) > self.height_m / 2 or distance_m(point, corner) > self.width_m / 2:
            return None
        return distance_m(centre, point)

    def reach(self, latitude: float) -> tuple[float, float]:
        north = degrees(self.height_m / 2 / _EARTH_RADIUS_M)
        # The box spans the most degrees at its edge towards the pole.
        edge = _radians(min(abs(latitude) + north, LATITUDE_MAX))
        sine = math.sin(min(self.width_m / 4 / _EARTH_RADIUS_M, pi / 2)) / math.cos(edge)
        return 2 * degrees(math.asin(min(sine, 1))), north


def cover(centre: Point, area: GeoCircle | GeoBox) -> list[tuple[int, int]]:
    """Ascending ranges ``low`` <= score < ``high`` that contain the whole area, and some margin."""
    east, north = area.reach(centre[1])
    (rows,) = _steps_around(centre[1], north, LATITUDE_MAX)
    # An area across the date line has a part at each end of the longitudes.
    parts = [part for turn in (-360, 0, 360) for part in _steps_around(centre[0] + turn, east, LONGITUDE_MAX)]
    shift = max((rows[1] - rows[0]).bit_length() - 3, 1)
    while len(_cells(rows, shift)) * sum([len(_cells(part, shift)) for part in parts]) > _CELLS_MAX:
        shift += 1
    odd = {_spread(column) << 1 for part in parts for column in _cells(part, shift)}
    size = 1 << 2 * shift
    ranges: list[tuple[int, int]] = []
    for cell in sorted(
        [even | column_bits for even in map(_spread, _cells(rows, shift)) for column_bits in odd]
    ):
        low = ranges.pop()[0] if ranges and ranges[-1][1] == cell * size else cell * size
        ranges.append((low, (cell + 1) * size))
    return ranges


def _steps_around(middle: float, reach: float, limit: float) -> list[tuple[int, int]]:
    """The first and last step of ``middle`` +/- ``reach``. Empty if all of it is outside the limits."""
    low, high = max(middle - reach - _MARGIN, -limit), min(middle + reach + _MARGIN, limit)
    return [(_step(low, limit), _step(high, limit))] if low <= high else []


def _cells(steps: tuple[int, int], shift: int) -> range:
    return range(steps[0] >> shift, (steps[1] >> shift) + 1)
