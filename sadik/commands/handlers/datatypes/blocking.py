"""Blocking pops, and pops from the first non-empty of several keys: BLPOP, BLMOVE, LMPOP, BZPOPMIN, ...

A client gets an element only after an ordinary pop has removed it, so no element goes to two clients. If the
client has disconnected by then, the element is pushed back. Inside MULTI and scripts, no command blocks.

Each command has a synchronous handler that pops without blocking, and a coroutine that tries one key after
another by issuing ordinary commands (``commands/handlers/waiting.py``). The coroutine runs if the command has
to block, or if its keys have several coordinators.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

from sadik.commands.core.arguments import INT64_MAX, SYNTAX_ERROR, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Partial
from sadik.commands.core.error_replies import UNKNOWN, raise_if_error
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import NO_ARRAY, Failure, Reply
from sadik.commands.execution.first_try import is_worth_repeating
from sadik.commands.handlers.datatypes.list_writes import is_left, move_between
from sadik.commands.handlers.datatypes.ordered import OrderedCollection
from sadik.commands.handlers.datatypes.scores import parse_score
from sadik.commands.handlers.datatypes.sorted_set_ranges import pop_members as pop_part_of_members
from sadik.commands.handlers.keyspace.copying import run
from sadik.commands.handlers.waiting import Pops, first_of
from sadik.features.collections.wakeups import Watched
from sadik.features.transactions.interface import ONE_NODE
from sadik.kernels import typed

_PAUSES_S: Final = (0.05, 0.2, 1.0)
"""The backoff before each retry of a command that was rejected because nodes are unavailable."""


def _timeout_s(call: Call, text: bytes) -> float:
    """Parse a timeout in seconds; 0 waits for ever."""
    seconds = parse_score(text, "ERR timeout is not a float or out of range")
    if seconds < 0:
        raise CommandError("ERR timeout is negative")
    if not math.isfinite(seconds) or call.now_ms + seconds * 1000 > INT64_MAX:
        raise CommandError("ERR timeout is out of range")
    return seconds


def _parse_multi_pop(arguments: list[bytes], ends: Sequence[bytes]) -> tuple[Sequence[bytes], bytes, int]:
    """Keys, end and count of ``numkeys key [key ...] end [COUNT count]``."""
    number = _parse_positive(arguments[0], "ERR numkeys should be greater than 0")
    keys, rest = arguments[1 : 1 + number], arguments[1 + number :]
    words = [option_word(word) for word in rest]
    if not words or words[0] not in ends or words[1:2] not in ([], [b"COUNT"]) or len(words) == 2:
        raise CommandError(SYNTAX_ERROR)
    count = _parse_positive(rest[2], "ERR count should be greater than 0") if words[1:] else 1
    if len(words) > 3:
        raise CommandError(SYNTAX_ERROR)
    return keys, words[0], count


def _parse_positive(text: bytes, refusal: str) -> int:
    number = parse_integer(text, refusal)
    if number < 1:
        raise CommandError(refusal)
    return number


async def _first_with_elements[T](
    call: Call,
    keys: Sequence[bytes],
    kind: int,
    timeout_s: float | None,
    attempt: Callable[[bytes], Awaitable[Sequence[T]]],
    pops: Pops[T] | None = None,
) -> tuple[bytes, Sequence[T]] | None:
    """The first key for which ``attempt`` finds something, with the result. A timeout of None never waits."""
    if timeout_s is not None and call.pipeline.may_wait:
        watched_keys = [Watched(call.session.bucket, key, kind) for key in dict.fromkeys(keys)]
        waiting = call.server.waiting
        return await waiting.first(call.session, watched_keys, timeout_s, attempt, call.job.has_tried, pops)
    return await first_of(keys, attempt)


async def _run_for_elements(call: Call, *arguments: bytes) -> list[bytes]:
    """Run a command, and return the elements of its reply as a list."""
    reply = await run(call, *arguments)
    return [reply] if isinstance(reply, bytes) else reply or []


async def _run_with_retries(call: Call, *arguments: bytes) -> Any:
    """Like ``run``, but retry if a node is unavailable and the command is known to have had no effect."""
    for pause_s in _PAUSES_S:
        try:
            return await run(call, *arguments)
        except CommandError as failure:
            if not is_worth_repeating(str(failure)):
                raise
        await asyncio.sleep(pause_s)
    return await run(call, *arguments)


async def _put_back(call: Call, words: list[bytes]) -> bool:
    """Run the write that restores the elements of a disconnected client.

    Returns False if the write is rejected, and raises if its outcome is unknown.
    """
    # Run with all permissions: the client may be gone because its user has lost the permission to write.
    session = Session.of_node(call.session.bucket, 3, call.session.quorums)
    session.from_node = False
    (reply,) = await call.server.executor.execute(session, [words], is_part=True)
    if isinstance(reply, Failure) and UNKNOWN not in reply.value:
        return False
    raise_if_error(reply)
    return True


# Pops that do not wait.


def _pop_now(call: Call, keys: Sequence[bytes], end: bytes, count: int) -> tuple[bytes, list[Any], int]:
    """Pop one part from the first key with elements. Returns the key, the elements, and the count left."""
    for key in keys:
        key_record = call.transaction.key(key)
        if end in (b"MIN", b"MAX"):
            members, left = pop_part_of_members(call, key_record, count, end == b"MAX")
            if members:
                return key, members, left
            continue
        collection = OrderedCollection(call, key_record)
        if collection.length:
            values = collection.pop(count, end == b"LEFT")
            return key, values, min(count, collection.length) - len(values)
    return b"", [], 0


def pop_one_now(end: bytes, call: Call) -> Reply:
    """BLPOP, BRPOP, BZPOPMIN and BZPOPMAX."""
    _timeout_s(call, call.arguments[-1])
    key, taken, _ = _pop_now(call, call.arguments[1:-1], end, 1)
    if not taken:
        return NO_ARRAY
    return [key, taken[0]] if isinstance(taken[0], bytes) else [key, *taken[0]]


def pop_several_now(ends: Sequence[bytes], waits: bool, call: Call) -> Reply:
    """LMPOP, ZMPOP, BLMPOP and BZMPOP."""
    keys, end, count = _parse_multi_pop(call.arguments[1 + waits :], ends)
    if waits:
        _timeout_s(call, call.arguments[1])
    return _pop_several_part(keys, end, count, call)


def _pop_several_part(keys: Sequence[bytes], end: bytes, count: int, call: Call) -> Reply:
    key, taken, left = _pop_now(call, keys, end, count)
    if left:
        return Partial([key, taken], partial(_pop_several_part, [key], end, left))
    return [key, taken] if taken else NO_ARRAY


def _all_of_one_key(replies: Sequence[Any]) -> Reply:
    """The elements of all parts of a pop. A later error is dropped, because the client must get them."""
    return [replies[0][0], [element for reply in replies if isinstance(reply, list) for element in reply[1]]]


def move_now(call: Call) -> Reply:
    """BLMOVE and BRPOPLPUSH."""
    ends = [is_left(end) for end in call.arguments[3:-1] or (b"RIGHT", b"LEFT")]
    _timeout_s(call, call.arguments[-1])
    return move_between(call, *ends)


# Lists.


async def _pop_list(
    call: Call,
    keys: Sequence[bytes],
    end: bytes,
    count: int,
    timeout_s: float | None,
    shape: Callable[[Sequence[bytes]], Reply],
) -> Reply:
    """The key and the elements of the first list that has any."""
    waits = timeout_s is not None and call.pipeline.may_wait
    # A strongly consistent bucket waits for its next leader by itself, and needs no retries.
    step = partial(_run_with_retries if waits and not call.replication.is_linearizable else run, call)

    async def attempt(key: bytes) -> list[bytes]:
        return await step(end[:1] + b"POP", key, b"%d" % count) or []

    async def pop_any(keys: list[bytes]) -> tuple[bytes, list[bytes]] | None:
        popped = await step(b"LMPOP", b"%d" % len(keys), *keys, end, b"COUNT", b"%d" % count)
        return (popped[0], popped[1]) if popped else None

    async def put_back(key: bytes, values: Sequence[bytes]) -> bool:
        return await _put_back(call, [end[:1] + b"PUSH", key, *reversed(values)])

    if (reply := call.job.undelivered_reply) is not None:
        values = [reply[1]] if isinstance(reply[1], bytes) else reply[1]
        return NO_ARRAY if await put_back(reply[0], values) else reply
    pops = Pops(pop_any, partial(step, b"LLEN"), put_back)
    popped = await _first_with_elements(call, keys, typed.LIST, timeout_s, attempt, pops)
    return NO_ARRAY if popped is None else [popped[0], shape(popped[1])]


async def pop_one(call: Call, *, end: bytes) -> Reply:
    """BLPOP and BRPOP key [key ...] timeout: the key and the element."""
    *keys, timeout = call.arguments[1:]
    return await _pop_list(call, keys, end, 1, _timeout_s(call, timeout), lambda values: values[0])


async def pop_several(call: Call, *, waits: bool) -> Reply:
    """LMPOP numkeys key [key ...] {LEFT | RIGHT} [COUNT count]. BLMPOP has a timeout before that."""
    keys, end, count = _parse_multi_pop(call.arguments[1 + waits :], (b"LEFT", b"RIGHT"))
    timeout_s = _timeout_s(call, call.arguments[1]) if waits else None
    return await _pop_list(call, keys, end, count, timeout_s, list)


async def move(call: Call) -> Reply:
    """BLMOVE source destination {LEFT | RIGHT} {LEFT | RIGHT} timeout, and BRPOPLPUSH: the element."""
    source, destination, *ends, timeout = call.arguments[1:]
    ends = [b"LEFT" if is_left(end) else b"RIGHT" for end in ends] or [b"RIGHT", b"LEFT"]

    async def attempt(key: bytes) -> list[bytes]:
        return await _run_for_elements(call, b"LMOVE", key, destination, *ends)

    moved = await _first_with_elements(call, [source], typed.LIST, _timeout_s(call, timeout), attempt)
    if moved is None:
        return NO_ARRAY if call.pipeline.may_wait else None
    return moved[1][0]


# Sorted sets.


async def _pop_sorted(
    call: Call, keys: Sequence[bytes], end: bytes, count: int, timeout_s: float | None
) -> tuple[bytes, Sequence[tuple[bytes, float]]] | None:
    async def attempt(key: bytes) -> list[tuple[bytes, float]]:
        return [(name, score) for name, score in await run(call, b"ZPOP" + end, key, b"%d" % count)]

    async def pop_any(keys: list[bytes]) -> tuple[bytes, list[tuple[bytes, float]]] | None:
        popped = await run(call, b"ZMPOP", b"%d" % len(keys), *keys, end, b"COUNT", b"%d" % count)
        return (popped[0], [(name, score) for name, score in popped[1]]) if popped else None

    async def put_back(key: bytes, members: Sequence[tuple[bytes, float]]) -> bool:
        pairs = [word for name, score in members for word in (repr(score).encode(), name)]
        return await _put_back(call, [b"ZADD", key, b"NX", *pairs])

    pops = Pops(pop_any, partial(run, call, b"ZCARD"), put_back)
    return await _first_with_elements(call, keys, typed.SORTED, timeout_s, attempt, pops)


async def pop_member(call: Call, *, end: bytes) -> Reply:
    """BZPOPMIN and BZPOPMAX key [key ...] timeout: the key, the member and its score."""
    *keys, timeout = call.arguments[1:]
    popped = await _pop_sorted(call, keys, end, 1, _timeout_s(call, timeout))
    if popped is None:
        return NO_ARRAY
    key, ((name, score),) = popped
    return [key, name, score]


async def pop_members(call: Call, *, waits: bool) -> Reply:
    """ZMPOP numkeys key [key ...] {MIN | MAX} [COUNT count]. BZMPOP has a timeout before that."""
    keys, end, count = _parse_multi_pop(call.arguments[1 + waits :], (b"MIN", b"MAX"))
    popped = await _pop_sorted(call, keys, end, count, _timeout_s(call, call.arguments[1]) if waits else None)
    return NO_ARRAY if popped is None else popped


def _waiting_row(name: str, since: str, summary: str, end: bytes) -> Command:
    """The table row of a blocking pop whose arguments are keys followed by a timeout."""
    flags = ("write", "blocking", "fast") if "z" in name else ("write", "blocking")
    return Command(
        *(name, -3, flags, 1, -2, 1, _group(name), since, summary, partial(pop_one_now, end)),
        awaited=partial(pop_member if "z" in name else pop_one, end=end),
        tries_first=True,
        kind=0 if "z" in name else typed.LIST,
        need=ONE_NODE if "z" in name else -1,
    )


def _move_row(name: str, arity: int, since: str, summary: str) -> Command:
    flags = ("write", "denyoom", "blocking")
    row = name, arity, flags, 1, 2, 1, "list", since, summary
    return Command(*row, move_now, awaited=move, tries_first=True, target=0)


def _counted_row(name: str, summary: str) -> Command:
    """The table row of a pop whose keys follow ``numkeys``."""
    waits = name.startswith("b")
    flags = ("write", "blocking", "movablekeys") if waits else ("write", "movablekeys")
    ends = (b"MIN", b"MAX") if "z" in name else (b"LEFT", b"RIGHT")
    return Command(
        *(
            name,
            -4 - waits,
            flags,
            0,
            0,
            0,
            _group(name),
            "7.0.0",
            summary,
            partial(pop_several_now, ends, waits),
        ),
        awaited=partial(pop_members if "z" in name else pop_several, waits=waits),
        tries_first=waits,
        kind=0 if "z" in name else typed.LIST,
        combine=_all_of_one_key,
        count_at=1 + waits,
        need=ONE_NODE if "z" in name else -1,
    )


def _group(name: str) -> str:
    return "sorted-set" if "z" in name else "list"


ROWS: Final = (
    _waiting_row("blpop", "2.0.0", "LPOP that waits for an element.", b"LEFT"),
    _waiting_row("brpop", "2.0.0", "RPOP that waits for an element.", b"RIGHT"),
    _waiting_row("bzpopmin", "5.0.0", "ZPOPMIN that waits for a member.", b"MIN"),
    _waiting_row("bzpopmax", "5.0.0", "ZPOPMAX that waits for a member.", b"MAX"),
    _move_row("blmove", 6, "6.2.0", "LMOVE that waits for an element."),
    _move_row("brpoplpush", 4, "2.2.0", "RPOPLPUSH that waits for an element."),
    _counted_row("lmpop", "Pops from the first non-empty list."),
    _counted_row("blmpop", "LMPOP that waits for an element."),
    _counted_row("zmpop", "Pops from the first non-empty sorted set."),
    _counted_row("bzmpop", "ZMPOP that waits for a member."),
)
