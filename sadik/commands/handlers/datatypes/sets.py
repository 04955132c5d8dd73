"""Set commands. Each member is a separate record, and an add wins over a concurrent remove (OR-Set).

This module is compiled (``sets.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat
from typing import Final

from sadik.commands.core.arguments import (
    SYNTAX_ERROR,
    counted_keys,
    default_expiry_ms,
    option_word,
    parse_integer,
)
from sadik.commands.core.call import ELEMENT_BYTES_MAX, Call
from sadik.commands.core.command import Command, Handler, NeedsTask, Partial
from sadik.commands.core.error_replies import UNKNOWN
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Encoded, Reply, Unordered
from sadik.commands.handlers.cross_partition import cross_slot_error
from sadik.commands.handlers.datatypes.hashes import check_kind, element_row, remove
from sadik.commands.handlers.datatypes.strings import mget_reply
from sadik.commands.handlers.datatypes.whole_collections import (
    PART_ELEMENTS,
    STEP,
    Computation,
    Replacement,
    Steps,
    all_popped,
    encode_in_steps,
    last_reply,
    names_of,
    pick,
    reply_handler,
    scan,
    take,
)
from sadik.commands.handlers.keyspace.copying import run
from sadik.commands.handlers.keyspace.keys import sum_replies
from sadik.features.transactions.interface import ONE_NODE, REPLICA
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed
from sadik.node.data.records import Record

_NOT_POSITIVE: Final = "ERR value is out of range, must be positive"


def sadd(call: Call) -> Reply:
    """SADD key member [member ...]: the number of new members.

    An existing member is written again, so that it survives a concurrent remove at another node.
    """
    call.record.open(typed.SET, default_expiry_ms(call))
    added = 0
    for member in call.elements:
        added += not member.exists
        member.put(b"")
    return added


def srem(call: Call) -> Reply:
    """SREM key member [member ...]: the number of members that were there."""
    return remove(call, typed.SET)


def sismember(call: Call) -> Reply:
    """SISMEMBER key member."""
    check_kind(call.record, typed.SET)
    return call.elements[0].exists


def smismember(call: Call) -> Reply:
    """SMISMEMBER key member [member ...]: 1 or 0 for each."""
    check_kind(call.record, typed.SET)
    return [member.exists for member in call.elements]


def smembers(call: Call) -> Reply:
    """SMEMBERS key."""
    collection = call.members(typed.SET)
    return (
        Unordered([])
        if collection is None
        else Encoded(collection.encode(kernel.NAMES, call.session.protocol))
    )


def scard(call: Call) -> Reply:
    """SCARD key."""
    return len(call.members(typed.SET) or ())


def sscan(call: Call) -> Reply:
    """SSCAN key cursor [MATCH pattern] [COUNT count]."""
    return scan(call, typed.SET)


def srandmember(call: Call) -> Reply:
    """SRANDMEMBER key [count]."""
    return pick(call, typed.SET)


def spop(call: Call) -> Reply:
    """SPOP key [count]: removes random members. Two pops share a member only in a network partition."""
    name, key, *options = call.arguments
    if len(options) > 1:
        raise CommandError(SYNTAX_ERROR)
    count = parse_integer(options[0], _NOT_POSITIVE) if options else 1
    if count < 0:
        raise CommandError(_NOT_POSITIVE)
    collection = call.members(typed.SET)
    if collection is None:
        return Unordered([]) if options else None
    count = min(count, len(collection))
    taken = collection.random(min(count, PART_ELEMENTS), call.random())
    take(call, call.record, taken)
    if not options:
        return taken[0]
    if len(taken) == count:
        return Unordered(taken)
    return Partial(Unordered(taken), [name, key, b"%d" % (count - len(taken))])


def smove(call: Call) -> Reply:
    """SMOVE source destination member: 1 if the member was in the source."""
    (source, destination), name = call.records, call.arguments[3]
    if not source.exists:
        return 0
    check_kind(source, typed.SET)
    check_kind(destination, typed.SET)
    if len(name) > ELEMENT_BYTES_MAX:
        return 0
    member = call.transaction.element(source, typed.SET, name)
    if not member.exists or source is destination:
        return member.exists
    if not (call.is_nested or call.is_one_commit()):
        raise NeedsTask
    take(call, source, [name])
    destination.open(typed.SET, default_expiry_ms(call))
    call.transaction.element(destination, typed.SET, name).put(b"")
    return 1


async def smove_in_two_writes(call: Call) -> Reply:
    """SMOVE between keys on different nodes: adds to the destination, then removes from the source.

    A failure in between leaves the member in both sets. If several commands move one member at the same time,
    only one of them succeeds.
    """
    _, source, destination, member = call.arguments
    if call.replication.is_linearizable:
        raise cross_slot_error(call, "both sets", "; nothing was done")
    async with call.server.waiting.lock_for(call.session.bucket, source, member):
        if not await run(call, b"SISMEMBER", source, member):
            return 0
        added = await run(call, b"SADD", destination, member)
        try:
            taken: int = await run(call, b"SREM", source, member)
            if not taken and added == 1:
                await run(call, b"SREM", destination, member)
        except CommandError as failure:
            state = "the member is in the destination, and may still be in the source"
            text = f"{failure}; the move {UNKNOWN}: {state}"
            raise CommandError(text) from failure
        return taken


# Several sets.

Sets = Sequence[kernel.CollectionIndex | None]
Combine = Callable[[Sets], Steps[list[bytes]]]


def _filter(names: list[bytes], others: Sets, is_in: bool) -> list[bytes]:
    """The names that are in all of ``others`` if ``is_in``, and otherwise those that are in none."""
    for other in others:
        if other is not None:
            # A lookup in a collection hashes the name with BLAKE3, which costs more than copying a few names.
            known = set(other.names()) if len(other) <= 2 * len(names) else other
            names = [name for name in names if (name in known) is is_in]
    return names


def _filter_in_steps(collection: kernel.CollectionIndex, others: Sets, is_in: bool) -> Steps[list[bytes]]:
    """The members of a set that pass ``_filter``, computed in steps."""
    if len(collection) <= STEP:
        return _filter(collection.names(), others, is_in)
    names = yield from names_of(collection)
    matches: list[bytes] = []
    for first in range(0, len(names), STEP):
        yield
        matches += _filter(names[first : first + STEP], others, is_in)
    return matches


def _intersection(sets: Sets) -> Steps[list[bytes]]:
    existing = [collection for collection in sets if collection is not None]
    if len(existing) < len(sets):
        return []
    existing.sort(key=len)
    common: list[bytes] = yield from _filter_in_steps(existing[0], existing[1:], True)
    return common if all(existing) else []


def _union(sets: Sets) -> Steps[list[bytes]]:
    members: dict[bytes, None] = {}
    scanned = 0
    for collection in sets:
        if collection is None:
            continue
        if scanned > STEP:
            scanned = 0
            yield
        scanned += len(collection)
        for name in collection.names() if len(collection) <= STEP else (yield from names_of(collection)):
            members[name] = None
    return list(members)


def _difference(sets: Sets) -> Steps[list[bytes]]:
    first = sets[0]
    return [] if first is None else (yield from _filter_in_steps(first, sets[1:], False))


def _sets_of(call: Call, records: list[Record]) -> Sets:
    return [call.transaction.whole_collection(record, typed.SET) for record in records]


def _combine_and_reply(combine: Combine, call: Call) -> Reply:
    """SINTER, SUNION and SDIFF key [key ...]."""
    return Computation(_show(combine(_sets_of(call, call.records)), call.session.protocol))(call)


def _show(steps: Steps[list[bytes]], protocol: int) -> Steps[Handler]:
    return (yield from encode_in_steps((yield from steps), Unordered, protocol))


def _combine_and_store(combine: Combine, call: Call) -> Reply:
    """SINTERSTORE, SUNIONSTORE and SDIFFSTORE destination key [key ...]: the number of members."""
    return Computation(_store(combine(_sets_of(call, call.others)), call.arguments[1]))(call)


def _store(steps: Steps[list[bytes]], key: bytes) -> Steps[Handler]:
    return Replacement(key, typed.SET, zip((yield from steps), repeat(b"")))


def sintercard(call: Call) -> Reply:
    """SINTERCARD numkeys key [key ...] [LIMIT limit]."""
    keys, rest = counted_keys(call.arguments, 1)
    limit = 0
    for at in range(0, len(rest), 2):
        if option_word(rest[at]) != b"LIMIT" or at + 1 == len(rest):
            raise CommandError(SYNTAX_ERROR)
        limit = parse_integer(rest[at + 1], "ERR LIMIT can't be negative")
        if limit < 0:
            raise CommandError("ERR LIMIT can't be negative")
    sets = [call.members_of(key, typed.SET) for key in keys]
    return Computation(_count(_intersection(sets), limit))(call)


def _count(steps: Steps[list[bytes]], limit: int) -> Steps[Handler]:
    size = len((yield from steps))
    return reply_handler(min(size, limit) if limit else size)


_READ: Final = ("readonly", "fast")
_WRITE: Final = ("write", "denyoom", "fast")
_SET: Final = "set"


_row = partial(element_row, _SET, typed.SET)


def _whole_row(
    name: str,
    arity: int,
    flags: tuple[str, ...],
    since: str,
    summary: str,
    handler: Handler,
    keys: int = 1,
) -> Command:
    """The row of a command on whole sets. With ``keys`` -1, all its arguments are keys."""
    return Command(
        name, arity, flags, 1, keys, 1, _SET, since, summary, handler, combine=last_reply, need=REPLICA
    )


def _store_row(name: str, summary: str, combine: Combine) -> Command:
    return Command(
        *(name, -3, ("write", "denyoom"), 1, -1, 1, _SET, "1.0.0", summary),
        partial(_combine_and_store, combine),
        combine=last_reply,
        target=0,
    )


ROWS: Final = (
    _row("sadd", -3, _WRITE, "1.0.0", "Adds members.", sadd, combine=sum_replies),
    _row("srem", -3, ("write", "fast"), "1.0.0", "Removes members.", srem, combine=sum_replies),
    _row("sismember", 3, _READ, "1.0.0", "Tests for one member.", sismember),
    _row("smismember", -3, _READ, "6.2.0", "Tests for several members.", smismember, combine=mget_reply),
    _whole_row("smembers", 2, ("readonly",), "1.0.0", "All members.", smembers),
    _whole_row("scard", 2, _READ, "1.0.0", "Number of members.", scard),
    _whole_row("sscan", -3, ("readonly",), "2.8.0", "Scans the members with a cursor.", sscan),
    _whole_row("srandmember", -2, ("readonly",), "1.0.0", "Returns random members.", srandmember),
    Command(
        *("spop", -2, ("write", "fast"), 1, 1, 1, _SET, "1.0.0", "Pops random members."),
        spop,
        combine=all_popped,
        need=ONE_NODE,
    ),
    Command(
        *("smove", 4, ("write", "fast"), 1, 2, 1, _SET, "1.0.0", "Moves a member to another set."),
        smove,
        awaited=smove_in_two_writes,
        need=ONE_NODE,
        target=0,
    ),
    _whole_row(
        *(
            "sinter",
            -2,
            ("readonly",),
            "1.0.0",
            "Returns the intersection of sets.",
            partial(_combine_and_reply, _intersection),
        ),
        keys=-1,
    ),
    _whole_row(
        *(
            "sunion",
            -2,
            ("readonly",),
            "1.0.0",
            "Returns the union of sets.",
            partial(_combine_and_reply, _union),
        ),
        keys=-1,
    ),
    _whole_row(
        *("sdiff", -2, ("readonly",), "1.0.0", "Returns the difference of sets."),
        partial(_combine_and_reply, _difference),
        keys=-1,
    ),
    _store_row("sinterstore", "Stores the intersection of sets.", _intersection),
    _store_row("sunionstore", "Stores the union of sets.", _union),
    _store_row("sdiffstore", "Stores the difference of sets.", _difference),
    Command(
        *(
            "sintercard",
            -3,
            ("readonly", "movablekeys"),
            0,
            0,
            0,
            _SET,
            "7.0.0",
            "Counts the members of an intersection of sets.",
        ),
        sintercard,
        combine=last_reply,
        need=REPLICA,
        count_at=1,
    ),
)
