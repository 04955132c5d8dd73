"""Hash commands. Each field is a separate record, so writes to different fields never conflict.

Concurrent writes to one field are resolved by last write wins. A command marked *advisory* checks a condition
that two nodes may both find true, for example during a network partition.

This module is compiled (``hashes.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from sadik.commands.core.arguments import (
    check_value_bytes,
    default_expiry_ms,
    parse_integer,
    wrong_arity_error,
)
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler
from sadik.commands.core.values import OK, Encoded, Reply
from sadik.commands.handlers.datatypes.counters import add_amount, add_whole, parse_amount
from sadik.commands.handlers.datatypes.field_arguments import parse_fields
from sadik.commands.handlers.datatypes.strings import mget_reply
from sadik.commands.handlers.datatypes.whole_collections import last_reply, pick, scan
from sadik.commands.handlers.keyspace.keys import sum_replies
from sadik.errors import WrongType
from sadik.features.transactions.interface import REPLICA
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed
from sadik.node.data.records import Record
from sadik.node.quorums.options import DEFAULT, RequestOptions


def check_kind(record: Record, kind: int) -> None:
    """Raise ``WrongType`` for a key that holds something other than a collection of ``kind``."""
    if record.kind != kind and record.exists:
        raise WrongType


def _open(call: Call) -> None:
    """Make the key a hash, unless it is one."""
    call.record.open(typed.HASH, default_expiry_ms(call))


def hset(call: Call) -> Reply:
    """HSET key field value [field value ...]: the number of new fields."""
    call.transaction.note_unconditional_write()
    return _set_fields(call)


def _set_fields(call: Call) -> int:
    words = call.arguments
    for at in range(3, len(words), 2):
        check_value_bytes(call.server, len(words[at]))
    _open(call)
    added = 0
    for at, field in enumerate(call.elements):
        added += not field.exists
        field.put(words[3 + 2 * at])
    return added


def hmset(call: Call) -> Reply:
    """HMSET key field value [field value ...]."""
    hset(call)
    return OK


def hsetnx(call: Call) -> Reply:
    """HSETNX key field value: 1 if there was no such field (advisory)."""
    check_kind(call.record, typed.HASH)
    return 0 if call.elements[0].exists else _set_fields(call)


def _values(call: Call) -> list[bytes | None]:
    """The value of each field."""
    check_kind(call.record, typed.HASH)
    return [field.shown for field in call.elements]


def hget(call: Call) -> Reply:
    """HGET key field."""
    check_kind(call.record, typed.HASH)
    return call.elements[0].shown


def hmget(call: Call) -> Reply:
    """HMGET key field [field ...]."""
    return _values(call)


def hexists(call: Call) -> Reply:
    """HEXISTS key field."""
    check_kind(call.record, typed.HASH)
    return call.elements[0].exists


def hstrlen(call: Call) -> Reply:
    """HSTRLEN key field: length of its value in bytes."""
    check_kind(call.record, typed.HASH)
    return len(call.elements[0].payload)


def hdel(call: Call) -> Reply:
    """HDEL key field [field ...]: the number of fields that were there."""
    transaction = call.transaction
    # As on the fast path, these tombstones get a fresh timestamp and are not backdated like an update's. The
    # flag is restored afterwards, because later commands may depend on the reply.
    is_dependent, transaction.is_dependent = transaction.is_dependent, transaction.has_read
    removed = remove(call, typed.HASH)
    transaction.is_dependent = is_dependent
    return removed


def remove(call: Call, kind: int) -> Reply:
    """Remove the elements that a command names, and return how many existed."""
    check_kind(call.record, kind)
    removed = 0
    for element in call.elements:
        if element.exists:
            element.delete()
            removed += 1
    if removed:
        call.record.forget_expiry()
    return removed


def hgetdel(call: Call) -> Reply:
    """HGETDEL key FIELDS numfields field [field ...]: removes fields, and answers their values."""
    check_kind(call.record, typed.HASH)
    parse_fields(call.arguments)
    values, mark = [], len(call.transaction.log)
    for field in call.elements:
        values.append(field.shown)
        if field.exists:
            field.delete()
    if len(call.transaction.log) > mark:
        call.record.forget_expiry()
    return values


def hincrby(call: Call) -> Reply:
    """HINCRBY key field increment: concurrent increments at several nodes all count, as with INCRBY."""
    amount = parse_integer(call.arguments[3])
    _open(call)
    field = call.elements[0]
    when = field.expires_at_ms
    total = add_whole(field, amount, "ERR hash value is not an integer")
    if when != -1:
        keep_expiry(field, b"%d" % total, when)
    return total


def hincrbyfloat(call: Call) -> Reply:
    """HINCRBYFLOAT key field increment."""
    is_infinite = call.arguments[3].lower().lstrip(b"+-") in (b"inf", b"infinity")
    refusal = "ERR value is NaN or Infinity" if is_infinite else "ERR value is not a valid float"
    units = parse_amount(call.arguments[3], refusal)
    _open(call)
    field = call.elements[0]
    when = field.expires_at_ms
    total = add_amount(field, units, "ERR hash value is not a float")
    if when != -1:
        keep_expiry(field, total, when)
    return total


def keep_expiry(field: Record, value: bytes, when: int) -> None:
    """Keep a field's expiry after an increment.

    A fast clock may give the increment a timestamp after ``when``. The counter is then written as a string.
    """
    if field.expires_at_ms != when:
        field.put(value, when)


def _encoded(part: int, call: Call) -> Reply:
    """HKEYS, HVALS and HGETALL key."""
    collection = call.members(typed.HASH)
    if collection is None:
        return {} if part == kernel.BOTH else []
    return Encoded(collection.encode(part, call.session.protocol))


def hlen(call: Call) -> Reply:
    """HLEN key."""
    return len(call.members(typed.HASH) or ())


def hscan(call: Call) -> Reply:
    """HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]."""
    return scan(call, typed.HASH, b"NOVALUES")


def hrandfield(call: Call) -> Reply:
    """HRANDFIELD key [count [WITHVALUES]]."""
    return pick(call, typed.HASH, b"WITHVALUES")


def hset_options(arguments: list[bytes]) -> RequestOptions:
    """Reject an HSET with a missing value, before the command is split into parts."""
    if len(arguments) % 2:
        raise wrong_arity_error(arguments[0].decode("latin-1").lower())
    return DEFAULT


PAIRS: Final = (2, 2)
"""The value of ``Command.elements`` for commands that take pairs of field and value."""
_READ: Final = ("readonly", "fast")
_WRITE: Final = ("write", "denyoom", "fast")
_HASH: Final = "hash"


def element_row(
    group: str,
    kind: int,
    name: str,
    arity: int,
    flags: tuple[str, ...],
    since: str,
    summary: str,
    handler: Handler,
    elements: tuple[int, int] = (2, 1),
    combine: Callable[[Sequence[Reply]], Reply] | None = None,
    options: Callable[[list[bytes]], RequestOptions] | None = None,
    skipped: Callable[[list[bytes]], int] | None = None,
) -> Command:
    """The row of a command that names elements of one kind of collection."""
    return Command(
        *(name, arity, flags, 1, 1, 1, group, since, summary, handler),
        elements=elements,
        skipped=skipped,
        combine=combine,
        options=options,
        kind=kind,
        # HSET runs at any replica, as SET does.
        need=REPLICA if name in ("hset", "hmset") else -1,
    )


_row = partial(element_row, _HASH, typed.HASH)


def _whole_row(name: str, arity: int, since: str, summary: str, handler: Handler, *flags: str) -> Command:
    """The row of a command that reads a whole hash."""
    row = (name, arity, ("readonly", *flags), 1, 1, 1, _HASH, since, summary)
    return Command(*row, handler, combine=last_reply, need=REPLICA)


ROWS: Final = (
    _row("hset", -4, _WRITE, "2.0.0", "Writes fields.", hset, PAIRS, sum_replies, hset_options),
    _row("hmset", -4, _WRITE, "2.0.0", "Writes fields, like HSET.", hmset, PAIRS, last_reply, hset_options),
    _row("hsetnx", 4, _WRITE, "2.0.0", "Writes a field if it is absent (advisory).", hsetnx, PAIRS),
    _row("hincrby", 4, _WRITE, "2.0.0", "Adds to a counter in a field.", hincrby, PAIRS),
    _row("hincrbyfloat", 4, _WRITE, "2.6.0", "Adds a decimal number to a field.", hincrbyfloat, PAIRS),
    _row("hget", 3, _READ, "2.0.0", "The value of a field.", hget),
    _row("hmget", -3, _READ, "2.0.0", "The values of several fields.", hmget, combine=mget_reply),
    _row("hexists", 3, _READ, "2.0.0", "Tells whether a field exists.", hexists),
    _row("hstrlen", 3, _READ, "3.2.0", "Length of a field's value in bytes.", hstrlen),
    _row(
        *("hgetdel", -5, ("write", "fast"), "8.0.0", "Removes fields, and returns their values.", hgetdel),
        (4, 1),
    ),
    _row("hdel", -3, ("write", "fast"), "2.0.0", "Removes fields.", hdel, combine=sum_replies),
    _whole_row("hgetall", 2, "2.0.0", "All fields and their values.", partial(_encoded, kernel.BOTH)),
    _whole_row("hkeys", 2, "2.0.0", "The names of all fields.", partial(_encoded, kernel.NAMES)),
    _whole_row("hvals", 2, "2.0.0", "The values of all fields.", partial(_encoded, kernel.VALUES)),
    _whole_row("hlen", 2, "2.0.0", "Number of fields.", hlen, "fast"),
    _whole_row("hrandfield", -2, "6.2.0", "Returns random fields.", hrandfield),
    _whole_row("hscan", -3, "2.8.0", "Scans the fields with a cursor.", hscan),
)
