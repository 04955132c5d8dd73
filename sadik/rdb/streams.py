"""Reads and writes streams with their consumer groups.

The entries lie in blocks. A block is an id and a listpack:

    live entries, deleted entries, number of fields, their names, 0
    for each entry: flags, the two differences to the block's id, the fields, the number of these items

An entry with the block's fields has only its values. Another entry has a number, then names and values.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from sadik.kernels import rdb as kernel
from sadik.rdb import format
from sadik.rdb.format import INT64, UINT64_MAX, encode_length, encode_string
from sadik.rdb.model import NO_CONSUMER, EntryId, RdbConsumer, RdbGroup, RdbPending, RdbStream
from sadik.rdb.packed import DISPUTED_LENGTHS, encode_listpack
from sadik.rdb.source import ITEM_BYTES, STEP, RdbSource, Reading

_RAW_ID: Final = struct.Struct(">QQ")
_DELETED: Final = 1
_SAME_FIELDS: Final = 2
_BLOCK_ENTRIES: Final = 100
_BLOCK_BYTES: Final = 4096
_COUNT_MAX: Final = (1 << 63) - 1

_Entry = tuple[EntryId, list[bytes]]
_NO_ENTRY: Final[_Entry] = (0, 0), []


def _implied_reads(stream: RdbStream, last_id: EntryId) -> int:
    """The ``entries_read`` that Redis gives to a group if the file has no counts."""
    if not stream.entries or last_id == stream.last_id:
        return len(stream.entries)
    first = stream.entries[0][0]
    return 0 if last_id < first else 1 if last_id == first else -1


# Reading.


def read_stream(kind: int, source: RdbSource) -> Reading[RdbStream]:
    entries: list[_Entry] = []
    for number in range(source.length()):
        offset, base, items = source.offset, source.string(), source.items(kernel.listpack_items)
        try:
            block = list(_entries_in(source, _RAW_ID.unpack(base), items))
        except (ValueError, IndexError, struct.error):
            raise source.error("corrupt stream block", source.offset - offset) from None
        if any(
            earlier[0] >= later[0]
            for earlier, later in pairwise([entries[-1] if entries else _NO_ENTRY, *block])
        ):
            raise source.error("the ids of a stream are not in ascending order", source.offset - offset)
        entries += block
        if number % 8 == 7:
            yield
    length, stream = source.length(), RdbStream(entries, _id(source), len(entries))
    if kind >= format.STREAM_WITH_COUNTS:
        _first_id, stream.max_deleted_id, stream.entries_added = _id(source), _id(source), _count(source)
    if length != len(entries) or (entries and entries[-1][0] > stream.last_id):
        raise source.error("the length or the last id of a stream does not match its entries")
    for _ in range(source.length()):
        stream.groups.append((yield from _read_group(kind, source, stream)))
        yield
    if len({group.name for group in stream.groups}) < len(stream.groups):
        raise source.error("a stream has a duplicate consumer group")
    if kind >= format.STREAM_WITH_PRODUCERS:
        yield from _skip_producers(source)
    return stream


def _id(source: RdbSource) -> EntryId:
    return source.length(), source.length()


def _count(source: RdbSource) -> int:
    return min(source.length(), _COUNT_MAX)


def _entries_in(source: RdbSource, base: EntryId, items: list[bytes]) -> Iterator[_Entry]:
    if (width := int(items[2])) < 1 or items[3 + width] != b"0":
        raise ValueError
    names, at = items[3 : 3 + width], 4 + width
    names_bytes = sum(map(len, names))
    while at < len(items):
        flags = int(items[at])
        if flags & _SAME_FIELDS:
            # Each use of the entry repeats the names.
            source.reserve(names_bytes)
            stop, words = at + 3 + width, names * 2
            words[::2], words[1::2] = names, items[at + 3 : stop]
        else:
            stop = at + 4 + 2 * max(int(items[at + 3]), 0)
            words = items[at + 4 : stop]
        if not words or int(items[stop]) != stop - at:
            raise ValueError
        if not flags & _DELETED:
            time_ms, sequence = base[0] + int(items[at + 1]), base[1] + int(items[at + 2])
            yield (time_ms & UINT64_MAX, sequence & UINT64_MAX), words
        at = stop + 1


def _read_group(kind: int, source: RdbSource, stream: RdbStream) -> Reading[RdbGroup]:
    group = RdbGroup(source.string(), _id(source))
    source.reserve(6 * ITEM_BYTES)
    read = source.length() if kind >= format.STREAM_WITH_COUNTS else _implied_reads(stream, group.last_id)
    group.entries_read = read if read <= _COUNT_MAX else -1
    unowned: dict[bytes, RdbPending] = {}
    for step in source.steps():
        source.reserve(5 * ITEM_BYTES * len(step))
        for _ in step:
            raw = source.take(_RAW_ID.size)
            entry = unowned[raw] = RdbPending(_RAW_ID.unpack(raw), NO_CONSUMER, source.time(), _count(source))
            if entry.id <= (group.pending[-1].id if group.pending else (0, 0)):
                raise source.error("the ids of a group's pending entries are not in ascending order")
            group.pending.append(entry)
        yield
    consumers: dict[bytes, RdbConsumer] = {}
    for step in source.steps():
        source.reserve(3 * ITEM_BYTES * len(step))
        for _ in step:
            name, seen_at_ms = source.string(), source.time()
            if name in consumers:
                raise source.error("a consumer group has a duplicate consumer")
            active_at_ms = source.time() if kind >= format.STREAM_WITH_ACTIVITY else seen_at_ms
            consumers[name] = RdbConsumer(name, seen_at_ms, active_at_ms)
            yield from _assign(source, unowned, name)
        yield
    if kind >= format.STREAM_WITH_NACKS:
        if unowned:
            consumers.setdefault(NO_CONSUMER, RdbConsumer(NO_CONSUMER, 0, 0))
        yield from _assign(source, unowned, NO_CONSUMER)
    if unowned:
        raise source.error("a pending entry has no consumer")
    group.consumers = list(consumers.values())
    return group


def _assign(source: RdbSource, unowned: dict[bytes, RdbPending], consumer: bytes) -> Reading[None]:
    for step in source.steps():
        for _ in step:
            if (pending := unowned.pop(source.take(_RAW_ID.size), None)) is None:
                raise source.error("a consumer has an entry that is not pending", _RAW_ID.size)
            pending.consumer = consumer
        yield


def _skip_producers(source: RdbSource) -> Reading[None]:
    _duration, _size_max, producers = source.length(), source.length(), source.length()
    if producers:
        source.omitted.append("the ids by which XADD IDMP finds duplicates")
    for _ in range(producers):
        source.skip_string()
        for step in source.steps():
            for _ in step:
                source.skip_string()
                _id(source)
            yield
        yield
    _added, _duplicates = source.length(), source.length()


# Writing.


def stream_type(stream: RdbStream) -> int:
    """The oldest RDB type that can hold all of a stream's state."""
    if any(
        consumer.active_at_ms != consumer.seen_at_ms
        for group in stream.groups
        for consumer in group.consumers
    ):
        return format.STREAM_WITH_ACTIVITY
    is_whole = stream.entries_added == len(stream.entries) and not any(stream.max_deleted_id)
    if is_whole and all(
        group.entries_read == _implied_reads(stream, group.last_id) for group in stream.groups
    ):
        return format.STREAM
    return format.STREAM_WITH_COUNTS


