"""Folds the reports of a node's processes into the report of the node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from sadik.api.overview.report import NodeReport
from sadik.api.overview.summary import EXACT_SUMS, errors_of, percentiles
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
            answering = [one for one in node["processes"] if one["report"]]
            latencies = [reports[one["node"]].recent.latencies for one in answering]
            node["report"] = _report([one["report"] for one in answering], latencies) if answering else None
            node["missing"] = next((one["missing"] for one in node["processes"] if one["missing"]), "")
        elif report := node["report"]:
            node["report"] = {**report, "hints": {**report["hints"], "owners": _owners(report["hints"])}}
    return nodes


def _owners(hints: Mapping[str, Any]) -> Any:
    return whole_nodes.hints([hints])["owners"]


def _report(parts: Parts, latencies: Sequence[Sequence[int]]) -> Document:
    def all_of(name: str) -> list[Any]:
        return [one[name] for one in parts]

    # The limit on open files holds for each process.
    fullest = max(parts, key=lambda one: one["open_files"])
    healths = [one for one in all_of("health") if one]
    exact = [one["exact"] for one in parts if "exact" in one]
    per_second = round(sums(all_of("requests"), ["per_second"])["per_second"], 1)
    return {
        **parts[0],
        **sums(parts, _SUMS),
        "started_ms": max(all_of("started_ms")),
        "clock_ahead_ms": max(all_of("clock_ahead_ms")),
        "open_files": fullest["open_files"],
        "open_files_max": fullest["open_files_max"],
        "limits_hit": sorted({limit for limits in all_of("limits_hit") for limit in limits}),
        "bottlenecks": {kind: text for one in all_of("bottlenecks") for kind, text in one.items()},
        "is_terminating": any(all_of("is_terminating")),
        "requests": {"per_second": per_second, **percentiles(latencies)},
        "quorums": sums(all_of("quorums"), ("missed", "refused")),
        "errors": errors_of({one["code"]: one["count"]} for errors in all_of("errors") for one in errors),
        "siblings": {
            **sums(all_of("siblings"), ["keys"]),
            "most": max(it["most"] for it in all_of("siblings")),
        },
        "health": min(healths, key=lambda one: one["with_all"], default=None),
        "status": whole_nodes.status(all_of("status")),
        "hints": whole_nodes.hints(all_of("hints")),
        "repair": whole_nodes.repair(all_of("repair")),
        **({"exact": sums(exact, EXACT_SUMS)} if exact else {}),
    }
