"""Keys with all that they hold as lines of JSON, out of a bucket and into one.

A line is one key, or a part of a collection::

    {"bucket":"0","key":"greeting","value":"hello","expires_at_ms":1800000000000}
    {"bucket":"0","key":"note","siblings":[{"value":"hi","content_type":"text/plain"},{"value":"hello"}]}
    {"bucket":"0","key":"ann","hash":{"name":"Ann"}}
    {"bucket":"0","key":"tags","set":["a","b"]}
    {"bucket":"0","key":"scores","sorted_set":{"ann":1.5,"bob":"inf"}}
    {"bucket":"0","key":"jobs","list":{"02019b4f2c8a000000e3a1f07c":"resize 17"}}
    {"encoding":"base64","bucket":"MA==","key":"/wA=","value":"DQo="}

Where a name or value is no text, all of the line's are base64. A counter is its number, as for GET. What
comes in replaces the values of its key, and adds elements to a collection: so everything may come again.
The elements of a list stand under their positions, in hexadecimal digits. So do the entries of a stream,
each as an array of its fields and values.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

import msgspec

from sadik.api.http.bodies import CONTENT_TYPE_DEFAULT, decode_metadata, encode_metadata
from sadik.api.http.problems import Problem, from_error
from sadik.api.http.typed_routes import Run, Score
from sadik.client.answers import failure_of
from sadik.client.replies import ErrorReply
from sadik.commands.replies import texts_of
from sadik.decoding import from_json, utf8_of
from sadik.errors import InvalidRequest, LimitReached, SadikError
from sadik.kernels import resp, typed
from sadik.node.items import Named
from sadik.node.options import Options
from sadik.node.whole_buckets.listing import CURSOR_BITS

if TYPE_CHECKING:
    from sadik.commands.call import Call
    from sadik.commands.plain_values import PlainValues
    from sadik.env.clock import Clock
    from sadik.kernels import versions
    from sadik.node.coordinator.coordinator import Coordinator
    from sadik.node.records import Record

FindRefused = Callable[[bytes, Sequence[list[bytes]]], Awaitable[tuple[int, ErrorReply] | None]]
"""Runs commands on a bucket in order; number and reply of the first that failed (``api.resp.bulk``)."""

PAGE_KEYS: Final = 1000
PAGE_BYTES: Final = 4 << 20
"""Lines that fill a page."""
PART_KEYS: Final = 100
"""Read or written at once: some 3 ms of work."""
ELEMENTS: Final = 1000
"""Of a collection, in one line."""
_SCANS: Final = {typed.SET: b"SSCAN", typed.HASH: b"HSCAN", typed.SORTED: b"ZSCAN"}


class Sibling(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """One value; ``content_type`` and ``metadata`` are those of HTTP."""

    value: str
    expires_at_ms: int | None = None
    content_type: str | None = None
    metadata: dict[str, str] = {}


class Line(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """A line. Unknown members are refused, because they would be lost otherwise.

    Attributes:
        bucket: Where it was; where it goes is not its matter.
        value, siblings, set, hash, sorted_set, elements, stream: Just one of them is there.
    """

    encoding: Literal["text", "base64"] = "text"
    bucket: str = ""
    key: str
    value: str | None = None
    siblings: list[Sibling] | None = None
    set: list[str] | None = None
    hash: dict[str, str] | None = None
    sorted_set: dict[str, Score] | None = None
    elements: dict[str, str] | None = msgspec.field(default=None, name="list")
    stream: dict[str, list[str]] | None = None
    expires_at_ms: int | None = None
    content_type: str | None = None
    metadata: dict[str, str] = {}


class _Order(NamedTuple):
    """What a line asks for: a command, or values that no command can write, for the key in its place."""

    line: int
    command: list[bytes]
    values: list[tuple[bytes, Sibling]] | None = None


class Lines:
    """Writes the lines of an export, and runs those of an import.

    Args:
        run: Runs commands of the Redis protocol.
        find_refused: Finds the commands that the client has no right to.
        value_bytes_max: The longest value that is accepted.
    """

    def __init__(
        self,
        coordinator: Coordinator,
        values: PlainValues,
        run: Run,
        find_refused: FindRefused,
        clock: Clock,
        value_bytes_max: int,
    ) -> None:
        self._coordinator = coordinator
        self._values = values
        self._run = run
        self._find_refused = find_refused
        self._clock = clock
        self._value_bytes_max = value_bytes_max

    # Out.

    async def page(self, bucket: bytes, cursor: int) -> tuple[bytes, int]:
        """Lines of some keys from a cursor on, and the next cursor; 0 at the end.

        Raises:
            SadikError: As the reads of these keys: none is left out.
        """
        keys, following = await self._coordinator.scan(bucket, cursor, PAGE_KEYS)
        lines: list[bytes] = []
        size, count = 0, PART_KEYS
        while keys:
            if size >= PAGE_BYTES:
                place = Named.of(self._coordinator.vnodes.buckets.get(bucket), keys[0]).digest
                return b"".join(lines), int.from_bytes(place[:8], "big") >> (64 - CURSOR_BITS)
            try:
                records = await self._values.look(bucket, keys[:count], Options(), _existing)
            except LimitReached:
                if count == 1:
                    raise
                # Together they are too large to be read.
                count //= 2
                continue
            keys = keys[count:]
            for record in records:
                if record.kind:
                    found = [line async for line in self._elements(record)]
                else:
                    values = record.siblings()
                    found = [_line(record, partial(_values, values))] if values else []
                lines += found
                size += sum(map(len, found))
            # Others have their turn.
            await asyncio.sleep(0)
        return b"".join(lines), following

    async def _elements(self, record: Record) -> Any:
        """Lines of a collection."""
        cursor, kind, expires_at_ms = b"0", record.kind, record.expires_at_ms
        if kind >= typed.LIST:
            async for part in self._list_parts(record):
                yield _line(record, partial(_collection, kind, part, expires_at_ms))
            return
        while True:
            command = [_SCANS[kind], record.key, cursor, b"COUNT", b"%d" % ELEMENTS]
            (reply,) = await self._run(record.bucket, [command])
            if isinstance(reply, ErrorReply):
                raise failure_of(reply)
            assert isinstance(reply, list), "a scan gives a cursor and elements"
            cursor, items = reply
            if items:
                yield _line(record, partial(_collection, kind, items, expires_at_ms))
            if cursor == b"0":
                return

    async def _list_parts(self, record: Record) -> AsyncIterator[list[bytes]]:
        """Positions and values of a list or stream, part by part. Indexes would move with each pop."""
        members = await self._values.look(
            record.bucket, [record.key], Options(), lambda call: call.members(record.kind)
        )
        first = 0
        while members is not None and (part := members.entries(first, first + ELEMENTS)):
            yield [word for entry in part for word in entry]
            await asyncio.sleep(0)
            first = members.by_name(part[-1][0], None, True)[0]

    # In.

    async def write(self, bucket: bytes, body: bytes) -> dict[str, int]:
        """Write what some lines say.

        Returns:
            How many ``lines`` there were; how many had ``expired``, and so did nothing.
        Raises:
            Problem: About a ``line``, from 1: those before it are written, and those behind it may be.
        """
        count = expired = 0
        waiting: list[_Order] = []
        for number, text in _numbered(body):
            now_ms = self._clock.wall_ms()
            try:
                orders = list(self._orders(_decoded(text), number, now_ms))
            except SadikError as error:
                await self._run_all(bucket, waiting)
                raise _about(number, error) from None
            count += 1
            expired += not orders
            values = orders[0].values if orders else None
            if values is None:
                waiting += orders
            if waiting and (values is not None or len(waiting) >= PART_KEYS):
                await self._run_all(bucket, waiting)
                waiting = []
                # Others have their turn.
                await asyncio.sleep(0)
            if values is not None:
                try:
                    await self._write_values(bucket, orders[0].command[0], values, now_ms)
                except SadikError as error:
                    raise _about(number, error) from error
        await self._run_all(bucket, waiting)
        return {"lines": count, "expired": expired}

    async def _run_all(self, bucket: bytes, orders: Sequence[_Order]) -> None:
        if failed := await self._find_refused(bucket, [order.command for order in orders]):
            raise _about(orders[failed[0]].line, failure_of(failed[1]))

    async def _write_values(
        self, bucket: bytes, key: bytes, values: Sequence[tuple[bytes, Sibling]], now_ms: int
    ) -> None:
        """Replace all values of a key by some that stand beside each other, the newest first."""
        context: bytes | None = None
        if self._coordinator.is_exact(bucket):
            # There are no siblings, and no reader must see an older value in between.
            values = values[:1]
        else:
            context = (await self._values.read(bucket, key, Options())).context or None
        for payload, value in reversed(values):
            ttl_ms = None if value.expires_at_ms is None else value.expires_at_ms - now_ms
            await self._values.write(
                bucket,
                key,
                payload,
                context=context,
                metadata=encode_metadata(value.content_type, value.metadata.items()),
                options=Options(ttl_ms=ttl_ms),
            )
            context = None

    def _orders(self, line: Line, number: int, now_ms: int) -> Iterator[_Order]:
        """What a line asks for; nothing where all of it has expired. Raises SadikError."""
        raw = _from_base64 if line.encoding == "base64" else str.encode
        parts = (line.value, line.siblings, line.set, line.hash, line.sorted_set, line.elements, line.stream)
        if sum(part is not None for part in parts) != 1:
            raise InvalidRequest(
                "a line has just one of value, siblings, set, hash, sorted_set, list and stream"
            )
        if line.value is None and (line.metadata or line.content_type):
            raise InvalidRequest("content_type and metadata go with a value")
        if line.siblings is not None and line.expires_at_ms is not None:
            raise InvalidRequest("each of the siblings has an expires_at_ms of its own")
        for one in (line, *(line.siblings or ())):
            # Such a value would be passed over as one that has expired in 1970.
            if one.expires_at_ms is not None and now_ms < 4 * 1000 * one.expires_at_ms < 16 * now_ms:
                raise InvalidRequest(
                    f"expires_at_ms is in milliseconds, and {one.expires_at_ms} is in seconds"
                )
        yield from self._asked(number, line, raw, now_ms)

    def _asked(self, number: int, line: Line, raw: Callable[[str], bytes], now_ms: int) -> Iterator[_Order]:
        key = raw(line.key)
        siblings = line.siblings
        if line.value is not None:
            siblings = [Sibling(line.value, line.expires_at_ms, line.content_type, line.metadata)]
        if siblings is not None:
            yield from self._values_asked(number, key, [(raw(one.value), one) for one in siblings], now_ms)
            return
        if line.expires_at_ms is not None and line.expires_at_ms <= now_ms:
            return
        if line.set is not None:
            command = [b"SADD", key, *map(raw, line.set)]
        elif line.hash is not None:
            command = [b"HSET", key, *(raw(text) for pair in line.hash.items() for text in pair)]
        elif line.elements is not None:
            pairs = [(_position(position), raw(value)) for position, value in line.elements.items()]
            command = [b"SADIK.PLACE", key, *(word for pair in pairs for word in pair)]
        elif line.stream is not None:
            pairs = [
                (_position(name), resp.bulk_array([*map(raw, texts)])) for name, texts in line.stream.items()
            ]
            command = [b"SADIK.XPLACE", key, *(word for pair in pairs for word in pair)]
        else:
            scores = (line.sorted_set or {}).items()
            command = [b"ZADD", key, *(word for name, score in scores for word in (_score(score), raw(name)))]
        if len(command) == 2:
            raise InvalidRequest("a collection has an element at least")
        yield _Order(number, command)
        if line.expires_at_ms is not None:
            yield _Order(number, [b"PEXPIREAT", key, b"%d" % line.expires_at_ms])

    def _values_asked(
        self, number: int, key: bytes, values: list[tuple[bytes, Sibling]], now_ms: int
    ) -> Iterator[_Order]:
        longest = max((len(payload) for payload, _ in values), default=0)
        if longest > self._value_bytes_max:
            raise LimitReached(f"a value has {longest} bytes; at most {self._value_bytes_max} are taken")
        values = [one for one in values if one[1].expires_at_ms is None or one[1].expires_at_ms > now_ms]
        if not values:
            return
        payload, only = values[0]
        if len(values) > 1 or only.metadata or only.content_type:
            yield _Order(number, [key], values)
        elif only.expires_at_ms is None:
            yield _Order(number, [b"SET", key, payload])
        else:
            yield _Order(number, [b"PSETEX", key, b"%d" % (only.expires_at_ms - now_ms), payload])


def _numbered(body: bytes) -> Iterator[tuple[int, bytes]]:
    """Lines with their numbers, without empty ones."""
    for number, text in enumerate(utf8_of(body).split(b"\n"), 1):
        if text := text.strip():
            yield number, text


def _decoded(text: bytes) -> Line:
    """A line. Raises InvalidRequest."""
    try:
        return from_json(text, Line)
    except InvalidRequest as error:
        raise InvalidRequest(f"this is no line of an export: {error}") from None


def _about(number: int, error: SadikError) -> Problem:
    """The problem of one line."""
    problem = from_error(error, writing=True)
    problem.members["line"] = number
    return problem


def _existing(call: Call) -> list[Record]:
    """The records of a command's keys, without those of empty collections."""
    return [record for record in call.records if not record.kind or record.exists]


