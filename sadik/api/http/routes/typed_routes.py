"""Counters and collections over HTTP. Each request becomes Redis commands, and their replies become JSON.

Names and values are arbitrary bytes, but JSON has only text. They are therefore treated as UTF-8, unless the
request has ``encoding=base64``. Then all of them are base64, in the query, the body and the response.
"""

from __future__ import annotations

import base64
import binascii
import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Annotated, Any, Final, Literal, Protocol, TypeVar

import msgspec

from sadik.api.http.protocol.bodies import decode_document
from sadik.api.http.protocol.paths import Route, Target, escape, parse_query
from sadik.api.http.protocol.problems import ProblemError, from_error
from sadik.client.answers import CONDITIONS, failure_of
from sadik.client.replies import ErrorReply
from sadik.errors import InvalidRequest, SadikError, WrongType


class CommandRunner(Protocol):
    """Runs commands on a bucket in order, and returns their replies as Python values (``RespServer.run``)."""

    def __call__(
        self, bucket: bytes, commands: Sequence[list[bytes]], is_gone: Callable[[], bool] | None = None, /
    ) -> Awaitable[list[Any]]: ...


WAIT_MS_MAX: Final = 60_000
PAGE_MAX: Final = 1000
"""The default and the largest number of elements in a page."""
TYPES: Final = {
    Route.COUNTER: b"string",
    Route.SET: b"set",
    Route.HASH: b"hash",
    Route.SORTED_SET: b"zset",
    Route.LIST: b"list",
}
"""The name that TYPE replies for the keys of each route."""
_NUMBER_MAX: Final = (1 << 63) - 1

