"""Internal commands with which nodes transfer a key to another name or bucket.

SADIK.DUMP reads a key, SADIK.FILL and SADIK.ADD write it, and SADIK.DROP removes what was read. A large
collection travels in pages (``Dump``). ``transfers.py`` uses them for MOVE, COPY and RENAME.

A key keeps its siblings, their metadata and its expiry, as with COPY. A strongly consistent bucket has no
siblings. It stores the value that GET returns, or else the newest value that has survived a concurrent
delete.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec import field
from msgspec.structs import replace

from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.error_replies import raise_if_error
from sadik.commands.core.services import Services
from sadik.commands.core.session import Session
from sadik.commands.core.values import Reply
from sadik.commands.execution.admission import job_of
from sadik.commands.handlers.datatypes.hyperloglog import merged_payload
from sadik.commands.handlers.datatypes.whole_collections import (
    PART_BYTES,
    PART_ELEMENTS,
    Replacement,
    expiries_of,
    last_reply,
    stored_page,
    stored_payload,
    take,
)
from sadik.commands.handlers.keyspace.imports import ImportStep, store_page
from sadik.comms.messages import Packed, decoded, encode
from sadik.errors import InvalidRequest, ProtocolError
from sadik.features.transactions.interface import LIST_READER, ONE_NODE, REPLICA
from sadik.kernels import typed, versions
from sadik.node.data.records import Record

_ENTRIES_BYTES: Final = 2 << 20
_LONG_AGO_MS: Final = 1
"""An expiry in the distant past, for a placeholder value that hides the older siblings."""

Sibling = tuple[bytes, int, bytes]
"""The payload, the expiry and the metadata of a value."""


class Dump(Packed, array_like=True, frozen=True):
    """The values of a key, or a page of its elements.

    Attributes:
        values: The siblings, the newest last.
        cursor: The cursor of this page; 0 for the first one.
        following: The cursor of the next page, or 0.
        fingerprint: The fingerprint of the whole collection.
        ends: The first and the last position of a list or a stream.
        expiries: By name, the expiries of the fields that expire.
        is_hidden: A newer concurrent write is a delete or has expired, so only reads that return siblings see
            the values.
        single: The value to store in a bucket without siblings; empty for none. None means the newest
            sibling.
        step: Set if the page belongs to an import.
    """

    values: Sequence[Sibling] = ()
    kind: int = 0
    expires_at_ms: int = 0
    items: Sequence[tuple[bytes, bytes]] = ()
    cursor: int = 0
    following: int = 0
    fingerprint: int = 0
    ends: tuple[bytes, bytes] | None = None
    expiries: dict[bytes, int] = field(default_factory=dict)
    is_hidden: bool = False
    single: Sequence[Sibling] | None = None
    step: ImportStep | None = None

    def without_siblings(self) -> Dump:
        """The key as a strongly consistent bucket stores it."""
        values = self.values[-1:] if self.single is None else self.single
        return replace(self, values=values, is_hidden=False, single=None)


class PageChanges(Packed, array_like=True, frozen=True):
    """The elements of a page whose payloads or expiries have changed since, and those that are gone."""

    changed: Sequence[tuple[bytes, bytes]] = ()
    gone: Sequence[bytes] = ()
    is_whole: bool = False
    expiries: dict[bytes, int] = field(default_factory=dict)


def _values_of(record: Record) -> list[Sibling]:
    return [
        (sibling.payload, sibling.expires_at_ms, sibling.metadata) for sibling in reversed(record.siblings())
    ]


def _single_value(record: Record, values: list[Sibling]) -> list[Sibling] | None:
    """The field ``Dump.single`` of a string."""
    if not record.exists:
        newest = max(versions.decode(record.encoded)[1], key=lambda sibling: sibling.stamp)
        # A key that has expired must not come back with an older value.
        return None if newest.flags == versions.TOMBSTONE and newest.kind != typed.EXPIRED else []
    if len(values) > 1:
        # If the bucket's resolver is unavailable, the newest value wins.
        with suppress(InvalidRequest):
            if (merged := merged_payload(record)) != values[-1][0]:
                return [(merged, *values[-1][1:])]
    return None


def dump(call: Call) -> Reply:
    """SADIK.DUMP key cursor: a ``Dump``, or null if the key does not exist."""
    record, cursor = call.record, int(call.arguments[2])
    if not record.kind:
        if not (values := _values_of(record)):
            return None
        return encode(Dump(values, is_hidden=not record.exists, single=_single_value(record, values)))
    if (collection := call.members(record.kind)) is None:
        return None
    count = min(PART_ELEMENTS, max(1, PART_BYTES * len(collection) // collection.bytes_whole()))
    following, items = stored_page(collection, cursor, count)
    ends = None
    if record.kind in (typed.LIST, typed.STREAM):
        ends = collection.name_at(0), collection.name_at(len(collection) - 1)
    metadata = collection.fingerprint, ends, expiries_of(collection, items)
    return encode(Dump((), record.kind, record.expires_at_ms, items, cursor, following, *metadata))


def entries(call: Call) -> Reply:
    """SADIK.ENTRIES key kind position: 1 if this is the last page, then the later positions and values."""
    kind, after = int(call.arguments[2]), call.arguments[3]
    if kind < typed.LIST or (collection := call.members(kind)) is None:
        return [1]
    first = collection.by_name(after, None, True)[0] if after else 0
    stop = first + 1 + _ENTRIES_BYTES * len(collection) // collection.bytes_whole()
    return [
        int(stop >= len(collection)),
        *(word for entry in collection.entries(first, stop) for word in entry),
    ]


def fill(call: Call) -> Reply:
    """SADIK.FILL key dump [NX]. The first page replaces the key. Null if NX finds the key."""
    incoming, record = decoded(call.arguments[2], Dump), call.record
    if len(call.arguments) > 3 and record.exists:
        return None
    if len(call.arguments) == 3:
        call.transaction.note_unconditional_write()
    if incoming.kind and incoming.step is not None:
        return store_page(
            call, incoming.step, incoming.kind, incoming.expires_at_ms, incoming.items, incoming.expiries
        )
    if incoming.kind and 0 <= incoming.expires_at_ms <= call.now_ms:
        # The key has expired in transit. Its earlier pages have the same expiry.
        if not incoming.cursor and record.exists:
            record.delete()
        return 0
    if incoming.kind:
        page = incoming.kind, incoming.items, incoming.expires_at_ms
        return Replacement(record.key, *page, done=incoming.cursor > 0, expiries=incoming.expiries)(call)
    if call.replication.is_linearizable:
        incoming = incoming.without_siblings()
    for number, (payload, expires_at_ms, metadata) in enumerate(incoming.values):
        record.put(payload, expires_at_ms, metadata=metadata, covers=() if number else None)
    if incoming.is_hidden and incoming.single is None:
        record.delete(covers=())
    elif incoming.is_hidden:
        record.put(b"", _LONG_AGO_MS, covers=())
    return len(incoming.values)


def drop(call: Call) -> Reply:
    """SADIK.DROP key dump: removes the elements of a page, and answers their ``PageChanges``.

    A collection that still has the dump's fingerprint is deleted as a whole. A string is deleted only if the
    dump contains all of its values.
    """
    copied, record = decoded(call.arguments[2], Dump), call.record
    if not copied.kind:
        values = set() if record.kind else set(_values_of(record))
        if is_whole := bool(values) and values.issubset(copied.values):
            record.delete()
        return encode(PageChanges(is_whole=is_whole))
    collection = call.members(copied.kind) if record.kind == copied.kind else None
    if collection is not None and collection.fingerprint == copied.fingerprint:
        call.transaction.delete(record)
        return encode(PageChanges(is_whole=True))
    now = {name: None if collection is None else stored_payload(collection, name) for name, _ in copied.items}
    expiries = {} if collection is None else expiries_of(collection, copied.items)
    if names := [name for name, payload in now.items() if payload is not None]:
        take(call, record, names)
    changed = [
        (name, current)
        for name, payload in copied.items
        if (current := now[name]) is not None
        and (current != payload or expiries.get(name) != copied.expiries.get(name))
    ]
    return encode(
        PageChanges(changed, [name for name, payload in now.items() if payload is None], False, expiries)
    )


_ROW: Final = (1, 1, 1, "sadik", "0.3.0")
_WRITE: Final = ("write", "noscript")

DUMP: Final = Command(
    "sadik.dump", 3, ("readonly", "noscript"), *_ROW, "Reads one page of a key.", dump, need=LIST_READER
)
FILL: Final = Command(
    "sadik.fill", -3, _WRITE, *_ROW, "Writes a page of a moved key.", fill, combine=last_reply
)
ADD: Final = Command(
    "sadik.add", -3, (*_WRITE, "denyoom"), *_ROW, "Writes a page of a copied key.", fill, combine=last_reply
)
"""FILL for a copy, whose source stays. It adds data, so a node at its memory limit rejects it."""
DROP: Final = Command("sadik.drop", 3, _WRITE, *_ROW, "Removes a transferred page.", drop, need=ONE_NODE)
ENTRIES: Final = Command(
    "sadik.entries", 4, DUMP.flags, *_ROW, "Reads elements of a key.", entries, need=REPLICA
)
ROWS: Final = (DUMP, ENTRIES, FILL, ADD, DROP)
"""Only nodes send these commands."""


def dump_in(reply: Reply) -> Dump | None:
    """The page in a reply of SADIK.DUMP. Only a null says that the key does not exist.

    Raises:
        CommandError: The reply is an error.
        ProtocolError: The reply is no page.
    """
    if raise_if_error(reply) is None:
        return None
    if not isinstance(reply, bytes):
        raise ProtocolError("another node sent a malformed reply to SADIK.DUMP")
    return decoded(reply, Dump)


async def run_each(
    server: Services, session: Session, command: Command, arguments: Sequence[Sequence[bytes]]
) -> list[Reply]:
    """Run an internal command once for each list of arguments, and return the replies."""
    jobs = [job_of(session, command, [command.word.upper(), *operands]) for operands in arguments]
    return await server.executor.run_jobs(session, jobs)
