"""Encodes the TTL of a hash field, for ``Record.expire_field``.

The TTL is stored in a *head*: a value of the kind HEAD in the field's own version set. Its metadata is two
timestamps and a flag, in one of two forms:

    form           the field shows                   first timestamp   second timestamp         flag
    value head     a value, with or without totals   ``written_at``    ``survived_through``     True
    counter head   only totals                       ``cleared_at``    start of newest series   False

A value head repeats the value. It competes under ``written_at``, the value's old timestamp, so a concurrent
HSET wins. A concurrent HDEL must win too, but it has not seen the head's dot, so the merge keeps both.
Readers therefore ignore a head if its set has a tombstone above ``survived_through`` (the head's *reach* in
the kernels). The value has already survived the tombstones up to there, which had not seen it (add-wins):

    HSET at 10, and a concurrent HDEL at 20    the value survives, and the tombstone stays beside it
    HEXPIRE at 30                              a head with written_at 10 and survived_through 20
    an HDEL at 25 that has missed the HEXPIRE  25 is above 20, so the field is deleted

A counter head repeats nothing, because the totals stay beside it. It replaces the field's tombstones, so it
carries on their clear timestamp. Readers apply its expiry only while the series that it names is not hidden,
so a counter that starts anew after a concurrent HDEL does not inherit the TTL.

An expired head becomes a tombstone, whose metadata has the expiry (u64) appended.

A field that is a counter stores *totals*, each the sum of one actor's *series* of increments. A field's
*clear timestamp* (``cleared_at``) hides the series that began at or below it. It is at least that of its key,
and the timestamp of each string and tombstone in the field's set. ``kernels/reference/typed.py`` has the
rules by which such version sets are read.

This module is compiled (``field_heads.pxd``).
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from sadik.kernels import typed, versions
from sadik.node.data.amounts import series_start

_METADATA: Final = struct.Struct("<QQ?")
"""The metadata of a field's head, as described above."""
_VALUE_HEAD: Final = True
_COUNTER_HEAD: Final = False
_NO_FLAGS: Final = 0


def began_at(value: versions.Value) -> int | None:
    """Return the timestamp at which a field head's value or series began; None if it is no such head.

    The head may have expired, in which case its metadata is longer.
    """
    if value.kind != typed.HEAD or len(value.metadata) < _METADATA.size:
        return None
    first, second, is_value_head = _METADATA.unpack_from(value.metadata)
    return int(first if is_value_head else second)


def with_expiry(
    stored: bytes, view: typed.View, actor: int, timestamp: int, expires_at_ms: int, purged_before: int
) -> bytes:
    """Return the version set of a live field with a new head that holds another expiry.

    The head repeats the value under a new dot, because a replica that misses the head removes the old value
    at the old expiry. A counter's totals are kept as they are, so concurrent increments still count.

    Args:
        purged_before: This replica may have purged the tombstones below this timestamp.
    """
    totals = [] if view.total is None else _totals_above(versions.decode(stored)[1], view.cleared_at)
    if view.value is None:
        # The field is live and has no value, so it has a total above ``cleared_at``.
        metadata = _METADATA.pack(view.cleared_at, max(map(series_start, totals)), _COUNTER_HEAD)
        payload = b""
    else:
        written_at, survived_through = view.value.stamp, 0
        if _is_live_head(view.value):
            written_at, survived_through, _ = _METADATA.unpack(view.value.metadata)
        # The value is live, so it has also survived the tombstones in its set, and those that were purged
        # here. Another replica may still have a purged one, which must not delete the field.
        stored_tombstones_max = view.cleared_at
        # On a single node ``purged_before`` is infinite, and without the cap would defeat all later deletes.
        purged_tombstones_max = min(purged_before, timestamp)
        survived_through = max(survived_through, stored_tombstones_max, purged_tombstones_max)
        metadata = _METADATA.pack(written_at, survived_through, _VALUE_HEAD)
        payload = view.value.payload
    # The time by which all that the head replaces has expired on every replica; -1 for never.
    gone_at_ms = versions.all_gone_at(stored)
    if gone_at_ms != -1 and gone_at_ms <= expires_at_ms:
        # No replica can bring an older value back after the head has expired. The actor's second, *ephemeral*
        # ID records this, and lets the garbage collector remove the set without a tombstone.
        actor = versions.ephemeral(actor)
    with_head = versions.replace(
        stored, actor, timestamp, _NO_FLAGS, typed.HEAD, expires_at_ms, metadata, payload
    )
    if not totals:
        return with_head
    # ``replace`` has dropped the totals with all other values, so put them back. It may also have truncated
    # a long clock, so restore their entries. That lowers no entry: each series has an actor of its own
    # (``typed.increment``), whose latest dot is its total.
    entries, values = versions.decode(with_head)
    clock = dict(entries) | {total.actor: total.stamp for total in totals}
    return versions.encode(sorted(clock.items()), sorted([*values, *totals]))


def metadata_of(value: versions.Value, survived_through: int) -> bytes:
    """Return the metadata of a live value's head: its own if it is one, or else that of a new value head."""
    if _is_live_head(value):
        return value.metadata
    return _METADATA.pack(value.stamp, survived_through, _VALUE_HEAD)


def _is_live_head(value: versions.Value) -> bool:
    """Return True for a head that has not become a tombstone."""
    return value.kind == typed.HEAD and len(value.metadata) == _METADATA.size


def dead_metadata_of(value: versions.Value, reach_of_string: int, expired_at_ms: int) -> bytes:
    """Return the metadata of the tombstone that replaces a live string or head. A head keeps its reach."""
    return metadata_of(value, reach_of_string) + expired_at_ms.to_bytes(8, "little")


def _totals_above(values: Sequence[versions.Value], cleared_at: int) -> list[versions.Value]:
    return [value for value in values if value.kind == typed.TOTAL and series_start(value) > cleared_at]
