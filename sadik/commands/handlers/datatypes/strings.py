"""String commands: SET, GET and their variants.

A SET without options is a blind write: it replaces the stored value without reading it. Commands that depend
on the old value (NX, XX, IFEQ, IFNE, GET, KEEPTTL, APPEND, SETRANGE, GETSET, GETDEL, GETEX) read the newest
live value and write with the context of that read. In eventually consistent buckets, check-then-act commands
are *advisory*: both sides of a network partition may find that a key is missing.

This module is compiled (``strings.pxd``).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from sadik.commands.core.arguments import (
    SYNTAX_ERROR,
    check_string_bytes,
    check_value_bytes,
    default_expiry_ms,
    option_word,
    parse_integer,
    wrong_arity_error,
)
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Partial
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import OK, Joined, Reply
from sadik.commands.handlers.cross_partition import cross_slot_error
from sadik.commands.handlers.datatypes.whole_collections import last_reply
from sadik.commands.handlers.keyspace.expiry import (
    UNITS,
    change_expiry,
    getex_expiry,
    parse_expiry,
    write_expiring,
)
from sadik.node.data.records import Record
from sadik.node.load import REWRITE_BYTES
from sadik.node.quorums.options import DEFAULT, RequestOptions

_COMPARISONS: Final = (b"IFEQ", b"IFNE")
_CONDITIONS: Final = frozenset({b"NX", b"XX", *_COMPARISONS})
_TIMES: Final = frozenset({*UNITS, b"KEEPTTL"})
_READING_OPTIONS: Final = _CONDITIONS | {b"GET", b"KEEPTTL"}
"""Options with which SET depends on the old value."""


def get(call: Call) -> Reply:
    """GET key."""
    return call.record.shown


def set_(call: Call) -> Reply:
    """SET key value [NX | XX | IFEQ old | IFNE old] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]."""
    payload = call.arguments[2]
    if len(call.arguments) == 3:
        check_value_bytes(call.server, len(payload))
        call.record.put(payload, default_expiry_ms(call))
        return OK
    options = parse_set_options(call.arguments[3:])
    timer = next((word for word in options if word in UNITS), None)
    when = parse_expiry(call, timer, options[timer], "set") if timer else default_expiry_ms(call)
    check_value_bytes(call.server, len(payload))
    record = call.record
    old = record.shown if b"GET" in options else None
    if not _meets_condition(options, record):
        return old
    if b"KEEPTTL" in options and record.exists:
        when = record.expires_at_ms
    write_expiring(record, call.now_ms, payload, when)
    return old if b"GET" in options else OK


def _meets_condition(options: dict[bytes, bytes], record: Record) -> bool:
    """Whether the key meets the condition of a SET. A missing key differs from every value."""
    for word in _COMPARISONS:
        if word in options:
            value = record.value
            return (value is not None and value.payload == options[word]) == (word == b"IFEQ")
    return not record.exists if b"NX" in options else b"XX" not in options or record.exists


def parse_set_options(arguments: list[bytes]) -> dict[bytes, bytes]:
    """SET's options, each with its argument if it has one.

    There is at most one condition and one option for the time to live. An option may be repeated, and the
    last one counts, as in Redis.
    """
    options: dict[bytes, bytes] = {}
    rest = iter(arguments)
    for item in rest:
        word = option_word(item)
        if word in (b"IFDEQ", b"IFDNE"):
            raise CommandError("ERR SET does not support digest conditions; compare values with IFEQ or IFNE")
        operand = next(rest, None) if word in UNITS or word in _COMPARISONS else b""
        rivals = _CONDITIONS if word in _CONDITIONS else _TIMES if word in _TIMES else {b"GET"}
        if operand is None or word not in rivals or (rivals & options.keys()) - {word}:
            raise CommandError(SYNTAX_ERROR)
        options[word] = operand
    return options


def set_is_blind(arguments: list[bytes]) -> bool:
    """Whether SET can do without the old value. For malformed arguments the result does not matter."""
    return len(arguments) == 3 or _READING_OPTIONS.isdisjoint(map(option_word, arguments[3:]))


def always_blind(arguments: list[bytes]) -> bool:
    """``Command.blind`` for commands that never read the old value."""
    return True


def setnx(call: Call) -> Reply:
    """SETNX key value."""
    check_value_bytes(call.server, len(call.arguments[2]))
    if call.record.exists:
        return 0
    call.record.put(call.arguments[2], default_expiry_ms(call))
    return 1


def setex(call: Call) -> Reply:
    """SETEX key seconds value."""
    return _set_with_ttl(call, b"EX", "setex")


def psetex(call: Call) -> Reply:
    """PSETEX key milliseconds value."""
    return _set_with_ttl(call, b"PX", "psetex")


def _set_with_ttl(call: Call, timer: bytes, command: str) -> Reply:
    _, _, time, payload = call.arguments
    when = parse_expiry(call, timer, time, command)
    check_value_bytes(call.server, len(payload))
    call.record.put(payload, when)
    return OK


def getset(call: Call) -> Reply:
    """GETSET key value."""
    check_value_bytes(call.server, len(call.arguments[2]))
    old = call.record.shown
    call.record.put(call.arguments[2], default_expiry_ms(call))
    return old


def getdel(call: Call) -> Reply:
    """GETDEL key."""
    record = call.record
    old = record.shown
    if record.exists:
        record.delete()
    return old


def getex(call: Call) -> Reply:
    """GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]."""
    timer, time = getex_expiry(call.arguments[2:])
    record = call.record
    old = record.shown
    if not record.exists:
        return old
    if timer == b"PERSIST":
        if record.expires_at_ms == -1:
            return old
        change_expiry(record, call.now_ms, -1)
    elif timer:
        change_expiry(record, call.now_ms, parse_expiry(call, timer, time, "getex"))
    if timer and len(record.encoded) > REWRITE_BYTES:
        call.server.node.load.note_rewrite(call.session.bucket, record.key, len(record.encoded))
    return old


def mget(call: Call) -> Reply:
    """MGET key [key ...]: null for a key that holds a collection, too."""
    return [None if record.kind else record.shown for record in call.records]


def mset(call: Call) -> Reply:
    """MSET key value [key value ...]: each key on its own, not atomic over all of them."""
    for payload in call.arguments[2::2]:
        check_value_bytes(call.server, len(payload))
    return _set_pairs(1, call)


def _set_pairs(first: int, call: Call) -> Reply:
    """Write the pairs from argument ``first`` on. Old values are loaded, so large ones end a part early."""
    words, when, size = call.arguments, default_expiry_ms(call), 0
    for at in range(first, len(words), 2):
        if size > call.transaction.read_bytes_max:
            return Partial(OK, partial(_set_pairs, at), f"{at // 2} keys were written")
        record = call.transaction.key(words[at])
        size += len(record.initial)
        record.put(words[at + 1], when)
    return OK


def msetnx(call: Call) -> Reply:
    """MSETNX key value [key value ...]: 1 if none of the keys existed. All keys change in one commit."""
    if not call.is_one_commit():
        raise cross_slot_error(call, "the keys of MSETNX")
    if any(record.exists for record in call.records):
        return 0
    mset(call)
    return 1


def mset_options(arguments: list[bytes]) -> RequestOptions:
    """Refuse an MSET with a missing value, before the command is split between nodes."""
    if len(arguments) % 2 == 0:
        raise wrong_arity_error(arguments[0].decode().lower())
    return DEFAULT


def mget_reply(replies: Sequence[Reply]) -> Reply:
    """One array for the parts of MGET."""
    return Joined(replies)


def strlen(call: Call) -> Reply:
    """STRLEN key."""
    return len(call.record.payload)


def append(call: Call) -> Reply:
    """APPEND key value."""
    return rewrite(call, call.record.payload + call.arguments[2])


def setrange(call: Call) -> Reply:
    """SETRANGE key offset value; the gap before ``offset`` is filled with zero bytes."""
    offset = parse_integer(call.arguments[2])
    if offset < 0:
        raise CommandError("ERR offset is out of range")
    patch = call.arguments[3]
    old = call.record.payload
    if not patch:
        return len(old)
    # Checked before a value of that length is built.
    check_string_bytes(call, offset + len(patch))
    return rewrite(call, old[:offset].ljust(offset, b"\0") + patch + old[offset + len(patch) :])


def rewrite(call: Call, payload: bytes) -> Reply:
    """Replace the payload, keep the expiry and metadata, and return the new length."""
    check_string_bytes(call, len(payload))
    if len(payload) > REWRITE_BYTES:
        call.server.node.load.note_rewrite(call.session.bucket, call.record.key, len(payload))
    call.record.rewrite(payload, default_expiry_ms(call))
    return len(payload)


def getrange(call: Call) -> Reply:
    """GETRANGE key start end: both ends included; negative ones count from the end of the value."""
    start, end = parse_integer(call.arguments[2]), parse_integer(call.arguments[3])
    payload = call.record.payload
    if start < 0 and end < 0 and start > end:
        return b""
    if start < 0:
        start = max(start + len(payload), 0)
    if end < 0:
        end = max(end + len(payload), 0)
    return payload[start : end + 1]


_READ: Final = ("readonly",)
_READ_FAST: Final = ("readonly", "fast")
_WRITE: Final = ("write", "denyoom")
_WRITE_FAST: Final = ("write", "denyoom", "fast")
_STRING: Final = "string"

ROWS: Final = (
    Command("get", 2, _READ_FAST, 1, 1, 1, _STRING, "1.0.0", "The newest value of a key.", get),
    Command(
        *("set", -3, _WRITE, 1, 1, 1, _STRING, "1.0.0", "Writes a value, replacing any existing one.", set_),
        blind=set_is_blind,
    ),
    Command("setnx", 3, _WRITE_FAST, 1, 1, 1, _STRING, "1.0.0", "Writes a key if absent (advisory).", setnx),
    Command(
        *("setex", 4, _WRITE, 1, 1, 1, _STRING, "2.0.0", "Writes a value with a TTL in seconds.", setex),
        blind=always_blind,
    ),
    Command(
        *(
            "psetex",
            4,
            _WRITE,
            1,
            1,
            1,
            _STRING,
            "2.6.0",
            "Writes a value with a TTL in milliseconds.",
            psetex,
        ),
        blind=always_blind,
    ),
    Command("getset", 3, _WRITE_FAST, 1, 1, 1, _STRING, "1.0.0", "Swaps in a new value.", getset),
    Command("getdel", 2, ("write", "fast"), 1, 1, 1, _STRING, "6.2.0", "Reads and deletes a key.", getdel),
    Command(
        "getex", -2, ("write", "fast"), 1, 1, 1, _STRING, "6.2.0", "Reads a key and sets its TTL.", getex
    ),
    Command(
        *("mget", -2, _READ_FAST, 1, -1, 1, _STRING, "1.0.0", "The newest values of several keys.", mget),
        combine=mget_reply,
    ),
    Command(
        *("mset", -3, _WRITE, 1, -1, 2, _STRING, "1.0.1", "Writes several keys, each independently.", mset),
        options=mset_options,
        blind=always_blind,
        combine=last_reply,
        pairs=True,
    ),
    Command(
        *("msetnx", -3, _WRITE, 1, -1, 2, _STRING, "1.0.1", "Writes several keys if none exists.", msetnx),
        options=mset_options,
        pairs=True,
        target=0,
    ),
    Command("strlen", 2, _READ_FAST, 1, 1, 1, _STRING, "2.2.0", "Length of a value in bytes.", strlen),
    Command("append", 3, _WRITE_FAST, 1, 1, 1, _STRING, "2.0.0", "Appends to a string.", append),
    Command("setrange", 4, _WRITE, 1, 1, 1, _STRING, "2.2.0", "Overwrites bytes at an offset.", setrange),
    Command("getrange", 4, _READ, 1, 1, 1, _STRING, "2.4.0", "Returns a substring.", getrange),
    Command("substr", 4, _READ, 1, 1, 1, _STRING, "1.0.0", "The older name of GETRANGE.", getrange),
)
