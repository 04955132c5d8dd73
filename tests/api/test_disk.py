"""Room on a node's disk: when it is little, and nothing of it for a node in memory."""

from __future__ import annotations

import pytest

from sadik.api.disk import HEADROOM_BYTES, Disk, disk_of, export_disk
from sadik.config import NodeConfig, StorageConfig
from sadik.metrics import Registry, expose
from sadik.sim.runtime.files import SimFiles

GIB = 1 << 30


@pytest.mark.parametrize(
    ("free", "size", "stored", "is_full"),
    [
        (9 * GIB, 100 * GIB, 80 * GIB, True),
        (11 * GIB, 100 * GIB, 80 * GIB, False),
        # A tenth of a large disk is much.
        (500 * GIB, 10_000 * GIB, 100 * GIB, False),
        (50 * GIB, 10_000 * GIB, 100 * GIB, True),
        (HEADROOM_BYTES, 10_000 * GIB, 0, False),
        (0, 0, 0, False),
    ],
)
def test_little_room_is_a_tenth_or_what_the_data_takes_once_more(
    free: int, size: int, stored: int, is_full: bool
) -> None:
    assert Disk(free, size).is_nearly_full(stored) is is_full


def test_node_in_memory_has_no_disk() -> None:
    files = SimFiles(capacity_bytes=1000, directories=["/data"])
    config = NodeConfig(data_directory="/data")
    found = disk_of(config, files)
    assert found is not None
    assert 0 < found.free_bytes <= found.size_bytes
    assert disk_of(NodeConfig(storage=StorageConfig(engine="memory")), files) is None
    for disk, samples in ((found, 2), (None, 0)):
        registry = Registry(process=False)
        export_disk(registry, lambda disk=disk: disk)  # type: ignore[misc]
        lines = expose(registry, "")[0].decode().splitlines()
        assert sum(line.startswith("sadik_disk_") for line in lines) == samples
