"""Read repair (Dynamo 5): find the replicas that a read has shown to be stale, and what they lack.

``differences.py`` calls this module. ``merge_differences`` merges each divergent reply into the pending
batch, and ``merged_reads.py`` answers the clients from the result. When the batch ends, ``find_stale`` lists
the merged version sets that each replica lacks. A ``ReadRepair`` policy may skip some of these repairs.

A replica replies only with the version sets whose fingerprints differ from the coordinator's. So a replica
that has replied, but is missing from ``PendingBatch.remote_sets``, has the same copy as this node.
``pending.before`` and ``pending.after`` return that local copy as it was before the batch, and after one of
its operations.

A *late* reply arrives after its read was decided. Its client usually has the result by then, but it still
serves read repair. ``Batch.latest`` has for each operation the index of the batch's last write to the same
record, or -1.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from sadik.env.policy_guard import PolicyGuard
from sadik.errors import SadikError, StorageError
from sadik.ids import NodeId, timestamp_at
from sadik.kernels import batch as columns
from sadik.kernels import replica, typed, versions
from sadik.members.view import View
from sadik.metrics.instruments import CounterChild
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.reads.direct_reads import Differences
from sadik.node.data.items import Item, is_flushed_or_expired
from sadik.node.data.store import Store
from sadik.node.instruments import CoordinatorInstruments

log = logging.getLogger("sadik.coordinator")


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
    index: bytes,
    differences: Differences,
    store: Store,
    instruments: CoordinatorInstruments,
    in_flight_since: int,
) -> bytes:
    """Merge the differing version sets in a replica's reply into ``pending.merged``.

    Args:
        index: The packed indices of the reads that the replica was sent.
        instruments: Counts the stale reads, which were answered before this reply brought newer data.
        in_flight_since: This node's writes from this timestamp on may not have reached the replica yet; 0 if
            there are no such writes.
    Returns:
        One byte per read in ``index``, which is 1 if the reply counts towards its quorum.
    """
    indices = np.frombuffer(index, np.int32).tolist()
    is_counted = bytearray(b"\1") * len(indices)
    undecided = pending.tally.undecided(index)
    remote_sets = pending.remote_sets.setdefault(node, {})
    flushed_at, last_write = (
        memoryview(pending.batch.flushed_at).cast("Q"),
        memoryview(pending.batch.latest).cast("i"),
    )
    for position, status, remote_set in differences:
        i, readable = indices[position], status != replica.UNREADABLE
        if (
            not undecided[position]
            and last_write[i] >= 0
            and pending.batch.kinds[last_write[i]] == columns.ADD
        ):
            # INCR is an ADD, followed by this GET of the sum. A late reply may have increments that the
            # quorum did not see, and ``differences.py`` would pass them on to other batches. But the sum is
            # final once it has its quorum, because later increments may have been answered since.
            continue
        try:
            # ``fetched`` has the direct reads, for which ``before`` is another replica's copy. It says
            # nothing about the writes of this node.
            has_local_copy = i not in (pending.fetched or ())
            if (
                readable
                and has_local_copy
                and _differs_by_own_writes(
                    remote_set, pending.before(i), store, pending.applied_at, in_flight_since
                )
            ):
                continue
            known = pending.merged.get(i) or pending.after(i)
            merged = versions.merge(known, remote_set)
        except SadikError as error:
            log.warning("node %s sent a version set that cannot be merged: %s", node, error)
            readable = False
        else:
            if not undecided[position] and _proves_stale(pending, i, remote_set, known):
                instruments.stale_reads.value += 1
            # The result also changes if this node has learned of a flush since it read its own version set,
            # possibly from this replica.
            if merged != known or (known and pending.bucket(i).flushed_at > flushed_at[i]):
                pending.merged[i] = merged
                # Advance the hybrid clock, because a write that follows the read needs a higher timestamp.
                # A timestamp above the limit comes from a wrong clock, which this node must not follow.
                if (timestamp := versions.timestamp_max(remote_set)) <= store.hybrid.limit():
                    store.hybrid.advance(timestamp)
        remote_sets[i] = remote_set if readable else None
        is_counted[position] = readable
    if not all(is_counted):
        pending.reasons.append((node, "cannot read its record"))
    return bytes(is_counted)


def _differs_by_own_writes(
    remote_set: bytes, before: bytes, store: Store, applied_at: int, in_flight_since: int
) -> bool:
    """Return True if a replica differs only by recent writes of this node, so that it can be ignored.

    The replica may be ahead by writes that came after the read. Suppose that one batch increments a counter
    to 1 and the next to 2, and that the replica has both when it answers the first. Merging its reply would
    give both clients 2.

    The replica may also be behind by writes that are still in flight to it. It then needs no repair.

    ``typed.is_ahead(a, b, actor, since, ...)`` is True if ``a`` has writes that ``b`` lacks, and all of them
    are writes of ``actor`` from the timestamp ``since`` on.

    Args:
        before: The local version set before the batch; empty if this node has no readable copy.
        applied_at: When the local replica ran the batch. It is 0 for the quorum read of an update.
        in_flight_since: As in ``merge_differences``.
    """
    # An increment is backdated, so its timestamp may lie this far below the time at which it ran.
    actor, backdated_max = store.actor, timestamp_at(store.backdating.reach_ms)
    # Without ``applied_at``, only the local copy shows that a write came after the read: it has all earlier
    # writes of this node. Without either, an old write would be ignored, and its key would read as missing.
    if (before or applied_at) and typed.is_ahead(remote_set, before, actor, applied_at, backdated_max):
        return True
    # The same test in the other direction. It allows the replica to have other writes that this node lacks,
    # so the merge must rule those out.
    is_behind = in_flight_since > 0 and typed.is_ahead(
        before, remote_set, actor, in_flight_since, backdated_max
    )
    return is_behind and versions.merge(before, remote_set) == before


def _proves_stale(pending: PendingBatch, i: int, late: bytes, known: bytes) -> bool:
    """Return True if a reply that arrived after the quorum is the first to prove a read stale.

    The proof is a write that is newer than the read's result, but older than the read itself.

    Each actor's vector clock entry is checked separately, so a write that began after the read does not mask
    an earlier write of another actor. Increments prove nothing, because their dots are backdated.

    Args:
        late, known: The version set in the reply, and the merge of all earlier ones.
    """
    if pending.returned_sets is None:
        pending.returned_sets = {}
    # At the first late reply, ``known`` is the quorum's result. It is remembered, because ``known`` later
    # includes the late replies. None replaces it once the read is counted as stale, so that it counts only
    # once.
    returned = pending.returned_sets.setdefault(i, known)
    if returned is None or not late:
        return False
    newest = versions.timestamp_max(returned) if returned else 0
    entries, values = versions.decode(late)
    series = {value.actor for value in values if value.kind == typed.TOTAL}
    if not any(
        newest < timestamp < pending.applied_at for actor, timestamp in entries if actor not in series
    ):
        return False
    pending.returned_sets[i] = None
    return True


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
        (own if cause == "own" else stale.setdefault(node, [])).append(item)
    return own, stale


def _selected(policy: PolicyGuard, pending: PendingBatch, copies: list[_StaleCopy]) -> list[_StaleCopy]:
    """Remove the repairs that the policy declines. It is offered only those that are safe to skip."""
    optional: dict[_StaleCopy, Repair] = {}
    for copy in copies:
        bucket, (_, name, merged) = pending.bucket(copy.operation), copy.item
        # After the bucket, a name has the key's length (2 bytes), the key, and possibly an element.
        key = name[len(bucket.prefix) + 2 :]
        is_element = len(key) != int.from_bytes(name[len(bucket.prefix) :][:2])
        if copy.cause != "unreadable" and not is_element and not _may_delete(merged):
            is_missing = not pending.after(copy.operation) if copy.cause == "own" else copy.cause == "missing"
            optional[copy] = Repair(bucket.name, key, copy.node, is_missing, len(merged))
    if not optional:
        return copies
    offered = tuple(optional.values())

    def is_subset(result: object) -> bool:
        return isinstance(result, Sequence) and set(result) <= set(offered)

    selected = policy.call("select", offered, valid=is_subset)
    skipped = set() if selected is None else set(offered) - set(selected)
    return [copy for copy in copies if optional.get(copy) not in skipped]


def _may_delete(merged: bytes) -> bool:
    """Return True if a version set may hide data, which could reappear if a policy skipped its repair."""
    values = versions.decode(merged)[1]
    # The flags mark a tombstone, and a kind other than 0 marks a counter or collection, whose delete or
    # expiry hides other data.
    return not values or any(value.flags or value.kind or value.expires_at_ms >= 0 for value in values)


def _stale_copies(pending: PendingBatch, view: View, now_ms: int) -> Iterator[_StaleCopy]:
    """Yield each copy that differs from the merged version set, on this node and on those that replied."""
    batch, last_write = pending.batch, memoryview(pending.batch.latest).cast("i")
    answered = [(node, set(np.frombuffer(index, np.int32).tolist())) for node, index in pending.answered]
    # Repair each record once, although a pipeline of INCR has many reads of it.
    handled: set[tuple[bytes, bytes | None]] = set()
    for i in sorted({i for remote_sets in pending.remote_sets.values() for i in remote_sets}):
        digest = batch.digest(i)
        repair_key = digest, pending.merged.get(i)
        if repair_key in handled or (last_write[i] >= 0 and batch.status[last_write[i]] == columns.OK):
            # If the batch also wrote the key, replicas mostly differ by concurrent writes, which the
            # coordinators of those writes will deliver.
            continue
        handled.add(repair_key)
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
