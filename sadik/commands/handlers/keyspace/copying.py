"""COPY, MOVE, RENAME and RENAMENX: write a key's values, expiry and metadata under another name.

A copy runs on the coordinator of its destination, and reads its source like any other read. RENAME is atomic
if both keys have the same coordinator. Otherwise, and for a collection that is too large for one commit, it
takes two writes: it copies first, and then deletes exactly the values or elements that it has copied. A
failure between the two writes leaves both keys. A value or element that is written to the old key meanwhile
stays there. A strongly consistent bucket rejects keys in different partitions.

A transaction covers one bucket. MOVE, and COPY into another database, therefore always take several commands
(``transfers.py``).
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from sadik.commands.core.arguments import SYNTAX_ERROR, option_word
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, NeedsTask, Partial
from sadik.commands.core.error_replies import UNKNOWN, raise_if_error
from sadik.commands.core.lookups import uncounted
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import NOT_RUN, OK, Reply, unwrapped
from sadik.commands.handlers.cross_partition import cross_slot_error
from sadik.commands.handlers.datatypes.whole_collections import Replacement, last_reply, stored_items
from sadik.commands.handlers.keyspace.dumps import ADD
from sadik.commands.handlers.keyspace.keys import selected_bucket
from sadik.commands.handlers.keyspace.transfers import BOTH_KEYS_MAY_EXIST, TransferEnd
from sadik.features.access.permissions import Permission
from sadik.ids import NodeId
from sadik.kernels import versions
from sadik.node.data.records import Record

_NO_SUCH_KEY: Final = "ERR no such key"
_SAME_KEY: Final = "ERR source and destination objects are the same"
_VALUES: Final = (b"string", b"none")
_TRIES_MAX: Final = 5


def _copy_values(source: Record, destination: Record) -> None:
    """Replace the destination by all siblings of the source. The newest is written last, so it wins."""
    covers: versions.Entries | None = None
    for value in reversed(source.siblings()):
        destination.put(value.payload, value.expires_at_ms, value.metadata, covers)
        covers = ()


def _copy_options(session: Session, arguments: list[bytes]) -> tuple[bool, bytes]:
    """Whether COPY may replace its destination, and the destination's bucket."""
    replaces, bucket = False, session.bucket
    rest = iter(arguments[3:])
    for option in rest:
        word = option_word(option)
        if word == b"REPLACE":
            replaces = True
        elif word == b"DB" and (number := next(rest, None)) is not None:
            bucket = selected_bucket(session, number)
        else:
            raise CommandError(SYNTAX_ERROR)
    return replaces, bucket


def _leaves_database(session: Session, arguments: list[bytes]) -> bool:
    """Whether COPY names another database. Only the client's node knows the user's permissions there."""
    if len(arguments) < 5 or session.from_node:
        return False
    try:
        return _copy_options(session, arguments)[1] != session.bucket
    except CommandError:
        return False


def _sadik_copy_options(call: Call) -> bool:
    """Whether SADIK.COPY may replace its destination."""
    options = [option_word(option) for option in call.arguments[3:]]
    if options not in ([], [b"NX"]):
        raise CommandError(SYNTAX_ERROR)
    return not options


def _may_copy(source: Record, destination: Record, *, replaces: bool) -> bool:
    """Whether the source exists, and the destination is free or may be replaced."""
    if source is destination:
        raise CommandError(_SAME_KEY)
    return source.exists and (replaces or not destination.exists)


def _copy(call: Call, reply: Reply) -> Reply:
    """Replace the second key of a command by its first key, which exists."""
    source, destination = call.records
    collection = call.members(source.kind) if source.kind else None
    if collection is None:
        _copy_values(source, destination)
        return reply
    expiries: dict[bytes, int] = {}
    items = stored_items(collection, expiries)
    write = Replacement(
        destination.key, source.kind, items, source.expires_at_ms, lambda count: reply, expiries=expiries
    )
    return write(call)


def copy(call: Call) -> Reply:
    """COPY source destination [DB number] [REPLACE]: 1 if the source was copied."""
    source, destination = call.records
    replaces, bucket = _copy_options(call.session, call.arguments)
    # A client that has logged in to a named bucket calls it database 0. Forwarding loses ``Session.home``.
    is_home = call.session.from_node and bucket == b"0" and not call.session.bucket.isdigit()
    if bucket != call.session.bucket and not is_home:
        raise CommandError("ERR COPY into another database is not allowed from script")
    return _copy(call, 1) if _may_copy(source, destination, replaces=replaces) else 0


def copy_with_context(call: Call) -> Reply:
    """SADIK.COPY source destination [NX]: the context of the copied values, or null if NX fails.

    With this context SADIK.DEL deletes exactly these values.
    """
    source, destination = call.records
    if not _may_copy(source, destination, replaces=_sadik_copy_options(call)):
        if not source.exists:
            raise CommandError(_NO_SUCH_KEY)
        return None
    collection = call.members(source.kind) if source.kind else None
    entries = None if collection is None else [(source.kind, collection.fingerprint)]
    return _copy(call, call.server.node.contexts.encode(source, entries))


