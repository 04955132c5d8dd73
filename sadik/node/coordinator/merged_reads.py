"""Answers the reads of a batch from the merge, if other replicas know more than the coordinator.

The coordinator has run the batch on its own sets, and the writes have left at once. The other replicas have
compared their sets before they merged these writes. So each read sees the merge of their sets with the set
that the batch had made up to there.

No write that counts runs twice. A write may turn out to have no effect:

- A delete has left a value that only others knew.
- An increment has gone to a counter that others know has ended, or to a value that is no number.
- An element is older than a delete of its key that only others knew.

The command of such a write gets the status AGAIN, and so do the later ones on its address. No write that
counts is among them, because a key with two kinds of writes on one address is read first (``updates.py``).
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final

from sadik.kernels import batch as columns
from sadik.kernels import typed, versions
from sadik.node.buckets.properties import are_updates_anywhere
from sadik.node.coordinator.flight import Flight
from sadik.node.data import amounts
from sadik.node.data.batch_store import RunContext
from sadik.node.data.items import KEY_DIGEST_BYTES, has_value, key_bytes

_LOOK: Final = struct.Struct("=qq")
"""The value of a LOOK: the expiry, and the length."""
_NOTHING: Final = typed.look(b"", 0, 0)


def find_deleted_collections(flight: Flight, runs: Iterable[int], now_ms: int) -> list[int]:
    """Find the KEY operations of writes to a collection that other replicas know as deleted.

    The elements of these writes count once their collection is made again.
    """
    batch, decided = flight.batch, [flight.operations(run) for run in runs]
    return [
        i
        for i in sorted(flight.merged)
        if batch.kinds[i : min(i + 2, batch.count)] == bytes((columns.KEY, columns.MAKE))
        and batch.status[i : i + 2] == bytes((columns.OK, columns.NOTHING))
        and any(i in run for run in decided)
        and not has_value(typed.look(flight.merged[i], flight.bucket(i).floor, now_ms))
    ]


def show_merged(flight: Flight, runs: Iterable[int], now_ms: int, run_context: RunContext) -> None:
    """Answer the reads of some runs from the merge of all replicas that have answered."""
    batch = flight.batch
    keys = {batch.digest(i)[:KEY_DIGEST_BYTES] for i in flight.merged}
    for run in runs:
        # The addresses with a write that has had no effect.
        undone: set[bytes] = set()
        key, key_at = _NOTHING, -1
        for i in flight.operations(run):
            address = batch.digest(i)
            if address[:KEY_DIGEST_BYTES] not in keys or not _is_answered_read(batch, i):
                continue
            if batch.kinds[i] == columns.KEY:
                key, key_at = typed.look(_seen(flight, i), flight.bucket(i).floor, now_ms), i
                continue
            if batch.kinds[i] == columns.CONTEXT_GET:
                got = None if address in undone else run_context(None, batch, now_ms, i, _seen(flight, i))
                batch.answer(i, columns.OK if got else columns.AGAIN, got[0] if got else b"")
                continue
            read = _Read(flight, i, key, key_at, now_ms)
            if address in undone or (read.kind and batch.digest(key_at) in undone) or not read.answer():
                batch.status[i] = columns.AGAIN
                if read.write >= 0 and not read.is_counted():
                    undone.add(address)
                    # A delete keeps its status, because its tombstone hides some values even so.
                    if batch.kinds[read.write] != columns.DELETE:
                        batch.status[read.write] = columns.AGAIN


class _Read:
    """A GET or LOOK, with the write that belongs to it.

    Args:
        key, key_at: The merged view of the last KEY before the read, and the number of that operation.

    Attributes:
        kind: The kind of collection of an element; 0 for a key.
        write: The ADD before a GET, or the write of an element or the DELETE behind a LOOK; -1 for none.
    """

    def __init__(self, flight: Flight, i: int, key: typed.View, key_at: int, now_ms: int) -> None:
        batch, name = flight.batch, flight.batch.name(i)
        element = name[key_bytes(name) :]
        self._flight, self._batch, self._i, self._now_ms = flight, batch, i, now_ms
        self.kind = element[0] if element else 0
        self._key, self._may_be_hidden = key, bool(self.kind) and key_at in flight.merged
        self._floor = key.bottom if self.kind else flight.bucket(i).floor
        self._view = typed.look(_seen(flight, i), self._floor, now_ms, bool(self.kind))
        if batch.kinds[i] == columns.GET:
            other, kinds = i - 1, [columns.ADD]
        else:
            other, kinds = i + 1, [columns.DELETE, columns.SET] if self.kind else [columns.DELETE]
        is_pair = 0 <= other < batch.count and batch.digest(other) == batch.digest(i)
        is_done = is_pair and batch.status[other] <= columns.NOTHING
        self.write = other if is_done and batch.kinds[other] in kinds else -1
        self._change = batch.kinds[other] if self.write >= 0 else None

    def answer(self) -> bool:
        """Give the read its value; False if a handler must answer, or the write has had no effect."""
        batch, view = self._batch, self._view
        if self.kind not in (0, self._key.kind):
            if has_value(self._key) or self._change in (columns.SET, columns.ADD):
                return False
            view = _NOTHING
        elif not self._has_effect():
            return False
        elif view.kind:
            # Only a handler finds out whether a collection has an element. A DELETE has ended it anyway.
            return self._change == columns.DELETE
        payload = amounts.shown(view)
        if payload is None or (self._change == columns.SET and self._is_first_write()):
            batch.answer(self._i, columns.NOTHING)
            if self._change == columns.DELETE and self._had_ended():
                # Other replicas know that the value had ended before, so this delete counts nothing.
                batch.status[self.write] = columns.NOTHING
        elif batch.kinds[self._i] == columns.LOOK:
            batch.answer(self._i, columns.OK, _LOOK.pack(view.expires_at_ms, len(payload)))
        else:
            batch.answer(self._i, columns.OK, payload if self._change is None else payload.partition(b".")[0])
        return True

    def is_counted(self) -> bool:
        """Whether this read's increment counts in the merge, so that it must not be repeated."""
        if self._change != columns.ADD or self._view.kind:
            return False
        is_number = amounts.units_of(amounts.shown(self._view) or b"") is not None
        return is_number and _series_begins(self._batch.set(self.write)) > self._view.bottom

    def _is_first_write(self) -> bool:
        """True if an element exists only through concurrent writes that are ordered after this one.

        Two HSETs of a new field can each read the other's write, and one of them must count the field.
        """
        flight, i = self._flight, self._i
        if self.kind != typed.HASH and not are_updates_anywhere(flight.bucket(i).properties):
            # One node coordinates these writes, so any other write was earlier, whatever its timestamp.
            return False
        (own,) = versions.decode(self._batch.set(self.write))[1]
        entries, values = versions.decode(_seen(flight, i))
        earlier = [value for value in values if (value.stamp, value.actor) < (own.stamp, own.actor)]
        # A later write may have replaced the value that the local replica had.
        return earlier != values and not any(
            has_value(typed.look(stored, self._floor, self._now_ms, True))
            for stored in (versions.encode(entries, earlier), flight.after(i))
        )

    def _had_ended(self) -> bool:
        """True if other replicas know that a delete had nothing to remove. The read has found nothing."""
        if self._i not in self._flight.merged:
            return self._may_be_hidden
        seen = _seen(self._flight, self._i)
        if self.kind or self._batch.newest_only[self._i] or typed.is_typed(seen):
            return True
        # A newer tombstone hides a concurrent value from GET, but the value is still a sibling.
        return not versions.siblings(seen, self._floor, self._now_ms)

    def _has_effect(self) -> bool:
        """True if the merge shows the write of this read, or if the read has no write."""
        if self._change is None:
            return True
        if self._change == columns.ADD:
            return self.is_counted()
        made = self._batch.set(self.write)
        if self._change == columns.SET:
            return versions.stamp_max(made) > self._floor
        left = versions.merge(self._flight.merged.get(self._i) or self._flight.after(self._i), made)
        if self._batch.newest_only[self._i]:
            left = versions.keep_newest(left)
        if not typed.is_typed(left):
            return not versions.siblings(left, self._floor, self._now_ms)
        return not has_value(typed.look(left, self._floor, self._now_ms, bool(self.kind)))


