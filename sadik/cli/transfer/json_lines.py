"""Reads JSON Lines for ``sadik import``, and groups them into request bodies.

A large collection spans several consecutive lines. A body ends only between two keys, so all of these lines
go into the same body.
"""

from __future__ import annotations

import codecs
import io
import re
from binascii import a2b_base64
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain
from typing import IO, Final, NamedTuple

import msgspec

from sadik.api.http.routes.line_format import LINE_BYTES_MAX, long_line_error, may_continue
from sadik.cli.remote import RemoteError
from sadik.cli.transfer.line_requests import reworded
from sadik.decoding import DECODE_ERRORS, UTF16_MARKS, from_json

_BODY_BYTES: Final = 1 << 20
"""The most bytes of lines in one request. The lines of a larger key are sent alone."""
_HINTS: Final = {
    rb"^\[|^\{$": "each key needs a line of its own, as `jq -c` writes them",
    rb"^[^{]": "an import takes an RDB file, or one JSON object in each line and no other text",
    rb"\}\r\{": "a line must end with a line feed, not with a carriage return alone",
    rb": ?(NaN|-?Infinity)\b": 'JSON has no NaN or Infinity, and infinite scores are "inf" and "-inf"',
}
"""Frequent faults of lines, with their remedies."""


class _LineHead(msgspec.Struct, gc=False):
    """The fields of a line that identify its key, and those that show it is not a collection."""

    bucket: str = ""
    key: str | None = None
    encoding: str = "text"
    value: msgspec.Raw = msgspec.Raw()
    siblings: msgspec.Raw = msgspec.Raw()


class _Line(msgspec.Struct, gc=False):
    """A non-empty line. ``collection`` is its key, or None if the line is complete by itself."""

    number: int
    text: bytes
    bucket: bytes
    collection: bytes | None


_DECODER: Final = msgspec.json.Decoder(_LineHead)


class Body(NamedTuple):
    """The lines of one request. ``numbers`` has their numbers in the file, once they have been read."""

    bucket: bytes
    numbers: list[int]
    lines: Iterable[bytes]


def lines_of(start: bytes, file: IO[bytes]) -> Iterator[bytes]:
    """Lines in UTF-8, also of a file that PowerShell has written in UTF-16. Overlong lines are cut."""
    if start.startswith(UTF16_MARKS):
        with io.TextIOWrapper(file, "utf-16", errors="replace") as text:
            yield from map(str.encode, iter(partial(text.readline, LINE_BYTES_MAX + 1), ""))
    else:
        yield file.readline(LINE_BYTES_MAX + 1).removeprefix(codecs.BOM_UTF8)
        yield from iter(partial(file.readline, LINE_BYTES_MAX + 1), b"")


def bodies_of(lines: Iterable[bytes], bucket: bytes | None) -> Iterator[Body]:
    """Group lines into bodies. Each has one bucket, and all consecutive lines of its collections.

    The caller must consume the lines of a body before it asks for the next one.

    Raises:
        RemoteError: A line is invalid. The complete keys before it have been yielded.
    """
    reader, batch, size = _Reader(lines, bucket), list[_Line](), 0
    try:
        while (line := reader.next_key()) is not None:
            key_lines, key_size = [line], len(line.text)
            while key_size <= _BODY_BYTES and (part := reader.next_part()) is not None:
                key_lines.append(part)
                key_size += len(part.text)
            if batch and (line.bucket != batch[0].bucket or size + key_size > _BODY_BYTES):
                yield _body(batch[0].bucket, batch)
                batch, size = [], 0
            if key_size > _BODY_BYTES:
                # The other lines of a large collection are read while they are sent.
                yield _body(line.bucket, chain(key_lines, iter(reader.next_part, None)))
            else:
                batch += key_lines
                size += key_size
    except RemoteError:
        if batch:
            yield _body(batch[0].bucket, batch)
        raise
    if batch:
        yield _body(batch[0].bucket, batch)


def _body(bucket: bytes, lines: Iterable[_Line]) -> Body:
    numbers: list[int] = []

    def texts() -> Iterator[bytes]:
        for line in lines:
            numbers.append(line.number)
            yield line.text

    return Body(bucket, numbers, texts())


class _Reader:
    """Reads the non-empty lines key by key, with one line of lookahead."""

    def __init__(self, lines: Iterable[bytes], bucket: bytes | None) -> None:
        self._lines = ((number, text) for number, text in enumerate(lines, 1) if text and not text.isspace())
        self._bucket = bucket
        self._last: _Line | None = None
        self._ahead: tuple[int, bytes] | None = None

    def next_key(self) -> _Line | None:
        """The first line of the next key; None at the end. Raises RemoteError."""
        numbered, self._ahead = self._ahead or next(self._lines, None), None
        self._last = numbered and self._parse(*numbered)
        return self._last

    def next_part(self) -> _Line | None:
        """The next line of the current collection; None after its last one.

        Raises:
            RemoteError: The next line is invalid, and may belong to the collection.
        """
        last = self._last
        if last is None or last.collection is None or (numbered := next(self._lines, None)) is None:
            return None
        try:
            line = self._parse(*numbered)
            if (line.bucket, line.collection) == (last.bucket, last.collection):
                return line
        except RemoteError as error:
            if may_continue(last.text, numbered[1].strip()):
                raise reworded(error, f"{error}; the earlier lines of this key were not written") from None
        self._last, self._ahead = None, numbered
        return None

    def _parse(self, number: int, text: bytes) -> _Line:
        if len(text) > LINE_BYTES_MAX:
            raise line_error(number, str(long_line_error(LINE_BYTES_MAX)))
        try:
            head = _head_of(text)
            raw = a2b_base64 if head.encoding == "base64" else str.encode
            bucket = self._bucket or raw(head.bucket)
            collection = None if head.key is None or head.value or head.siblings else raw(head.key)
        except ValueError as error:
            hint = next((f"; {hint}" for mark, hint in _HINTS.items() if re.search(mark, text.strip())), "")
            raise line_error(number, f"not a valid export line: {error}{hint}") from None
        if not bucket:
            raise line_error(number, "missing bucket: add a bucket field or specify --bucket")
        return _Line(number, text, bucket, collection)


def _head_of(text: bytes) -> _LineHead:
    try:
        return _DECODER.decode(text)
    except DECODE_ERRORS:
        return from_json(text, _LineHead)


def line_error(number: int, detail: str, cause: RemoteError | None = None) -> RemoteError:
    """The error for a line, with its number in the file."""
    document = {"code": "ERR", "outcome": "refused"} | (cause.document if cause is not None else {})
    return RemoteError({**document, "detail": f"line {number}: {detail}", "line": number})
