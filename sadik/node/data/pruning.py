"""Prunes a key's version set: removes the values and clock entries that no replica needs any more.

These are pure functions for the garbage collector. ``collect`` handles strings, and ``prune_key`` handles
counters and the keys of collections. ``kernels/reference/typed.py`` defines their values:

- A *head* holds a key's kind, creation time, expiry and clear timestamp. Its payload is the clear timestamp
  (u64), the creation (u64) and the kind (byte 16, which is 0 for a counter).
- A *total* is the running sum of one actor's *series* of increments.
- ``cleared_at`` is the timestamp at or below which a key's totals and elements are hidden.

A *horizon* is a timestamp below which all replicas are known, or assumed, to have all writes. Timestamps are
milliseconds shifted left by 16 bits. An expired value becomes a tombstone of the kind EXPIRED.

Invariant: pruning must not change what readers see, even after a merge with a replica that has not pruned. So
a value that hides other values stays until the horizon, like a tombstone.

The totals of series that ended long ago are summed into one *fold*, which every node computes
identically. A fold covers all totals up to a timestamp below which no replica can have anything new.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from blake3 import blake3

from sadik.kernels import typed, versions
from sadik.node.data.amounts import series_start

_FOLD_STEP: Final = 1 << 42
"""A fold ends at a multiple of this many timestamps, which is 18.6 hours."""
_SERIES_IDLE: Final = 864_000_000 << 16
"""Ten days in timestamps. ``typed.increment`` continues a series for this long after its last increment."""
_BACKDATED: Final = 3_600_000 << 16
"""An hour in timestamps. EXPIRE and PERSIST backdate a string by up to this much (``Record.expire``)."""


def collect(
    stored: bytes,
    entries: versions.Entries,
    values: Sequence[versions.Value],
    *,
    flushed_at: int,
    now_ms: int,
    tombstone_horizon: int,
    entry_horizon: int,
    lww: bool = False,
) -> bytes:
    """Prune a string's version set. Returns ``stored`` if unchanged, and ``b""`` if nothing is left.

    Args:
        entries, values: The vector clock and the values of ``stored``, decoded.
        flushed_at: The bucket's flush timestamp.
        tombstone_horizon: Tombstones with a smaller timestamp are purged.
        entry_horizon: Clock entries without values are dropped if the whole version set is older than this.
        lww: The bucket keeps only the newest of concurrent values. A dropped one may expire later.
    """
    visible = [value for value in values if value.stamp > flushed_at]
    live = [
        value
        for value in visible
        if (value.kind == typed.EXPIRED or not 0 <= value.expires_at_ms <= now_ms)
        and not (value.flags & versions.TOMBSTONE and value.stamp < tombstone_horizon)
    ]
    # An expired value stays while it outranks a live one, which would otherwise become visible.
    winner = max(((value.stamp, value.actor) for value in live), default=None)
    kept = [
        value
        for value in visible
        if winner is not None and (value in live or (value.stamp, value.actor) > winner)
    ]
    pruned = stored if len(kept) == len(values) else versions.encode(entries, kept)
    # A set with only ephemeral actors (``versions.ephemeral``) needs no tombstone, because all that it has
    # replaced has expired too. With ``lww`` that holds only for a single actor: a merge may have dropped
    # another actor's concurrent value, which expires later and may still exist on some replica.
    if not kept and (len(entries) == 1 or not lww) and versions.all_gone_at(pruned) == 0:
        return b""
    # Flushed values cannot come back, so their clock entries may be dropped.
    pruned = versions.forget(pruned, max(entry_horizon, flushed_at + 1))
    if pruned and not kept and visible:
        # Another replica may have an older concurrent value, which a tombstone must continue to hide.
        newest = max(visible, key=lambda value: (value.stamp, value.actor))
        if newest.stamp >= tombstone_horizon:
            return versions.encode(entries, [expired_string(newest)])
    return pruned


def proof_needed(value: versions.Value) -> int:
    """Return the timestamp that a purge proof must exceed before it applies to a key with this value.

    A proof (``node/purging``) covers the writes that were made before its time. A backdated string may have
    been written up to an hour after its timestamp, but not after its expiry. A counter or collection accepts
    writes until its expiry.
    """
    expiry = max(value.stamp, value.expires_at_ms << 16)
    if value.kind == typed.EXPIRED:
        # An expired head's tombstone keeps the expiry. A string's has the result in its metadata instead.
        if value.expires_at_ms >= 0:
            return expiry
        return int.from_bytes(value.metadata, "little") or value.stamp + _BACKDATED
    if value.flags & versions.TOMBSTONE or value.kind in (typed.HEAD, typed.TOTAL):
        return value.stamp
    return value.stamp + _BACKDATED if value.expires_at_ms < 0 else min(value.stamp + _BACKDATED, expiry)


def is_proven(stored: bytes, proven: int) -> bool:
    """Return True if a purge proof up to the timestamp ``proven`` covers a key's whole version set."""
    if versions.timestamp_max(stored) >= proven:
        return False
    return max(map(proof_needed, versions.decode(stored)[1]), default=0) < proven


