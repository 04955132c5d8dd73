"""Derives from the peers' views which links are broken, and which nodes are reachable only indirectly.

Takeover counts a node as running while any path leads to it. Hop counts spread as in distance-vector routing,
with the number of nodes as infinity. A node reports a distance only if one of its peers needs it, so a crash
or a clean network partition causes no extra messages.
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
        paths = [1] if node in reached else [report.get(node, node_count) for report in reports]
        if (hops := 1 + min(paths, default=node_count)) < node_count:
            hops_by_node[node] = hops
    return hops_by_node


def distances_to_report(
    down: Collection[NodeId], peers: Mapping[NodeId, ReportedView], node_count: int
) -> dict[NodeId, int]:
    """Return the distances to ``down`` nodes via those peers that some other peer has no link to."""
    if not down:
        return {}
    common = set(peers).intersection(*[(peer, *view.reached) for peer, view in peers.items()])
    return distances(down, [view for peer, view in peers.items() if peer not in common], node_count)


def topology_of(
    reached: Mapping[NodeId, Collection[NodeId]], indirect: Collection[NodeId], state: RoutingState
) -> Topology:
    """Combine the nodes that this node and each of its peers reach. Either end can declare a link broken."""
    live = {*reached, *indirect}
    broken = [
        frozenset((node, other))
        for node, others in reached.items()
        for other in live.difference(others, [node])
    ]
    return Topology(frozenset(indirect), frozenset(filter(state.is_demoted, indirect)), frozenset(broken))
