"""Reads a bucket as lines of JSON (``line_format.py``), and writes such lines into a bucket."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from sadik.api.http.bodies import CONTENT_TYPE_DEFAULT, decode_metadata, encode_metadata
from sadik.api.http.line_format import (
    ELEMENTS,
    NO_EXPIRY,
    ExportedValue,
    ExportLine,
    check_length,
    element_commands,
    expiry_commands,
    has_passed,
    score_of,
    strings_in,
)
from sadik.api.http.paths import escape
from sadik.api.http.problems import ProblemError, from_error
from sadik.api.http.typed_routes import CommandRunner, run_or_raise
from sadik.client.answers import failure_of
from sadik.client.replies import ErrorReply
from sadik.commands.replies import texts_of
from sadik.commands.sibling_values import Entries, SiblingValues
from sadik.decoding import DECODE_ERRORS, from_json, utf8_of
from sadik.errors import InvalidRequest, LimitReached, SadikError
from sadik.kernels import typed
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.keyspace.listing import BucketLister, cursor_at, position_of
from sadik.node.keyspace.pauses import being_converted
from sadik.node.quorums.options import RequestOptions

if TYPE_CHECKING:
    from sadik.commands.call import Call
    from sadik.env.clock import Clock
    from sadik.kernels import versions
    from sadik.node.data.records import Record

FindRefused = Callable[[bytes, Sequence[list[bytes]]], Awaitable[tuple[int, ErrorReply] | None]]
"""Runs commands on a bucket in order, and returns the index and the reply of the first failure."""
_Text = Callable[[bytes], Any]
"""Prepares a name or a value for the JSON encoder."""

PAGE_KEYS: Final = 1000
PAGE_BYTES: Final = 4 << 20
"""A page ends once its lines have this many bytes."""
_WHOLE_BYTES_MAX: Final = 1 << 30
PART_KEYS: Final = 100
"""Keys that are read at once, in about 3 ms."""
_PART_COMMANDS: Final = 500
_PART_BYTES: Final = 64 << 10
"""Bytes of lines that are written at once."""
_STRINGS_BYTES: Final = 1 << 20
"""The largest body that is decoded in one step."""
_FIRST_ELEMENTS: Final = 100
_ENTRIES_KEYS: Final = 16
"""The most lists and streams that are read at once."""
_ENTRIES_BYTES: Final = 1 << 20
_MISSING_FIELD: Final = -2
"""The reply of HPEXPIRETIME for a field that was deleted after its scan."""
_DECODER: Final = msgspec.json.Decoder(ExportLine)
_encode: Final = msgspec.json.Encoder().encode
_SCANS: Final = {typed.SET: b"SSCAN", typed.HASH: b"HSCAN", typed.SORTED: b"ZSCAN"}


class _ScannedPage(NamedTuple):
    """A reply of SSCAN, HSCAN or ZSCAN, and the reply of HPEXPIRETIME for its fields."""

    cursor: bytes
    items: list[Any]
    expiries: list[int]


@dataclass(slots=True)
class _LineCommands:
    """The commands of some lines with different keys, each with the number of its line."""

    keys: set[bytes] = field(default_factory=set)
    writes: list[tuple[int, list[bytes]]] = field(default_factory=list)
    expiries: list[tuple[int, list[bytes]]] = field(default_factory=list)
    size: int = 0


class Lines:
    """Writes the lines of an export, and runs those of an import.

    Args:
        run: Runs commands of the Redis protocol.
        find_refused: Runs commands, and returns the first one that fails.
        value_bytes_max: The longest value that is accepted.
    """

    def __init__(
        self,
        buckets: BucketRegistry,
        listing: BucketLister,
        values: SiblingValues,
        run: CommandRunner,
        find_refused: FindRefused,
        clock: Clock,
        value_bytes_max: int,
    ) -> None:
        self._buckets = buckets
        self._listing = listing
        self._values = values
        self._run = run
        self._find_refused = find_refused
        self._clock = clock
        self._value_bytes_max = value_bytes_max

    # Export.

    async def page(self, bucket: bytes, cursor: int) -> tuple[bytes, int]:
        """``part`` for a client that needs all lines of a key in one page."""
        return (await self.part(bucket, cursor, None))[:2]

    async def part(self, bucket: bytes, cursor: int, within: bytes | None) -> tuple[bytes, int, bytes]:
        """Some lines, and the ``cursor`` and ``within`` of the next part. At the end they are 0 and empty.

        Args:
            within: The digest and kind of a collection at the cursor, and the place in it at which to go on.

        Raises:
            SadikError: A key could not be read, or a conversion has taken the keys away. No key is skipped in
                silence.
        """
        order, page = self.key_order(bucket), await self._page(bucket, cursor, within)
        if self.key_order(bucket) != order or self._buckets.get(bucket).stops_reads:
            raise being_converted(bucket)
        return page

    def key_order(self, bucket: bytes) -> str:
        """A tag that is the same for all pages of an export, unless a conversion has made its cursor void."""
        return self._buckets.key_order(bucket)[:8].hex()

    async def _page(self, bucket: bytes, cursor: int, within: bytes | None) -> tuple[bytes, int, bytes]:
        keys, following = await self._listing.page(bucket, cursor, PAGE_KEYS, asks_all=True)
        lines: list[bytes] = []
        size, count, previous = 0, PART_KEYS, None
        while keys:
            try:
                records = await self._values.look(bucket, keys[:count], RequestOptions(), _existing_records)
            except LimitReached:
                if count == 1:
                    raise
                # Together they are too large to be read.
                count //= 2
                continue
            keys = keys[count:]
            first_pages: dict[bytes, _ScannedPage | Entries] = {}
            # After an error each collection is read alone, and gives its own error.
            with suppress(SadikError):
                first_pages |= await self._first_scans(bucket, records)
                # A page that resumes a large collection is likely to end before the next key.
                first_pages |= {} if within else await self._first_entries(records)
            for record in records:
                if size >= PAGE_BYTES and previous and self._cursor_of(record) > self._cursor_of(previous):
                    return b"".join(lines), self._cursor_of(record), b""
                previous = record
                if within and record.digest < within[: len(record.digest)]:
                    continue
                if record.kind:
                    own = record.digest + bytes((record.kind,))
                    after = within and (within[len(own) :] if within.startswith(own) else b"")
                    page = None if after else first_pages.get(record.key)
                    found, reached = await self._collection_lines(record, page, after)
                    if reached:
                        return b"".join(lines + found), self._cursor_of(record), own + reached
                else:
                    values = record.siblings()
                    found = [_line(record, _values, values)] if values else []
                lines += found
                size += sum(map(len, found))
            # Let other requests run.
            await asyncio.sleep(0)
        return b"".join(lines), following, b""

    def _cursor_of(self, record: Record) -> int:
        bucket = self._buckets.get(record.bucket)
        return cursor_at(bucket, position_of(record.digest))

    async def _first_scans(self, bucket: bytes, records: Sequence[Record]) -> dict[bytes, _ScannedPage]:
        """The first elements of several collections at once. Most collections have no more."""
        wanted = [record for record in records if record.kind in _SCANS]
        return await self._scan(bucket, wanted, b"0", _FIRST_ELEMENTS) if wanted else {}

    async def _first_entries(self, records: Sequence[Record]) -> dict[bytes, Entries]:
        """The first entries of several lists and streams, until they have ``_ENTRIES_BYTES``.

        Sizes are not known in advance and each reply may have 2 MiB, so batches begin small and double.
        """
        wanted = [record for record in records if record.kind >= typed.LIST]
        found: dict[bytes, Entries] = {}
        size = 0
        while size < _ENTRIES_BYTES and (batch := wanted[len(found) :][: min(len(found) + 1, _ENTRIES_KEYS)]):
            for record, entries in zip(batch, await self._values.entries_after(batch, b""), strict=True):
                found[record.key] = entries
                size += sum(map(len, entries.words))
        return found

    async def _scan(
        self, bucket: bytes, records: Sequence[Record], cursor: bytes, count: int
    ) -> dict[bytes, _ScannedPage]:
        scans = [[_SCANS[record.kind], record.key, cursor, b"COUNT", b"%d" % count] for record in records]
        replies = zip(records, await run_or_raise(self._run, bucket, scans), strict=True)
        pages = {record.key: _ScannedPage(reply[0], reply[1], []) for record, reply in replies}
        asked = [
            [b"HPEXPIRETIME", record.key, b"FIELDS", b"%d" % len(names), *names]
            for record in records
            if record.kind == typed.HASH and (names := pages[record.key].items[::2])
        ]
        for words, expiries in zip(asked, await run_or_raise(self._run, bucket, asked), strict=True):
            pages[words[1]].expiries.extend(expiries)
        return pages

    async def _collection_lines(
        self, record: Record, page: _ScannedPage | Entries | None, after: bytes | None
    ) -> tuple[list[bytes], bytes]:
        """The lines of a collection after an element, and the element at which they stop, or ``b""``."""
        lines, size = [], 0
        try:
            async with aclosing(self._elements(record, page, after or b"")) as parts:
                async for line, reached in parts:
                    lines.append(line)
                    if (size := size + len(line)) >= PAGE_BYTES and after is not None:
                        return lines, reached
                    if size > _WHOLE_BYTES_MAX:
                        raise LimitReached("it is too large for one page; begin with the cursor 0:")
        except LimitReached as error:
            raise LimitReached(f"key {escape(record.key[:200])}: {error}") from error
        return lines, b""

    async def _elements(
        self, record: Record, page: _ScannedPage | Entries | None, after: bytes
    ) -> AsyncGenerator[tuple[bytes, bytes], None]:
        """Each line of a collection, with the place after it. The first page may have been read."""
        kind, expires_at_ms = record.kind, record.expires_at_ms
        if kind >= typed.LIST:
            assert not isinstance(page, _ScannedPage)
            async for part in self._list_parts(record, page, after):
                yield _line(record, _collection, kind, part, [], expires_at_ms), part[-2]
            return
        assert not isinstance(page, Entries)
        while True:
            page = page or (await self._scan(record.bucket, [record], after or b"0", ELEMENTS))[record.key]
            after = b"" if page.cursor == b"0" else page.cursor
            if page.items and set(page.expiries) != {_MISSING_FIELD}:
                yield _line(record, _collection, kind, page.items, page.expiries, expires_at_ms), after
            if not after:
                return
            page = None

    async def _list_parts(
        self, record: Record, entries: Entries | None, after: bytes
    ) -> AsyncIterator[list[bytes]]:
        """The positions and values of a list or stream, in parts. Positions stay valid while clients pop."""
        while True:
            is_last, words = entries or (await self._values.entries_after([record], after))[0]
            for first in range(0, len(words), 2 * ELEMENTS):
                yield words[first : first + 2 * ELEMENTS]
                await asyncio.sleep(0)
            if is_last:
                return
            entries, after = None, words[-2]

    # Import.

    async def write(self, bucket: bytes, body: bytes) -> dict[str, int]:
        """Write the keys of some lines into a bucket.

        Returns:
            The number of ``lines``, and the number of those that had ``expired`` and were skipped.
        Raises:
            ProblemError: A line has failed; ``line`` is its number, from 1. Earlier lines are written, and
                later lines may be.
        """
        if count := await self._write_strings(bucket, body):
            return {"lines": count, "expired": 0}
        expired = 0
        part, now_ms = _LineCommands(), self._clock.wall_ms()
        for number, text in _numbered_lines(body):
            try:
                line = _decoded(text)
                line.check(now_ms)
                check_length("a key", key := line.raw(line.key))
                if key in part.keys or part.size >= _PART_BYTES or len(part.writes) >= _PART_COMMANDS:
                    await self._run_all(bucket, part)
                    part, now_ms = _LineCommands(), self._clock.wall_ms()
                count += 1
                if has_passed(line.expires_at_ms, now_ms):
                    expired += 1
                elif line.siblings is None and not (line.metadata or line.content_type):
                    self._add(part, number, line, bucket, key)
                    part.size += len(text)
                else:
                    await self._run_all(bucket, part)
                    part, now_ms = _LineCommands(), self._clock.wall_ms()
                    expired += not await self._write_values(bucket, key, line, now_ms)
            except SadikError as error:
                if isinstance(error, ProblemError) and "line" in error.members:
                    raise
                await self._run_all(bucket, part)
                raise _line_error(number, error) from error
        await self._run_all(bucket, part)
        return {"lines": count, "expired": expired}

    async def _write_strings(self, bucket: bytes, body: bytes) -> int:
        """The fast path for a body that has only strings. Returns their number.

        The result is 0 for another body, and after a failure. The general way then finds the failing line.
        """
        lines = strings_in(body) if len(body) <= min(_STRINGS_BYTES, self._value_bytes_max) else []
        for first in range(0, len(lines), _PART_COMMANDS):
            part = lines[first : first + _PART_COMMANDS]
            if await self._find_refused(bucket, [[b"SET", one.key, one.value] for one in part]):
                return 0
            await asyncio.sleep(0)
        return len(lines)

    def _add(self, part: _LineCommands, number: int, line: ExportLine, bucket: bytes, key: bytes) -> None:
        part.keys.add(key)
        if line.value is None:
            part.writes += [
                (number, one) for one in element_commands(line, bucket, key, self._value_bytes_max)
            ]
            part.expiries += [(number, one) for one in expiry_commands(line, key)]
        else:
            check_length("a value", value := line.raw(line.value), self._value_bytes_max)
            expiry = [] if line.expires_at_ms in NO_EXPIRY else [b"PXAT", str(line.expires_at_ms).encode()]
            part.writes.append((number, [b"SET", key, value, *expiry]))
        if line.expires_at_ms == -1 and self._buckets.properties(bucket).ttl_ms:
            part.expiries.append((number, [b"PERSIST", key]))

    async def _run_all(self, bucket: bytes, part: _LineCommands) -> None:
        """Expiries come second, because a refused line must not make a key of another type expire."""
        failed = await self._first_refused(bucket, part.writes)
        expiries = [one for one in part.expiries if failed is None or one[0] < failed[0]]
        if failed := await self._first_refused(bucket, expiries) or failed:
            raise _line_error(failed[0], failure_of(failed[1]))
        # Let other requests run.
        await asyncio.sleep(0)

    async def _first_refused(
        self, bucket: bytes, commands: Sequence[tuple[int, list[bytes]]]
    ) -> tuple[int, ErrorReply] | None:
        failed = await self._find_refused(bucket, [words for _, words in commands]) if commands else None
        return failed and (commands[failed[0]][0], failed[1])

    async def _write_values(self, bucket: bytes, key: bytes, line: ExportLine, now_ms: int) -> bool:
        """Replace a key's values by siblings or by a value with metadata. False if all have expired."""
        siblings = line.siblings or []
        if line.value is not None:
            siblings = [ExportedValue(line.value, line.expires_at_ms, line.content_type, line.metadata)]
        values = [(line.raw(one.value), one) for one in siblings if not has_passed(one.expires_at_ms, now_ms)]
        if not values:
            return False
        for payload, _ in values:
            check_length("a value", payload, self._value_bytes_max)
        if line.replace:
            ttl_ms = self._buckets.properties(bucket).ttl_ms
            default_ms = now_ms + ttl_ms if ttl_ms else -1
            stored = [
                (
                    payload,
                    one.expires_at_ms or default_ms,
                    encode_metadata(one.content_type, one.metadata.items()),
                )
                for payload, one in values
            ]
            await self._values.replace(bucket, key, stored)
            return True
        context: bytes | None = None
        if self._buckets.is_exact(bucket):
            # There are no siblings, and no reader must see an older value in between.
            values = values[:1]
        else:
            context = (await self._values.read(bucket, key, RequestOptions())).context or None
        for payload, value in reversed(values):
            at_ms = value.expires_at_ms
            ttl_ms = None if at_ms is None or at_ms in NO_EXPIRY else at_ms - now_ms
            await self._values.write(
                bucket,
                key,
                payload,
                context=context,
                metadata=encode_metadata(value.content_type, value.metadata.items()),
                options=RequestOptions(ttl_ms=ttl_ms),
            )
            context = None
        return True


