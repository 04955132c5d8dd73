"""Read repair (Dynamo, section 5): find the replicas that a read has shown to be stale, and what they lack.

``differences.py`` calls this module. ``merge_differences`` merges each divergent reply into the pending
batch, and ``merged_reads.py`` answers the clients from the result. When the batch ends, ``find_stale`` lists
the merged version sets that each replica lacks. A ``ReadRepair`` policy may skip some of these repairs.

A replica replies only with the version sets whose fingerprints differ from the coordinator's *base* copy.
That is normally its local copy. In a *direct read* the coordinator is not a replica of the key, and the first
reply serves as the base (``direct_reads.py``). The state is in the ``PendingBatch``, by index of a read:

| field | holds |
|---|---|
| ``before(i)`` | the base as it was before the batch |
| ``after(i)`` | the base with the batch's writes up to operation i |
| ``merged`` | ``after(i)`` merged with the replies, if that may change the result |
| ``answered`` | the primaries that have replied, each with the reads that it was sent |
| ``remote_sets`` | by node, its version set if that differs, or None if it cannot read the record |

Replicas compare their copy with ``before(i)``. A primary that has replied, but has no entry in
``remote_sets``, is treated as equal to that. Either it is, or its difference is deliberately ignored
(``_has_final_sum``, ``_differs_by_own_writes``).

A *late* reply arrives after its read was decided. Its client usually has the result by then, but it still
serves read repair.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np

from sadik.env.policy_guard import PolicyGuard
from sadik.errors import SadikError, StorageError
from sadik.ids import NodeId, timestamp_at
from sadik.kernels import batch as columns
from sadik.kernels import replica, typed, versions
from sadik.members.view import View
from sadik.metrics.instruments import CounterChild
from sadik.node.coordinator.pending_batch import PendingBatch, QuorumResult
from sadik.node.coordinator.reads.direct_reads import Differences
from sadik.node.coordinator.reads.merged_reads import last_write_to
from sadik.node.data.items import Item, is_flushed_or_expired, key_name_of, key_of
from sadik.node.data.store import Store
from sadik.node.instruments import CoordinatorInstruments

log = logging.getLogger("sadik.coordinator")

_ANY_TIME: Final = 0
"""A timestamp below all writes."""


class Repair(NamedTuple):
    """A stale or missing copy that a read has found on ``node``, which may be the coordinator itself."""

    bucket: bytes
    key: bytes
    node: str
    is_missing: bool
    size_bytes: int


class ReadRepair:
    """A read repair policy. The base class repairs everything, as Sadik does."""

    def select(self, repairs: Sequence[Repair]) -> Sequence[Repair]:
        """Return the repairs to perform after a batch of reads. Anti-entropy handles the rest later.

        The policy is not consulted about tombstones, TTLs, CRDTs, corrupt records or the reads of updates.
        """
        return repairs


class _StaleCopy(NamedTuple):
    """A copy to repair. ``cause`` is the metric's label: stale, missing, unreadable, or own (local)."""

    operation: int
    node: NodeId
    item: Item
    cause: str


