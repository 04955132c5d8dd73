"""Unions, intersections and differences of sorted sets. An unsorted set counts with scores of 1.

This module is compiled (``sorted_set_unions.pxd``).
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Final

from sadik.commands.core.arguments import SYNTAX_ERROR, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler
from sadik.commands.core.replies import encode, join
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Encoded, Pairs, Reply
from sadik.commands.handlers.datatypes.scores import pack, parse_score
from sadik.commands.handlers.datatypes.whole_collections import (
    STEP,
    Computation,
    Replacement,
    Steps,
    last_reply,
    reply_handler,
)
from sadik.features.transactions.interface import REPLICA
from sadik.kernels import collection_index as kernel
from sadik.kernels import resp, typed


def _sum(first: float, second: float) -> float:
    total = first + second
    return 0.0 if math.isnan(total) else total


Aggregate = Callable[[float, float], float]
_AGGREGATES: Final[dict[bytes, Aggregate]] = {b"SUM": _sum, b"MIN": min, b"MAX": max}


class _WeightedSet:
    """One input set, with the weight of its scores. ``collection`` is None for a missing key."""

    def __init__(self, collection: kernel.CollectionIndex | None, weight: float) -> None:
        self.members = collection
        self.weight = weight

    def __len__(self) -> int:
        return 0 if self.members is None else len(self.members)

    def score(self, name: bytes) -> float | None:
        """A member's score times the weight, or None if the set lacks the member."""
        if self.members is None:
            return None
        if self.members.kind == typed.SORTED:
            raw_score = self.members.score(name)
        else:
            raw_score = 1.0 if name in self.members else None
        return None if raw_score is None else self._weighted(raw_score)

    def page(self, cursor: int) -> tuple[int, list[tuple[bytes, float]]]:
        """The next cursor, and a page of members with their weighted scores."""
        if self.members is None:
            return 0, []
        if not cursor and self.members.kind == typed.SORTED and len(self.members) <= STEP:
            # A range gives floats, and saves parsing the text of a page.
            return 0, [(name, self._weighted(score)) for name, score in self.members.range(0, STEP)]
        cursor, texts = self.members.page(cursor, STEP)
        return cursor, [(name, self._weighted(float(text or 1))) for name, text in texts]

    def _weighted(self, score: float) -> float:
        weighted = score * self.weight
        # Adding 0.0 turns -0.0 into 0.0.
        return 0.0 if math.isnan(weighted) else weighted + 0.0


class _UnionArguments:
    """The parsed arguments of ZUNION, ZINTER, ZDIFF and their variants.

    Attributes:
        sources: The sets, in the order of the command's keys.
        aggregate: Makes one score out of two.
        scores: Whether the reply shows scores.
        limit: The most members that ZINTERCARD counts; 0 for no limit.
    """

    def __init__(self, sources: list[_WeightedSet], aggregate: Aggregate, scores: bool, limit: int) -> None:
        self.sources, self.aggregate, self.scores, self.limit = sources, aggregate, scores, limit


Scores = dict[bytes, float]
Page = list[tuple[bytes, float]]
Combine = Callable[[_UnionArguments], Steps[Scores]]


def _pages(
    request: _UnionArguments,
    sources: list[_WeightedSet],
    take: Callable[[_UnionArguments, Page, Scores], None],
) -> Steps[Scores]:
    """Pass each page of ``sources`` to ``take``, which adds to the result. Yields between pages."""
    result: Scores = {}
    for source in sources:
        cursor = 0
        while True:
            cursor, page = source.page(cursor)
            take(request, page, result)
            if not cursor or 0 < request.limit <= len(result):
                break
            yield
    return result


def _union(request: _UnionArguments) -> Steps[Scores]:
    return _pages(request, request.sources, _add_all)


def _add_all(request: _UnionArguments, page: Page, result: Scores) -> None:
    for name, score in page:
        old = result.get(name)
        result[name] = score if old is None else request.aggregate(old, score)


def _intersection(request: _UnionArguments) -> Steps[Scores]:
    request.sources.sort(key=len)
    return _pages(request, request.sources[:1], _add_common)


def _add_common(request: _UnionArguments, page: Page, result: Scores) -> None:
    others = request.sources[1:]
    for name, score in page:
        for other in others:
            other_score = other.score(name)
            if other_score is None:
                break
            score = request.aggregate(score, other_score)
        else:
            result[name] = score
            if len(result) == request.limit:
                return


def _difference(request: _UnionArguments) -> Steps[Scores]:
    return _pages(request, request.sources[:1], _add_own)


def _add_own(request: _UnionArguments, page: Page, result: Scores) -> None:
    others = request.sources[1:]
    for name, score in page:
        for other in others:
            if other.score(name) is not None:
                break
        else:
            result[name] = score


def _input_set(call: Call, key: bytes) -> kernel.CollectionIndex | None:
    """The collection of a key, which may be a sorted set or a set."""
    owner = call.transaction.key(key)
    return call.transaction.whole_collection(owner, typed.SET if owner.kind == typed.SET else typed.SORTED)


