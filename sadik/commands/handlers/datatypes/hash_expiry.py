"""Hash field expiry: HEXPIRE and its variants, HGETEX and HSETEX.

Other commands write such a field with ``put_field``. They read its expiry from ``Record.expires_at_ms``, or
from ``Collection.expiry``.

This module is compiled (``hash_expiry.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sadik.commands.core.arguments import check_value_bytes, default_expiry_ms
from sadik.commands.core.call import ELEMENT_BYTES_MAX, Call, long_element_error
from sadik.commands.core.command import Command, Handler, Partial
from sadik.commands.core.values import Reply
from sadik.commands.handlers.datatypes.field_arguments import (
    FieldPositions,
    first_field,
    parse_fields,
    parse_hexpire,
    parse_options,
)
from sadik.commands.handlers.datatypes.hashes import check_kind, element_row, keep_expiry
from sadik.commands.handlers.datatypes.whole_collections import joined_or_error, last_reply
from sadik.commands.handlers.keyspace.expiry import is_allowed
from sadik.kernels import typed
from sadik.node.data.records import Record
from sadik.node.load import REWRITE_BYTES

_PART_FIELDS: Final = 1024
"""The fields that one part of a command handles, before other clients get a turn."""
_NO_FIELD, _NO_EXPIRY, _NOT_MET, _CHANGED, _DELETED = range(-2, 3)
"""The reply codes of HEXPIRE and its variants for one field."""

FieldHandler = Callable[[Call, Record], Reply]


def put_field(call: Call, field: Record, value: bytes, when: int) -> None:
    """Write a field of an opened hash, to expire at ``when`` (-1 for never).

    A time in the past deletes the field. The caller must then call ``Record.forget_expiry`` on the key.
    """
    if when == -1:
        field.put(value)
    elif when > call.now_ms:
        _allow_expiry(field)
        field.put(value, when)
    elif field.exists:
        field.delete()


def _allow_expiry(field: Record) -> None:
    assert field.parent is not None, "the hash of an existing field must exist"
    field.parent.expect_field_expiry()


def _change_expiry(call: Call, field: Record, when: int) -> int:
    """Give a live field another expiry, or -1 for none."""
    if 0 <= when <= call.now_ms:
        field.delete()
        return _DELETED
    _allow_expiry(field)
    value = field.payload
    field.expire_field(when, call.transaction.store.proven_for(field))
    keep_expiry(field, value, when)
    if len(value) > REWRITE_BYTES:
        call.server.node.load.note_rewrite(call.session.bucket, call.record.key, len(value))
    return _CHANGED


def _check_names(call: Call, positions: FieldPositions) -> None:
    for number in range(positions.count):
        if len(call.arguments[positions.at(number)]) > ELEMENT_BYTES_MAX:
            raise long_element_error()


def _fields(call: Call, positions: FieldPositions, size: int = 0) -> tuple[list[Record], int]:
    """Open the records of the fields of one part. Returns them, and ``size`` plus their bytes."""
    transaction, fields = call.transaction, []
    for number in range(min(positions.count, _PART_FIELDS)):
        field = transaction.element(call.record, typed.HASH, call.arguments[positions.at(number)])
        if size and size + len(field.encoded) > transaction.read_bytes_max:
            raise transaction.store.read_limit_error()
        size += len(field.encoded)
        fields.append(field)
    return fields, size


def _for_each(call: Call, positions: FieldPositions, each: FieldHandler) -> Reply:
    """An array with the result of ``each`` for each field."""
    _check_names(call, positions)
    return _for_part(positions, each, 0, call)


def _for_part(positions: FieldPositions, each: FieldHandler, size: int, call: Call) -> Reply:
    check_kind(call.record, typed.HASH)
    mark = len(call.transaction.log)
    fields, size = _fields(call, positions, size)
    replies = [each(call, field) for field in fields]
    if len(call.transaction.log) > mark:
        call.record.forget_expiry()
    rest = positions.after(_PART_FIELDS)
    return replies if rest is None else Partial(replies, partial(_for_part, rest, each, size))


def hexpire(unit: bytes, call: Call) -> Reply:
    """HEXPIRE, HPEXPIRE, HEXPIREAT and HPEXPIREAT key time [NX | XX | GT | LT] FIELDS numfields field..."""
    check_kind(call.record, typed.HASH)
    positions, condition, when = parse_hexpire(call.arguments, unit, call.now_ms)
    assert when is not None, "the expiry time is a required argument"
    return _for_each(call, positions, partial(_expire, condition, when))


def _expire(condition: bytes, when: int, call: Call, field: Record) -> Reply:
    if not field.exists:
        return _NO_FIELD
    if condition and not is_allowed({condition}, field.expires_at_ms, when):
        return _NOT_MET
    return _change_expiry(call, field, when)


def _without_options(each: FieldHandler, call: Call) -> Reply:
    """HTTL, HPTTL, HEXPIRETIME, HPEXPIRETIME and HPERSIST key FIELDS numfields field [field ...]."""
    check_kind(call.record, typed.HASH)
    return _for_each(call, parse_fields(call.arguments), each)


def _remaining(unit_ms: int, is_relative: bool, call: Call, field: Record) -> Reply:
    """A field's TTL or expiry time. Redis rounds it up, unlike in the command TTL."""
    if (when := field.expires_at_ms) == -1:
        return _NO_EXPIRY if field.exists else _NO_FIELD
    return (when - (field.now_ms if is_relative else 0) + unit_ms - 1) // unit_ms


