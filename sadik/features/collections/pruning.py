"""Pure functions that prune the version sets of elements, and detect or undo the end of their key."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sadik.ids import stamp_ms
from sadik.kernels import typed, versions
from sadik.node.data.amounts import series_start
from sadik.node.data.field_heads import metadata_of
from sadik.node.data.pruning import live_totals

_EXPIRY_ACTOR: Final = typed.HASH
"""The actor whose entry holds a counter's expiry. So the dead head stays until a proof passes that time."""


def is_expired(stored: bytes, floor: int, now_ms: int) -> bool:
    """Return True if a key's expiry has raised its bottom. Another replica may know a later expiry."""
    if typed.glance(stored, floor, now_ms, False)[2] > typed.glance(stored, floor, 0, False)[2]:
        return True
    # The tombstone of a head that was stamped after its expiry has the same bottom at any time.
    return 0 <= versions.next_expiry(stored, -1) <= now_ms and any(
        value.kind == typed.EXPIRED for value in versions.decode(stored)[1]
    )


def is_unconfirmed(stored: bytes, floor: int, now_ms: int) -> bool:
    """Return True if a key has expired, and its value has not been replaced by a tombstone yet."""
    return not versions.is_dead(stored) and is_expired(stored, floor, now_ms)


def reopen(stored: bytes, bottom: int, kind: int, ttl_ms: int | None = None) -> bytes:
    """Revive a deleted collection whose elements are newer than the delete; returns its version set.

    Every node computes the same head. It is dated right after the delete, so any real creation wins.

    Args:
        ttl_ms: The time to live of the bucket, which counts from the delete.
    """
    expires_at_ms = -1 if ttl_ms is None else stamp_ms(bottom) + ttl_ms
    payload = typed.head_payload(bottom, bottom + 1, kind)
    head = versions.Value(kind, bottom + 1, 0, typed.HEAD, expires_at_ms, b"", payload)
    return versions.merge(stored, versions.encode([(kind, bottom + 1)], [head]))


def prune_element(
    stored: bytes,
    entries: versions.Entries,
    values: Sequence[versions.Value],
    *,
    bottom: int,
    tombstone_horizon: int,
    entry_horizon: int,
) -> bytes:
    """Prune an element's version set. Nothing stays if all of it is at or below its key's ``bottom``."""
    if versions.stamp_max(stored) <= bottom:
        return b""
    ends = max([bottom, *(value.stamp for value in values if value.kind != typed.TOTAL)])
    counted = live_totals(values, ends)
    left = [
        value
        for value in values
        if value in counted
        or (
            value.kind != typed.TOTAL
            and value.stamp > bottom
            and (not value.flags & versions.TOMBSTONE or value.stamp >= tombstone_horizon)
        )
    ]
    return versions.forget(
        stored if len(left) == len(values) else versions.encode(entries, left), entry_horizon
    )


def has_expired(stored: bytes, now_ms: int) -> bool:
    """Return True if a field has expired, and still has its value."""
    return 0 <= typed.glance(stored, 0, 0, True)[1] <= now_ms


def is_timed(values: Sequence[versions.Value]) -> bool:
    """Return True if the values of an element have an expiry or a head."""
    return any(value.expires_at_ms >= 0 or value.kind == typed.HEAD for value in values)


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
    metadata = metadata_of(value, (1 << 64) - 1) + expiry.to_bytes(8, "little")
    return versions.Value(value.actor, value.stamp, versions.TOMBSTONE, typed.HEAD, -1, metadata, b"")