def _parse_arguments(call: Call, count_at: int, options: frozenset[bytes]) -> _UnionArguments:
    """Read the arguments from the number of keys on, and then the sets.

    Args:
        options: The options that the command accepts.
    """
    arguments = call.arguments
    count = parse_integer(arguments[count_at])
    if count < 1:
        name = arguments[0].decode("latin-1").lower()
        raise CommandError(f"ERR at least 1 input key is needed for '{name}' command")
    if count >= len(arguments) - count_at:
        raise CommandError(SYNTAX_ERROR)
    keys, rest = arguments[count_at + 1 : count_at + 1 + count], arguments[count_at + 1 + count :]
    # A wrong type is reported before a wrong option.
    collections = [_input_set(call, key) for key in keys]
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
    return _UnionArguments(
        [_WeightedSet(collections[at], weights[at]) for at in range(count)], aggregate, scores, limit
    )


def _encoded(ordered: list[tuple[float, bytes]], protocol: int, with_scores: bool) -> bytes:
    if with_scores:
        return encode(Pairs([(name, score) for score, name in ordered]), protocol)
    return resp.bulk_array([name for _, name in ordered])


def _show(steps: Steps[Scores], protocol: int, with_scores: bool) -> Steps[Handler]:
    """Build the reply, with the members ordered by score and then by name."""
    scores = yield from steps
    if len(scores) <= STEP:
        ordered = sorted([(score, name) for name, score in scores.items()])
        return reply_handler(Encoded(_encoded(ordered, protocol, with_scores)) if scores else [])
    items = zip(scores.values(), scores, strict=False)
    runs, parts = [], []
    while run := sorted(islice(items, STEP)):
        runs.append(run)
        yield
    merged = heapq.merge(*runs)
    while part := list(islice(merged, STEP)):
        parts.append(_encoded(part, protocol, with_scores))
        yield
    return reply_handler(Encoded(join(parts)))


def _combine_and_reply(combine: Combine, options: frozenset[bytes], call: Call) -> Reply:
    """ZUNION, ZINTER and ZDIFF numkeys key [key ...] [WEIGHTS ...] [AGGREGATE ...] [WITHSCORES]."""
    request = _parse_arguments(call, 1, options)
    return Computation(_show(combine(request), call.session.protocol, request.scores))(call)


def _combine_and_store(combine: Combine, options: frozenset[bytes], call: Call) -> Reply:
    """ZUNIONSTORE, ZINTERSTORE and ZDIFFSTORE destination numkeys key [key ...] ...: how many members."""
    return Computation(_store(combine(_parse_arguments(call, 2, options)), call.arguments[1]))(call)


def _store(steps: Steps[Scores], key: bytes) -> Steps[Handler]:
    return Replacement(key, typed.SORTED, _packed((yield from steps)))


def _packed(scores: Scores) -> Iterator[tuple[bytes, bytes]]:
    """Yield names and payloads, and empty ``scores``. Freeing a million members at once would take long."""
    while scores:
        name, score = scores.popitem()
        yield name, pack(score)


def zintercard(call: Call) -> Reply:
    """ZINTERCARD numkeys key [key ...] [LIMIT limit]."""
    return Computation(_count(_intersection(_parse_arguments(call, 1, _LIMIT))))(call)


def _count(steps: Steps[Scores]) -> Steps[Handler]:
    return reply_handler(len((yield from steps)))


_LIMIT: Final = frozenset({b"LIMIT"})
_WITH_SCORES: Final = frozenset({b"WITHSCORES"})
_WEIGHT_OPTIONS: Final = frozenset({b"WEIGHTS", b"AGGREGATE"})
_SORTED: Final = "sorted-set"


def _rows(name: str, summary: str, combine: Combine, options: frozenset[bytes]) -> tuple[Command, Command]:
    """The rows of a command that shows its result, and of the one that stores it."""
    since = "2.0.0" if options else "6.2.0"
    return (
        Command(
            *(name, -3, ("readonly", "movablekeys"), 0, 0, 0, _SORTED, "6.2.0", f"Shows {summary}"),
            partial(_combine_and_reply, combine, options | _WITH_SCORES),
            combine=last_reply,
            need=REPLICA,
            count_at=1,
        ),
        Command(
            *(f"{name}store", -4, ("write", "denyoom", "movablekeys"), 1, 1, 1, _SORTED, since),
            f"Stores {summary}",
            partial(_combine_and_store, combine, options),
            combine=last_reply,
            count_at=2,
        ),
    )


ROWS: Final = (
    *_rows("zunion", "the union of sorted sets.", _union, _WEIGHT_OPTIONS),
    *_rows("zinter", "the intersection of sorted sets.", _intersection, _WEIGHT_OPTIONS),
    *_rows("zdiff", "the difference of sorted sets.", _difference, frozenset()),
    Command(
        *("zintercard", -3, ("readonly", "movablekeys"), 0, 0, 0, _SORTED, "7.0.0"),
        "Counts the members of an intersection of sorted sets.",
        zintercard,
        combine=last_reply,
        need=REPLICA,
        count_at=1,
    ),
)
