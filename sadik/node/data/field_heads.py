"""Encodes the TTL of a hash field, for ``Record.expire_field``.

The TTL is stored in a *head*: a value of the kind HEAD in the field's own version set. Its metadata is two
timestamps and a flag, in one of two forms:

    form           the field shows                   first timestamp   second timestamp         flag
    value head     a value, with or without totals   ``written_at``    ``reach``                True
    counter head   only totals                       ``cleared_at``    start of newest series   False

A value head repeats the value. It competes under ``written_at``, the value's old timestamp, so a concurrent
HSET wins. A concurrent HDEL must win too, but it has not seen the head's dot, so the merge keeps both.
Readers therefore ignore a head if its set has a tombstone above the head's *reach*. Tombstones up to the
reach are those that the value has already survived, because they had not seen it (add-wins).

An expired head becomes a tombstone, whose metadata has the expiry (u64) appended.

A field's *clear timestamp* hides all its older values. A field that is a counter stores *totals*, each the
sum of one actor's *series* of increments. ``kernels/reference/typed.py`` has the rules by which such version
sets are read.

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
        written_at, reach, _ = _METADATA.unpack_from(metadata_of(view.value, reach=0))
        # The value is live, so it has survived the tombstones within an earlier head's reach, those in its
        # set (up to ``cleared_at``), and those that were purged here. Another replica may still have one of
        # the last kind, which would delete the field if it were above the reach. ``timestamp`` caps
        # ``purged_before``, which is infinite on a single node and would defeat all later deletes.
        reach = max(reach, view.cleared_at, min(purged_before, timestamp))
        metadata = _METADATA.pack(written_at, reach, _VALUE_HEAD)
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
    # ``replace`` has dropped the totals with all other values, so put them back.
    entries, values = versions.decode(with_head)
    clock = dict(entries) | {total.actor: total.stamp for total in totals}
    return versions.encode(sorted(clock.items()), sorted([*values, *totals]))


def metadata_of(value: versions.Value, reach: int) -> bytes:
    """Return the metadata of a live value's head: its own if it is one, or else new with this reach."""
    is_head = value.kind == typed.HEAD and len(value.metadata) == _METADATA.size
    return value.metadata if is_head else _METADATA.pack(value.stamp, reach, _VALUE_HEAD)


def _totals_above(values: Sequence[versions.Value], cleared_at: int) -> list[versions.Value]:
    return [value for value in values if value.kind == typed.TOTAL and series_start(value) > cleared_at]
