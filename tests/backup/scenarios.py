"""Data directories, backups and restores for tests."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from unittest.mock import AsyncMock, Mock

from sadik.api.backups import backups_of
from sadik.api.http.routes.services import Backups
from sadik.backup.directory import LOGS
from sadik.backup.merging import Merged
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.env.files import SystemFiles
from sadik.features.backups.restoring import RestoreService
from sadik.kernels import digest, versions
from sadik.node import identity
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.throttle import Throttle
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.outside import SeededEntropy
from sadik.storage.log_engine import LogEngine
from tests.api.resp_node import World, running
from tests.node.cluster import DIRECTORY, Cluster

BUCKET = b"b"
FILES = SystemFiles()
KEYS = 300


def disk_of(cluster: Cluster, name: str) -> SimFiles:
    """A copy of a node's disk as it is now."""
    disk = cluster.disks[name].fork()
    disk.kill()
    return disk


def merged_of(disks: Iterable[SimFiles]) -> Merged:
    return Merged([LogEngine.open(f"{DIRECTORY}/log", files=disk, reserve_bytes=0) for disk in disks])


def strong_packets(cluster: Cluster) -> list[bytes]:
    """The packets of the strongly consistent buckets in a backup of all nodes."""
    return [
        packet for _, packet in merged_of(disk_of(cluster, name) for name in cluster.names).strong.packets()
    ]


def restoring_at(cluster: Cluster, name: str) -> RestoreService:
    node = cluster.node(name)
    return RestoreService(
        me=node.id,
        store=node.store,
        view=lambda: node.members.view,
        peers=node.peers,
        sync=node.sync,
        throttle=Throttle(node.throttle_controller),
        strong=node.strong_records,
        proofs=node.proofs,
        newer=Mock(count=AsyncMock(return_value=0)),
        cluster_id=node.identity.cluster_id,
        writing=node.pauses.writing,
    )


async def restore_strong(cluster: Cluster, packets: Iterable[bytes], name: str = "n1") -> Counter[str]:
    """Restore the packets through one node, and return the sums of its counts."""
    sums: Counter[str] = Counter()
    for packet in packets:
        counts = await restoring_at(cluster, name).write_strong(packet)
        sums.update({field: counts[field] for field in ("keys", "kept", "refused")})
    return sums


def digest_and_name(number: int) -> tuple[bytes, bytes]:
    name = digest.address_name(BUCKET, b"key:%d" % number)
    return digest.digest(name), name


def node_directory(path: Path, node: str, keys: range = range(KEYS)) -> None:
    """Write the data directory of a stopped node."""
    path.mkdir(parents=True)
    record = identity.new_record(
        cluster=None,
        node_id=node,
        partitions=None,
        engine="log",
        clock=SystemClock(),
        entropy=SystemEntropy(),
    )
    identity.write(FILES, str(path), record)
    for log in LOGS:
        engine = LogEngine.open(path / log, segment_bytes_max=1 << 14)
        space = BucketRegistry(engine).for_write(b"b").space
        for number in keys if log == "log" else ():
            engine.put(
                *digest_and_name(number), versions.event(b"", None, 1, 8, payload=b"%d" % number * 20), space
            )
        engine.close()


def run_with_backups(test: Callable[[World, Backups, SimFiles], Awaitable[None]]) -> None:
    async def main() -> None:
        files = SimFiles()
        async with running(files=files) as world:
            backups = backups_of(world.node, world.server, files, SeededEntropy(1), world.worker)
            try:
                await test(world, backups, files)
            finally:
                backups.checkpoints.stop()

    asyncio.run(main())
