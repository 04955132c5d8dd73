"""Recomputes the results of a batch's reads when other replicas had newer data than the coordinator.

The fast path is optimistic. The coordinator runs the batch on its local version sets, and sends the writes
together with the reads. Each replica compares the reads before it merges those writes. So the correct input
of a read is the replicas' version sets, merged with the local version set at that point of the batch.
``differences.py`` calls this module once a run has its quorum.

A *run* is the consecutive operations of one client, and a *record* is a key or one element of a collection.
A command becomes a fixed sequence of operations (``csrc/redis/resp_fast_path.pxd``):

| command | operations on the key | then, for each key or element |
|---|---|---|
| GET, EXISTS | | GET or LOOK |
| a get with a context | | CONTEXT_GET |
| SET | | SET, without a read |
| INCR | | ADD, GET |
| DEL | | LOOK, DELETE |
| HGET, HEXISTS | KEY | GET or LOOK |
| HDEL | KEY | LOOK, DELETE |
| HSET, SADD, ZADD | KEY, MAKE | LOOK, SET |
| HINCRBY | KEY, MAKE | ADD, GET |

ADD increments a counter, and LOOK reads a value's expiry and length. KEY reads a collection's key, whose
``cleared_at`` timestamp hides older elements, and MAKE creates the collection if KEY found none. The code
finds the operations of one command by their positions, so it relies on these facts of the table:

- An ADD is directly followed by the GET of its record, and a MAKE directly follows its KEY.
- A DELETE, or the SET of an element, directly follows the LOOK of its record.
- The latest KEY before an element's read is that of its collection.

The merge may show that a write was *ineffective*:

- A delete has missed a value that only other replicas had.
- An increment went to a counter that other replicas know to be deleted or expired, or to a non-numeric value.
- An element is older than a delete of its key that only other replicas had.

A handler then repeats the command. It also repeats the run's later commands on the same record, to keep their
order, reads whose reply only a handler can build, and deletes that need a write-back
(``_Read._needs_write_back``). The statuses tell it what to do
(``UnfinishedRun`` in ``api/resp/batching/slow_path.py``):

| the command's write | read | write | the handler |
|---|---|---|---|
| none | AGAIN | | repeats the read |
| an ADD that is in the merged sum | AGAIN | stays OK | increments by 0, which only reads the sum |
| any other ADD, or a SET | AGAIN | AGAIN | repeats both |
| a DELETE | AGAIN | stays | repeats both. If it fails after a tombstone was stored, the outcome is unknown |

Invariant: an increment that is part of the merged sum never runs twice. A SET or DELETE may, which is
harmless: all of a batch's writes to one record here are of one kind, so repeating them in order gives the
same state. A record with two kinds of writes gets a quorum read before it is written (``updates.py``).

``pending.merged`` has, by index of a read, the local version set merged with the replies, but only where that
may change the result. ``pending.after(i)`` is the local version set just after operation i, and
``batch.set(i)`` the one that a write has produced.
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
_ABSENT: Final = typed.look(b"", 0, 0)
"""The view of an absent record."""


def find_deleted_collections(pending: PendingBatch, runs: Iterable[int], now_ms: int) -> list[int]:
    """Return the KEY operations that precede writes to a collection which other replicas know as deleted.

    Locally, such a KEY has found the collection (OK), so its MAKE did nothing (NOTHING). The written elements
    become visible only once the collection is created again, which the caller then does.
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


