"""Bugs that a rewrite of a node's core invites: state that is checked too early, too seldom, or in the wrong
one of two places."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from sadik.api import full_node
from sadik.commands.core.call import Call
from sadik.commands.core.command import Handler
from sadik.features.transactions.quorum import QuorumReplication
from sadik.features.transactions.transaction import Transaction
from sadik.ids import stamp_ms
from sadik.kernels import batch as columns
from sadik.kernels import replica, typed, versions
from sadik.node import node as assembly
from sadik.node.coordinator import refusals
from sadik.node.coordinator.contexts import Contexts
from sadik.node.coordinator.reads import merged_reads
from sadik.node.data import batch_store, pruning, records
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.garbage_collection import collector
from tests.mutants.mutant import Shim, mutant, overridden, replaced, wrapped_handlers

_BEHIND = "test_node_that_missed_the_last_writes_replies_like_an_up_to_date_one"
_ANEW = "test_recreated_collection_has_no_old_element_at_a_node_that_missed_it"
_TIME = "test_replies_change_when_a_key_expires_and_at_no_other_time"
_CONTEXTS = "test_each_value_lives_until_it_expires_or_a_write_supersedes_it"
_COMMITS = "test_refused_commit_leaves_no_visible_effect"
_MEMBERS = "test_members_of_refused_commands_are_not_in_the_collection"


@mutant("E2", claims=(_BEHIND,))
def an_element_outlives_the_delete_of_its_key() -> Iterator[None]:
    """A command compares an element with the last flush of the bucket, and not with the last delete of the
    key. So a field of a deleted hash can be read once there is a new hash."""

    def ignore_clear(handler: Handler, call: Call) -> Any:
        if call.record.readable and call.record.kind == call.elements[0].element_kind:
            call.record.cleared_at = call.record.flushed_at
        try:
            return handler(call)
        finally:
            call.record._has_glance = False

    with wrapped_handlers("hexists hget hmget hstrlen sismember smismember zmscore zscore", ignore_clear):
        yield


@mutant("E2", claims=(_ANEW,))
def a_delete_of_which_others_tell_hides_no_element() -> Iterator[None]:
    """The other replicas know of a delete that the coordinator has missed. It rechecks the elements that it
    has read only if the key has another type now. A hash that was deleted and recreated has the same type."""
    begin = merged_reads._Read.__init__

    def by_type(self: Any, pending: Any, i: int, key: typed.View, key_at: int, now_ms: int) -> None:
        own = typed.look(pending.after(key_at), pending.bucket(i).flushed_at, now_ms) if key_at >= 0 else key
        begin(self, pending, i, own if own.kind == key.kind else key, key_at, now_ms)

    with replaced(merged_reads._Read, "__init__", by_type):
        yield


@mutant("T4", claims=(_TIME,))
def a_collection_in_memory_never_expires() -> Iterator[None]:
    """A node caches the view of a collection's key until the key is written again, so the key's expiry passes
    unnoticed."""

    def timeless(handler: Handler, call: Call) -> Any:
        (record,) = call.records
        if call.transaction.store.observer.get(record.digest) is not None:
            record.now_ms, record._has_glance = stamp_ms(versions.timestamp_max(record.encoded)), False
        return handler(call)

    with wrapped_handlers("hgetall hlen scard smembers zcard zrange", timeless):
        yield


@mutant("E1", claims=(_TIME,))
def a_total_that_still_grows_is_added_to_others() -> Iterator[None]:
    """The totals of a counter are folded as soon as they are older than every tombstone that a replica holds.
    A node keeps adding to its own total, so its earlier increments count twice."""
    with replaced(pruning, "_SERIES_IDLE", 0):
        yield


@mutant("T6", claims=(_CONTEXTS,))
def a_replaced_value_outlives_its_successor() -> Iterator[None]:
    """A value with an expiry replaces others that expire earlier, and leaves no trace. The node looks only at
    the values that it has. Its client has seen another one, which lives longer and comes back."""
    decode = Contexts.decode
    seen: list[versions.Entries] = []

    def noted(self: Contexts, context: bytes, record: Record) -> versions.Entries:
        covers = decode(self, context, record)
        seen[:] = [covers] if covers and record.readable else []
        return covers

    def known(stored: bytes) -> versions.Entries:
        """Make the following write treat its whole context as known to this node."""
        return seen.pop() if seen else versions.context(stored)

    with (
        overridden(assembly, "Contexts", decode=noted),
        replaced(records, "versions", Shim(versions, context=known)),
    ):
        yield


@mutant("T6", claims=(_CONTEXTS,))
def an_expired_key_leaves_nothing() -> Iterator[None]:
    """A key whose values have all expired is removed with its clock. A replica that has missed the last write
    brings back the value that this write had replaced."""
    collect = collector.prune_string

    def remove(stored: bytes, entries: Any, values: Sequence[versions.Value], **named: Any) -> bytes:
        is_over = values and all(0 <= value.expires_at_ms <= named["now_ms"] for value in values)
        return b"" if is_over else collect(stored, entries, values, **named)

    with replaced(collector, "prune_string", remove):
        yield


@mutant("D3", claims=(_COMMITS,))
def a_collection_in_memory_has_what_the_disk_refused() -> Iterator[None]:
    """The collection index applies a batch before the engine does. The disk is full, the command is refused,
    and the index shows its elements."""
    original = Store._store

    def early(self: Store, batch: columns.Batch, *rest: Any) -> int:
        self.observer.update(batch)
        return original(self, batch, *rest)

    with replaced(Store, "_store", early):
        yield


@mutant("D3", claims=(_COMMITS,))
def a_refused_script_leaves_new_elements_in_memory() -> Iterator[None]:
    """A script sees its own changes in a collection that other clients see, too. When the script ends, old
    elements get back their values, and new elements stay."""
    commit = QuorumReplication.commit

    def leaving(self: QuorumReplication, transaction: Transaction, *rest: Any) -> Any:
        # The run that follows a refusal would take the elements out again.
        left = transaction.copies.leader_metadata.setdefault(b"", [])
        for record in transaction.changes():
            elements = record.parent.collection if record.parent and not record.initial else None
            if elements and elements.is_shared and elements.visible and record not in elements.unapplied:
                left.append((elements.visible, record.digest, record.name, record.encoded))
        for members, *element in left:
            members.put(*element)
        return commit(self, transaction, *rest)

    with overridden(full_node, "QuorumReplication", commit=leaving):
        yield


@mutant("E4", claims=(_MEMBERS,))
def a_write_is_stored_before_it_is_routed() -> Iterator[None]:
    """A coordinator stores a write, and then finds that too few replicas can be reached. The client is told
    that nothing was done."""

    def apply(batch: columns.Batch, *arguments: Any) -> int:
        routing = bytes(batch.routing)
        refused = [
            i for i in range(batch.count) if (routing[i], batch.status[i]) == (columns.END, columns.FAILED)
        ]
        for index in refused:
            batch.routing[index] = columns.HERE
        last = replica.apply(batch, *arguments)
        for index in refused:
            batch.routing[index], batch.status[index] = columns.END, columns.FAILED
        return last

    with replaced(batch_store, "replica", Shim(replica, apply=apply)):
        yield


@mutant("E4", claims=(_MEMBERS,))
def others_get_what_the_own_disk_refused() -> Iterator[None]:
    """The disk of a coordinator is full. It refuses the write, and sends it to the other replicas all the
    same."""

    fail = refusals.fail_writes

    def keep(batch: columns.Batch, error: Any) -> list[int]:
        sets, offsets = bytes(batch.sets), bytes(batch.set_offsets)
        failed = fail(batch, error)
        batch.sets[:] = sets
        batch.set_offsets[:] = offsets
        return failed

    with replaced(refusals, "fail_writes", keep):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
