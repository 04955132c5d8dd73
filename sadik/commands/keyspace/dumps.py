"""Commands by which nodes carry a key to another name or bucket. A large collection travels page by page.

A key keeps its siblings, their metadata and its expiry, as with COPY. An exact bucket has no siblings, and
takes the value that GET shows, or else the newest value that a concurrent delete has spared.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec import field
from msgspec.structs import replace

from sadik.commands.admission import job_of
from sadik.commands.call import Call
from sadik.commands.command import Command
from sadik.commands.datatypes.hyperloglog import merged_payload
from sadik.commands.datatypes.whole_collections import (
    PART_BYTES,
    PART_ELEMENTS,
    Replacement,
    expiries_of,
    last_reply,
    stored_page,
    stored_payload,
    take,
)
from sadik.commands.error_replies import raise_if_error
from sadik.commands.keyspace.imports import ImportStep, store_page
from sadik.commands.services import Services
from sadik.commands.session import Session
from sadik.commands.values import Reply
from sadik.comms.messages import Packed, decoded, encode
from sadik.errors import InvalidRequest, ProtocolError
from sadik.features.transactions.interface import LIST_READER, ONE_NODE, REPLICA
from sadik.kernels import typed, versions
from sadik.node.data.records import Record

_ENTRIES_BYTES: Final = 2 << 20
_LONG_AGO_MS: Final = 1
"""The expiry of a value that stands for an expired one, and hides the older siblings."""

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
        is_hidden: A concurrent write is newer than the values, and is a delete or has expired. So only
            readers of siblings see the values.
        single: The value for a bucket without siblings, or no value. None stands for the newest sibling.
        step: The page belongs to an import.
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
        """The key as an exact bucket stores it."""
        values = self.values[-1:] if self.single is None else self.single
        return replace(self, values=values, is_hidden=False, single=None)


class PageChanges(Packed, array_like=True, frozen=True):
    """The elements of a page that have other payloads or expiries now, and those that are gone."""

    changed: Sequence[tuple[bytes, bytes]] = ()
    gone: Sequence[bytes] = ()
    is_whole: bool = False
    expiries: dict[bytes, int] = field(default_factory=dict)


def _values_of(record: Record) -> list[Sibling]:
    return [(one.payload, one.expires_at_ms, one.metadata) for one in reversed(record.siblings())]


def _single_value(record: Record, values: list[Sibling]) -> list[Sibling] | None:
    """The field ``Dump.single`` of a string."""
    if not record.exists:
        newest = max(versions.decode(record.stored)[1], key=lambda one: one.stamp)
        # A key that has expired must not come back with an older value.
        return None if newest.flags == versions.TOMBSTONE and newest.kind != typed.EXPIRED else []
    if len(values) > 1:
        # Without its resolver a key has the newest value.
        with suppress(InvalidRequest):
            if (shown := merged_payload(record)) != values[-1][0]:
                return [(shown, *values[-1][1:])]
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
    facts = collection.fingerprint, ends, expiries_of(collection, items)
    return encode(Dump((), record.kind, record.expires_at_ms, items, cursor, following, *facts))


def entries(call: Call) -> Reply:
    """SADIK.ENTRIES key kind position: 1 if no more follow, then positions and values after this position."""
    kind, after = int(call.arguments[2]), call.arguments[3]
    if kind < typed.LIST or (collection := call.members(kind)) is None:
        return [1]
    first = collection.by_name(after, None, True)[0] if after else 0
    stop = first + 1 + _ENTRIES_BYTES * len(collection) // collection.bytes_whole()
    return [int(stop >= len(collection)), *(word for one in collection.entries(first, stop) for word in one)]


def fill(call: Call) -> Reply:
    """SADIK.FILL key dump [NX]. The first page replaces the key. Null if NX finds the key."""
    found, record = decoded(call.arguments[2], Dump), call.record
    if len(call.arguments) > 3 and record.exists:
        return None
    if len(call.arguments) == 3:
        call.transaction.overwrite()
    if found.kind and found.step is not None:
        return store_page(call, found.step, found.kind, found.expires_at_ms, found.items, found.expiries)
    if found.kind and 0 <= found.expires_at_ms <= call.now_ms:
        # The key has expired on its way. Its earlier pages have the same expiry.
        if not found.cursor and record.exists:
            record.delete()
        return 0
    if found.kind:
        page = found.kind, found.items, found.expires_at_ms
        return Replacement(record.key, *page, done=found.cursor > 0, expiries=found.expiries)(call)
    if call.replication.is_linearizable:
        found = found.without_siblings()
    for number, (payload, expires_at_ms, metadata) in enumerate(found.values):
        record.put(payload, expires_at_ms, metadata=metadata, covers=() if number else None)
    if found.is_hidden and found.single is None:
        record.delete(covers=())
    elif found.is_hidden:
        record.put(b"", _LONG_AGO_MS, covers=())
    return len(found.values)


def drop(call: Call) -> Reply:
    """SADIK.DROP key dump: removes the elements of a page, and answers their ``PageChanges``.

    A collection that still has the dump's fingerprint goes as a whole. A string goes only if the dump has
    all of its values.
    """
    found, record = decoded(call.arguments[2], Dump), call.record
    if not found.kind:
        values = set() if record.kind else set(_values_of(record))
        if is_whole := bool(values) and values.issubset(found.values):
            record.delete()
        return encode(PageChanges(is_whole=is_whole))
    collection = call.members(found.kind) if record.kind == found.kind else None
    if collection is not None and collection.fingerprint == found.fingerprint:
        call.transaction.delete(record)
        return encode(PageChanges(is_whole=True))
    now = {name: None if collection is None else stored_payload(collection, name) for name, _ in found.items}
    expiries = {} if collection is None else expiries_of(collection, found.items)
    if names := [name for name, payload in now.items() if payload is not None]:
        take(call, record, names)
    changed = [
        (name, one)
        for name, payload in found.items
        if (one := now[name]) is not None
        and (one != payload or expiries.get(name) != found.expiries.get(name))
    ]
    return encode(
        PageChanges(changed, [name for name, payload in now.items() if payload is None], False, expiries)
    )


_ROW: Final = (1, 1, 1, "sadik", "0.3.0")
_WRITE: Final = ("write", "noscript")

DUMP: Final = Command(
    "sadik.dump", 3, ("readonly", "noscript"), *_ROW, "Gives a page.", dump, need=LIST_READER
)
FILL: Final = Command("sadik.fill", -3, _WRITE, *_ROW, "Stores a page.", fill, combine=last_reply)
ADD: Final = Command("sadik.add", -3, (*_WRITE, "denyoom"), *_ROW, "Adds a page.", fill, combine=last_reply)
"""A FILL whose source stays. It adds data, so a full node refuses it."""
DROP: Final = Command("sadik.drop", 3, _WRITE, *_ROW, "Removes a page.", drop, need=ONE_NODE)
ENTRIES: Final = Command("sadik.entries", 4, DUMP.flags, *_ROW, "Gives some elements.", entries, need=REPLICA)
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
        raise ProtocolError("a node has answered with what is no page of a key")
    return decoded(reply, Dump)


async def run_each(
    server: Services, session: Session, command: Command, arguments: Sequence[Sequence[bytes]]
) -> list[Reply]:
    """Run an inner command once for each list of arguments, and return the replies."""
    jobs = [job_of(session, command, [command.word.upper(), *one]) for one in arguments]
    return await server.executor.run_jobs(session, jobs)