def merge_differences(
    pending: PendingBatch,
    node: NodeId,
    packed_indices: bytes,
    differences: Differences,
    store: Store,
    instruments: CoordinatorInstruments,
    in_flight_since: int | None,
) -> bytes:
    """Merge the differing version sets in a replica's reply into ``pending.merged``.

    Args:
        packed_indices: The indices in the batch of the reads that the replica was sent, as int32.
        differences: The reads for which it differs, each by its position in ``packed_indices``.
        instruments: Counts the stale reads, which were answered before this reply brought newer data.
        in_flight_since: This node's writes from this timestamp on may not have reached the replica yet; None
            if there are no such writes.
    Returns:
        One byte per read in ``packed_indices``, which is 1 if the reply counts towards its quorum.
    """
    indices = np.frombuffer(packed_indices, np.int32).tolist()
    counts_for = bytearray(b"\1") * len(indices)
    undecided = pending.tally.undecided(packed_indices)
    remote_sets = pending.remote_sets.setdefault(node, {})
    for position, status, remote_set in differences:
        i = indices[position]
        is_late, is_readable = not undecided[position], status != replica.UNREADABLE
        if is_readable and not is_late and (pending.is_internal or _precedes_empty_delete(pending.batch, i)):
            _note_divergence(pending, i)
        # Each ``continue`` ignores the difference: the reply counts, but is neither merged nor repaired.
        if is_late and _has_final_sum(pending.batch, i):
            continue
        try:
            if is_readable and _differs_by_own_writes(pending, i, remote_set, store, in_flight_since):
                continue
            known = pending.merged.get(i) or pending.after(i)
            merged = versions.merge(known, remote_set)
        except SadikError as error:
            log.warning("node %s sent a version set that cannot be merged: %s", node, error)
            # Like a copy that the replica cannot read, it does not count, and is repaired.
            is_readable = False
        else:
            if is_late:
                _count_if_stale(pending, i, remote_set, known, instruments.stale_reads)
            # An entry in ``merged`` makes ``merged_reads.py`` recompute the result. A flush needs that even
            # if the merge has changed nothing, unless the record is absent, so that there is nothing to hide.
            if merged != known or (known and _is_flushed_since_read(pending, i)):
                pending.merged[i] = merged
                # Advance the hybrid clock, because a write that follows the read needs a higher timestamp.
                # A timestamp above the limit comes from a wrong clock, which this node must not follow.
                if (timestamp := versions.timestamp_max(remote_set)) <= store.hybrid.limit():
                    store.hybrid.advance(timestamp)
        remote_sets[i] = remote_set if is_readable else None
        counts_for[position] = is_readable
    if not all(counts_for):
        pending.reasons.append((node, "cannot read its record"))
    return bytes(counts_for)


def _note_divergence(pending: PendingBatch, i: int) -> None:
    """Note that a replica differs, even by a write in flight, because that write may still fail.

    An update that changes nothing must then replicate what it has read, which only a handler can do
    (``features/transactions/write_back.py``).
    """
    if pending.divergent is None:
        pending.divergent = set()
    pending.divergent.add(i)
    if not pending.is_internal:
        # ``merged_reads.py`` looks only at the keys in ``merged``.
        pending.merged.setdefault(i, pending.after(i))


def _precedes_empty_delete(batch: columns.Batch, i: int) -> bool:
    """Return True if read ``i`` is the KEY or LOOK of a command whose DELETE has found nothing."""
    write = i + (2 if batch.kinds[i] == columns.KEY else 1)
    return (
        batch.kinds[i] in (columns.KEY, columns.LOOK)
        and write < batch.count
        and (batch.kinds[write], batch.status[write]) == (columns.DELETE, columns.NOTHING)
    )


def _is_flushed_since_read(pending: PendingBatch, i: int) -> bool:
    """Return True if this node has learned of a flush since its local read, which changes the result."""
    return pending.bucket(i).flushed_at > memoryview(pending.batch.flushed_at).cast("Q")[i]


def _has_final_sum(batch: columns.Batch, i: int) -> bool:
    """Return True if a decided read is of a counter that its batch increments, so that its sum is final.

    INCR is an ADD and a GET. ``differences.py`` copies what a reply adds to such a GET into the local replica
    and into the later INCRs in flight. A late reply must not do that. Suppose that three batches increment a
    counter, the first and the third have returned 1 and 3, and the second still waits for its quorum. If a
    late reply to the first now brought an unknown increment, the second would return 3 as well.
    """
    last_write = last_write_to(batch, i)
    return last_write >= 0 and batch.kinds[last_write] == columns.ADD


def _differs_by_own_writes(
    pending: PendingBatch, i: int, remote_set: bytes, store: Store, in_flight_since: int | None
) -> bool:
    """Return True if a replica differs only by recent writes of this node, so that it can be ignored."""
    if i in (pending.direct_reads or ()):
        # The base is another replica's copy, which says nothing about the writes of this node.
        return False
    local_set = pending.before(i)
    if _is_ahead_by_own_writes(pending, local_set, remote_set, store):
        return True
    return in_flight_since is not None and _is_behind_by_writes_in_flight(
        local_set, remote_set, store, in_flight_since
    )


