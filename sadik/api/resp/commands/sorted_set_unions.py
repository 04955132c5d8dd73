"""Unions, intersections and differences of sorted sets. Plain sets may take part: their scores are 1."""

from __future__ import annotations

import asyncio
import heapq
import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from sadik.api.resp.commands.arguments import SYNTAX_ERROR, option_word, parse_integer
from sadik.api.resp.commands.call import Call, Command, CommandError
from sadik.api.resp.commands.members import in_parts, look, replace
from sadik.api.resp.commands.scores import pack, parse_score
from sadik.api.resp.replies import encode, join
from sadik.api.resp.values import Encoded, Pairs, Reply
from sadik.errors import WrongType
from sadik.kernels import members as kernel
from sadik.kernels import typed

_STEP: Final = 5000
"""Members looked at in a step of a few milliseconds."""


def _sum(one: float, other: float) -> float:
    total = one + other
    return 0.0 if math.isnan(total) else total


_AGGREGATES: Final[dict[bytes, Callable[[float, float], float]]] = {b"SUM": _sum, b"MIN": min, b"MAX": max}


class _Source(NamedTuple):
    """One of the sets, with the weight of its scores. A missing key has None for its members."""

    members: kernel.Members | None
    weight: float

    def score(self, name: bytes) -> float | None:
        """A member's score times the weight, or None if the set lacks the member."""
        if self.members is None:
            return None
        if self.members.kind == typed.SORTED:
            found = self.members.score(name)
        else:
            found = 1.0 if name in self.members else None
        return None if found is None else self._weighted(found)

    def items(self) -> Iterator[tuple[bytes, float]]:
        """All members with these scores, looked up page by page."""
        cursor = 1 if self.members is None else 0
        while self.members is not None and cursor >= 0:
            cursor, page = self.members.page(cursor, _STEP)
            cursor = cursor or -1
            for name, text in page:
                yield name, self._weighted(float(text or 1))

    def _weighted(self, score: float) -> float:
        weighted = score * self.weight
        # Also takes the sign from a zero.
        return 0.0 if math.isnan(weighted) else weighted + 0.0


class _Request(NamedTuple):
    """A command that combines sets, with its arguments read.

    Attributes:
        sources: The sets, in the order of the command's keys.
        aggregate: Makes one score out of two.
        scores: Whether the reply shows scores.
        limit: The most members that ZINTERCARD counts; 0 for no limit.
    """

    sources: Sequence[_Source]
    aggregate: Callable[[float, float], float]
    scores: bool
    limit: int


Combine = Callable[[_Request], Awaitable[dict[bytes, float]]]


async def _union(request: _Request) -> dict[bytes, float]:
    found: dict[bytes, float] = {}
    for source in request.sources:
        for number, (name, score) in enumerate(source.items(), 1):
            old = found.get(name)
            found[name] = score if old is None else request.aggregate(old, score)
            await _pause(number)
    return found


async def _intersection(request: _Request) -> dict[bytes, float]:
    found: dict[bytes, float] = {}
    first, *others = sorted(request.sources, key=lambda source: len(source.members or ()))
    for number, (name, score) in enumerate(first.items(), 1):
        for other in others:
            theirs = other.score(name)
            if theirs is None:
                break
            score = request.aggregate(score, theirs)
        else:
            found[name] = score
            if len(found) == request.limit:
                break
        await _pause(number)
    return found


async def _difference(request: _Request) -> dict[bytes, float]:
    found: dict[bytes, float] = {}
    first, *others = request.sources
    for number, (name, score) in enumerate(first.items(), 1):
        if all(other.score(name) is None for other in others):
            found[name] = score
        await _pause(number)
    return found


async def _pause(number: int) -> None:
    """Let other clients have their turn after each step of members."""
    if number % _STEP == 0:
        await asyncio.sleep(0)


async def _look(call: Call, key: bytes) -> kernel.Members | None:
    """A sorted set or a set."""
    try:
        return await look(call, key, typed.SORTED)
    except WrongType:
        return await look(call, key, typed.SET)


