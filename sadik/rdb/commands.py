"""Generates the Redis commands that recreate a key with a given value."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from typing import Final

from sadik.rdb.model import RdbHash, RdbList, RdbSet, RdbSortedSet, RdbStream, RdbValue

COMMAND_ELEMENTS: Final = 512
COMMAND_BYTES: Final = 256 * 1024

_ID: Final = b"%d-%d"
_FILLER: Final = [b"", b""]


def commands_of(key: bytes, value: RdbValue, expires_at_ms: int | None = None) -> Iterator[list[bytes]]:
    """Yield the commands that replace a key. They must run in order, and the sequence may be repeated.

    A command has at most ``COMMAND_ELEMENTS`` elements. Only a single element exceeds ``COMMAND_BYTES``.
    No command sets the time at which a stream's consumer was last seen. A stream's counts need Redis 7.
    """
    expiry = None if expires_at_ms is None else b"%d" % max(expires_at_ms, 1)
    if isinstance(value, bytes):
        yield [b"SET", key, value] if expiry is None else [b"SET", key, value, b"PXAT", expiry]
        return
    yield [b"DEL", key]
    if isinstance(value, RdbList):
        yield from ([b"RPUSH", key, *words] for words in _command_chunks(zip(value.items)))
    elif isinstance(value, RdbSet):
        yield from ([b"SADD", key, *words] for words in _command_chunks(zip(value.members)))
    elif isinstance(value, RdbSortedSet):
        pairs = ((b"%r" % score, member) for member, score in value.scores.items())
        yield from ([b"ZADD", key, *words] for words in _command_chunks(pairs))
    elif isinstance(value, RdbHash):
        yield from _hash_commands(key, value)
    else:
        yield from _stream_commands(key, value)
    if expiry is not None:
        yield [b"PEXPIREAT", key, expiry]


def _command_chunks(elements: Iterable[Sequence[bytes]]) -> Iterator[list[bytes]]:
    """The words of the elements, in one list for each command."""
    words: list[bytes] = []
    count = total = 0
    for element in elements:
        size = sum(map(len, element))
        if words and (count == COMMAND_ELEMENTS or total + size > COMMAND_BYTES):
            yield words
            words, count, total = [], 0, 0
        words += element
        count += 1
        total += size
    if words:
        yield words


def _hash_commands(key: bytes, value: RdbHash) -> Iterator[list[bytes]]:
    yield from ([b"HSET", key, *words] for words in _command_chunks(value.fields.items()))
    by_time: dict[int, list[bytes]] = {}
    for name, at_ms in value.expiries.items():
        by_time.setdefault(at_ms, []).append(name)
    for at_ms, names in by_time.items():
        for words in _command_chunks(zip(names)):
            yield [b"HPEXPIREAT", key, b"%d" % at_ms, b"FIELDS", b"%d" % len(words), *words]


def _stream_commands(key: bytes, stream: RdbStream) -> Iterator[list[bytes]]:
    # XCLAIM takes only entries that exist. So a deleted entry that is pending is added, and removed again.
    pending = {entry.id for group in stream.groups for entry in group.pending}
    deleted = sorted(pending.difference(entry_id for entry_id, _ in stream.entries))
    for entry_id, words in merge(stream.entries, ((deleted_id, _FILLER) for deleted_id in deleted)):
        yield [b"XADD", key, _ID % entry_id, *words]
    if not stream.entries and not deleted:
        yield [b"XADD", key, b"MAXLEN", b"0", b"0-1", *_FILLER]
    for group in stream.groups:
        read = [b"ENTRIESREAD", b"%d" % group.entries_read] if group.entries_read >= 0 else []
        yield [b"XGROUP", b"CREATE", key, group.name, _ID % group.last_id, *read]
        for consumer in group.consumers:
            yield [b"XGROUP", b"CREATECONSUMER", key, group.name, consumer.name]
        for entry in group.pending:
            claim = [b"XCLAIM", key, group.name, entry.consumer, b"0", _ID % entry.id]
            counts = [b"TIME", b"%d" % entry.delivered_at_ms, b"RETRYCOUNT", b"%d" % entry.deliveries]
            yield [*claim, *counts, b"FORCE", b"JUSTID"]
    # XDEL raises the stream's maximum deleted id, so placeholders before the first entry are trimmed instead.
    inner = [deleted_id for deleted_id in deleted if stream.entries and deleted_id > stream.entries[0][0]]
    yield from (
        [b"XDEL", key, *words] for words in _command_chunks((_ID % deleted_id,) for deleted_id in inner)
    )
    if len(inner) < len(deleted):
        yield [b"XTRIM", key, b"MAXLEN", b"%d" % len(stream.entries)]
    counts = [b"ENTRIESADDED", b"%d" % stream.entries_added, b"MAXDELETEDID", _ID % stream.max_deleted_id]
    is_whole = 0 < len(stream.entries) == stream.entries_added and not deleted
    # Redis 6 lacks these options.
    needs_counts = not is_whole or any(stream.max_deleted_id)
    yield [b"XSETID", key, _ID % stream.last_id, *(counts if needs_counts else ())]