def _is_ahead_by_own_writes(pending: PendingBatch, local_set: bytes, remote_set: bytes, store: Store) -> bool:
    """Return True if a replica adds only writes that this node has made after the read.

    Suppose that one batch increments a counter to 1 and the next to 2, and that the replica has both when it
    answers the first. Merging its reply would give both clients 2.
    """
    # ``applied_at`` is 0 if the local replica has not run the batch: it is the quorum read of an update, or
    # it runs on the hints of a fallback.
    has_read_time = pending.applied_at != 0
    if has_read_time:
        return _adds_only_own_writes(remote_set, local_set, store, since=pending.applied_at)
    if not local_set:
        # Without a readable copy, the write may be an old one. If it were ignored, the key would seem absent.
        return False
    # The local copy has all earlier writes of this node, so one that it lacks came after the read.
    return _adds_only_own_writes(remote_set, local_set, store, since=_ANY_TIME)


def _is_behind_by_writes_in_flight(local_set: bytes, remote_set: bytes, store: Store, since: int) -> bool:
    """Return True if a replica lacks only writes that are still on their way to it, and needs no repair."""
    lacks_writes_in_flight = _adds_only_own_writes(local_set, remote_set, store, since=since)
    # The merge shows that the replica has no other writes either, which this node would need.
    return lacks_writes_in_flight and versions.merge(local_set, remote_set) == local_set


def _adds_only_own_writes(newer: bytes, older: bytes, store: Store, *, since: int) -> bool:
    """Return True if ``newer`` has writes that ``older`` lacks, all by this node and from ``since`` on."""
    # An increment is backdated, so its timestamp may lie this far below the time at which it ran.
    backdated_max = timestamp_at(store.backdating.reach_ms)
    return typed.is_ahead(newer, older, store.actor, since, backdated_max)


def _count_if_stale(
    pending: PendingBatch, i: int, late_set: bytes, known: bytes, stale_reads: CounterChild
) -> None:
    """Count a read as stale, at most once, if a late reply proves it so.

    The proof is a write that is newer than the read's result, but older than the read itself. Each actor's
    vector clock entry is checked separately, so a write that began after the read does not mask an earlier
    write of another actor. Increments prove nothing, because their dots are backdated.

    Args:
        late_set, known: The version set in the reply, and the merge of all earlier ones.
    """
    if pending.quorum_results is None:
        pending.quorum_results = {}
    # Only at the first late reply is ``known`` the quorum's result. Afterwards it includes late replies.
    result = pending.quorum_results.setdefault(i, QuorumResult(known))
    if result.is_stale or not late_set:
        return
    newest = versions.timestamp_max(result.version_set) if result.version_set else 0
    entries, values = versions.decode(late_set)
    incrementers = {value.actor for value in values if value.kind == typed.TOTAL}
    timestamps = [timestamp for actor, timestamp in entries if actor not in incrementers]
    if any(newest < timestamp < pending.applied_at for timestamp in timestamps):
        result.is_stale = True
        stale_reads.value += 1


def find_stale(
    pending: PendingBatch,
    view: View,
    repaired: Mapping[str, CounterChild],
    now_ms: int,
    policy: PolicyGuard | None = None,
) -> tuple[list[Item], dict[NodeId, list[Item]]]:
    """Return the merged version sets that this node lacks, and by node those that other replicas lack.

    Args:
        repaired: The counters of repairs, by cause.
        policy: The node's ``ReadRepair``.
    """
    stale: dict[NodeId, list[Item]] = {}
    own: list[Item] = []
    copies = list(_stale_copies(pending, view, now_ms))
    # An internal batch, such as the quorum read of an update, is always repaired.
    if policy is not None and not pending.is_internal:
        copies = _selected(policy, pending, copies)
    for _, node, item, cause in copies:
        repaired[cause].value += 1
        if cause == "own":
            own.append(item)
        else:
            stale.setdefault(node, []).append(item)
    return own, stale