def answer_from_merged(pending: PendingBatch, runs: Iterable[int], now_ms: int, execute: RunContext) -> None:
    """Recompute the results of the reads in some runs from the merged version sets.

    Args:
        execute: ``ContextOperations.run``, which executes one operation that has a causal context.
    """
    batch = pending.batch
    # The first bytes of a digest are common to a key and its elements. A newer key can hide an element on
    # which all replicas agree, so all reads under the key are recomputed.
    halves = {batch.digest(i)[:KEY_DIGEST_BYTES] for i in pending.merged}
    for run in runs:
        # The digests of the records with a write that a handler will repeat.
        rewritten: set[bytes] = set()
        key, key_at = _ABSENT, -1
        for i in pending.operations(run):
            digest = batch.digest(i)
            if digest[:KEY_DIGEST_BYTES] not in halves:
                continue
            if not _is_answered_read(batch, i):
                if batch.kinds[i] == columns.KEY:
                    key, key_at = _ABSENT, -1
                continue
            if batch.kinds[i] == columns.KEY:
                key, key_at = typed.look(_visible_set(pending, i), pending.bucket(i).flushed_at, now_ms), i
            elif batch.kinds[i] != columns.CONTEXT_GET:
                read = _Read(pending, i, key, key_at, now_ms)
                if read.is_element and key_at < 0:
                    # The command's KEY has missed its quorum. That fails the command, whatever this reads.
                    continue
                is_key_rewritten = read.is_element and batch.digest(key_at) in rewritten
                if digest in rewritten or is_key_rewritten or not read.is_answerable():
                    read.leave_to_handler(rewritten)
                else:
                    read.store_result()
            elif digest in rewritten:
                batch.answer(i, columns.AGAIN)
            else:
                _answer_context_get(pending, i, now_ms, execute)


def _answer_context_get(pending: PendingBatch, i: int, now_ms: int, execute: RunContext) -> None:
    """Rerun a get with a causal context on the merged version set."""
    # The first argument issues the dots of puts, so a get needs none.
    outcome = execute(None, pending.batch, now_ms, i, _visible_set(pending, i))
    if outcome is None:
        pending.batch.answer(i, columns.AGAIN)
    else:
        result, _ = outcome
        pending.batch.answer(i, columns.OK, result)


