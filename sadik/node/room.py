"""Estimates whether a node has the memory and the disk for more records, before a long copy begins."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from sadik.ids import NodeId, node_of
from sadik.node.buckets.facts import ELEMENTS, Bucket
from sadik.node.data.memory import MemoryLimit
from sadik.storage.engine import Engine
from sadik.storage.reserve import reserve_of

INDEX_BYTES: Final = 50
"""The memory of one record in the index of the log engine."""
_OBJECT_BYTES: Final = 250
"""The memory of one record in the memory engine, beside its bytes."""


class Amount(NamedTuple):
    """Some records, and their stored bytes. Each element of a collection is a record."""

    records: int
    size: int


class Room(NamedTuple):
    """The memory and the disk of a node. All of its processes share them.

    Attributes:
        memory_max_bytes: 0 without a limit.
        disk_free_bytes: None without a disk.
    """

    engine: str
    memory_bytes: int
    memory_max_bytes: int
    disk_free_bytes: int | None

    def shortage(self, records: float, size: float) -> str:
        """Say what the node lacks for some more records; empty if they fit."""
        more = {"log": INDEX_BYTES * records, "memory": _OBJECT_BYTES * records + size}.get(self.engine, 0)
        if more and 0 < self.memory_max_bytes < self.memory_bytes + more:
            needed, limit = _mib(self.memory_bytes + more), self.memory_max_bytes >> 20
            return f"would need about {needed} MiB of memory, and its --memory-max is {limit} MiB"
        if self.disk_free_bytes is not None and size > self.disk_free_bytes:
            return (
                f"would need about {_mib(size)} MiB more disk, and has {self.disk_free_bytes >> 20} MiB free"
            )
        return ""


class Usage(NamedTuple):
    """The room of a process' node, and the data that the process holds."""

    room: Room
    held: Amount


class UsageMeter:
    """Measures this process. ``disk_free_bytes`` gives None without a disk."""

    def __init__(
        self,
        engine: Engine,
        memory: MemoryLimit,
        disk_free_bytes: Callable[[], int | None],
        segment_bytes_max: int,
    ) -> None:
        self.disk_free_bytes, self.segment_bytes_max = disk_free_bytes, segment_bytes_max
        self._engine, self._memory = engine, memory

    def usage(self, bucket: Bucket | None = None) -> Usage:
        """The room, and the data of one bucket or of all."""
        engine, statistics, free = self._engine, self._engine.statistics(), None
        with suppress(OSError):
            free = self.disk_free_bytes()
        if free is not None:
            # The log refuses writes before it uses its reserve.
            free = max(0, free - reserve_of(statistics.stored_bytes + free, self.segment_bytes_max))
        held = Amount(statistics.keys, statistics.live_bytes)
        if bucket is not None:
            spaces = bucket.space, bucket.space | ELEMENTS
            held = Amount(sum(map(engine.count, spaces)), sum(map(engine.count_bytes, spaces)))
        return Usage(Room(statistics.engine, self._memory.used_bytes, self._memory.bytes_max, free), held)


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
    records = index_factor * sum(one.held.records for one in usages.values()) / replicas
    size = sum(one.held.size for one in usages.values()) / replicas
    by_node = Counter[NodeId]()
    for name, count in gained.items():
        by_node[node_of(name)] += count
    return [
        f"node {node} {shortage}"
        for node, count in sorted(by_node.items())
        if node in usages and (shortage := usages[node].room.shortage(count * records, count * size))
    ]


def _mib(size: float) -> int:
    return (int(size) >> 20) + 1
