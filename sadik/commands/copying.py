"""COPY, RENAME and RENAMENX: a key's values, with their expiry and metadata, under another name.

A copy runs at the coordinator of its destination, and reads its source like any other read. RENAME is one
step if the two keys have one coordinator. Otherwise it is two writes, and so is the RENAME of a large
collection. It then copies first, and deletes the copied values or elements. A failure between the two writes
leaves both keys. A new value or element that reaches the old key meanwhile stays. An exact bucket refuses
keys of two partitions.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from sadik.commands.arguments import SYNTAX_ERROR, option_word
from sadik.commands.call import Call
from sadik.commands.command import Command, NeedsTask, Partial
from sadik.commands.crossing import scattered
from sadik.commands.dumps import DROP, DUMP, FILL, Changes, Dump, run_each
from sadik.commands.error_replies import UNKNOWN, raised
from sadik.commands.keys import selected_bucket
from sadik.commands.members import PART_BYTES, PART_ELEMENTS, Replacement, last_reply, stored_items
from sadik.commands.session import CommandError
from sadik.commands.values import OK, Reply, plain
from sadik.comms.messages import decoded, encode
from sadik.kernels import versions
from sadik.node.records import Record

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
    """Whether the source exists and may take the destination."""
    if source is destination:
        raise CommandError("ERR source and destination objects are the same")
    return source.exists and (replaces or not destination.exists)


def _copy(call: Call, reply: Reply) -> Reply:
    """Replace the second key of a command by its first key, which exists."""
    source, destination = call.records
    members = call.members(source.kind) if source.kind else None
    if members is None:
        _copy_values(source, destination)
        return reply
    items = stored_items(members)
    return Replacement(destination.key, source.kind, items, source.expires_at_ms, lambda count: reply)(call)


def copy(call: Call) -> Reply:
    """COPY source destination [DB number] [REPLACE]: 1 if the source was copied."""
    source, destination = call.records
    return _copy(call, 1) if _may_copy(source, destination, replaces=_copy_options(call)) else 0


def copy_with_context(call: Call) -> Reply:
    """SADIK.COPY source destination [NX]: the context of the copied values, or null if NX finds a
    destination. With this context SADIK.DEL deletes exactly these values.
    """
    source, destination = call.records
    if not _may_copy(source, destination, replaces=_sadik_copy_options(call)):
        if not source.exists:
            raise CommandError(_NO_SUCH_KEY)
        return None
    members = call.members(source.kind) if source.kind else None
    entries = None if members is None else [(source.kind, members.fingerprint)]
    return _copy(call, call.server.coordinator.encode_context(source, entries))


def rename_in_one_step(always: bool, call: Call) -> Reply:
    """RENAME key newkey, and RENAMENX, which answers 1 if no key had the new name."""
    source, destination = call.records
    if not source.exists:
        raise CommandError(_NO_SUCH_KEY)
    if source is destination or (destination.exists and not always):
        return OK if always else 0
    members = call.members(source.kind) if source.kind else None
    is_large = members is not None and (len(members) >= PART_ELEMENTS or members.bytes_used() >= PART_BYTES)
    if is_large and not (call.is_nested or call.replication.is_linearizable):
        raise NeedsTask
    reply = _copy(call, OK if always else 1)
    while isinstance(reply, Partial):
        assert callable(reply.rest)
        call.server.coordinator.keep_links_alive()
        reply = reply.rest(call)
    call.transaction.delete(source)
    return reply


async def rename(call: Call) -> Reply:
    """RENAME in two writes."""
    await _rename(call)
    return OK


async def rename_if_free(call: Call) -> Reply:
    """RENAMENX in two writes."""
    return 1 if await _rename(call, b"NX") else 0


async def _rename(call: Call, *options: bytes) -> bool:
    """Copy the old key, then delete the copied values. Returns False if NX has found the new key."""
    _, old, new = call.arguments
    if old == new:
        if await run(call, b"EXISTS", old) == 0:
            raise CommandError(_NO_SUCH_KEY)
        return False
    if call.replication.is_linearizable:
        raise scattered(call, "both keys", "; nothing was done")
    if call.server.coordinator.takes_dumps() and (pages := await _pages(call, old)):
        return await _move_pages(call, pages, *options)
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


async def _inner(call: Call, command: Command, *arguments: bytes) -> Any:
    return raised((await run_each(call.server, call.session.for_parts(), command, [arguments]))[0])


async def _pages(call: Call, key: bytes) -> list[Dump]:
    """The elements of a collection; nothing for another key. Later pushes at either end are left out."""
    pages: list[Dump] = []
    while not pages or pages[-1].following:
        found = await _inner(call, DUMP, key, b"%d" % (pages[-1].following if pages else 0))
        page = Dump() if found is None else decoded(found, Dump)
        first = pages[0] if pages else page
        if not page.kind or page.kind != first.kind:
            return []
        if (ends := first.ends) is not None:
            page = replace(page, items=[item for item in page.items if ends[0] <= item[0] <= ends[1]])
        pages.append(page)
    return pages


async def _move_pages(call: Call, pages: list[Dump], *options: bytes) -> bool:
    """Write a collection under its new name, and remove the same elements from the old key.

    An element that a client has changed or removed meanwhile counts as changed before the rename.
    """
    _, old, new = call.arguments
    if await _inner(call, FILL, new, encode(pages[0]), *options) is None:
        return False
    # A fingerprint stands for the pages only if it is that of each page.
    is_snapshot = all(page.fingerprint == pages[0].fingerprint for page in pages)
    try:
        for page in pages[1:]:
            await _inner(call, FILL, new, encode(page))
        for page in pages:
            other = replace(page, cursor=1, fingerprint=0)
            found = decoded(await _inner(call, DROP, old, encode(page if is_snapshot else other)), Changes)
            if found.is_whole:
                break
            if found.changed:
                await _inner(call, FILL, new, encode(replace(other, items=found.changed)))
            if found.gone:
                await _inner(
                    call, DROP, new, encode(replace(other, items=[(one, b"") for one in found.gone]))
                )
    except CommandError as failure:
        raise CommandError(f"{failure}; the rename {UNKNOWN}: {_BOTH}") from failure
    return True


async def run(call: Call, *arguments: bytes) -> Any:
    """The plain value of one command, which runs on the node that coordinates its key. Raises its error."""
    return plain(await reply_to(call, *arguments))


async def reply_to(call: Call, *arguments: bytes) -> Reply:
    """Like ``run``, for a reply that is passed on."""
    (reply,) = await call.server.executor.execute(call.session.for_parts(), [list(arguments)], is_part=True)
    return raised(reply)


_WRITE: Final = ("write",)
_GENERIC: Final = "generic"

ROWS: Final = (
    Command(
        *("copy", -3, ("write", "denyoom"), 1, 2, 1, _GENERIC, "6.2.0"),
        "Copies a key with its expiry.",
        copy,
        combine=last_reply,
        target=1,
    ),
    Command(
        *("rename", 3, _WRITE, 1, 2, 1, _GENERIC, "1.0.0"),
        "Gives a key a new name.",
        partial(rename_in_one_step, True),
        awaited=rename,
    ),
    Command(
        *("renamenx", 3, ("write", "fast"), 1, 2, 1, _GENERIC, "1.0.0"),
        "Renames a key where none has the new name (advisory).",
        partial(rename_in_one_step, False),
        awaited=rename_if_free,
    ),
    Command(
        *("sadik.copy", -3, ("write", "denyoom"), 1, 2, 1, "sadik", "0.3.0"),
        "Copies a key's values, and answers their context.",
        copy_with_context,
        combine=last_reply,
        target=1,
    ),
)
