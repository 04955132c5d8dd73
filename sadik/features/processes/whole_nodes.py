"""Folds the documents of a node's processes into one document, because an operator deals with whole nodes.

The document of a node with one process stays as it is.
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
_MOVES_SUMS: Final = ("partitions_total", "partitions_done", "keys", "bytes", "bytes_per_second", "surplus")


def by_node(entries: Iterable[Mapping[str, Any]], key: str = "node") -> dict[NodeId, list[Mapping[str, Any]]]:
    """Entries of processes, grouped by node and in the order of their numbers."""
    groups: dict[NodeId, list[Mapping[str, Any]]] = {}
    for entry in entries:
        groups.setdefault(node_of(entry[key]), []).append(entry)
    for group in groups.values():
        group.sort(key=lambda entry: process_number(entry[key]))
    return groups


def sums(parts: Parts, names: Iterable[str]) -> Document:
    """The sum of each named figure that all parts have."""
    return {name: sum(one[name] for one in parts) for name in names if all(name in one for one in parts)}


def members(entries: Parts) -> list[Document]:
    """One entry for each node. The entry of a node with several processes lists them as ``processes``.

    A node is alive if all its processes are, and suspect if some are. Its addresses for clients are those
    that its processes share.
    """
    found = []
    for node, group in by_node(entries).items():
        present = [one for one in group if one["state"] != "left"] or group[:1]
        if len(present) == 1 and present[0]["node"] == node:
            found.append(dict(present[0]))
            continue
        states = {one["state"] for one in present}
        # A process that is down may have the addresses of an earlier start.
        telling = sorted(
            (one for one in present if "shared_resp" in one), key=lambda one: one["state"] != "alive"
        )
        shared = {name: one[f"shared_{name}"] for one in telling[:1] for name in ("resp", "http")}
        reasons = [one["passed_over"] for one in present if "passed_over" in one]
        found.append(
            {
                **present[0],
                **shared,
                **({"passed_over": reasons[0]} if reasons else {}),
                "node": node,
                "state": present[0]["state"] if len(states) == 1 else "suspect",
                "in_layout": any(one["in_layout"] for one in present),
                "since_ms": max(one["since_ms"] for one in present),
                "processes": present,
            }
        )
    return found


def processes(entries: Parts) -> list[Mapping[str, Any]]:
    """One entry for each process: the reverse of ``members``."""
    return [process for entry in entries for process in entry.get("processes", [entry])]


def status(parts: Parts) -> Document:
    """The status of a node. Its ``processes`` counts those that have answered."""
    first = min(parts, key=lambda one: process_number(one["node"]))
    return {
        **first,
        **sums(parts, _STATUS_SUMS),
        "node": node_of(first["node"]),
        "live_members": min(one["live_members"] for one in parts),
        "in_layout": any(one["in_layout"] for one in parts),
        "writable": all(one["writable"] for one in parts),
        "ready": all(one["ready"] for one in parts),
        "trouble": next((one["trouble"] for one in parts if one["trouble"]), ""),
        "processes": len(parts),
    }


def hints(parts: Parts) -> Document:
    """The hints that a node keeps, by the nodes that they wait for."""
    groups = by_node((owner for one in parts for owner in one["owners"]), "owner")
    owners = [
        {**sums(group, ("hints", "bytes")), "owner": node, "oldest_ms": min(it["oldest_ms"] for it in group)}
        for node, group in sorted(groups.items())
    ]
    return {"owners": owners, **sums(parts, ("stored", "delivered", "expired", "dropped", "bytes"))}


def repair(parts: Parts) -> Document:
    """The progress of a node's comparison with other replicas."""
    return {
        "running": any(one["running"] for one in parts),
        "peer": next((node_of(one["peer"]) for one in parts if one["peer"]), ""),
        **sums(parts, _REPAIR_SUMS),
        "errors": [error for one in parts for error in one["errors"]],
        "complete": all(one["complete"] for one in parts),
    }


def moves(entries: Parts) -> list[Document]:
    """Each node's part of a move."""
    return [
        {
            "node": node,
            "up": all(one["up"] for one in group),
            **sums(group, _MOVES_SUMS),
            "error": next((one["error"] for one in group if one["error"]), ""),
        }
        for node, group in by_node(entries).items()
    ]