def rename_in_one_step(always: bool, call: Call) -> Reply:
    """RENAME key newkey, and RENAMENX, which answers 1 if no key had the new name."""
    source, destination = call.records
    if not source.exists:
        raise CommandError(_NO_SUCH_KEY)
    if source is destination or (destination.exists and not always):
        return OK if always else 0
    reply = _copy(call, OK if always else 1)
    if isinstance(reply, Partial) and not (call.is_nested or call.replication.is_linearizable):
        raise NeedsTask
    while isinstance(reply, Partial):
        assert callable(reply.rest)
        call.server.node.peers.keep_alive()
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
        raise cross_slot_error(call, "both keys", "; nothing was done")
    source, destination = (TransferEnd(call, key, call.session.bucket) for key in (old, new))
    if (pages := await source.read()) and pages[0].kind:
        return await destination.write(pages, not options) and await source.remove(pages, destination)
    for _ in range(_TRIES_MAX):
        context = await run(call, b"SADIK.COPY", old, new, *options)
        if context is None:
            return False
        with source.reporting_unknown_outcome(BOTH_KEYS_MAY_EXIST):
            deleted = await run(call, b"SADIK.DEL", old, context)
            if deleted is not None or await run(call, b"TYPE", old) in _VALUES:
                return True
        # The collection has changed since the copy. This command has made the new key, so NX is dropped.
        options = ()
    raise CommandError(
        f"ERR the source key kept changing during the rename; the rename {UNKNOWN}: {BOTH_KEYS_MAY_EXIST}"
    )


def _ends(call: Call, new: bytes, bucket: bytes) -> tuple[TransferEnd, TransferEnd]:
    """The source and destination of a transfer into ``bucket``. Checks the permission to write there."""
    session = call.session
    if not session.user.may(Permission.WRITE, bucket):
        raise CommandError(f"NOPERM {session.user.refusal(Permission.WRITE, bucket)}")
    destination = TransferEnd(call, new, bucket)
    call.server.charge_transaction(destination.session, [[b"SET", new, b""]])
    return TransferEnd(call, call.arguments[1], session.bucket), destination


async def copy_to_database(call: Call) -> Reply:
    """COPY with the number of another database."""
    replaces, bucket = _copy_options(call.session, call.arguments)
    source, destination = _ends(call, call.arguments[2], bucket)
    pages = await source.read()
    return 1 if pages and await destination.write(pages, replaces, ADD) else 0


def _node_at_remote_home(call: Call, key: bytes, destination: bytes) -> NodeId | None:
    """A remote node to relay MOVE to, if both buckets have the same remote home site. Otherwise None."""
    services, bucket = call.server.node, call.session.bucket
    home = services.buckets.properties(bucket).home
    if call.session.from_node or not home or home != services.buckets.properties(destination).home:
        return None
    node, view = services.routing.replica_for(bucket, key), services.batches.view
    is_remote = node in view.nodes and view.sites[view.nodes.index(node)]
    return node if node and is_remote and not services.peers.is_silent(node) else None


async def move(call: Call) -> Reply:
    """MOVE key db: 1 if the key exists, and the other database had no such key."""
    _, key, number = call.arguments
    bucket = selected_bucket(call.session, number)
    if bucket == call.session.bucket:
        raise CommandError(_SAME_KEY)
    source, destination = _ends(call, key, bucket)
    if (node := _node_at_remote_home(call, key, bucket)) is not None:
        # Run from here, each step of the move would cross the link between the sites.
        reply = await call.server.executor.forwarding.relay(node, call.session, call.arguments)
        if reply is not NOT_RUN:
            return reply
    for _try in range(_TRIES_MAX):
        pages = await source.read()
        if not (pages and await destination.write(pages, replaces=False)):
            return 0
        if await source.remove(pages, destination):
            return 1
    raise CommandError(
        "ERR the key was modified repeatedly during the move; it remains in the source database"
    )


async def run(call: Call, *arguments: bytes) -> Any:
    """Run one command at its key's coordinator, and return the reply as a Python value. Raises its error."""
    return unwrapped(await reply_to(call, *arguments))


async def reply_to(call: Call, *arguments: bytes, is_lookup: bool = False) -> Reply:
    """Run one command at its key's coordinator, and return the reply unchanged. Raises its error.

    A read counts as a hit or a miss only with ``is_lookup``.
    """
    executor, session = call.server.executor, call.session.for_parts()
    command = executor.admission.find(arguments)
    if command is not None and command.reads and not is_lookup:
        session = uncounted(session)
    (reply,) = await executor.execute(session, [list(arguments)], is_part=True)
    return raise_if_error(reply)


_WRITE: Final = ("write",)
_GENERIC: Final = "generic"

ROWS: Final = (
    Command(
        *("copy", -3, ("write", "denyoom"), 1, 2, 1, _GENERIC, "6.2.0"),
        "Copies a key with its expiry.",
        copy,
        combine=last_reply,
        target=1,
        awaited=copy_to_database,
        needs_task=_leaves_database,
    ),
    Command(
        *("move", 3, ("write", "fast"), 1, 1, 1, _GENERIC, "1.0.0"),
        "Moves a key to another database.",
        awaited=move,
    ),
    Command(
        *("rename", 3, _WRITE, 1, 2, 1, _GENERIC, "1.0.0"),
        "Gives a key a new name.",
        partial(rename_in_one_step, True),
        awaited=rename,
    ),
    Command(
        *("renamenx", 3, ("write", "fast"), 1, 2, 1, _GENERIC, "1.0.0"),
        "Renames a key if the new name is unused (advisory).",
        partial(rename_in_one_step, False),
        awaited=rename_if_free,
    ),
    Command(
        *("sadik.copy", -3, ("write", "denyoom"), 1, 2, 1, "sadik", "0.3.0"),
        "Copies a key's siblings, and returns their context.",
        copy_with_context,
        combine=last_reply,
        target=1,
    ),
)
