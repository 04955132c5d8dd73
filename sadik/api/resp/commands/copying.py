"""COPY, RENAME and RENAMENX: a key's values, with their expiry and metadata, under another name.

A copy runs at the coordinator of its destination, and reads its source like any other read. RENAME is two
writes, because the two keys may have different coordinators. It copies first, and then deletes the copied
values. A failure between the two writes leaves both keys. A write that reaches the old key meanwhile stays.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from sadik.api.resp.commands.arguments import SYNTAX_ERROR, option_word
from sadik.api.resp.commands.call import Call, Command, CommandError, NeedsMore
from sadik.api.resp.commands.keys import selected_bucket
from sadik.api.resp.commands.members import replace as replace_by
from sadik.api.resp.commands.members import stored_items
from sadik.api.resp.error_replies import UNKNOWN, raised
from sadik.api.resp.values import OK, Reply, plain
from sadik.kernels import versions
from sadik.node.records import Record
from sadik.node.vnode import Address

_NO_SUCH_KEY: Final = "ERR no such key"
_BOTH: Final = "the new key is written, the old one may still be there"
_VALUES: Final = (b"string", b"none")
_TRIES_MAX: Final = 5


def _copy_values(source: Record, destination: Record) -> None:
    """Replace the destination by all siblings of the source. Its newest is written last, and so shown."""
    covers: versions.Entries | None = None
    for value in reversed(source.siblings()):
        destination.put(value.payload, value.expires_at_ms, metadata=value.metadata, covers=covers)
        covers = ()


def _copy_options(call: Call) -> bool:
    """Whether COPY may replace its destination."""
    replaces = False
    bucket = call.session.bucket
    rest = iter(call.arguments[3:])
    for option in rest:
        word = option_word(option)
        if word == b"REPLACE":
            replaces = True
        elif word == b"DB" and (number := next(rest, None)) is not None:
            bucket = selected_bucket(call.session, number)
        else:
            raise CommandError(SYNTAX_ERROR)
    if bucket != call.session.bucket:
        raise CommandError("ERR COPY into another database is not supported")
    return replaces


def _sadik_copy_options(call: Call) -> bool:
    """Whether SADIK.COPY may replace its destination."""
    options = [option_word(option) for option in call.arguments[3:]]
    if options not in ([], [b"NX"]):
        raise CommandError(SYNTAX_ERROR)
    return not options


def _may_copy(source: Record, destination: Record, *, replaces: bool) -> bool:
    """Whether the source exists and may take the destination. Raises ``NeedsMore`` for a collection."""
    if source is destination:
        raise CommandError("ERR source and destination objects are the same")
    if not source.exists or (destination.exists and not replaces):
        return False
    if source.kind:
        raise NeedsMore
    return True


def copy(call: Call) -> Reply:
    """COPY source destination [DB number] [REPLACE]: 1 if the source was copied."""
    source, destination = call.records
    if not _may_copy(source, destination, replaces=_copy_options(call)):
        return 0
    _copy_values(source, destination)
    return 1


async def copy_collection(call: Call) -> Reply:
    """COPY of a set, a hash or a sorted set."""
    return 0 if await _copy_elements(call, replaces=_copy_options(call)) is None else 1


def copy_with_context(call: Call) -> Reply:
    """SADIK.COPY source destination [NX]: the context of the copied values, or null if NX finds a
    destination. With this context SADIK.DEL deletes exactly these values.
    """
    source, destination = call.records
    if not _may_copy(source, destination, replaces=_sadik_copy_options(call)):
        if not source.exists:
            raise CommandError(_NO_SUCH_KEY)
        return None
    _copy_values(source, destination)
    return call.server.coordinator.encode_context(source)


async def copy_collection_with_context(call: Call) -> Reply:
    """SADIK.COPY of a set, a hash or a sorted set."""
    return await _copy_elements(call, replaces=_sadik_copy_options(call))


async def _copy_elements(call: Call, *, replaces: bool) -> bytes | None:
    """Replace the destination by the elements of the source, and return their context. Returns None if the
    destination must not be replaced, or if the source is gone.
    """
    coordinator, bucket = call.server.coordinator, call.session.bucket
    source, destination = call.arguments[1:3]

    def look(records: dict[Address, Record]) -> Record | None:
        found, other = records[bucket, source], records[bucket, destination]
        if not found.exists or (other.exists and not replaces):
            return None
        if not found.kind:
            raise CommandError("TRYAGAIN the source was replaced meanwhile; nothing was done")
        return found

    record = await coordinator.change([(bucket, source), (bucket, destination)], call.options, look)
    if record is None:
        return None
    members = await coordinator.members(bucket, source, record.kind, call.options)
    if members is None:
        return None
    context = coordinator.encode_context(record, [(record.kind, members.fingerprint)])
    await replace_by(call, destination, record.kind, stored_items(members), record.expires_at_ms)
    return context


async def rename(call: Call) -> Reply:
    """RENAME key newkey."""
    await _rename(call)
    return OK


async def rename_if_free(call: Call) -> Reply:
    """RENAMENX key newkey: 1 if no key had the new name (advisory)."""
    return 1 if await _rename(call, b"NX") else 0


async def _rename(call: Call, *options: bytes) -> bool:
    """Copy the old key, then delete the copied values. Returns False if NX has found the new key."""
    _, old, new = call.arguments
    if old == new:
        if await run(call, b"EXISTS", old) == 0:
            raise CommandError(_NO_SUCH_KEY)
        return False
    for _ in range(_TRIES_MAX):
        context = await run(call, b"SADIK.COPY", old, new, *options)
        if context is None:
            return False
        try:
            deleted = await run(call, b"SADIK.DEL", old, context)
            if deleted is not None or await run(call, b"TYPE", old) in _VALUES:
                return True
        except CommandError as failure:
            raise CommandError(f"{failure}; the rename {UNKNOWN}: {_BOTH}") from failure
        # The collection has changed since the copy. This command has made the new key, so NX is dropped.
        options = ()
    raise CommandError(f"ERR the old key changes all the time; the rename {UNKNOWN}: {_BOTH}")


async def run(call: Call, *arguments: bytes) -> Any:
    """The plain value of one command, which runs on the node that coordinates its key. Raises its error."""
    return plain(await reply_to(call, *arguments))


async def reply_to(call: Call, *arguments: bytes) -> Reply:
    """Like ``run``, for a reply that is passed on."""
    (reply,) = await call.server.execute(replace(call.session, protocol=3), [list(arguments)])
    return raised(reply)


_WRITE: Final = ("write",)
_GENERIC: Final = "generic"

ROWS: Final = (
    Command(
        *("copy", -3, ("write", "denyoom"), 1, 2, 1, _GENERIC, "6.2.0"),
        "Copies a key with its expiry.",
        copy,
        awaited=copy_collection,
        target=1,
    ),
    Command(
        *("rename", 3, _WRITE, 1, 2, 1, _GENERIC, "1.0.0"),
        "Copies a key to a new name, then deletes the old one (not atomic).",
        awaited=rename,
    ),
    Command(
        *("renamenx", 3, ("write", "fast"), 1, 2, 1, _GENERIC, "1.0.0"),
        "Renames a key where none has the new name (advisory).",
        awaited=rename_if_free,
    ),
    Command(
        *("sadik.copy", -3, ("write", "denyoom"), 1, 2, 1, "sadik", "0.3.0"),
        "Copies a key's values, and answers their context.",
        copy_with_context,
        awaited=copy_collection_with_context,
        target=1,
    ),
)
