"""A leader's decisions to change its voters, or to hand over to another leader. ``term.py`` applies them.

``assigned`` lists the replicas according to the layout, with the preferred leader first. ``caught_up`` lists
the replicas that follow the leader and have all its records, including the leader. ``voters`` is one set of
voters, or the old and the new set during a membership change (Raft's joint consensus).

A ``Voter`` is a node with its *incarnation*, a random number that changes when the node may have lost data. A
new incarnation is a new voter, so it takes a membership change even if the layout is the same.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from sadik.features.consistent.voting import Voter, Voters, is_majority
from sadik.ids import NodeId

_UNKNOWN_INCARNATION: Final = 0
"""No caught-up replica has this incarnation, so ``next_voters`` begins no change until that node follows."""


def wanted_voters(
    voters: Voters, assigned: Sequence[NodeId], caught_up: Sequence[Voter]
) -> tuple[Voter, ...]:
    """Return the set of voters that the layout asks for.

    Each node gets the incarnation with which it is caught up, or else the one that it has in the newest set
    of voters. Without either it gets ``_UNKNOWN_INCARNATION``.
    """
    incarnations = dict(voters[-1]) | dict(caught_up)
    return tuple(sorted(Voter(node, incarnations.get(node, _UNKNOWN_INCARNATION)) for node in assigned))


def next_voters(voters: Voters, assigned: Sequence[NodeId], caught_up: Sequence[Voter]) -> Voters | None:
    """Return the voters after the next step of a membership change; None if no step is possible or needed.

    The voters go from the old set to both sets, and then to the new set. A new voter first copies all
    records. The change begins only if a majority of the new set follows, because from then on each round
    needs that majority too, and the term would close without it.

    Precondition: the round that carried ``voters`` is confirmed, by a majority of each of its sets. Otherwise
    the old and the new set could each elect a leader. ``Term.on_tick`` checks ``_are_voters_confirmed``.
    """
    if len(voters) > 1:
        _, new = voters
        return (new,)
    (old,) = voters
    new = wanted_voters(voters, assigned, caught_up)
    have_newcomers_copied = {*new} <= {*old, *caught_up}
    if new != old and have_newcomers_copied and is_majority((new,), caught_up):
        return old, new
    return None


def has_successor(
    me: NodeId,
    voters: Voters,
    assigned: Sequence[NodeId],
    caught_up: Sequence[Voter],
    degraded: Collection[NodeId],
) -> bool:
    """Return True if this leader should step down for a replica that is *able*: caught up and not degraded.

    An able leader gives way only to the preferred replica. A degraded or unassigned one gives way to any.
    """
    # Finish the membership change first, because a replica that is not a voter starts no ballot.
    if voters != (wanted_voters(voters, assigned, caught_up),):
        return False
    following = {voter.node for voter in caught_up}
    able = [node for node in assigned if node in following and node not in degraded]
    if not able or able[0] == me:
        return False
    return able[0] == assigned[0] or me not in able
