"""Reads on which replicas differ (Dynamo 5).

The coordinator learns the differences from the answers, and finds the version sets that each replica lacks.
``merged_reads.py`` answers the clients from the merge.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from sadik.env.policy_guard import PolicyGuard
from sadik.errors import SadikError, StorageError
from sadik.ids import NodeId, stamp_at
from sadik.kernels import batch as columns
from sadik.kernels import replica, typed, versions
from sadik.members.view import View
from sadik.metrics.instruments import CounterChild
from sadik.node.coordinator.direct_reads import Differences
from sadik.node.coordinator.flight import Flight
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

        The node does not ask about tombstones, TTLs, CRDTs, corrupt records or the reads of updates.
        """
        return repairs


class _StaleCopy(NamedTuple):
    operation: int
    node: NodeId
    item: Item
    cause: str


def learn_differences(
    flight: Flight,
    node: NodeId,
    index: bytes,
    found: Differences,
    store: Store,
    instruments: CoordinatorInstruments,
    underway: int,
) -> bytes:
    """Merge the version sets by which another replica differs into the batch.

    Args:
        instruments: Count the reads that were answered before these sets came.
        underway: This node's writes from this timestamp on may still be on their way; 0 if none is.
    Returns:
        A byte for each of the operations ``index``, 1 if the replica's answer counts.
    """
    chosen = np.frombuffer(index, np.int32).tolist()
    good = bytearray(b"\1") * len(chosen)
    undecided = flight.tally.undecided(index)
    theirs = flight.theirs.setdefault(node, {})
    floors, writers = memoryview(flight.batch.floors).cast("Q"), memoryview(flight.batch.latest).cast("i")
    for place, status, one in found:
        i, readable = chosen[place], status != replica.UNREADABLE
        if not undecided[place] and writers[i] >= 0 and flight.batch.kinds[writers[i]] == columns.ADD:
            # The sum is fixed once it has its quorum, because later increments may have been answered since.
            continue
        try:
            has_copy = i not in (flight.fetched or ())
            if (
                readable
                and has_copy
                and _is_in_step(one, flight.before(i), store, flight.applied_at, underway)
            ):
                continue
            known = flight.merged.get(i) or flight.after(i)
            merged = versions.merge(known, one)
        except SadikError as error:
            log.warning("node %s sent a version set that cannot be merged: %s", node, error)
            readable = False
        else:
            if not undecided[place] and _proves_stale(flight, i, one, known):
                instruments.stale_reads.value += 1
            # The other replica may have told of a flush since this node has read its own set.
            if merged != known or (known and flight.bucket(i).floor > floors[i]):
                flight.merged[i] = merged
                # A write that follows the read must have a higher stamp.
                if (stamp := versions.stamp_max(one)) <= store.hybrid.limit():
                    store.hybrid.advance(stamp)
        theirs[i] = one if readable else None
        good[place] = readable
    if not all(good):
        flight.reasons.append((node, "cannot read its record"))
    return bytes(good)


def _is_in_step(one: bytes, before: bytes, store: Store, began: int, underway: int) -> bool:
    """True if a replica differs only by recent writes of this node.

    The replica may have writes from the stamp ``began`` on, which are later than the read. A merge with them
    would tell two clients the same sum. Or the replica lacks writes that are under way, and needs no repair.
    """
    actor, reach = store.actor, stamp_at(store.backdating.reach_ms)
    if (before or began) and typed.is_ahead(one, before, actor, began, reach):
        return True
    is_behind = underway > 0 and typed.is_ahead(before, one, actor, underway, reach)
    return is_behind and versions.merge(before, one) == before


def _proves_stale(flight: Flight, i: int, late: bytes, known: bytes) -> bool:
    """Whether a late answer is the first to prove a read stale.

    It does so by a write that is newer than the read's result, and older than the read.

    Each writer's version counts by itself, so a write that began after the read hides no earlier one.
    Increments prove nothing, because their dots are backdated.
    """
    if flight.shown is None:
        flight.shown = {}
    shown = flight.shown.setdefault(i, known)
    if shown is None or not late:
        return False
    newest = versions.stamp_max(shown) if shown else 0
    entries, values = versions.decode(late)
    series = {value.actor for value in values if value.kind == typed.TOTAL}
    if not any(newest < stamp < flight.applied_at for actor, stamp in entries if actor not in series):
        return False
    flight.shown[i] = None
    return True


