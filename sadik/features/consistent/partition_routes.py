"""The routing table of one strongly consistent bucket, which ``bucket.py`` maintains.

A partition's *route* is the open term of this node that runs its requests, or the node to forward them to. A
replica knows the leader from its role. Any other node guesses a replica, which forwards the request to the
leader. A leader change affects few partitions at a time, so only their routes are recomputed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final, Protocol

from sadik.features.consistent.election import Election
from sadik.features.consistent.following import Following
from sadik.features.consistent.term import Term
from sadik.ids import NodeId

_AVOID_NS: Final = 3_000_000_000
"""A replica that has reported no leader is avoided for this long. It repeats the report periodically."""

Role = Term | Following | Election | None
"""This node's role in a partition: leader, follower, candidate or none."""
PartitionRoute = Term | NodeId | None
"""The route of a partition's requests: an open term of this node, another node, or none yet."""


class PartitionRoutesHost(Protocol):
    """The part of ``StrongBucket`` that ``PartitionRoutes`` uses."""

    me: NodeId
    assigned: list[tuple[NodeId, ...]]
    degraded: Collection[NodeId]

    @property
    def roles(self) -> Sequence[Role]: ...

    def is_up(self, node: NodeId) -> bool: ...


class PartitionRoutes:
    """Keeps the route of each partition current.

    Attributes:
        not_serving: The nodes that the view does not count as up, even if they are linked, such as one that
            has just started with an empty disk. The bucket sets this, and must then call ``on_change``.
        is_single: All partitions have the same known route, as of the last ``current``.
    """

    def __init__(self, bucket: PartitionRoutesHost) -> None:
        self.not_serving: Collection[NodeId] = ()
        self.is_single = False
        self._bucket = bucket
        # By partition: the routes that follow from this node's roles, and the same completed with guesses.
        self._known: list[PartitionRoute] = [None] * len(bucket.roles)
        self._guessed = self._known
        # The partitions whose routes must be recomputed.
        self._stale: set[int] = set()
        self._must_check_guesses = False
        # By replica: its partitions that this node does not hold, and its (serves, degraded) at the last
        # guess.
        self._guessed_partitions: dict[NodeId, list[int]] = {}
        self._states: dict[NodeId, tuple[bool, bool]] = {}
        # By partition, a replica that knows the leader.
        self._via: dict[int, NodeId] = {}
        # By replica: until when it is avoided in each partition.
        self._avoided: dict[NodeId, dict[int, int]] = {}

    def current(self, *, is_forwarded: bool) -> list[PartitionRoute]:
        """Return the route of each partition, without guesses for a forwarded request (``is_forwarded``)."""
        if self._must_check_guesses:
            self._find_outdated_guesses()
        if self._stale:
            self._refresh()
        return self._known if is_forwarded else self._guessed

    def on_layout(self) -> None:
        """Invalidate all routes, because the layout has changed the replicas."""
        self._guessed_partitions = {}
        for partition, assigned in enumerate(self._bucket.assigned):
            if self._bucket.me not in assigned:
                for node in assigned:
                    self._guessed_partitions.setdefault(node, []).append(partition)
        self._stale.update(range(len(self._known)))
        self._must_check_guesses = True

    def on_change(self, partitions: Iterable[int]) -> None:
        """Invalidate the routes of partitions whose roles have changed, and recheck the nodes' states."""
        self._stale.update(partitions)
        self._must_check_guesses = True

    def route_via(self, partitions: Iterable[int], node: NodeId | None) -> list[int]:
        """Route partitions via a replica that knows the leader, or via none. Returns those that changed."""
        changed = [partition for partition in partitions if self._via.get(partition) != node]
        for partition in changed:
            if node is None:
                del self._via[partition]
            else:
                self._via[partition] = node
        self._stale.update(changed)
        return changed

    def avoid(self, node: NodeId, partitions: Collection[int], now_ns: int) -> None:
        """Prefer other replicas for the partitions in which a node has reported no leader."""
        self._avoided.setdefault(node, {}).update(dict.fromkeys(partitions, now_ns + _AVOID_NS))
        self._stale.update(partitions)

    def end_avoidance(self, now_ns: int) -> bool:
        """Drop the avoidances that have expired. Returns whether some replica is still avoided."""
        for node, times in list(self._avoided.items()):
            left = self._avoided[node] = {
                partition: at_ns for partition, at_ns in times.items() if at_ns > now_ns
            }
            self._stale.update(times.keys() - left.keys())
            if not left:
                del self._avoided[node]
        return bool(self._avoided)

    def _find_outdated_guesses(self) -> None:
        """Invalidate the guesses that involve a replica whose link or health has changed."""
        self._must_check_guesses = False
        self._stale.update(self._via)
        for node, partitions in self._guessed_partitions.items():
            state = self._serves(node), node in self._bucket.degraded
            if self._states.get(node) != state:
                self._states[node] = state
                self._stale.update(partitions)

    def _refresh(self) -> None:
        """Recompute the stale routes. An unchanged list keeps its identity, which callers cache by."""
        roles, known, guessed = self._bucket.roles, self._known.copy(), self._guessed.copy()
        guesses: dict[object, NodeId | None] = {}
        for partition in self._stale:
            role = roles[partition]
            route = known[partition] = _route_of(role)
            if route is None:
                route = self._via.get(partition)
                if route is None or not self._serves(route):
                    # No replica is known to have a leader. A candidate, or a leader whose term is not open,
                    # then lets requests wait for its own outcome.
                    route = self._guess(partition, guesses) if role is None else None
            guessed[partition] = route
        self._stale.clear()
        self._known = self._known if known == self._known else known
        self._guessed = self._guessed if guessed == self._guessed else guessed
        self.is_single = known[0] is not None and known.count(known[0]) == len(known)

    def _guess(self, partition: int, guesses: dict[object, NodeId | None]) -> NodeId | None:
        """Return the best replica to forward to. ``guesses`` caches results, as many partitions are alike."""
        bucket, assigned = self._bucket, self._bucket.assigned[partition]
        # A replica does not guess. It finds a leader through a ``Join`` or its own election.
        if bucket.me in assigned:
            return None
        avoided = tuple([node for node, times in self._avoided.items() if partition in times])
        if (assigned, avoided) not in guesses:
            guesses[assigned, avoided] = min(
                filter(self._serves, assigned),
                key=lambda node: (node in avoided, node in bucket.degraded),
                default=None,
            )
        return guesses[assigned, avoided]

    def _serves(self, node: NodeId) -> bool:
        return self._bucket.is_up(node) and node not in self.not_serving


def _route_of(role: Role) -> PartitionRoute:
    """Return the route that a role implies. Only a follower and the leader of an open term have one."""
    if isinstance(role, Following):
        return role.leader
    return role if isinstance(role, Term) and role.is_open else None