def expired_string(value: versions.Value) -> versions.Value:
    """Return the tombstone for an expired string. Its metadata keeps the string's ``proof_needed``."""
    needed = min(proof_needed(value), (1 << 64) - 1).to_bytes(8, "little")
    return versions.Value(value.actor, value.stamp, versions.TOMBSTONE, typed.EXPIRED, -1, needed, b"")


def without_payloads(stored: bytes) -> bytes:
    """Replace each value of a set by a tombstone with the same dot and expiry."""
    entries, values = versions.decode(stored)
    dead = [value._replace(flags=versions.TOMBSTONE, kind=0, metadata=b"", payload=b"") for value in values]
    return versions.encode(entries, dead)


def base_without_expiry(value: versions.Value) -> versions.Value:
    """Rewrite the base value of a counter without its expiry, because the counter gets a new one.

    The value gets a new dot, because a replica that misses the new expiry removes the old dot at the old
    expiry. The timestamp stays, so the totals still count. The actor is a hash, so every node derives the
    same dot.
    """
    content = value.stamp.to_bytes(8, "little") + value.payload
    return value._replace(actor=int.from_bytes(blake3(content).digest(8), "little"), expires_at_ms=-1)


def _without_entries_of(entries: versions.Entries, expired: Iterable[versions.Value]) -> versions.Entries:
    """Return the vector clock without the entries of an expired counter's totals and base value.

    An entry without its value would delete that value on the other replicas, too, although they may know of a
    later expiry.
    """
    actors = {value.actor for value in expired if _is_counter_value(value)}
    return [entry for entry in entries if entry[0] not in actors]


def _is_counter_value(value: versions.Value) -> bool:
    """Return True for a counter's total or base value that would survive a TTL renewal on any replica."""
    return value.kind == typed.TOTAL or (not value.kind and value == base_without_expiry(value))


def _tombstone_of(newest: versions.Value, values: Sequence[versions.Value]) -> versions.Value:
    """Return the tombstone that replaces the values of an expired key.

    For a counter, its metadata keeps the head's clear timestamp, so that a concurrent renewal of the TTL can
    still win (``typed.py``).
    """
    metadata = b""
    if newest.kind == typed.HEAD and newest.expires_at_ms >= 0 and not _collection_kind(newest):
        covered = [value for value in values if not _is_counter_value(value)]
        if all(value.kind == typed.HEAD and _clear_order(value) <= _clear_order(newest) for value in covered):
            metadata = newest.payload[:8]
    return newest._replace(flags=versions.TOMBSTONE, kind=typed.EXPIRED, metadata=metadata, payload=b"")


