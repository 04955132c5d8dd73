"""Sets: each member is a record of its own. An add survives a remove that has not seen it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from sadik.api.resp.commands.arguments import (
    SYNTAX_ERROR,
    counted_keys,
    default_expiry_ms,
    option_word,
    parse_integer,
)
from sadik.api.resp.commands.call import AwaitedHandler, Call, Command, CommandError
from sadik.api.resp.commands.copying import run
from sadik.api.resp.commands.hashes import check_kind, element_row, remove
from sadik.api.resp.commands.keys import sum_replies
from sadik.api.resp.commands.members import (
    drained,
    in_parts,
    in_steps,
    look,
    names_of,
    pick,
    replace,
    scan,
    take,
    take_some,
)
from sadik.api.resp.commands.strings import mget_reply
from sadik.api.resp.error_replies import UNKNOWN
from sadik.api.resp.values import Encoded, Reply, Unordered, plain
from sadik.env.entropy import random_uint64
from sadik.errors import SadikError
from sadik.kernels import members as kernel
from sadik.kernels import typed

_NOT_POSITIVE: Final = "ERR value is out of range, must be positive"
_STEP: Final = 10_000
"""Members looked at in a step: a few milliseconds."""


def sadd(call: Call) -> Reply:
    """SADD key member [member ...]: the number of new members.

    An existing member is written again, so that it survives a concurrent remove at another node.
    """
    call.records[0].open(typed.SET, default_expiry_ms(call))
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
    check_kind(call.records[0], typed.SET)
    return call.elements[0].exists


def smismember(call: Call) -> Reply:
    """SMISMEMBER key member [member ...]: 1 or 0 for each."""
    check_kind(call.records[0], typed.SET)
    return [member.exists for member in call.elements]


async def smembers(call: Call) -> Reply:
    """SMEMBERS key."""
    members = await look(call, call.arguments[1], typed.SET)
    return Unordered([]) if members is None else Encoded(members.encode(kernel.NAMES, call.session.protocol))


async def scard(call: Call) -> Reply:
    """SCARD key."""
    return len(await look(call, call.arguments[1], typed.SET) or ())


async def sscan(call: Call) -> Reply:
    """SSCAN key cursor [MATCH pattern] [COUNT count]."""
    return await scan(call, typed.SET)


async def srandmember(call: Call) -> Reply:
    """SRANDMEMBER key [count]."""
    return await pick(call, typed.SET)


async def spop(call: Call) -> Reply:
    """SPOP key [count]: removes some members. While nodes see each other no two commands get the same."""
    options = call.arguments[2:]
    if len(options) > 1:
        raise CommandError(SYNTAX_ERROR)
    count = parse_integer(options[0], _NOT_POSITIVE) if options else 1
    if count < 0:
        raise CommandError(_NOT_POSITIVE)

    def choose(members: kernel.Members, wanted: int) -> list[bytes]:
        return members.random(wanted, random_uint64(call.server.coordinator.entropy))

    taken = [name for name, _ in await take_some(call, call.arguments[1], typed.SET, count, choose)]
    if options:
        return await _in_parts(call, taken)
    return taken[0] if taken else None


def spop_replies(reply: Reply, count: int) -> Sequence[Reply]:
    """``Command.part_replies`` of SPOP."""
    found: list[Reply] = plain(reply)
    return found + [None] * (count - len(found))


async def smove(call: Call) -> Reply:
    """SMOVE source destination member: adds the member to the destination, then removes it from the source.

    A failure in between leaves the member in both sets. If several commands move one member at the same time,
    only one of them succeeds.
    """
    _, source, destination, member = call.arguments
    members = await look(call, source, typed.SET)
    if members is None:
        return 0
    is_there = member in members
    await run(call, b"SISMEMBER", destination, member)
    if not is_there or source == destination:
        return is_there
    added = await run(call, b"SADD", destination, member)
    try:
        taken = await take(call, source, typed.SET, lambda members: [member] if member in members else [])
        if not taken and added == 1:
            await run(call, b"SREM", destination, member)
    except SadikError as failure:
        text = (
            f"{failure}; the move {UNKNOWN}: the member is in the destination, and may still be in the source"
        )
        raise CommandError(text) from failure
    return len(taken)


# Several sets.

Combine = Callable[[Sequence[kernel.Members | None]], Awaitable[list[bytes]]]


async def _kept(names: Sequence[bytes], keeps: Callable[[bytes], bool]) -> list[bytes]:
    """The names for which ``keeps`` is true. Other clients get a turn meanwhile."""
    found: list[bytes] = []
    for first in range(0, len(names), _STEP):
        found += filter(keeps, names[first : first + _STEP])
        await asyncio.sleep(0)
    return found


async def _intersection(sets: Sequence[kernel.Members | None]) -> list[bytes]:
    there = sorted([one for one in sets if one is not None], key=len)
    if len(there) < len(sets):
        return []
    smallest, *others = there
    return await _kept(await names_of(smallest), lambda name: all(name in other for other in others))


async def _union(sets: Sequence[kernel.Members | None]) -> list[bytes]:
    found: dict[bytes, None] = {}
    for one in sets:
        found.update(dict.fromkeys(() if one is None else await names_of(one)))
        await asyncio.sleep(0)
    return list(found)


async def _difference(sets: Sequence[kernel.Members | None]) -> list[bytes]:
    first, *others = sets
    there = [one for one in others if one is not None]
    return await _kept(
        [] if first is None else await names_of(first), lambda name: not any(name in other for other in there)
    )


async def _combined(call: Call, keys: Sequence[bytes], combine: Combine) -> list[bytes]:
    return await combine([await look(call, key, typed.SET) for key in keys])


async def _shown(call: Call, combine: Combine) -> Reply:
    """SINTER, SUNION and SDIFF key [key ...]."""
    found = await _combined(call, call.arguments[1:], combine)
    return await _in_parts(call, found)


async def _in_parts(call: Call, names: Sequence[bytes]) -> Reply:
    """The reply of many members."""
    return await in_parts(call, await in_steps(call, names, Unordered))


async def _stored(call: Call, combine: Combine) -> Reply:
    """SINTERSTORE, SUNIONSTORE and SDIFFSTORE destination key [key ...]: the number of members."""
    found = await _combined(call, call.arguments[2:], combine)
    items = ((name, b"") for name in drained(found))
    return await replace(call, call.arguments[1], typed.SET, items)


async def sintercard(call: Call) -> Reply:
    """SINTERCARD numkeys key [key ...] [LIMIT limit]."""
    keys, rest = counted_keys(call.arguments, 1)
    limit = 0
    for at in range(0, len(rest), 2):
        if option_word(rest[at]) != b"LIMIT" or at + 1 == len(rest):
            raise CommandError(SYNTAX_ERROR)
        limit = parse_integer(rest[at + 1], "ERR LIMIT can't be negative")
        if limit < 0:
            raise CommandError("ERR LIMIT can't be negative")
    found = len(await _combined(call, keys, _intersection))
    return min(found, limit) if limit else found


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
    handler: AwaitedHandler,
    keys: int = 1,
) -> Command:
    """The row of a command on whole sets: on one, or on all behind its name (``keys`` -1)."""
    whole = typed.SET if keys == 1 and "readonly" in flags else 0
    return Command(name, arity, flags, 1, keys, 1, _SET, since, summary, awaited=handler, whole=whole)


def _store_row(name: str, summary: str, combine: Combine) -> Command:
    return Command(
        *(name, -3, ("write", "denyoom"), 1, -1, 1, _SET, "1.0.0", summary),
        awaited=partial(_stored, combine=combine),
        target=0,
    )


ROWS: Final = (
    _row("sadd", -3, _WRITE, "1.0.0", "Adds members.", sadd, combine=sum_replies),
    _row("srem", -3, ("write", "fast"), "1.0.0", "Removes members.", srem, combine=sum_replies),
    _row("sismember", 3, _READ, "1.0.0", "Tells whether a member is there.", sismember),
    _row("smismember", -3, _READ, "6.2.0", "Tells which members are there.", smismember, combine=mget_reply),
    _whole_row("smembers", 2, ("readonly",), "1.0.0", "All members.", smembers),
    _whole_row("scard", 2, _READ, "1.0.0", "Number of members.", scard),
    _whole_row("sscan", -3, ("readonly",), "2.8.0", "Walks through the members in steps.", sscan),
    _whole_row("srandmember", -2, ("readonly",), "1.0.0", "Some members.", srandmember),
    Command(
        *("spop", -2, ("write", "fast"), 1, 1, 1, _SET, "1.0.0", "Removes some members, and answers them."),
        awaited=spop,
        part_replies=spop_replies,
    ),
    Command(
        *("smove", 4, ("write", "fast"), 1, 2, 1, _SET, "1.0.0", "Moves a member (not atomic)."),
        awaited=smove,
        target=0,
    ),
    _whole_row(
        *(
            "sinter",
            -2,
            ("readonly",),
            "1.0.0",
            "Members of all sets.",
            partial(_shown, combine=_intersection),
        ),
        keys=-1,
    ),
    _whole_row(
        *("sunion", -2, ("readonly",), "1.0.0", "Members of any set.", partial(_shown, combine=_union)),
        keys=-1,
    ),
    _whole_row(
        *("sdiff", -2, ("readonly",), "1.0.0", "Members of the first set only."),
        partial(_shown, combine=_difference),
        keys=-1,
    ),
    _store_row("sinterstore", "Stores the members of all sets.", _intersection),
    _store_row("sunionstore", "Stores the members of any set.", _union),
    _store_row("sdiffstore", "Stores the members of the first set only.", _difference),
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
            "Counts members of all sets.",
        ),
        awaited=sintercard,
        count_at=1,
    ),
)
