"""Measures a node's memory, free disk space and data, which it reports to the other nodes.

Before a layout change or a bucket conversion, ``features/capacity.py`` uses these reports to check that the
data will fit. They are sent as tuples, so the order of their fields must not change.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from sadik.node.buckets.bucket import ELEMENTS, Bucket
from sadik.node.data.memory import MemoryLimit
from sadik.storage.engine import Engine
from sadik.storage.reserve import reserve_of


class Amount(NamedTuple):
    """Some records, and their stored bytes. Each element of a collection is a record."""

    records: int
    stored_bytes: int


class NodeCapacity(NamedTuple):
    """The memory and disk capacity of a node. All of its processes share it.

    Attributes:
        memory_max_bytes: 0 without a limit.
        disk_free_bytes: None without a disk, or if the disk does not tell.
    """

    engine: str
    memory_bytes: int
    memory_max_bytes: int
    disk_free_bytes: int | None


class Usage(NamedTuple):
    """The capacity of a process's node, and the data that the process holds."""

    capacity: NodeCapacity
    data: Amount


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
        """Return the node's capacity, and the amount of data in one bucket or in all."""
        statistics = self._engine.statistics()
        free = None
        with suppress(OSError):
            free = self.disk_free_bytes()
        if free is not None:
            # The log refuses writes before it uses its reserve.
            free = max(0, free - reserve_of(statistics.stored_bytes + free, self.segment_bytes_max))
        data = Amount(statistics.keys, statistics.live_bytes) if bucket is None else self.amount(bucket)
        return Usage(
            NodeCapacity(statistics.engine, self._memory.used_bytes, self._memory.bytes_max, free), data
        )

    def amount(self, bucket: Bucket) -> Amount:
        """The data of one bucket in this process."""
        # The engine counts a bucket's keys and its collection elements in separate spaces.
        spaces = bucket.space, bucket.space | ELEMENTS
        return Amount(sum(map(self._engine.count, spaces)), sum(map(self._engine.count_bytes, spaces)))