def _persist(call: Call, field: Record) -> Reply:
    if field.expires_at_ms == -1:
        return _NO_EXPIRY if field.exists else _NO_FIELD
    return _change_expiry(call, field, -1)


def hgetex(call: Call) -> Reply:
    """HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS numfields field [field ...]."""
    check_kind(call.record, typed.HASH)
    positions, _, when = parse_options(call.arguments, call.now_ms, has_values=False)
    return _for_each(call, positions, partial(_get, when))


def _get(when: int | None, call: Call, field: Record) -> Reply:
    value = field.shown
    if value is not None and when is not None and when != field.expires_at_ms:
        _change_expiry(call, field, when)
    return value


def hsetex(call: Call) -> Reply:
    """HSETEX key [FNX | FXX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] FIELDS numfields {field value}..."""
    positions, condition, when = parse_options(call.arguments, call.now_ms, has_values=True)
    _check_names(call, positions)
    for number in range(positions.count):
        check_value_bytes(call.server, len(call.arguments[positions.at(number) + 1]))
    if not condition and when is not None:
        call.transaction.note_unconditional_write()
    return _set_if(positions, positions if condition else None, condition == b"FXX", when, call)


def _set_if(
    positions: FieldPositions,
    unchecked: FieldPositions | None,
    must_exist: bool,
    when: int | None,
    call: Call,
) -> Reply:
    """One part of HSETEX. It checks FNX or FXX for the ``unchecked`` fields first, and then writes."""
    check_kind(call.record, typed.HASH)
    if unchecked is not None:
        for field in _fields(call, unchecked)[0]:
            if field.exists != must_exist:
                return 0
        unchecked = unchecked.after(_PART_FIELDS)
        if unchecked is not None:
            return Partial(0, partial(_set_if, positions, unchecked, must_exist, when))
    has_passed = when is not None and 0 <= when <= call.now_ms
    if not has_passed:
        call.record.open(typed.HASH, default_expiry_ms(call))
    for number, field in enumerate(_fields(call, positions)[0]):
        put_field(
            call,
            field,
            call.arguments[positions.at(number) + 1],
            field.expires_at_ms if when is None else when,
        )
    if has_passed:
        call.record.forget_expiry()
    rest = positions.after(_PART_FIELDS)
    return Partial(1, partial(_set_if, rest, unchecked, must_exist, when)) if rest else 1


_READ: Final = ("readonly", "fast")
_WRITE: Final = ("write", "fast")

_row = partial(element_row, "hash", typed.HASH, elements=(0, 1), combine=joined_or_error, skipped=first_field)


def _expire_row(name: str, unit: bytes, summary: str) -> Command:
    return _row(name, -6, _WRITE, "7.4.0", summary, partial(hexpire, unit))


def _remaining_row(name: str, unit_ms: int, is_relative: bool, summary: str) -> Command:
    handler: Handler = partial(_without_options, partial(_remaining, unit_ms, is_relative))
    return _row(name, -5, _READ, "7.4.0", summary, handler)


ROWS: Final = (
    _expire_row("hexpire", b"EX", "Sets the TTL of fields in seconds."),
    _expire_row("hpexpire", b"PX", "Sets the TTL of fields in milliseconds."),
    _expire_row("hexpireat", b"EXAT", "Expires fields at a Unix time in seconds."),
    _expire_row("hpexpireat", b"PXAT", "Expires fields at a Unix time in milliseconds."),
    _remaining_row("httl", 1000, True, "Returns the TTL of fields in seconds."),
    _remaining_row("hpttl", 1, True, "Returns the TTL of fields in milliseconds."),
    _remaining_row("hexpiretime", 1000, False, "Returns when fields expire, in Unix seconds."),
    _remaining_row("hpexpiretime", 1, False, "Returns when fields expire, in Unix milliseconds."),
    _row("hpersist", -5, _WRITE, "7.4.0", "Removes the TTL of fields.", partial(_without_options, _persist)),
    _row("hgetex", -5, _WRITE, "8.0.0", "Reads fields, and changes their expiry.", hgetex),
    _row(
        *("hsetex", -6, ("write", "denyoom", "fast"), "8.0.0", "Writes fields with an expiry.", hsetex),
        elements=(0, 2),
        combine=last_reply,
    ),
)
