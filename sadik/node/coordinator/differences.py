"""Reads on which replicas differ. The client gets the merge, and the replicas are repaired.

``merged_reads.py`` and ``read_repair.py`` do the work on the version sets.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from itertools import dropwhile, takewhile

import numpy as np

from sadik.comms.messages import BULK, Kind
from sadik.comms.peers import Peers
from sadik.env.policy_guard import PolicyGuard
from sadik.errors import ProtocolError, Unavailable
from sadik.ids import stamp_at
from sadik.kernels import batch as columns
from sadik.kernels import packets, quorum, versions
from sadik.members.view import View
from sadik.node.buckets.properties import are_updates_anywhere
from sadik.node.coordinator import direct_reads, refusals
from sadik.node.coordinator.flight import Flight, ReplicaRequest
from sadik.node.coordinator.merged_reads import find_deleted_collections, show_merged
from sadik.node.coordinator.read_repair import ReadRepair, find_stale, learn_differences, repair_own
from sadik.node.data.items import READ_REPAIR, Item, encode_items
from sadik.node.data.store import Store
from sadik.node.instruments import CoordinatorInstruments

log = logging.getLogger("sadik.coordinator")

Decide = Callable[[Flight, list[int]], None]
"""A callback that answers the decided runs of a batch."""


class DivergentReads:
    """Merges the differing answers to reads, and starts read repair. ``run`` is ``Batches.run``."""

    def __init__(
        self,
        store: Store,
        peers: Peers,
        instruments: CoordinatorInstruments,
        run: Callable[[Flight, int], None],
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

    def learn(self, request: ReplicaRequest, payload: bytes, flying: Iterable[Flight]) -> bytes | None:
        """Merge the sets by which a replica differs. Returns ``good`` of ``QuorumTracker.settle``.

        Args:
            flying: The batches under way, the oldest first.
        """
        flight, count = request.flight, len(request.index) // 4
        try:
            found = packets.decode_differences(payload, count) if payload else []
        except ProtocolError as error:
            log.warning("node %s: %s", request.node, error)
            flight.reasons.append((request.node, "its answer is malformed"))
            return bytes(count)
        if flight.fetched is not None:
            direct_reads.note_sizes(flight, count, len(payload), self.large_buckets)
            found = direct_reads.take_first_answers(flight, request.index, found)
        if not found:
            return None
        underway = self._underway_before(flight, flying)
        good = learn_differences(
            flight, request.node, request.index, found, self._store, self._instruments, underway
        )
        if flight.merged and flight.batch.writes:
            self._adopt_counters(flight, flying)
        return good

    def _adopt_counters(self, flight: Flight, flying: Iterable[Flight]) -> None:
        """Make all later increments count what an increment has learned from another replica.

        That replica may be the only one with a failed increment. A quorum without it would repeat a number.
        """
        batch = flight.batch
        news = {batch.digest(i): i for i in _increment_reads(flight) if i in flight.merged}
        if not news:
            return
        repair_own(self._store, [(digest, batch.name(i), flight.merged[i]) for digest, i in news.items()])
        for later in list(dropwhile(lambda other: other is not flight, flying))[1:]:
            for i in _increment_reads(later):
                if (source := news.get(later.batch.digest(i))) is not None:
                    known = later.merged.get(i) or later.after(i)
                    later.merged[i] = versions.merge(known, flight.merged[source])

    def _underway_before(self, flight: Flight, flying: Iterable[Flight]) -> int:
        """A stamp below the writes of earlier batches that are under way; 0 if there are no such writes."""
        earlier = takewhile(lambda other: other is not flight, flying)
        oldest = next((other for other in earlier if other.batch.writes), None)
        if oldest is None:
            return 0
        return stamp_at(self._store.clock.wall_ms() - (self._now_ns() - oldest.started_ns) // 1_000_000 - 1)

    def answer_direct(self, flight: Flight, runs: list[int]) -> None:
        direct_reads.answer_direct(flight, runs, self._store)

    def show(self, flight: Flight, runs: list[int], decide: Decide) -> bool:
        """Answer reads with the merge of all replicas that have answered.

        Returns:
            False if the runs must wait. ``decide`` gets them later.
        """
        now_ms = self._store.clock.wall_ms()
        if deleted := find_deleted_collections(flight, runs, now_ms):
            self._recreate_collections(flight, runs, deleted, decide)
        else:
            show_merged(flight, runs, now_ms, self._store.run_context)
        return not deleted

    def _recreate_collections(self, flight: Flight, runs: list[int], keys: list[int], decide: Decide) -> None:
        """Repeat the KEY and MAKE of collections that others know are deleted, then answer the runs."""
        batch, store = flight.batch, self._store
        items = {batch.digest(i): (batch.digest(i), batch.name(i), flight.merged[i]) for i in keys}

        def end(*, is_made: bool) -> None:
            made = dict(zip(items, store.sets(list(items)), strict=True))
            for i, merged in flight.merged.items():
                if batch.kinds[i] == columns.KEY:
                    flight.merged[i] = versions.merge(merged, made.get(batch.digest(i)) or b"")
            for i in keys:
                batch.status[i + 1] = columns.OK
                if not is_made:
                    text = "the collection was deleted, and could not be made again; may have been applied"
                    refusals.end(batch, i + 1, Unavailable(text, maybe_applied=True))
            flight.open -= 1
            decide(flight, runs)

        def done(answered: columns.Batch, _: Sequence[int]) -> None:
            end(is_made=not answered.errors)

        flight.open += 1
        if flight.is_fallback:
            # Only a handler creates a collection on hints. With the tombstone, the client's retry gets there.
            for item in items.values():
                self._keep_hint(item)
        if flight.is_fallback or not repair_own(store, list(items.values())):
            end(is_made=False)
            return
        pairs = batch.pick(np.array([(i, i + 1) for i in keys], np.int32).tobytes())
        pairs.link()
        again = Flight(pairs, [pairs.count], done, self._now_ns(), flight.deadline_ns, flight.options)
        again.is_internal = True
        self._run(again, quorum.PEER)

    def repair(self, flight: Flight, view: View) -> None:
        """Bring the replicas up to date that the reads of a batch have found behind."""
        now_ms = self._store.clock.wall_ms()
        own, stale = find_stale(flight, view, self._instruments.repaired, now_ms, self._policy)
        if own:
            repair_own(self._store, own)
        for node, items in stale.items():
            # If the message is lost with its link, the next read or exchange finds the difference again.
            self._peers.send(
                node, Kind.SETS, self._peers.next_request(), (encode_items(items, READ_REPAIR),), BULK
            )


def _increment_reads(flight: Flight) -> list[int]:
    """Find the reads that answer the increments of which this node is the only coordinator."""
    batch, pair = flight.batch, bytes((columns.ADD, columns.GET))
    if flight.is_fallback or pair not in batch.kinds:
        return []
    return [
        i
        for span in batch.spans
        if not are_updates_anywhere(span.bucket.properties)
        for i in range(span.first + 1, span.stop)
        if batch.kinds[i - 1 : i + 1] == pair and batch.places[i] == columns.HERE
    ]