def find_stale(
    flight: Flight,
    view: View,
    repaired: Mapping[str, CounterChild],
    now_ms: int,
    policy: PolicyGuard | None = None,
) -> tuple[list[Item], dict[NodeId, list[Item]]]:
    """Return the merged sets that this node lacks, and those that each answering replica lacks.

    Args:
        repaired: Counts the repairs by their cause.
        policy: The node's ``ReadRepair``.
    """
    stale: dict[NodeId, list[Item]] = {}
    own: list[Item] = []
    copies = list(_stale_copies(flight, view, now_ms))
    if policy is not None and not flight.is_internal:
        copies = _selected(policy, flight, copies)
    for _, node, item, cause in copies:
        repaired[cause].value += 1
        (own if cause == "own" else stale.setdefault(node, [])).append(item)
    return own, stale


def _selected(policy: PolicyGuard, flight: Flight, copies: list[_StaleCopy]) -> list[_StaleCopy]:
    optional: dict[_StaleCopy, Repair] = {}
    for copy in copies:
        bucket, (_, name, merged) = flight.bucket(copy.operation), copy.item
        key = name[len(bucket.prefix) + 2 :]
        is_element = len(key) != int.from_bytes(name[len(bucket.prefix) :][:2])
        if copy.cause != "unreadable" and not is_element and not _may_delete(merged):
            is_missing = not flight.after(copy.operation) if copy.cause == "own" else copy.cause == "missing"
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
    return not values or any(value.flags or value.kind or value.expires_at_ms >= 0 for value in values)


def _stale_copies(flight: Flight, view: View, now_ms: int) -> Iterator[_StaleCopy]:
    batch, writers = flight.batch, memoryview(flight.batch.latest).cast("i")
    answered = [(node, set(np.frombuffer(index, np.int32).tolist())) for node, index in flight.answered]
    # All reads of one key are about the same set, and a pipeline of INCR has many such reads.
    done: set[tuple[bytes, bytes | None]] = set()
    for i in sorted({i for theirs in flight.theirs.values() for i in theirs}):
        digest = batch.digest(i)
        place = digest, flight.merged.get(i)
        if place in done or (writers[i] >= 0 and batch.status[writers[i]] == columns.OK):
            # Beside a write, replicas mostly differ by concurrent writes. Their coordinators send those.
            continue
        done.add(place)
        base = flight.after(i)
        merged = flight.merged.get(i, base)
        if not merged:
            continue
        item = (digest, batch.name(i), merged)
        wanted = versions.fingerprint(digest, merged)
        bucket = flight.bucket(i)
        is_past = is_flushed_or_expired(merged, bucket.floor, now_ms)
        # This node keeps a copy only if it is a primary. Another copy would miss all later writes.
        targets = view.targets(bucket.properties.n, bucket.name)
        primaries = targets.primaries[view.partition_of(digest)]
        if not is_past and view.me in primaries and versions.fingerprint(digest, base) != wanted:
            yield _StaleCopy(i, view.nodes[view.me], item, "own")
        for node, asked in answered:
            if i not in asked:
                continue
            theirs = flight.theirs.get(node, {}).get(i, base)
            if theirs is None:
                yield _StaleCopy(i, node, item, "unreadable")
            elif not is_past and versions.fingerprint(digest, theirs) != wanted:
                yield _StaleCopy(i, node, item, "stale" if theirs else "missing")


def repair_own(store: Store, items: Sequence[Item]) -> bool:
    """Merge the sets of other replicas into the local replica; True if the replica has taken all of them."""
    try:
        return max(store.merge_items(items)) <= replica.KNOWN
    except StorageError as error:
        log.warning("%d own records are behind and cannot be repaired: %s", len(items), error)
        return False
