"""Prunes a key's version set: removes the values and clock entries that no replica needs any more.

These are pure functions for the garbage collector. ``prune_string`` handles strings, and ``prune_key``
handles counters and the keys of collections. Their values are:

- A *head* holds a key's clear timestamp (u64), creation timestamp (u64), kind (u8; 0 for a counter) and
  expiry. Concurrent writes leave several heads.
- A *total* is the running sum of one actor's *series* of increments. A counter is the sum of its totals and
  its *base value*, the string that it may have started from. Each series has an actor of its own, which is
  never that of a head or a string (``typed.increment``).
- Strings and tombstones are *untyped*.

A reader (``look`` in ``kernels/reference/typed.py``) derives the key's state from all of them:

    clear timestamp   the greatest of the untyped values' timestamps and the heads' clear timestamps. An
                      expiry that has passed raises it. Totals and elements at or below it are hidden
    kind              that of the head with the last creation above the clear timestamp
    expiry            that of the newest head of that kind which sets one, or else of the newest string
    earlier expiry    a head *renews* an expiry only if its creation precedes that expiry. Otherwise the key
                      was created anew, and the earlier expiry still hides what was written before it

An expired value becomes a tombstone of the kind EXPIRED, in one of three forms:

    made from                expires_at_ms   metadata
    a string                 -1              its ``proof_needed`` (u64)
    the head of a counter    the head's      its clear timestamp (u64), by which a concurrent renewal wins
    anything else            the value's     empty

The parameters named ``*_horizon`` are timestamps below which all replicas have all writes, by a proof or by
age. Timestamps are milliseconds shifted left by 16 bits.

Invariant: pruning must not change what readers see, even after a merge with a replica that has not pruned. So
a value that hides other values stays until the horizon, like a tombstone. ``tests/node/data/test_pruning.py``
and the models in ``tests/types`` check this on random histories and merges.

Values are dropped here, and clock entries by ``versions.forget(set, horizon)``. It drops the entries without
values, but only if the whole set is older than that horizon, and returns ``b""`` if no entry is left.

The totals of series that ended long ago are summed into one *fold*, which every node computes
identically. A fold covers all totals up to a timestamp below which no replica can have anything new.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from blake3 import blake3

from sadik.kernels import typed, versions
from sadik.node.data.amounts import series_start
from sadik.node.data.timestamps import EXPIRY_CHANGE_REACH

_FOLD_STEP: Final = 1 << 42
"""A fold ends at a multiple of this many timestamps, which is 18.6 hours."""
_SERIES_IDLE: Final = 864_000_000 << 16
"""Ten days in timestamps. ``typed.increment`` continues a series for this long after its last increment."""


def prune_string(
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
    unflushed = [value for value in values if value.stamp > flushed_at]
    # The unexpired values, and the tombstones that may not be purged yet.
    needed = [
        value
        for value in unflushed
        if (value.kind == typed.EXPIRED or not 0 <= value.expires_at_ms <= now_ms)
        and not (value.flags & versions.TOMBSTONE and value.stamp < tombstone_horizon)
    ]
    kept = []
    if needed:
        # An expired value stays while it outranks a needed one, which would otherwise become visible.
        winner = max(map(_write_order, needed))
        kept = [value for value in unflushed if value in needed or _write_order(value) > winner]
    pruned = stored if len(kept) == len(values) else versions.encode(entries, kept)
    # A set with only ephemeral actors (``versions.ephemeral``) needs no tombstone, because all that it has
    # replaced has expired too. With ``lww`` that holds only for a single actor: a merge may have dropped
    # another actor's concurrent value, which expires later and may still exist on some replica.
    if not kept and (len(entries) == 1 or not lww) and _has_only_ephemeral_actors(pruned):
        return b""
    # Flushed values cannot come back, so the entries of a wholly flushed set may be dropped. ``prune_key``
    # does not need this rule: it leaves such a set without values, and the next scan then brings it here.
    pruned = versions.forget(pruned, max(entry_horizon, flushed_at + 1))
    if pruned and not kept and unflushed:
        # Another replica may have an older concurrent value, which a tombstone must continue to hide.
        newest = max(unflushed, key=_write_order)
        if newest.stamp >= tombstone_horizon:
            return versions.encode(entries, [expired_string(newest)])
    return pruned


def _has_only_ephemeral_actors(without_values: bytes) -> bool:
    """Return True if all clock entries of a set without values belong to ephemeral actors."""
    return versions.all_gone_at(without_values) == 0


def proof_needed(value: versions.Value) -> int:
    """Return the timestamp that a purge proof must exceed before it applies to a key with this value.

    A proof (``node/purging``) covers the writes that were made before its time. A backdated string may have
    been written up to an hour after its timestamp, but not after its expiry. The tombstone of an expired head
    also hides the increments and elements that were written until that expiry.
    """
    written_by = value.stamp + EXPIRY_CHANGE_REACH
    if value.kind == typed.EXPIRED:
        if value.expires_at_ms >= 0:
            return _ended_at(value)
        return int.from_bytes(value.metadata, "little") or written_by
    if value.flags & versions.TOMBSTONE or value.kind in (typed.HEAD, typed.TOTAL):
        return value.stamp
    return written_by if value.expires_at_ms < 0 else min(written_by, _ended_at(value))


def is_proven(stored: bytes, proven: int) -> bool:
    """Return True if a purge proof up to the timestamp ``proven`` covers a key's whole version set."""
    if versions.timestamp_max(stored) >= proven:
        return False
    return max(map(proof_needed, versions.decode(stored)[1]), default=0) < proven


