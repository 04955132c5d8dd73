"""Bugs of membership."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from typing import Any

from sadik.comms.dial import ForeignCallers
from sadik.features.operations.stop_claims import StopClaims
from sadik.ids import NodeId
from sadik.members import proof_record
from sadik.members.commits import Commits
from sadik.members.levels import MemberLevels
from sadik.members.node_changes import NodeChanges
from sadik.members.own_record import OwnRecord
from sadik.members.records import NodeRecordTable
from sadik.members.state import Member
from sadik.node import joining
from tests.mutants.mutant import mutant, replaced


@mutant("Z26", caught_by=("M3",), profiles=("crashes",), fast=True)
def older_records_are_believed() -> Iterator[None]:
    """A stale ring. A node that was down gossips its outdated member records, and the others accept them. So
    an earlier state of a member comes back."""
    begin, join = OwnRecord.__init__, NodeRecordTable._join

    def know_oneself(self: OwnRecord, node_info: Any, table: Any, *rest: Any) -> None:
        table.me = node_info.node
        begin(self, node_info, table, *rest)

    def take(self: Any, records: Iterable[Member]) -> bool:
        received = list(records)
        changed = join(self, received)
        for record in received:
            if record.node != getattr(self, "me", record.node) and self._records[record.node] != record:
                self._records[record.node] = record
                self._export = self._digest = b""
                changed = True
        return changed

    with replaced(OwnRecord, "__init__", know_oneself), replaced(NodeRecordTable, "_join", take):
        yield


@mutant("upgrades", claims=("test_a_restarted_node_knows_the_level_of_a_dead_member",))
def feature_levels_are_not_stored() -> Iterator[None]:
    """A node that restarts during an outage forgets the dead member's version, and refuses new features."""
    with replaced(MemberLevels, "save", lambda self: None):
        yield


@mutant("upgrades", claims=("test_a_dead_member_that_was_downgraded_does_not_count_as_new",))
def a_stored_level_outlives_a_downgrade() -> Iterator[None]:
    """A node trusts the level of a member's earlier run, and uses a feature that the member now lacks."""
    of = MemberLevels.of

    def of_any_run(self: MemberLevels, node: Any, actor: int) -> int | None:
        return of(self, node, self._reports[node].actor if node in self._reports else actor)

    with replaced(MemberLevels, "of", of_any_run):
        yield


@mutant(
    "upgrades", claims=("test_a_node_that_has_purged_during_an_outage_keeps_its_links_after_a_downgrade",)
)
def a_downgrade_hides_a_partial_proof() -> Iterator[None]:
    """A node reads only the field that 0.4.0 leaves out, and refuses a downgraded peer as an old copy."""
    with replaced(proof_record, "_last_number", lambda recorded, partial: max(recorded, partial).number):
        yield


@mutant("membership", claims=("test_a_wiped_founder_without_seeds_rejoins_its_cluster",))
def a_founder_ignores_its_former_peers() -> Iterator[None]:
    """A wiped node without seeds founds a second cluster, although the members of its first one dial it."""
    with replaced(joining, "_rejoin", lambda *arguments: asyncio.sleep(0)):
        yield


@mutant("membership", claims=("test_a_founder_that_missed_its_cluster_reports_the_peers_that_dial_it",))
def dials_of_another_cluster_go_unreported() -> Iterator[None]:
    """A wiped node has founded a second cluster during a network partition, and its doctor reports
    nothing."""
    with replaced(ForeignCallers, "note", lambda self, node: None):
        yield


@mutant("membership", claims=("test_a_change_that_would_copy_to_a_dead_node_is_refused",))
def a_change_that_needs_a_dead_node_is_committed() -> Iterator[None]:
    """An embedded node commits a layout that gives data to a dead node, so its rebalancing never ends."""
    with replaced(NodeChanges, "_check", lambda *arguments: None):
        yield


@mutant(
    "membership",
    claims=(
        "test_force_ends_a_rebalancing_whose_majority_is_lost",
        "test_a_forced_revert_ends_a_rebalancing_whose_majority_is_lost",
    ),
)
def a_forced_revert_needs_a_majority() -> Iterator[None]:
    """A cluster that has lost most of its nodes during a rebalancing can never change its layout again."""
    take_back = Commits.take_back
    with replaced(Commits, "take_back", lambda self, force=False: take_back(self)):
        yield


@mutant("membership", claims=("test_the_deletes_of_a_single_node_stay_final_after_the_cluster_has_grown",))
def a_grown_cluster_forgets_the_purges_of_its_first_node() -> Iterator[None]:
    """A single node purges without a proof. After others have joined, a restore undoes its deletes."""
    with replaced(proof_record.ProofRecord, "raise_horizon", lambda self, timestamp: None):
        yield


@mutant("rolling restarts", claims=("test_simultaneous_hooks_clear_as_many_nodes_as_the_quorums_allow",))
def stop_hooks_ignore_claims() -> Iterator[None]:
    """A hook counts only the nodes that are cleared already, so hooks that start together all pass."""
    stopping = StopClaims.stopping

    def only_cleared(self: StopClaims, terminating: Any, claims_below: Any = None) -> Any:
        return stopping(self, terminating, NodeId(""))

    with replaced(StopClaims, "stopping", only_cleared):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
