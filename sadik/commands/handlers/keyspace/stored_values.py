"""Turns the records of a key into a DUMP payload, and back. Large collections take many short steps."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import repeat
from typing import Final

from sadik.commands.core.arguments import check_value_bytes
from sadik.commands.core.call import Call
from sadik.commands.core.command import Handler
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import OK, Reply
from sadik.commands.handlers.datatypes.hyperloglog import merged_payload
from sadik.commands.handlers.datatypes.list_positions import pushed
from sadik.commands.handlers.datatypes.scores import pack
from sadik.commands.handlers.datatypes.whole_collections import (
    STEP,
    Replacement,
    Steps,
    expiries_of,
    reply_handler,
)
from sadik.commands.handlers.streams.stream_state import read_stream, stream_items
from sadik.errors import LimitReached
from sadik.kernels import collection_index as kernel
from sadik.kernels import digest, typed
from sadik.rdb import OversizedRdbError, RdbError, RdbHash, RdbList, RdbSet, RdbSortedSet, RdbStream, RdbValue
from sadik.rdb.reader import is_intact, read_payload
from sadik.rdb.source import ITEM_BYTES
from sadik.rdb.writer import payload_parts
from sadik.storage.engine import NAME_BYTES_MAX

_STEP_BYTES: Final = 1 << 16

_Collection = RdbList | RdbSet | RdbSortedSet | RdbHash | RdbStream


# DUMP.


def dump_steps(call: Call) -> Steps[Handler] | None:
    """The steps that give the payload of the command's key; None if there is no such key."""
    record = call.record
    if not record.kind:
        return _encoded(merged_payload(record)) if record.exists else None
    collection = call.members(record.kind)
    if collection is None:
        return None
    # Other clients may change the collection between two steps, so a large one is copied first.
    return _encoded(collection.above(0, True) if len(collection) >= STEP else collection)


def _encoded(stored: bytes | kernel.CollectionIndex) -> Steps[Handler]:
    value = stored if isinstance(stored, bytes) else (yield from _value_of(stored))
    parts, size = [], 0
    for part in payload_parts(value):
        parts.append(part)
        size += len(part)
        if (size >= _STEP_BYTES or not part) and value is not stored:
            size = 0
            yield
    return reply_handler(b"".join(parts))


def _value_of(collection: kernel.CollectionIndex) -> Steps[RdbValue]:
    """Convert a collection into an RDB value, in steps of ``STEP`` elements."""
    if collection.kind == typed.STREAM:
        return (yield from read_stream(collection))
    if collection.kind == typed.SET:
        return RdbSet(collection.names())
    if collection.kind == typed.HASH:
        return (yield from _hash_of(collection))
    items: list[bytes] = []
    scores: dict[bytes, float] = {}
    for first in range(0, len(collection), STEP):
        if first:
            yield
        stop = min(first + STEP, len(collection))
        if collection.kind == typed.LIST:
            items += [value for _, value in collection.entries(first, stop)]
        else:
            scores.update(collection.range(first, stop))
    return RdbList(items) if items else RdbSortedSet(scores)


def _hash_of(collection: kernel.CollectionIndex) -> Steps[RdbHash]:
    result, cursor = RdbHash({}), 0
    while True:
        cursor, page = collection.page(cursor, STEP)
        result.fields.update(page)
        result.expiries.update(expiries_of(collection, page))
        if not cursor:
            return result
        yield


# RESTORE.


def restore_steps(call: Call, payload: bytes, expires_at_ms: int) -> Steps[Handler]:
    """Check a payload against all limits, and give the handler that replaces the command's key."""
    server, record = call.server, call.record
    write = record.dot_source.actor, record.dot_source.timestamp_above(0)
    value = yield from _decoded(call, payload)
    if isinstance(value, bytes):
        check_value_bytes(server, len(value))
        return partial(_put, value, expires_at_ms)
    kind, items = _elements(value, write, call.now_ms)
    expiries = value.expiries if isinstance(value, RdbHash) else {}
    name_bytes_max = NAME_BYTES_MAX - len(digest.name_under(record.name, kind, b""))
    for count, (name, text) in enumerate(items, 1):
        if len(name) > name_bytes_max:
            raise LimitReached(f"element too long: the limit for this key is {name_bytes_max} bytes")
        check_value_bytes(server, len(text))
        if not count % STEP:
            yield
    _, items = _elements(value, write, call.now_ms)
    return Replacement(record.key, kind, items, expires_at_ms, lambda count: OK, expiries=expiries)


def _decoded(call: Call, payload: bytes) -> Steps[RdbValue]:
    if not is_intact(payload):
        raise CommandError("ERR DUMP payload version or checksum are wrong")
    if payload[0]:
        option, limit = "--collections-bytes-max", call.transaction.cache.bytes_max
    else:
        option, limit = "--value-bytes-max", call.server.value_bytes_max
    try:
        return (yield from read_payload(payload, limit + ITEM_BYTES))
    except OversizedRdbError:
        failure: Exception = LimitReached(f"the value is larger than {limit} bytes ({option})")
    except RdbError as damage:
        failure = CommandError(f"ERR Bad data format: {damage}")
    # An error that is raised outside the except clauses keeps no part of the value in memory.
    raise failure


def _put(value: bytes, expires_at_ms: int, call: Call) -> Reply:
    call.record.put(value, expires_at_ms)
    return OK


def _elements(
    value: _Collection, write: tuple[int, int], now_ms: int
) -> tuple[int, Iterator[tuple[bytes, bytes]]]:
    """The type of a collection, and its records. ``write`` is the dot for a list's positions."""
    if isinstance(value, RdbList):
        return typed.LIST, zip(_positions(*write), value.items, strict=False)
    if isinstance(value, RdbSet):
        return typed.SET, zip(value.members, repeat(b""))
    if isinstance(value, RdbSortedSet):
        return typed.SORTED, ((member, pack(score)) for member, score in value.scores.items())
    if isinstance(value, RdbHash):
        return typed.HASH, iter(value.fields.items())
    return typed.STREAM, stream_items(value, now_ms)


def _positions(actor: int, timestamp: int) -> Iterator[bytes]:
    positions = [b""]
    while True:
        positions = pushed(positions[-1], 16, actor, timestamp, False)
        yield from positions