def expired_head(
    stored: bytes, entries: versions.Entries, values: Sequence[versions.Value], flushed_at: int, now_ms: int
) -> bytes | None:
    """A fast path of ``prune_key`` for a key whose only head has expired. Returns None for any other key."""
    others = [value for value in values if value.kind != typed.TOTAL]
    if len(others) != 1:
        return None
    _, timestamp, _, kind, expires_at_ms, _, _ = others[0]
    if kind != typed.HEAD or timestamp <= flushed_at or not 0 <= expires_at_ms <= now_ms:
        return None
    visible_kind, _, cleared_at, _, _, _, has_total = typed.glance(stored, flushed_at, now_ms, False)
    if visible_kind or has_total or cleared_at != max(timestamp, expires_at_ms << 16):
        return None
    tombstone = _tombstone_of(others[0], others)
    return versions.encode(_without_entries_of(entries, values) if len(values) > 1 else entries, [tombstone])


def prune_key(
    stored: bytes,
    entries: versions.Entries,
    values: Sequence[versions.Value],
    *,
    flushed_at: int,
    now_ms: int,
    tombstone_horizon: int,
    entry_horizon: int,
    fold_horizon: int | None = None,
) -> bytes:
    """Prune the version set of a key that is, or was, a counter or a collection.

    Args:
        fold_horizon: Series that ended ten days before it are folded. The default is ``tombstone_horizon``.
        flushed_at, tombstone_horizon, entry_horizon: As for ``collect``.
    """
    if len(values) == 1 and typed.glance(stored, flushed_at, now_ms, False)[0]:
        # The key of most collections holds nothing but one head.
        return versions.forget(stored, entry_horizon)
    view = typed.look(stored, flushed_at, now_ms)
    heads = [value for value in values if value.kind == typed.HEAD and value.stamp > flushed_at]
    # Strings and tombstones.
    untyped = [
        value for value in values if value.kind not in (typed.HEAD, typed.TOTAL) and value.stamp > flushed_at
    ]
    # Among equal timestamps, the string decides the expiry.
    newest = max(
        [*heads, *untyped],
        key=lambda candidate: (candidate.stamp, candidate.kind != typed.HEAD, candidate.actor),
        default=None,
    )
    kept: set[versions.Value] = set()
    if view.kind or view.value or view.total is not None:
        # The key is live. Keep the newest value for the expiry, the head with the greatest clear timestamp,
        # and the last creation for the kind.
        kept = {newest} if newest else set()
        kept |= {max(heads, key=_clear_order)} if heads else set()
        # The head of a counter creates no collection.
        created = [head for head in heads if _collection_kind(head)]
        kept |= {max(created, key=_creation)} if created else set()
        # Keep the last expiry of each kind. Otherwise an expired collection would reappear.
        # A view at time 0 has the clear timestamp as it would be without any expiry.
        cleared_at = typed.look(stored, flushed_at, 0).cleared_at
        expiries = [
            head
            for head in heads
            if not _collection_kind(head) or (_sets_expiry(head) and _creation(head)[0] > cleared_at)
        ]
        kept.update({_collection_kind(head): head for head in sorted(expiries, key=_write_order)}.values())
        # Keep concurrent expiries. Together they decide whether an earlier expiry has hidden what was written
        # before the creation.
        kept.update(head for head in expiries if head.stamp > cleared_at)
        # Keep the string or tombstone that defines ``cleared_at``. Only the tombstone of a renewed counter
        # lies above that, and it holds a clear timestamp.
        kept.update(value for value in untyped if value.stamp >= cleared_at)
        if (
            last_untyped := max(untyped, key=_write_order, default=None)
        ) and last_untyped.stamp >= tombstone_horizon:
            kept.add(last_untyped)
    elif newest and max(newest.stamp, newest.expires_at_ms << 16) >= tombstone_horizon:
        # The key is deleted or expired, but not yet below the horizon. One tombstone usually suffices.
        is_deleted = newest.flags & versions.TOMBSTONE
        kept = {newest if is_deleted else _tombstone_of(newest, values)}
        alone = typed.look(_set_of(newest), flushed_at, now_ms)
        creations = [_creation(head)[0] for head in heads if _collection_kind(head)]
        is_ended_by_write = any(value.stamp >= min([view.cleared_at, *creations]) for value in untyped)
        # A head's tombstone stands only for that head's own expiry. It is not enough if a SET or DEL has
        # ended the key, or if the head alone would show a collection or hide less than the whole set does.
        if newest.kind == typed.HEAD and (
            is_ended_by_write or alone.kind or alone.cleared_at < view.cleared_at
        ):
            # Keep the value that has ended the key, or an unpruned replica would resurrect the key.
            kept = {*heads, *untyped}
    # Keep the totals that still count, and fold those whose series have ended.
    totals = live_totals(values, view.cleared_at)
    fold_horizon = tombstone_horizon if fold_horizon is None else fold_horizon
    fold_end = max(0, fold_horizon - _SERIES_IDLE) // _FOLD_STEP * _FOLD_STEP
    ended = [value for value in totals if value.stamp <= fold_end]
    newest_ended = max((value.stamp for value in ended if value.actor != typed.FOLD), default=0)
    if newest_ended:
        # The fold's timestamp must not depend on the current time, because all nodes must agree on it.
        fold_end = -(-newest_ended // _FOLD_STEP) * _FOLD_STEP
        payload = fold_end.to_bytes(8, "little") + sum(map(_sum, ended)).to_bytes(16, "little", signed=True)
        fold = versions.Value(typed.FOLD, fold_end, 0, typed.TOTAL, -1, b"", payload)
        totals = [fold, *(value for value in totals if value not in ended)]
        entries = sorted({**dict(entries), typed.FOLD: fold_end}.items())
    remaining = sorted({*kept, *totals})
    if remaining == list(values):
        return versions.forget(stored, entry_horizon)
    if typed.look(stored, flushed_at, 0).cleared_at < view.cleared_at:
        # An expiry has hidden values, which other replicas may keep under a renewed TTL.
        actors = {value.actor for value in remaining}
        hidden = [value for value in values if value.stamp <= view.cleared_at and value.actor not in actors]
        entries = _without_entries_of(entries, hidden)
    return versions.forget(versions.encode(entries, remaining), entry_horizon)


def _set_of(value: versions.Value) -> bytes:
    return versions.encode([(value.actor, value.stamp)], [value])


def live_totals(values: Sequence[versions.Value], cleared_at: int) -> list[versions.Value]:
    """Return the totals that count: those that began above ``cleared_at``, and are not part of a fold."""
    totals = [value for value in values if value.kind == typed.TOTAL and series_start(value) > cleared_at]
    folded = max((value.stamp for value in totals if value.actor == typed.FOLD), default=0)
    return [value for value in totals if value.stamp > folded or value.actor == typed.FOLD]


def _collection_kind(head: versions.Value) -> int:
    """Return the kind of collection that a head creates; 0 for the head of a counter."""
    return head.payload[16]


def _write_order(value: versions.Value) -> tuple[int, int]:
    return value.stamp, value.actor


def _sum(value: versions.Value) -> int:
    """Return the sum in a total, whose payload is the start of its series (u64) and that sum (i128)."""
    return int.from_bytes(value.payload[8:24], "little", signed=True)


def _sets_expiry(head: versions.Value) -> bool:
    """Return True if a head sets or removes an expiry, by EXPIRE, PERSIST or the bucket's TTL."""
    return head.expires_at_ms != -1 or int.from_bytes(head.payload[8:16], "little") != head.stamp


def _clear_order(head: versions.Value) -> tuple[int, int, int]:
    """Return the sort key of a head by its clear timestamp."""
    return int.from_bytes(head.payload[:8], "little"), *_write_order(head)


def _creation(head: versions.Value) -> tuple[int, int, int, int]:
    """Return the sort key of a head by its creation time."""
    return int.from_bytes(head.payload[8:16], "little"), _collection_kind(head), *_write_order(head)
