"""SORT of a list, a set or a sorted set. The command is a series of other commands, and is not atomic."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from sadik.api.resp.commands.arguments import SYNTAX_ERROR, option_word, parse_integer
from sadik.api.resp.commands.call import Call, Command, CommandError
from sadik.api.resp.commands.copying import run
from sadik.api.resp.commands.members import PART_ELEMENTS
from sadik.api.resp.commands.scores import parse_score
from sadik.api.resp.error_replies import raised
from sadik.api.resp.values import Failure, Reply, plain
from sadik.errors import WrongType

_READS: Final = {b"list": (b"LRANGE", b"0", b"-1"), b"set": (b"SMEMBERS",), b"zset": (b"ZRANGE", b"0", b"-1")}
_WRONG_TYPE: Final = "WRONGTYPE Operation against a key holding the wrong kind of value"


@dataclass(slots=True)
class _Order:
    """The options of SORT. A negative ``count`` takes all elements."""

    by: bytes = b"#"
    sorts: bool = True
    gets: list[bytes] = field(default_factory=list)
    offset: int = 0
    count: int = -1
    descending: bool = False
    alpha: bool = False
    store: bytes | None = None


def _parse(words: Sequence[bytes], *, may_store: bool) -> _Order:
    order, at = _Order(), 0
    while at < len(words):
        word, operands = option_word(words[at]), words[at + 1 : at + 3]
        at += 1
        if word in (b"ASC", b"DESC"):
            order.descending = word == b"DESC"
        elif word == b"ALPHA":
            order.alpha = True
        elif word == b"LIMIT" and len(operands) == 2:
            order.offset, order.count = max(0, parse_integer(operands[0])), parse_integer(operands[1])
            at += 2
        elif operands and (word in (b"BY", b"GET") or (word == b"STORE" and may_store)):
            if word == b"BY":
                order.by, order.sorts = operands[0], order.sorts and b"*" in operands[0]
            elif word == b"GET":
                order.gets.append(operands[0])
            else:
                order.store = operands[0]
            at += 1
        else:
            raise CommandError(SYNTAX_ERROR)
    return order


def stored_key(arguments: Sequence[bytes]) -> bytes | None:
    """The destination of a SORT; None without one, and if the arguments are wrong."""
    try:
        return _parse(arguments[2:], may_store=True).store
    except CommandError:
        return None


async def _look_up(call: Call, pattern: bytes, elements: Sequence[bytes]) -> list[bytes | None]:
    """For each element the string, or after ``->`` the field, whose key is the pattern with the element."""
    before, star, after = pattern.partition(b"*")
    if pattern == b"#" or not star:
        return [element if pattern == b"#" else None for element in elements]
    end, _, name = after.partition(b"->")
    found: list[bytes | None] = []
    for first in range(0, len(elements), PART_ELEMENTS):
        keys = [before + element for element in elements[first : first + PART_ELEMENTS]]
        reads = [[b"HGET", key + end, name] if name else [b"GET", key + after] for key in keys]
        for reply in await call.server.execute(call.session, reads):
            is_other_type = isinstance(reply, Failure) and reply.code == WrongType.code
            found.append(None if is_other_type else plain(raised(reply)))
    return found


def _number(weight: bytes | None) -> float:
    try:
        return parse_score(weight.lstrip()) if weight else 0.0
    except CommandError:
        raise CommandError("ERR One or more scores can't be converted into double") from None


async def _sorted(call: Call, order: _Order) -> list[bytes]:
    key = call.arguments[1]
    kind = await run(call, b"TYPE", key)
    if kind == b"none":
        return []
    if kind not in _READS:
        raise CommandError(_WRONG_TYPE)
    name, *ranks = _READS[kind]
    elements: list[bytes] = await run(call, name, key, *ranks)
    if order.sorts:
        weights = await _look_up(call, order.by, elements)
        pairs = zip(weights, elements, strict=True)
        if order.alpha:
            elements = [one for *_, one in sorted((w is not None, w or b"", one) for w, one in pairs)]
        else:
            elements = [one for _, one in sorted((_number(weight), one) for weight, one in pairs)]
    elif not ranks:
        # A set has no order of its own, and a stored result should not depend on the node.
        elements.sort()
    return elements[::-1] if order.descending else elements


async def sort(call: Call) -> Reply:
    """SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA] [STORE destination].

    SORT_RO has no STORE.
    """
    order = _parse(call.arguments[2:], may_store=option_word(call.arguments[0]) == b"SORT")
    elements = (await _sorted(call, order))[order.offset :][: None if order.count < 0 else order.count]
    columns = [await _look_up(call, pattern, elements) for pattern in order.gets or [b"#"]]
    values = [value for row in zip(*columns, strict=True) for value in row]
    if order.store is None:
        return values
    if values:
        # The refusal must come before the destination is deleted.
        call.server.coordinator.check_lists()
    await run(call, b"DEL", order.store)
    try:
        for first in range(0, len(values), PART_ELEMENTS):
            await run(
                call, b"RPUSH", order.store, *(one or b"" for one in values[first : first + PART_ELEMENTS])
            )
    except CommandError as failure:
        text = (
            f"UNAVAILABLE the destination has a part of the result, so SORT may have been applied: {failure}"
        )
        raise CommandError(text) from None
    return len(values)


ROWS: Final = tuple(
    Command(name, -2, (*flags.split(), "movablekeys"), 1, 1, 1, "generic", since, summary, awaited=sort)
    for name, flags, since, summary in (
        (
            "sort",
            "write denyoom",
            "1.0.0",
            "Sorts the elements of a collection, and may store them as a list.",
        ),
        ("sort_ro", "readonly", "7.0.0", "Sorts the elements of a collection."),
    )
)
