"""Commands on the order of a sorted set: by rank, by score, or by name where all scores are equal.

Every range is converted into a range of ranks (``ElementRange``). The ``CollectionIndex`` kernel finds the
ranks, and encodes their members.

This module is compiled (``sorted_set_ranges.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sadik.commands.core.arguments import SYNTAX_ERROR, option_word, parse_integer, wrong_arity_error
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler, Partial
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import NO_ARRAY, Encoded, Pairs, Reply
from sadik.commands.handlers.datatypes.range_removal import RemovalProgress, sweep
from sadik.commands.handlers.datatypes.scores import pack, parse_bound
from sadik.commands.handlers.datatypes.whole_collections import (
    PART_ELEMENTS,
    STEP,
    Computation,
    Replacement,
    Steps,
    all_popped,
    last_reply,
    pick,
    scan,
    sum_of_parts,
    take,
)
from sadik.features.transactions.interface import ONE_NODE, REPLICA
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed
from sadik.node.data.records import Record


class ElementRange:
    """The base class of ranges in a collection. By itself it is the empty range."""

    def ranks(self, collection: kernel.CollectionIndex) -> tuple[int, int]:
        """The ranks ``first`` <= rank < ``stop`` of the range. The two are equal if it is empty."""
        return 0, 0


class ByScore(ElementRange):
    """The range between two scores. ``(`` before a score excludes the score."""

    def __init__(self, low: bytes, high: bytes) -> None:
        self._least, self._is_open = parse_bound(low)
        self._most, self._is_open_above = parse_bound(high)

    def ranks(self, collection: kernel.CollectionIndex) -> tuple[int, int]:
        return collection.by_score(self._least, self._most, self._is_open, self._is_open_above)


class ByName(ElementRange):
    """The range between two names. ``(`` before a name excludes the name, and ``[`` includes it.

    Args:
        reverse: Search from the highest rank. This matters only if the scores differ.
    """

    def __init__(self, low: bytes, high: bytes, reverse: bool = False) -> None:
        self._low, self._high, self._reverse = _parse_name(low), _parse_name(high), reverse
        self._is_open, self._is_open_above = low.startswith(b"("), high.startswith(b"(")
        self._is_empty = low == b"+" or high == b"-"

    def ranks(self, collection: kernel.CollectionIndex) -> tuple[int, int]:
        if self._is_empty:
            return 0, 0
        return collection.by_name(self._low, self._high, self._is_open, self._is_open_above, self._reverse)


def _parse_name(text: bytes) -> bytes | None:
    """One end of a range of names, without its marker. None for the open ends ``-`` and ``+``."""
    if text in (b"-", b"+"):
        return None
    if not text.startswith((b"[", b"(")):
        raise CommandError("ERR min or max not valid string range item")
    return text[1:]


class ByRank(ElementRange):
    """The range between two ranks, both included. Negative ranks count from the end.

    Args:
        reverse: The highest member has rank 0.
    """

    def __init__(self, low: bytes, high: bytes, reverse: bool = False) -> None:
        self._start, self._end, self._reverse = parse_integer(low), parse_integer(high), reverse

    def ranks(self, collection: kernel.CollectionIndex) -> tuple[int, int]:
        count = len(collection)
        first = max(0, self._start + count if self._start < 0 else self._start)
        stop = min(count - 1, self._end + count if self._end < 0 else self._end) + 1
        if first >= stop:
            return 0, 0
        return (count - stop, count - first) if self._reverse else (first, stop)


Parse = Callable[[bytes, bytes], ElementRange]
"""Makes a range of its two ends, the lower one first."""


class RangeQuery:
    """The parsed range and options of ZRANGE and its variants.

    Attributes:
        offset, most: The operands of LIMIT. A negative ``most`` is no limit.
        scores: Whether the reply has the scores.
    """

    def __init__(self, span: ElementRange, reverse: bool, offset: int, most: int, scores: bool) -> None:
        self.span, self.reverse, self.offset, self.most, self.scores = span, reverse, offset, most, scores

    def ranks(self, collection: kernel.CollectionIndex) -> tuple[int, int]:
        """The ranks of the range, cut to LIMIT."""
        first, stop = self.span.ranks(collection)
        length = stop - first
        skipped = length if self.offset < 0 else min(self.offset, length)
        length -= skipped
        if self.most >= 0:
            length = min(length, self.most)
        first = stop - skipped - length if self.reverse else first + skipped
        return first, first + length


def parse_range(arguments: list[bytes], by: Parse | None, reverse: bool | None, stores: bool) -> RangeQuery:
    """Parse the two ends of a range, and the options that follow them.

    Args:
        by, reverse: They follow from the command's name. If they are None, options may set them.
        stores: The command stores its result, so WITHSCORES is refused.
    """
    is_backward, offset, count, scores = bool(reverse), 0, -1, False
    range_type = by
    at = 2
    while at < len(arguments):
        word, at = option_word(arguments[at]), at + 1
        if word == b"WITHSCORES" and not stores:
            scores = True
        elif word == b"LIMIT" and at + 2 <= len(arguments):
            offset, count, at = parse_integer(arguments[at]), parse_integer(arguments[at + 1]), at + 2
        elif word == b"REV" and reverse is None and not is_backward:
            is_backward = True
        elif word in (b"BYSCORE", b"BYLEX") and range_type is None:
            range_type = ByScore if word == b"BYSCORE" else ByName
        else:
            raise CommandError(SYNTAX_ERROR)
    if range_type is None or range_type is ByRank:
        if count != -1:
            raise CommandError(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
            )
        span: ElementRange = ByRank(arguments[0], arguments[1], is_backward)
    else:
        if scores and range_type is ByName:
            raise CommandError("ERR syntax error, WITHSCORES not supported in combination with BYLEX")
        low, high = arguments[is_backward], arguments[not is_backward]
        span = ByName(low, high, is_backward) if range_type is ByName else ByScore(low, high)
    return RangeQuery(span, is_backward, offset, count, scores)


def zrange(by: Parse | None, reverse: bool | None, call: Call) -> Reply:
    """ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES], and its old names."""
    query = parse_range(call.arguments[2:], by, reverse, False)
    collection = call.members(typed.SORTED)
    if collection is None:
        return []
    first, stop = query.ranks(collection)
    return Encoded(collection.encode_range(first, stop, query.reverse, query.scores, call.session.protocol))


def zrangestore(call: Call) -> Reply:
    """ZRANGESTORE destination source start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count]: how many."""
    query, key = parse_range(call.arguments[3:], None, None, True), call.arguments[1]
    collection = call.transaction.whole_collection(call.others[0], typed.SORTED)

    def steps() -> Steps[Handler]:
        members = [] if collection is None else (yield from _ranked(collection, *query.ranks(collection)))
        return Replacement(key, typed.SORTED, ((name, pack(score)) for name, score in members))

    return Computation(steps())(call)


def _ranked(collection: kernel.CollectionIndex, first: int, stop: int) -> Steps[list[tuple[bytes, float]]]:
    """The names and scores of some ranks."""
    members: list[tuple[bytes, float]] = []
    while first < stop and (part := collection.range(first, min(stop, first + STEP))):
        members += part
        if len(part) < STEP:
            break
        yield
        # Concurrent writes shift the ranks, so resume after the last member that still exists.
        last = next(
            (rank for name, _ in reversed(part) if (rank := collection.rank(name)) is not None), first - 1
        )
        first, stop = last + 1, stop + last + 1 - first - len(part)
    return members


def zcard(call: Call) -> Reply:
    """ZCARD key."""
    return len(call.members(typed.SORTED) or ())


def zcount(by: Parse, call: Call) -> Reply:
    """ZCOUNT and ZLEXCOUNT key min max."""
    span: ElementRange = by(call.arguments[2], call.arguments[3])
    collection = call.members(typed.SORTED)
    if collection is None:
        return 0
    first, stop = span.ranks(collection)
    return stop - first


def zrank(reverse: bool, call: Call) -> Reply:
    """ZRANK and ZREVRANK key member [WITHSCORE]."""
    name, options = call.arguments[2], call.arguments[3:]
    if len(options) > 1:
        raise wrong_arity_error(call.arguments[0].decode("latin-1").lower())
    if options and option_word(options[0]) != b"WITHSCORE":
        raise CommandError(SYNTAX_ERROR)
    collection = call.members(typed.SORTED)
    rank = None if collection is None else collection.rank(name)
    if collection is None or rank is None:
        return NO_ARRAY if options else None
    position = len(collection) - 1 - rank if reverse else rank
    return [position, collection.score(name) or 0.0] if options else position


def zremrange(by: Parse, call: Call) -> Reply:
    """ZREMRANGEBYRANK, ZREMRANGEBYSCORE and ZREMRANGEBYLEX key start stop: how many were removed."""
    return _remove_range(by(call.arguments[2], call.arguments[3]), 0, None, call)


def _remove_range(span: ElementRange, removed: int, stage: RemovalProgress | None, call: Call) -> Reply:
    """Remove one part of a range. Each part looks the range up again, because others change the set."""
    collection, key_record = call.members(typed.SORTED), call.record
    if collection is None:
        return 0
    first, stop = span.ranks(collection)
    if first == stop:
        return 0
    swept = None
    if stop - first > PART_ELEMENTS:
        swept, stage = sweep(call, collection, [(first, stop)], stage or RemovalProgress.NEW, PART_ELEMENTS)
    if swept is not None:
        count = swept[0]
    else:
        names = [name for name, _ in collection.range(first, min(stop, first + PART_ELEMENTS))]
        take(call, key_record, names)
        count = len(names)
    if count == stop - first:
        return count
    if isinstance(span, ByRank):
        # The members after the removed ones have moved down to their ranks.
        span = ByRank(b"%d" % first, b"%d" % (stop - count - 1))
    rest = partial(_remove_range, span, removed + count, stage)
    return Partial(count, rest, f"{removed + count} elements were removed")


def zpop(reverse: bool, call: Call) -> Reply:
    """ZPOPMIN and ZPOPMAX key [count]: removes the members with the lowest or highest scores."""
    if len(call.arguments) == 2:
        taken, _ = pop_members(call, call.record, 1, reverse)
        return [taken[0][0], taken[0][1]] if taken else []
    if len(call.arguments) > 3:
        raise CommandError(SYNTAX_ERROR)
    refusal = "ERR value is out of range, must be positive"
    count = parse_integer(call.arguments[2], refusal)
    if count < 0:
        raise CommandError(refusal)
    taken, left = pop_members(call, call.record, count, reverse)
    return Partial(Pairs(taken), [*call.arguments[:2], b"%d" % left]) if left else Pairs(taken)


def pop_members(
    call: Call, key_record: Record, count: int, reverse: bool
) -> tuple[list[tuple[bytes, float]], int]:
    """Pop one commit's worth of ``count`` members. Returns them with scores, and the count left to pop."""
    collection = call.transaction.whole_collection(key_record, typed.SORTED)
    if collection is None:
        return [], 0
    call.let_waiters_go_first(key_record)
    count = min(count, len(collection))
    part = min(count, PART_ELEMENTS)
    first = len(collection) - part if reverse else 0
    taken = collection.range(first, first + part, reverse)
    take(call, key_record, [member[0] for member in taken])
    return taken, count - part


def zrandmember(call: Call) -> Reply:
    """ZRANDMEMBER key [count [WITHSCORES]]."""
    return pick(call, typed.SORTED, b"WITHSCORES", float)


def zscan(call: Call) -> Reply:
    """ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]."""
    return scan(call, typed.SORTED, b"NOSCORES")


_READ: Final = ("readonly",)
_READ_FAST: Final = ("readonly", "fast")
_WRITE: Final = ("write",)
_SORTED: Final = "sorted-set"


def _row(
    name: str, arity: int, flags: tuple[str, ...], since: str, summary: str, handler: Handler
) -> Command:
    """The row of a command on one whole sorted set."""
    combine, need = (last_reply, REPLICA) if "readonly" in flags else (sum_of_parts, ONE_NODE)
    return Command(name, arity, flags, 1, 1, 1, _SORTED, since, summary, handler, combine=combine, need=need)


def _range_row(name: str, since: str, summary: str, by: Parse, *, reverse: bool) -> Command:
    return _row(name, -4, _READ, since, summary, partial(zrange, by, reverse))


def _pop_row(name: str, summary: str, *, reverse: bool) -> Command:
    return Command(
        *(name, -2, ("write", "fast"), 1, 1, 1, _SORTED, "5.0.0", summary),
        partial(zpop, reverse),
        combine=all_popped,
        need=ONE_NODE,
    )


ROWS: Final = (
    _row("zcard", 2, _READ_FAST, "1.2.0", "Number of members.", zcard),
    _row("zcount", 4, _READ_FAST, "2.0.0", "Counts members in a score range.", partial(zcount, ByScore)),
    _row("zlexcount", 4, _READ_FAST, "2.8.9", "Counts members in a lexical range.", partial(zcount, ByName)),
    _row("zrank", -3, _READ_FAST, "2.0.0", "Rank of a member.", partial(zrank, False)),
    _row("zrevrank", -3, _READ_FAST, "2.0.0", "Rank of a member, highest first.", partial(zrank, True)),
    _row(
        "zrange", -4, _READ, "1.2.0", "Members by rank, score or lexical range.", partial(zrange, None, None)
    ),
    _range_row("zrevrange", "1.2.0", "Members by rank, the highest first.", ByRank, reverse=True),
    _range_row("zrangebyscore", "1.0.5", "Members by score.", ByScore, reverse=False),
    _range_row("zrevrangebyscore", "2.2.0", "Members by score, the highest first.", ByScore, reverse=True),
    _range_row("zrangebylex", "2.8.9", "Members in a lexical range.", ByName, reverse=False),
    _range_row("zrevrangebylex", "2.8.9", "Members in a lexical range, reversed.", ByName, reverse=True),
    Command(
        *("zrangestore", -5, ("write", "denyoom"), 1, 2, 1, _SORTED, "6.2.0", "Stores a range of members."),
        zrangestore,
        combine=last_reply,
        target=0,
    ),
    _row("zremrangebyrank", 4, _WRITE, "2.0.0", "Removes members by rank.", partial(zremrange, ByRank)),
    _row("zremrangebyscore", 4, _WRITE, "1.2.0", "Removes members by score.", partial(zremrange, ByScore)),
    _row("zremrangebylex", 4, _WRITE, "2.8.9", "Removes a lexical range.", partial(zremrange, ByName)),
    _pop_row("zpopmin", "Pops the lowest-scored members.", reverse=False),
    _pop_row("zpopmax", "Pops the highest-scored members.", reverse=True),
    _row("zrandmember", -2, _READ, "6.2.0", "Returns random members.", zrandmember),
    _row("zscan", -3, _READ, "2.8.0", "Scans the members with a cursor.", zscan),
)
