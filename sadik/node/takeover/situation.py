"""The input of a takeover step: what this node knows about itself and its links.

Takeover sorts the other nodes of the layout into these sets. Each node does so for itself.

| term | the node ... |
|---|---|
| up, down | has a link to this node, has gossiped on it and has not said that it stops; or else it is down |
| silent | is up, and a reply is a little late (``comms/silence.py``) |
| overdue | is up, and a reply is late by about ``--takeover-ms`` |
| reached | is up and not overdue |
| indirect | is down, but some peer has a path to it (``reachability.py``) |
| running | is up or indirect |
| missing | is down and not demoted yet, so the updates of its keys wait for it |
| unfit | is degraded, starting or refilling. Routes skip a site that has only such primaries |
| stale | may lack writes that a fallback site has acknowledged in its place (``site_failover.py``) |
| bypassed | is stale, and this node's routes leave its keys to the fallback site |
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from enum import Enum
from typing import NamedTuple

from sadik.ids import NodeId
from sadik.members.view import View
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.routing_inputs import RoutingMode
from sadik.node.quorums.selection import mask_of


class LostData(Enum):
    """The data that this node has lost, and is copying back from the other replicas (a *refill*)."""

    NONE = 0
    CACHES = 1
    """Only cache buckets without ``w=local``. The node still coordinates its site's ``w=local`` buckets."""
    ALL = 2


class NodeSituation(NamedTuple):
    """A snapshot of what this node knows about itself and its links, as input to ``Scope.step``.

    Attributes:
        up, down, reached: As in the table above. None of them includes this node.
        is_last_primary: Returns whether some key of this node has no other primaries than the given nodes.
        modes_digest: The digest of ``modes``, the buckets' routing modes (``modes.py``).
        linking_ns: The time within which a link to a healthy node comes up.
        grace_ns: The time for which an unconfirmed routing state also waits for responsive demoted nodes.
            Safety does not depend on it (``agreement.py``).
        is_linking: This node's first link is so new that others may still come up.
        was_paused: This process did not run for a while lately, so a broken link may be its own fault.
        self_demotion_reason: Why this node should demote itself, or ``""``.
        is_behind: This node lacks data, or a peer has hints for it.
        is_refilling: This node has lost its data, and has not yet copied all of it back.
        degraded: The linked nodes that accept no writes, or are stopping.
    """

    view: View
    now_ns: int
    up: list[NodeId]
    down: list[NodeId]
    reached: list[NodeId]
    is_silent: Callable[[NodeId], bool]
    is_last_primary: Callable[[Collection[NodeId]], bool]
    modes: Mapping[bytes, RoutingMode]
    modes_digest: int
    linking_ns: int
    grace_ns: int
    is_linking: bool
    was_paused: bool
    self_demotion_reason: str
    is_behind: bool
    is_refilling: bool
    degraded: frozenset[NodeId]


def is_last_primary(view: View, demoted: Collection[NodeId], me: NodeId, buckets: BucketRegistry) -> bool:
    """Return True if all other primaries of some partition of this node are demoted.

    During rebalancing the answer is always True. That only makes this node return early, which is safe.
    """
    if len(view.nodes) <= len(demoted) + 1 or not view.layout.is_settled:
        return True
    is_out = mask_of(view.nodes, {*demoted, me})
    tables = [view.targets(copies).primaries for copies in buckets.replica_counts()]
    return any(
        is_out[primaries[(primaries == view.me).any(axis=1)]].all(axis=1).any() for primaries in tables
    )
