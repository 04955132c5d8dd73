"""The protocol of strongly consistent buckets: vocabulary, invariants, and the rules as pure functions.

Purpose: each partition has a single history of writes, so that all requests are linearizable. One replica is
the leader, elected under a *ballot* (Raft's term number, Paxos's proposal number), and orders its writes by
increasing timestamps. A *position* in the history is a ballot and a timestamp, like Raft's term and log
index. It also lists the *voters*, a majority of which must confirm each write. A *copy* is one replica's
records of one partition. A *term* is the leadership of one node over some partitions under one ballot
(``term.py``).

Messages (``messages.py``):

- Election: a candidate sends ``Poll`` to the replicas, first as a pre-vote and then with a ballot to promise.
- Replication: the leader invites followers with ``Join``, and sends its writes in ``Round`` messages. The
  followers acknowledge both with ``Confirm``.
- State transfer: a candidate or follower with an outdated copy sends ``Compare``, and gets ``Differences``.

States: a replica has one of four roles in each partition. ``bucket.py`` makes the transitions.

from       to         when
vacant     candidate  its election timer fires (``election_schedule.py``)
candidate  leader     a majority has promised its ballot, and it has copied the best copy (``election.py``)
candidate  vacant     the election fails
any        follower   a leader sends ``Join`` with a ballot that is at least the promised one
leader     vacant     it has no majority, hands over to the preferred leader, or shuts down
follower   vacant     the leader ends the session, or the link to it breaks (``following.py``)
any        vacant     it promises a higher ballot

Invariants:

- A replica that has *promised* a ballot accepts no writes under a lower one.
- An intact copy holds exactly the records that the leader had at one position.
- A new leader starts from a copy that has every confirmed write. A copy qualifies if a majority of its voters
  report its position or an earlier one, because each confirmed write is at one of them (``source_of``). Only
  the loss of data at a majority forces an exception (``last_resort``).
- A reply waits until a majority has confirmed a round that began after the request ran.
- A replica that may have lost a promise or a write no longer counts as the same voter (``Voter``).

Source: Viewstamped Replication (Oki and Liskov, 1988) for leader changes, and Raft (Ongaro and Ousterhout,
2014) for changes of the voters. Different here: replicas keep no log, and compare their records instead.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from sadik.ids import NodeId

INCOMPLETE, UNVERIFIED, MIXED, INTACT = range(4)
"""The conditions of a replica's copy of a partition, from worst to best.

- ``INCOMPLETE``: The copy is being filled for the first time, or emptied.
- ``UNVERIFIED``: It may have lost records.
- ``MIXED``: It has lost no records, but some are from a later position.
- ``INTACT``: It is known to have exactly the records of its position.
"""
CONDITIONS: Final = ("incomplete", "doubted", "mixed", "sound")
"""By condition, its name in the HTTP API, which calls UNVERIFIED ``doubted`` and INTACT ``sound``."""


class Ballot(NamedTuple):
    """A node's claim to lead partitions. The higher ballot wins. ``run`` differs after each restart."""

    number: int
    node: NodeId
    run: int


NO_BALLOT: Final = Ballot(0, NodeId(""), 0)


class Voter(NamedTuple):
    """A voting replica. It gets a new ``incarnation`` when it may have lost a promise or a write."""

    node: NodeId
    incarnation: int


Voters = tuple[tuple[Voter, ...], ...]
"""One set of voters, or the old and the new set during a membership change (joint consensus)."""


class Position(NamedTuple):
    """A point in the history of a partition. Later points compare greater.

    ``voters`` never decides a comparison: a change of the voters is a write with its own timestamp, so equal
    ballots and timestamps imply equal voters.
    """

    ballot: Ballot
    stamp: int
    voters: Voters


NO_POSITION: Final = Position(NO_BALLOT, 0, ())
"""The position of a replica that has never had a copy."""


class Copy(NamedTuple):
    """One replica's state of a partition.

    Attributes:
        promised: The replica accepts no writes under a lower ballot.
        condition: One of the conditions above, such as ``INTACT``.
        changed: The records have not changed since this timestamp.
        leader: The leader whose writes the replica currently accepts; empty if there is none.
    """

    incarnation: int
    promised: Ballot
    position: Position
    condition: int
    changed: int
    leader: NodeId


