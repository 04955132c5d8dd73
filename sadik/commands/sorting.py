"""SORT of a list, a set or a sorted set.

This module is compiled (``sorting.pxd``).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from sadik.commands.arguments import SYNTAX_ERROR, option_word, parse_integer
from sadik.commands.call import Call
from sadik.commands.command import Command, Partial
from sadik.commands.members import PART_ELEMENTS, last_reply
from sadik.commands.ordered import Ordered
from sadik.commands.scores import parse_score
from sadik.commands.session import CommandError
from sadik.commands.values import Reply
from sadik.kernels import typed
from sadik.node.replication.interface import LENDER


class _Order:
    """The options of SORT. A negative ``count`` takes all elements."""

    def __init__(self) -> None:
        self.by, self.offset, self.count = b"#", 0, -1
        self.sorts, self.descending, self.alpha = True, False, False
        self.gets: list[bytes] = []
        self.store: bytes | None = None


def _parse(words: Sequence[bytes], may_store: bool) -> _Order:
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
        return _parse(arguments[2:], True).store
    except CommandError:
        return None


def _look_up(call: Call, pattern: bytes, elements: Sequence[bytes]) -> list[bytes | None]:
    """For each element the string, or after ``->`` the field, whose key is the pattern with the element."""
    if pattern == b"#":
        return list(elements)
    before, star, after = pattern.partition(b"*")
    if not star:
        return [None] * len(elements)
    end, _, name = after.partition(b"->")
    found: list[bytes | None] = []
    for element in elements:
        record = call.transaction.key(before + element + (end if name else after))
        value = None
        if record.kind == (typed.HASH if name else 0):
            value = (call.transaction.element(record, typed.HASH, name) if name else record).value
        found.append(None if value is None else value.payload)
    return found


def _number(weight: bytes | None) -> float:
    try:
        return parse_score(weight.lstrip()) if weight else 0.0
    except CommandError:
        raise CommandError("ERR One or more scores can't be converted into double") from None


def _sorted(call: Call, order: _Order) -> list[bytes]:
    kind = call.record.kind
    members = call.members(kind if kind in (typed.SET, typed.SORTED) else typed.LIST)
    if members is None:
        return []
    if kind == typed.LIST:
        elements = [value for _, value in members.entries(0, len(members))]
    else:
        elements = (
            members.names() if kind == typed.SET else [name for name, _ in members.range(0, len(members))]
        )
    if order.sorts:
        weights = _look_up(call, order.by, elements)
        pairs = zip(weights, elements, strict=True)
        if order.alpha:
            elements = [one for *_, one in sorted([(w is not None, w or b"", one) for w, one in pairs])]
        else:
            elements = [one for _, one in sorted([(_number(weight), one) for weight, one in pairs])]
    elif kind == typed.SET:
        # A set has no order of its own, and a stored result should not depend on the node.
        elements.sort()
    return elements[::-1] if order.descending else elements


def sort(call: Call) -> Reply:
    """SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA] [STORE destination].

    SORT_RO has no STORE.
    """
    order = _parse(call.arguments[2:], option_word(call.arguments[0]) == b"SORT")
    elements = (_sorted(call, order))[order.offset :][: None if order.count < 0 else order.count]
    values: Sequence[bytes | None] = elements
    if order.gets:
        columns = [_look_up(call, pattern, elements) for pattern in order.gets]
        values = [value for row in zip(*columns, strict=True) for value in row]
    if order.store is None:
        return values
    return _store(order.store, values, 0, call)


def _store(key: bytes, values: Sequence[bytes | None], first: int, call: Call) -> Reply:
    """Write one part of the result."""
    owner, stop = call.transaction.key(key), first + PART_ELEMENTS
    if not first and owner.exists:
        owner.delete()
    if first < len(values):
        Ordered(call, owner).push([one or b"" for one in values[first:stop]], left=False)
    if stop >= len(values):
        return len(values)
    return Partial(None, partial(_store, key, values, stop), f"{stop} elements were written")


def _row(name: str, flags: str, since: str, summary: str) -> Command:
    return Command(
        *(name, -2, (*flags.split(), "movablekeys"), 1, 1, 1, "generic", since, summary, sort),
        combine=last_reply,
        destination=stored_key if name == "sort" else None,
        need=-1 if name == "sort" else LENDER,
    )


ROWS: Final = (
    _row(
        "sort", "write denyoom", "1.0.0", "Sorts the elements of a collection, and may store them as a list."
    ),
    _row("sort_ro", "readonly", "7.0.0", "Sorts the elements of a collection."),
)
