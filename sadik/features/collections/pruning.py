"""Pure functions that remove garbage from the version sets of elements, and detect a key's expiry.

Each replica prunes its own copy, and may have missed writes. The invariant is that pruning commutes with
merging: after any later merge, a client sees the same as if nothing had been pruned. So pruning creates no
new dot. ``prune_field`` is for the elements that are ``is_timed``, and ``prune_element`` for all others.

``stored`` is an encoded version set, and ``entries`` and ``values`` are its decoded vector clock and
siblings. Tombstones below ``tombstone_horizon``, and clock entries below ``entry_horizon``, may be purged.
Besides strings and tombstones, an element may have these values:

* A *total* is the sum of one node's increments of a counter, as in a PN-counter. It covers one *series* of
  increments, and has an actor of its own.
* A *head* is written by HEXPIRE or HPERSIST. It holds a field's expiry, and repeats its string if it has one.
* A *dead head* is the tombstone that replaces an expired string or head. It keeps that expiry.

A reader (``kernels/reference/typed.py``) applies these rules to an element:

1. All values up to the *clear timestamp* (``cleared_at``) of the element's key are hidden.
2. The newest string wins, even over a concurrent tombstone (add-wins). A head or dead head competes under the
   timestamp of its string, and is ignored if the set has a tombstone above its *reach*.
3. Once the winner's expiry has passed, it becomes the field's own clear timestamp, which hides older values.
4. A total counts if its series began after that, and after the newest string or tombstone.

HEXPIRE sets the reach to the newest tombstone that the string may already have survived
(``node/data/field_heads.py``). Suppose that HSET at 10 has survived a concurrent HDEL at 12. A head then has
the reach 12, so that tombstone does not disable it, but an HDEL at 15 that is concurrent with HEXPIRE does.

``typed.glance`` applies the rules as of a given time. Time 0 shows the state in which nothing has expired.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from sadik.ids import timestamp_at
from sadik.kernels import typed, versions
from sadik.node.data.amounts import series_start
from sadik.node.data.field_heads import dead_metadata_of
from sadik.node.data.items import cleared_at_of
from sadik.node.data.pruning import live_totals

_EXPIRY_ACTOR: Final = typed.HASH
"""A made-up actor, whose vector clock entry holds the expiry of a counter in a hash field.

A field is purged only when all its entries are below ``tombstone_horizon``, so this entry keeps the dead head
until a purge proof has passed the expiry. Suppose that HEXPIRE at second 20 sets the expiry to second 50. The
dead head has the timestamp 20, but must also hide a total that another node began at second 40. A proof for
second 30 does not cover that total.

This actor writes no value, so its entry supersedes nothing. Its id only has to be the same on all nodes, and
differ from the other actors of an element. ``docs/inside/segment-format.md`` lists the reserved ids.
"""
_UNLIMITED_REACH: Final = (1 << 64) - 1


class _Field(NamedTuple):
    """A hash field as a reader sees it.

    Attributes:
        expires_at_ms: The expiry of what it shows; -1 for none.
        cleared_at: The field's own clear timestamp (rule 3), which is at least that of its key.
        has_string, has_total: A string is visible; some total counts (rule 4).
    """

    expires_at_ms: int
    cleared_at: int
    has_string: bool
    has_total: bool


def _read_field(stored: bytes, key_cleared_at: int, now_ms: int) -> _Field:
    _, expires_at_ms, cleared_at, _, _, string_end, has_total = typed.glance(
        stored, key_cleared_at, now_ms, element=True
    )
    return _Field(expires_at_ms, cleared_at, has_string=string_end > 0, has_total=has_total)


def is_key_expired(stored: bytes, flushed_at: int, now_ms: int) -> bool:
    """Return True if a key's expiry has raised its clear timestamp. Another replica may know a later expiry.

    This stays True after a tombstone has replaced the value.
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


def is_expiry_unconfirmed(stored: bytes, flushed_at: int, now_ms: int) -> bool:
    """Return True if a key has expired, and its value has not been replaced by a tombstone yet.

    The collector writes that tombstone for a collection only after other replicas have confirmed the expiry.
    """
    return not versions.is_dead(stored) and is_key_expired(stored, flushed_at, now_ms)


