"""The version sets of fields that expire: a new expiry, and the remains of an expired field.

``kernels/native/typed.pyi`` has the rules by which these sets are read.

This module is compiled (``field_heads.pxd``).
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from sadik.kernels import typed, versions
from sadik.node.data.amounts import series_start

_METADATA: Final = struct.Struct("<QQ?")
"""The metadata of a field's head: two stamps (floor and reach, see ``typed.pyi``), and a flag for a value."""
_EXPIRY_ACTOR: Final = typed.HASH
"""The actor whose entry holds a counter's expiry. So the dead head stays until a proof passes that time."""


def has_expired(stored: bytes, now_ms: int) -> bool:
    """Whether a field has expired, and still has its value."""
    return 0 <= typed.glance(stored, 0, 0, True)[1] <= now_ms


def is_timed(values: Sequence[versions.Value]) -> bool:
    """Whether the values of an element have an expiry or a head."""
    return any(value.expires_at_ms >= 0 or value.kind == typed.HEAD for value in values)


def first_stamp(value: versions.Value) -> int | None:
    """The stamp at which the value or series of a field's head began; None for any other value."""
    if value.kind != typed.HEAD or len(value.metadata) < _METADATA.size:
        return None
    written, reach, has_value = _METADATA.unpack_from(value.metadata)
    return int(written if has_value else reach)


def with_expiry(
    stored: bytes, view: typed.View, actor: int, stamp: int, expires_at_ms: int, forgotten: int
) -> bytes:
    """Return the version set of a live field with a new head that holds another expiry.

    The head repeats the value under a new dot, because a replica that misses the head removes the old value
    at the old expiry. Totals stay as they are, so concurrent increments count.

    Args:
        forgotten: This replica may have forgotten the tombstones below this stamp.
    """
    totals = [] if view.total is None else _totals_above(versions.decode(stored)[1], view.bottom)
    if view.value is None:
        metadata, payload = _METADATA.pack(view.bottom, max(map(series_start, totals)), False), b""
    else:
        written, reach, _ = _METADATA.unpack_from(_metadata_of(view.value, 0))
        reach = max(reach, view.bottom, min(forgotten, stamp))
        metadata, payload = _METADATA.pack(written, reach, True), view.value.payload
    if 0 <= versions.all_gone_at(stored) <= expires_at_ms:
        actor = versions.ephemeral(actor)
    made = versions.replace(stored, actor, stamp, 0, typed.HEAD, expires_at_ms, metadata, payload)
    if not totals:
        return made
    entries, values = versions.decode(made)
    known = dict(entries) | {total.actor: total.stamp for total in totals}
    return versions.encode(sorted(known.items()), sorted([*values, *totals]))


def expired_field(
    stored: bytes, entries: versions.Entries, values: Sequence[versions.Value], floor: int, now_ms: int
) -> bytes | None:
    """A shortcut of ``prune_field`` for a field whose only value has expired; None for any other element."""
    if len(values) != 1 or values[0].stamp <= floor or not has_expired(stored, now_ms):
        return None
    return versions.encode(entries, [_dead_head(values[0], now_ms << 16)])


def prune_field(
    stored: bytes,
    entries: versions.Entries,
    values: Sequence[versions.Value],
    *,
    bottom: int,
    now_ms: int,
    tombstone_horizon: int,
    entry_horizon: int,
) -> bytes:
    """Prune the version set of a field with an expiry. Dead heads replace the expired values."""
    if versions.stamp_max(stored) <= bottom:
        return b""
    if len(entries) == 1 and 0 < versions.all_gone_at(stored) <= now_ms:
        return b""
    _, expires_at_ms, bottom, _, _, has_value, has_total = typed.glance(stored, bottom, now_ms, True)
    if has_value or (has_total and expires_at_ms >= 0):
        return versions.forget(stored, entry_horizon)
    known, left = dict(entries), []
    for value in values:
        if value.kind != typed.TOTAL:
            is_kept = value.flags & versions.TOMBSTONE or (has_total and value.expires_at_ms < 0)
            left.append(value if is_kept else _dead_head(value, bottom))
        elif series_start(value) > bottom:
            left.append(value)
        else:
            # Without its entry the total can come back from a replica that knows a later expiry.
            known.pop(value.actor, None)
            known[_EXPIRY_ACTOR] = max(bottom, known.get(_EXPIRY_ACTOR, 0))
    if not has_total and max(known.values()) < tombstone_horizon:
        return b""
    return versions.encode(sorted(known.items()), left)


def _dead_head(value: versions.Value, bottom: int) -> versions.Value:
    """The tombstone that replaces a value which has expired, or has lost to an expired one."""
    expiry = value.expires_at_ms if 0 <= value.expires_at_ms << 16 <= bottom else 0
    # No tombstone ends an ordinary value that it has not seen.
    metadata = _metadata_of(value, (1 << 64) - 1) + expiry.to_bytes(8, "little")
    return versions.Value(value.actor, value.stamp, versions.TOMBSTONE, typed.HEAD, -1, metadata, b"")


def _metadata_of(value: versions.Value, reach: int) -> bytes:
    """The metadata of a head, or that of a head with this reach for an ordinary value."""
    is_head = value.kind == typed.HEAD and len(value.metadata) == _METADATA.size
    return value.metadata if is_head else _METADATA.pack(value.stamp, reach, True)


def _totals_above(values: Sequence[versions.Value], bottom: int) -> list[versions.Value]:
    return [value for value in values if value.kind == typed.TOTAL and series_start(value) > bottom]
