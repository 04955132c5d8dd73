"""Bugs of rebalancing under load: how data is copied, and which replicas count meanwhile."""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import versions
from sadik.members import view
from sadik.members.layout import SWITCHED, Layout
from sadik.node import node as assembly
from sadik.node.data.store import Store
from sadik.node.keyspace import property_changes
from sadik.node.rebalancing import service as moves
from sadik.node.rebalancing.cleanup import PartitionCleanup
from sadik.node.rebalancing.copying import PartitionFetcher
from sadik.node.repair.hints.handoff import HintedHandoff
from tests.mutants.mutant import mutant, overridden, replaced

_LOST = ("Q1", "D2", "D6", "C1", "C2", "T1", "Q4")
"""Data that is lost in a rebalancing may violate any of these invariants."""


@mutant(
    "Q1",
    "D2",
    caught_by=_LOST,
    profiles=("moves",),
    claims=("test_each_read_shows_the_last_write_while_two_of_three_replicas_change",),
)
def reads_ask_new_replicas_before_they_are_whole() -> Iterator[None]:
    """A commit makes the new nodes primaries at once, for reads as well. Earlier writes are still on their
    way to these nodes."""

    def clear_caches() -> None:
        for cached in (view.orders_of, view._make_targets, view._have_same_replicas):
            cached.cache_clear()

    clear_caches()
    try:
        with replaced(Layout, "reading", property(lambda self: self)):
            yield
    finally:
        clear_caches()


@mutant(
    "Z8",
    "Q1",
    "D2",
    claims=("test_each_read_shows_the_last_write_while_two_of_three_replicas_change",),
)
def writes_reach_one_of_two_layouts() -> Iterator[None]:
    """riak_kv#1850, for all writes and not only for deletes. During rebalancing, writes go only to the
    replicas that serve reads. So the new replicas miss each write that comes after its partition was
    copied."""
    make = view._make_targets

    def one_layout(*arguments: Any) -> view.Targets:
        return replace(make(*arguments), also=None)

    with replaced(view, "_make_targets", one_layout):
        yield


async def _believe(
    self: PartitionFetcher, n: int, share: Any, sources: Mapping[int, Sequence[NodeId]]
) -> None:
    """Mark every copied partition as compared with all of its sources."""
    for partition in share.copied & sources.keys():
        for node in sources[partition]:
            share.compared.setdefault(node, set()).add(partition)


@mutant(
    "Q1",
    "D2",
    claims=("test_new_replicas_get_the_keys_that_one_old_replica_missed",),
)
def a_copy_is_believed_without_a_comparison() -> Iterator[None]:
    """A new replica copies one old replica, and counts as complete. The old replica had missed a write that
    two others had acknowledged."""
    with replaced(PartitionFetcher, "_compare", _believe):
        yield


@mutant(
    "D2",
    claims=("test_write_survives_an_older_page_that_was_in_flight",),
)
def a_copy_replaces_newer_values() -> Iterator[None]:
    """A new replica copies a partition while clients write. The copied values replace the newer ones."""

    def overwrite(self: Store, batch: columns.Batch) -> int:
        # Remove the local records first, so that the copy is merged with nothing.
        digests = [batch.digest(index) for index in range(batch.count)]
        held = zip(digests, self.sets(digests), strict=True)
        before = array("Q", [versions.fingerprint(digest, stored or b"") for digest, stored in held])
        self.engine.remove_many(digests)
        for n in self.trees.replica_counts if self.trees is not None else ():
            self.trees.update(n, len(digests), b"".join(digests), before, bytes(8 * len(digests)))
        return merge(self, batch)

    merge, take = Store.merge, PartitionFetcher._merge

    def take_whole(self: PartitionFetcher, page: Any) -> int:
        with replaced(Store, "merge", overwrite):
            return take(self, page)

    with replaced(PartitionFetcher, "_merge", take_whole), replaced(PartitionFetcher, "_compare", _believe):
        yield


@mutant(
    "Q1",
    claims=("test_layout_change_waits_for_requests_that_began_before_it",),
)
def a_step_is_reported_while_older_batches_are_under_way() -> Iterator[None]:
    """A node reports that it acts by the new layout as soon as it knows that layout. A write that it sent
    before goes only to the old replicas."""
    with overridden(assembly, "BatchCoordinator", oldest_view=lambda self: self.view.number):
        yield


