"""The queries on a history that checkers share: stale reads, overlapping faults, and exempt losses.

A write is *excused* if faults may have destroyed all its copies, so that its loss is no violation.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import NamedTuple

from sadik.sim.checkers.key_history import FOREVER, TICK_MS, KeyHistory, bits, start_order, until
from sadik.sim.clients.changes import TypedRequest
from sadik.sim.clients.queues import QueueRequest
from sadik.sim.clients.values import decode_value
from sadik.sim.history import (
    NEVER,
    Fault,
    FaultKind,
    Flush,
    History,
    Operation,
    Recovery,
    StoredSet,
)

ENDS: tuple[FaultKind, ...] = ("crash", "power_cut")
"""The faults during which a node is down."""


class Violation(NamedTuple):
    """A broken invariant.

    Attributes:
        invariant: The invariant's name, such as ``D2``.
        text: A description, which names operations as ``#number``.
        operations: The numbers of these operations.
    """

    invariant: str
    text: str
    operations: tuple[int, ...] = ()
    key: bytes = b""


class StaleRead(NamedTuple):
    """A read that missed ``write``, although the write was acknowledged before the read began."""

    key_history: KeyHistory
    read: Operation
    write: Operation


def name(operation: Operation) -> str:
    """Describe an operation, such as ``#12 write k7 by client 3 at n2``."""
    key = operation.key.decode("ascii", "backslashreplace")
    return f"#{operation.number} {operation.kind} {key} by client {operation.client} at {operation.node}"


def names(operations: Sequence[Operation]) -> str:
    return ", ".join(name(operation) for operation in operations)