def _selected(policy: PolicyGuard, pending: PendingBatch, copies: list[_StaleCopy]) -> list[_StaleCopy]:
    """Remove the repairs that the policy declines. It is offered only those that are safe to skip."""
    optional: dict[_StaleCopy, Repair] = {}
    for copy in copies:
        _, name, merged = copy.item
        is_element = key_name_of(name) != name
        if copy.cause != "unreadable" and not is_element and not _may_hide_data(merged):
            is_missing = not pending.after(copy.operation) if copy.cause == "own" else copy.cause == "missing"
            bucket = pending.bucket(copy.operation)
            optional[copy] = Repair(bucket.name, key_of(name), copy.node, is_missing, len(merged))
    if not optional:
        return copies
    offered = tuple(optional.values())

    def is_subset(result: object) -> bool:
        return isinstance(result, Sequence) and set(result) <= set(offered)

    selected = policy.call("select", offered, valid=is_subset)
    skipped = set() if selected is None else set(offered) - set(selected)
    return [copy for copy in copies if optional.get(copy) not in skipped]


def _may_hide_data(merged: bytes) -> bool:
    """Return True if a version set may hide data, which could reappear if a policy skipped its repair."""
    _, values = versions.decode(merged)
    # The flags mark a tombstone, and a kind other than 0 marks a counter or collection, whose delete or
    # expiry hides other data. A value without a TTL has the expiry -1.
    return not values or any(value.flags or value.kind or value.expires_at_ms >= 0 for value in values)


def _stale_copies(pending: PendingBatch, view: View, now_ms: int) -> Iterator[_StaleCopy]:
    """Yield each copy that differs from the merged version set, on this node and on those that replied."""
    batch = pending.batch
    answered = [(node, set(np.frombuffer(index, np.int32).tolist())) for node, index in pending.answered]
    # Repair each record once, although a pipeline of INCR has many reads of it.
    handled: set[tuple[bytes, bytes | None]] = set()
    for i in sorted({i for remote_sets in pending.remote_sets.values() for i in remote_sets}):
        digest = batch.digest(i)
        repair_key = digest, pending.merged.get(i)
        # If the batch also wrote the key, replicas mostly differ by concurrent writes, which the coordinators
        # of those writes will deliver.
        last_write = last_write_to(batch, i)
        is_written = last_write >= 0 and batch.status[last_write] == columns.OK
        if is_written or repair_key in handled:
            continue
        handled.add(repair_key)
        # This is ``before(i)``, with which the replicas have compared, unless the batch has written the
        # record and its last write stored nothing. The replicas were then sent those writes, too.
        base = pending.after(i)
        merged = pending.merged.get(i, base)
        if not merged:
            continue
        item = (digest, batch.name(i), merged)
        fingerprint = versions.fingerprint(digest, merged)
        bucket = pending.bucket(i)
        # Each replica removes flushed and expired values by itself, without a tombstone. A repair would bring
        # them back to a replica that has already done so.
        is_obsolete = is_flushed_or_expired(merged, bucket.flushed_at, now_ms)
        # Repair the local copy only on a primary. A copy on another node would miss all later writes.
        targets = view.targets(bucket.properties.n, bucket.name)
        primaries = targets.primaries[view.partition_of(digest)]
        if not is_obsolete and view.me in primaries and versions.fingerprint(digest, base) != fingerprint:
            yield _StaleCopy(i, view.nodes[view.me], item, "own")
        # ``answered`` has no fallbacks, for the same reason.
        for node, asked in answered:
            if i not in asked:
                continue
            remote_set = pending.remote_sets.get(node, {}).get(i, base)
            if remote_set is None:
                yield _StaleCopy(i, node, item, "unreadable")
            elif not is_obsolete and versions.fingerprint(digest, remote_set) != fingerprint:
                yield _StaleCopy(i, node, item, "stale" if remote_set else "missing")


def repair_local_replica(store: Store, items: Sequence[Item]) -> bool:
    """Merge other replicas' version sets into the local replica. Returns True if it accepted them all."""
    try:
        # The statuses above KNOWN are rejections.
        return max(store.merge_items(items)) <= replica.KNOWN
    except StorageError as error:
        log.warning("read repair of %d keys failed on this node: %s", len(items), error)
        return False
