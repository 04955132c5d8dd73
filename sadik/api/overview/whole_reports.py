"""Folds the reports of a node's processes into the report of the node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from sadik.api.overview.report import NodeReport
from sadik.api.overview.summary import STRONG_SUMS, errors_of, percentiles
from sadik.features.processes import whole_nodes
from sadik.features.processes.whole_nodes import Document, Parts, sums
from sadik.ids import NodeId

_SUMS: Final = ("cpu", "memory_bytes", "keys", "tombstones", "read_repairs")


def whole_entries(entries: Parts, reports: Mapping[NodeId, NodeReport]) -> list[Document]:
    """The overview's entry of each node, from the entries of all processes.

    Args:
        reports: The reports from which the entries were made.
    """
    nodes = whole_nodes.members(entries)
    for node in nodes:
        if "processes" in node:
            answering = [process for process in node["processes"] if process["report"]]
            latencies = [reports[process["node"]].recent.latencies for process in answering]
            node["report"] = (
                _report([process["report"] for process in answering], latencies) if answering else None
            )
            node["missing"] = next(
                (process["missing"] for process in node["processes"] if process["missing"]), ""
            )
        elif report := node["report"]:
            node["report"] = {**report, "hints": {**report["hints"], "owners": _owners(report["hints"])}}
    return nodes


def _owners(hints: Mapping[str, Any]) -> Any:
    return whole_nodes.hints([hints])["owners"]


def _report(parts: Parts, latencies: Sequence[Sequence[int]]) -> Document:
    def all_of(name: str) -> list[Any]:
        return [part[name] for part in parts]

    # The limit on open files holds for each process.
    fullest = max(parts, key=lambda part: part["open_files"])
    healths = [health for health in all_of("health") if health]
    strong = [part["exact"] for part in parts if "exact" in part]
    per_second = round(sums(all_of("requests"), ["per_second"])["per_second"], 1)
    return {
        **parts[0],
        **sums(parts, _SUMS),
        "started_ms": max(all_of("started_ms")),
        "clock_ahead_ms": max(all_of("clock_ahead_ms")),
        "open_files": fullest["open_files"],
        "open_files_max": fullest["open_files_max"],
        "limits_hit": sorted({limit for limits in all_of("limits_hit") for limit in limits}),
        "bottlenecks": {
            kind: text for bottlenecks in all_of("bottlenecks") for kind, text in bottlenecks.items()
        },
        "is_terminating": any(all_of("is_terminating")),
        "requests": {"per_second": per_second, **percentiles(latencies)},
        "quorums": sums(all_of("quorums"), ("missed", "refused")),
        "errors": errors_of(
            {error["code"]: error["count"]} for errors in all_of("errors") for error in errors
        ),
        "siblings": {
            **sums(all_of("siblings"), ["keys"]),
            "most": max(siblings["most"] for siblings in all_of("siblings")),
        },
        "health": min(healths, key=lambda health: health["with_all"], default=None),
        "status": whole_nodes.status(all_of("status")),
        "hints": whole_nodes.hints(all_of("hints")),
        "repair": whole_nodes.repair(all_of("repair")),
        **({"exact": sums(strong, STRONG_SUMS)} if strong else {}),
    }
