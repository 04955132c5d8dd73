"""Recomputes the results of a batch's reads when other replicas had newer data than the coordinator.

The fast path is optimistic. The coordinator runs the batch on its local version sets, and sends the writes
together with the reads. Each replica compares the reads before it merges those writes. So the correct input
of a read is the replicas' version sets, merged with the local version set at that point of the batch.
``differences.py`` calls this module once a run has its quorum.

A *run* is the consecutive operations of one client, and an *address* is a key or one element of a collection.
``kernels/reference/batch.py`` defines the operations. Besides GET, SET and DELETE, these are:

| operation | effect |
|---|---|
| ADD | increments a counter |
| LOOK | reads a value's expiry and length |
| KEY | reads a collection's key, whose ``cleared_at`` timestamp hides older elements from later operations |
| MAKE | creates the collection, if the KEY before it found none |

Many commands are a write plus a read that produces the reply: ADD then GET for INCR, or LOOK then DELETE for
DEL. The merge may show that such a write had no effect:

- A delete has missed a value that only other replicas had.
- An increment went to a counter that other replicas know to be deleted or expired, or to a non-numeric value.
- An element is older than a delete of its key that only other replicas had.

The command of such a write gets the status AGAIN, so that its handler reruns it, and so do the later commands
on the same address.

``pending.merged`` has, by index of a read, the local version set merged with the replies, but only where that
may change the result. ``pending.after(i)`` is the local version set just after operation i, and
``batch.set(i)`` the one that a write has produced. A status up to NOTHING means that an operation has run.

Invariant: a write that took effect never runs twice. None is among those later commands, because a key with
two kinds of writes on one address gets a quorum read before it is written (``updates.py``).
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final

from sadik.kernels import batch as columns
from sadik.kernels import typed, versions
from sadik.node.buckets.properties import are_updates_anywhere
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.data import amounts
from sadik.node.data.batch_store import RunContext
from sadik.node.data.items import KEY_DIGEST_BYTES, has_value, key_bytes

_LOOK: Final = struct.Struct("=qq")
"""The result of a LOOK: the value's expiry time and length."""
_NOTHING: Final = typed.look(b"", 0, 0)
"""The view of an absent key. The status ``columns.NOTHING`` likewise means that no value was found."""


def find_deleted_collections(pending: PendingBatch, runs: Iterable[int], now_ms: int) -> list[int]:
    """Return the KEY operations that precede writes to a collection which other replicas know as deleted.

    Locally, such a KEY has found the collection (OK), so its MAKE did nothing (NOTHING). The written elements
    become visible only once the collection is created again.
    """
    batch, decided = pending.batch, [pending.operations(run) for run in runs]
    return [
        i
        for i in sorted(pending.merged)
        if batch.kinds[i : min(i + 2, batch.count)] == bytes((columns.KEY, columns.MAKE))
        and batch.status[i : i + 2] == bytes((columns.OK, columns.NOTHING))
        and any(i in run for run in decided)
        and not has_value(typed.look(pending.merged[i], pending.bucket(i).flushed_at, now_ms))
    ]


def answer_from_merged(
    pending: PendingBatch, runs: Iterable[int], now_ms: int, run_context: RunContext
) -> None:
    """Recompute the results of the reads in some runs from the merged version sets."""
    batch = pending.batch
    # These bytes are common to a key and its elements. A newer key can hide an element on which all replicas
    # agree, so all reads under the key are recomputed.
    keys = {batch.digest(i)[:KEY_DIGEST_BYTES] for i in pending.merged}
    for run in runs:
        # The addresses at which a write has had no effect.
        ineffective: set[bytes] = set()
        key, key_at = _NOTHING, -1
        for i in pending.operations(run):
            address = batch.digest(i)
            if address[:KEY_DIGEST_BYTES] not in keys or not _is_answered_read(batch, i):
                continue
            if batch.kinds[i] == columns.KEY:
                key, key_at = typed.look(_visible_set(pending, i), pending.bucket(i).flushed_at, now_ms), i
                continue
            if batch.kinds[i] == columns.CONTEXT_GET:
                result = (
                    None
                    if address in ineffective
                    else run_context(None, batch, now_ms, i, _visible_set(pending, i))
                )
                batch.answer(i, columns.OK if result else columns.AGAIN, result[0] if result else b"")
                continue
            read = _Read(pending, i, key, key_at, now_ms)
            # A read that follows an ineffective write, to its address or to its collection's key, must run
            # again after the handler has repeated that write.
            if (
                address in ineffective
                or (read.kind and batch.digest(key_at) in ineffective)
                or not read.answer()
            ):
                batch.status[i] = columns.AGAIN
                # An increment that is part of the merged sum stays in effect, and only its read is repeated.
                if read.write >= 0 and not read.is_counted():
                    ineffective.add(address)
                    # A delete keeps its status, because its tombstone still hides some values.
                    if batch.kinds[read.write] != columns.DELETE:
                        batch.status[read.write] = columns.AGAIN


