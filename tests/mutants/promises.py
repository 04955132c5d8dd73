"""Bugs in which replies or files promise more than is true.

These are not historic bugs of other stores. Each of them once went unnoticed by the checkers.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import msgspec

from sadik.commands.handlers.datatypes.strings import always_blind
from sadik.errors import CorruptRecord, Overloaded
from sadik.features.keyspace.flushing import BucketFlusher
from sadik.ids import timestamp_at
from sadik.kernels import batch as columns
from sadik.kernels import replica, versions
from sadik.members.membership import Membership
from sadik.members.view import View
from sadik.node import node as assembly
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator import batches
from sadik.node.coordinator.fallback import FallbackCoordinator
from sadik.node.coordinator.updates import Updates, by_key
from sadik.node.data import batch_store
from sadik.node.keyspace.listing import BucketLister
from sadik.node.purging.horizon import Horizon
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.sizes import QuorumSizes, quorum_sizes_of
from sadik.node.replica.service import ReplicaService
from sadik.storage.recovery import LogRecovery
from sadik.storage.service import SyncService
from tests.mutants.mutant import Shim, changed_rows, mutant, overridden, replaced, wrapped_handlers


@mutant("S1", "Q4", caught_by=("S1", "Q4", "H1"), profiles=("powercuts",), fast=True)
def replicas_answer_before_their_sync() -> Iterator[None]:
    """With `--sync always` the coordinator waits for its own disk, but the other replicas answer from
    memory. So an acknowledged write is on one disk, not on W."""
    reply = ReplicaService._reply

    def at_once(self: ReplicaService, kind: int, replies: Any, sync: SyncService, ticket: int) -> None:
        reply(self, kind, replies, sync, 0)

    with overridden(assembly, "ReplicaService", _reply=at_once):
        yield


@mutant("S1", caught_by=("S1", "D2"), profiles=("blackouts", "crashes"))
def the_interval_never_comes() -> Iterator[None]:
    """With `--sync interval` the timer never starts. Writes reach the disk only by chance."""
    with replaced(SyncService, "start", lambda self: None):
        yield


@mutant("D2", caught_by=("D2", "Q1"), profiles=("fallbacks",))
def a_set_claims_to_have_seen_everything() -> Iterator[None]:
    """A SET puts its timestamp into every entry of its vector clock, not only into its coordinator's. So it
    replaces concurrent writes that it has not seen, and the last writer wins."""

    def raised(batch: columns.Batch, *arguments: Any) -> int:
        last = replica.apply(batch, *arguments)
        offsets = memoryview(batch.set_offsets).cast("q")
        for index in range(batch.count):
            if encoded := batch.set(index):
                entries, values = versions.decode(encoded)
                newest = max(value.stamp for value in values)
                encoded = versions.encode(
                    [(actor, max(timestamp, newest)) for actor, timestamp in entries], values
                )
                batch.sets[offsets[index] : offsets[index + 1]] = encoded
                after = versions.fingerprint(batch.digest(index), encoded)
                batch.after[8 * index : 8 * index + 8] = after.to_bytes(8, sys.byteorder)
        return last

    with replaced(batch_store, "replica", Shim(replica, apply=raised)):
        yield


@mutant("D2", caught_by=("D2", "T1"), profiles=("blackouts",))
def hints_are_acknowledged_before_the_sync() -> Iterator[None]:
    """With `--sync always` the answer of a fallback counts before its hint is on disk."""
    begin = FallbackCoordinator.__init__

    def careless(self: FallbackCoordinator, store: Any, hints: Any, sync: SyncService, *rest: Any) -> None:
        begin(self, store, hints, sync, *rest)
        # This affects everything that waits for hints, because a node has only one such service.
        sync.pending = lambda ticket: False  # type: ignore[method-assign]

    with replaced(FallbackCoordinator, "__init__", careless):
        yield


@mutant("H1", caught_by=("H1",), profiles=("fallbacks",))
def a_hint_goes_before_its_owner_has_synced() -> Iterator[None]:
    """With `--sync interval` the target of a hint answers from memory. The fallback then removes the hint
    from its disk. A power cut at the target loses a write that was acknowledged long ago."""
    with replaced(SyncService, "at_risk", SyncService.pending):
        yield


@mutant("Q1", caught_by=("Q1",), profiles=("absence",))
def a_delete_is_acknowledged_too_early() -> Iterator[None]:
    """A delete is acknowledged once the coordinator's own replica has its tombstone."""
    commit = Updates.commit

    def early(self: Updates, records: Any, options: RequestOptions, *rest: Any) -> Any:
        if all(versions.is_dead(record.encoded) for record in records):
            options = replace(options or RequestOptions(), w=1)
        return commit(self, records, options, *rest)

    with overridden(batches, "Updates", commit=early):
        yield


