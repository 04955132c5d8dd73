"""Links in the overview: running nodes that do not reach each other, or refuse each other."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from sadik.api.overview.buckets import Findings
from sadik.api.overview.report import NodeReport
from sadik.ids import NodeId, node_of
from sadik.node.coordinator.routing_inputs import Topology

BrokenLinks = Mapping[frozenset[NodeId], str]
"""The nodes at the ends of each broken link, with the reason if it is refused and ``""`` otherwise."""


def broken_links(topology: Topology, reports: Mapping[NodeId, NodeReport]) -> BrokenLinks:
    """Combine the broken links of processes with the refusals that they report."""
    links = {frozenset(map(node_of, ends)): "" for ends in topology.broken}
    for name, report in reports.items():
        for other, reason in report.refused_links.items():
            links[frozenset((node_of(name), node_of(other)))] = reason
    return links


def link_findings(nodes: Sequence[Mapping[str, Any]], links: BrokenLinks) -> Findings:
    """Report refused links, and the other nodes that do not reach all running members."""
    refused = {ends: reason for ends, reason in links.items() if reason}
    for ends, reason in refused.items():
        yield (
            "warning",
            f"The link between {' and '.join(sorted(ends))} is refused: {reason}",
            "These nodes cannot replicate to each other. Fix the mismatched version or option, or rebuild "
            "the node if it runs on an outdated copy of its data. Check `sadik can-stop` before stopping "
            "another node",
        )
    cut = links.keys() - refused.keys()
    running = {node["node"] for node in nodes if node["state"] == "alive"}.union(*cut)
    for node in nodes:
        name, report = node["node"], node["report"]
        expected = running.difference(*(ends - {name} for ends in refused if name in ends))
        # The count decides, because a short pause of a node also marks its links as broken.
        if report and (missed := len(expected) - report["status"]["live_members"]) > 0:
            others = ", ".join(sorted(other for ends in cut if name in ends for other in ends - {name}))
            yield (
                "warning",
                f"Network partition: node {name} cannot reach {others or f'{missed} of the live nodes'}",
                "Compare `sadik members` on both sides. All nodes must reach each other's --peer address",
            )