class _Read:
    """One GET or LOOK on merged data, together with the write of the same command, if there is one.

    Args:
        key, key_at: The merged state of the key that the latest KEY operation read, and that operation's
            index. For an element, they determine whether it is hidden.

    Attributes:
        kind: For an element, the kind of its collection; 0 for a key.
        write: The index of the ADD before a GET, or of the DELETE or element SET after a LOOK; -1 if none.
    """

    def __init__(self, pending: PendingBatch, i: int, key: typed.View, key_at: int, now_ms: int) -> None:
        batch, name = pending.batch, pending.batch.name(i)
        element = name[key_bytes(name) :]
        self._pending_batch, self._batch, self._i, self._now_ms = pending, batch, i, now_ms
        self.kind = element[0] if element else 0
        self._key, self._may_be_hidden = key, bool(self.kind) and key_at in pending.merged
        self._hidden_through = key.cleared_at if self.kind else pending.bucket(i).flushed_at
        self._view = typed.look(_visible_set(pending, i), self._hidden_through, now_ms, bool(self.kind))
        # Find the write of the same command: it is adjacent, has the same address, and was executed.
        if batch.kinds[i] == columns.GET:
            other, kinds = i - 1, [columns.ADD]
        else:
            other, kinds = i + 1, [columns.DELETE, columns.SET] if self.kind else [columns.DELETE]
        is_pair = 0 <= other < batch.count and batch.digest(other) == batch.digest(i)
        is_done = is_pair and batch.status[other] <= columns.NOTHING
        self.write = other if is_done and batch.kinds[other] in kinds else -1
        self._write_kind = batch.kinds[other] if self.write >= 0 else None

    def answer(self) -> bool:
        """Store the read's result. Returns False if a handler must answer, or if the write had no effect."""
        batch, view = self._batch, self._view
        if self.kind not in (0, self._key.kind):
            # After the merge, the key is no longer a collection of this kind.
            if has_value(self._key) or self._write_kind in (columns.SET, columns.ADD):
                return False
            view = _NOTHING
        elif not self._has_effect():
            return False
        elif view.kind:
            # Only a handler can tell whether a collection has any element. After a DELETE it has none.
            return self._write_kind == columns.DELETE
        payload = amounts.visible_value(view)
        if payload is None or (self._write_kind == columns.SET and self._is_first_write()):
            batch.answer(self._i, columns.NOTHING)
            if self._write_kind == columns.DELETE and self._was_already_gone():
                # Other replicas know that the value was already gone, so the delete reports no removal.
                batch.status[self.write] = columns.NOTHING
        elif batch.kinds[self._i] == columns.LOOK:
            batch.answer(self._i, columns.OK, _LOOK.pack(view.expires_at_ms, len(payload)))
        else:
            # The reply to an increment has no fraction.
            batch.answer(
                self._i, columns.OK, payload if self._write_kind is None else payload.partition(b".")[0]
            )
        return True

    def is_counted(self) -> bool:
        """Return True if this read's increment is part of the merged sum, so that it must not be repeated.

        It is not if the key has become a collection or a non-numeric string. Nor is it if its series began
        before a delete that this node had missed, because the delete hides the whole series.
        """
        if self._write_kind != columns.ADD or self._view.kind:
            return False
        is_number = amounts.units_of(amounts.visible_value(self._view) or b"") is not None
        return is_number and _series_begins(self._batch.set(self.write)) > self._view.cleared_at

    def _is_first_write(self) -> bool:
        """Return True if the element's only other writes are concurrent, and are ordered after this one.

        The command then reports the element as new. Two HSETs of a new field can each read the other's write,
        and one of them must count the field.
        """
        pending, i = self._pending_batch, self._i
        if self.kind != typed.HASH and not are_updates_anywhere(pending.bucket(i).properties):
            # One node coordinates all such writes, so any other write came first, whatever its timestamp.
            return False
        (own,) = versions.decode(self._batch.set(self.write))[1]
        entries, values = versions.decode(_visible_set(pending, i))
        earlier = [value for value in values if (value.stamp, value.actor) < (own.stamp, own.actor)]
        # This write is the first if some write is ordered after it, and no earlier one has a live value. The
        # local copy is checked too, because a later write may have replaced its value in the merge.
        return earlier != values and not any(
            has_value(typed.look(stored, self._hidden_through, self._now_ms, True))
            for stored in (versions.encode(entries, earlier), pending.after(i))
        )

    def _was_already_gone(self) -> bool:
        """Return True if other replicas know that a delete had nothing to remove.

        Called only if the read has found no value.
        """
        if self._i not in self._pending_batch.merged:
            # The replicas agree on this record, so only a newer key can have hidden it.
            return self._may_be_hidden
        seen = _visible_set(self._pending_batch, self._i)
        # Elements, counters and the keys of a last-writer-wins bucket (``newest_only``) have no siblings.
        if self.kind or self._batch.newest_only[self._i] or typed.is_typed(seen):
            return True
        # A newer tombstone hides a concurrent value from GET, but the value is still a sibling.
        return not versions.siblings(seen, self._hidden_through, self._now_ms)

    def _has_effect(self) -> bool:
        """Return True if the command's write is effective in the merged version set, or if it has none."""
        if self._write_kind is None:
            return True
        if self._write_kind == columns.ADD:
            return self.is_counted()
        written = self._batch.set(self.write)
        if self._write_kind == columns.SET:
            # An element is hidden unless it is newer than the last delete of its collection.
            return versions.timestamp_max(written) > self._hidden_through
        # A DELETE covers only the versions that this node knew. It is effective if no value survives the
        # merge with its tombstone.
        remaining = versions.merge(
            self._pending_batch.merged.get(self._i) or self._pending_batch.after(self._i), written
        )
        if self._batch.newest_only[self._i]:
            remaining = versions.keep_newest(remaining)
        if not typed.is_typed(remaining):
            return not versions.siblings(remaining, self._hidden_through, self._now_ms)
        return not has_value(typed.look(remaining, self._hidden_through, self._now_ms, bool(self.kind)))


