"""Imports JSON Lines (``line_format.py``) into a bucket, for ``POST /v1/lines``.

The aim is that each key either gets its new state or keeps its old one. Consecutive lines of one collection
form a single write, which starts only after all of them have been validated. A collection that is too large
for one commit is parsed a second time, and sent to its coordinator page by page
(``commands/handlers/keyspace/imports.py``). The node finishes that even if the client disconnects.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Final

import msgspec
from msgspec.structs import replace

from sadik.api.http.documents.backups import Imported
from sadik.api.http.protocol.bodies import encode_metadata
from sadik.api.http.protocol.problems import ProblemError, from_error
from sadik.api.http.routes.commands import CommandRunner
from sadik.api.http.routes.line_format import (
    LINE_BYTES_MAX,
    NO_EXPIRY,
    RECORD_BYTES,
    Elements,
    ExportedValue,
    ExportLine,
    check_length,
    has_passed,
    long_line_error,
    may_continue,
    stored_elements,
    strings_in,
)
from sadik.api.http.routes.uploads import Upload
from sadik.client.answers import failure_of
from sadik.client.replies import ErrorReply
from sadik.commands.execution.sibling_values import SiblingValues
from sadik.commands.handlers.datatypes.whole_collections import PART_BYTES, PART_ELEMENTS, fits_one_commit
from sadik.commands.handlers.keyspace.dumps import Dump
from sadik.commands.handlers.keyspace.imports import ImportStep
from sadik.decoding import DECODE_ERRORS, from_json, utf8_of
from sadik.env.clock import Clock
from sadik.errors import InvalidRequest, QuorumMissed, SadikError
from sadik.features.collections.stream_records import GROUPS
from sadik.kernels import typed
from sadik.node.buckets.registry import BucketRegistry

FindRefused = Callable[[bytes, Sequence[list[bytes]]], Awaitable[tuple[int, ErrorReply] | None]]
"""Runs commands on a bucket in order, and returns the index and the reply of the first failure."""
_Lines = AsyncGenerator[tuple[int, bytes]]

_BATCH_KEYS: Final = 500
_BATCH_BYTES: Final = 64 << 10
"""Bytes of lines that are parsed or written between two turns of the event loop."""
_STRINGS_BYTES: Final = 1 << 20
"""The largest body that is decoded in one step."""
_DECODER: Final = msgspec.json.Decoder(ExportLine)


@dataclass(frozen=True, slots=True)
class LineImporter:
    """Imports request bodies.

    Attributes:
        run: Runs commands of the Redis protocol.
        value_bytes_max: The longest value that is accepted.
    """

    buckets: BucketRegistry
    values: SiblingValues
    run: CommandRunner
    find_refused: FindRefused
    clock: Clock
    value_bytes_max: int

    def upload(self, bucket: bytes, upload_id: str) -> Upload:
        return Upload(self.values, self.run, bucket, upload_id)

    async def write(
        self,
        bucket: bytes,
        body: bytes,
        upload: Upload | None = None,
        offset: int = 0,
        line_bytes_max: int = LINE_BYTES_MAX,
    ) -> Imported:
        """Write the keys of a body, which may follow the first ``offset`` bytes of an upload.

        Raises:
            ProblemError: A line has failed; ``line`` is its number, from 1. Earlier keys are written, and
                later keys may be.
        """
        if not offset:
            if count := await self._write_strings(bucket, body):
                return {"lines": count, "expired": 0}
            body = utf8_of(body)

        async def chunks() -> AsyncIterator[bytes]:
            if upload is not None:
                async for chunk in upload.chunks(offset):
                    yield chunk
            for first in range(0, len(body), _BATCH_BYTES):
                yield body[first : first + _BATCH_BYTES]

        return await _Import(self, bucket, lambda: _numbered_lines(chunks(), line_bytes_max)).run()

    async def _write_strings(self, bucket: bytes, body: bytes) -> int:
        """The fast path for a body that has only strings. Returns their number.

        The result is 0 for another body, and after a failure. The general path then finds the failing line.
        """
        lines = strings_in(body) if len(body) <= min(_STRINGS_BYTES, self.value_bytes_max) else []
        for first in range(0, len(lines), _BATCH_KEYS):
            batch = lines[first : first + _BATCH_KEYS]
            if await self.find_refused(bucket, [[b"SET", line.key, line.value] for line in batch]):
                return 0
            await asyncio.sleep(0)
        return len(lines)


@dataclass(slots=True)
class _Collection:
    """The consecutive lines of one collection.

    Attributes:
        first, last: The numbers of its first and last line.
        text: Its last line.
        elements, expiries: The content, as long as it fits into one commit.
        count, size: The number and the bytes of all elements.
    """

    key: bytes
    kind: int
    replaces: bool
    first: int
    last: int = 0
    text: bytes = b""
    expires_at_ms: int | None = None
    elements: Elements = field(default_factory=list)
    expiries: dict[bytes, int] = field(default_factory=dict)
    count: int = 0
    size: int = 0


@dataclass(slots=True)
class _Batch:
    """Writes of different keys, keyed by their first line numbers."""

    keys: set[bytes] = field(default_factory=set)
    strings: dict[int, list[bytes]] = field(default_factory=dict)
    pages: dict[int, tuple[bytes, Dump]] = field(default_factory=dict)
    size: int = 0


class _Import:
    """The import of one body. ``read`` starts a new pass over its lines."""

    def __init__(self, importer: LineImporter, bucket: bytes, read: Callable[[], _Lines]) -> None:
        self._importer, self._bucket, self._read = importer, bucket, read
        self._now_ms = importer.clock.wall_ms()
        ttl_ms = importer.buckets.properties(bucket).ttl_ms
        self._default_expiry_ms = self._now_ms + ttl_ms if ttl_ms else -1
        self._counts: Imported = {"lines": 0, "expired": 0}
        self._batch = _Batch()
        self._collection: _Collection | None = None

    async def run(self) -> Imported:
        try:
            async with aclosing(self._read()) as lines:
                async for number, text in lines:
                    try:
                        await self._add_line(number, text)
                    except InvalidRequest as error:
                        raise await self._invalid_line(number, text, error) from None
            await self._end_collection()
        except SadikError:
            await self._write_batch()
            raise
        await self._write_batch()
        return self._counts

    async def _invalid_line(self, number: int, text: bytes, error: InvalidRequest) -> ProblemError:
        """The error for an invalid line. Writes the preceding collection, unless the line is part of it."""
        collection = self._collection
        if collection is None or (collection.last < number and not may_continue(collection.text, text)):
            await self._end_collection()
        elif collection.first < number:
            return _line_error(number, error, "; the earlier lines of this key were not written")
        return _line_error(number, error)

    async def _add_line(self, number: int, text: bytes) -> None:
        line = _decoded(text)
        line.check(self._now_ms)
        check_length("a key", key := line.raw(line.key))
        self._counts["lines"] += 1
        if has_passed(line.expires_at_ms, self._now_ms):
            self._counts["expired"] += 1
            return
        collection, kind = self._collection, line.kind()
        if collection is None or collection.key != key or collection.kind != kind or line.replaces():
            if collection is not None:
                await self._end_collection()
            batch = self._batch
            if key in batch.keys or batch.size >= _BATCH_BYTES or len(batch.keys) >= _BATCH_KEYS:
                await self._write_batch()
            self._batch.keys.add(key)
            collection = self._collection = _Collection(key, kind, line.replaces(), number) if kind else None
        self._batch.size += len(text)
        if collection is None:
            self._add_values(number, key, line)
        else:
            collection.last, collection.text = number, text
            self._add_elements(collection, line)

    def _add_values(self, number: int, key: bytes, line: ExportLine) -> None:
        value_bytes_max, at_ms = self._importer.value_bytes_max, line.expires_at_ms
        overrides_ttl = at_ms == -1 and self._default_expiry_ms != -1
        siblings = line.siblings or []
        if line.value is not None:
            if not (line.metadata or line.content_type or overrides_ttl):
                check_length("a value", value := line.raw(line.value), value_bytes_max)
                expiry = [] if at_ms in NO_EXPIRY else [b"PXAT", str(at_ms).encode()]
                self._batch.strings[number] = [b"SET", key, value, *expiry]
                return
            siblings = [ExportedValue(line.value, at_ms, line.content_type, line.metadata)]
        values = [
            (
                line.raw(sibling.value),
                sibling.expires_at_ms or self._default_expiry_ms,
                encode_metadata(sibling.content_type, sibling.metadata.items()),
            )
            for sibling in reversed(siblings)
            if not has_passed(sibling.expires_at_ms, self._now_ms)
        ]
        for payload, _, _ in values:
            check_length("a value", payload, value_bytes_max)
        if not values:
            self._counts["expired"] += 1
            return
        if len(values) > 1 and self._importer.buckets.is_strong(self._bucket):
            self._counts["siblings_dropped"] = self._counts.get("siblings_dropped", 0) + len(values) - 1
        self._batch.pages[number] = key, Dump(values, step=ImportStep())

    def _add_elements(self, collection: _Collection, line: ExportLine) -> None:
        elements = stored_elements(line, self._bucket, collection.key, self._importer.value_bytes_max)
        collection.count += len(elements)
        collection.size += sum([len(name) + len(payload) for name, payload in elements])
        if line.expires_at_ms is not None:
            collection.expires_at_ms = line.expires_at_ms
        if fits_one_commit(collection.key, collection.count, collection.size):
            collection.elements += elements
            collection.expiries |= line.field_expiries()
        else:
            collection.elements, collection.expiries = [], {}

    def _page(self, collection: _Collection, elements: Elements, expiries: dict[bytes, int]) -> Dump:
        """The page that writes a whole collection."""
        at_ms = collection.expires_at_ms
        # When adding to a key, -1 clears its expiry only if the bucket has a default TTL.
        has_expiry = at_ms not in NO_EXPIRY or (at_ms == -1 and self._default_expiry_ms != -1)
        step = ImportStep(replaces=collection.replaces, sets_expiry=collection.replaces or has_expiry)
        # Coordinators before version 0.7.0 ignore the step, and replace the key if the cursor is 0.
        cursor = 0 if collection.replaces else 1
        at_ms = at_ms or self._default_expiry_ms
        return Dump(
            kind=collection.kind,
            expires_at_ms=at_ms,
            items=elements,
            cursor=cursor,
            expiries=expiries,
            step=step,
        )

    async def _end_collection(self) -> None:
        collection, self._collection = self._collection, None
        if collection is None:
            return
        if len(collection.elements) == collection.count:
            page = self._page(collection, collection.elements, collection.expiries)
            self._batch.pages[collection.first] = collection.key, page
            return
        await self._write_batch()
        await self._write_pages(collection)

    async def _write_batch(self) -> None:
        batch, self._batch = self._batch, _Batch()
        errors: dict[int, SadikError] = {}
        if batch.strings and (
            failed := await self._importer.find_refused(self._bucket, [*batch.strings.values()])
        ):
            errors[[*batch.strings][failed[0]]] = failure_of(failed[1])
        if batch.pages:
            results = await self._importer.values.import_pages(self._bucket, [*batch.pages.values()])
            numbered = zip(batch.pages, results, strict=True)
            errors |= {number: result for number, result in numbered if isinstance(result, SadikError)}
        if errors:
            raise _line_error(first := min(errors), errors[first])
        # Let other requests run.
        await asyncio.sleep(0)

    async def _write_pages(self, collection: _Collection) -> None:
        """Write a collection that needs several commits."""
        key, values = collection.key, self._importer.values
        size = collection.size + collection.count * (RECORD_BYTES + len(key))
        page = self._page(collection, [], {})
        assert page.step is not None
        step = replace(page.step, is_last=False, records=collection.count, size=size)
        groups: Elements = []
        try:
            async for elements, expiries in self._parts_of(collection, groups):
                cleared_at = await values.import_page(
                    self._bucket, key, replace(page, items=elements, expiries=expiries, step=step)
                )
                if step.is_first:
                    page, step = replace(page, cursor=1), replace(step, is_first=False, cleared_at=cleared_at)
            # The consumer groups come last, so that no consumer reads a part of the stream.
            await values.import_page(
                self._bucket, key, replace(page, items=groups, step=replace(step, is_last=True))
            )
        except SadikError as error:
            if step.is_first:
                raise _line_error(collection.first, error) from None
            if _is_out_of_memory(error) and collection.replaces and not step.cleared_at:
                # Delete the partial new key, which a retry cannot complete. After other errors the key is
                # kept, because a retry may already have completed it.
                await self._importer.run(self._bucket, [[b"DEL", key]])
            partly = "; some elements of the key may have been written"
            raise _line_error(collection.first, error, partly, outcome="unknown") from None

    async def _parts_of(
        self, collection: _Collection, groups: Elements
    ) -> AsyncIterator[tuple[Elements, dict[bytes, int]]]:
        """Parse a collection's lines again, and yield its pages. Consumer groups are added to ``groups``."""
        page, expiries, size = Elements(), dict[bytes, int](), 0
        async with aclosing(self._read()) as lines:
            async for number, text in lines:
                if number > collection.last:
                    break
                line = _decoded(text) if number >= collection.first else None
                if line is None or has_passed(line.expires_at_ms, self._now_ms):
                    continue
                times = line.field_expiries()
                for element in stored_elements(
                    line, self._bucket, collection.key, self._importer.value_bytes_max
                ):
                    name, payload = element
                    is_group = collection.kind == typed.STREAM and name.startswith(GROUPS)
                    (groups if is_group else page).append(element)
                    if name in times:
                        expiries[name] = times[name]
                    size += len(name) + len(payload)
                    if len(page) == PART_ELEMENTS or size >= PART_BYTES:
                        yield page, expiries
                        page, expiries, size = [], {}, 0
        yield page, expiries