class Oracle:
    """A history, with the queries that checkers share.

    Attributes:
        key_histories: The ``KeyHistory`` of each key.
        finals: The final phases of the run, after healing and convergence.
        undecided: The number of linearizability searches that gave up.
    """

    def __init__(self, history: History) -> None:
        self.history = history
        self.setup = history.setup
        self.undecided = 0
        operations: dict[bytes, list[Operation]] = {}
        for operation in history.operations:
            operations.setdefault(operation.key, []).append(operation)
        flushes = [
            (flush.start_ms, self.flush_bounds(flush)[1])
            for flush in history.flushes
            if flush.outcome != "refused"
        ]
        self.key_histories = {
            key: KeyHistory(key, key_operations, self.setup.skew_ms, flushes)
            for key, key_operations in sorted(operations.items())
        }
        self.finals = [phase for phase in history.phases if phase.name == "final"]

    def flush_bounds(self, flush: Flush) -> tuple[float, float]:
        """Return the two times that bound the effect of a flush.

        The flush hides all writes that ended before the first time, and none that began after the second.
        Clock skew widens the gap if some node was out of contact during the flush. If the outcome is unknown,
        the highest flush timestamp of any node gives the second time.
        """
        end_ms, end = until(flush), self.history.end
        timestamp_skew_ms = 0 if self.all_connected(flush.start_ms, end_ms) else self.timestamp_skew_ms
        hidden_ms = (
            FOREVER if end is None or end.flushed_ms == NEVER else end.flushed_ms + self.timestamp_skew_ms
        )
        return flush.start_ms - timestamp_skew_ms, min(end_ms + timestamp_skew_ms, hidden_ms)

    @property
    def timestamp_skew_ms(self) -> float:
        """The largest difference between simultaneous timestamps of two disconnected nodes."""
        return TICK_MS + 2 * self.setup.skew_ms

    def all_connected(self, start_ms: float, end_ms: float) -> bool:
        """Whether all nodes were in contact during the whole interval."""
        return not any(start <= end_ms and start_ms <= stop for start, stop in self._disconnected_periods)

    @cached_property
    def _disconnected_periods(self) -> list[tuple[float, float]]:
        periods = [(fault.start_ms, fault.until_ms) for fault in self.history.faults if fault.kind != "clock"]
        for suspicion in self.history.suspicions:
            periods.append(
                (suspicion.start_ms, FOREVER if suspicion.counted_ms < 0 else suspicion.counted_ms)
            )
        return periods

    def key_history(self, key: bytes) -> KeyHistory | None:
        """The ``KeyHistory`` of a key; None if the history has no operation on it."""
        return self.key_histories.get(key)

    def is_final(self, operation: Operation | TypedRequest | QueueRequest) -> bool:
        """Whether an operation was sent in the final phase, after healing and convergence."""
        return any(phase.start_ms <= operation.start_ms for phase in self.finals)

    @cached_property
    def n(self) -> int:
        """The number of replicas of a key."""
        return min(self.setup.n, len(self.setup.nodes))

    @cached_property
    def owners(self) -> dict[bytes, tuple[str, ...]]:
        """Primaries by key, as far as they are known."""
        return {} if self.history.end is None else dict(self.history.end.owners)

    def owners_between(self, key: bytes, start_ms: float, end_ms: float) -> list[tuple[str, ...]]:
        """The primaries of a key under each layout that was in force during the interval."""
        if key not in self.owners:
            return []
        return [
            owners[key]
            for since_ms, until_ms, owners in self._layout_periods
            if since_ms <= end_ms and (until_ms < 0 or until_ms >= start_ms) and key in owners
        ] or [self.owners[key]]

    @cached_property
    def _layout_periods(self) -> list[tuple[float, float, dict[bytes, tuple[str, ...]]]]:
        end = self.history.end
        placements = [] if end is None else end.placements
        return [(placement.start_ms, placement.end_ms, dict(placement.owners)) for placement in placements]

    @property
    def has_rebalanced(self) -> bool:
        """Whether rebalancing may have happened: the run had more than one layout."""
        return len(self._layout_periods) > 1

    @cached_property
    def held(self) -> dict[str, dict[bytes, StoredSet]]:
        """The version sets of the live nodes at the end, by node and key."""
        nodes = [] if self.history.end is None else self.history.end.nodes
        return {node.node: {stored.key: stored for stored in node.sets} for node in nodes}

    def replicas(self, key: bytes) -> dict[str, StoredSet]:
        """The version set of a key at each of its live primaries, at the end."""
        return {
            node: self.held[node].get(key) or StoredSet(key)
            for node in self.owners.get(key, ())
            if node in self.held
        }

    @cached_property
    def end_ms(self) -> float:
        """The latest time at which the final state may have been recorded."""
        ends = [operation.end_ms for operation in self.history.operations] + [
            phase.end_ms for phase in self.finals
        ]
        end = self.history.end
        return max([*ends, 0 if end is None else max(end.healed_ms, end.equal_ms)])

    @cached_property
    def settled(self) -> bool:
        """Whether the replicas converged."""
        return self.history.end is not None and self.history.end.equal_ms >= 0

    @cached_property
    def sets(self) -> list[tuple[str, StoredSet, float]]:
        """All recorded version sets, as (description of the holder, set, time)."""
        sets = [
            (f"{node} at the end", stored, self.end_ms)
            for node in self.held
            for stored in self.held[node].values()
        ]
        for recovery in self.history.recoveries:
            sets += [(describe_recovery(recovery), stored, recovery.at_ms) for stored in recovery.sets]
        return sets

    @cached_property
    def stale(self) -> list[StaleRead]:
        """Reads that did not show a write acknowledged before they were sent."""
        stale: list[StaleRead] = []
        for key_history in self.key_histories.values():
            acked = sorted(
                (write.end_ms, 1 << index)
                for index, write in enumerate(key_history.writes)
                if write.outcome == "done" and write.kind != "expire" and not write.deletes
            )
            before, upto = 0, 0
            for read in sorted([*key_history.reads, *key_history.update_reads], key=start_order):
                while upto < len(acked) and acked[upto][0] < read.start_ms:
                    before |= acked[upto][1]
                    upto += 1
                missing = missed(key_history, read, before)
                stale += [StaleRead(key_history, read, write) for write in key_history.writes_in(missing)]
        return stale

    def overlapping(
        self, start_ms: float, end_ms: float, kinds: Sequence[FaultKind] | None = None
    ) -> Iterator[Fault]:
        """Yield the faults that overlap the interval. ``kinds`` restricts them."""
        for fault in self.history.faults:
            if (
                fault.start_ms <= end_ms
                and fault.until_ms >= start_ms
                and (kinds is None or fault.kind in kinds)
            ):
                yield fault

    def nodes_that_may_lose(self, write: Operation | TypedRequest | Flush | QueueRequest) -> dict[str, Fault]:
        """The nodes that may have lost an acknowledged write, each with the fault that explains it.

        A node may lose a write if it was not fsynced, if the disk is replaced or corrupted, or if the node
        never returns.
        """
        faults: dict[str, Fault] = {}
        for fault in self.history.faults:
            if self._may_lose(fault, write):
                for node in fault.nodes:
                    faults.setdefault(node, fault)
        return faults

    def _may_lose(self, fault: Fault, write: Operation | TypedRequest | Flush | QueueRequest) -> bool:
        mode = self.setup.durability
        if fault.kind in ("flip", "torn"):
            return fault.until_ms >= write.start_ms
        if fault.start_ms < write.start_ms:
            return False
        if fault.kind == "wiped" or (fault.kind in ENDS and (fault.end_ms < 0 or mode == "memory")):
            return True
        if fault.kind in ("restored", "copied"):
            return float(fault.detail or 0) < until(write)
        return fault.kind in ("power_cut", "sync_failed") and until(write) > self.synced_before(
            fault.start_ms
        )

    def synced_before(self, at_ms: float) -> float:
        """The time up to which acknowledged writes are surely on disk at ``at_ms``."""
        mode = self.setup.durability
        if mode == "always":
            return at_ms
        if mode == "interval":
            return at_ms - self.setup.sync_interval_ms - self.setup.sync_stall_ms
        return -FOREVER

    def must_survive(self, request: TypedRequest | QueueRequest) -> bool:
        """Whether a request was acknowledged, and fewer than W nodes may have lost it."""
        return request.outcome == "done" and len(self.nodes_that_may_lose(request)) < self.setup.w

    def excused(self, write: Operation) -> bool:
        """Whether faults may have destroyed all copies that a write had when it was acknowledged."""
        nodes_that_may_lose = self.nodes_that_may_lose(write)
        if not nodes_that_may_lose:
            return False
        holders = write.primaries + write.fallbacks
        if holders:
            return all(node in nodes_that_may_lose for node in holders)
        return len(nodes_that_may_lose) >= (max(write.w, write.pw) or self.setup.w)


