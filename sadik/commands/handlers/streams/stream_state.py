"""Converts a stream to and from Redis' model, for dumps. Import it lazily, like ``sadik.rdb``."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from sadik.commands.core.replies import texts_of
from sadik.commands.handlers.datatypes.whole_collections import STEP, Steps
from sadik.commands.handlers.streams.entry_ids import last_id_of, last_id_record
from sadik.features.collections import stream_records as records
from sadik.features.collections.stream_records import (
    Element,
    GroupProgress,
    PendingEntry,
    encode_numbers,
    id_in,
)
from sadik.kernels import collection_index as kernel
from sadik.kernels import resp
from sadik.rdb.model import EntryId, RdbConsumer, RdbGroup, RdbPending, RdbStream

_TAG: Final = bytes(records.TAG_BYTES)
_SERIES: Final = records.SERIES + bytes(8) + _TAG
"""The series of restored entries. No node has its actor, so none continues it."""


def _pair(number: int) -> EntryId:
    return divmod(number, 1 << 64)


def _number(pair: EntryId) -> int:
    return pair[0] << 64 | pair[1]


def read_stream(collection: kernel.CollectionIndex) -> Steps[RdbStream]:
    """Convert a stream into Redis' model.

    A network partition can leave states that Redis cannot represent. Two rules avoid losing entries: the
    second entry with an id gets the next id, and a group's cursor moves back before its late entries. The
    stream must not change between the steps.
    """
    entries, moved, last = [], {}, 0
    for name, value in records.elements_at(collection, *records.ranks_of_ids(collection)):
        last = min(max(id_in(name), last + 1), records.ID_MAX)
        if last != id_in(name):
            moved[name] = last
        entries.append((_pair(last), list(texts_of(value))))
        if not len(entries) % STEP:
            yield
    groups = []
    for name, value in records.elements_under(collection, records.GROUPS):
        groups.append((yield from _read_group(collection, name, value, moved)))
    return RdbStream(
        entries,
        _pair(max(last, last_id_of(collection))),
        records.entries_added(collection),
        _pair(records.number_under(collection, records.MAX_DELETED)),
        groups,
    )


def _read_group(
    collection: kernel.CollectionIndex, name: bytes, value: bytes, moved: dict[bytes, int]
) -> Steps[RdbGroup]:
    prefix, progress = records.group_prefix(name), GroupProgress(*records.numbers_in(value))
    cursor, entries_read = progress.cursor, progress.entries_read
    for gap in records.all_gaps(collection, prefix, progress):
        for entry, _ in records.elements_at(
            collection, *records.ranks_of_ids(collection, gap.low + 1, gap.high)
        ):
            if records.tag_in(entry) == gap.tag:
                cursor, entries_read = min(cursor, id_in(entry) - 1), -1
                break
    pending: dict[int, RdbPending] = {}
    for rest, numbers in records.elements_under(collection, prefix + records.BY_OWNER):
        if pending and not len(pending) % STEP:
            yield
        delivery = records.pending_in(records.BY_OWNER + rest, numbers)
        number = moved.get(delivery.entry, id_in(delivery.entry))
        pending[number] = RdbPending(
            _pair(number), delivery.consumer, delivery.delivered_ms, delivery.deliveries
        )
    consumers = [
        RdbConsumer(consumer.name, consumer.seen_ms, consumer.active_ms)
        for consumer in records.consumers_in(collection, prefix)
    ]
    return RdbGroup(
        name, _pair(cursor), entries_read, consumers, [pending[pending_id] for pending_id in sorted(pending)]
    )


def stream_items(stream: RdbStream, now_ms: int) -> Iterator[Element]:
    """The records of a stream, as ``Replacement`` takes them.

    The ids must rise. A group comes last, so that no consumer reads a part of the stream.
    """
    yield last_id_record(_number(stream.last_id))
    names = {delivery.id: b"" for group in stream.groups for delivery in group.pending}
    last = 0
    for pair, words in stream.entries:
        name, last = records.linked_name(_number(pair), _TAG, last), _number(pair)
        if pair in names:
            names[pair] = name
        yield name, resp.bulk_array(words)
    yield _SERIES, encode_numbers((0, last, stream.entries_added, now_ms))
    if any(stream.max_deleted_id):
        yield records.MAX_DELETED, encode_numbers((_number(stream.max_deleted_id),))
    for group in stream.groups:
        prefix, start = records.group_prefix(group.name), _number(group.last_id)
        for consumer in group.consumers:
            times = consumer.seen_at_ms, consumer.active_at_ms
            yield prefix + records.CONSUMERS + consumer.name, encode_numbers(times)
        for delivery in group.pending:
            entry = names[delivery.id] or _number(delivery.id).to_bytes(records.ID_BYTES) + _TAG
            restored = PendingEntry(
                entry, delivery.consumer or b"", delivery.delivered_at_ms, delivery.deliveries
            )
            yield from ((name, restored.encode()) for name in restored.names_in(prefix))
        yield records.GROUPS + group.name, GroupProgress(start, group.entries_read, start, now_ms).encode()
