"""The node or the term that takes the requests of each partition of one exact bucket.

A replica knows the owner from its role. Any other node guesses a replica, which passes the request on.
A change of owners moves few partitions at a time, so only their routes are computed again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final, Protocol

from sadik.features.consistent.following import Following
from sadik.features.consistent.term import Term
from sadik.ids import NodeId

_AVOID_NS: Final = 3_000_000_000
"""A replica that has found no owner is avoided for this long. It says so again with its chores."""

PartitionRoute = Term | NodeId | None
"""The route of a partition's requests: an open term of this node, another node, or none yet."""


class PlacesHost(Protocol):
    """The part of ``ExactBucket`` that ``Places`` uses."""

    me: NodeId
    wanted: list[tuple[NodeId, ...]]
    degraded: Collection[NodeId]

    @property
    def roles(self) -> Sequence[object]: ...

    def is_up(self, node: NodeId) -> bool: ...


class Places:
    """Keeps the route of each partition current.

    Attributes:
        down: The nodes that serve no requests. A node with an empty disk has links before it does.
        is_single: All partitions have the same known route, as of the last ``current``.
    """

    def __init__(self, bucket: PlacesHost) -> None:
        self.down: Collection[NodeId] = ()
        self.is_single = False
        self._bucket = bucket
        self._known: list[PartitionRoute] = [None] * len(bucket.roles)
        self._guessed = self._known
        self._stale: set[int] = set()
        self._has_news = False
        # By replica: its partitions of which this node is no replica, and its state at the last guess.
        self._foreign: dict[NodeId, list[int]] = {}
        self._states: dict[NodeId, tuple[bool, bool]] = {}
        # By partition, a replica that knows the owner.
        self._via: dict[int, NodeId] = {}
        # By replica: until when it is avoided in each partition.
        self._avoided: dict[NodeId, dict[int, int]] = {}

    def current(self, is_passed: bool) -> list[PartitionRoute]:
        """The routes by partition, with guesses unless the request ``is_passed`` from another node."""
        if self._has_news:
            self._find_outdated_guesses()
        if self._stale:
            self._refresh()
        return self._known if is_passed else self._guessed

    def on_layout(self) -> None:
        """The wanted replicas have changed."""
        self._foreign = {}
        for partition, wanted in enumerate(self._bucket.wanted):
            for node in () if self._bucket.me in wanted else wanted:
                self._foreign.setdefault(node, []).append(partition)
        self._stale.update(range(len(self._known)))
        self._has_news = True

    def on_change(self, partitions: Iterable[int]) -> None:
        """The roles in some partitions have changed, and perhaps the state of a node."""
        self._stale.update(partitions)
        self._has_news = True

    def pass_by(self, partitions: Iterable[int], node: NodeId | None) -> list[int]:
        """Name a replica that knows the owner of some partitions, or none. Returns those that change."""
        changed = [one for one in partitions if self._via.get(one) != node]
        for partition in changed:
            if node is None:
                del self._via[partition]
            else:
                self._via[partition] = node
        self._stale.update(changed)
        return changed

    def avoid(self, node: NodeId, partitions: Collection[int], now_ns: int) -> None:
        """Prefer other replicas in the partitions in which a node has found no owner."""
        self._avoided.setdefault(node, {}).update(dict.fromkeys(partitions, now_ns + _AVOID_NS))
        self._stale.update(partitions)

    def end_avoidance(self, now_ns: int) -> bool:
        """Use the replicas again whose time is over. Returns whether some are still avoided."""
        for node, times in list(self._avoided.items()):
            left = self._avoided[node] = {one: at_ns for one, at_ns in times.items() if at_ns > now_ns}
            self._stale.update(times.keys() - left.keys())
            if not left:
                del self._avoided[node]
        return bool(self._avoided)

    def _find_outdated_guesses(self) -> None:
        self._has_news = False
        self._stale.update(self._via)
        for node, partitions in self._foreign.items():
            state = self._serves(node), node in self._bucket.degraded
            if self._states.get(node) != state:
                self._states[node] = state
                self._stale.update(partitions)

    def _refresh(self) -> None:
        """Make new lists. An equal one stays the old object, because callers keep tables for it."""
        roles, known, guessed = self._bucket.roles, self._known.copy(), self._guessed.copy()
        guesses: dict[object, NodeId | None] = {}
        for partition in self._stale:
            role = roles[partition]
            place = known[partition] = None if role is None else _place_of(role)
            if place is None:
                place = self._via.get(partition)
                if place is None or not self._serves(place):
                    place = self._guess(partition, guesses) if role is None else None
            guessed[partition] = place
        self._stale.clear()
        self._known = self._known if known == self._known else known
        self._guessed = self._guessed if guessed == self._guessed else guessed
        self.is_single = known[0] is not None and known.count(known[0]) == len(known)

    def _guess(self, partition: int, guesses: dict[object, NodeId | None]) -> NodeId | None:
        """The best replica to ask. ``guesses`` has the earlier results, as many partitions are alike."""
        bucket, wanted = self._bucket, self._bucket.wanted[partition]
        if bucket.me in wanted:
            return None
        avoided = tuple([node for node, times in self._avoided.items() if partition in times])
        if (wanted, avoided) not in guesses:
            guesses[wanted, avoided] = min(
                filter(self._serves, wanted),
                key=lambda node: (node in avoided, node in bucket.degraded),
                default=None,
            )
        return guesses[wanted, avoided]

    def _serves(self, node: NodeId) -> bool:
        return self._bucket.is_up(node) and node not in self.down


def _place_of(role: object) -> PartitionRoute:
    if isinstance(role, Following):
        return role.owner
    return role if isinstance(role, Term) and role.is_open else None
