"""Prunes the version sets of keys: plain values (``collect``), counters and heads (``prune_key``).

A value that ends other values stays until the horizon, like a tombstone, so that a stale replica cannot bring
them back. The totals of series that ended long ago are summed into a *fold*, which is the same on every node.
A fold covers all totals up to a stamp below which no replica can have anything new.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from blake3 import blake3

from sadik.kernels import typed, versions
from sadik.node.data.amounts import series_start

_FOLD_STEP: Final = 1 << 42
"""A fold ends at a multiple of this stamp, which is 18.6 hours."""
_QUIET: Final = 864_000_000 << 16
"""Ten days in stamps. A series of increments may go on for this long after its last one."""
_BACKDATED: Final = 3_600_000 << 16
"""An hour in stamps. EXPIRE and PERSIST backdate a string by up to this time (``Record.expire``)."""


def collect(
    stored: bytes,
    entries: versions.Entries,
    values: Sequence[versions.Value],
    *,
    floor: int,
    now_ms: int,
    tombstone_horizon: int,
    entry_horizon: int,
    lww: bool = False,
) -> bytes:
    """Prune a string's version set. Returns ``stored`` if unchanged, and ``b""`` if nothing is left.

    Args:
        entries, values: ``stored``, decoded.
        floor: Truncation stamp of the bucket.
        tombstone_horizon: Tombstones with a smaller timestamp are purged.
        entry_horizon: Entries without values and with a smaller ``seen`` are dropped.
        lww: The bucket keeps only the newest of concurrent values. A dropped one may expire later.
    """
    visible = [value for value in values if value.stamp > floor]
    living = [
        value
        for value in visible
        if (value.kind == typed.EXPIRED or not 0 <= value.expires_at_ms <= now_ms)
        and not (value.flags & versions.TOMBSTONE and value.stamp < tombstone_horizon)
    ]
    shown = max(((value.stamp, value.actor) for value in living), default=None)
    kept = [
        value
        for value in visible
        if shown is not None and (value in living or (value.stamp, value.actor) > shown)
    ]
    left = stored if len(kept) == len(values) else versions.encode(entries, kept)
    if not kept and (len(entries) == 1 or not lww) and versions.all_gone_at(left) == 0:
        return b""
    # Values below the floor cannot come back, so their entries may go.
    left = versions.forget(left, max(entry_horizon, floor + 1))
    if left and not kept and visible:
        # Another replica may have an older concurrent value. A tombstone must go on hiding it.
        newest = max(visible, key=lambda value: (value.stamp, value.actor))
        if newest.stamp >= tombstone_horizon:
            return versions.encode(entries, [expired_string(newest)])
    return left


def proof_needed(value: versions.Value) -> int:
    """The stamp that a proof must have passed before it applies to a key with this value.

    A proof covers the writes that were made before its time. A string may have been written an hour after its
    stamp, but not after its expiry. A counter or collection takes writes until its expiry.
    """
    expiry = max(value.stamp, value.expires_at_ms << 16)
    if value.kind == typed.EXPIRED:
        if value.expires_at_ms >= 0:
            return expiry
        return int.from_bytes(value.metadata, "little") or value.stamp + _BACKDATED
    if value.flags & versions.TOMBSTONE or value.kind in (typed.HEAD, typed.TOTAL):
        return value.stamp
    return value.stamp + _BACKDATED if value.expires_at_ms < 0 else min(value.stamp + _BACKDATED, expiry)


def is_proven(stored: bytes, proven: int) -> bool:
    """Return True if a proof covers all of a key's version set."""
    if versions.stamp_max(stored) >= proven:
        return False
    return max(map(proof_needed, versions.decode(stored)[1]), default=0) < proven


def expired_string(value: versions.Value) -> versions.Value:
    """The tombstone that stands for an expired string. Its metadata keeps the string's ``proof_needed``."""
    needed = min(proof_needed(value), (1 << 64) - 1).to_bytes(8, "little")
    return versions.Value(value.actor, value.stamp, versions.TOMBSTONE, typed.EXPIRED, -1, needed, b"")


def without_payloads(stored: bytes) -> bytes:
    """Replace each value of a set by a tombstone with the same dot and expiry."""
    entries, values = versions.decode(stored)
    dead = [one._replace(flags=versions.TOMBSTONE, kind=0, metadata=b"", payload=b"") for one in values]
    return versions.encode(entries, dead)


