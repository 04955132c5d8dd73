"""Stream entry ids: parsing, formatting and assignment, and the record names that contain them.

An id is one number here: its milliseconds times 2**64, plus its sequence number.

Each entry is a separate record (``features/collections/stream_records.py``). Its name begins with its id, and
also identifies its writer. So if the two sides of a network partition assign the same id to two entries, both
survive. The value is the RESP array of the fields.

When a stream's newest entry is deleted, a record with an empty name keeps that entry's id. The stream
therefore still exists, and its ids keep increasing.

This module is compiled (``entry_ids.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.commands.core.call import Call
from sadik.commands.core.session import CommandError
from sadik.commands.handlers.datatypes.ordered import Entry, OrderedCollection
from sadik.features.collections import stream_records as records
from sadik.features.collections.stream_records import (
    FIRST_ENTRY,
    ID_BYTES,
    ID_MAX,
    LAST_ID,
    NAME_BYTES,
)
from sadik.kernels import collection_index as kernel
from sadik.kernels import resp
from sadik.node.buckets.properties import has_several_coordinators

_PART_MAX: Final = (1 << 64) - 1
_SEQUENCES: Final = 1 << 64
_NO_NAME: Final = bytes(NAME_BYTES)
_SEQUENCES_OF_NODE: Final = 1_000_000
_BAD_ID: Final = "ERR Invalid stream ID specified as stream command argument"


def parse_id(text: bytes, sequence: int = 0) -> int:
    """An id. ``sequence`` stands for a sequence number that is left out."""
    first, dash, second = text.partition(b"-")
    return _part_of(first) << 64 | (_part_of(second) if dash else sequence)


def parse_bound(text: bytes, is_end: bool) -> int:
    """One end of a range, included. ``(`` before an id excludes the id."""
    if text in (b"-", b"+"):
        return ID_MAX * (text == b"+")
    number = parse_id(text.removeprefix(b"("), _PART_MAX * is_end)
    number += text.startswith(b"(") * (-1 if is_end else 1)
    if not 0 <= number <= ID_MAX:
        raise CommandError(f"ERR invalid {'end' if is_end else 'start'} ID for the interval")
    return number


def _part_of(text: bytes) -> int:
    number = int(text) if text.isdigit() and len(text) <= 20 else -1
    if not 0 <= number <= _PART_MAX:
        raise CommandError(_BAD_ID)
    return number


def id_text(number: int) -> bytes:
    return resp.stream_id(number >> 64, number & _PART_MAX)


def _number_at(name: bytes, first: int) -> int:
    """One of the two numbers of the id in an entry's name."""
    if len(name) < first + 8:
        raise IndexError("the element name is not a stream entry ID")
    number, text = 0, name
    for at in range(first, first + 8):
        number = number << 8 | text[at]
    return number


def id_text_in(name: bytes) -> bytes:
    """The text of the id in an entry's name."""
    return resp.stream_id(_number_at(name, 0), _number_at(name, 8))


def name_above(number: int) -> bytes:
    """Bytes above the names of all entries with this id, and below those of later entries."""
    return number.to_bytes(ID_BYTES, "big") + b"\xff" * (NAME_BYTES + 1)


def first_rank(stream: OrderedCollection) -> int:
    """The rank of the oldest entry. The state records sort before it."""
    return 0 if stream.members is None else stream.members.by_name(FIRST_ENTRY, None)[0]


def last_name_of(collection: kernel.CollectionIndex | None) -> bytes:
    """A name with the greatest id that the stream has had; with 0-0 for a new stream."""
    if collection is None:
        return _NO_NAME
    last = collection.name_at(len(collection) - 1) or _NO_NAME
    if collection.name_at(0) == LAST_ID:
        last = max(last, name_above(parse_id(collection.entries(0, 1)[0][1].split()[2])))
    return last


def last_id_of(collection: kernel.CollectionIndex | None) -> int:
    return records.id_in(last_name_of(collection))


def last_id_record(number: int) -> Entry:
    return LAST_ID, resp.bulk_array([id_text(number)])


def in_own_range(call: Call, name: bytes) -> bytes:
    """Move a new id into this node's range of sequence numbers, if another node may assign ids too.

    XACK and XDEL name an entry by its id alone, so two entries should not share one.
    """
    services = call.server.node
    view, properties = services.batches.view, call.transaction.bucket.properties
    if all(view.up) and not (services.health.degraded_nodes or has_several_coordinators(properties)):
        return name
    # Ranges are assigned round-robin. The first is reserved for a coordinator that sees a healthy cluster.
    number = int.from_bytes(name[8:ID_BYTES]) // _SEQUENCES_OF_NODE
    steps = (view.me + 1 - number) % (len(view.up) + 1)
    sequence = (number + steps) * _SEQUENCES_OF_NODE
    return name[:8] + sequence.to_bytes(8) + name[ID_BYTES:] if steps and sequence <= _PART_MAX else name


def next_name(wanted: bytes, last: bytes, now_ms: int, mark: int) -> bytes:
    """The name of the entry that follows the name ``last``. ``wanted`` is the id argument of XADD."""
    time_ms, sequence = _number_at(last, 0), _number_at(last, 8)
    if wanted == b"*" and now_ms > time_ms:
        return resp.stream_name(now_ms, 0, mark)
    if sequence < _PART_MAX:
        sequence += 1
    elif time_ms < _PART_MAX:
        time_ms, sequence = time_ms + 1, 0
    else:
        raise CommandError("ERR The stream has exhausted the last possible ID, unable to add more items")
    if wanted == b"*":
        return resp.stream_name(time_ms, sequence, mark)
    given = divmod(parse_id(wanted.removesuffix(b"-*")), _SEQUENCES)
    if wanted.endswith(b"-*") and given[0] == time_ms:
        given = time_ms, sequence
    if given < (time_ms, sequence):
        raise CommandError("ERR The ID specified in XADD is equal or smaller than the target stream top item")
    return resp.stream_name(given[0], given[1], mark)