@mutant("Q3", caught_by=("Q3", "Q1"), profiles=("default",))
def quorums_that_are_asked_for_are_ignored() -> Iterator[None]:
    """The R, W, PR and PW of a request have no effect. Those of the bucket count."""

    def plain(properties: Any, options: RequestOptions | None, n: int) -> QuorumSizes:
        return quorum_sizes_of(properties, None, n)

    with replaced(batches, "quorum_sizes_of", plain):
        yield


@mutant("Q1", claims=("test_a_del_finds_a_key_that_its_coordinator_has_missed",))
def del_looks_at_its_own_disk_alone() -> Iterator[None]:
    """A DEL on a transaction does not ask a quorum whether a key exists. A coordinator that has missed the
    write answers 0, and deletes nothing."""
    with changed_rows("del", blind=always_blind):
        yield


@mutant("T4", caught_by=("T4",), profiles=("clocks",))
def pexpire_answers_and_does_nothing() -> Iterator[None]:
    """PEXPIRE answers 1, and the value stays for ever."""
    with wrapped_handlers("pexpire", lambda handler, call: int(call.record.exists)):
        yield


@mutant("C2", caught_by=("C2",), profiles=("crashes",))
def a_node_that_was_away_takes_no_more_writes() -> Iterator[None]:
    """A node that starts with data on its disk refuses SADIK.PUT, DEL and EXPIRE for ever. It still reads,
    and stores the writes of others."""
    start, commit = assembly.Node.start, Updates.commit

    def begin(self: Any, **addresses: str) -> None:
        self.batches.updates.behind = bool(self.store.engine.scan(b"", b"\xff" * 16, 1))
        start(self, **addresses)

    def refuse(self: Any, records: Any, *rest: Any) -> Any:
        if getattr(self, "behind", False):
            return by_key(records, Overloaded("the node is not ready yet; nothing was done"))
        return commit(self, records, *rest)

    with replaced(assembly.Node, "start", begin), overridden(batches, "Updates", commit=refuse):
        yield


@mutant("X", caught_by=("X",), profiles=("disks",))
def a_failed_sync_condemns_the_disk() -> Iterator[None]:
    """After one failed sync a node never starts on its data directory again. All data in the directory is
    given up."""
    finished, run = SyncService._finished, LogRecovery.run

    def condemn(self: Any, error: OSError | None) -> None:
        if error is not None and hasattr(self._engine, "_log"):
            self._engine._log.files.condemned = True
        finished(self, error)

    def refuse(self: Any) -> None:
        if getattr(self.log.files, "condemned", False):
            raise CorruptRecord("a sync has failed in this directory")
        run(self)

    with replaced(SyncService, "_finished", condemn), replaced(LogRecovery, "run", refuse):
        yield


@mutant("T1", caught_by=("T1",), profiles=("nights",))
def deletes_are_forgotten_while_a_node_is_away() -> Iterator[None]:
    """A delete is forgotten after some hours, as by Cassandra's gc_grace_seconds. A node that was away for
    longer still has the value, and brings it back to all."""

    def advance(self: Horizon, up: object, now_ms: int, *more: object, **named: object) -> int:
        self.timestamp = timestamp_at(max(0, now_ms - self._horizon_ms))
        return self.timestamp

    with replaced(Horizon, "advance", advance):
        yield


@mutant("T5", caught_by=("T5",), profiles=("flushes",))
def a_flush_is_answered_before_others_have_it() -> Iterator[None]:
    """FLUSHDB answers when its own node has flushed. Gossip brings the flush to the others, which show the
    flushed values until then."""

    async def unheard(self: BucketFlusher, nodes: Any, order: Any) -> None:
        await self._answer(self._me, order)

    with (
        replaced(BucketFlusher, "_send_flush_timestamp", unheard),
        replaced(Membership, "local_change", Membership._apply_changes),
    ):
        yield


@mutant("T5", caught_by=("T5",), profiles=("flushes",))
def a_node_that_was_away_never_hears_of_a_flush() -> Iterator[None]:
    """Gossip brings the properties of buckets, but not their flushes. A node that was down brings back the
    values that all others have flushed."""
    merge = BucketRegistry._merge_entry

    def forgetful(self: BucketRegistry, entry: Any) -> bool:
        return merge(self, msgspec.structs.replace(entry, flushed_at=0))

    with replaced(BucketRegistry, "_merge_entry", forgetful):
        yield


@mutant("C2", caught_by=("C2",), profiles=("calm",))
def scan_looks_at_its_own_disk_alone() -> Iterator[None]:
    """SCAN lists only the keys of its own node, as if the node held every key."""

    def own(self: BucketLister, view: View, bucket: bytes, wanted: Any, width: int) -> dict[int, list[int]]:
        return {view.me: wanted.tolist()}

    with replaced(BucketLister, "_assign_partitions", own):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