@mutant(
    "Q1",
    claims=("test_rebalancing_does_not_advance_until_every_node_follows_its_step",),
)
def a_layout_is_settled_before_everybody_has_switched() -> Iterator[None]:
    """The last step of a rebalancing does not wait for nodes that still read from the old replicas. Writes no
    longer go there."""
    waits_for = moves.waits_for

    def hasty(layout: Layout, *arguments: Any) -> str:
        return "" if layout.step == SWITCHED else waits_for(layout, *arguments)

    with replaced(moves, "waits_for", hasty):
        yield


@mutant(
    "Q1",
    claims=("test_rebalancing_does_not_advance_until_every_node_follows_its_step",),
)
def a_step_of_a_move_waits_for_nobody() -> Iterator[None]:
    """Each step of a rebalancing is taken as soon as the new replicas are complete, even if some nodes have
    not heard of the previous step."""
    with replaced(moves, "waits_for", lambda *arguments: ""):
        yield


@mutant(
    "D2",
    "D6",
    claims=("test_replaced_node_hands_off_the_data_that_only_it_has_when_it_returns",),
)
def a_partition_goes_before_a_primary_has_confirmed_it() -> Iterator[None]:
    """Cassandra's cleanup. After a rebalancing, a node drops the partitions that it no longer holds. It does
    not ask whether the new replicas have the data."""

    async def believe(self: PartitionCleanup, page: Any, *arguments: Any) -> Any:
        return np.ones(page.taken, np.bool_)

    with replaced(PartitionCleanup, "_hand_over", believe):
        yield


@mutant(
    "D2",
    claims=("test_node_that_regains_a_key_does_not_supersede_what_it_handed_off",),
)
def an_actor_is_kept_after_giving_back() -> Iterator[None]:
    """A node hands a partition off, gets it back, and writes there under its earlier actor. Its next write
    claims to have seen all writes of that actor."""
    clean_up = PartitionCleanup.clean_up

    async def keep_actor(self: PartitionCleanup, *arguments: Any) -> set[int]:
        self._actor_mark = self._layout_mark()
        return await clean_up(self, *arguments)

    with replaced(PartitionCleanup, "clean_up", keep_actor):
        yield


@mutant(
    "T1",
    claims=("test_tombstone_is_kept_until_the_last_former_replica_has_handed_off",),
)
def deletes_are_forgotten_once_a_layout_is_settled() -> Iterator[None]:
    """An old replica was cut off during a whole rebalancing, and still has its data. When it sends the data
    to the new replicas, they have already purged the tombstones."""
    with replaced(moves.RebalancingService, "is_over", lambda self: True):
        yield


@mutant(
    "Z17",
    claims=("test_hints_for_a_replaced_node_go_to_the_new_replicas",),
)
def hints_go_to_a_node_that_has_left() -> Iterator[None]:
    """Scylla#20558. A hint is delivered to its target, which is no longer a replica. The current replicas
    never get the write."""
    send = HintedHandoff._send

    async def stubborn(self: Any, to: Any, parcel: Any) -> Any:
        primaries_of = self._primaries_of
        self._primaries_of = lambda digest, name: [to.owner]
        try:
            return await send(self, to, parcel)
        finally:
            self._primaries_of = primaries_of

    with replaced(HintedHandoff, "_send", stubborn):
        yield


@mutant("D2", claims=("test_n_does_not_change_while_the_bucket_is_rebalanced",))
def n_changes_while_its_bucket_moves() -> Iterator[None]:
    """A change of N needs no rebalancing if the old layout has no room for another replica. It is accepted
    although the layout is changing."""
    with replaced(property_changes, "changing_partitions", lambda layout, change: ()):
        yield


@mutant("D2", claims=("test_rebalancing_copies_a_bucket_whose_n_was_changed_concurrently",))
def a_move_misses_a_bucket_with_a_new_n() -> Iterator[None]:
    """A new replica fetches buckets by their N. One whose N changes meanwhile is in none of the copies."""
    with replaced(moves.RebalancingService, "_fetch_again", lambda self: None):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
