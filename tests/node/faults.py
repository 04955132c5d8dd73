"""Faults of one node in a cluster of three: a disk that fails, and writes that the node has missed."""

from __future__ import annotations

import errno

from sadik.sim.runtime.disk_faults import Fault
from tests.node.cluster import Cluster

SICK = "n3"


def fill_disk(cluster: Cluster) -> None:
    cluster.disks[SICK].capacity_bytes = 1


def fail_writes(cluster: Cluster) -> None:
    cluster.disks[SICK].script.inject(Fault("write", errno.EIO, times=1 << 30))


def fail_syncs(cluster: Cluster) -> None:
    """After the first failed sync the engine accepts no writes."""
    cluster.disks[SICK].script.inject(Fault("sync", errno.EIO, times=1 << 30))


def put_behind(cluster: Cluster, key: bytes, stored: bytes) -> None:
    """Store a version set at n2 and n3, so that n1 is behind."""
    for name in ("n2", "n3"):
        cluster.put(name, key, stored)


def recent_timestamp(cluster: Cluster) -> int:
    """A timestamp from 10 ms ago."""
    return cluster.running["n1"].clock.wall_ms() - 10 << 16