def base_without_expiry(value: versions.Value) -> versions.Value:
    """Rewrite the base value of a counter without its expiry, because the counter gets a new one.

    It gets a new dot, because a replica that misses the new expiry removes the old dot at the expiry that it
    knows. The stamp stays, so the totals still count. Every node derives the same dot.
    """
    content = value.stamp.to_bytes(8, "little") + value.payload
    return value._replace(actor=int.from_bytes(blake3(content).digest(8), "little"), expires_at_ms=-1)


def _without_entries_of(entries: versions.Entries, expired: Iterable[versions.Value]) -> versions.Entries:
    """The entries without those of an expired counter's parts.

    An entry would remove its part at the other replicas, too, although these may know a later expiry.
    """
    actors = {value.actor for value in expired if _is_part(value)}
    return [entry for entry in entries if entry[0] not in actors]


def _is_part(value: versions.Value) -> bool:
    """Return True for a total or a base value of a counter that any replica's renewal would keep."""
    return value.kind == typed.TOTAL or (not value.kind and value == base_without_expiry(value))


def _tombstone_of(newest: versions.Value, values: Sequence[versions.Value]) -> versions.Value:
    """The tombstone that stands for the values of a key that has ended.

    For a counter it keeps the head's floor, so that it can give way to a concurrent renewal (``typed.py``).
    """
    floor = b""
    if newest.kind == typed.HEAD and newest.expires_at_ms >= 0 and not newest.payload[16]:
        covered = [one for one in values if not _is_part(one)]
        if all(one.kind == typed.HEAD and _floor(one) <= _floor(newest) for one in covered):
            floor = newest.payload[:8]
    return newest._replace(flags=versions.TOMBSTONE, kind=typed.EXPIRED, metadata=floor, payload=b"")


def expired_head(
    stored: bytes, entries: versions.Entries, values: Sequence[versions.Value], floor: int, now_ms: int
) -> bytes | None:
    """A shortcut of ``prune_key`` for a key that has expired by its only head; None for any other key."""
    others = [value for value in values if value.kind != typed.TOTAL]
    if len(others) != 1:
        return None
    _, stamp, _, kind, expires_at_ms, _, _ = others[0]
    if kind != typed.HEAD or stamp <= floor or not 0 <= expires_at_ms <= now_ms:
        return None
    shown, _, bottom, _, _, _, has_total = typed.glance(stored, floor, now_ms, False)
    if shown or has_total or bottom != max(stamp, expires_at_ms << 16):
        return None
    gone = _tombstone_of(others[0], others)
    return versions.encode(_without_entries_of(entries, values) if len(values) > 1 else entries, [gone])


