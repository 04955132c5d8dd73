"""Unions, intersections and differences of sorted sets. Plain sets may take part: their scores are 1.

This module is compiled (``sorted_set_unions.pxd``).
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from sadik.commands.arguments import SYNTAX_ERROR, option_word, parse_integer
from sadik.commands.call import Call
from sadik.commands.command import Command, Handler
from sadik.commands.members import STEP, Computation, Replacement, Steps, giving, last_reply
from sadik.commands.replies import encode, join
from sadik.commands.scores import pack, parse_score
from sadik.commands.session import CommandError
from sadik.commands.values import Encoded, Pairs, Reply
from sadik.kernels import members as kernel
from sadik.kernels import typed
from sadik.node.replication.interface import REPLICA


def _sum(one: float, other: float) -> float:
    total = one + other
    return 0.0 if math.isnan(total) else total


_AGGREGATES: Final[dict[bytes, Callable[[float, float], float]]] = {b"SUM": _sum, b"MIN": min, b"MAX": max}


class _Source:
    """One of the sets, with the weight of its scores. A missing key has None for its members."""

    def __init__(self, members: kernel.Members | None, weight: float) -> None:
        self.members = members
        self.weight = weight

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
        if self.members is not None and self.members.kind == typed.SORTED and len(self.members) <= STEP:
            # A page has its scores as text.
            for name, score in self.members.range(0, STEP):
                yield name, self._weighted(score)
            return
        cursor = 1 if self.members is None else 0
        while self.members is not None and cursor >= 0:
            cursor, page = self.members.page(cursor, STEP)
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


Combine = Callable[[_Request], Steps[dict[bytes, float]]]


def _union(request: _Request) -> Steps[dict[bytes, float]]:
    found: dict[bytes, float] = {}
    for source in request.sources:
        for number, (name, score) in enumerate(source.items(), 1):
            old = found.get(name)
            found[name] = score if old is None else request.aggregate(old, score)
            if not number % STEP:
                yield
    return found


def _intersection(request: _Request) -> Steps[dict[bytes, float]]:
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
        if not number % STEP:
            yield
    return found


def _difference(request: _Request) -> Steps[dict[bytes, float]]:
    found: dict[bytes, float] = {}
    first, *others = request.sources
    for number, (name, score) in enumerate(first.items(), 1):
        for other in others:
            if other.score(name) is not None:
                break
        else:
            found[name] = score
        if not number % STEP:
            yield
    return found


def _look(call: Call, key: bytes) -> kernel.Members | None:
    """A sorted set or a set."""
    owner = call.transaction.key(key)
    return call.transaction.members(owner, typed.SET if owner.kind == typed.SET else typed.SORTED)


def _request(call: Call, count_at: int, options: frozenset[bytes]) -> _Request:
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
    # A wrong type is reported before a wrong option.
    found = [_look(call, key) for key in keys]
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


def _in_order(scores: dict[bytes, float], protocol: int, *, with_scores: bool) -> Steps[Handler]:
    """Make the reply of members in the order of their scores, then of their names."""
    items, runs = iter(scores.items()), []
    while run := sorted([(score, name) for name, score in islice(items, STEP)]):
        runs.append(run)
        if len(run) == STEP:
            yield
    merged, parts = iter(runs[0]) if len(runs) == 1 else heapq.merge(*runs), []
    while part := [(name, score) for score, name in islice(merged, STEP)]:
        parts.append(encode(Pairs(part) if with_scores else [name for name, _ in part], protocol))
        if len(part) == STEP:
            yield
    return giving([] if not parts else Encoded(parts[0] if len(parts) == 1 else join(parts)))


def _shown(combine: Combine, options: frozenset[bytes], call: Call) -> Reply:
    """ZUNION, ZINTER and ZDIFF numkeys key [key ...] [WEIGHTS weight [weight ...]]
    [AGGREGATE SUM | MIN | MAX] [WITHSCORES].
    """
    request, protocol = _request(call, 1, options | {b"WITHSCORES"}), call.session.protocol

    def steps() -> Steps[Handler]:
        return (yield from _in_order((yield from combine(request)), protocol, with_scores=request.scores))

    return Computation(steps())(call)


def _stored(combine: Combine, options: frozenset[bytes], call: Call) -> Reply:
    """ZUNIONSTORE, ZINTERSTORE and ZDIFFSTORE destination numkeys key [key ...] ...: how many members."""
    request, key = _request(call, 2, options), call.arguments[1]

    def steps() -> Steps[Handler]:
        found = yield from combine(request)
        # Freed on the way: a million at once would take long.
        items = (found.popitem() for _ in range(len(found)))
        return Replacement(key, typed.SORTED, ((name, pack(score)) for name, score in items))

    return Computation(steps())(call)


def zintercard(call: Call) -> Reply:
    """ZINTERCARD numkeys key [key ...] [LIMIT limit]."""
    request = _request(call, 1, frozenset({b"LIMIT"}))

    def steps() -> Steps[Handler]:
        return giving(len((yield from _intersection(request))))

    return Computation(steps())(call)


_WEIGHED: Final = frozenset({b"WEIGHTS", b"AGGREGATE"})
_SORTED: Final = "sorted-set"


def _rows(name: str, summary: str, combine: Combine, options: frozenset[bytes]) -> tuple[Command, Command]:
    """The rows of a command that shows its result, and of the one that stores it."""
    since = "2.0.0" if options else "6.2.0"
    return (
        Command(
            *(name, -3, ("readonly", "movablekeys"), 0, 0, 0, _SORTED, "6.2.0", f"Shows {summary}"),
            partial(_shown, combine, options),
            combine=last_reply,
            need=REPLICA,
            count_at=1,
        ),
        Command(
            *(f"{name}store", -4, ("write", "denyoom", "movablekeys"), 1, 1, 1, _SORTED, since),
            f"Stores {summary}",
            partial(_stored, combine, options),
            combine=last_reply,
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
        zintercard,
        combine=last_reply,
        need=REPLICA,
        count_at=1,
    ),
)
