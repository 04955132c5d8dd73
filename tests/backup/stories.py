"""Backups and restores of clusters in virtual time."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from sadik.backup.merging import Merged
from sadik.node.backups.restoring import Restoring
from sadik.node.pace import Pace
from sadik.sim.files import SimFiles
from sadik.storage.log_engine import LogEngine
from tests.node.cluster import DIRECTORY, Cluster


def disk_of(one: Cluster, name: str) -> SimFiles:
    """A copy of a node's disk as it is now."""
    disk = one.disks[name].fork()
    disk.kill()
    return disk


def merged_of(disks: Iterable[SimFiles]) -> Merged:
    return Merged([LogEngine.open(f"{DIRECTORY}/log", files=disk, reserve_bytes=0) for disk in disks])


def exact_packets(one: Cluster) -> list[bytes]:
    """The exact buckets of a backup of all nodes."""
    return [packet for _, packet in merged_of(disk_of(one, name) for name in one.names).exact.packets()]


def restoring_at(one: Cluster, name: str) -> Restoring:
    node = one.node(name)
    return Restoring(
        me=node.coordinator.node_id,
        vnodes=node.vnodes,
        view=lambda: node.members.view,
        peers=node.peers,
        sync=node.sync,
        pace=Pace(node.admission),
        exact=node.coordinator.exact_records,
        proofs=node.proofs,
        cluster_id=node.birth.cluster_id,
        writing=node.coordinator.pauses.writing,
    )


async def restore_exact(one: Cluster, packets: Iterable[bytes], name: str = "n1") -> Counter[str]:
    """The sums of the numbers that a node answers."""
    sums: Counter[str] = Counter()
    for packet in packets:
        told = await restoring_at(one, name).write_exact(packet)
        sums.update({field: told[field] for field in ("keys", "kept", "refused")})
    return sums
