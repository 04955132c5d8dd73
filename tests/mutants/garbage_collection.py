"""Bugs of expiry, flushes and tombstone purging: values that stay, vanish or reappear at the wrong time."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from sadik.causality.clock import HybridClock
from sadik.commands.core.call import Call
from sadik.commands.core.command import Handler
from sadik.kernels import batch as columns
from sadik.kernels import replica, versions
from sadik.members.membership import Membership
from sadik.node import node
from sadik.node.data import batch_store
from sadik.node.data.store import Store
from sadik.node.garbage_collection import collector
from sadik.node.purging.horizon import Horizon
from sadik.node.purging.participant import ProofParticipant
from sadik.node.rebalancing.service import RebalancingService
from sadik.node.repair.anti_entropy.rounds import AntiEntropy
from sadik.storage.engine import STORED, ReadBatch
from tests.mutants.mutant import Shim, mutant, replaced, wrapped_handlers


@mutant(
    "T4",
    caught_by=("T4",),
    profiles=("clocks",),
    claims=("test_set_without_a_ttl_does_not_inherit_the_expiry_of_an_earlier_one",),
)
def a_plain_set_keeps_the_expiry() -> Iterator[None]:
    """A SET without an expiry takes over the expiry of the old value, as with KEEPTTL. So the new value
    expires, too."""
    apply = Store.apply

    def keep(self: Store, batch: columns.Batch, stored: ReadBatch, *stage: int) -> int:
        times, links = memoryview(batch.ttl_ms).cast("q"), memoryview(batch.previous).cast("i")
        now_ms = self.clock.wall_ms()
        for index in range(stored.taken):
            if (batch.kinds[index], batch.routing[index], times[index]) != (columns.SET, columns.HERE, -1):
                continue
            if links[index] >= 0:
                times[index] = times[links[index]]
            elif stored.status[index] == STORED:
                offsets = memoryview(stored.offsets).cast("q")
                encoded = bytes(stored.data[offsets[index] : offsets[index + 1]])
                value = versions.newest(encoded, batch.spans[-1].bucket.flushed_at, now_ms)
                if value is not None and value.expires_at_ms > now_ms:
                    times[index] = value.expires_at_ms - now_ms
        del times, links
        return apply(self, batch, stored, *stage)

    with replaced(Store, "apply", keep):
        yield


@mutant(
    "T5",
    caught_by=("T5", "D2", "Q1"),
    profiles=("sweeps",),
    claims=("test_flush_hides_earlier_writes_and_keeps_later_ones",),
)
def a_flush_hides_writes_that_come_after_it() -> Iterator[None]:
    """A node whose clock is ahead flushes a bucket. The other nodes hide all values up to the flush
    timestamp. Their own clocks are behind that timestamp, so they hide new writes as well."""

    def unaware(batch: columns.Batch, *arguments: Any) -> int:
        flushed_at = bytes(batch.flushed_at)
        for index in range(batch.count):
            if batch.kinds[index] == columns.SET:
                batch.flushed_at[8 * index : 8 * index + 8] = bytes(8)
        last = replica.apply(batch, *arguments)
        batch.flushed_at[:] = flushed_at
        return last

    def write_unaware(handler: Handler, call: Call) -> Any:
        blind = call.records if call.transaction.is_blind else []
        for record in blind:
            record.flushed_at = 0
        try:
            return handler(call)
        finally:
            for record in blind:
                record.flushed_at = call.transaction.bucket.flushed_at

    with (
        replaced(HybridClock, "observe", lambda self, timestamp: None),
        replaced(batch_store, "replica", Shim(replica, apply=unaware)),
        wrapped_handlers("getset mset set sadik.put", write_unaware),
    ):
        yield


@mutant(
    "T1",
    claims=("test_tombstone_is_kept_until_the_last_replica_has_received_it",),
)
def deletes_are_forgotten_when_the_last_node_is_back() -> Iterator[None]:
    """The horizon advances as soon as all nodes are up. A node that was down for long has not received some
    deletes yet. The others purge these tombstones, and the node resurrects the values."""
    advance = Horizon.advance

    def hasty(
        self: Horizon, up: Any, now_ms: int, rounds: int = 0, *, has_waiting_hints: bool = False
    ) -> int:
        self._catch_up_ms = 0
        return advance(self, up, now_ms, rounds)

    with replaced(Horizon, "advance", hasty), replaced(RebalancingService, "is_over", lambda self: True):
        yield


@mutant(
    "T6",
    caught_by=("T6",),
    profiles=("clocks",),
    claims=("test_garbage_collection_does_not_change_what_reads_return",),
)
def collection_uncovers_an_older_sibling() -> Iterator[None]:
    """An expired value is removed although it hides an older sibling. Reads then show that sibling."""

    def eager(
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
        kept = [
            value
            for value in values
            if value.stamp > flushed_at
            and not 0 <= value.expires_at_ms <= now_ms
            and not (value.flags & versions.TOMBSTONE and value.stamp < tombstone_horizon)
        ]
        left = stored if len(kept) == len(values) else versions.encode(entries, kept)
        return versions.forget(left, entry_horizon)

    with replaced(collector, "prune_string", eager):
        yield


async def _done(*arguments: Any) -> str:
    return ""


@mutant("T1", claims=("test_no_tombstone_is_purged_before_a_manually_requested_repair",))
def a_proof_waits_for_no_exchange() -> Iterator[None]:
    """A proof assumes that replicas are equal if no hints are pending. A replica that got neither the delete
    nor a hint keeps the value."""
    with replaced(AntiEntropy, "hops", 0):
        yield


@mutant("T1", claims=("test_a_late_hint_brings_no_deleted_value_back",))
def a_proof_waits_for_no_hints() -> Iterator[None]:
    """A fallback delivers the old value after all replicas have purged its tombstone."""
    with replaced(ProofParticipant, "_drain", _done):
        yield


@mutant("T1", claims=("test_a_power_cut_after_a_proof_brings_no_deleted_value_back",))
def a_proof_waits_for_no_sync() -> Iterator[None]:
    """One replica loses the tombstone in a power cut after the others have purged it."""
    with replaced(node.Node, "sync_all", _done):
        yield


@mutant("T1", claims=("test_old_disk_copy_is_refused_unless_it_is_accepted",))
def an_old_copy_of_a_disk_is_let_in() -> Iterator[None]:
    """A node starts on a disk copy that predates a purged delete, and anti-entropy spreads the value."""
    with replaced(Membership, "_refuse_old_copy", lambda *arguments: None):
        yield


@mutant(
    "T1",
    claims=(
        "test_restore_does_not_resurrect_values_whose_tombstones_were_purged",
        "test_a_lost_segment_brings_no_deleted_value_back",
    ),
)
def old_records_are_taken_for_lost_ones() -> Iterator[None]:
    """A backup or a damaged log has a value whose tombstone was purged, and the cluster accepts it again."""

    async def none_is_outdated(*arguments: Any, **options: Any) -> Any:
        return lambda item: False

    with replaced(ProofParticipant, "outdated_since", none_is_outdated):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
