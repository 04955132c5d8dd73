"""Free space on the disk of a node's data directory, for the node's report and its metrics."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from sadik.api.metric_tables import Labelled, MetricTable, export_table
from sadik.config import NodeConfig
from sadik.env.files import Files
from sadik.metrics.registry import Registry

SHARE_MIN: Final = 0.1
"""A disk with a smaller free share is nearly full, because compaction writes before it deletes."""
HEADROOM_BYTES: Final = 10 << 30
"""No disk is nearly full while its free space exceeds the node's data by this many bytes."""


class Disk(NamedTuple):
    """Free space and size of the disk that holds a node's data.

    Attributes:
        free_bytes: Number of bytes that this node may still write.
        size_bytes: Number of bytes that ordinary users may use in total.
    """

    free_bytes: int
    size_bytes: int

    def is_nearly_full(self, stored_bytes: int) -> bool:
        """Whether the node needs more disk space, by the rule of the alert ``SadikDiskFull``."""
        return self.free_bytes < min(SHARE_MIN * self.size_bytes, HEADROOM_BYTES + stored_bytes)


def disk_of(config: NodeConfig, files: Files) -> Disk | None:
    """The disk of the data directory, or None for the memory engine. Raises OSError."""
    if config.storage.engine == "memory":
        return None
    directory = config.data_directory
    return Disk(files.free_bytes(directory), files.disk_bytes(directory))


def export_disk(registry: Registry, get_disk: Callable[[], Disk | None]) -> None:
    """Register the disk metrics. A node with the memory engine exports no samples of them."""

    def table() -> MetricTable:
        disk = get_disk()
        none = Labelled((), {})
        return {
            "sadik_disk_free_bytes": (
                disk.free_bytes if disk else none,
                "Free space available to the node on its data disk.",
            ),
            "sadik_disk_size_bytes": (
                disk.size_bytes if disk else none,
                "Size of the node's data disk, excluding the space reserved for root.",
            ),
        }

    export_table(registry, table)
