"""Pure functions that remove garbage from the version sets of elements, and detect or undo a key's expiry.

``collector.py``, ``hidden_elements.py`` and ``revival.py`` call them. ``stored`` is an encoded version set,
and ``entries`` and ``values`` are its decoded vector clock and siblings. ``kernels/reference/typed.py`` has
the rules for these terms:

* The *clear timestamp* (``cleared_at``) of a key hides all its elements up to that timestamp.
* A *head* is the value that holds the expiry of a collection, a counter or a hash field.
* A *total* is the sum of one node's increments of a counter, as in a PN-counter. It covers one
  *series* of increments, and has an actor of its own.
* A *dead head* is the tombstone that replaces an expired value of a hash field. It keeps that expiry.

``typed.glance(stored, floor, now_ms, is_element)`` reads a version set as a client would see it at
``now_ms``, without the values up to the timestamp ``floor``. Its result begins with the kind, the expiry and
the clear timestamp. Reading at time 0 shows the state in which nothing has expired yet.

Tombstones below ``tombstone_horizon``, and vector clock entries below ``entry_horizon``, may be purged.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sadik.ids import stamp_ms
from sadik.kernels import typed, versions
from sadik.node.data.amounts import series_start
from sadik.node.data.field_heads import metadata_of
from sadik.node.data.items import cleared_at_of
from sadik.node.data.pruning import live_totals

_EXPIRY_ACTOR: Final = typed.HASH
"""A made-up actor, whose vector clock entry holds the expiry of a counter in a hash field.

It writes no value, and its number means nothing, except that all nodes use the same one. A field is purged
only when all its entries are below ``tombstone_horizon``, so this entry keeps the dead head until a purge
proof has passed the expiry. Suppose that HEXPIRE at second 20 sets the expiry to second 50. The dead head
has the timestamp 20, but must also hide a total that another node began at second 40. A proof for second 30
does not cover that total.
"""


def is_expired(stored: bytes, flushed_at: int, now_ms: int) -> bool:
    """Whether a key's expiry has raised its clear timestamp. Another replica may know a later expiry.

    This is for keys, and stays True after a tombstone has replaced the value. ``has_expired`` is for fields.
    """
    # Compare the clear timestamp now with that at time 0, when nothing had expired.
    if cleared_at_of(stored, flushed_at, now_ms) > cleared_at_of(stored, flushed_at, 0):
        return True
    # The comparison misses one case. Suppose that a head has the timestamp 12, from a fast clock, and the
    # expiry 10. Its tombstone (of the kind EXPIRED) keeps both, and clears the key up to 12 even at time 0.
    # So look for such a tombstone, if the earliest expiry in the set has passed.
    return 0 <= versions.next_expiry(stored, -1) <= now_ms and any(
        value.kind == typed.EXPIRED for value in versions.decode(stored)[1]
    )


def is_unconfirmed(stored: bytes, flushed_at: int, now_ms: int) -> bool:
    """Return True if a key has expired, and its value has not been replaced by a tombstone yet."""
    return not versions.is_dead(stored) and is_expired(stored, flushed_at, now_ms)


def reopen(stored: bytes, cleared_at: int, kind: int, ttl_ms: int | None = None) -> bytes:
    """Revive a deleted collection whose elements are newer than the delete; returns its version set.

    Every node computes the same head. It is dated right after the delete, so any real creation wins.

    Args:
        ttl_ms: The time to live of the bucket, which counts from the delete.
    """
    expires_at_ms = -1 if ttl_ms is None else stamp_ms(cleared_at) + ttl_ms
    payload = typed.head_payload(cleared_at, cleared_at + 1, kind)
    # The kind also serves as the actor id, so that all nodes write the same dot, and their heads merge into
    # one.
    head = versions.Value(kind, cleared_at + 1, 0, typed.HEAD, expires_at_ms, b"", payload)
    return versions.merge(stored, versions.encode([(kind, cleared_at + 1)], [head]))


def prune_element(
    stored: bytes,
    entries: versions.Entries,
    values: Sequence[versions.Value],
    *,
    cleared_at: int,
    tombstone_horizon: int,
    entry_horizon: int,
) -> bytes:
    """Prune an element's version set. The result is empty if all of it is at or below ``cleared_at``."""
    if versions.timestamp_max(stored) <= cleared_at:
        return b""
    # A write or delete of the element resets its counter, so totals that began before it no longer count.
    reset_at = max([cleared_at, *(value.stamp for value in values if value.kind != typed.TOTAL)])
    counted = live_totals(values, reset_at)
    kept = [
        value
        for value in values
        if value in counted
        or (
            value.kind != typed.TOTAL
            and value.stamp > cleared_at
            and (not value.flags & versions.TOMBSTONE or value.stamp >= tombstone_horizon)
        )
    ]
    return versions.forget(
        stored if len(kept) == len(values) else versions.encode(entries, kept), entry_horizon
    )