def prune_element(
    stored: bytes,
    entries: versions.Entries,
    values: Sequence[versions.Value],
    *,
    cleared_at: int,
    tombstone_horizon: int,
    entry_horizon: int,
) -> bytes:
    """Prune the version set of an element; empty if all of it is at or below its key's ``cleared_at``.

    The element must not be ``is_timed``, because a head would be taken for a write that resets its counter.
    """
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


def is_field_expired(stored: bytes, now_ms: int) -> bool:
    """Return True if a hash field has expired, and no dead head has replaced its value yet."""
    # Read the expiry at time 0, before it hides the value.
    return 0 <= _read_field(stored, key_cleared_at=0, now_ms=0).expires_at_ms <= now_ms


def is_timed(values: Sequence[versions.Value]) -> bool:
    """Return True if the values of an element have an expiry or a head."""
    return any(value.expires_at_ms >= 0 or value.kind == typed.HEAD for value in values)


def prune_expired_field(
    stored: bytes, entries: versions.Entries, values: Sequence[versions.Value], flushed_at: int, now_ms: int
) -> bytes | None:
    """A shortcut of ``prune_field`` for a field whose only value has expired; None for any other element."""
    if len(values) != 1 or values[0].stamp <= flushed_at or not is_field_expired(stored, now_ms):
        return None
    return versions.encode(entries, [_dead_head(values[0], has_expired=True)])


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

    This copy may have missed a later HEXPIRE or HPERSIST, whose head must still win in a merge.

        the field shows              tombstones  strings and heads                   totals
        a string                     stay        stay                                stay
        a counter with an expiry     stay        stay                                stay
        a counter without an expiry  stay        become dead heads, if they have an  stay unless hidden
                                                 expiry
        nothing: expired or deleted  stay        become dead heads                   stay unless hidden

    The third row is a counter after HPERSIST, or one that HINCRBY has begun after the expiry. In the last
    row, the whole record is purged once all its vector clock entries are below ``tombstone_horizon``.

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
    field = _read_field(stored, cleared_at, now_ms)
    if field.has_string or (field.has_total and field.expires_at_ms >= 0):
        # The field has not expired, so only old vector clock entries are garbage.
        return versions.forget(stored, entry_horizon)
    clock, kept = dict(entries), []
    for value in values:
        if value.kind != typed.TOTAL:
            # Tombstones stay as they are. So does a value without an expiry beside a live counter, such as
            # the head that HPERSIST has written. Any other value has expired, or has lost to a newer one.
            is_kept = value.flags & versions.TOMBSTONE or (field.has_total and value.expires_at_ms < 0)
            has_expired = value.expires_at_ms >= 0 and timestamp_at(value.expires_at_ms) <= field.cleared_at
            kept.append(value if is_kept else _dead_head(value, has_expired=has_expired))
        elif series_start(value) > field.cleared_at:
            kept.append(value)
        else:
            # The total is hidden. Its entry goes too, or a merge would treat the total as deleted. Suppose
            # that a counter is 5 and expires here, while another replica has received HPERSIST. That head
            # does not repeat the 5, so the total must come back from there. This resurrects nothing: without
            # such a head, the dead head hides a returning total again, and the entry covers no other series.
            clock.pop(value.actor, None)
            clock[_EXPIRY_ACTOR] = max(field.cleared_at, clock.get(_EXPIRY_ACTOR, 0))
    # A field that shows nothing is purged once it is old enough.
    if not field.has_total and max(clock.values()) < tombstone_horizon:
        return b""
    return versions.encode(sorted(clock.items()), kept)


def _dead_head(value: versions.Value, *, has_expired: bool) -> versions.Value:
    """The tombstone that replaces a value which has expired, or has lost to an expired one.

    It keeps the value's dot, and its metadata has what readers need to rank it as they ranked the value.
    """
    # Record the expiry only if it has passed, because readers hide all that began before a dead head's
    # expiry. Suppose that a value which expires at 90 has lost to one that expired at 50. Recording 90 would
    # hide a counter begun at 60. A value that has merely lost therefore records 0.
    expiry = value.expires_at_ms if has_expired else 0
    # A head keeps its own reach (rule 2). A string survives every concurrent HDEL, so it gets the greatest
    # one. Otherwise such an HDEL would disable the dead head, and an older concurrent value that had lost to
    # the expired one would be shown again.
    metadata = dead_metadata_of(value, reach_of_string=_UNLIMITED_REACH, expired_at_ms=expiry)
    return versions.Value(value.actor, value.stamp, versions.TOMBSTONE, typed.HEAD, -1, metadata, b"")