class _Read:
    """One GET or LOOK on merged data, together with the write of the same command, if there is one.

    Args:
        key, key_at: The merged state of the key that the latest KEY operation read, and that operation's
            index. They are used only for an element, and determine whether it is hidden.
    """

    def __init__(self, pending: PendingBatch, i: int, key: typed.View, key_at: int, now_ms: int) -> None:
        batch, name = pending.batch, pending.batch.name(i)
        self._pending_batch, self._batch, self._i, self._now_ms = pending, batch, i, now_ms
        # An element's name continues its key's with the kind of its collection, such as ``typed.HASH``.
        element = name[key_bytes(name) :]
        self.is_element = bool(element)
        self._collection_kind = element[0] if element else 0
        self._key, self._key_at = key, key_at
        self._is_collection_gone = self.is_element and key.kind != self._collection_kind
        self._has_newer_key = self.is_element and key_at in pending.merged
        self._hidden_through = key.cleared_at if self.is_element else pending.bucket(i).flushed_at
        self._view = typed.look(_visible_set(pending, i), self._hidden_through, now_ms, self.is_element)
        self._write = _write_of_command(batch, i, is_element=self.is_element)
        self._write_kind = batch.kinds[self._write] if self._write >= 0 else None

    def is_answerable(self) -> bool:
        """Return True if the command's write, if any, is effective, and its reply needs no handler."""
        if self._needs_write_back():
            return False
        if self._is_collection_gone:
            # A value of another type is an error. An absent key reads as empty, but hides written elements.
            return not has_value(self._key) and self._write_kind not in (columns.SET, columns.ADD)
        if not self._is_write_effective():
            return False
        # ``View.kind`` marks a collection. Only a handler can tell whether it has any element, except that it
        # has none after a DELETE.
        return not self._view.kind or self._write_kind == columns.DELETE

    def _needs_write_back(self) -> bool:
        """Return True if a delete has found nothing, perhaps only because of a write without a quorum."""
        batch, divergent = self._batch, self._pending_batch.divergent or ()
        if self._write_kind != columns.DELETE or batch.set(self._write):
            return False
        if not self.is_element:
            return self._i in divergent
        if self._i not in divergent and self._key_at not in divergent:
            return False
        # A handler runs after the batch's later writes, so none of them may change the key's type. A new
        # collection has no version set yet, because a sub-batch creates it.
        if self._is_collection_gone:
            return last_write_to(batch, self._key_at) < self._key_at
        return not _final_set_after(batch, self._key_at)

    def store_result(self) -> None:
        """Replace the result of a read that ``is_answerable``."""
        batch = self._batch
        view = _ABSENT if self._is_collection_gone else self._view
        if view.kind:
            # The LOOK before the DELETE of a collection keeps its local result.
            return
        payload = amounts.visible_value(view)
        if payload is None or (self._write_kind == columns.SET and self._is_first_write()):
            batch.answer(self._i, columns.NOTHING)
            if self._write_kind == columns.DELETE and self._was_already_gone():
                # Other replicas know that the value was already gone, so the delete reports no removal.
                batch.status[self._write] = columns.NOTHING
        elif batch.kinds[self._i] == columns.LOOK:
            batch.answer(self._i, columns.OK, _LOOK.pack(view.expires_at_ms, len(payload)))
        elif self._write_kind == columns.ADD:
            # The reply to an increment has no fraction.
            batch.answer(self._i, columns.OK, payload.partition(b".")[0])
        else:
            batch.answer(self._i, columns.OK, payload)

    def leave_to_handler(self, rewritten: set[bytes]) -> None:
        """Have a handler repeat the read. If it repeats the write too, add the record to ``rewritten``."""
        batch = self._batch
        batch.status[self._i] = columns.AGAIN
        is_read_enough = self._write_kind is None or (self._write_kind == columns.ADD and self._is_in_sum())
        if is_read_enough:
            return
        rewritten.add(batch.digest(self._i))
        # A delete keeps its status, because its tombstone still hides some values.
        if self._write_kind != columns.DELETE:
            batch.status[self._write] = columns.AGAIN

    def _is_in_sum(self) -> bool:
        """Return True if the command's increment is part of the merged sum.

        It is not if the key has become a collection or a non-numeric string. Nor is it if its series began
        before a delete that this node had missed, because the delete hides the whole series.
        """
        if self._view.kind:
            return False
        is_number = amounts.units_of(amounts.visible_value(self._view) or b"") is not None
        return is_number and _series_begins(self._batch.set(self._write)) > self._view.cleared_at

    def _is_first_write(self) -> bool:
        """Return True if the element's only other writes are concurrent, and are ordered after this one.

        The command then reports the element as new. Two HSETs of a new field can each read the other's write,
        and one of them must count the field.
        """
        pending, i = self._pending_batch, self._i
        if self._collection_kind != typed.HASH and not are_updates_anywhere(pending.bucket(i).properties):
            # One node coordinates all such writes, so any other write came first, whatever its timestamp.
            return False
        # The local SET has replaced all values that this node had, so its version set has just one.
        _, (own,) = versions.decode(self._batch.set(self._write))
        entries, values = versions.decode(_visible_set(pending, i))
        earlier = [value for value in values if (value.stamp, value.actor) < (own.stamp, own.actor)]
        # This write is the first if some write is ordered after it, and no earlier one has a live value. The
        # local copy is checked too, because a later write may have replaced its value in the merge.
        return earlier != values and not any(
            has_value(typed.look(stored, self._hidden_through, self._now_ms, self.is_element))
            for stored in (versions.encode(entries, earlier), pending.after(i))
        )

    def _was_already_gone(self) -> bool:
        """Return True if other replicas know that a delete had nothing to remove.

        Called only if the read has found no value.
        """
        if self._i not in self._pending_batch.merged:
            # The replicas agree on this record. If they also agree on its key, the local result stands.
            # Otherwise the newer key has hidden the value.
            return self._has_newer_key
        seen = _visible_set(self._pending_batch, self._i)
        # Elements, counters and the keys of a last-writer-wins bucket (``newest_only``) have no siblings.
        if self.is_element or self._batch.newest_only[self._i] or typed.is_typed(seen):
            return True
        # A newer tombstone hides a concurrent value from GET, but the value is still a sibling.
        return not versions.siblings(seen, self._hidden_through, self._now_ms)

    def _is_write_effective(self) -> bool:
        """Return True if the command's write is effective in the merged version set, or if it has none."""
        if self._write_kind is None:
            return True
        if self._write_kind == columns.ADD:
            return self._is_in_sum()
        written = self._batch.set(self._write)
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
        return not has_value(typed.look(remaining, self._hidden_through, self._now_ms, self.is_element))


def _write_of_command(batch: columns.Batch, i: int, *, is_element: bool) -> int:
    """Return the index of the executed write that belongs to the same command as read ``i``, or -1."""
    if batch.kinds[i] == columns.GET:
        write, kinds = i - 1, [columns.ADD]
    elif is_element:
        write, kinds = i + 1, [columns.DELETE, columns.SET]
    else:
        write, kinds = i + 1, [columns.DELETE]
    is_pair = 0 <= write < batch.count and batch.digest(write) == batch.digest(i)
    return write if is_pair and batch.kinds[write] in kinds and _has_run(batch, write) else -1


