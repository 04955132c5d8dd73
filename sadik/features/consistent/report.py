"""Read-only reports on strongly consistent buckets, for explain, metrics, the overview and rebalancing.

``voting.py`` defines ballots, positions and voters. Reported fields and roles call the leader the ``owner``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Literal, NamedTuple

from sadik.features.consistent.bucket import StrongBucket
from sadik.features.consistent.following import Following
from sadik.features.consistent.hard_state import SalvagedPartitions as SalvagedPartitions
from sadik.features.consistent.partition_routes import Role
from sadik.features.consistent.term import Term
from sadik.features.consistent.voting import (
    CONDITIONS,
    INTACT,
    NO_POSITION,
    Ballot,
    Position,
    Voter,
    Voters,
    is_voter,
)

RoleName = Literal["owner", "follower", "candidate", "none"]


class ReplicaState(NamedTuple):
    """One node's state of one partition.

    Attributes:
        role: "owner" is the leader. A candidate holds an election, or waits for a majority to follow.
        promised: The replica accepts no writes under a lower ballot.
        condition: One of ``voting.CONDITIONS``.
        is_voter: The replica's position lists it as a voter, in its current incarnation.
    """

    role: RoleName
    promised: Ballot
    position: Position
    condition: str
    is_voter: bool


class PartitionLeadership(NamedTuple):
    """The leadership of a partition: the newest ballot that the replicas report, with its voters.

    Attributes:
        owner: The ballot's node if it is serving requests as the leader, and otherwise empty.
    """

    owner: str
    ballot: Ballot
    voters: Voters


class RoleSummary(NamedTuple):
    """A summary of one node's roles in one strongly consistent bucket, for metrics and the overview.

    Attributes:
        served: A bitmap of the partitions whose leader this node is or knows. The first byte holds partitions
            0 to 7.
        owned: The number of partitions that this node leads in an open term.
        ownerless: The number of partitions that this node should hold, and for which it knows no leader.
        behind: The number of partitions that this node should hold, and in which it cannot confirm writes.
    """

    bucket: bytes
    served: bytes
    owned: int
    ownerless: int
    behind: int


def state_of(bucket: StrongBucket, partition: int) -> ReplicaState:
    """Return this node's state of one partition."""
    hard_state, role = bucket.hard_state, bucket.roles[partition]
    return ReplicaState(
        _role_name(role),
        hard_state.promised[partition],
        hard_state.cursors[partition].position,
        CONDITIONS[hard_state.conditions[partition]],
        _is_voter(bucket, partition),
    )


def _role_name(role: Role) -> RoleName:
    if isinstance(role, Term) and role.is_open:
        return "owner"
    if isinstance(role, Following):
        return "follower"
    return "none" if role is None else "candidate"


def _is_voter(bucket: StrongBucket, partition: int) -> bool:
    me = Voter(bucket.me, bucket.hard_state.incarnation)
    return is_voter(me, bucket.hard_state.cursors[partition].voters)


def leadership_of(states: Mapping[str, ReplicaState]) -> PartitionLeadership:
    """Derive a partition's leadership from the states of the replicas that have replied."""
    ballot, _, voters = max((state.position for state in states.values()), default=NO_POSITION)
    if (leader_state := states.get(ballot.node)) is not None:
        has_leader = leader_state.role == "owner"
    else:
        # Trust the followers, because this node may be the only one that cannot reach the leader.
        has_leader = any(state.role == "follower" and state.promised == ballot for state in states.values())
    return PartitionLeadership(ballot.node if has_leader else "", ballot, voters)


def summarize_roles(bucket: StrongBucket) -> RoleSummary:
    """Summarize this node's roles in a bucket. Cost: 0.4 ms for 1024 partitions."""
    served = owned = ownerless = behind = 0
    conditions = bucket.hard_state.conditions
    # The routes for forwarded requests have only the leaders that this node is or follows.
    for partition, (known, guessed) in enumerate(
        zip(bucket.routes(is_forwarded=True), bucket.routes(), strict=True)
    ):
        is_assigned = bucket.me in bucket.assigned[partition]
        # A replica has a guessed route only if another replica has reported a leader to it.
        is_served = known is not None or (is_assigned and guessed is not None)
        served |= is_served << partition
        owned += isinstance(known, Term)
        if is_assigned:
            ownerless += not is_served
            behind += known is None or conditions[partition] != INTACT or not _is_voter(bucket, partition)
    bits = served.to_bytes(-(-len(conditions) // 8), "little")
    return RoleSummary(bucket.name, bits, owned, ownerless, behind)


def losses_of(buckets: Iterable[StrongBucket]) -> list[SalvagedPartitions]:
    """Return the recent salvages by this node, each of which is a possible data loss."""
    return [loss for bucket in buckets for loss in bucket.hard_state.recent_losses()]


def without_majority(summaries: Iterable[RoleSummary], partitions: int) -> dict[bytes, list[int]]:
    """Return, by bucket, the partitions for which no reporting node knows a leader."""
    served: dict[bytes, int] = {}
    for summary in summaries:
        served[summary.bucket] = served.get(summary.bucket, 0) | int.from_bytes(summary.served, "little")
    return {
        name: [partition for partition in range(partitions) if not bits >> partition & 1]
        for name, bits in sorted(served.items())
    }


def unready_partition(bucket: StrongBucket) -> int | None:
    """Return a partition that is assigned to this node, but still depends on its old replicas; or None.

    Rebalancing waits until this node has an intact copy, and the leader and the voters are assigned replicas.
    """
    for partition, assigned in enumerate(bucket.assigned):
        if bucket.me not in assigned:
            continue
        voter_sets = bucket.hard_state.cursors[partition].voters
        # There are two sets of voters during a membership change.
        has_final_voters = len(voter_sets) == 1 and {voter.node for voter in voter_sets[0]} == {*assigned}
        # Requests cannot reach a leader that has left the layout.
        has_assigned_leader = bucket.leader_in_role(bucket.roles[partition]) in assigned
        if not (
            has_final_voters and has_assigned_leader and bucket.hard_state.conditions[partition] == INTACT
        ):
            return partition
    return None
