"""Merges the JSON documents of a node's processes into one, because operators deal with whole nodes.

Each function merges one kind of document, and ``parts`` are the documents of the single processes. Their
fields ``since_ms`` and ``oldest_ms`` are Unix times.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from sadik.ids import NodeId, node_of, process_number

Document = dict[str, Any]
Parts = Sequence[Mapping[str, Any]]

_STATUS_SUMS: Final = (
    *("hints", "in_flight", "keys", "stored_bytes", "live_bytes", "index_bytes", "segments"),
    *("corrupt_records", "quarantined_segments", "stale_reads"),
)
_REPAIR_SUMS: Final = (
    *("partitions_total", "partitions_done", "partitions_unbuilt"),
    *("keys_compared", "keys_repaired", "bytes"),
)
_REBALANCING_SUMS: Final = (
    "partitions_total",
    "partitions_done",
    "keys",
    "bytes",
    "bytes_per_second",
    "surplus",
)


def by_node(entries: Iterable[Mapping[str, Any]], key: str = "node") -> dict[NodeId, list[Mapping[str, Any]]]:
    """Entries of processes, grouped by node and in the order of their numbers."""
    groups: dict[NodeId, list[Mapping[str, Any]]] = {}
    for entry in entries:
        groups.setdefault(node_of(entry[key]), []).append(entry)
    for group in groups.values():
        group.sort(key=lambda entry: process_number(entry[key]))
    return groups


def sums(parts: Parts, names: Iterable[str]) -> Document:
    """Return the sum of each named field that all parts have."""
    return {name: sum(part[name] for part in parts) for name in names if all(name in part for part in parts)}


def members(entries: Parts) -> list[Document]:
    """One entry for each node. The entry of a node with several processes lists them as ``processes``.

    A node has the state of its processes, or is suspect if these differ. Its addresses for clients are those
    that its processes share. The entry of a node with one process stays as it is.
    """
    nodes = []
    for node, group in by_node(entries).items():
        # Processes that have left are hidden, unless the whole node has left.
        present = [process for process in group if process["state"] != "left"] or group[:1]
        if len(present) == 1 and present[0]["node"] == node:
            nodes.append(dict(present[0]))
            continue
        states = {process["state"] for process in present}
        # Only the additional processes report the shared addresses. Prefer a live one, because one that is
        # down may have the addresses of an earlier start.
        with_addresses = sorted(
            (process for process in present if "shared_resp" in process),
            key=lambda process: process["state"] != "alive",
        )
        shared = {
            name: process[f"shared_{name}"] for process in with_addresses[:1] for name in ("resp", "http")
        }
        reasons = [process["passed_over"] for process in present if "passed_over" in process]
        nodes.append(
            {
                **present[0],
                **shared,
                **({"passed_over": reasons[0]} if reasons else {}),
                "node": node,
                "state": present[0]["state"] if len(states) == 1 else "suspect",
                "in_layout": any(process["in_layout"] for process in present),
                "since_ms": max(process["since_ms"] for process in present),
                "processes": present,
            }
        )
    return nodes


def processes(entries: Parts) -> list[Mapping[str, Any]]:
    """One entry for each process: the reverse of ``members``."""
    return [process for entry in entries for process in entry.get("processes", [entry])]


def status(parts: Parts) -> Document:
    """The status of a node. Its ``processes`` counts those that have answered."""
    first = min(parts, key=lambda part: process_number(part["node"]))
    return {
        **first,
        **sums(parts, _STATUS_SUMS),
        "node": node_of(first["node"]),
        "live_members": min(part["live_members"] for part in parts),
        "in_layout": any(part["in_layout"] for part in parts),
        "writable": all(part["writable"] for part in parts),
        "ready": all(part["ready"] for part in parts),
        "trouble": next((part["trouble"] for part in parts if part["trouble"]), ""),
        "processes": len(parts),
    }


def hints(parts: Parts) -> Document:
    """Return the hints that a node stores, grouped by the node that they are for."""
    groups = by_node((owner for part in parts for owner in part["owners"]), "owner")
    owners = [
        {
            **sums(group, ("hints", "bytes")),
            "owner": node,
            "oldest_ms": min(entry["oldest_ms"] for entry in group),
        }
        for node, group in sorted(groups.items())
    ]
    return {"owners": owners, **sums(parts, ("stored", "delivered", "expired", "dropped", "bytes"))}


def repair(parts: Parts) -> Document:
    """Return the progress of a node's anti-entropy round."""
    return {
        "running": any(part["running"] for part in parts),
        "peer": next((node_of(part["peer"]) for part in parts if part["peer"]), ""),
        **sums(parts, _REPAIR_SUMS),
        "errors": [error for part in parts for error in part["errors"]],
        "complete": all(part["complete"] for part in parts),
    }


def moves(entries: Parts) -> list[Document]:
    """Return the rebalancing progress of each node."""
    return [
        {
            "node": node,
            "up": all(process["up"] for process in group),
            **sums(group, _REBALANCING_SUMS),
            "error": next((process["error"] for process in group if process["error"]), ""),
        }
        for node, group in by_node(entries).items()
    ]