def is_majority(voters: Voters, agreed: Collection[Voter]) -> bool:
    """Return True if more than half of each set of voters has agreed."""
    return bool(voters) and all(
        2 * sum(voter in agreed for voter in voter_set) > len(voter_set) for voter_set in voters
    )


def is_voter(voter: Voter, voters: Voters) -> bool:
    """Return True if a replica votes in its current incarnation. Either set of a membership change counts."""
    return any(voter in voter_set for voter_set in voters)


def nodes_of(voters: Voters) -> list[NodeId]:
    return list(dict.fromkeys(voter.node for voter_set in voters for voter in voter_set))


def source_of(copies: Mapping[NodeId, Copy], me: NodeId, worst: int = INTACT) -> NodeId | None:
    """Return the replica whose copy must have all confirmed writes; None if these copies prove none.

    Args:
        worst: The worst condition that the copy may have.
    """
    states = [
        (node, copy.incarnation, copy.position, copy.condition >= worst) for node, copy in copies.items()
    ]
    return _source_among(tuple(states), me)


@lru_cache(maxsize=256)
def _source_among(states: tuple[tuple[NodeId, int, Position, bool], ...], me: NodeId) -> NodeId | None:
    """Compute ``source_of``, with a cache because hundreds of partitions of a term share their states."""
    eligible = {node: position for node, _, position, is_eligible in states if is_eligible}
    if not eligible:
        return None
    source = max(eligible, key=lambda node: (eligible[node], node == me))
    best = eligible[source]
    # Each confirmed write is at a majority, so a voter of any other majority has it. A voter that is ahead of
    # the source does not count, even if its own copy is damaged, because its later writes may be confirmed
    # ones. A wiped replica does not count either: its new incarnation is not among the voters.
    agreed = [Voter(node, incarnation) for node, incarnation, position, _ in states if position <= best]
    return source if is_majority(best.voters, agreed) else None


def last_resort(copies: Mapping[NodeId, Copy], me: NodeId) -> NodeId:
    """Choose the best remaining copy, when all members have replied and ``source_of`` finds none.

    A mixed copy has all confirmed writes if a majority of its voters report its position or an earlier one.
    Without such a copy the partition is new, or a majority of its voters has lost data.
    """

    def worth(node: NodeId) -> tuple[bool, Position, int, bool]:
        copy = copies[node]
        return copy.condition != INCOMPLETE, copy.position, copy.condition, node == me

    return source_of(copies, me, MIXED) or max(copies, key=worth)


def is_superseded(own: Position, copies: Mapping[NodeId, Copy], me: NodeId) -> bool:
    """Return True if this node may remove its copy, which has the position ``own``.

    The node must no longer be a voter, and a majority of the voters must have intact copies at that position
    or a later one.

    Otherwise this copy or its vote may be needed in the next election. Only replicas that report the same
    voters count together, because a position's majority is defined by its own voters.
    """
    intact = {
        node: copy for node, copy in copies.items() if copy.condition == INTACT and copy.position >= own
    }
    for voters in {copy.position.voters for copy in intact.values()}:
        agreed = [
            Voter(node, copy.incarnation) for node, copy in intact.items() if copy.position.voters == voters
        ]
        if me not in nodes_of(voters) and is_majority(voters, agreed):
            return True
    return False


def is_unchanged(position: Position, base: Position, changed: int) -> bool:
    """Return True if an intact copy at ``position`` equals a second copy that has passed through ``base``.

    If so, it needs no state transfer. Each of the three conditions excludes a way in which they can differ:

    - Under another ballot, the first copy may have unconfirmed writes of a deposed leader.
    - Before ``changed``, it lacks the last change of the second copy.
    - After ``base``, it may have writes that the second copy never received.

    Args:
        changed: The timestamp of the last change in the second copy.
    """
    return position.ballot == base.ballot and changed <= position.stamp <= base.stamp
