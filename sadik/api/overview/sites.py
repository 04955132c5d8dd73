"""Sites in the overview: their round-trip times, their replication backlogs, and their problems."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from sadik.api.overview.report import NodeReport
from sadik.ids import NodeId
from sadik.members.distances import median
from sadik.plurals import counted, duration

LAG_MS: Final = 30_000
"""A longer replication lag between two sites causes a warning."""


def sites_of(zones: Mapping[NodeId, str], reports: Mapping[NodeId, NodeReport]) -> list[dict[str, Any]]:
    """The sites of a cluster, each with its round trips and its backlog. Empty if there is only one site.

    Args:
        zones, reports: The zones of all members, and the reports of those that answer.
    """
    sites = sorted({*zones.values()})
    documents = []
    for site in sites if len(sites) > 1 else ():
        site_reports = [report for name, report in reports.items() if zones[name] == site]
        times_ms, backlog = {}, {}
        for other in sites:
            if other != site and (
                times := [time_ms for report in site_reports if (time_ms := report.round_trips_ms.get(other))]
            ):
                times_ms[other] = round(median(times), 3)
            if backlogs := [report.backlog[other] for report in site_reports if other in report.backlog]:
                writes = sum(share.writes for share in backlogs)
                lag_ms = max(share.lag_ms for share in backlogs)
                backlog[other] = {"writes": writes, "lag_ms": lag_ms}
        documents.append({"site": site, "round_trips_ms": times_ms, "backlog": backlog})
    return documents


def site_findings(
    sites: Sequence[Mapping[str, Any]], nodes: Sequence[Mapping[str, Any]], zones: Mapping[NodeId, str]
) -> Iterator[tuple[str, str, str]]:
    """Sites that lag, and nodes whose ``--zone`` differs from ``zones``, which are those of the layout."""
    for site in sites:
        for other, backlog in site["backlog"].items():
            if backlog["lag_ms"] > LAG_MS:
                yield (
                    "warning",
                    f"Replication from site {site['site']} to {other} lags by {duration(backlog['lag_ms'])}, "
                    f"with a backlog of {counted(backlog['writes'], 'write')}",
                    f"Check the nodes of {other} and the link's bandwidth. If {site['site']} is lost now, "
                    "its unreplicated writes are lost too",
                )
    for node in nodes:
        if (zone := zones.get(node["node"], node["zone"])) != node["zone"]:
            yield (
                "warning",
                f"Node {node['node']} runs with --zone {node['zone']}, but the layout has it in zone {zone}",
                "Replicas and quorums follow the layout. To change the zone, remove the node with `sadik "
                "leave`, commit, and add it again with `sadik join`",
            )