async def _numbered_lines(chunks: AsyncIterator[bytes], line_bytes_max: int) -> _Lines:
    """The non-empty lines with their numbers. Other requests run between two chunks."""
    number, unfinished = 0, bytearray()
    async for chunk in chunks:
        if not unfinished and chunk.isspace():
            number += chunk.count(b"\n")
        else:
            *lines, rest = chunk.split(b"\n")
            for text in lines:
                number += 1
                if unfinished:
                    unfinished += text
                    text, unfinished = bytes(unfinished), bytearray()
                if stripped := text.strip():
                    yield number, stripped
            unfinished += rest
            if len(unfinished) > line_bytes_max:
                raise _line_error(number + 1, long_line_error(line_bytes_max))
        await asyncio.sleep(0)
    if stripped := bytes(unfinished).strip():
        yield number + 1, stripped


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
        raise InvalidRequest(f"invalid import line: {error}") from None


def _is_out_of_memory(error: SadikError) -> bool:
    """Whether the coordinator or a replica has refused a write for lack of memory."""
    reasons = [reason for _, reason in error.reasons] if isinstance(error, QuorumMissed) else []
    return any("memory is full" in text for text in (str(error), *reasons))


def _line_error(number: int, error: SadikError, consequence: str = "", **members: object) -> ProblemError:
    """The HTTP error for a failed line, with the line's number."""
    problem = from_error(error, writing=True)
    detail = problem.detail.replace("; nothing was done", "" if consequence else "; the key is unchanged")
    members = {**problem.members, **members, "line": number}
    return ProblemError(
        problem.status, problem.code, detail + consequence, members=members, headers=problem.headers
    )