def _is_answered_read(batch: columns.Batch, i: int) -> bool:
    """True for a read that the local replica has answered."""
    is_read = not batch.kinds[i] & columns.WRITES
    return is_read and batch.routing[i] == columns.HERE and batch.status[i] <= columns.NOTHING


def _series_begins(stored: bytes) -> int:
    """Return the timestamp at which the newest increment's series began; 0 for a set without values.

    A *series* is one actor's sequence of increments, which is stored as a running total.
    """
    newest = max(versions.decode(stored)[1], key=lambda value: value.stamp, default=None)
    if newest is None:
        return 0
    return amounts.series_start(newest) if newest.kind == typed.TOTAL else newest.stamp


def _without_later_increments(batch: columns.Batch, i: int, merged: bytes) -> bytes:
    """Roll this node's running total in a merged counter back to the increment that read ``i`` reports.

    Increments of later batches may reach a replica before the read does. Two clients would then get the same
    sum.
    """
    if not i or batch.kinds[i - 1] != columns.ADD or not (written := batch.set(i - 1)):
        return merged
    # The newest value of the ADD's version set is the running total that it wrote.
    own = max(versions.decode(written)[1], key=lambda value: value.stamp)
    entries, values = versions.decode(merged)
    others = [value for value in values if (value.actor, value.kind) != (own.actor, typed.TOTAL)]
    # There is nothing to roll back if the merge has kept that total, or has no total of this series.
    if own in values or others == values:
        return merged
    return versions.encode(entries, sorted([own, *others]))


def _visible_set(pending: PendingBatch, i: int) -> bytes:
    """Return the version set that read ``i`` must see: the merged set without the batch's later writes.

    A pipeline must never see its own later writes. A replica may have received them before the read, through
    a relay or a repair. A replica that runs an older Sadik version always merges writes first.
    """
    merged, latest = pending.merged.get(i), memoryview(pending.batch.latest).cast("i")[i]
    if merged is None:
        return pending.after(i)
    merged = _without_later_increments(pending.batch, i, merged)
    # ``latest`` is the batch's last write to this address. Nothing must be removed if it precedes the read,
    # wrote nothing, or has not reached the replicas that replied.
    if latest < i or not (last := pending.batch.set(latest)) or versions.merge(merged, last) != merged:
        return merged
    # The merged set includes later writes of this batch. Take them out, and restore what they replaced.
    own = pending.after(i)
    newest = versions.timestamp_max(own)
    later = {(version.actor, version.stamp) for version in versions.decode(last)[1] if version.stamp > newest}
    entries, values = versions.decode(merged)
    if pending.batch.kinds[i] == columns.CONTEXT_GET:
        # The context must not cover the later writes, which its client does not see.
        earlier = dict(versions.context(own))
        clock = dict(entries) | {
            actor: earlier.get(actor, 0) for actor, timestamp in versions.context(last) if timestamp > newest
        }
        values = [value for value in values if value.stamp <= clock[value.actor]]
        entries = [entry for entry in clock.items() if entry[1]]
    seen: dict[tuple[int, int], versions.Value] = {}
    for value in sorted([*versions.decode(own)[1], *values], key=lambda value: value.stamp):
        if (value.actor, value.stamp) not in later:
            # Keep only the newest running total of each series of increments.
            seen[value.actor, 0 if value.kind == typed.TOTAL else value.stamp] = value
    return versions.encode(entries, sorted(seen.values()))
