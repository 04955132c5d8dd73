"""DUMP and RESTORE in Redis' format. MIGRATE on a Redis server sends RESTORE or RESTORE-ASKING.

The code for the format is imported at its first use, because most nodes never need its memory.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache, partial
from types import ModuleType
from typing import Final

from sadik.commands.core.arguments import (
    INT64_MAX,
    SYNTAX_ERROR,
    default_expiry_ms,
    option_word,
    parse_integer,
)
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import OK, Reply
from sadik.commands.handlers.datatypes.whole_collections import Computation, Steps, last_reply
from sadik.commands.handlers.keyspace.expiry import invalid_expire_time
from sadik.features.transactions.interface import LIST_READER

_HINTS: Final = {b"IDLETIME": (INT64_MAX, ""), b"FREQ": (255, " and <= 255")}
"""Hints for Redis' eviction, with their limits. They have no effect."""


@cache
def _stored_values() -> ModuleType:
    from sadik.commands.handlers.keyspace import stored_values

    return stored_values


def dump(call: Call) -> Reply:
    """DUMP key."""
    steps = _stored_values().dump_steps(call)
    return None if steps is None else Computation(steps)(call)


def _restore_options(words: Sequence[bytes]) -> set[bytes]:
    options: set[bytes] = set()
    rest = iter(words)
    for word in map(option_word, rest):
        options.add(word)
        if word in (b"REPLACE", b"ABSTTL"):
            continue
        if word not in _HINTS or options.issuperset(_HINTS) or (operand := next(rest, None)) is None:
            raise CommandError(SYNTAX_ERROR)
        limit, text = _HINTS[word]
        if not 0 <= parse_integer(operand) <= limit:
            raise CommandError(f"ERR Invalid {word.decode()} value, must be >= 0{text}")
    return options


def _check_free(call: Call, replaces: bool) -> None:
    if not replaces and call.record.exists:
        raise CommandError("BUSYKEY Target key name already exists.")


def restore(call: Call) -> Reply:
    """RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency].

    The whole payload is checked before the first write.
    """
    options = _restore_options(call.arguments[4:])
    replaces = b"REPLACE" in options
    _check_free(call, replaces)
    when = parse_integer(call.arguments[2])
    if when < 0:
        raise CommandError("ERR Invalid TTL value, must be >= 0")
    when = default_expiry_ms(call) if not when else when if b"ABSTTL" in options else when + call.now_ms
    if when > INT64_MAX:
        raise invalid_expire_time("restore")

    def steps() -> Steps[Handler]:
        write = yield from _stored_values().restore_steps(call, call.arguments[3], when)
        return partial(_write, write, replaces, when)

    return Computation(steps())(call)


def _write(write: Handler, replaces: bool, expires_at_ms: int, call: Call) -> Reply:
    # Another client may have created the key while a long payload was being decoded.
    _check_free(call, replaces)
    if not -1 < expires_at_ms <= call.now_ms:
        return write(call)
    if call.record.exists:
        call.record.delete()
    return OK


ROWS: Final = (
    Command(
        *(
            "dump",
            2,
            ("readonly",),
            1,
            1,
            1,
            "generic",
            "2.6.0",
            "Serializes a value in the Redis RDB format.",
            dump,
        ),
        combine=last_reply,
        is_lengthy=True,
        need=LIST_READER,
    ),
    Command(
        *("restore", -4, ("write", "denyoom"), 1, 1, 1, "generic", "2.6.0"),
        "Creates a key from the output of DUMP.",
        restore,
        combine=last_reply,
        is_lengthy=True,
    ),
    Command(
        *("restore-asking", -4, ("write", "denyoom", "asking"), 1, 1, 1, "server", "3.0.0"),
        "RESTORE, as MIGRATE in a Redis Cluster sends it.",
        restore,
        combine=last_reply,
        is_lengthy=True,
    ),
)
