"""Helpers for scenarios on complete clusters with fast purge proofs."""

from __future__ import annotations

from contextlib import asynccontextmanager
from unittest.mock import patch

from sadik.node.purging import leader
from tests.backup.scenarios import merged_of, restoring_at
from tests.node.cluster import Cluster

HOUR_MS = 3_600_000
PEERS = {"gossip_interval_ms": 300, "heartbeat_interval_ms": 200, "peer_timeout_ms": 800}


@asynccontextmanager
async def proving(count=3, *, exchange_interval_ms=400, hint_age_ms=HOUR_MS, **options):
    """A cluster on log engines, whose proofs take about a second."""
    peers = PEERS | {"hint_age_ms": hint_age_ms}
    with patch.object(leader, "PAUSE_S", 0.3):
        async with Cluster(
            count, engine="log", exchange_interval_ms=exchange_interval_ms, peers=peers, **options
        ) as cluster:
            yield cluster


def collect(cluster):
    for instance in cluster.running.values():
        for _ in range(2):
            while instance.node.collect():
                pass


async def purge_tombstones(cluster, *, repairs=False):
    """Wait for a proof that covers all writes so far, and run garbage collection on all nodes."""
    timestamp = max(instance.clock.wall_ms() + 1 for instance in cluster.running.values()) << 16
    for _ in range(200):
        if all(instance.node.store.proven > timestamp for instance in cluster.running.values()):
            collect(cluster)
            return
        if repairs:
            await cluster.repair()
        await cluster.pass_s(0.5)
    raise AssertionError(f"no proof: {cluster.node('n1').proof_leader.waits}")


async def call(cluster, name, text):
    return await cluster.connect(name).call(*text.encode().split())


def holders(cluster, key):
    return [name for name in cluster.running if cluster.holds(name, key)]


async def restore(cluster, disks, made_ms, cluster_id=None):
    """Restore a backup, and return the number of records that were skipped as outdated."""
    restoring = restoring_at(cluster, name := "n2" if "n2" in cluster.names else "n1")
    origin = cluster.node(name).identity.cluster_id if cluster_id is None else cluster_id, made_ms
    reports = [await restoring.merge(packet, *origin) for _, packet in merged_of(disks).packets()]
    return sum(document.get("outdated", 0) for document in reports)