def _line(record: Record, fields: Callable[[Callable[[bytes], str]], dict[str, Any]]) -> bytes:
    """The line with some fields, which are made with what makes text of bytes."""
    for encoding, text in (("text", bytes.decode), ("base64", _to_base64)):
        with suppress(UnicodeDecodeError):
            names = {"encoding": encoding, "bucket": text(record.bucket), "key": text(record.key)}
            return msgspec.json.encode(msgspec.convert(names | fields(text), Line)) + b"\n"
    raise AssertionError("all bytes can be base64")


def _values(values: Sequence[versions.Value], text: Callable[[bytes], str]) -> dict[str, Any]:
    siblings = []
    for value in values:
        metadata = decode_metadata(value.metadata)
        expires_at_ms = value.expires_at_ms if value.expires_at_ms >= 0 else None
        kind = None if metadata.content_type == CONTENT_TYPE_DEFAULT else metadata.content_type
        siblings.append(Sibling(text(value.payload), expires_at_ms, kind, metadata.fields))
    return msgspec.structs.asdict(siblings[0]) if len(siblings) == 1 else {"siblings": siblings}


def _collection(
    kind: int, items: Sequence[Any], expires_at_ms: int, text: Callable[[bytes], str]
) -> dict[str, Any]:
    fields: dict[str, Any] = {"expires_at_ms": expires_at_ms if expires_at_ms >= 0 else None}
    if kind == typed.SET:
        return {"set": [text(name) for name in items]} | fields
    pairs = zip(items[::2], items[1::2], strict=True)
    if kind == typed.LIST:
        return {"list": {position.hex(): text(value) for position, value in pairs}} | fields
    if kind == typed.STREAM:
        return {"stream": {name.hex(): [*map(text, texts_of(value))] for name, value in pairs}} | fields
    if kind == typed.HASH:
        return {"hash": {text(name): text(value) for name, value in pairs}} | fields
    return {"sorted_set": {text(name): _number(score) for name, score in pairs}} | fields


def _number(score: bytes | float) -> Score:
    number = float(score)
    return {float("inf"): "inf", float("-inf"): "-inf"}.get(number, number)  # type: ignore[return-value]


def _score(score: Score) -> bytes:
    return (score if isinstance(score, str) else repr(score)).encode()


def _position(text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except ValueError:
        raise InvalidRequest(
            "the elements of lists and streams stand under positions in hexadecimal digits"
        ) from None


def _to_base64(raw: bytes) -> str:
    return base64.b64encode(raw).decode()


def _from_base64(text: str) -> bytes:
    try:
        return base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        raise InvalidRequest("with encoding base64 all names and values are base64") from None