def _is_answered_read(batch: columns.Batch, i: int) -> bool:
    """True for a read that the local replica has answered."""
    is_read = not batch.kinds[i] & columns.WRITES
    return is_read and batch.places[i] == columns.HERE and batch.status[i] <= columns.NOTHING


def _series_begins(stored: bytes) -> int:
    """The stamp at which the series of a set's newest increment began; 0 for a set without values."""
    newest = max(versions.decode(stored)[1], key=lambda value: value.stamp, default=None)
    if newest is None:
        return 0
    return amounts.series_start(newest) if newest.kind == typed.TOTAL else newest.stamp


def _without_later_increments(batch: columns.Batch, i: int, merged: bytes) -> bytes:
    """Reset this node's share of a counter to the increment that read ``i`` answers.

    Increments of later batches may reach a replica before the read, and two clients would get the same sum.
    """
    if not i or batch.kinds[i - 1] != columns.ADD or not (written := batch.set(i - 1)):
        return merged
    own = max(versions.decode(written)[1], key=lambda value: value.stamp)
    entries, values = versions.decode(merged)
    others = [value for value in values if (value.actor, value.kind) != (own.actor, typed.TOTAL)]
    if own in values or others == values:
        return merged
    return versions.encode(entries, sorted([own, *others]))


def _seen(flight: Flight, i: int) -> bytes:
    """The set that read ``i`` sees. A pipeline never sees its own later writes.

    A replica may have got these writes before the read, from a relay or by a repair. A replica of an earlier
    version always merges first.
    """
    merged, latest = flight.merged.get(i), memoryview(flight.batch.latest).cast("i")[i]
    if merged is None:
        return flight.after(i)
    merged = _without_later_increments(flight.batch, i, merged)
    if latest < i or not (last := flight.batch.set(latest)) or versions.merge(merged, last) != merged:
        return merged
    own = flight.after(i)
    newest = versions.stamp_max(own)
    later = {(one.actor, one.stamp) for one in versions.decode(last)[1] if one.stamp > newest}
    entries, values = versions.decode(merged)
    if flight.batch.kinds[i] == columns.CONTEXT_GET:
        # The context must not cover the later writes, which its client does not see.
        earlier = dict(versions.context(own))
        clock = dict(entries) | {
            actor: earlier.get(actor, 0) for actor, stamp in versions.context(last) if stamp > newest
        }
        values = [value for value in values if value.stamp <= clock[value.actor]]
        entries = [entry for entry in clock.items() if entry[1]]
    seen: dict[tuple[int, int], versions.Value] = {}
    for value in sorted([*versions.decode(own)[1], *values], key=lambda value: value.stamp):
        if (value.actor, value.stamp) not in later:
            # Of a series of increments only the newest total counts.
            seen[value.actor, 0 if value.kind == typed.TOTAL else value.stamp] = value
    return versions.encode(entries, sorted(seen.values()))