Score = float | Literal["inf", "-inf"]
"""A score in JSON. Infinite scores are text, because JSON has no such numbers."""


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
        only: Condition for ``add``: only members that are new, or known, or only a higher or a lower score
            than a member has.
    """

    add: dict[str, Score] = {}
    only: Literal["new", "known", "higher", "lower"] | None = None
    increment: dict[str, Score] = {}
    remove: list[str] = []


class ListChange(Change, frozen=True):
    """Elements to push at each end, values to remove once each, then elements to pop.

    Attributes:
        pop: The most elements to take from the end ``pop_from``.
    """

    push_left: list[str] = []
    push_right: list[str] = []
    remove: list[str] = []
    pop: Annotated[int, msgspec.Meta(ge=0, le=PAGE_MAX)] = 0
    pop_from: Literal["left", "right"] = "left"


_ChangeT = TypeVar("_ChangeT", bound=Change)


async def answer(
    run: CommandRunner, target: Target, method: str, body: bytes, is_gone: Callable[[], bool] = lambda: False
) -> dict[str, object] | None:
    """The JSON answer to a request for a typed route; None if the answer has no body.

    Args:
        is_gone: Tells whether the client has closed its connection while it waits for an element.
    Raises:
        ProblemError: 404 for a key that does not exist, 406 for an answer that is no text.
        SadikError: A command has failed. Earlier commands may have been applied.
    """
    key = _RequestedKey(run, target)
    key.is_gone = is_gone
    if method == "DELETE":
        key.query()
        await key.delete()
        return None
    if method == "POST":
        return await _CHANGES[target.route](key, body)
    return await _READS[target.route](key)


def cost_of_change(body: bytes) -> tuple[int, bool]:
    """The number of elements in a posted change, and whether the change may add data."""
    try:
        parts = decode_document(body, dict, "")
    except InvalidRequest:
        # The route reports the error later.
        return 1, False
    counts = [len(part) if isinstance(part, list | dict) else 1 for part in parts.values()]
    return max(sum(counts), 1), bool(parts.keys() - {"remove", "pop", "pop_from"})


class _RequestedKey:
    """The key of one request, and the request's query."""

    def __init__(self, run: CommandRunner, target: Target) -> None:
        self.run = run
        self.target = target
        self.is_gone: Callable[[], bool] | None = None
        self._parameters: dict[str, list[str]] = {}
        self._is_base64 = False

    # The query.

    def query(self, *names: str) -> None:
        """Read the query, which may have these parameters.

        Raises:
            InvalidRequest: The query has another parameter.
        """
        for name, text in parse_query(self.target.query):
            if name not in names:
                takes = ", ".join(names) or "no parameters"
                raise InvalidRequest(f"{self.target.route.template} takes {takes} here")
            self._parameters.setdefault(name, []).append(text)
        encoding = self.one("encoding") or "text"
        if encoding not in ("text", "base64"):
            raise InvalidRequest("encoding is text or base64")
        self._is_base64 = encoding == "base64"

    def one(self, name: str) -> str | None:
        """The value of a parameter that may be given once."""
        values = self._parameters.get(name, [])
        if len(values) > 1:
            raise InvalidRequest(f"{name} is given twice")
        return values[0] if values else None

    def number(self, name: str, default: int, least: int, most: int) -> int:
        text = self.one(name)
        if text is None:
            return default
        if not (text.isascii() and text.isdigit()) or len(text) > 19 or not least <= int(text) <= most:
            raise InvalidRequest(f"{name} is a whole number, {least} to {most}")
        return int(text)

    def place(self) -> tuple[int, int]:
        """Cursor and size of the page that is asked for."""
        return self.number("cursor", 0, 0, _NUMBER_MAX), self.number("count", PAGE_MAX, 1, PAGE_MAX)

    def page(self, scan: bytes) -> list[bytes]:
        """The scan command for the requested page."""
        cursor, count = self.place()
        return [scan, b"%d" % cursor, b"COUNT", b"%d" % count]

    def names(self, name: str) -> list[bytes]:
        """The values of a parameter that may be given several times."""
        return [self.raw(text) for text in self._parameters.get(name, [])]

    # Names and values.

    def raw(self, text: str) -> bytes:
        """Decode a name or value of the request to bytes."""
        if not self._is_base64:
            return text.encode()
        try:
            return base64.b64decode(text, validate=True)
        except (binascii.Error, ValueError):
            raise InvalidRequest("with encoding=base64 all names and values are base64") from None

    def text(self, raw: bytes) -> str:
        """Encode a name or value for the answer."""
        if self._is_base64:
            return base64.b64encode(raw).decode()
        try:
            return raw.decode()
        except UnicodeDecodeError:
            detail = "a name or value is no UTF-8 text; ask with encoding=base64"
            raise ProblemError(406, "ENCODING", detail) from None

    # Commands.

    async def ask(self, *commands: Sequence[bytes]) -> list[Any]:
        """Run commands on the key, which is inserted after each command's name. Raises the first error."""
        replies = await self.replies(commands)
        for reply in replies:
            if isinstance(reply, ErrorReply):
                raise await self.failure(reply)
        return replies

    async def replies(self, commands: Iterable[Sequence[bytes]]) -> list[Any]:
        target = self.target
        return await self.run(target.bucket, [[name, target.key, *rest] for name, *rest in commands])

    async def wait_for(self, end: bytes, count: int, wait_ms: int) -> list[bytes]:
        """Pop elements of a list, as soon as there is one."""
        words = [b"BLMPOP", b"%.3f" % (wait_ms / 1000), b"1", self.target.key, end, b"COUNT", b"%d" % count]
        (reply,) = await self.run(self.target.bucket, [words], self.is_gone)
        if isinstance(reply, ErrorReply):
            raise await self.failure(reply)
        return reply[1] if reply else []

    async def failure(self, reply: ErrorReply) -> SadikError:
        error = failure_of(reply)
        return await wrong_type(self.run, self.target) if isinstance(error, WrongType) else error

    async def read(self, *commands: Sequence[bytes]) -> tuple[dict[str, object], list[Any]]:
        """Run reads. Returns a document with the key's expiry, and the replies to ``commands``.

        Raises:
            ProblemError: The key does not exist.
        """
        *replies, expires_at_ms = await self.ask(*commands, [b"PEXPIRETIME"])
        if expires_at_ms == -2:
            raise ProblemError(404, "NOTFOUND", "the key does not exist")
        return {"expires_at_ms": None if expires_at_ms < 0 else expires_at_ms}, replies

    async def change(self, *commands: Sequence[bytes]) -> list[Any]:
        """Run the commands of a posted change, and return their replies; None for an empty command.

        Raises:
            ProblemError: A command has failed after others were applied.
        """
        ttl_ms = self.number("ttl_ms", 0, 1, 1 << 48)
        non_empty = [command for command in commands if len(command) > 1]
        if not non_empty:
            raise InvalidRequest("the document asks for nothing")
        replies = await self.replies(non_empty)
        failed = [reply for reply in replies if isinstance(reply, ErrorReply)]
        if ttl_ms and len(failed) < len(replies):
            # The expiry is set only after a write, because the key may have another type.
            replies += await self.replies([[b"PEXPIRE", b"%d" % ttl_ms]])
            failed += [reply for reply in replies[-1:] if isinstance(reply, ErrorReply)]
        if failed:
            problem = from_error(await self.failure(failed[0]), writing=True)
            if len(failed) < len(replies):
                problem.detail += "; other parts of the document were applied"
                problem.members["outcome"] = "unknown"
            raise problem
        remaining = iter(replies)
        return [next(remaining) if len(command) > 1 else None for command in commands]

    async def delete(self) -> None:
        """Delete the key, unless its type belongs to another route."""
        (kind,) = await self.ask([b"TYPE"])
        if kind not in (TYPES[self.target.route], b"none"):
            raise await wrong_type(self.run, self.target)
        await self.ask([b"DEL"])


