"""Derives from the peers' views which links are broken, and which nodes are reachable only indirectly.

Takeover counts a node as running while any path leads to it. Hop counts spread as in distance-vector routing,
with the number of nodes as infinity. A node reports a distance only if one of its peers needs it, so a crash
or a clean network partition causes no extra messages.

These are pure functions of the views (``messages.py``). A node is ``down`` if this node has no link to it,
and *indirect* if it is down but some peer has a path to it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from sadik.ids import NodeId
from sadik.node.coordinator.routing_inputs import Topology
from sadik.node.takeover.messages import ReportedView, RoutingState


def reached_by(views: Collection[ReportedView]) -> set[NodeId]:
    """The nodes that the sender of any of the views reaches."""
    return set[NodeId]().union(*[view.reached for view in views])


def distances(
    down: Collection[NodeId], views: Collection[ReportedView], node_count: int
) -> dict[NodeId, int]:
    """The number of hops to each node in ``down`` that the sender of one of the views can reach."""
    hops_by_node, reached = {}, reached_by(views if down else ())
    reports = [view.distances for view in views if view.distances]
    for node in down:
        # The distances from the peers to the node: 1 if one has a link to it, or else as they report.
        paths = [1] if node in reached else [report.get(node, node_count) for report in reports]
        if (hops := 1 + min(paths, default=node_count)) < node_count:
            hops_by_node[node] = hops
    return hops_by_node


def distances_to_report(
    down: Collection[NodeId], peers: Mapping[NodeId, ReportedView], node_count: int
) -> dict[NodeId, int]:
    """Return the distances that this node puts into its view.

    A path through a peer that all other peers reach is omitted, because they learn of it from that peer.
    """
    if not down:
        return {}
    reached_by_all = set(peers).intersection(*[(peer, *view.reached) for peer, view in peers.items()])
    return distances(down, [view for peer, view in peers.items() if peer not in reached_by_all], node_count)


def topology_of(
    reached: Mapping[NodeId, Collection[NodeId]], indirect: Collection[NodeId], state: RoutingState
) -> Topology:
    """Return the broken links between running nodes. A link is broken if either end lacks it.

    Args:
        reached: For this node and each of its peers, the nodes that it reaches directly.
        indirect: The nodes that this node reaches only through others.
    """
    live = {*reached, *indirect}
    broken = [
        frozenset((node, other))
        for node, others in reached.items()
        for other in live.difference(others, [node])
    ]
    return Topology(frozenset(indirect), frozenset(filter(state.is_demoted, indirect)), frozenset(broken))


def suspected_of(
    demoted: frozenset[NodeId], peers: Mapping[NodeId, ReportedView], overdue: Collection[NodeId]
) -> frozenset[NodeId]:
    """Return the ``demoted`` nodes that are overdue here, or that some responsive peer does not reach."""
    trusted = demoted
    for node, view in peers.items():
        if trusted and node not in overdue:
            trusted = trusted.intersection((node, *view.reached))
    return demoted - trusted.difference(overdue)