def expired_string(value: versions.Value) -> versions.Value:
    """Return the tombstone for an expired string. Its metadata keeps the string's ``proof_needed``."""
    needed = min(proof_needed(value), (1 << 64) - 1).to_bytes(8, "little")
    return versions.Value(value.actor, value.stamp, versions.TOMBSTONE, typed.EXPIRED, -1, needed, b"")


def as_tombstones(stored: bytes) -> bytes:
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
    """Return True for a value that a renewal of the counter's TTL keeps under the same dot.

    These are the totals, and a base value that an earlier EXPIRE has already rewritten.
    """
    return value.kind == typed.TOTAL or _is_rewritten_base(value)


def _is_rewritten_base(value: versions.Value) -> bool:
    """Return True for a result of ``base_without_expiry``, whose actor is the hash of its own content."""
    return not value.kind and value == base_without_expiry(value)


def _tombstone_of(deciding: versions.Value, values: Sequence[versions.Value]) -> versions.Value:
    """Return the tombstone that replaces all ``values`` of a key, which has expired with ``deciding``.

    For a counter, its metadata keeps the head's clear timestamp. If a concurrent head renews the TTL, readers
    then ignore the tombstone, and apply only that clear timestamp (``typed.py``).

    That is safe only if no other replaced value hides more. Suppose that the head clears up to 10, and a
    concurrent DEL up to 30. After a renewal, the totals from between 10 and 30 would reappear. So such a
    tombstone gets no metadata, and wins over a renewal.
    """
    metadata = b""
    is_counter_head = deciding.kind == typed.HEAD and not _collection_kind(deciding)
    if is_counter_head and deciding.expires_at_ms >= 0:
        hiding = [value for value in values if not _is_counter_value(value)]
        if all(
            other.kind == typed.HEAD and _clear_order(other) <= _clear_order(deciding) for other in hiding
        ):
            metadata = _clear_timestamp(deciding).to_bytes(8, "little")
    return deciding._replace(flags=versions.TOMBSTONE, kind=typed.EXPIRED, metadata=metadata, payload=b"")


