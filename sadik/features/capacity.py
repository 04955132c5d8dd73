"""Estimates whether a node has the memory and disk space for more records, before a long copy begins."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

from sadik.ids import NodeId, node_of
from sadik.node.room import Room, Usage

INDEX_BYTES: Final = 50
"""The memory of one record in the index of the log engine."""
_OBJECT_BYTES: Final = 250
"""The memory of one record in the memory engine, beside its bytes."""


def shortage_of(room: Room, records: float, size: float) -> str:
    """Say what the node lacks for some more records; empty if they fit."""
    more = {"log": INDEX_BYTES * records, "memory": _OBJECT_BYTES * records + size}.get(room.engine, 0)
    if more and 0 < room.memory_max_bytes < room.memory_bytes + more:
        needed, limit = _mib(room.memory_bytes + more), room.memory_max_bytes >> 20
        return f"would need about {needed} MiB of memory, and its --memory-max is {limit} MiB"
    if room.disk_free_bytes is not None and size > room.disk_free_bytes:
        return f"would need about {_mib(size)} MiB more disk, and has {room.disk_free_bytes >> 20} MiB free"
    return ""


def shortages(
    usages: Mapping[NodeId, Usage],
    held: Mapping[NodeId, int],
    gained: Mapping[NodeId, int],
    index_factor: float = 1,
) -> list[str]:
    """A sentence for each node that has no room for its new partitions. These count with the mean size.

    Args:
        usages: By process. Nodes that are missing here are not checked.
        held, gained: By process, the replicas of partitions that it has now, and that it gets.
        index_factor: The new records take this many times the usual memory.
    """
    replicas = max(1, sum(held.get(name, 0) for name in usages))
    records = index_factor * sum(usage.held.records for usage in usages.values()) / replicas
    size = sum(usage.held.size for usage in usages.values()) / replicas
    by_node = Counter[NodeId]()
    for name, count in gained.items():
        by_node[node_of(name)] += count
    return [
        f"node {node} {shortage}"
        for node, count in sorted(by_node.items())
        if node in usages and (shortage := shortage_of(usages[node].room, count * records, count * size))
    ]


def _mib(size: float) -> int:
    return (int(size) >> 20) + 1
