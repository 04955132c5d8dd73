"""Derives from the peers' reports which links are broken, and which nodes are reachable only indirectly.

Takeover counts a node as running while any path leads to it. Hop counts spread as in distance-vector routing,
with the number of nodes as infinity. A node reports a distance only if one of its peers needs it, so a crash
or a clean network partition causes no extra messages.

These are pure functions of the reports (``messages.py``). ``situation.py`` defines down and reached. A node
is *indirect* if it is down but some peer has a path to it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from sadik.ids import NodeId
from sadik.node.coordinator.routing_inputs import Topology
from sadik.node.takeover.messages import ReportedView, RoutingState


def reached_by(reports: Collection[ReportedView]) -> set[NodeId]:
    """The nodes that the sender of any of the reports reaches."""
    return set[NodeId]().union(*[report.reached for report in reports])


def distances(
    down: Collection[NodeId], reports: Collection[ReportedView], node_count: int
) -> dict[NodeId, int]:
    """The number of hops to each node in ``down`` that the sender of one of the reports can reach."""
    if not down:
        return {}
    hops_by_node = {}
    reached = reached_by(reports)
    vectors = [report.distances for report in reports if report.distances]
    for node in down:
        # The distances from the peers to the node: 1 if one has a link to it, or else as they report.
        paths = [1] if node in reached else [vector.get(node, node_count) for vector in vectors]
        if (hops := 1 + min(paths, default=node_count)) < node_count:
            hops_by_node[node] = hops
    return hops_by_node


def distances_to_report(
    down: Collection[NodeId], peers: Mapping[NodeId, ReportedView], node_count: int
) -> dict[NodeId, int]:
    """Return the distances that this node puts into its report.

    A path through a peer that all other peers reach is omitted, because they learn of it from that peer.
    """
    if not down:
        return {}
    reached_by_all = set(peers).intersection(*[(peer, *report.reached) for peer, report in peers.items()])
    reports = [report for peer, report in peers.items() if peer not in reached_by_all]
    return distances(down, reports, node_count)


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
    return Topology(
        indirect=frozenset(indirect),
        demoted=frozenset(filter(state.is_demoted, indirect)),
        broken=frozenset(broken),
    )


def suspected_of(
    demoted: frozenset[NodeId], peers: Mapping[NodeId, ReportedView], overdue: Collection[NodeId]
) -> frozenset[NodeId]:
    """Return the ``demoted`` nodes that are overdue here, or that some responsive peer does not reach."""
    trusted = demoted.difference(overdue)
    for node, report in peers.items():
        if trusted and node not in overdue:
            trusted = trusted.intersection((node, *report.reached))
    return demoted - trusted
