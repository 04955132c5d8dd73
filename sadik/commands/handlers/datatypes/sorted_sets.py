"""Sorted set commands. Each member is a separate record, which holds its score.

Concurrent writes of a score are resolved by last write wins, and concurrent increments add up. An add wins
over a concurrent remove.

This module is compiled (``sorted_sets.pxd``).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sadik.commands.core.arguments import SYNTAX_ERROR, default_expiry_ms, option_word
from sadik.commands.core.call import Call
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Reply
from sadik.commands.handlers.datatypes.hashes import check_kind, element_row, remove
from sadik.commands.handlers.datatypes.scores import increase, increased, pack, parse_score, score_of
from sadik.commands.handlers.datatypes.strings import mget_reply
from sadik.commands.handlers.keyspace.keys import sum_replies
from sadik.kernels import typed
from sadik.node.quorums.options import DEFAULT, RequestOptions

_ZADD_WORDS: Final = frozenset({b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"})
_NO_WORDS: Final[frozenset[bytes]] = frozenset()
_UNCUT_ARGUMENTS_MAX: Final = 1024
"""A ZADD with more arguments than this may be cut into parts."""


def _first_score(arguments: list[bytes]) -> int:
    """The position of the first argument after ZADD's options."""
    at = 2
    while at < len(arguments) and arguments[at] > b"A" and option_word(arguments[at]) in _ZADD_WORDS:
        at += 1
    return at


def _option_count(arguments: list[bytes]) -> int:
    return _first_score(arguments) - 2


def zadd_options(arguments: list[bytes]) -> RequestOptions:
    """Reject an invalid ZADD before the command is split into parts."""
    first = _first_score(arguments)
    if first == len(arguments) or (len(arguments) - first) % 2:
        raise CommandError(SYNTAX_ERROR)
    if first == 2 and len(arguments) <= _UNCUT_ARGUMENTS_MAX:
        return DEFAULT
    words = set(map(option_word, arguments[2:first]))
    if {b"NX", b"XX"} <= words:
        raise CommandError("ERR XX and NX options at the same time are not compatible")
    if len(words & {b"NX", b"GT", b"LT"}) > 1:
        raise CommandError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in words and len(arguments) - first > 2:
        raise CommandError("ERR INCR option supports a single increment-element pair")
    if len(arguments) > _UNCUT_ARGUMENTS_MAX:
        for text in arguments[first::2]:
            parse_score(text)
    return DEFAULT


def _meets_conditions(words: frozenset[bytes], old: float | None, new: float) -> bool:
    """Whether ZADD's conditions let it write ``new``."""
    if old is None:
        return b"XX" not in words
    return not (b"NX" in words or (b"GT" in words and new <= old) or (b"LT" in words and new >= old))


def zadd(call: Call) -> Reply:
    """ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]: the number of new members.

    With CH, changed members count too. With INCR, the reply is the new score or null.

    An unchanged score is written again, so that it survives a concurrent remove at another node. The
    conditions are advisory, like the conditions of SET.
    """
    arguments, key_record = call.arguments, call.record
    first = _first_score(arguments)
    words = frozenset(map(option_word, arguments[2:first])) if first > 2 else _NO_WORDS
    scores = [parse_score(arguments[at]) for at in range(first, len(arguments), 2)]
    check_kind(key_record, typed.SORTED)
    if words and b"INCR" in words:
        return _zadd_increment(call, words, scores[0])
    return put_scores(call, words, scores)


def put_scores(call: Call, words: frozenset[bytes], scores: list[float]) -> int:
    """Give the command's elements their scores, under ZADD's options. Returns the reply of ZADD."""
    if not words or b"XX" not in words:
        call.record.open(typed.SORTED, default_expiry_ms(call))
    added = changed = 0
    for at, member in enumerate(call.elements):
        old, score = score_of(member), scores[at]
        if not words or _meets_conditions(words, old, score):
            member.put(pack(score))
            added += old is None
            changed += old != score
    return changed if words and b"CH" in words else added


def _zadd_increment(call: Call, words: frozenset[bytes], amount: float) -> Reply:
    (member,) = call.elements
    old = score_of(member)
    if not _meets_conditions(words, old, increased(old, amount)):
        return None
    call.record.open(typed.SORTED, default_expiry_ms(call))
    return increase(member, amount)


def zincrby(call: Call) -> Reply:
    """ZINCRBY key increment member: concurrent increments at several nodes all count."""
    amount = parse_score(call.arguments[2])
    check_kind(call.record, typed.SORTED)
    return _zadd_increment(call, _NO_WORDS, amount)


def zrem(call: Call) -> Reply:
    """ZREM key member [member ...]: the number of members that were there."""
    return remove(call, typed.SORTED)


def _scores(call: Call) -> list[float | None]:
    """The score of each member."""
    check_kind(call.record, typed.SORTED)
    return [score_of(member) for member in call.elements]


def zscore(call: Call) -> Reply:
    """ZSCORE key member."""
    check_kind(call.record, typed.SORTED)
    return score_of(call.elements[0])


def zmscore(call: Call) -> Reply:
    """ZMSCORE key member [member ...]."""
    return _scores(call)


_READ: Final = ("readonly", "fast")
_WRITE: Final = ("write", "denyoom", "fast")
_SORTED: Final = "sorted-set"


_row = partial(element_row, _SORTED, typed.SORTED)


ROWS: Final = (
    _row(
        "zadd",
        -4,
        _WRITE,
        "1.2.0",
        "Adds members, or updates scores.",
        zadd,
        (3, 2),
        sum_replies,
        zadd_options,
        _option_count,
    ),
    _row("zincrby", 4, _WRITE, "1.2.0", "Adds to a score.", zincrby, (3, 1)),
    _row("zrem", -3, ("write", "fast"), "1.2.0", "Removes members.", zrem, combine=sum_replies),
    _row("zscore", 3, _READ, "1.2.0", "The score of a member.", zscore),
    _row("zmscore", -3, _READ, "6.2.0", "The scores of several members.", zmscore, combine=mget_reply),
)
