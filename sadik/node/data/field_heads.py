"""Encodes the TTL of a hash field, for ``Record.expire_field``.

The TTL is stored in a *head*: a value of the kind HEAD in the field's own version set. Its metadata is two
timestamps and a flag, in one of two forms:

    the field shows                     first timestamp              second timestamp        flag
    a value, with or without totals     when that value was written  the *reach*             True
    only totals (no base value)         the field's clear timestamp  newest series' start    False

A head of the first form repeats the value. It competes under the value's old timestamp, so a concurrent HSET
wins. A concurrent HDEL must win too, but it has not seen the head's dot, so the merge keeps both. Readers
therefore ignore a head if its set has a tombstone above the head's *reach*. Tombstones up to the reach are
those that the value has already survived, because they had not seen it (add-wins).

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


def first_timestamp(value: versions.Value) -> int | None:
    """Return the timestamp at which a field head's value or series began; None if it is not such a head."""
    if value.kind != typed.HEAD or len(value.metadata) < _METADATA.size:
        return None
    written, reach, has_value = _METADATA.unpack_from(value.metadata)
    return int(written if has_value else reach)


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
        metadata, payload = _METADATA.pack(view.cleared_at, max(map(series_start, totals)), False), b""
    else:
        written, reach, _ = _METADATA.unpack_from(metadata_of(view.value, 0))
        # The value is live, so it has survived the tombstones within an earlier head's reach, those in its
        # set (up to ``cleared_at``), and those that were purged here. Another replica may still have one of
        # the last kind, which would delete the field if it were above the reach. ``timestamp`` caps
        # ``purged_before``, which is infinite on a single node and would defeat all later deletes.
        reach = max(reach, view.cleared_at, min(purged_before, timestamp))
        metadata, payload = _METADATA.pack(written, reach, True), view.value.payload
    if 0 <= versions.all_gone_at(stored) <= expires_at_ms:
        # All that the head replaces expires no later than the head, so its expiry needs no tombstone.
        actor = versions.ephemeral(actor)
    with_head = versions.replace(stored, actor, timestamp, 0, typed.HEAD, expires_at_ms, metadata, payload)
    if not totals:
        return with_head
    # ``replace`` has dropped the totals with all other values, so put them back.
    entries, values = versions.decode(with_head)
    clock = dict(entries) | {total.actor: total.stamp for total in totals}
    return versions.encode(sorted(clock.items()), sorted([*values, *totals]))


def metadata_of(value: versions.Value, reach: int) -> bytes:
    """Return a head's metadata. For an ordinary value, return that of a head for it with this reach."""
    is_head = value.kind == typed.HEAD and len(value.metadata) == _METADATA.size
    return value.metadata if is_head else _METADATA.pack(value.stamp, reach, True)


def _totals_above(values: Sequence[versions.Value], cleared_at: int) -> list[versions.Value]:
    return [value for value in values if value.kind == typed.TOTAL and series_start(value) > cleared_at]
