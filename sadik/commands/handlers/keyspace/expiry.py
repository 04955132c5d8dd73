"""Key expiry (TTL): EXPIRE and its variants, and the expiry options of SET, GETEX and SETEX.

Every value carries its expiry as an absolute time, which is the same on every replica. Changing the expiry
rewrites the value under a new dot, and a time in the past writes a tombstone. So no node has to issue deletes
of its own.

This module is compiled (``expiry.pxd``).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sadik.commands.core.arguments import (
    INT64_MAX,
    INT64_MIN,
    SYNTAX_ERROR,
    as_text,
    option_word,
    parse_integer,
)
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Reply
from sadik.node.data.records import Record
from sadik.node.load import REWRITE_BYTES

_MS: Final = 1
_SECONDS: Final = 1000

UNITS: Final = {
    b"EX": (_SECONDS, True),
    b"PX": (_MS, True),
    b"EXAT": (_SECONDS, False),
    b"PXAT": (_MS, False),
}
"""For each option, the milliseconds of its unit, and whether it counts from now."""


def invalid_expire_time(command: str) -> CommandError:
    return CommandError(f"ERR invalid expire time in '{command}' command")


def parse_expiry(call: Call, option: bytes, argument: bytes, command: str) -> int:
    """Unix milliseconds for the argument of EX, PX, EXAT or PXAT, which must be positive.

    Raises:
        CommandError: Not an integer; zero, negative, or beyond 64 bits of milliseconds.
    """
    unit_ms, relative = UNITS[option]
    number = parse_integer(argument)
    when = number * unit_ms + (call.now_ms if relative else 0)
    if number <= 0 or when > INT64_MAX:
        raise invalid_expire_time(command)
    return when


def write_expiring(record: Record, now_ms: int, payload: bytes, when: int, metadata: bytes = b"") -> None:
    """Write a value that expires at ``when`` (-1: never), or a tombstone if that time has passed."""
    if -1 < when <= now_ms:
        record.delete()
    else:
        record.put(payload, when, metadata=metadata)


def change_expiry(record: Record, now_ms: int, when: int) -> None:
    """Give an existing key another expiry, or -1 for none."""
    if -1 < when <= now_ms:
        record.delete()
    else:
        record.expire(when)


def expire(command: str, unit_ms: int, relative: bool, call: Call) -> Reply:
    """EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT key time [NX | XX | GT | LT]: 1 if the expiry was set."""
    words = call.arguments
    conditions = _conditions(words[3:]) if len(words) > 3 else None
    when = parse_integer(words[2]) * unit_ms
    if not INT64_MIN <= when <= INT64_MAX:
        raise invalid_expire_time(command)
    when += call.now_ms if relative else 0
    if when > INT64_MAX:
        raise invalid_expire_time(command)
    record = call.record
    if not record.exists or (conditions and not is_allowed(conditions, record.expires_at_ms, when)):
        return 0
    if when - call.now_ms < 2 * call.server.clock_offset_max_ms:
        # A node with a fast clock may have written elements whose timestamps are later than so near an
        # expiry.
        call.transaction.learn_timestamps(record)
    if when <= call.now_ms:
        record.delete()
    else:
        record.expire(when)
    if len(record.encoded) > REWRITE_BYTES:
        call.server.node.load.note_rewrite(call.session.bucket, record.key, len(record.encoded))
    return 1


def _conditions(arguments: list[bytes]) -> set[bytes]:
    conditions = set()
    for argument in arguments:
        word = option_word(argument)
        if word not in (b"NX", b"XX", b"GT", b"LT"):
            raise CommandError(f"ERR Unsupported option {as_text(argument)}")
        conditions.add(word)
    if b"NX" in conditions and len(conditions) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if {b"GT", b"LT"} <= conditions:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return conditions


def is_allowed(conditions: set[bytes], current: int, when: int) -> bool:
    """Whether the conditions let ``when`` replace the expiry ``current``.

    -1 is "never", which GT and LT take as the latest time of all.
    """
    return not (
        (b"NX" in conditions and current != -1)
        or (b"XX" in conditions and current == -1)
        or (b"GT" in conditions and (current == -1 or when <= current))
        or (b"LT" in conditions and current != -1 and when >= current)
    )


def remaining(unit_ms: int, absolute: bool, call: Call) -> Reply:
    """TTL, PTTL, EXPIRETIME and PEXPIRETIME key: -2 without the key, and -1 without an expiry.

    Seconds are rounded to the nearest.
    """
    record = call.record
    if not record.exists:
        return -2
    when = record.expires_at_ms
    if when == -1:
        return -1
    length_ms = when if absolute else max(when - call.now_ms, 0)
    return length_ms if unit_ms == _MS else (length_ms + 500) // 1000


def persist(call: Call) -> Reply:
    """PERSIST key: 1 if an expiry was taken away."""
    record = call.record
    if record.expires_at_ms == -1 or not record.exists:
        return 0
    change_expiry(record, call.now_ms, -1)
    if len(record.encoded) > REWRITE_BYTES:
        call.server.node.load.note_rewrite(call.session.bucket, record.key, len(record.encoded))
    return 1


def getex_expiry(arguments: list[bytes]) -> tuple[bytes, bytes]:
    """The option of GETEX and its argument, each ``b""`` where there is none.

    An option may be repeated, and the last one counts, as in Redis.
    """
    option, argument = b"", b""
    rest = iter(arguments)
    for item in rest:
        word = option_word(item)
        operand = next(rest, None) if word in UNITS else b""
        if (word != b"PERSIST" and word not in UNITS) or operand is None or option not in (b"", word):
            raise CommandError(SYNTAX_ERROR)
        option, argument = word, operand
    return option, argument


_READ: Final = ("readonly", "fast")
_WRITE: Final = ("write", "fast")


def _expire_row(name: str, since: str, unit_ms: int, relative: bool, summary: str) -> Command:
    return Command(
        name, -3, _WRITE, 1, 1, 1, "generic", since, summary, partial(expire, name, unit_ms, relative)
    )


def _remaining_row(name: str, since: str, unit_ms: int, absolute: bool, summary: str) -> Command:
    return Command(name, 2, _READ, 1, 1, 1, "generic", since, summary, partial(remaining, unit_ms, absolute))


ROWS: Final = (
    _expire_row("expire", "1.0.0", _SECONDS, True, "Sets a key's TTL in seconds."),
    _expire_row("pexpire", "2.6.0", _MS, True, "Sets a key's TTL in milliseconds."),
    _expire_row("expireat", "1.2.0", _SECONDS, False, "Expires a key at a Unix time in seconds."),
    _expire_row("pexpireat", "2.6.0", _MS, False, "Expires a key at a Unix time in milliseconds."),
    _remaining_row("ttl", "1.0.0", _SECONDS, False, "Returns a key's TTL in seconds."),
    _remaining_row("pttl", "2.6.0", _MS, False, "Returns a key's TTL in milliseconds."),
    _remaining_row("expiretime", "7.0.0", _SECONDS, True, "Returns when a key expires, in Unix seconds."),
    _remaining_row("pexpiretime", "7.0.0", _MS, True, "Returns when a key expires, in Unix milliseconds."),
    Command("persist", 2, _WRITE, 1, 1, 1, "generic", "2.2.0", "Removes a key's TTL.", persist),
)