def _numbered_lines(body: bytes) -> Iterator[tuple[int, bytes]]:
    """Lines with their numbers, without empty ones."""
    for number, text in enumerate(utf8_of(body).split(b"\n"), 1):
        if text := text.strip():
            yield number, text


def _decoded(text: bytes) -> ExportLine:
    """Decode one line. Raises InvalidRequest."""
    try:
        return _DECODER.decode(text)
    except DECODE_ERRORS:
        return _decoded_leniently(text)


def _decoded_leniently(text: bytes) -> ExportLine:
    try:
        return from_json(text, ExportLine)
    except InvalidRequest as error:
        raise InvalidRequest(f"this is no line of an export: {error}") from None


def _line_error(number: int, error: SadikError) -> ProblemError:
    """The HTTP error for a failed line, with the line's number."""
    problem = from_error(error, writing=True)
    problem.members["line"] = number
    return problem


def _existing_records(call: Call) -> list[Record]:
    """The records of a command's keys, without those of empty collections."""
    return [record for record in call.records if not record.kind or record.exists]


def _line(record: Record, members: Callable[..., dict[str, Any]], *arguments: Any) -> bytes:
    """Encode the line of a record, in base64 if any of its names and values is not UTF-8.

    ``members`` is called with a ``_Text`` and the ``arguments``, and returns the fields that hold the data.
    """
    try:
        fields = members(bytes.decode, *arguments)
        line = ExportLine(bucket=record.bucket.decode(), key=record.key.decode(), **fields)
    except UnicodeDecodeError:
        fields = members(_as_base64, *arguments)
        line = ExportLine(
            encoding="base64", bucket=_as_base64(record.bucket), key=_as_base64(record.key), **fields
        )
    return _encode(line) + b"\n"


