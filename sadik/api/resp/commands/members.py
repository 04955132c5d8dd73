"""Helpers for commands that look at a whole collection, and then may write to it.

``Coordinator.members`` gives a collection as R replicas know it, and this node's writes show in it at once.
A command chooses its elements there, and removes them before it awaits anything else. So two commands of one
node never take the same element.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final, TypeVar

from sadik.api.resp.commands.arguments import (
    INT64_MAX,
    INT64_MIN,
    SYNTAX_ERROR,
    default_expiry_ms,
    option_word,
    parse_integer,
)
from sadik.api.resp.commands.call import Call, CommandError
from sadik.api.resp.commands.glob import matcher
from sadik.api.resp.commands.keys import SCAN_COUNT_DEFAULT, SCAN_COUNT_MAX, parse_cursor
from sadik.api.resp.commands.scores import pack
from sadik.api.resp.replies import encode, join
from sadik.api.resp.values import Encoded, Pairs, Reply, size_of
from sadik.env.entropy import random_uint64
from sadik.errors import LimitReached, SadikError, Unavailable
from sadik.kernels import members as kernel
from sadik.kernels import typed
from sadik.node.records import Record
from sadik.node.vnode import Address

PART_ELEMENTS: Final = 512
"""Elements that change in one commit: some ten milliseconds of work, in which no other client is served."""
REPEATS_MAX: Final = 1 << 20
"""Elements that a negative count gives at once."""
PART_BYTES: Final = 1 << 20
"""Of names and values in one commit, and of a long reply that is sent at once."""
_TRIES_MAX: Final = 3
_STEP: Final = 5000
"""Elements that are looked at, or shown, in a step of a few milliseconds."""

T = TypeVar("T")


async def look(call: Call, key: bytes, kind: int) -> kernel.Members | None:
    """The collection of a key, or None if the key has no elements.

    Raises:
        WrongType: The key holds something else.
    """
    if call.look is None:
        members = await call.server.coordinator.members(call.session.bucket, key, kind, call.options)
    elif call.look.failure is not None:
        raise call.look.failure.with_traceback(None)
    else:
        members = call.look.members
    instruments = call.server.instruments
    (instruments.misses if members is None else instruments.hits).value += 1
    return members


async def take(
    call: Call, key: bytes, kind: int, choose: Callable[[kernel.Members], Sequence[bytes]]
) -> list[tuple[bytes, bytes]]:
    """Remove the elements that ``choose`` names. Returns the removed names with their payloads.

    Raises:
        WrongType: The key holds something else.
        Unavailable: Some of the elements may have been removed. The error's text says how many.
    """
    for _ in range(_TRIES_MAX):
        members = await call.server.coordinator.members(call.session.bucket, key, kind, call.options)
        names = [] if members is None else choose(members)
        taken: dict[bytes, bytes] = {}
        for first in range(0, len(names), PART_ELEMENTS):
            part = names[first : first + PART_ELEMENTS]
            try:
                taken |= await _remove(call, key, kind, part, quorum=False)
                if left := [name for name in part if name not in taken]:
                    # Other nodes have shown these elements, but this node has not stored them.
                    taken |= await _remove(call, key, kind, left, quorum=True)
                if len(part) == PART_ELEMENTS:
                    # In a cluster of one node nothing above may have waited, and others must have their turn.
                    await asyncio.sleep(0)
            except SadikError as failure:
                if not taken:
                    raise
                text = f"{failure}; {len(taken)} of {len(names)} elements were removed before"
                raise Unavailable(text, maybe_applied=True) from failure
        if taken or not names:
            return [(name, taken[name]) for name in names if name in taken]
    return []


async def take_some(
    call: Call, key: bytes, kind: int, count: int, choose: Callable[[kernel.Members, int], Sequence[bytes]]
) -> list[tuple[bytes, bytes]]:
    """Remove up to ``count`` elements, in parts. ``choose`` gets the size of each part.

    Raises as ``take`` if the first part fails. A later failure only ends the command, because the client must
    get the elements that were removed.
    """

    def choose_some(members: kernel.Members) -> Sequence[bytes]:
        return choose(members, min(count - len(taken), PART_ELEMENTS))

    taken: list[tuple[bytes, bytes]] = []
    while True:
        try:
            part = await take(call, key, kind, choose_some)
        except SadikError:
            if not taken:
                raise
            return taken
        taken += part
        if not part or len(taken) >= count:
            return taken


async def _remove(
    call: Call, key: bytes, kind: int, names: Sequence[bytes], *, quorum: bool
) -> dict[bytes, bytes]:
    bucket, mark = call.session.bucket, bytes((kind,))

    def apply(records: dict[Address, Record]) -> dict[bytes, bytes]:
        removed: dict[bytes, bytes] = {}
        for name in names:
            record = records[bucket, key, mark + name]
            if record.exists:
                removed[name] = record.payload
                record.delete()
        if removed:
            records[bucket, key].forget_expiry()
        return removed

    addresses: list[Address] = [(bucket, key), *((bucket, key, mark + name) for name in names)]
    return await call.server.coordinator.change(addresses, call.options, apply, quorum=quorum)


async def replace(
    call: Call,
    key: bytes,
    kind: int,
    items: Iterable[tuple[bytes, bytes]],
    expires_at_ms: int | None = None,
) -> int:
    """Replace a key by a collection, and return the number of its elements. Without items the key is deleted.
    Other clients get a turn after each part.

    Args:
        items: Names and payloads. They are read one part at a time.
        expires_at_ms: None takes the bucket's time to live.
    Raises:
        Unavailable: Some of the elements may have been written. The error's text says how many.
    """
    when = default_expiry_ms(call) if expires_at_ms is None else expires_at_ms
    done, left = 0, iter(items)
    part = _part(left)
    while part or not done:
        try:
            await _write(call, key, kind, part, when, anew=not done)
        except SadikError as failure:
            if not done:
                raise
            text = f"{failure}; {done} elements were written before"
            raise Unavailable(text, maybe_applied=True) from failure
        if not part:
            break
        done += len(part)
        if len(part) == PART_ELEMENTS:
            await asyncio.sleep(0)
        part = _part(left)
    return done


def _part(items: Iterator[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """The items for the next commit. The list is empty at the end."""
    found: list[tuple[bytes, bytes]] = []
    size = 0
    while len(found) < PART_ELEMENTS and size < PART_BYTES and (item := next(items, None)) is not None:
        size += len(item[0]) + len(item[1])
        found.append(item)
    return found


def stored_items(members: kernel.Members) -> Iterator[tuple[bytes, bytes]]:
    """The names and payloads of a collection, as ``replace`` takes them. They are read page by page, and the
    collection may change meanwhile. An element that exists all the time comes exactly once.
    """
    cursor = 0
    while True:
        cursor, page = members.page(cursor, PART_ELEMENTS)
        yield from (
            ((name, pack(float(text))) for name, text in page) if members.kind == typed.SORTED else page
        )
        if not cursor:
            return


async def ranked(members: kernel.Members, first: int, stop: int) -> Iterator[tuple[bytes, float]]:
    """The names and scores of some ranks. Other clients get a turn while they are read.

    The result frees each part after its use, because freeing a million items at once would take long.
    """
    parts: deque[list[tuple[bytes, float]]] = deque()
    while first < stop and (part := members.range(first, min(stop, first + PART_ELEMENTS))):
        parts.append(part)
        if len(part) < PART_ELEMENTS:
            break
        await asyncio.sleep(0)
        # Ranks move while others add and remove.
        last = next(
            (rank for name, _ in reversed(part) if (rank := members.rank(name)) is not None), first - 1
        )
        first, stop = last + 1, stop + last + 1 - first - len(part)
    return chain.from_iterable(drained(parts))


def drained(items: deque[T] | list[T]) -> Iterator[T]:
    """Empty a list or a queue from its front, and yield each item."""
    left = deque(items)
    items.clear()
    while left:
        yield left.popleft()


async def _write(
    call: Call, key: bytes, kind: int, items: Sequence[tuple[bytes, bytes]], when: int, *, anew: bool
) -> None:
    bucket, mark = call.session.bucket, bytes((kind,))

    def apply(records: dict[Address, Record]) -> None:
        owner = records[bucket, key]
        if anew and owner.stored:
            owner.delete()
        if items:
            owner.open(kind, when)
        for name, payload in items:
            records[bucket, key, mark + name].put(payload)

    addresses: list[Address] = [(bucket, key), *((bucket, key, mark + name) for name, _ in items)]
    # Later parts need no quorum, because the first part has stored the key's record on this node.
    await call.server.coordinator.change(addresses, call.options, apply, quorum=anew)


async def scan(call: Call, kind: int, names_only: bytes = b"") -> Reply:
    """SSCAN, HSCAN and ZSCAN key cursor [MATCH pattern] [COUNT count]: names with their values, if any.

    Args:
        names_only: An option that leaves out the values.
    """
    cursor = parse_cursor(call.arguments[2])
    members = await look(call, call.arguments[1], kind)
    if members is None:
        return [b"0", []]
    count, matches, with_values = SCAN_COUNT_DEFAULT, matcher(b"*"), kind != typed.SET
    rest = iter(call.arguments[3:])
    for option in rest:
        word = option_word(option)
        if names_only and word == names_only:
            with_values = False
            continue
        operand = next(rest, None)
        if operand is None or word not in (b"COUNT", b"MATCH"):
            raise CommandError(SYNTAX_ERROR)
        if word == b"MATCH":
            matches = matcher(operand)
            continue
        count = parse_integer(operand)
        if count < 1:
            raise CommandError(SYNTAX_ERROR)
    cursor, items = members.page(cursor, min(count, SCAN_COUNT_MAX))
    found = [item if with_values else item[:1] for item in items if matches(item[0])]
    return [b"%d" % cursor, [part for item in found for part in item]]


async def pick(
    call: Call, kind: int, with_values: bytes = b"", shown: Callable[[bytes], Reply] = bytes
) -> Reply:
    """SRANDMEMBER, HRANDFIELD and ZRANDMEMBER key [count [WITHVALUES]]: random elements. With a negative
    count an element may come several times.

    Args:
        with_values: The option that asks for values.
        shown: Makes the reply for one value.
    """
    options = call.arguments[2:]
    count = parse_integer(options[0]) if options else 1
    shows_values = len(options) == 2 and bool(with_values) and option_word(options[1]) == with_values
    if len(options) > 1 and not shows_values:
        raise CommandError(SYNTAX_ERROR)
    if count == INT64_MIN:
        raise CommandError(f"ERR value is out of range, value must between -{INT64_MAX} and {INT64_MAX}")
    if shows_values and abs(count) > INT64_MAX // 2:
        raise CommandError("ERR value is out of range")
    if count < -REPEATS_MAX:
        raise LimitReached(f"at most {REPEATS_MAX} elements are picked at once")
    members = await look(call, call.arguments[1], kind)
    if members is None:
        return [] if options else None
    seed = random_uint64(call.server.coordinator.entropy)
    names = members.random(min(abs(count), max(len(members), -count)), seed, count < 0)
    if not options:
        return names[0]
    if not shows_values:
        return await in_steps(call, names)
    return await in_steps(
        call, names, lambda part: Pairs([(one, shown(members.get(one) or b"")) for one in part])
    )


async def in_steps(call: Call, items: Sequence[T], shape: Callable[[Any], Reply] = list) -> Reply:
    """The reply of many items. Other clients get a turn while a long one is encoded.

    Args:
        shape: Makes an array, or a set, of some items.
    """
    if len(items) <= _STEP:
        return shape(items)
    parts = []
    for first in range(0, len(items), _STEP):
        parts.append(encode(shape(items[first : first + _STEP]), call.session.protocol))
        await asyncio.sleep(0)
    return Encoded(join(parts))


async def names_of(members: kernel.Members) -> list[bytes]:
    """The names of all elements. Other clients get a turn meanwhile, and may change the collection."""
    found: list[bytes] = []
    cursor, page = members.page(0, _STEP)
    while cursor:
        found += [name for name, _ in page]
        await asyncio.sleep(0)
        cursor, page = members.page(cursor, _STEP)
    return found + [name for name, _ in page]


async def in_parts(call: Call, reply: Reply) -> Reply:
    """Send a long reply as fast as the client reads. Returns the last part, which is not sent yet."""
    if call.send is None or size_of(reply) <= PART_BYTES:
        return reply
    data, first = encode(reply, call.session.protocol), 0
    while len(data) - first > PART_BYTES:
        await call.send(data[first : first + PART_BYTES])
        first += PART_BYTES
    return Encoded(data[first:])
