"""GEOSEARCH, and its older forms GEORADIUS and GEORADIUSBYMEMBER: the locations in a circle or a box.

A search scans only the score ranges that cover its area (``geohash.cover``). A large search runs in parts,
between which the set may change. A location that stays unchanged is returned exactly once, and none is
returned twice.

This module is compiled (``geo_search.pxd``).
"""

from __future__ import annotations

import heapq
from bisect import bisect_right
from collections.abc import Sequence
from functools import partial
from itertools import chain, islice
from typing import Final

from sadik.commands.core.arguments import SYNTAX_ERROR, as_text, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler
from sadik.commands.core.replies import encode, join
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Encoded, Reply
from sadik.commands.execution.admission import KEY_BYTES_MAX
from sadik.commands.handlers.datatypes.geo import GROUP, distance_reply, parse_point, parse_unit, point_reply
from sadik.commands.handlers.datatypes.geohash import ALL_SCORES, GeoBox, GeoCircle, Point, cover, point_of
from sadik.commands.handlers.datatypes.scores import pack, parse_score
from sadik.commands.handlers.datatypes.whole_collections import (
    Computation,
    Replacement,
    Steps,
    last_reply,
    reply_handler,
)
from sadik.features.transactions.interface import COORDINATOR, REPLICA
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed

_STEP: Final = 2000
"""The number of locations that one step tests or encodes, which takes a few milliseconds."""
_FULL_SCAN_MAX: Final = 10
"""A set of at most this size is searched whole, which is cheaper than finding the area's cells."""
_DETAILS: Final = frozenset({b"WITHDIST", b"WITHHASH", b"WITHCOORD"})
_STORES: Final = (b"STORE", b"STOREDIST")

# The options of each command, with the number of their operands.
_COMMON: Final = {**dict.fromkeys((*_DETAILS, b"ANY", b"ASC", b"DESC"), 0), b"COUNT": 1}
_RADIUS_OPTIONS: Final = _COMMON | dict.fromkeys(_STORES, 1)
_SEARCH_OPTIONS: Final = _COMMON | {b"FROMMEMBER": 1, b"FROMLONLAT": 2, b"BYRADIUS": 2, b"BYBOX": 3}
_SEARCH_STORE_OPTIONS: Final = _SEARCH_OPTIONS | {b"STOREDIST": 0}
_CONFLICTING_OPTIONS: Final = {
    b"FROMMEMBER": b"FROMLONLAT",
    b"FROMLONLAT": b"FROMMEMBER",
    b"BYRADIUS": b"BYBOX",
    b"BYBOX": b"BYRADIUS",
}

_NO_AREA: Final = GeoCircle(0.0)

Hit = tuple[float, float, bytes]
"""A matching location: its distance in metres, its score and its name."""


