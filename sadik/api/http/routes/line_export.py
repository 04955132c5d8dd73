"""Exports a bucket as JSON Lines (``line_format.py``), one page per ``GET /v1/lines``.

A page starts at a ``cursor``, which is a position in the bucket's key order. If the previous page ended
inside a large collection, ``within`` says where in that collection to resume.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from sadik.api.http.documents.backups import Imported
from sadik.api.http.protocol.bodies import CONTENT_TYPE_DEFAULT, decode_metadata
from sadik.api.http.protocol.paths import escape
from sadik.api.http.routes.commands import CommandRunner, run_or_raise
from sadik.api.http.routes.line_format import (
    ELEMENTS,
    ExportedValue,
    ExportLine,
    score_of,
)
from sadik.api.http.routes.line_import import FindRefused, LineImporter
from sadik.commands.core.replies import texts_of
from sadik.commands.execution.sibling_values import Entries, SiblingValues
from sadik.errors import LimitReached, SadikError
from sadik.kernels import typed
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.keyspace.cursors import cursor_at, position_of
from sadik.node.keyspace.listing import BucketLister
from sadik.node.keyspace.pauses import being_converted
from sadik.node.quorums.options import RequestOptions

if TYPE_CHECKING:
    from sadik.commands.core.call import Call
    from sadik.env.clock import Clock
    from sadik.kernels import versions
    from sadik.node.data.records import Record

_Text = Callable[[bytes], Any]
"""Prepares a name or a value for the JSON encoder."""

PAGE_KEYS: Final = 1000
PAGE_BYTES: Final = 4 << 20
"""A page ends once its lines have this many bytes."""
_WHOLE_BYTES_MAX: Final = 1 << 30
PART_KEYS: Final = 100
"""Keys that are read at once, in about 3 ms."""
_FIRST_ELEMENTS: Final = 100
_ENTRIES_KEYS: Final = 16
"""The most lists and streams that are read at once."""
_ENTRIES_BYTES: Final = 1 << 20
_MISSING_FIELD: Final = -2
"""The reply of HPEXPIRETIME for a field that was deleted after its scan."""
_encode: Final = msgspec.json.Encoder().encode
_SCANS: Final = {typed.SET: b"SSCAN", typed.HASH: b"HSCAN", typed.SORTED: b"ZSCAN"}


class _ScannedPage(NamedTuple):
    """A reply of SSCAN, HSCAN or ZSCAN, and the reply of HPEXPIRETIME for its fields."""

    cursor: bytes
    items: list[Any]
    expiries: list[int]


class Lines:
    """Reads the pages of an export, and holds the ``importer``. See ``LineImporter`` for arguments."""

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
        self.importer = LineImporter(buckets, values, run, find_refused, clock, value_bytes_max)

    async def write(self, bucket: bytes, body: bytes) -> Imported:
        """Import a body (``LineImporter.write``)."""
        return await self.importer.write(bucket, body)

    async def page(self, bucket: bytes, cursor: int) -> tuple[bytes, int]:
        """``part`` for a client that needs all lines of a key in one page."""
        return (await self.part(bucket, cursor, None))[:2]

    async def part(self, bucket: bytes, cursor: int, within: bytes | None) -> tuple[bytes, int, bytes]:
        """Some lines, and the ``cursor`` and ``within`` of the next part. At the end they are 0 and empty.

        Args:
            within: The digest and kind of the collection at the cursor, followed by the position at which to
                resume it. If None, a page never ends inside a collection.

        Raises:
            SadikError: A key could not be read, or a conversion has moved the keys. No key is silently
                skipped.
        """
        order, page = self.key_order(bucket), await self._page(bucket, cursor, within)
        if self.key_order(bucket) != order or self._buckets.get(bucket).stops_reads:
            raise being_converted(bucket)
        return page

    def key_order(self, bucket: bytes) -> str:
        """A tag that is the same for all pages of an export, unless a conversion invalidates the cursor."""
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
                    prefix = record.digest + bytes((record.kind,))
                    after = within and (within[len(prefix) :] if within.startswith(prefix) else b"")
                    page = None if after else first_pages.get(record.key)
                    key_lines, reached = await self._collection_lines(record, page, after)
                    if reached:
                        return b"".join(lines + key_lines), self._cursor_of(record), prefix + reached
                else:
                    values = record.siblings()
                    key_lines = [_line(record, _values, values)] if values else []
                lines += key_lines
                size += sum(map(len, key_lines))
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
        first_entries: dict[bytes, Entries] = {}
        size = 0
        while size < _ENTRIES_BYTES and (
            batch := wanted[len(first_entries) :][: min(len(first_entries) + 1, _ENTRIES_KEYS)]
        ):
            for record, entries in zip(batch, await self._values.entries_after(batch, b""), strict=True):
                first_entries[record.key] = entries
                size += sum(map(len, entries.words))
        return first_entries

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
                        raise LimitReached(
                            "the collection is too large for one page; restart the export with 'cursor=0:' "
                            "to split it across pages"
                        )
        except LimitReached as error:
            raise LimitReached(f"key {escape(record.key[:200])}: {error}") from error
        return lines, b""

    async def _elements(
        self, record: Record, page: _ScannedPage | Entries | None, after: bytes
    ) -> AsyncGenerator[tuple[bytes, bytes]]:
        """Yield each line of a collection with its resume position. ``page`` is a prefetched first page."""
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
            "hash": {text(name): text(value) for name, value in pairs if times.get(name) != _MISSING_FIELD}
        } | fields
    return {"sorted_set": {text(name): score_of(score) for name, score in pairs}} | fields