def has_disputed_length(stream: RdbStream) -> bool:
    """Whether the bytes of a stream depend on ``short_sizes``."""
    return any(not DISPUTED_LENGTHS.isdisjoint(map(len, words)) for _, words in stream.entries)


def _lengths(*numbers: int) -> bytes:
    return b"".join(map(encode_length, numbers))


def stream_parts(kind: int, stream: RdbStream, short_sizes: bool) -> Iterator[bytes]:
    """The bytes of a stream. Each part takes a few milliseconds at most, and may be empty."""
    entries, size = stream.entries, 0
    starts: list[int] = []
    for at, (_, words) in enumerate(entries):
        if not starts or at - starts[-1] == _BLOCK_ENTRIES or size >= _BLOCK_BYTES:
            starts.append(at)
            size = 0
        size += sum(map(len, words))
        if at % STEP == STEP - 1:
            yield b""
    yield encode_length(len(starts))
    for first, stop in pairwise([*starts, len(entries)]):
        yield _block(entries[first:stop], short_sizes)
    yield _lengths(len(entries), *stream.last_id)
    if kind >= format.STREAM_WITH_COUNTS:
        yield _lengths(*(entries[0][0] if entries else (0, 0)), *stream.max_deleted_id, stream.entries_added)
    yield encode_length(len(stream.groups))
    for group in stream.groups:
        yield from _group_parts(kind, group)


def _block(entries: Sequence[_Entry], short_sizes: bool) -> bytes:
    base, names = entries[0][0], entries[0][1][::2]
    items: list[bytes | int] = [len(entries), 0, len(names), *names, 0]
    for (time_ms, sequence), words in entries:
        differences = time_ms - base[0], (sequence - base[1]) & UINT64_MAX
        if words[::2] == names:
            items += (_SAME_FIELDS, *differences, *words[1::2], 3 + len(names))
        else:
            items += (0, *differences, len(words) // 2, *words, 4 + len(words))
    return encode_string(_RAW_ID.pack(*base)) + encode_string(encode_listpack(items, short_sizes))


def _group_parts(kind: int, group: RdbGroup) -> Iterator[bytes]:
    read = [group.entries_read & UINT64_MAX] if kind >= format.STREAM_WITH_COUNTS else []
    yield encode_string(group.name) + _lengths(*group.last_id, *read, len(group.pending))
    owned: dict[bytes, list[bytes]] = {}
    for first in range(0, len(group.pending), STEP):
        parts: list[bytes] = []
        for entry in group.pending[first : first + STEP]:
            raw = _RAW_ID.pack(*entry.id)
            owned.setdefault(entry.consumer, []).append(raw)
            parts += raw, INT64.pack(entry.delivered_at_ms), encode_length(entry.deliveries)
        yield b"".join(parts)
    # Redis refuses a pending entry whose consumer is not listed.
    consumers = {consumer.name: consumer for consumer in group.consumers}
    consumers |= {name: RdbConsumer(name, 0, 0) for name in owned if name not in consumers}
    yield encode_length(len(consumers))
    for name, consumer in consumers.items():
        times, ids = INT64.pack(consumer.seen_at_ms), owned.get(name, [])
        if kind >= format.STREAM_WITH_ACTIVITY:
            times += INT64.pack(consumer.active_at_ms)
        yield b"".join([encode_string(name), times, encode_length(len(ids)), *ids])
