"""Turns the keys of a Redis into lines of JSON (``api/http/routes/line_format.py``), and back."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from sadik.api.http.routes.line_format import (
    ELEMENTS,
    ExportedValue,
    ExportLine,
    StringLine,
    positions_of,
    score_of,
)
from sadik.commands.core.replies import texts_of
from sadik.commands.handlers.streams.stream_state import read_stream, stream_items
from sadik.errors import CorruptRecord
from sadik.features.collections.stream_records import id_in, is_entry_name
from sadik.kernels import collection_index, digest, hyperloglog, typed, versions
from sadik.node.data import amounts
from sadik.rdb import RdbHash, RdbKey, RdbList, RdbSet, RdbSortedSet, RdbStream, RdbValue
from sadik.rdb.source import finished

_LINE_BYTES: Final = 256 << 10
_encode: Final = msgspec.json.Encoder().encode


def encode_line(line: object) -> bytes:
    """A line of JSON with its newline. Bytes are written in base64."""
    return _encode(line) + b"\n"


def encode_lines(redis_key: RdbKey, now_ms: int) -> list[bytes]:
    """The lines of a key. The first one replaces the key."""
    head: dict[str, Any] = {"encoding": "base64", "key": redis_key.key}
    if redis_key.expires_at_ms is not None:
        head["expires_at_ms"] = redis_key.expires_at_ms
    if isinstance(redis_key.value, bytes):
        head["value"] = redis_key.value
        return [encode_line(head)]
    parts = _parts_of(redis_key.value, now_ms)
    return [encode_line(head | part | {"replace": not number}) for number, part in enumerate(parts)]


def string_line(key: bytes, value: bytes) -> bytes:
    return encode_line(StringLine("base64", key, value))


def _parts_of(value: RdbValue, now_ms: int) -> Iterator[dict[str, Any]]:
    match value:
        case RdbSet(members):
            yield from ({"set": [*part]} for part in line_groups((name, b"") for name in members))
        case RdbSortedSet(scores):
            for part in line_groups((name, b"") for name in scores):
                yield {"sorted_set": {name: score_of(scores[name]) for name in part}}
        case RdbHash(fields, expiries):
            for part in line_groups(fields.items()):
                times = {name: expiries[name] for name in part if name in expiries}
                yield {"hash": part, "fields_expire_at_ms": times} if times else {"hash": part}
        case RdbList(items):
            for part in line_groups(zip(positions_of(len(items)), items, strict=True)):
                yield {"list": {position.hex(): item for position, item in part.items()}}
        case RdbStream():
            for part in line_groups(stream_items(value, now_ms)):
                yield {"stream": {name.hex(): [*texts_of(record)] for name, record in part.items()}}


def line_groups(elements: Iterable[tuple[bytes, bytes]]) -> Iterator[dict[bytes, bytes]]:
    """Split elements into groups that each fit one line."""
    part: dict[bytes, bytes] = {}
    size = 0
    for name, value in elements:
        if len(part) == ELEMENTS or size >= _LINE_BYTES:
            yield part
            part, size = {}, 0
        part[name] = value
        size += len(name) + len(value)
    yield part


def key_of(
    database: int, key: bytes, lines: Sequence[ExportLine], on_loss: Callable[[bytes, str], None]
) -> RdbKey:
    """The key that the lines of an export describe. ``on_loss`` is called for data that Redis cannot hold."""
    line = lines[0]
    if line.siblings:
        payloads = [line.raw(sibling.value) for sibling in line.siblings]
        if all(map(hyperloglog.is_hyperloglog, payloads)):
            with suppress(CorruptRecord):
                return RdbKey(
                    database, key, hyperloglog.union(payloads, ())[0], line.siblings[0].expires_at_ms
                )
        on_loss(key, "older siblings are left out")
    newest: ExportLine | ExportedValue = line.siblings[0] if line.siblings else line
    if newest.value is not None:
        if newest.metadata or newest.content_type:
            on_loss(key, "content types and metadata are left out")
        return RdbKey(database, key, line.raw(newest.value), newest.expires_at_ms)
    elements = {name: value for part in lines for name, value in part.pairs()}
    value: RdbValue
    if line.set is not None:
        value = RdbSet([*elements])
    elif line.sorted_set is not None:
        value = RdbSortedSet({name: float(score) for name, score in elements.items()})
    elif line.hash is not None:
        times = {part.raw(name): at for part in lines for name, at in part.fields_expire_at_ms.items() if at}
        value = RdbHash(elements, times)
    elif line.elements is not None:
        value = RdbList([*elements.values()])
    else:
        value = finished(read_stream(_stream_of(elements)))
        if len(value.entries) > len(set(map(id_in, filter(is_entry_name, elements)))):
            on_loss(key, "stream entries with duplicate IDs were given later IDs")
    return RdbKey(database, key, value, line.expires_at_ms)


def _stream_of(records: dict[bytes, bytes]) -> collection_index.CollectionIndex:
    """A stream in memory, from the values of its records."""
    key = digest.address_name(b"0", b"")
    stream = collection_index.CollectionIndex(key, typed.STREAM, 0, amounts.add_up)
    for element, value in records.items():
        name = digest.name_under(key, typed.STREAM, element)
        stream.put(digest.name_digest(name, b""), name, versions.replace(b"", 1, 1, 0, 0, -1, b"", value))
    return stream