async def run_or_raise(run: CommandRunner, bucket: bytes, commands: Sequence[list[bytes]]) -> list[Any]:
    """Run commands on a bucket, and return their replies. Raises the first error among them."""
    replies = await run(bucket, commands) if commands else []
    for reply in replies:
        if isinstance(reply, ErrorReply):
            raise failure_of(reply)
    return replies


async def wrong_type(run: CommandRunner, target: Target) -> ProblemError:
    """The WRONGTYPE error for a key of another type. It names the route that reads the key."""
    (kind,) = await _RequestedKey(run, target).replies([[b"TYPE"]])
    if isinstance(kind, ErrorReply):
        return from_error(failure_of(kind), writing=False)
    if kind == b"stream":
        detail = "the key holds a stream, which only Redis clients read"
        return ProblemError(409, "WRONGTYPE", detail, members={"outcome": "refused", "holds": "stream"})
    route = next((candidate for candidate, name in TYPES.items() if name == kind != b"string"), Route.VALUE)
    path = route.template.format(bucket=escape(target.bucket), key=escape(target.key))
    holds = kind.decode()
    members = {"outcome": "refused", "holds": holds, "path": path}
    detail = f"the key holds a {holds}: {route.template} reads it, and DELETE ends it"
    return ProblemError(409, "WRONGTYPE", detail, members=members)


# Counters.


async def _read_counter(key: _RequestedKey) -> dict[str, object]:
    key.query()
    document, (text,) = await key.read([b"GET"])
    if text is None:
        # Another client has created the key between the two commands.
        raise ProblemError(404, "NOTFOUND", "the key does not exist")
    value = _number_of(text)
    if value is None:
        raise await wrong_type(key.run, key.target)
    return {"value": value} | document


async def _change_counter(key: _RequestedKey, body: bytes) -> dict[str, object]:
    key.query("ttl_ms")
    change = _decode(body, CounterChange)
    (total,) = await key.change(_increment(b"INCRBY", change.add))
    return {"value": _number_of(total)}


# Sets.


async def _read_set(key: _RequestedKey) -> dict[str, object]:
    key.query("member", "cursor", "count", "encoding")
    if names := key.names("member"):
        document, (flags,) = await key.read([b"SMISMEMBER", *names])
        members = [name for name, is_member in zip(names, flags, strict=True) if is_member]
    else:
        document, (size, (cursor, members)) = await key.read([b"SCARD"], key.page(b"SSCAN"))
        document |= {"size": size, "cursor": _cursor(cursor)}
    return {"members": [key.text(member) for member in members]} | document


async def _change_set(key: _RequestedKey, body: bytes) -> dict[str, object]:
    key.query("ttl_ms", "encoding")
    change = _decode(body, SetChange)
    added, removed = await key.change(
        [b"SADD", *map(key.raw, change.add)], [b"SREM", *map(key.raw, change.remove)]
    )
    return {"added": added or 0, "removed": removed or 0}


# Hashes.


async def _read_hash(key: _RequestedKey) -> dict[str, object]:
    key.query("field", "cursor", "count", "encoding")
    if names := key.names("field"):
        document, (values,) = await key.read([b"HMGET", *names])
        pairs = [(name, value) for name, value in zip(names, values, strict=True) if value is not None]
    else:
        document, (size, (cursor, flat)) = await key.read([b"HLEN"], key.page(b"HSCAN"))
        document |= {"size": size, "cursor": _cursor(cursor)}
        pairs = list(zip(flat[::2], flat[1::2], strict=True))
    return {"fields": {key.text(name): key.text(value) for name, value in pairs}} | document


async def _change_hash(key: _RequestedKey, body: bytes) -> dict[str, object]:
    key.query("ttl_ms", "encoding")
    change = _decode(body, HashChange)
    pairs = [key.raw(text) for pair in change.set.items() for text in pair]
    added, *totals, removed = await key.change(
        [b"HSET", *pairs],
        *(_increment(b"HINCRBY", amount, key.raw(name)) for name, amount in change.increment.items()),
        [b"HDEL", *map(key.raw, change.remove)],
    )
    values = {name: _number_of(total) for name, total in zip(change.increment, totals, strict=True)}
    return {"added": added or 0, "removed": removed or 0, "values": values}


# Sorted sets.


