"""A leader's decisions to change its voters, or to hand over to another leader. ``term.py`` applies them.

``assigned`` lists the replicas according to the layout, with the preferred leader first. ``caught_up`` lists
the replicas that follow the leader and have all its records, including the leader. ``voters`` is one set of
voters, or the old and the new set during a membership change (Raft's joint consensus).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from sadik.features.consistent.voting import Voter, Voters, is_majority
from sadik.ids import NodeId


def wanted_voters(
    voters: Voters, assigned: Sequence[NodeId], caught_up: Sequence[Voter]
) -> tuple[Voter, ...]:
    """Return the assigned replicas as voters, with their incarnations as followers or else as voters."""
    incarnations = dict(voters[-1]) | dict(caught_up)
    return tuple(sorted(Voter(node, incarnations.get(node, 0)) for node in assigned))


def next_voters(voters: Voters, assigned: Sequence[NodeId], caught_up: Sequence[Voter]) -> Voters | None:
    """Return the voters after the next step of a membership change; None if no step is possible or needed.

    The voters go from the old set to both sets, and then to the new set. A new voter first copies all
    records. The change begins only if a majority of the new set follows, because from then on each round
    needs that majority too, and the term would close without it.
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
    """Return True if the preferred replica can lead, or any can while this node is degraded or unassigned."""
    # Finish the membership change first, because a replica that is not a voter starts no ballot.
    if voters != (wanted_voters(voters, assigned, caught_up),):
        return False
    following = {voter.node for voter in caught_up}
    able = [node for node in assigned if node in following and node not in degraded]
    if not able or able[0] == me:
        return False
    return able[0] == assigned[0] or me not in able
