"""Reads a file of JSON Lines for an import, and cuts it into request bodies between two keys."""

from __future__ import annotations

import codecs
import io
import re
from binascii import a2b_base64
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain, groupby
from operator import itemgetter
from typing import IO, Final, NamedTuple

import msgspec

from sadik.api.http.line_format import LINE_BYTES_MAX, LONG_LINE, may_continue
from sadik.cli.remote import RemoteError
from sadik.decoding import DECODE_ERRORS, UTF16_MARKS, from_json
from sadik.errors import InvalidRequest, LimitReached

_BODY_BYTES: Final = 1 << 20
"""The most bytes of lines in one request. The lines of a larger key are sent alone."""
_HINTS: Final = {
    rb"^\[|^\{$": "each key needs a line of its own, as `jq -c` writes them",
    rb"^[^{]": "an import takes an RDB file, or one JSON object in each line and no other text",
    rb"\}\r\{": "a line must end with a line feed, not with a carriage return alone",
    rb": ?(NaN|-?Infinity)\b": 'JSON has no NaN or Infinity, and infinite scores are "inf" and "-inf"',
}
"""Frequent faults of lines, with their remedies."""

_Line = tuple[bytes, object, int, bytes]
"""The bucket, key, number and text of a line."""


class _LineHead(msgspec.Struct):
    """The fields of a line that name its key."""

    bucket: str = ""
    key: str | None = None
    encoding: str = "text"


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
    """Group lines into bodies. Each has one bucket, and all consecutive lines of its keys.

    Raises:
        RemoteError: A line is invalid. The complete keys before it have been yielded.
    """
    name, numbers, texts, size = b"", list[int](), list[bytes](), 0
    try:
        for (target, _), group in groupby(_parsed(lines, bucket), itemgetter(0, 1)):
            own: list[_Line] = []
            own_size = 0
            for line in group:
                own.append(line)
                if (own_size := own_size + len(line[3])) > _BODY_BYTES:
                    break
            if texts and (target != name or size + own_size > _BODY_BYTES):
                yield Body(name, numbers, texts)
                numbers, texts, size = [], [], 0
            if own_size > _BODY_BYTES:
                read: list[int] = []
                yield Body(target, read, _texts(chain(own, group), read))  # noqa: B031
                continue
            name, size = target, size + own_size
            for _, _, number, text in own:
                numbers.append(number)
                texts.append(text)
    except RemoteError:
        if texts:
            yield Body(name, numbers, texts)
        raise
    if texts:
        yield Body(name, numbers, texts)


def _texts(lines: Iterable[_Line], numbers: list[int]) -> Iterator[bytes]:
    for _, _, number, text in lines:
        numbers.append(number)
        yield text


def _parsed(lines: Iterable[bytes], bucket: bytes | None) -> Iterator[_Line]:
    """The non-empty lines. Raises RemoteError at an invalid one."""
    previous = b""
    for number, text in enumerate(lines, 1):
        if text.isspace() or not text:
            continue
        try:
            name, key = _address(text, bucket)
        except InvalidRequest as error:
            if not may_continue(previous, text.strip()):
                # This ends the group of the previous key, which is complete.
                yield b"", None, number, b""
            raise line_error(number, str(error)) from None
        yield name, number if key is None else key, number, text
        previous = text


def _address(text: bytes, bucket: bytes | None) -> tuple[bytes, bytes | None]:
    """The target bucket and the key of a line. Raises InvalidRequest."""
    if len(text) > LINE_BYTES_MAX:
        raise LimitReached(LONG_LINE)
    try:
        head = _head_of(text)
        raw = a2b_base64 if head.encoding == "base64" else str.encode
        name, key = bucket or raw(head.bucket), None if head.key is None else raw(head.key)
    except ValueError as error:
        hint = next((f"; {advice}" for mark, advice in _HINTS.items() if re.search(mark, text.strip())), "")
        raise InvalidRequest(f"this is no line of an export: {error}{hint}") from None
    if not name:
        raise InvalidRequest("it names no bucket, and --bucket is not given")
    return name, key


def _head_of(text: bytes) -> _LineHead:
    try:
        return _DECODER.decode(text)
    except DECODE_ERRORS:
        return from_json(text, _LineHead)


def line_error(number: int, detail: str, cause: RemoteError | None = None) -> RemoteError:
    """The error for a line, with its number in the file."""
    document = {"code": "ERR", "outcome": "refused"} | (cause.document if cause is not None else {})
    return RemoteError({**document, "detail": f"line {number}: {detail}", "line": number})
