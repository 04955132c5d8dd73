"""The rules that make one history of a partition, as pure functions.

Each owner has a *ballot*, and numbers its writes by rising stamps. A replica always holds the owner's records
as they were at one *position*, which is a ballot and a stamp. A position also names the *voters*, whose
majority confirms writes. A new owner starts from a copy that a majority of its voters is not ahead of, so the
copy has every confirmed write.

Source: Viewstamped Replication (Oki and Liskov, 1988) for the change of owners, and Raft (Ongaro and
Ousterhout, 2014) for the change of voters. Different here: replicas keep no log, and compare their records.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from sadik.ids import NodeId

INCOMPLETE, DOUBTED, MIXED, SOUND = range(4)
"""The conditions of a copy, the worst first.

Only a sound copy is known to have exactly the records of its position. A mixed copy has lost none, but some
are from a later position. A doubted copy may have lost some. An incomplete copy is being filled for the first
time, or emptied.
"""
CONDITIONS: Final = ("incomplete", "doubted", "mixed", "sound")


class Ballot(NamedTuple):
    """The right of one run of a node to own partitions. The higher ballot wins."""

    number: int
    node: NodeId
    run: int


NO_BALLOT: Final = Ballot(0, NodeId(""), 0)


class Voter(NamedTuple):
    """A replica. It gets a new ``incarnation`` when it may have forgotten a promise or a write."""

    node: NodeId
    incarnation: int


Voters = tuple[tuple[Voter, ...], ...]
"""One set of voters, or the old and the new set while the replicas change."""


class Position(NamedTuple):
    """A point in the history of a partition. Later points compare greater."""

    ballot: Ballot
    stamp: int
    voters: Voters


NOWHERE: Final = Position(NO_BALLOT, 0, ())


class Copy(NamedTuple):
    """One replica's state of a partition.

    Attributes:
        promised: The replica takes no writes under a lower ballot.
        changed: The records have not changed since this stamp.
        owner: The node whose writes the replica takes now; empty if there is none.
    """

    incarnation: int
    promised: Ballot
    position: Position
    condition: int
    changed: int
    owner: NodeId


def is_majority(voters: Voters, agreed: Collection[Voter]) -> bool:
    """Whether more than half of each set of voters has agreed."""
    return bool(voters) and all(2 * sum(voter in agreed for voter in one) > len(one) for one in voters)


def nodes_of(voters: Voters) -> list[NodeId]:
    return list(dict.fromkeys(voter.node for one in voters for voter in one))


def source_of(copies: Mapping[NodeId, Copy], me: NodeId, worst: int = SOUND) -> NodeId | None:
    """The replica whose copy surely has all confirmed writes; None if these replicas cannot tell.

    Args:
        worst: The worst condition that the copy may have.
    """
    states = [(node, one.incarnation, one.position, one.condition >= worst) for node, one in copies.items()]
    return _source_among(tuple(states), me)


@lru_cache(maxsize=256)
def _source_among(states: tuple[tuple[NodeId, int, Position, bool], ...], me: NodeId) -> NodeId | None:
    """The partitions of one term have the same states, so an election asks the same hundreds of times."""
    able = {node: position for node, _, position, is_able in states if is_able}
    if not able:
        return None
    source = max(able, key=lambda node: (able[node], node == me))
    best = able[source]
    agreed = [Voter(node, incarnation) for node, incarnation, position, _ in states if position <= best]
    return source if is_majority(best.voters, agreed) else None


def last_resort(copies: Mapping[NodeId, Copy], me: NodeId) -> NodeId:
    """The best copy that is left, if all members have answered and ``source_of`` finds none.

    A mixed copy that a majority is not ahead of has all confirmed writes. Without such a copy the partition
    is new, or a majority of its voters has lost data.
    """

    def worth(node: NodeId) -> tuple[bool, Position, int, bool]:
        copy = copies[node]
        return copy.condition != INCOMPLETE, copy.position, copy.condition, node == me

    return source_of(copies, me, MIXED) or max(copies, key=worth)


def is_overtaken(own: Position, copies: Mapping[NodeId, Copy], me: NodeId) -> bool:
    """Return True if this node may remove its copy, which has the position ``own``.

    The node must be no voter any more. A majority of the voters must have sound copies at that position, or
    at a later one.
    """
    sound = {node: copy for node, copy in copies.items() if copy.condition == SOUND and copy.position >= own}
    return any(
        me not in nodes_of(voters := copy.position.voters)
        and is_majority(
            voters,
            [Voter(node, one.incarnation) for node, one in sound.items() if one.position.voters == voters],
        )
        for copy in sound.values()
    )


def is_unchanged(theirs: Position, base: Position, changed: int) -> bool:
    """Whether a sound copy at ``theirs`` has the records of a copy that has passed through ``base``.

    Args:
        changed: The stamp of the last change in the second copy.
    """
    return theirs.ballot == base.ballot and changed <= theirs.stamp <= base.stamp
