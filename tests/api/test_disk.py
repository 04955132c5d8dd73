"""Free disk space: when it counts as low, and that an in-memory node reports none."""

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
        # A tenth of a large disk is more than the data needs.
        (500 * GIB, 10_000 * GIB, 100 * GIB, False),
        (50 * GIB, 10_000 * GIB, 100 * GIB, True),
        (HEADROOM_BYTES, 10_000 * GIB, 0, False),
        (0, 0, 0, False),
    ],
)
def test_disk_is_nearly_full_if_free_space_is_below_both_a_tenth_and_the_data_size(
    free: int, size: int, stored: int, is_full: bool
) -> None:
    assert Disk(free, size).is_nearly_full(stored) is is_full


def test_node_in_memory_has_no_disk() -> None:
    files = SimFiles(capacity_bytes=1000, directories=["/data"])
    config = NodeConfig(data_directory="/data")
    data_disk = disk_of(config, files)
    assert data_disk is not None
    assert 0 < data_disk.free_bytes <= data_disk.size_bytes
    assert disk_of(NodeConfig(storage=StorageConfig(engine="memory")), files) is None
    for disk, samples in ((data_disk, 2), (None, 0)):
        registry = Registry(process=False)
        export_disk(registry, lambda disk=disk: disk)  # type: ignore[misc]
        lines = expose(registry, "")[0].decode().splitlines()
        assert sum(line.startswith("sadik_disk_") for line in lines) == samples