def has_expired(stored: bytes, now_ms: int) -> bool:
    """Return True if a hash field has expired, and no dead head has replaced its value yet."""
    # Item 1 of ``glance`` is the expiry, which is read at time 0, before it hides the value.
    return 0 <= typed.glance(stored, 0, 0, True)[1] <= now_ms


def is_timed(values: Sequence[versions.Value]) -> bool:
    """Return True if the values of an element have an expiry or a head."""
    return any(value.expires_at_ms >= 0 or value.kind == typed.HEAD for value in values)


def expired_field(
    stored: bytes, entries: versions.Entries, values: Sequence[versions.Value], flushed_at: int, now_ms: int
) -> bytes | None:
    """A shortcut of ``prune_field`` for a field whose only value has expired; None for any other element."""
    if len(values) != 1 or values[0].stamp <= flushed_at or not has_expired(stored, now_ms):
        return None
    # ``_dead_head`` uses its ``cleared_at`` only to test whether the expiry has passed. It has, so the
    # current time, as a timestamp, serves as well as the field's clear timestamp.
    return versions.encode(entries, [_dead_head(values[0], now_ms << 16)])


def prune_field(
    stored: bytes,
    entries: versions.Entries,
    values: Sequence[versions.Value],
    *,
    cleared_at: int,
    now_ms: int,
    tombstone_horizon: int,
    entry_horizon: int,
) -> bytes:
    """Prune the version set of a field with an expiry. Dead heads replace the expired values.

    This runs on the local copy alone, which may have missed a later HEXPIRE or HPERSIST. So it creates no new
    dot, and a merge with that later head gives the same result as without the pruning.

    Args:
        cleared_at: The clear timestamp of the hash's key.
    """
    if versions.timestamp_max(stored) <= cleared_at:
        return b""
    # ``all_gone_at`` is positive only if each write to the field had an expiry, and replaced nothing that
    # expires later (``versions.ephemeral``). Any older value on another replica has then expired too, so no
    # tombstone is needed to hide it. This shortcut is taken only for a field with a single writer.
    if len(entries) == 1 and 0 < versions.all_gone_at(stored) <= now_ms:
        return b""
    # From here on, ``cleared_at`` is the field's own clear timestamp, which includes a passed expiry.
    _, expires_at_ms, cleared_at, _, _, has_value, has_total = typed.glance(stored, cleared_at, now_ms, True)
    if has_value or (has_total and expires_at_ms >= 0):
        # The field has not expired, so only old vector clock entries are garbage.
        return versions.forget(stored, entry_horizon)
    # The field shows no value, because it has expired or was deleted. If ``has_total``, it is a counter
    # without an expiry, such as one that HINCRBY has begun after the expiry.
    clock, kept = dict(entries), []
    for value in values:
        if value.kind != typed.TOTAL:
            # Tombstones stay as they are. So does a value without an expiry beside a live counter, such as
            # the head that HPERSIST has written. Any other value has expired, or has lost to a newer one.
            is_kept = value.flags & versions.TOMBSTONE or (has_total and value.expires_at_ms < 0)
            kept.append(value if is_kept else _dead_head(value, cleared_at))
        elif series_start(value) > cleared_at:
            kept.append(value)
        else:
            # The total is hidden. Its entry goes too, or a merge would treat the total as deleted. Suppose
            # that a counter is 5 and expires here, while another replica has received HPERSIST. That head
            # does not repeat the 5, so the total must come back from there. This resurrects nothing: without
            # such a head, the dead head hides a returning total again, and the entry covers no other series.
            clock.pop(value.actor, None)
            clock[_EXPIRY_ACTOR] = max(cleared_at, clock.get(_EXPIRY_ACTOR, 0))
    # Only tombstones are left, and they are old enough to be purged.
    if not has_total and max(clock.values()) < tombstone_horizon:
        return b""
    return versions.encode(sorted(clock.items()), kept)


def _dead_head(value: versions.Value, cleared_at: int) -> versions.Value:
    """The tombstone that replaces a value which has expired, or has lost to an expired one.

    It keeps the value's dot, and its metadata has what readers need to rank it as they ranked the value.
    """
    # Record the expiry only if it has passed, because readers hide all that began before a dead head's
    # expiry. Suppose that a value which expires at 90 has lost to one that expired at 50. Recording 90 would
    # hide a counter begun at 60. A value that has merely lost therefore records 0.
    # Shifting milliseconds left by 16 bits gives a hybrid timestamp.
    expiry = value.expires_at_ms if 0 <= value.expires_at_ms << 16 <= cleared_at else 0
    # Readers ignore a head if its set has a tombstone above the head's *reach* (``field_heads.py``). A head
    # keeps its own reach. An ordinary value survives every concurrent HDEL (add-wins), so it gets the
    # greatest one. Otherwise such an HDEL would disable the dead head, and an older concurrent value that had
    # lost to the expired one would be shown again.
    metadata = metadata_of(value, (1 << 64) - 1) + expiry.to_bytes(8, "little")
    return versions.Value(value.actor, value.stamp, versions.TOMBSTONE, typed.HEAD, -1, metadata, b"")