async def _read_sorted_set(key: _RequestedKey) -> dict[str, object]:
    key.query("member", "min", "max", "reverse", "cursor", "count", "encoding")
    reverse = key.number("reverse", 0, 0, 1) == 1
    if names := key.names("member"):
        rank = b"ZREVRANK" if reverse else b"ZRANK"
        document, (scores, *ranks) = await key.read([b"ZMSCORE", *names], *([rank, name] for name in names))
        members = [
            {"member": key.text(name), "score": _score(score), "rank": position}
            for name, score, position in zip(names, scores, ranks, strict=True)
            if score is not None
        ]
        return {"members": members} | document
    first, count = key.place()
    ends = [(key.one("min") or "-inf").encode(), (key.one("max") or "inf").encode()]
    limits = [b"BYSCORE", b"LIMIT", b"%d" % first, b"%d" % count, b"WITHSCORES"]
    limits = [*reversed(ends), b"REV", *limits] if reverse else [*ends, *limits]
    document, (size, pairs) = await key.read([b"ZCARD"], [b"ZRANGE", *limits])
    members = [{"member": key.text(name), "score": _score(score)} for name, score in pairs]
    cursor = str(first + count) if len(pairs) == count else None
    return {"members": members, "size": size, "cursor": cursor} | document


async def _change_sorted_set(key: _RequestedKey, body: bytes) -> dict[str, object]:
    key.query("ttl_ms", "encoding")
    change = _decode(body, SortedSetChange)
    condition = [] if change.only is None else [CONDITIONS[change.only]]
    pairs = [word for name, score in change.add.items() for word in (_word(score), key.raw(name))]
    added, *totals, removed = await key.change(
        [b"ZADD", *condition, *pairs] if pairs else [b"ZADD"],
        *([b"ZINCRBY", _word(amount), key.raw(name)] for name, amount in change.increment.items()),
        [b"ZREM", *map(key.raw, change.remove)],
    )
    scores = {name: _score(total) for name, total in zip(change.increment, totals, strict=True)}
    return {"added": added or 0, "removed": removed or 0, "scores": scores}


# Lists.


async def _read_list(key: _RequestedKey) -> dict[str, object]:
    key.query("cursor", "count", "encoding")
    first, count = key.place()
    last = min(first + count - 1, _NUMBER_MAX)
    document, (size, elements) = await key.read([b"LLEN"], [b"LRANGE", b"%d" % first, b"%d" % last])
    cursor = str(first + count) if first + count < size else None
    return {
        "elements": [key.text(element) for element in elements],
        "size": size,
        "cursor": cursor,
    } | document


async def _change_list(key: _RequestedKey, body: bytes) -> dict[str, object]:
    key.query("ttl_ms", "wait_ms", "encoding")
    change, wait_ms = _decode(body, ListChange), key.number("wait_ms", 0, 0, WAIT_MS_MAX)
    end = change.pop_from.upper().encode()
    if wait_ms:
        if not change.pop or change.push_left or change.push_right or change.remove or key.one("ttl_ms"):
            raise InvalidRequest("wait_ms goes with a document that only pops")
        return {"removed": 0} | _popped(key, await key.wait_for(end, change.pop, wait_ms))
    *replies, popped = await key.change(
        [b"LPUSH", *map(key.raw, change.push_left)],
        [b"RPUSH", *map(key.raw, change.push_right)],
        *([b"LREM", b"1", key.raw(value)] for value in change.remove),
        [end[:1] + b"POP", *([b"%d" % change.pop] if change.pop else [])],
    )
    return {"removed": sum(replies[2:])} | _popped(key, popped or [])


def _popped(key: _RequestedKey, elements: list[bytes]) -> dict[str, object]:
    """The answer with popped elements. Binary ones become base64, because an error would lose them."""
    try:
        return {"popped": [key.text(element) for element in elements]}
    except ProblemError:
        return {"popped": [base64.b64encode(element).decode() for element in elements], "encoding": "base64"}


# Numbers and documents.


def _decode(body: bytes, kind: type[_ChangeT]) -> _ChangeT:
    return decode_document(body or b"{}", kind, "this is no change of such a key")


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


def _number_of(reply: int | bytes | None) -> int | float | None:
    """A counter's reply as a number; None if the reply is not a number."""
    with suppress(ValueError):
        integer = int(0 if reply is None else reply)
        if abs(integer) <= _NUMBER_MAX + 1:
            return integer
    with suppress(ValueError):
        number = float(0 if reply is None else reply)
        return number if math.isfinite(number) else None
    return None


_READS: Final = {
    Route.COUNTER: _read_counter,
    Route.SET: _read_set,
    Route.HASH: _read_hash,
    Route.SORTED_SET: _read_sorted_set,
    Route.LIST: _read_list,
}
_CHANGES: Final = {
    Route.COUNTER: _change_counter,
    Route.SET: _change_set,
    Route.HASH: _change_hash,
    Route.SORTED_SET: _change_sorted_set,
    Route.LIST: _change_list,
}
