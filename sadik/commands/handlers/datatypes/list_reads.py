"""Commands that read lists. They run at the list's coordinator, which has it in memory.

This module is compiled (``list_reads.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.commands.core.arguments import INT64_MAX, INT64_MIN, SYNTAX_ERROR, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Encoded, Reply
from sadik.commands.handlers.datatypes.sorted_set_ranges import ByRank
from sadik.features.transactions.interface import LIST_READER
from sadik.kernels import typed

_NO_RANK: Final = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... "
    "or use negative to start from the end of the list"
)


def length(call: Call) -> Reply:
    """LLEN key."""
    return len(call.members(typed.LIST) or ())


def elements(call: Call) -> Reply:
    """LRANGE key start stop."""
    span = ByRank(call.arguments[2], call.arguments[3])
    collection = call.members(typed.LIST)
    if collection is None:
        return []
    first, stop = span.ranks(collection)
    return Encoded(collection.encode_range(first, stop, False, False, call.session.protocol))


def element(call: Call) -> Reply:
    """LINDEX key index."""
    collection = call.members(typed.LIST)
    if collection is not None and -len(collection) <= (index := parse_integer(call.arguments[2])) < len(
        collection
    ):
        rank = index % len(collection)
        return collection.entries(rank, rank + 1)[0][1]
    return None


def indexes(call: Call) -> Reply:
    """LPOS key element [RANK rank] [COUNT count] [MAXLEN length]: the index of a match, or an array."""
    given: dict[bytes, int] = {}
    rest = iter(call.arguments[3:])
    for option in rest:
        word, operand = option_word(option), next(rest, None)
        if operand is None or word not in (b"RANK", b"COUNT", b"MAXLEN"):
            raise CommandError(SYNTAX_ERROR)
        given[word] = _rank(operand) if word == b"RANK" else _not_negative(word, operand)
    collection = call.members(typed.LIST)
    matches: list[int] = []
    if collection is not None:
        rank, size = given.get(b"RANK", 1), len(collection)
        passed, count = abs(rank) - 1, given.get(b"COUNT", 1) or size
        ranks = collection.ranks_of(
            call.arguments[2], min(passed + count, size), given.get(b"MAXLEN") or size, rank < 0
        )
        matches = ranks[passed:]
    if b"COUNT" in given:
        return matches
    return matches[0] if matches else None


def _rank(operand: bytes) -> int:
    rank = parse_integer(operand)
    if rank == INT64_MIN:
        raise CommandError(f"ERR value is out of range, value must between -{INT64_MAX} and {INT64_MAX}")
    if not rank:
        raise CommandError(_NO_RANK)
    return rank


def _not_negative(word: bytes, operand: bytes) -> int:
    refusal = f"ERR {word.decode()} can't be negative"
    number = parse_integer(operand, refusal)
    if number < 0:
        raise CommandError(refusal)
    return number


def _row(name: str, arity: int, since: str, summary: str, handler: Handler) -> Command:
    flags = ("readonly", "fast") if handler is length else ("readonly",)
    return Command(name, arity, flags, 1, 1, 1, "list", since, summary, handler, need=LIST_READER)


ROWS: Final = (
    _row("llen", 2, "1.0.0", "Length of a list.", length),
    _row("lrange", 4, "1.0.0", "Returns a range of elements.", elements),
    _row("lindex", 3, "1.0.0", "The element at an index.", element),
    _row("lpos", -3, "6.0.6", "Finds the indexes of a value.", indexes),
)