class GeoSearch:
    """One geo search. It parses its options first, and then runs in steps.

    Args:
        collection: The sorted set of locations; None if the key is missing.
        destination: The key that stores the result; None if the result goes to the client.
    """

    def __init__(self, collection: kernel.CollectionIndex | None, destination: bytes | None = None) -> None:
        self._collection, self._destination = collection, destination
        self._given: set[bytes] = set()
        self._centre: Point = 0.0, 0.0
        self._area: GeoCircle | GeoBox = _NO_AREA
        self._unit_m = 1.0
        self._count: int | None = None
        self._order = b""
        self._stores_distances = False
        # The scan state: the remaining score ranges, the score and name read last, and the names of earlier
        # hits.
        self._ranges: list[tuple[int, int]] = []
        self._last: tuple[float, bytes] | None = None
        self._seen: set[bytes] = set()

    # Options.

    def take_options(self, arguments: list[bytes], at: int, options: dict[bytes, int]) -> None:
        """Parse the options from position ``at`` on. Raises ``CommandError``."""
        while at < len(arguments):
            word = option_word(arguments[at])
            count = options.get(word, len(arguments))
            if at + count >= len(arguments):
                raise CommandError(SYNTAX_ERROR)
            self.take(word, arguments[at + 1 : at + 1 + count])
            at += 1 + count
        if self._destination is not None and self._given & _DETAILS:
            what = "GEOSEARCHSTORE" if options is _SEARCH_STORE_OPTIONS else "STORE option in GEORADIUS"
            raise CommandError(f"ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        for word, choice in ((b"FROMMEMBER", "FROMMEMBER or FROMLONLAT"), (b"BYBOX", "BYRADIUS and BYBOX")):
            if word in options and word not in self._given and _CONFLICTING_OPTIONS[word] not in self._given:
                name = as_text(arguments[0])
                raise CommandError(f"ERR exactly one of {choice} can be specified for {name}")
        if b"ANY" in self._given and self._count is None:
            raise CommandError("ERR the ANY argument requires COUNT argument")

    def take(self, word: bytes, operands: list[bytes]) -> None:
        """Apply one option. Raises ``CommandError``."""
        if _CONFLICTING_OPTIONS.get(word) in self._given:
            raise CommandError(SYNTAX_ERROR)
        self._given.add(word)
        match word:
            case b"FROMLONLAT":
                self._centre = parse_point(operands[0], operands[1])
            case b"FROMMEMBER" if self._collection is not None:
                if (score := self._collection.score(operands[0])) is None:
                    raise CommandError("ERR could not decode requested zset member")
                self._centre = point_of(score)
            case b"BYRADIUS":
                radius = parse_score(operands[0], "ERR need numeric radius")
                self._take_unit(operands[1], radius, "radius")
                self._area = GeoCircle(radius * self._unit_m)
            case b"BYBOX":
                width = parse_score(operands[0], "ERR need numeric width")
                height = parse_score(operands[1], "ERR need numeric height")
                self._take_unit(operands[2], min(width, height), "height or width")
                self._area = GeoBox(width * self._unit_m, height * self._unit_m)
            case b"COUNT":
                self._count = parse_integer(operands[0])
                if self._count <= 0:
                    raise CommandError("ERR COUNT must be > 0")
            case b"ASC" | b"DESC":
                self._order = word
            case b"STORE" | b"STOREDIST":
                self._destination = operands[0] if operands else self._destination
                self._stores_distances = word == b"STOREDIST"

    def _take_unit(self, unit: bytes, least: float, name: str) -> None:
        """Reject a negative length (``least`` is the smallest one given), and parse the unit."""
        if least < 0:
            raise CommandError(f"ERR {name} cannot be negative")
        self._unit_m = parse_unit(unit)

    # The search.

    def run(self, call: Call) -> Reply:
        """Find the locations, and store or return them. Only a search of several pages needs steps."""
        collection, protocol = self._collection, call.session.protocol
        hits: list[Hit] = []
        if collection is not None:
            self._ranges = (
                [ALL_SCORES] if len(collection) <= _FULL_SCAN_MAX else cover(self._centre, self._area)
            )
            hits = self._next_hits(collection)
            if self._ranges:
                return Computation(self._steps(collection, [hits], protocol))(call)
        if self._destination is not None:
            return Replacement(self._destination, typed.SORTED, [self._stored(hit) for hit in hits])(call)
        return Encoded(encode([self._hit_reply(hit, protocol) for hit in hits], protocol))

    def _steps(
        self, collection: kernel.CollectionIndex, runs: list[list[Hit]], protocol: int
    ) -> Steps[Handler]:
        """Search the remaining pages. Each step sorts only its own hits, so no sort blocks for long."""
        while self._ranges:
            self._seen.update([hit[2] for hit in runs[-1]])
            yield
            runs.append(self._next_hits(collection))
        ordered = heapq.merge(*runs, reverse=self._order == b"DESC") if self._is_sorted() else chain(*runs)
        hits = islice(ordered, self._count)
        if self._destination is not None:
            return Replacement(self._destination, typed.SORTED, (self._stored(hit) for hit in hits))
        parts = []
        while True:
            part = [self._hit_reply(hit, protocol) for hit in islice(hits, _STEP)]
            parts.append(encode(part, protocol))
            if len(part) < _STEP:
                return reply_handler(Encoded(join(parts)))
            yield

    def _is_sorted(self) -> bool:
        return bool(self._order) or (self._count is not None and b"ANY" not in self._given)

    def _next_hits(self, collection: kernel.CollectionIndex) -> list[Hit]:
        """The locations of the next page that lie in the area, in the requested order."""
        hits: list[Hit] = []
        enough = self._count if b"ANY" in self._given else None
        for name, score in self._next_page(collection):
            distance = self._area.distance_within(self._centre, point_of(score))
            if distance is not None and not (self._seen and name in self._seen):
                hits.append((distance, score, name))
                if enough and len(self._seen) + len(hits) == enough:
                    self._ranges = []
                    break
        if self._is_sorted():
            hits.sort()
            if self._order == b"DESC":
                hits.reverse()
        return hits if self._count is None else hits[: self._count]

    def _next_page(self, collection: kernel.CollectionIndex) -> list[tuple[bytes, float]]:
        """Up to ``_STEP`` members of the remaining ranges. The set may change between two pages."""
        page: list[tuple[bytes, float]] = []
        passed = 0
        if self._last is not None:
            # Concurrent writes shift the ranks, so the scan resumes after the last member's score and name.
            passed = bisect_right(range(len(collection)), self._last, key=partial(_order_at, collection))
        while self._ranges:
            low, high = self._ranges[0]
            first, stop = collection.by_score(low, high, False, True)
            first = min(max(first, passed), stop)
            page += collection.range(first, min(stop, first + _STEP - len(page)))
            if len(page) == _STEP:
                self._last = page[-1][1], page[-1][0]
                break
            del self._ranges[0]
        return page

    def _stored(self, hit: Hit) -> tuple[bytes, bytes]:
        distance, score, name = hit
        return name, pack(distance / self._unit_m if self._stores_distances else score)

    def _hit_reply(self, hit: Hit, protocol: int) -> Reply:
        distance, score, name = hit
        details: list[Reply] = []
        if b"WITHDIST" in self._given:
            details.append(distance_reply(distance / self._unit_m))
        if b"WITHHASH" in self._given:
            details.append(int(score))
        if b"WITHCOORD" in self._given:
            details.append(point_reply(point_of(score), protocol))
        return [name, *details] if details else name


def _order_at(collection: kernel.CollectionIndex, rank: int) -> tuple[float, bytes]:
    ((name, score),) = collection.range(rank, rank + 1)
    return score, name


def geosearch(call: Call) -> Reply:
    """GEOSEARCH key centre area [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]."""
    return _run(call, GeoSearch(call.members(typed.SORTED)), 2, _SEARCH_OPTIONS)


def geosearchstore(call: Call) -> Reply:
    """GEOSEARCHSTORE destination source centre area [ASC | DESC] [COUNT count [ANY]] [STOREDIST]."""
    collection = call.transaction.whole_collection(call.others[0], typed.SORTED)
    return _run(call, GeoSearch(collection, call.arguments[1]), 3, _SEARCH_STORE_OPTIONS)


def georadius(centre: bytes, options: dict[bytes, int], call: Call) -> Reply:
    """GEORADIUS key longitude latitude radius unit ..., and GEORADIUSBYMEMBER key member radius unit ....

    Args:
        centre: The GEOSEARCH option that corresponds to the arguments after the key.
    """
    collection, at = call.members(typed.SORTED), 2 + _SEARCH_OPTIONS[centre]
    search = GeoSearch(collection)
    # Redis does not check the radius around a member of a missing key.
    if collection is not None or centre != b"FROMMEMBER":
        search.take(centre, call.arguments[2:at])
        search.take(b"BYRADIUS", call.arguments[at : at + 2])
    return _run(call, search, at + 2, options)


def _run(call: Call, search: GeoSearch, at: int, options: dict[bytes, int]) -> Reply:
    search.take_options(call.arguments, at, options)
    return search.run(call)


def _stored_key(first_option: int, arguments: Sequence[bytes]) -> bytes | None:
    """The key that follows the last STORE or STOREDIST."""
    key, rest = None, iter(arguments[first_option:])
    for word in rest:
        if option_word(word) in _STORES:
            key = next(rest, key)
    if key is not None and len(key) > KEY_BYTES_MAX:
        raise CommandError(f"ERR key must be at most {KEY_BYTES_MAX} bytes")
    return key


_READ: Final = ("readonly",)
_WRITE: Final = ("write", "denyoom")
_reading = partial(Command, combine=last_reply, need=REPLICA)
_storing = partial(Command, combine=last_reply, need=COORDINATOR)


def _radius_rows(name: str, centre: bytes, what: str) -> tuple[Command, Command]:
    """The rows of a command that may store its result, and of the one that only reads."""
    fixed = 4 + _SEARCH_OPTIONS[centre]
    return (
        _storing(
            *(name, -fixed, (*_WRITE, "movablekeys"), 1, 1, 1, GROUP, "3.2.0", f"Shows or stores {what}."),
            partial(georadius, centre, _RADIUS_OPTIONS),
            destination=partial(_stored_key, fixed),
        ),
        _reading(
            *(f"{name}_ro", -fixed, _READ, 1, 1, 1, GROUP, "3.2.10", f"Shows {what}."),
            partial(georadius, centre, _COMMON),
        ),
    )


ROWS: Final = (
    _reading("geosearch", -7, _READ, 1, 1, 1, GROUP, "6.2.0", "Finds members in an area.", geosearch),
    _storing(
        *("geosearchstore", -8, _WRITE, 1, 2, 1, GROUP, "6.2.0", "Stores the members in an area."),
        geosearchstore,
        target=0,
    ),
    *_radius_rows("georadius", b"FROMLONLAT", "the members around a point"),
    *_radius_rows("georadiusbymember", b"FROMMEMBER", "the members around another member"),
)
