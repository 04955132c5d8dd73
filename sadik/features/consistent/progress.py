"""The leader's bookkeeping of how far each replica has followed its term (``term.py``)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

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
        uncopied: The partitions that the replica still has to copy, as of its last ``Compare``.
        answered: The last round that the replica has acknowledged.
        confirmed: The last round that it acknowledged with all records. Only this counts for a majority.
        silent_since_ns: The time since which an acknowledgement has been outstanding; 0 if none is.
        invite_ns: The replica is not invited again before this time.
    """

    session: ReplicaSession | None = None
    incarnation: int = 0
    is_caught_up: bool = False
    is_full: bool = False
    uncopied: Sequence[int] = ()
    answered: int = 0
    confirmed: int = 0
    silent_since_ns: int = 0
    invite_ns: int = 0


def caught_up_voters(followers: Mapping[NodeId, Follower]) -> list[Voter]:
    """Return the replicas that follow and have finished their state transfer, including the leader."""
    return [
        Voter(node, follower.incarnation) for node, follower in followers.items() if follower.is_caught_up
    ]


def division_of(
    partitions: Sequence[int], voters: Voters, followers: Mapping[NodeId, Follower]
) -> list[list[int]]:
    """Group a term's partitions into those that a majority has, the one being copied, and the rest.

    The majority is completed with the followers that have the fewest partitions left to copy. The result is
    empty if no division would help.

    The one being copied is a group of its own because it is probably large. Its group has a separate
    transfer, so the rest need not wait behind it.
    """
    agreed, lacking = caught_up_voters(followers), dict[int, None]()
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