async def _request(call: Call, count_at: int, options: frozenset[bytes]) -> _Request:
    """Read the arguments from the number of keys on, and then the sets.

    Args:
        options: The options that the command accepts.
    """
    arguments, name = call.arguments, call.arguments[0].decode("latin-1").lower()
    count = parse_integer(arguments[count_at])
    if count < 1:
        raise CommandError(f"ERR at least 1 input key is needed for '{name}' command")
    keys, rest = arguments[count_at + 1 : count_at + 1 + count], arguments[count_at + 1 + count :]
    if len(keys) < count:
        raise CommandError(SYNTAX_ERROR)
    # The sets are read in turn, so scripts can do this. A wrong type is reported before a wrong option.
    found = [await _look(call, key) for key in keys]
    weights, scores, limit = [1.0] * count, False, 0
    aggregate = _AGGREGATES[b"SUM"]
    while rest:
        word = option_word(rest[0])
        taken = {b"WEIGHTS": count + 1, b"WITHSCORES": 1}.get(word, 2)
        if word not in options or len(rest) < taken:
            raise CommandError(SYNTAX_ERROR)
        if word == b"WEIGHTS":
            weights = [parse_score(text, "ERR weight value is not a float") for text in rest[1:taken]]
        elif word == b"AGGREGATE":
            chosen = _AGGREGATES.get(option_word(rest[1]))
            if chosen is None:
                raise CommandError(SYNTAX_ERROR)
            aggregate = chosen
        elif word == b"LIMIT":
            limit = parse_integer(rest[1], "ERR LIMIT can't be negative")
            if limit < 0:
                raise CommandError("ERR LIMIT can't be negative")
        else:
            scores = True
        rest = rest[taken:]
    return _Request([*map(_Source, found, weights)], aggregate, scores, limit)


async def _in_order(scores: dict[bytes, float], protocol: int, *, with_scores: bool) -> Reply:
    """The reply of members in the order of their scores, then of their names; it is made in steps."""
    items, runs = iter(scores.items()), []
    while run := sorted((score, name) for name, score in islice(items, _STEP)):
        runs.append(run)
        if len(run) == _STEP:
            await asyncio.sleep(0)
    merged, parts = heapq.merge(*runs), [encode([], protocol)]
    while part := [(name, score) for score, name in islice(merged, _STEP)]:
        parts.append(encode(Pairs(part) if with_scores else [name for name, _ in part], protocol))
        await asyncio.sleep(0)
    return Encoded(join(parts))


async def _shown(call: Call, combine: Combine, options: frozenset[bytes]) -> Reply:
    """ZUNION, ZINTER and ZDIFF numkeys key [key ...] [WEIGHTS weight [weight ...]]
    [AGGREGATE SUM | MIN | MAX] [WITHSCORES].
    """
    request = await _request(call, 1, options | {b"WITHSCORES"})
    found = await combine(request)
    return await in_parts(call, await _in_order(found, call.session.protocol, with_scores=request.scores))


async def _stored(call: Call, combine: Combine, options: frozenset[bytes]) -> Reply:
    """ZUNIONSTORE, ZINTERSTORE and ZDIFFSTORE destination numkeys key [key ...] ...: how many members."""
    found = await combine(await _request(call, 2, options))
    # Freed on the way: a million at once would take long.
    items = (found.popitem() for _ in range(len(found)))
    stored = ((name, pack(score)) for name, score in items)
    return await replace(call, call.arguments[1], typed.SORTED, stored)


async def zintercard(call: Call) -> Reply:
    """ZINTERCARD numkeys key [key ...] [LIMIT limit]."""
    return len(await _intersection(await _request(call, 1, frozenset({b"LIMIT"}))))


_WEIGHED: Final = frozenset({b"WEIGHTS", b"AGGREGATE"})
_SORTED: Final = "sorted-set"


def _rows(name: str, summary: str, combine: Combine, options: frozenset[bytes]) -> tuple[Command, Command]:
    """The rows of a command that shows its result, and of the one that stores it."""
    since = "2.0.0" if options else "6.2.0"
    return (
        Command(
            *(name, -3, ("readonly", "movablekeys"), 0, 0, 0, _SORTED, "6.2.0", f"Shows {summary}"),
            awaited=partial(_shown, combine=combine, options=options),
            count_at=1,
        ),
        Command(
            *(f"{name}store", -4, ("write", "denyoom", "movablekeys"), 1, 1, 1, _SORTED, since),
            f"Stores {summary}",
            awaited=partial(_stored, combine=combine, options=options),
            count_at=2,
        ),
    )


ROWS: Final = (
    *_rows("zunion", "the members of any sorted set.", _union, _WEIGHED),
    *_rows("zinter", "the members of all sorted sets.", _intersection, _WEIGHED),
    *_rows("zdiff", "the members of the first sorted set only.", _difference, frozenset()),
    Command(
        *("zintercard", -3, ("readonly", "movablekeys"), 0, 0, 0, _SORTED, "7.0.0"),
        "Counts the members of all sorted sets.",
        awaited=zintercard,
        count_at=1,
    ),
)
