"""Links each new stream entry into its node's series (``features/collections/stream_records.py``).

A *series* is the entries that one node adds in a row. Each entry names its predecessor, so a consumer group
can detect entries that have not been replicated yet. XADD calls ``link``. A series ends after an hour without
an entry, and its record is deleted when no group needs it any more.

This module is compiled (``stream_series.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.commands.core.call import Call
from sadik.features.collections import stream_records as records
from sadik.features.collections.stream_records import (
    ID_BYTES,
    TAG_BYTES,
    GroupProgress,
    encode_numbers,
    numbers_in,
)
from sadik.ids import TIMESTAMP_LOGIC_BITS
from sadik.kernels import collection_index as kernel
from sadik.kernels import resp, typed
from sadik.node.data.records import Record

_IDLE_MS_MAX: Final = 3_600_000
_ABOVE_TAGS: Final = b"\xff" * TAG_BYTES


def is_settled(call: Call, key_record: Record, written_ms: int) -> bool:
    """True if this node is known to have all writes to a key up to ``written_ms`` (decision 11)."""
    if not call.transaction.needs_quorum:
        return True
    store = call.transaction.store
    proven_ms = max(store.proven, store.horizon) >> TIMESTAMP_LOGIC_BITS
    return not key_record.is_foreign and written_ms + call.server.in_flight_ms < proven_ms


def put_number(call: Call, name: bytes, number: int) -> None:
    call.transaction.element(call.record, typed.STREAM, name).put(encode_numbers((number,)))


def set_entries_added(call: Call, collection: kernel.CollectionIndex, count: int) -> None:
    rest = count - sum(series.added for series in records.series_in(collection).values())
    if rest != records.number_under(collection, records.ADDED):
        put_number(call, records.ADDED, rest)


def link(call: Call, collection: kernel.CollectionIndex | None, name: bytes, last_name: bytes) -> bytes:
    """Add a new entry to this node's series, and return the entry's full name.

    Args:
        name: The entry's id, followed by the tiebreaker of the write. A new series uses that as its tag.
        last_name: A name that begins with the stream's last id.
    """
    key_record, number, now_ms = call.record, int.from_bytes(name[:ID_BYTES]), call.now_ms
    prefix = records.SERIES + key_record.dot_source.actor.to_bytes(8)
    if collection is not None:
        first, stop = collection.by_name(prefix, prefix + _ABOVE_TAGS)
        for own, value in collection.entries(first, stop):
            # This runs for every XADD, so the numbers that do not change are not parsed.
            kept, last_text, added, written = value.split()[2::2]
            last, written_ms = int(last_text), int(written)
            if last < number and now_ms < written_ms + _IDLE_MS_MAX:
                written = b"%d" % now_ms if now_ms > written_ms else written
                value = resp.bulk_array([kept, b"%d" % number, b"%d" % (int(added) + 1), written])
                call.transaction.element(key_record, typed.STREAM, own).put(value)
                return records.linked_name(number, own[-TAG_BYTES:], last)
    if collection is not None:
        _remove_ended(call, collection)
    base, tag = records.id_in(last_name), name[ID_BYTES:]
    value = encode_numbers((base, number, 1, now_ms))
    call.transaction.new_element(key_record, typed.STREAM, prefix + tag).put(value)
    return records.linked_name(number, tag, base)


def _remove_ended(call: Call, collection: kernel.CollectionIndex) -> None:
    """Remove the ended series that are complete on all replicas, unless a group is still reading one."""
    groups = [
        GroupProgress(*numbers_in(value)) for _, value in records.elements_under(collection, records.GROUPS)
    ]
    rest = records.entries_added(collection)
    for tag, series in records.series_in(collection).items():
        end_ms = series.written_ms + _IDLE_MS_MAX
        is_needed = any(
            group.cursor > series.base and group.reached_in(tag, series) < series.last for group in groups
        )
        if is_needed or end_ms > call.now_ms or not is_settled(call, call.record, end_ms):
            rest -= series.added
        else:
            name = records.SERIES + series.actor.to_bytes(8) + tag.to_bytes(TAG_BYTES)
            call.transaction.element(call.record, typed.STREAM, name).delete()
    if rest != records.number_under(collection, records.ADDED):
        put_number(call, records.ADDED, rest)