def describe_recovery(recovery: Recovery) -> str:
    return f"{recovery.node} after {recovery.cause}"


def missed(key_history: KeyHistory, read: Operation, wanted: int) -> int:
    """The mask of the ``wanted`` writes that a read should have shown, and did not.

    GET shows only the newest value. It can miss a write only by showing nothing, or a value that the write
    replaced.
    """
    shown = key_history.shown[read.number]
    if read.newest_only and shown:
        return sum(
            1 << index
            for index in bits(wanted & ~shown)
            if key_history.below[index] & shown and not key_history.rewritten
        )
    if read.newest_only:
        # For GET, a newer delete hides all older values, even concurrent ones. So does a newer expired value.
        hiding = key_history.gone(read.end_ms)
        hiding |= sum(
            1 << index
            for index in bits(key_history.deletes)
            if key_history.writes[index].start_ms <= read.end_ms
        )
        wanted = sum(1 << index for index in bits(wanted) if not hiding & ~key_history.below[index])
    return wanted & ~key_history.explained(shown, read.end_ms)


def why_not_written(key_history: KeyHistory | None, key: bytes, value: bytes, at_ms: float) -> str | None:
    """Explain why no client can have written this value to the key by ``at_ms``; None if one has."""
    index = None if key_history is None else key_history.writer(value)
    if key_history is not None and index is not None:
        write = key_history.writes[index]
        return f"comes from {name(write)}, which was sent later" if write.start_ms > at_ms else None
    writer = decode_value(value)
    if writer is None:
        return f"is corrupt or was never written ({value[:60]!r})"
    if writer.key != key:
        return f"was written to {writer.key!r}"
    return f"names client {writer.client}, seq {writer.seq}, which did not write it"
