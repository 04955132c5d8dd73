"""Counters and collections over HTTP. Each request becomes Redis commands, and their replies become JSON.

Names and values are arbitrary bytes, but JSON has only text. They are therefore treated as UTF-8, unless the
request has ``encoding=base64``. Then all of them are base64, in the query, the body and the response.
"""

from __future__ import annotations

import base64
import math
from contextlib import suppress
from typing import Annotated, Final, Literal, cast

import msgspec

from sadik.api.http.documents import typed
from sadik.api.http.documents.typed import Score
from sadik.api.http.protocol.bodies import decode_document
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.routes.endpoint import Body, Request
from sadik.api.http.routes.requested_key import NUMBER_MAX, PAGE_MAX, RequestedKey, wrong_type
from sadik.client.answers import CONDITIONS
from sadik.errors import InvalidRequest

WAIT_MS_MAX: Final = 60_000
_NO_CHANGE: Final = "invalid request body for this key type"


class Change(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A posted document; unknown members are refused, because they would be ignored otherwise."""


class CounterChange(Change, frozen=True):
    """The number to add."""

    add: int | float = 1


class SetChange(Change, frozen=True):
    """Members to add, then members to remove."""

    add: list[str] = []
    remove: list[str] = []


class HashChange(Change, frozen=True):
    """Fields to set, numbers to add to fields, then fields to remove."""

    set: dict[str, str] = {}
    increment: dict[str, int | float] = {}
    remove: list[str] = []


class SortedSetChange(Change, frozen=True):
    """Scores to set, numbers to add to scores, then members to remove.

    Attributes:
        only: Restricts ``add`` to new members, existing members, or scores that are higher or lower than the
            current one.
    """

    add: dict[str, Score] = {}
    only: Literal["new", "known", "higher", "lower"] | None = None
    increment: dict[str, Score] = {}
    remove: list[str] = []


class ListChange(Change, frozen=True):
    """Elements to push at each end, values to remove once each, then elements to pop.

    Attributes:
        pop: The maximum number of elements to pop from the end ``pop_from``.
    """

    push_left: list[str] = []
    push_right: list[str] = []
    remove: list[str] = []
    pop: Annotated[int, msgspec.Meta(ge=0, le=PAGE_MAX)] = 0
    pop_from: Literal["left", "right"] = "left"


def posted[ChangeT: Change](change: type[ChangeT]) -> Body[ChangeT]:
    """The body of a change: as large as a value, and charged to the quotas by its elements."""
    return Body(
        change, bytes_max=lambda services: services.limits.value_bytes_max, cost=_cost, is_required=True
    )


def _cost(body: bytes) -> tuple[int, bool]:
    """The number of elements in a posted change, and whether the change may add data."""
    try:
        parts = decode_document(body, dict, "")
    except InvalidRequest:
        # The route reports the error later.
        return 1, False
    counts = [len(part) if isinstance(part, list | dict) else 1 for part in parts.values()]
    return max(sum(counts), 1), bool(parts.keys() - {"remove", "pop", "pop_from"})


# Counters.


async def read_counter(request: Request[None]) -> typed.Counter:
    """Read a counter."""
    key = RequestedKey(request)
    expiry, (text,) = await key.read([b"GET"])
    if text is None:
        # Another client has created the key between the two commands.
        raise ProblemError(404, "NOTFOUND", "the key does not exist")
    value = _number_of(text)
    if value is None:
        raise await wrong_type(request)
    return {"value": value, "expires_at_ms": expiry}


async def delete_counter(request: Request[None]) -> None:
    """Delete a counter."""
    await RequestedKey(request).delete(b"string")


async def change_counter(request: Request[CounterChange]) -> typed.CounterChanged:
    """Change a counter, creating it if necessary.

    Increments the counter. Concurrent increments all count. The parts are not atomic: if one fails after
    another has succeeded, the outcome is ``unknown``.
    """
    key = RequestedKey(request, "ttl_ms")
    change = request.document(_NO_CHANGE)
    (total,) = await key.change(_increment(b"INCRBY", change.add))
    return {"value": _total(total)}


# Sets.


async def read_set(request: Request[None]) -> typed.Set:
    """Read a set."""
    key = RequestedKey(request, "member", "cursor", "count", "encoding")
    if names := key.names("member"):
        expiry, (flags,) = await key.read([b"SMISMEMBER", *names])
        members = [name for name, is_member in zip(names, flags, strict=True) if is_member]
        page: typed.Page = {"expires_at_ms": expiry}
    else:
        expiry, (size, (cursor, members)) = await key.read([b"SCARD"], key.scan_command(b"SSCAN"))
        page = {"expires_at_ms": expiry, "size": size, "cursor": _cursor(cursor)}
    return {"members": [key.encode(member) for member in members], **page}


async def delete_set(request: Request[None]) -> None:
    """Delete a set."""
    await RequestedKey(request).delete(b"set")


async def change_set(request: Request[SetChange]) -> typed.SetChanged:
    """Change a set, creating it if necessary.

    Adds members, then removes some. An add wins over a remove that has not seen it. The parts are not atomic:
    if one fails after another has succeeded, the outcome is ``unknown``.
    """
    key = RequestedKey(request, "ttl_ms", "encoding")
    change = request.document(_NO_CHANGE)
    added, removed = await key.change(
        [b"SADD", *map(key.decode, change.add)], [b"SREM", *map(key.decode, change.remove)]
    )
    return {"added": added or 0, "removed": removed or 0}


# Hashes.


async def read_hash(request: Request[None]) -> typed.Hash:
    """Read a hash."""
    key = RequestedKey(request, "field", "cursor", "count", "encoding")
    if names := key.names("field"):
        expiry, (values,) = await key.read([b"HMGET", *names])
        pairs = [(name, value) for name, value in zip(names, values, strict=True) if value is not None]
        page: typed.Page = {"expires_at_ms": expiry}
    else:
        expiry, (size, (cursor, flat)) = await key.read([b"HLEN"], key.scan_command(b"HSCAN"))
        page = {"expires_at_ms": expiry, "size": size, "cursor": _cursor(cursor)}
        pairs = list(zip(flat[::2], flat[1::2], strict=True))
    return {"fields": {key.encode(name): key.encode(value) for name, value in pairs}, **page}


async def delete_hash(request: Request[None]) -> None:
    """Delete a hash."""
    await RequestedKey(request).delete(b"hash")


async def change_hash(request: Request[HashChange]) -> typed.HashChanged:
    """Change a hash, creating it if necessary.

    Sets, increments and removes fields, in this order. Other fields are unchanged. The parts are not atomic:
    if one fails after another has succeeded, the outcome is ``unknown``.
    """
    key = RequestedKey(request, "ttl_ms", "encoding")
    change = request.document(_NO_CHANGE)
    pairs = [key.decode(text) for pair in change.set.items() for text in pair]
    added, *totals, removed = await key.change(
        [b"HSET", *pairs],
        *(_increment(b"HINCRBY", amount, key.decode(name)) for name, amount in change.increment.items()),
        [b"HDEL", *map(key.decode, change.remove)],
    )
    values = {name: _total(total) for name, total in zip(change.increment, totals, strict=True)}
    return {"added": added or 0, "removed": removed or 0, "values": values}


# Sorted sets.


async def read_sorted_set(request: Request[None]) -> typed.SortedSet:
    """Read a sorted set."""
    key = RequestedKey(request, "member", "min", "max", "reverse", "cursor", "count", "encoding")
    reverse = key.number("reverse", 0, 0, 1) == 1
    if names := key.names("member"):
        rank = b"ZREVRANK" if reverse else b"ZRANK"
        expiry, (scores, *ranks) = await key.read([b"ZMSCORE", *names], *([rank, name] for name in names))
        members: list[typed.ScoredMember] = [
            {"member": key.encode(name), "score": _score(score), "rank": position}
            for name, score, position in zip(names, scores, ranks, strict=True)
            if score is not None
        ]
        return {"members": members, "expires_at_ms": expiry}
    first, count = key.cursor_and_count()
    ends = [(key.parameter("min") or "-inf").encode(), (key.parameter("max") or "inf").encode()]
    limits = [b"BYSCORE", b"LIMIT", b"%d" % first, b"%d" % count, b"WITHSCORES"]
    limits = [*reversed(ends), b"REV", *limits] if reverse else [*ends, *limits]
    expiry, (size, pairs) = await key.read([b"ZCARD"], [b"ZRANGE", *limits])
    members = [{"member": key.encode(name), "score": _score(score)} for name, score in pairs]
    cursor = str(first + count) if len(pairs) == count else None
    return {"members": members, "size": size, "cursor": cursor, "expires_at_ms": expiry}


async def delete_sorted_set(request: Request[None]) -> None:
    """Delete a sorted set."""
    await RequestedKey(request).delete(b"zset")


async def change_sorted_set(request: Request[SortedSetChange]) -> typed.SortedSetChanged:
    """Change a sorted set, creating it if necessary.

    Sets scores, increments scores and removes members, in this order. The parts are not atomic: if one fails
    after another has succeeded, the outcome is ``unknown``.
    """
    key = RequestedKey(request, "ttl_ms", "encoding")
    change = request.document(_NO_CHANGE)
    condition = [] if change.only is None else [CONDITIONS[change.only]]
    pairs = [word for name, score in change.add.items() for word in (_word(score), key.decode(name))]
    added, *totals, removed = await key.change(
        [b"ZADD", *condition, *pairs] if pairs else [b"ZADD"],
        *([b"ZINCRBY", _word(amount), key.decode(name)] for name, amount in change.increment.items()),
        [b"ZREM", *map(key.decode, change.remove)],
    )
    scores = {name: _score(total) for name, total in zip(change.increment, totals, strict=True)}
    return {"added": added or 0, "removed": removed or 0, "scores": scores}


# Lists.


async def read_list(request: Request[None]) -> typed.List:
    """Read a list."""
    key = RequestedKey(request, "cursor", "count", "encoding")
    first, count = key.cursor_and_count()
    last = min(first + count - 1, NUMBER_MAX)
    expiry, (size, elements) = await key.read([b"LLEN"], [b"LRANGE", b"%d" % first, b"%d" % last])
    cursor = str(first + count) if first + count < size else None
    texts = [key.encode(element) for element in elements]
    return {"elements": texts, "size": size, "cursor": cursor, "expires_at_ms": expiry}


async def delete_list(request: Request[None]) -> None:
    """Delete a list."""
    await RequestedKey(request).delete(b"list")


async def change_list(request: Request[ListChange]) -> typed.ListChanged:
    """Change a list, creating it if necessary.

    Pushes elements, removes elements by value and pops elements, in this order. The parts are not atomic: if
    one fails after another has succeeded, the outcome is ``unknown``.
    """
    key = RequestedKey(request, "ttl_ms", "wait_ms", "encoding")
    change, wait_ms = request.document(_NO_CHANGE), key.number("wait_ms", 0, 0, WAIT_MS_MAX)
    end = change.pop_from.upper().encode()
    if wait_ms:
        if (
            not change.pop
            or change.push_left
            or change.push_right
            or change.remove
            or key.parameter("ttl_ms")
        ):
            raise InvalidRequest(
                "wait_ms requires pop, and cannot be combined with push_left, push_right, remove or ttl_ms"
            )
        return _list_changed(key, 0, await key.blocking_pop(end, change.pop, wait_ms))
    *replies, popped = await key.change(
        [b"LPUSH", *map(key.decode, change.push_left)],
        [b"RPUSH", *map(key.decode, change.push_right)],
        *([b"LREM", b"1", key.decode(value)] for value in change.remove),
        [end[:1] + b"POP", *([b"%d" % change.pop] if change.pop else [])],
    )
    return _list_changed(key, sum(replies[2:]), popped or [])


def _list_changed(key: RequestedKey, removed: int, popped: list[bytes]) -> typed.ListChanged:
    """The answer to a change of a list. Binary elements become base64, because an error would lose them."""
    try:
        return {"removed": removed, "popped": [key.encode(element) for element in popped]}
    except ProblemError:
        texts = [base64.b64encode(element).decode() for element in popped]
        return {"removed": removed, "popped": texts, "encoding": "base64"}


# Numbers.


def _cursor(cursor: bytes) -> str | None:
    return None if cursor == b"0" else cursor.decode()


def _increment(name: bytes, amount: float, *field: bytes) -> list[bytes]:
    """INCRBY or HINCRBY, or its form for fractions."""
    return [name if isinstance(amount, int) else name + b"FLOAT", *field, _word(amount)]


def _word(number: Score) -> bytes:
    return str(number).encode()


def _score(score: float) -> Score:
    """A score for JSON, which has no infinite numbers."""
    return score if math.isfinite(score) else "inf" if score > 0 else "-inf"


def _total(reply: int | bytes) -> float:
    """The reply to an increment, which is always a number."""
    return cast(float, _number_of(reply))


def _number_of(reply: int | bytes | None) -> int | float | None:
    """A counter's reply as a number; None if the reply is not a number."""
    with suppress(ValueError):
        integer = int(0 if reply is None else reply)
        if abs(integer) <= NUMBER_MAX + 1:
            return integer
    with suppress(ValueError):
        number = float(0 if reply is None else reply)
        return number if math.isfinite(number) else None
    return None
