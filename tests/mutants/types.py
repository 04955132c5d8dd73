"""Bugs of counters, sets, hashes and sorted sets."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from sadik.api.resp.batching import slow_path
from sadik.comms import mailbox
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import typed, versions
from sadik.node.coordinator import routing_inputs
from sadik.node.coordinator.reads import merged_reads, read_repair
from sadik.node.data import pruning
from sadik.node.data.items import Item, key_bytes
from sadik.node.data.observer import WriteObserver
from sadik.node.data.store import Store
from sadik.node.garbage_collection import collector
from sadik.node.quorums import selection
from sadik.node.repair.hints.handoff import HintedHandoff
from tests.mutants.mutant import mutant, replaced


@mutant("E1", caught_by=("E1",), profiles=("types",))
def a_refused_increment_counts() -> Iterator[None]:
    """INCR writes, and then reads the sum. If both fail, the client gets the error of the read, which says
    that nothing was done. The client tries again, and the increment counts twice."""

    def last(failed: Iterable[Any], *, whole: bool) -> Any:
        return next(iter(failed))

    with replaced(slow_path, "refusal_of_parts", last):
        yield


@mutant("E1", caught_by=("E1",), profiles=("types",))
def an_increment_is_written_again_though_it_counts() -> Iterator[None]:
    """A coordinator learns of a DEL that it had missed, and repeats the increments that the DEL hides. It
    also repeats increments that are newer than the DEL, and these count twice."""
    with replaced(merged_reads, "_series_begins", lambda stored: 0):
        yield


@mutant("H1", caught_by=("H1", "E1", "E2", "C1"), profiles=("types",))
def hints_of_elements_go_nowhere() -> Iterator[None]:
    """Hinted handoff handles only keys. Hints for elements of collections are counted as delivered, and
    dropped."""
    ask = HintedHandoff._push_to

    async def keys_alone(self: Any, to: Any, node: NodeId, items: list[Item]) -> bytes:
        is_key = [key_bytes(name) == len(name) for _, name, _ in items]
        keys = [item for item, own in zip(items, is_key, strict=True) if own]
        status = iter(await ask(self, to, node, keys) if keys else b"")
        return bytes(next(status) if own else 0 for own in is_key)

    with replaced(HintedHandoff, "_push_to", keys_alone):
        yield


@mutant("E1", caught_by=("E1",), profiles=("types",), fast=True)
def totals_replace_each_other() -> Iterator[None]:
    """A counter is merged like a value for which the last writer wins. Of the sums of several nodes only the
    newest is kept."""
    merge = Store._merge

    def newest_only(self: Store, batch: columns.Batch) -> int:
        ticket = merge(self, batch)
        for index in range(batch.count):
            digest = batch.digest(index)
            entries, values = versions.decode(self.sets([digest])[0] or b"")
            totals = sorted(value.stamp for value in values if value.kind == typed.TOTAL)
            if len(totals) > 1:
                left = [value for value in values if value.kind != typed.TOTAL or value.stamp == totals[-1]]
                space = memoryview(batch.spaces).cast("I")[index]
                ticket = self.engine.put(digest, batch.name(index), versions.encode(entries, left), space)
        return ticket

    with replaced(Store, "_merge", newest_only):
        yield


@mutant("E2", caught_by=("E1", "E2"), profiles=("types",))
def an_index_in_memory_misses_the_writes_of_others() -> Iterator[None]:
    """The index of a collection gets the writes of its own node, and not those that come from other
    replicas."""
    merge = Store._merge

    def unnoticed(self: Store, batch: columns.Batch) -> int:
        cache = self.observer
        self.set_observer(WriteObserver())
        try:
            return merge(self, batch)
        finally:
            self.set_observer(cache)

    with replaced(Store, "_merge", unnoticed):
        yield


@mutant("E2", caught_by=("E1", "E2", "C1"), profiles=("ages",))
def a_delete_keeps_no_floor() -> Iterator[None]:
    """The tombstone of a collection is removed as soon as this node has none of its elements. A node that has
    missed the delete still has the elements, and brings them back."""
    collect = collector.prune_string

    def eager(*arguments: Any, **named: Any) -> bytes:
        named["tombstone_horizon"] = named["entry_horizon"] = (1 << 63) - 1
        return collect(*arguments, **named)

    with replaced(collector, "prune_string", eager):
        yield


@mutant("E5", caught_by=("E5",), profiles=("counts",), fast=True)
def any_replica_counts() -> Iterator[None]:
    """Each node that holds a counter adds to it by itself. So clients of several nodes are told the same sum,
    and several of them are told that they were the first."""

    def anywhere(choice: Any, rule: Any) -> Any:
        return selection.coordinators(rule.targets)

    with replaced(routing_inputs.RoutingInputs, "coordinators", anywhere):
        yield


@mutant("E5", caught_by=("E5",), profiles=("counts",), fast=True)
def an_increment_is_answered_with_those_behind_it() -> Iterator[None]:
    """A node adds to a counter again before the other replicas have answered for the first time. The
    replicas merge both increments before they answer, and the first client is told the sum of both."""
    with (
        replaced(mailbox, "_AHEAD_OF", {}),
        replaced(read_repair, "_differs_by_own_writes", lambda *arguments: False),
        replaced(merged_reads, "_without_later_increments", lambda batch, i, merged: merged),
    ):
        yield


@mutant("E1", claims=("test_the_tombstone_of_a_counter_gives_way_to_a_concurrent_renewal",))
def the_tombstone_of_a_counter_has_no_floor() -> Iterator[None]:
    """A counter expires on one side of a network partition. Its tombstone deletes it on the side that has
    kept renewing it."""
    make = pruning._tombstone_of
    with replaced(pruning, "_tombstone_of", lambda *values: make(*values)._replace(metadata=b"")):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