def expired_head(
    stored: bytes, entries: versions.Entries, values: Sequence[versions.Value], flushed_at: int, now_ms: int
) -> bytes | None:
    """A fast path of ``prune_key`` for a key whose only head has expired. Returns None for any other key."""
    others = [value for value in values if value.kind != typed.TOTAL]
    if len(others) != 1:
        return None
    (head,) = others
    if head.kind != typed.HEAD or head.stamp <= flushed_at or not 0 <= head.expires_at_ms <= now_ms:
        return None
    view = typed.look(stored, flushed_at, now_ms)
    if view.kind or view.total is not None or view.cleared_at != _ended_at(head):
        return None
    # The expiry hides all totals, so their entries go. The head's stays, as no total shares its actor.
    tombstone = _tombstone_of(head, others)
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

    The *deciding* value is the newest head, string or tombstone: the last word on the key's expiry or delete.
    The live totals always stay. Of the other values, these do:

        state of the key                    kept                       reason
        all values are flushed              nothing                    the flush hides them on all replicas
        live                                those that readers use     see the four rules above
        ended before ``tombstone_horizon``  nothing                    all replicas know of the end
        ended, not by its last head alone   all                        one tombstone would hide less
        ended by the deciding value         that, as a tombstone       it hides older copies elsewhere

    Args:
        fold_horizon: Series that ended ten days before it are folded. The default is ``tombstone_horizon``.
        flushed_at, tombstone_horizon, entry_horizon: As for ``prune_string``.
    """
    view = typed.look(stored, flushed_at, now_ms)
    if len(values) == 1 and view.kind:
        # The key of most collections holds nothing but one head.
        return versions.forget(stored, entry_horizon)
    # A view at time 0 has the clear timestamp as it would be without any expiry.
    cleared_by_writes_at = typed.look(stored, flushed_at, 0).cleared_at
    unflushed = [value for value in values if value.stamp > flushed_at]
    heads = [value for value in unflushed if value.kind == typed.HEAD]
    untyped = [value for value in unflushed if value.kind not in (typed.HEAD, typed.TOTAL)]
    deciding = max([*heads, *untyped], key=_expiry_order, default=None)
    is_live = bool(view.kind) or view.value is not None or view.total is not None
    kept: set[versions.Value]
    if deciding is None:
        kept = set()
    elif is_live:
        kept = {
            deciding,
            *_heads_of_live_key(heads, cleared_by_writes_at),
            *_untyped_of_live_key(untyped, cleared_by_writes_at, tombstone_horizon),
        }
    elif _ended_at(deciding) < tombstone_horizon:
        kept = set()
    elif deciding.kind == typed.HEAD and not _ends_key_alone(
        deciding, heads, untyped, view, flushed_at, now_ms
    ):
        kept = {*heads, *untyped}
    elif deciding.flags & versions.TOMBSTONE:
        kept = {deciding}
    else:
        kept = {_tombstone_of(deciding, values)}
    entries, totals = _folded(
        entries,
        live_totals(values, view.cleared_at),
        tombstone_horizon if fold_horizon is None else fold_horizon,
    )
    # Values sort by their first two fields, the dot, which is also their order in an encoded set.
    remaining = sorted({*kept, *totals})
    if remaining == list(values):
        return versions.forget(stored, entry_horizon)
    if cleared_by_writes_at < view.cleared_at:
        # An expiry has hidden values, which other replicas may keep under a renewed TTL.
        actors = {value.actor for value in remaining}
        hidden = [value for value in values if value.stamp <= view.cleared_at and value.actor not in actors]
        entries = _without_entries_of(entries, hidden)
    return versions.forget(versions.encode(entries, remaining), entry_horizon)


def _heads_of_live_key(heads: Sequence[versions.Value], cleared_by_writes_at: int) -> set[versions.Value]:
    """Return the heads that a reader needs, by the four rules in the module's docstring."""
    if not heads:
        return set()
    # The clear timestamp.
    kept = {max(heads, key=_clear_order)}
    # The kind.
    if of_collections := [head for head in heads if _collection_kind(head)]:
        kept.add(max(of_collections, key=_creation_order))
    # The expiry. Each kind keeps its last one, because a merge may change the key's kind.
    expiries = [
        head
        for head in heads
        if not _collection_kind(head) or (_sets_expiry(head) and _created_at(head) > cleared_by_writes_at)
    ]
    last_by_kind = {_collection_kind(head): head for head in sorted(expiries, key=_write_order)}
    kept.update(last_by_kind.values())
    # Earlier expiries. Suppose that one head expires at 10, and a node that missed it creates the key at 20.
    # Only the first head still hides the elements from before 10.
    kept.update(head for head in expiries if head.stamp > cleared_by_writes_at)
    return kept


def _untyped_of_live_key(
    untyped: Sequence[versions.Value], cleared_by_writes_at: int, tombstone_horizon: int
) -> set[versions.Value]:
    """Return the strings and tombstones that a live counter or collection still needs."""
    # This keeps the value whose timestamp is the clear timestamp. It also keeps the tombstone of an expired
    # counter that a head has renewed. Such a tombstone at 50, with 10 in its metadata, makes the clear
    # timestamp 10, so it lies above that timestamp and still defines it.
    kept = {value for value in untyped if value.stamp >= cleared_by_writes_at}
    # The last one may hide values on other replicas, so it stays until the horizon.
    last = max(untyped, key=_write_order, default=None)
    if last is not None and last.stamp >= tombstone_horizon:
        kept.add(last)
    return kept


