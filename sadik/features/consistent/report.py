"""The state of exact buckets for explain, metrics and the overview. Nothing here changes that state."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Literal, NamedTuple

from sadik.features.consistent.bucket import ExactBucket
from sadik.features.consistent.following import Following
from sadik.features.consistent.hard_state import SalvagedPartitions as SalvagedPartitions
from sadik.features.consistent.term import Term
from sadik.features.consistent.voting import CONDITIONS, NOWHERE, SOUND, Ballot, Position, Voter, Voters

Role = Literal["owner", "follower", "candidate", "none"]


class ReplicaState(NamedTuple):
    """One node's state of one partition.

    Attributes:
        role: A candidate holds an election, or waits for a majority to follow.
        promised: The replica takes no writes under a lower ballot.
        condition: One of ``voting.CONDITIONS``.
        is_voter: The replica's position names it as a voter, in its present incarnation.
    """

    role: Role
    promised: Ballot
    position: Position
    condition: str
    is_voter: bool


class PartitionOwnership(NamedTuple):
    """The newest ballot of a partition that some replicas know, with its voters.

    Attributes:
        owner: The node of the ballot, if it runs requests. Otherwise empty.
    """

    owner: str
    ballot: Ballot
    voters: Voters


class RoleSummary(NamedTuple):
    """A summary of one node's roles in one exact bucket, for metrics and the overview.

    Attributes:
        served: A bit for each partition whose owner this node is, or knows. The first byte has 0 to 7.
        owned: The number of partitions whose requests run here.
        ownerless: The number of partitions that this node should hold, and that are not served.
        behind: The number of partitions that this node should hold, and in which it cannot confirm writes.
    """

    bucket: bytes
    served: bytes
    owned: int
    ownerless: int
    behind: int


def state_of(bucket: ExactBucket, partition: int) -> ReplicaState:
    hard_state, role = bucket.hard_state, bucket.roles[partition]
    name: Role = "none" if role is None else "follower" if isinstance(role, Following) else "candidate"
    return ReplicaState(
        "owner" if isinstance(role, Term) and role.is_open else name,
        hard_state.promised[partition],
        hard_state.cursors[partition].position,
        CONDITIONS[hard_state.conditions[partition]],
        _is_voter(bucket, partition),
    )


def _is_voter(bucket: ExactBucket, partition: int) -> bool:
    me = Voter(bucket.me, bucket.hard_state.incarnation)
    return any(me in voters for voters in bucket.hard_state.cursors[partition].voters)


def ownership_of(states: Mapping[str, ReplicaState]) -> PartitionOwnership:
    """The ownership of a partition, by the states of the replicas that have answered."""
    ballot, _, voters = max((one.position for one in states.values()), default=NOWHERE)
    if (own := states.get(ballot.node)) is not None:
        has_owner = own.role == "owner"
    else:
        # The asking node may be the only one that does not reach the owner.
        has_owner = any(one.role == "follower" and one.promised == ballot for one in states.values())
    return PartitionOwnership(ballot.node if has_owner else "", ballot, voters)


def summarize_roles(bucket: ExactBucket) -> RoleSummary:
    """Summarize this node's roles in a bucket. Cost: 0.4 ms for 1024 partitions."""
    served = owned = ownerless = behind = 0
    conditions = bucket.hard_state.conditions
    for partition, (known, guessed) in enumerate(
        zip(bucket.places(is_passed=True), bucket.places(), strict=True)
    ):
        is_wanted = bucket.me in bucket.wanted[partition]
        # A replica has a guess only if another replica has told it of an owner.
        is_served = known is not None or (is_wanted and guessed is not None)
        served |= is_served << partition
        owned += isinstance(known, Term)
        if is_wanted:
            ownerless += not is_served
            behind += known is None or conditions[partition] != SOUND or not _is_voter(bucket, partition)
    bits = served.to_bytes(-(-len(conditions) // 8), "little")
    return RoleSummary(bucket.name, bits, owned, ownerless, behind)


def losses_of(buckets: Iterable[ExactBucket]) -> list[SalvagedPartitions]:
    return [loss for bucket in buckets for loss in bucket.hard_state.recent_losses()]


def without_majority(standings: Iterable[RoleSummary], partitions: int) -> dict[bytes, list[int]]:
    """By bucket, the partitions for which no reporting node knows an owner."""
    served: dict[bytes, int] = {}
    for one in standings:
        served[one.bucket] = served.get(one.bucket, 0) | int.from_bytes(one.served, "little")
    return {
        name: [one for one in range(partitions) if not bits >> one & 1]
        for name, bits in sorted(served.items())
    }
