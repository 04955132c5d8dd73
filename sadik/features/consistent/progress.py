"""The leader's bookkeeping of how far each replica has followed its term (``term.py``).

A *round* is one numbered message from the leader to its followers, with the writes since the last one.
``Voters`` is one set of voters, or two during a membership change. A majority is then needed in each. The
lists of replicas below also have those that do not vote, which ``is_majority`` ignores.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from sadik.errors import QuorumMissed
from sadik.features.consistent.sessions import ReplicaSession
from sadik.features.consistent.voting import Voter, Voters, is_majority
from sadik.ids import NodeId


@dataclass(slots=True)
class Follower:
    """The leader's view of one replica (Raft's progress). The leader also keeps one for itself.

    Attributes:
        session: None while the replica does not follow.
        incarnation: 0 until the replica has answered.
        is_caught_up: The replica follows, and has all records.
        is_full: The replica is at its memory limit, as of its last acknowledgement.
        uncopied: The partitions that the replica still has to copy, as of its last ``Compare``. It copies
            them in this order.
        answered_round: The last round that it has acknowledged, even while copying. It shows liveness.
        confirmed_round: The last round that it acknowledged with all records. Only this counts as a vote.
        silent_since_ns: The time since which an acknowledgement has been outstanding; 0 if none is.
        invite_at_ns: The replica is not invited again before this time.
    """

    session: ReplicaSession | None = None
    incarnation: int = 0
    is_caught_up: bool = False
    is_full: bool = False
    uncopied: Sequence[int] = ()
    answered_round: int = 0
    confirmed_round: int = 0
    silent_since_ns: int = 0
    invite_at_ns: int = 0


def caught_up_voters(followers: Mapping[NodeId, Follower]) -> list[Voter]:
    """Return the replicas that follow and have finished their state transfer, including the leader."""
    return [
        Voter(node, follower.incarnation) for node, follower in followers.items() if follower.is_caught_up
    ]


def copying_voters(followers: Mapping[NodeId, Follower]) -> list[Voter]:
    """Return the replicas that have accepted their invitation, but have not finished their state transfer."""
    return [
        Voter(node, follower.incarnation)
        for node, follower in followers.items()
        if follower.session and follower.answered_round and not follower.is_caught_up
    ]


def _confirmed_by(voter: Voter, followers: Mapping[NodeId, Follower]) -> int:
    """Return the last round that a voter has confirmed. Another incarnation of its node does not count."""
    follower = followers[voter.node]  # ``Term`` keeps an entry for each voter.
    return follower.confirmed_round if follower.incarnation == voter.incarnation else 0


def _round_of_set(voter_set: Sequence[Voter], followers: Mapping[NodeId, Follower]) -> int:
    rounds = sorted([_confirmed_by(voter, followers) for voter in voter_set])
    # More than half of the sorted values are at or above the lower median.
    return rounds[(len(rounds) - 1) // 2]


def majority_round(voters: Voters, followers: Mapping[NodeId, Follower]) -> int:
    """Return the last round that a majority of each voter set has confirmed."""
    return min([_round_of_set(voter_set, followers) for voter_set in voters])


def quorum_error(voters: Voters, followers: Mapping[NodeId, Follower], why: str) -> QuorumMissed:
    """Return the error for unconfirmed requests, which names the voters that hold up the next round.

    That is the first round without a majority, which may not have been sent yet. During a membership change,
    the error describes the set that is further behind.
    """
    voter_set = min(voters, key=lambda candidate: _round_of_set(candidate, followers))
    reached = _round_of_set(voter_set, followers)
    behind = [voter.node for voter in voter_set if _confirmed_by(voter, followers) <= reached]
    reasons = tuple(
        (
            str(node),
            "it has not confirmed" if followers[node].is_caught_up else "it is not following the leader",
        )
        for node in behind
    )
    return QuorumMissed(
        f"no majority of the partition's replicas has confirmed: {why}",
        required=len(voter_set) // 2 + 1,
        received=len(voter_set) - len(behind),
        reasons=reasons,
    )


def split_groups(
    partitions: Sequence[int], voters: Voters, followers: Mapping[NodeId, Follower]
) -> list[list[int]]:
    """Group a term's partitions into those that a majority has, the one being copied, and the rest.

    The caught-up replicas must not be a majority yet. The followers with the fewest partitions left to copy
    make up the rest of the majority. The result is empty if splitting the term would not help.

    The one being copied is a group of its own because it is probably large. Its group has a separate
    transfer, so the rest need not wait behind it.
    """
    agreed = caught_up_voters(followers)
    lacking: dict[int, None] = {}  # A set in copy order.
    copying = [(node, follower) for node, follower in followers.items() if follower.uncopied]
    for node, follower in sorted(copying, key=lambda pair: len(pair[1].uncopied)):
        agreed.append(Voter(node, follower.incarnation))
        lacking |= dict.fromkeys(follower.uncopied)
        if is_majority(voters, agreed):
            of_term = set(partitions)
            ready = [partition for partition in partitions if partition not in lacking]
            late = [partition for partition in lacking if partition in of_term]
            groups = [group for group in (ready, late[:1], late[1:]) if group]
            return groups if len(groups) > 1 else []
    return []
