"""WATCH: EXEC runs only if some keys are as they were.

EXEC takes a *guard* of each watched key at the key's coordinator, compares the keys, runs its commands, and
gives the guards back. A transaction that meets another one's guard fails. So of two transactions that have
watched the same state of a key, only one changes it. A write without WATCH takes no guard, and may come
between the comparison and the commands.

An exact bucket needs no guards. The owner of the keys notices every change since WATCH, also one that was
taken back, and runs the commands in the same step.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Final

from sadik.api.resp.commands.arguments import SYNTAX_ERROR, option_word
from sadik.api.resp.commands.call import Call, Command, CommandError
from sadik.api.resp.commands.services import Atomic
from sadik.api.resp.values import OK, Failure, Reply, plain
from sadik.comms.messages import decoded
from sadik.errors import LimitReached, WrongType
from sadik.node.items import Named
from sadik.node.records import Record
from sadik.node.rights import Right
from sadik.node.vnode import Address

KEYS_MAX: Final = 1024
"""Keys that one connection may watch."""
_GUARD: Final = b"guard"
"""The name of a guard among the loans of its key. No element of a list has this position."""


async def _state_of(call: Call, address: Address) -> object:
    """A value that is equal for equal states of a key, whichever replicas tell them."""

    def look(records: dict[Address, Record]) -> tuple[int, object]:
        record = records[address]
        if not record.exists:
            return 0, None
        values = [] if record.kind else [(one.actor, one.stamp) for one in record.siblings()]
        return record.kind, (record.expires_at_ms, record.view.total, values)

    coordinator = call.server.coordinator
    if coordinator.is_exact(address[0]):
        return await coordinator.exact_records.mark(address[0], address[1], call.options)
    kind, state = await coordinator.change([address], call.options, look)
    try:
        members = await coordinator.members(address[0], address[1], kind, call.options) if kind else None
    except WrongType:
        # The key is changing, so its state equals no other.
        return object()
    return kind, state, None if members is None else members.fingerprint


async def watch(call: Call) -> Reply:
    """WATCH key [key ...]."""
    session = call.session
    if session.queue is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    new = [
        address
        for key in set(call.arguments[1:])
        if (address := (session.bucket, key)) not in session.watched
    ]
    if len(session.watched) + len(new) > KEYS_MAX:
        raise LimitReached(f"a connection may watch {KEYS_MAX} keys")
    states = await asyncio.gather(*(_state_of(call, address) for address in sorted(new)))
    session.watched |= zip(sorted(new), states, strict=True)
    return OK


def unwatch(call: Call) -> Reply:
    """UNWATCH."""
    call.session.watched = {}
    return OK


@asynccontextmanager
async def unchanged(call: Call, watched: dict[Address, object]) -> AsyncIterator[bool]:
    """Tell whether watched keys are as they were, and hold their guards meanwhile.

    Raises:
        SadikError: A key cannot be compared.
    """

    async def ask(address: Address, word: bytes) -> Reply:
        session = replace(call.session, bucket=address[0])
        return (await call.server.execute(session, [[b"SADIK.GUARD", address[1], word]]))[0]

    # A user who may only read a key changes nothing there, and needs no guard.
    guarded = [address for address in watched if call.session.user.may(Right.WRITE, address[0])]
    taken: list[Address] = []
    try:
        # In one order for all clients, so that one of two transactions gets all of its guards.
        for address in sorted(guarded):
            if isinstance(reply := await ask(address, b"TAKE"), Failure):
                raise CommandError(f"EXECABORT Transaction discarded: {reply.code} of a watched key")
            if not plain(reply):
                break
            taken.append(address)
        yield len(taken) == len(guarded) and list(watched.values()) == await asyncio.gather(
            *(_state_of(call, address) for address in watched)
        )
    except asyncio.CancelledError:
        # The node stops, and the guards end by themselves.
        taken.clear()
        raise
    finally:
        await asyncio.gather(*(ask(address, b"RETURN") for address in taken))


async def guard(call: Call) -> Reply:
    """SADIK.GUARD key {TAKE | RETURN}: 0 if another transaction has the guard. A guard ends like a loan."""
    coordinator, word = call.server.coordinator, option_word(call.arguments[2])
    digest = Named.of(coordinator.vnodes.buckets.get(call.session.bucket), call.arguments[1]).digest
    if word == b"RETURN":
        coordinator.loans.end(digest, [_GUARD])
    elif word != b"TAKE":
        raise CommandError(SYNTAX_ERROR)
    elif _GUARD in coordinator.loans.of(digest):
        return 0
    else:
        coordinator.loans.add(digest, [_GUARD])
    return 1


async def run_atomic(call: Call) -> Reply:
    """SADIK.EXEC key transaction: the reply of EXEC. Nodes send this to the owner of an exact partition."""
    if not call.server.coordinator.is_exact(call.session.bucket):
        raise CommandError("ERR SADIK.EXEC is for exact buckets only")
    return await call.server.scripts.run_atomic(
        call.session, call.arguments[1], decoded(call.arguments[2], Atomic)
    )


_FLAGS: Final = ("noscript", "loading", "stale", "fast")

ROWS: Final = (
    Command(
        *("watch", -2, ("noscript", "stale", "fast"), 1, -1, 1, "transactions", "2.2.0"),
        "Lets EXEC fail if a key changes (advisory, except in an exact bucket).",
        awaited=watch,
        right=Right.READ,
    ),
    Command(
        *("unwatch", 1, _FLAGS, 0, 0, 0, "transactions", "2.2.0", "Forgets the watched keys.", unwatch),
        right=Right.ANYONE,
    ),
    Command(
        *("sadik.guard", 3, ("write", "noscript"), 1, 1, 1, "sadik", "0.3.0"),
        "Keeps other transactions that watch a key from running.",
        awaited=guard,
    ),
    Command(
        *("sadik.exec", 3, ("write", "noscript"), 1, 1, 1, "sadik", "0.3.0"),
        "Runs a transaction at the owner of an exact partition.",
        awaited=run_atomic,
        right=Right.OPERATE,
    ),
)