def _as_base64(raw: bytes) -> Any:
    """Leave bytes as they are, because the JSON encoder writes them in base64."""
    return raw


def _values(text: _Text, values: Sequence[versions.Value]) -> dict[str, Any]:
    if len(values) == 1:
        return _value(text, values[0])
    return {"siblings": [ExportedValue(**_value(text, value)) for value in values]}


def _value(text: _Text, value: versions.Value) -> dict[str, Any]:
    fields: dict[str, Any] = {"value": text(value.payload)}
    if value.expires_at_ms >= 0:
        fields["expires_at_ms"] = value.expires_at_ms
    if value.metadata:
        metadata = decode_metadata(value.metadata)
        fields["metadata"] = metadata.fields
        if metadata.content_type != CONTENT_TYPE_DEFAULT:
            fields["content_type"] = metadata.content_type
    return fields


def _collection(
    text: _Text, kind: int, items: Sequence[Any], expiries: Sequence[int], expires_at_ms: int
) -> dict[str, Any]:
    fields: dict[str, Any] = {"expires_at_ms": expires_at_ms if expires_at_ms >= 0 else None}
    if kind == typed.SET:
        return {"set": [text(name) for name in items]} | fields
    pairs = zip(items[::2], items[1::2], strict=True)
    if kind == typed.LIST:
        return {"elements": {position.hex(): text(value) for position, value in pairs}} | fields
    if kind == typed.STREAM:
        return {"stream": {name.hex(): [*map(text, texts_of(value))] for name, value in pairs}} | fields
    if kind == typed.HASH:
        times = dict(zip(items[::2], expiries, strict=False))
        fields["fields_expire_at_ms"] = {text(name): at_ms for name, at_ms in times.items() if at_ms >= 0}
        return {
            "hash": {text(name): text(one) for name, one in pairs if times.get(name) != _MISSING_FIELD}
        } | fields
    return {"sorted_set": {text(name): score_of(score) for name, score in pairs}} | fields