def _ends_key_alone(
    head: versions.Value,
    heads: Sequence[versions.Value],
    untyped: Sequence[versions.Value],
    view: typed.View,
    flushed_at: int,
    now_ms: int,
) -> bool:
    """Return True if a head's tombstone can replace all values of an ended key, whose view is ``view``.

    The tombstone stands only for that head's own expiry. It is not enough if a SET or DEL has ended the key,
    or if the head alone would show a collection, or hide less than the whole set does.
    """
    creations = [_created_at(other) for other in heads if _collection_kind(other)]
    is_ended_by_write = any(value.stamp >= min([view.cleared_at, *creations]) for value in untyped)
    alone = typed.look(_set_of(head), flushed_at, now_ms)
    return not is_ended_by_write and not alone.kind and alone.cleared_at >= view.cleared_at


def _folded(
    entries: versions.Entries, totals: list[versions.Value], fold_horizon: int
) -> tuple[versions.Entries, list[versions.Value]]:
    """Return the vector clock and the totals, with the series that have long ended summed into the fold."""
    ended_by = max(0, fold_horizon - _SERIES_IDLE) // _FOLD_STEP * _FOLD_STEP
    ended = [value for value in totals if value.stamp <= ended_by]
    newest_ended = max((value.stamp for value in ended if value.actor != typed.FOLD), default=0)
    if not newest_ended:
        return entries, totals
    # Round up. The fold's timestamp must not depend on the current time, because all nodes must agree on it.
    fold_end = -(-newest_ended // _FOLD_STEP) * _FOLD_STEP
    payload = fold_end.to_bytes(8, "little") + sum(map(_sum, ended)).to_bytes(16, "little", signed=True)
    fold = versions.Value(
        typed.FOLD, fold_end, flags=0, kind=typed.TOTAL, expires_at_ms=-1, metadata=b"", payload=payload
    )
    clock = {**dict(entries), typed.FOLD: fold_end}
    return sorted(clock.items()), [fold, *(value for value in totals if value not in ended)]


def _set_of(value: versions.Value) -> bytes:
    return versions.encode([(value.actor, value.stamp)], [value])


def live_totals(values: Sequence[versions.Value], cleared_at: int) -> list[versions.Value]:
    """Return the totals that count: those that began above ``cleared_at``, and are not part of a fold."""
    totals = [value for value in values if value.kind == typed.TOTAL and series_start(value) > cleared_at]
    folded = max((value.stamp for value in totals if value.actor == typed.FOLD), default=0)
    return [value for value in totals if value.stamp > folded or value.actor == typed.FOLD]


def _sum(total: versions.Value) -> int:
    """Return the sum in a total, whose payload is the start of its series (u64) and that sum (i128)."""
    return int.from_bytes(total.payload[8:24], "little", signed=True)


def _ended_at(value: versions.Value) -> int:
    """Return the timestamp up to which a tombstone, or a value that has expired, hides its key."""
    return max(value.stamp, value.expires_at_ms << 16)


# The fields of a head.


def _clear_timestamp(head: versions.Value) -> int:
    return int.from_bytes(head.payload[:8], "little")


def _created_at(head: versions.Value) -> int:
    return int.from_bytes(head.payload[8:16], "little")


def _collection_kind(head: versions.Value) -> int:
    """Return the kind of the head's collection; 0 for the head of a counter."""
    return head.payload[16]


def _sets_expiry(head: versions.Value) -> bool:
    """Return True if a head sets or removes an expiry, by EXPIRE, PERSIST or the bucket's TTL."""
    # A head that creates its collection has its own timestamp as the creation. All later heads copy that.
    is_creating = _created_at(head) == head.stamp
    return head.expires_at_ms != -1 or not is_creating


# Sort keys.


def _write_order(value: versions.Value) -> tuple[int, int]:
    return value.stamp, value.actor


def _expiry_order(value: versions.Value) -> tuple[int, bool, int]:
    """Like ``_write_order``, but among equal timestamps a string decides the expiry, and not a head."""
    return value.stamp, value.kind != typed.HEAD, value.actor


def _clear_order(head: versions.Value) -> tuple[int, int, int]:
    return _clear_timestamp(head), *_write_order(head)


def _creation_order(head: versions.Value) -> tuple[int, int, int, int]:
    return _created_at(head), _collection_kind(head), *_write_order(head)