def prune_key(
    stored: bytes,
    entries: versions.Entries,
    values: Sequence[versions.Value],
    *,
    floor: int,
    now_ms: int,
    tombstone_horizon: int,
    entry_horizon: int,
    fold_horizon: int | None = None,
) -> bytes:
    """Prune the version set of a key that is, or was, a counter or a collection.

    Args:
        fold_horizon: Series that ended ten days before it are folded; by default ``tombstone_horizon``.
        floor, tombstone_horizon, entry_horizon: As for ``collect``.
    """
    if len(values) == 1 and typed.glance(stored, floor, now_ms, False)[0]:
        # Most collections have nothing but their head.
        return versions.forget(stored, entry_horizon)
    view = typed.look(stored, floor, now_ms)
    heads = [value for value in values if value.kind == typed.HEAD and value.stamp > floor]
    untyped = [
        value for value in values if value.kind not in (typed.HEAD, typed.TOTAL) and value.stamp > floor
    ]
    # Among equal stamps, the string decides the expiry.
    newest = max(
        [*heads, *untyped], key=lambda one: (one.stamp, one.kind != typed.HEAD, one.actor), default=None
    )
    kept: set[versions.Value] = set()
    if view.kind or view.value or view.total is not None:
        # Keep the newest value for the expiry, the last creation for the kind, and the greatest floor.
        kept = {newest} if newest else set()
        kept |= {max(heads, key=_floor)} if heads else set()
        # The head of a counter creates no collection.
        created = [one for one in heads if one.payload[16]]
        kept |= {max(created, key=_creation)} if created else set()
        # Keep the last expiry of each kind. Otherwise an expired collection would appear again.
        bottom = typed.look(stored, floor, 0).bottom
        expiries = [
            one for one in heads if not one.payload[16] or (_sets_expiry(one) and _creation(one)[0] > bottom)
        ]
        kept.update({one.payload[16]: one for one in sorted(expiries, key=_age)}.values())
        # Concurrent expiries decide together whether an earlier one has ended what came before the creation.
        kept.update(one for one in expiries if one.stamp > bottom)
        # Keep the value at the bottom. Only a renewed counter's tombstone lies above it, and holds a floor.
        kept.update(one for one in untyped if one.stamp >= bottom)
        if (ends := max(untyped, key=_age, default=None)) and ends.stamp >= tombstone_horizon:
            kept.add(ends)
    elif newest and max(newest.stamp, newest.expires_at_ms << 16) >= tombstone_horizon:
        is_deleted = newest.flags & versions.TOMBSTONE
        kept = {newest if is_deleted else _tombstone_of(newest, values)}
        alone = typed.look(_set_of(newest), floor, now_ms)
        reach = min([view.bottom, *(_creation(one)[0] for one in heads if one.payload[16])])
        has_ender = any(one.stamp >= reach for one in untyped)
        if newest.kind == typed.HEAD and (has_ender or alone.kind or alone.bottom < view.bottom):
            # Keep the value that has ended the key, or an unpruned replica would revive the key.
            kept = {*heads, *untyped}
    totals = live_totals(values, view.bottom)
    fold_horizon = tombstone_horizon if fold_horizon is None else fold_horizon
    upto = max(0, fold_horizon - _QUIET) // _FOLD_STEP * _FOLD_STEP
    ended = [value for value in totals if value.stamp <= upto]
    newest_ended = max((value.stamp for value in ended if value.actor != typed.FOLD), default=0)
    if newest_ended:
        # The fold's stamp must not depend on the present time, because all nodes must agree on it.
        upto = -(-newest_ended // _FOLD_STEP) * _FOLD_STEP
        payload = upto.to_bytes(8, "little") + sum(map(_sum, ended)).to_bytes(16, "little", signed=True)
        fold = versions.Value(typed.FOLD, upto, 0, typed.TOTAL, -1, b"", payload)
        totals = [fold, *(value for value in totals if value not in ended)]
        entries = sorted({**dict(entries), typed.FOLD: upto}.items())
    left = sorted({*kept, *totals})
    if left == list(values):
        return versions.forget(stored, entry_horizon)
    if typed.look(stored, floor, 0).bottom < view.bottom:
        actors = {value.actor for value in left}
        hidden = [value for value in values if value.stamp <= view.bottom and value.actor not in actors]
        entries = _without_entries_of(entries, hidden)
    return versions.forget(versions.encode(entries, left), entry_horizon)


def _set_of(value: versions.Value) -> bytes:
    return versions.encode([(value.actor, value.stamp)], [value])


def live_totals(values: Sequence[versions.Value], bottom: int) -> list[versions.Value]:
    totals = [value for value in values if value.kind == typed.TOTAL and series_start(value) > bottom]
    folded = max((value.stamp for value in totals if value.actor == typed.FOLD), default=0)
    return [value for value in totals if value.stamp > folded or value.actor == typed.FOLD]


def _age(value: versions.Value) -> tuple[int, int]:
    return value.stamp, value.actor


def _sum(value: versions.Value) -> int:
    return int.from_bytes(value.payload[8:24], "little", signed=True)


def _sets_expiry(head: versions.Value) -> bool:
    """Return True if a head sets or removes an expiry, by EXPIRE, PERSIST or the bucket's TTL."""
    return head.expires_at_ms != -1 or int.from_bytes(head.payload[8:16], "little") != head.stamp


def _floor(head: versions.Value) -> tuple[int, int, int]:
    return int.from_bytes(head.payload[:8], "little"), *_age(head)


def _creation(head: versions.Value) -> tuple[int, int, int, int]:
    return int.from_bytes(head.payload[8:16], "little"), head.payload[16], *_age(head)
