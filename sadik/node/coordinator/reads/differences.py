"""Reconciles reads whose replicas disagree: the client gets the merged value, and read repair follows.

``QuorumTracker`` calls ``DivergentReads`` at these points:

1. ``merge_reply``, for each reply that contains version sets. They are merged into ``PendingBatch.merged``.
2. ``answer_direct``, when a run with *direct reads* has its quorum. This node has no replica of their keys,
   so their results are computed from the replies alone (``direct_reads.py``).
3. ``recompute_results``, when a run has its quorum. Its results are recomputed from the merged version sets.
4. ``repair``, when the batch ends. Stale replicas are sent the merged version sets.

``merged_reads.py`` and ``read_repair.py`` do the work on the version sets. A *run* is the consecutive
operations of one client, and is *decided* once each has its quorum or has failed.

Two cases need more than a merge. ``_propagate_counter_merges`` keeps INCR (an ADD and a GET) from returning
one number twice. ``_recreate_collections`` handles a write to a collection that other replicas know as
deleted. Such a write begins with KEY, which reads the collection's key, and MAKE, which creates it if KEY
found nothing.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Sequence
from itertools import dropwhile, takewhile

import numpy as np

from sadik.comms.messages import BULK, Kind
from sadik.comms.peers import Peers
from sadik.env.policy_guard import PolicyGuard
from sadik.errors import ProtocolError, Unavailable
from sadik.ids import timestamp_at
from sadik.kernels import batch as columns
from sadik.kernels import packets, quorum, versions
from sadik.members.view import View
from sadik.node.buckets.properties import are_updates_anywhere
from sadik.node.coordinator import refusals
from sadik.node.coordinator.pending_batch import PendingBatch, ReplicaRequest
from sadik.node.coordinator.reads import direct_reads
from sadik.node.coordinator.reads.merged_reads import answer_from_merged, find_deleted_collections
from sadik.node.coordinator.reads.read_repair import (
    ReadRepair,
    find_stale,
    merge_differences,
    repair_local_replica,
)
from sadik.node.data.items import READ_REPAIR, Item, encode_items
from sadik.node.data.store import Store
from sadik.node.instruments import CoordinatorInstruments

log = logging.getLogger("sadik.coordinator")

Decide = Callable[[PendingBatch, list[int]], None]
"""A callback that answers the decided runs of a batch."""


class DivergentReads:
    """Merges divergent replies to reads, and starts read repair.

    Args:
        run: ``BatchCoordinator.run``.
        keep_hint: Merges a version set into the hints that this node stores as a fallback.
    Attributes:
        large_buckets: By bucket, the monotonic time until which direct reads are avoided, because its replies
            were large (``direct_reads.note_sizes``).
    """

    def __init__(
        self,
        store: Store,
        peers: Peers,
        instruments: CoordinatorInstruments,
        run: Callable[[PendingBatch, int], None],
        keep_hint: Callable[[Item], None],
        policy: ReadRepair | None,
    ) -> None:
        self._policy = None if policy is None else PolicyGuard(policy)
        self.large_buckets: dict[bytes, int] = {}
        self._store = store
        self._now_ns = store.clock.monotonic_ns
        self._peers = peers
        self._instruments = instruments
        self._run, self._keep_hint = run, keep_hint

    def merge_reply(
        self, request: ReplicaRequest, payload: bytes, in_flight: Collection[PendingBatch]
    ) -> bytes | None:
        """Merge the version sets in a replica's reply to READS into the pending batch.

        Args:
            in_flight: All batches in flight, oldest first.
        Returns:
            One byte per read, which is 0 if the reply does not count towards its quorum. None if the reply
            counts for all reads.
        """
        # ``request.index`` has the indices of the reads as packed int32.
        pending, count = request.pending, len(request.index) // 4
        try:
            differences = packets.decode_differences(payload, count) if payload else []
        except ProtocolError as error:
            log.warning("node %s sent a malformed reply to a read: %s", request.node, error)
            pending.reasons.append((request.node, "its answer is malformed"))
            return bytes(count)
        if pending.direct_reads is not None:
            direct_reads.note_sizes(pending, count, len(payload), self.large_buckets)
            differences = direct_reads.take_first_answers(pending, request.index, differences)
        if not differences:
            return None
        # An earlier batch may have written a key here, and that write may still be on its way to the replica.
        # A replica that lacks only this node's writes from ``in_flight_since`` on needs no repair.
        in_flight_since = self._in_flight_before(pending, in_flight)
        counts_for = merge_differences(
            pending, request.node, request.index, differences, self._store, self._instruments, in_flight_since
        )
        if pending.merged and pending.batch.writes:
            self._propagate_counter_merges(pending, in_flight)
        return counts_for

    def _propagate_counter_merges(self, pending: PendingBatch, in_flight: Collection[PendingBatch]) -> None:
        """Include counter state that an increment has learned from a replica in all later increments.

        The state is merged into the local replica, and into the later batches in flight. Suppose that a
        counter is 0, and only replica B has an increment that missed its quorum. The next INCR has B in its
        quorum, and returns 2. The one after it has C instead, and would return 2 again.
        """
        batch = pending.batch
        read_by_digest = {batch.digest(i): i for i in _increment_reads(pending) if i in pending.merged}
        if not read_by_digest:
            return
        repair_local_replica(
            self._store, [(digest, batch.name(i), pending.merged[i]) for digest, i in read_by_digest.items()]
        )
        # The later batches have already run on the local copy without this state, so the local merge alone
        # would not change their results.
        for later in list(dropwhile(lambda other: other is not pending, in_flight))[1:]:
            for i in _increment_reads(later):
                if (source := read_by_digest.get(later.batch.digest(i))) is not None:
                    # Without an entry in ``merged``, the read's result so far is that of the local replica:
                    # its version set just after operation ``i``.
                    known = later.merged.get(i) or later.after(i)
                    later.merged[i] = versions.merge(known, pending.merged[source])

    def _in_flight_before(self, pending: PendingBatch, in_flight: Collection[PendingBatch]) -> int | None:
        """Return the start of the oldest earlier batch in flight with writes, as a timestamp, or None.

        A backdated update may lie below it. A replica that lacks only such a write is repaired needlessly.
        """
        earlier = takewhile(lambda other: other is not pending, in_flight)
        oldest = next((other for other in earlier if other.batch.writes), None)
        if oldest is None:
            return None
        # Convert the batch's monotonic start to wall time. One more millisecond makes up for the rounding.
        return timestamp_at(
            self._store.clock.wall_ms() - (self._now_ns() - oldest.started_ns) // 1_000_000 - 1
        )

    def answer_direct(self, pending: PendingBatch, runs: list[int]) -> None:
        """Compute the results of the direct reads in these decided runs (``direct_reads.py``)."""
        direct_reads.answer_direct(pending, runs, self._store)

    def recompute_results(self, pending: PendingBatch, runs: list[int], decide: Decide) -> bool:
        """Recompute the reads of decided runs from the merged version sets of the replies so far.

        Returns:
            False if the runs cannot be answered yet. They are passed to ``decide`` later.
        """
        now_ms = self._store.clock.wall_ms()
        if deleted := find_deleted_collections(pending, runs, now_ms):
            self._recreate_collections(pending, runs, deleted, decide)
        else:
            answer_from_merged(pending, runs, now_ms, self._store.run_context)
        return not deleted

    def _recreate_collections(
        self, pending: PendingBatch, runs: list[int], key_reads: list[int], decide: Decide
    ) -> None:
        """Recreate collections that the local replica took for live, but that other replicas know as deleted.

        The batch has written elements to them, which stay hidden until the collection exists again. So this
        merges the tombstones locally, repeats each pair of KEY and MAKE, and then answers the runs.

        Args:
            key_reads: The indices of the KEY operations.
        """
        batch, store = pending.batch, self._store
        items = {batch.digest(i): (batch.digest(i), batch.name(i), pending.merged[i]) for i in key_reads}

        def end(*, is_made: bool) -> None:
            """Finish the recreation, whether or not it has succeeded, and answer the runs."""
            # ``decide`` recomputes the results from ``merged``, so that must include the new collection, or
            # the reads would find the key deleted. Each KEY of the collection gets it, even in other runs.
            local_sets = dict(zip(items, store.sets(list(items)), strict=True))
            for i, merged in pending.merged.items():
                if batch.kinds[i] == columns.KEY:
                    pending.merged[i] = versions.merge(merged, local_sets.get(batch.digest(i)) or b"")
            for i in key_reads:
                # The operation after a KEY is its MAKE. ``find_deleted_collections`` looks for one with the
                # status NOTHING, so either outcome must replace that. After a failure the MAKE may not have
                # run, and ``refusals.end`` changes OK to FAILED. The elements were written all the same.
                batch.status[i + 1] = columns.OK
                if not is_made:
                    text = "the collection was deleted, and could not be recreated; may have been applied"
                    refusals.end(batch, i + 1, Unavailable(text, maybe_applied=True))
            pending.outstanding -= 1
            decide(pending, runs)

        def done(answered: columns.Batch, _: Sequence[int]) -> None:
            end(is_made=not answered.errors)

        # This keeps the batch from being released until ``end``.
        pending.outstanding += 1
        if pending.is_fallback:
            # At a fallback, only a command handler can create a collection. Once the hints contain the
            # tombstone, the client's retry reaches the handler.
            for item in items.values():
                self._keep_hint(item)
        if pending.is_fallback or not repair_local_replica(store, list(items.values())):
            end(is_made=False)
            return
        # The local replica now has the tombstones, so this time each KEY finds nothing, and its MAKE creates
        # the collection. The pairs run as a batch of their own, with one run, whose reads no client sees.
        pairs = batch.pick(np.array([(i, i + 1) for i in key_reads], np.int32).tobytes())
        # ``link`` allocates the result columns.
        pairs.link()
        retry = PendingBatch(pairs, [pairs.count], done, self._now_ns(), pending.deadline_ns, pending.options)
        retry.is_internal = True
        # PEER forbids forwarding, because it is this node that has merged the tombstones.
        self._run(retry, quorum.PEER)

    def repair(self, pending: PendingBatch, view: View) -> None:
        """Read repair: send the merged version sets to the replicas that a batch's reads found stale."""
        now_ms = self._store.clock.wall_ms()
        local_repairs, remote_repairs = find_stale(
            pending, view, self._instruments.repaired, now_ms, self._policy
        )
        if local_repairs:
            repair_local_replica(self._store, local_repairs)
        for node, items in remote_repairs.items():
            # No reply is awaited. If the message is lost, the next read or anti-entropy finds the difference.
            self._peers.send(
                node, Kind.SETS, self._peers.next_request(), (encode_items(items, READ_REPAIR),), BULK
            )


def _increment_reads(pending: PendingBatch) -> list[int]:
    """Return the GETs that produce the results of increments which only this node may coordinate.

    With ``updates=anywhere``, or at a fallback, other nodes increment the counter concurrently, so distinct
    results are not promised.
    """
    batch, pair = pending.batch, bytes((columns.ADD, columns.GET))
    if pending.is_fallback or pair not in batch.kinds:
        return []
    return [
        i
        for span in batch.spans
        if not are_updates_anywhere(span.bucket.properties)
        for i in range(span.first + 1, span.stop)
        if batch.kinds[i - 1 : i + 1] == pair and batch.routing[i] == columns.HERE
    ]
