"""GEOADD, GEOPOS, GEOHASH and GEODIST. A location is a sorted set member (``geohash.py``).

This module is compiled (``geo.pxd``).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sadik.commands.core.arguments import SYNTAX_ERROR, option_word
from sadik.commands.core.call import ELEMENT_BYTES_MAX, Call, long_element_error
from sadik.commands.core.command import Command
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import NO_ARRAY, Encoded, Reply
from sadik.commands.handlers.datatypes.geohash import (
    LATITUDE_MAX,
    LONGITUDE_MAX,
    Point,
    distance_m,
    point_of,
    score_at,
    text_of,
)
from sadik.commands.handlers.datatypes.hashes import check_kind, element_row
from sadik.commands.handlers.datatypes.scores import parse_score, score_of
from sadik.commands.handlers.datatypes.sorted_sets import put_scores
from sadik.commands.handlers.datatypes.strings import mget_reply
from sadik.commands.handlers.keyspace.keys import sum_replies
from sadik.kernels import typed
from sadik.node.data.records import Record
from sadik.node.quorums.options import DEFAULT, RequestOptions

GROUP: Final = "geo"
_UNITS_M: Final = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
_GEOADD_WORDS: Final = (b"NX", b"XX", b"CH")


def parse_point(longitude: bytes, latitude: bytes) -> Point:
    """Parse a longitude and a latitude. Raises ``CommandError`` if they are out of range."""
    east, north = parse_score(longitude), parse_score(latitude)
    if abs(east) > LONGITUDE_MAX or abs(north) > LATITUDE_MAX:
        raise CommandError(f"ERR invalid longitude,latitude pair {east:f},{north:f}")
    return east, north


def parse_unit(word: bytes) -> float:
    """Parse a distance unit into its length in metres. Raises ``CommandError``."""
    if (metres := _UNITS_M.get(option_word(word))) is None:
        raise CommandError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return metres


def point_reply(point: Point, protocol: int) -> Reply:
    """Longitude and latitude with up to 17 decimals, as Redis 7.2 writes them."""
    texts = [(b"%.17f" % angle).rstrip(b"0").rstrip(b".") for angle in point]
    return Encoded(b"*2\r\n,%b\r\n,%b\r\n" % tuple(texts)) if protocol == 3 else texts


def distance_reply(distance: float) -> bytes:
    return b"%.4f" % distance


def _option_count(arguments: list[bytes]) -> int:
    at = 2
    while at < len(arguments) and option_word(arguments[at]) in _GEOADD_WORDS:
        at += 1
    return at - 2


def _parse_locations(arguments: list[bytes]) -> tuple[frozenset[bytes], list[Point]]:
    """The options and the points of a GEOADD."""
    first = 2 + _option_count(arguments)
    words = frozenset([option_word(word) for word in arguments[2:first]])
    if first == len(arguments) or (len(arguments) - first) % 3 or (b"NX" in words and b"XX" in words):
        raise CommandError(SYNTAX_ERROR)
    return words, [parse_point(arguments[at], arguments[at + 1]) for at in range(first, len(arguments), 3)]


def _check_locations(arguments: list[bytes]) -> RequestOptions:
    """Reject an invalid GEOADD before it is split into parts. One with a single location is never split."""
    if len(arguments) > 5:
        _parse_locations(arguments)
    return DEFAULT


def geoadd(call: Call) -> Reply:
    """GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]: as ZADD."""
    words, points = _parse_locations(call.arguments)
    check_kind(call.record, typed.SORTED)
    return put_scores(call, words, [score_at(point) for point in points])


def _points(call: Call, members: list[Record]) -> list[Point | None]:
    check_kind(call.record, typed.SORTED)
    scores = [score_of(member) for member in members]
    return [None if score is None else point_of(score) for score in scores]


def geopos(call: Call) -> Reply:
    """GEOPOS key [member ...]."""
    protocol = call.session.protocol
    return [
        NO_ARRAY if point is None else point_reply(point, protocol) for point in _points(call, call.elements)
    ]


def geohash(call: Call) -> Reply:
    """GEOHASH key [member ...]."""
    return [None if point is None else text_of(point) for point in _points(call, call.elements)]


def geodist(call: Call) -> Reply:
    """GEODIST key member member [M | KM | FT | MI]: null if a member is missing."""
    names, unit = call.arguments[2:4], call.arguments[4:]
    if len(unit) > 1:
        raise CommandError(SYNTAX_ERROR)
    unit_m = parse_unit(unit[0]) if unit else 1.0
    if max(len(names[0]), len(names[1])) > ELEMENT_BYTES_MAX:
        raise long_element_error()
    first, second = _points(
        call, [call.transaction.element(call.record, typed.SORTED, name) for name in names]
    )
    return None if first is None or second is None else distance_reply(distance_m(first, second) / unit_m)


_READ: Final = ("readonly",)
_row = partial(element_row, GROUP, typed.SORTED)

ROWS: Final = (
    _row(
        *("geoadd", -5, ("write", "denyoom"), "3.2.0", "Adds members with their coordinates.", geoadd),
        elements=(4, 3),
        combine=sum_replies,
        options=_check_locations,
        skipped=_option_count,
    ),
    _row("geopos", -2, _READ, "3.2.0", "Returns members' coordinates.", geopos, combine=mget_reply),
    _row("geohash", -2, _READ, "3.2.0", "Returns members' geohashes.", geohash, combine=mget_reply),
    Command("geodist", -4, _READ, 1, 1, 1, GROUP, "3.2.0", "Returns the distance between members.", geodist),
)
