"""Bugs in the changes of buckets, users and settings."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext

from msgspec.structs import replace

from sadik.features.access import users
from sadik.members.membership import Membership
from sadik.members.metadata import FieldTimestamps
from sadik.node.buckets import merging
from sadik.node.keyspace import property_changes
from tests.mutants.mutant import mutant, replaced


@mutant("metadata", claims=("test_both_sides_of_a_network_partition_keep_their_changes",))
def the_newest_whole_bucket_record_wins() -> Iterator[None]:
    """A change of one property timestamps all of them, so a stale node undoes changes that it has missed."""
    merge = merging.merged_attributes
    with replaced(
        merging, "merged_attributes", lambda ours, theirs: merge(ours, replace(theirs, timestamps=None))
    ):
        yield


@mutant("users", claims=("test_a_user_stays_removed_after_a_change_at_a_cut_off_node",))
def the_newest_whole_user_record_wins() -> Iterator[None]:
    """A change of a user at a stale node outranks the user's removal."""
    merge = users.UserRegistry._merged
    with replaced(
        users.UserRegistry, "_merged", lambda self, record: merge(self, replace(record, timestamps=None))
    ):
        yield


@mutant("metadata", claims=("test_a_removed_bucket_stays_removed_after_a_change_at_a_cut_off_node",))
def a_removal_begins_no_incarnation() -> Iterator[None]:
    """A later change at a node that has missed a bucket's removal applies to the next bucket of that name."""
    with replaced(
        FieldTimestamps,
        "whole",
        staticmethod(lambda timestamp, begins_incarnation: FieldTimestamps(timestamp)),
    ):
        yield


@mutant("metadata", claims=("test_each_change_has_reached_all_nodes_when_it_returns",))
def a_change_spreads_only_by_gossip() -> Iterator[None]:
    """A change returns before the other nodes have it, so the next one is checked against a stale record."""
    with replaced(Membership, "changing", lambda self, table, key: nullcontext()):
        yield


@mutant("metadata", claims=("test_a_restored_property_loses_to_any_change",))
def a_restore_takes_a_default_for_never_set() -> Iterator[None]:
    """A restore switches eviction on again, although an operator has switched it off since the backup."""
    with replaced(property_changes, "timestamp_of", lambda timestamps, name: 0):
        yield


MUTANTS = (
    the_newest_whole_bucket_record_wins,
    the_newest_whole_user_record_wins,
    a_removal_begins_no_incarnation,
    a_change_spreads_only_by_gossip,
    a_restore_takes_a_default_for_never_set,
)
