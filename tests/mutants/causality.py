"""Bugs of clocks, actors and siblings."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

from sadik.commands.core.call import Call
from sadik.commands.core.command import Handler
from sadik.comms.transport import Frame
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import packets, replica, segment, versions
from sadik.node import node as assembly
from sadik.node.coordinator import context_operations
from sadik.node.coordinator.fallback import FallbackCoordinator
from sadik.node.data import batch_store, records
from sadik.node.data.items import HINT
from sadik.node.data.store import Store
from sadik.node.replica.service import ReplicaService
from sadik.storage.engine import ABSENT, ERROR
from sadik.storage.log_engine import LogEngine
from tests.mutants.mutant import Shim, mutant, overridden, replaced, wrapped_handlers


@mutant("Z1", caught_by=("D1", "D2"), profiles=("rot",))
def actor_kept_after_a_loss() -> Iterator[None]:
    """riak_kv#679, the lost clock. A node has lost its copy of a key, here through corruption. It coordinates
    the next write under the same actor. The other replicas treat its earlier writes as superseded, and drop
    them."""
    with replaced(Store, "redraw_actor", _note_losses):
        yield


def _note_losses(store: Store) -> None:
    store._losses.accept()
    if store.trees is not None:
        store.trees.rebuild()


@mutant(
    "Z2",
    caught_by=("D1", "D2"),
    profiles=("sloppy",),
    claims=("test_fallback_does_not_supersede_values_that_it_has_handed_off",),
)
def a_fallback_forgets_its_writes() -> Iterator[None]:
    """riak_kv#679, at a fallback. A fallback delivers its hints and forgets them, with their clock. Its next
    write under the same actor claims to have seen the writes in these hints."""
    with replaced(FallbackCoordinator, "redraw_actor", lambda self: None):
        yield


@mutant("Z3", claims=("test_write_does_not_supersede_the_values_of_a_corrupt_record",))
def merge_takes_an_error_for_absence() -> Iterator[None]:
    """riak_kv#679, at a merge. A record cannot be read, and the merge of a write from another node treats it
    as absent. No loss is recorded, so the actor stays, and its next write replaces the lost values. Riak had
    this bug even with actor epochs."""
    merge = Store._merge

    def blind(self: Store, *arguments: Any) -> Any:
        with replaced(Store, "redraw_actor", _note_losses):
            return merge(self, *arguments)

    with replaced(Store, "_merge", blind):
        yield


@mutant("S5", caught_by=("S5", "Q1", "D1", "D2", "T1"), profiles=("rot", "disks"))
def errors_are_answered_as_absence() -> Iterator[None]:
    """riak_kv#679 and CORDS (FAST 2017). A read that fails is answered with "not found". The answer counts
    towards R, and no loss is recorded."""
    read = LogEngine.read_batch

    def absent(self: LogEngine, *arguments: Any) -> Any:
        losses = self._log.losses
        batch = read(self, *arguments)
        self._log.losses = losses
        for index, status in enumerate(batch.status):
            if status == ERROR:
                batch.status[index] = ABSENT
        return batch

    with replaced(LogEngine, "read_batch", absent):
        yield


@mutant("Z4", caught_by=("D2", "T2"), profiles=("deletes", "fallbacks"))
def the_tombstone_of_a_fallback_wins() -> Iterator[None]:
    """The doomstone. A delete reaches a fallback while primaries are away. A client writes the key again.
    Then the fallback delivers its tombstone, which erases the new value."""
    on_sets = ReplicaService._on_sets

    def erase(self: ReplicaService, messages: list[tuple[NodeId, Frame]], **kind: int) -> None:
        on_sets(self, messages, **kind)
        for _, frame in messages:
            batch, _, reasons, _ = packets.decode_sets([frame.payload])
            for index in range(batch.count if HINT in reasons else 0):
                if versions.is_dead(batch.payload(index)):
                    _bury(self._store, batch.digest(index), batch.name(index))

    with overridden(assembly, "ReplicaService", _on_sets=erase):
        yield


def _bury(store: Store, key: bytes, name: bytes) -> None:
    mine = store.sets([key])[0]
    if not mine or versions.is_dead(mine):
        return
    entries, values = versions.decode(mine)
    left = versions.encode(entries, [value for value in values if value.flags & versions.TOMBSTONE])
    batch = columns.Batch.of_sets([(key, name, left)])
    store.resolve_buckets(batch)
    batch.flags[0] = segment.FLAG_DEAD
    for column, stored in ((batch.before, mine), (batch.after, left)):
        column[:] = versions.fingerprint(key, stored).to_bytes(8, sys.byteorder)
    store.commit_batch(batch, ())


@mutant("Z5", caught_by=("D1", "M4"), profiles=("disks", "crashes"), fast=True)
def actor_kept_on_disk() -> Iterator[None]:
    """riak_kv#679, with an id on disk. The actor is stored in the data directory. So a restored backup or a
    copied disk writes under an actor that has been used since."""
    begin = Store.__init__

    def reuse(self: Store, *arguments: Any, **named: Any) -> None:
        begin(self, *arguments, **named)
        known = dict(self.engine.system_items()).get(b"actor")
        if known:
            self.actor = int.from_bytes(known, "little")
        else:
            self.engine.system_put(b"actor", self.actor.to_bytes(8, "little"))

    with replaced(Store, "__init__", reuse):
        yield


@mutant("Z11", caught_by=("D4",), profiles=("siblings",), fast=True)
def plain_version_vectors() -> Iterator[None]:
    """Sibling explosion. All siblings of a key share one clock, so a write replaces them only if its context
    has seen all of them. Two clients that alternately read and write leave more siblings each time."""
    event = versions.event

    def whole(current: bytes, covers: versions.Entries | None, *rest: Any) -> bytes:
        seen = dict(covers or ())
        known = versions.decode(current)[0] if current else ()
        has_seen = covers is None or all(seen.get(who, 0) >= at for who, at in known)
        return event(current, covers if has_seen else (), *rest)

    with replaced(records, "versions", Shim(versions, event=whole)):
        yield


@mutant("D2", caught_by=("D2", "D4", "Q1"), profiles=("siblings",), fast=True)
def contexts_are_ignored() -> Iterator[None]:
    """The lost update, which the contexts of Dynamo 4.4 prevent. A write replaces the values that its
    coordinator holds, not those that its client has read."""

    def everything(current: bytes, covers: versions.Entries | None, *rest: Any) -> bytes:
        return versions.event(current, None, *rest)

    with replaced(records, "versions", Shim(versions, event=everything)):
        yield


@mutant("D2", caught_by=("D2", "D4", "Q1"), profiles=("siblings",), fast=True)
def the_last_writer_wins() -> Iterator[None]:
    """Cassandra does this by design. A merge keeps the newest of several concurrent values, so clocks decide
    which acknowledged write is lost."""

    def newest_only(batch: columns.Batch, *arguments: Any) -> Any:
        batch.newest_only[:] = b"\1" * batch.count
        return replica.merge(batch, *arguments)

    with replaced(batch_store, "replica", Shim(replica, merge=newest_only)):
        yield


@mutant("T4", caught_by=("T4",), profiles=("clocks",), fast=True)
def expiry_is_not_looked_at() -> Iterator[None]:
    """Reads show an expired value until a background job has removed it."""
    siblings = versions.siblings

    def immortal(stored: bytes, flushed_at: int, now_ms: int) -> Any:
        return siblings(stored, flushed_at, 0)

    with replaced(context_operations, "versions", Shim(versions, siblings=immortal)):
        yield


@mutant(
    "D2",
    caught_by=("D2", "Q1"),
    profiles=("updates",),
    claims=("test_update_through_a_stale_coordinator_uses_the_newest_value",),
)
def an_update_is_made_from_a_stale_value() -> Iterator[None]:
    """SETRANGE, GETSET and EXPIRE take the old value from the coordinator's own copy, and replace the
    values that R replicas know. Writes that the coordinator has missed are lost."""

    def stale(handler: Handler, call: Call) -> Any:
        (record,) = call.records
        call.job.answers = call.job.answers or {}
        before = call.job.answers.setdefault(record.digest, record.in_engine)
        if record.readable and before and not record.changed and record.exists:
            own = versions.newest(before, record.flushed_at, record.now_ms)
            record._view = record.view._replace(value=own or record.view.value)
            record._payload = record._view.value and record._view.value.payload
        try:
            return handler(call)
        finally:
            record._has_glance = False

    with wrapped_handlers("append expire getdel getex getset persist pexpire set setrange", stale):
        yield


@mutant("D2", caught_by=("D2", "D4"), profiles=("siblings",))
def the_empty_context_covers_everything() -> Iterator[None]:
    """A client reads a key that does not exist, and writes with the context of that read. The write is
    treated as one without a context, and replaces later writes of others."""

    def whole(current: bytes, covers: versions.Entries | None, *rest: Any) -> bytes:
        return versions.event(current, covers or None, *rest)

    with replaced(records, "versions", Shim(versions, event=whole)):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