def _has_run(batch: columns.Batch, i: int) -> bool:
    return batch.status[i] in (columns.OK, columns.NOTHING)


def _is_answered_read(batch: columns.Batch, i: int) -> bool:
    """True for a read that the local replica has answered."""
    is_read = not batch.kinds[i] & columns.WRITES
    return is_read and batch.routing[i] == columns.HERE and _has_run(batch, i)


def _series_begins(stored: bytes) -> int:
    """Return the timestamp at which the newest increment's series began; 0 for a set without values.

    A *series* is a sequence of one node's increments. It is stored as a running total (the kind TOTAL). The
    ``actor`` of that value identifies the series, so two series of one node have different ones.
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
    is_sum_of_increment = i > 0 and batch.kinds[i - 1] == columns.ADD
    if not is_sum_of_increment or not (written := batch.set(i - 1)):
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

    It is enough to look for the last write. The batch's writes to a record are stored in one engine write and
    travel in one message, so another node has all of them or none.
    """
    batch, merged = pending.batch, pending.merged.get(i)
    if merged is None:
        return pending.after(i)
    merged = _without_later_increments(batch, i, merged)
    final_set = _final_set_after(batch, i)
    has_later_writes = bool(final_set) and versions.merge(merged, final_set) == merged
    if not has_later_writes:
        return merged
    local_set = pending.after(i)
    if batch.kinds[i] == columns.CONTEXT_GET:
        merged = _with_context_before(merged, local_set, final_set)
    return _without_later_writes(merged, local_set, final_set)


def last_write_to(batch: columns.Batch, i: int) -> int:
    """Return the index of the batch's last write to the record of operation ``i``, or -1."""
    return memoryview(batch.latest).cast("i")[i]


def _final_set_after(batch: columns.Batch, i: int) -> bytes:
    """Return the last version set that the batch writes to a read's record after it; ``b""`` if none."""
    # ``previous`` has the index of the preceding write to the same record, or -1. A write may have stored
    # nothing, such as the second of two DELETEs.
    write, previous_write = last_write_to(batch, i), memoryview(batch.previous).cast("i")
    while write > i:
        if written := batch.set(write):
            return written
        write = previous_write[write]
    return b""


def _without_later_writes(merged: bytes, local_set: bytes, final_set: bytes) -> bytes:
    """Take the values of the batch's later writes out of a merged set, and restore those that they replaced.

    Suppose that a key is "a" here, and a pipeline runs GET and then SET "b". A replica has a concurrent "x",
    and gets the SET first. The merge is then {"b", "x"}, and the GET must see {"a", "x"}.

    Args:
        local_set, final_set: The local version set at the read, and after the batch's last write.
    """
    read_at = versions.timestamp_max(local_set)
    entries, merged_values = versions.decode(merged)
    _, local_values = versions.decode(local_set)
    _, final_values = versions.decode(final_set)
    later_dots = {(value.actor, value.stamp) for value in final_values if value.stamp > read_at}
    kept: dict[tuple[int, int], versions.Value] = {}
    for value in sorted([*local_values, *merged_values], key=lambda value: value.stamp):
        if (value.actor, value.stamp) not in later_dots:
            # The running totals of one series share a slot, so only the newest one stays.
            kept[value.actor, 0 if value.kind == typed.TOTAL else value.stamp] = value
    return versions.encode(entries, sorted(kept.values()))


def _with_context_before(merged: bytes, local_set: bytes, final_set: bytes) -> bytes:
    """Set the vector clock of a merged set back to before the batch's later writes.

    A context must not cover writes that its client has not seen. The arguments are those of
    ``_without_later_writes``.
    """
    read_at, local_clock = versions.timestamp_max(local_set), dict(versions.context(local_set))
    entries, values = versions.decode(merged)
    clock = dict(entries)
    for actor, timestamp in versions.context(final_set):
        if timestamp > read_at:
            clock[actor] = local_clock.get(actor, 0)
    return versions.encode(
        [(actor, timestamp) for actor, timestamp in clock.items() if timestamp],
        [value for value in values if value.stamp <= clock[value.actor]],
    )
