"""A restore brings back nothing that a cache has deleted, and says first where it cannot know."""

from __future__ import annotations

import json

import pytest

from sadik.cli.remote import HttpReply, RemoteError
from sadik.cli.restore import RestoreRun
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.storage.memory_engine import MemoryEngine
from tests.backup.stories import disk_of, merged_of, restoring_at
from tests.node.caches.test_eviction import cache_on, moves_end_soon  # noqa: F401
from tests.node.cluster import BUCKET, cluster, run

KEYS = [f"k{number}" for number in range(200)]


@pytest.mark.parametrize("stays_cache", [True, False])
@pytest.mark.parametrize("nodes", [1, 3])
def test_keys_that_were_deleted_or_replaced_stay_so_after_evictions(nodes, stays_cache):
    async def story():
        async with cache_on(nodes) as cache:
            one = cache.one
            await cache.send("n1", *(f"SET {key} v" for key in KEYS), "HSET h f v", "SET replaced old")
            await one.pass_s(0.1)
            backup = [disk_of(one, name) for name in one.names]
            origin = one.node("n1").identity.cluster_id, one.lives["n1"].clock.wall_ms()
            await cache.send("n1", *(f"DEL {key}" for key in KEYS), "DEL h", "SET replaced new")
            await cache.fill(3)
            await one.pass_s(3)
            assert not any(one.holds("n1", key.encode()) for key in (*KEYS, "h", "replaced"))
            if not stays_cache:
                await one.node("n1").coordinator.set_properties(BUCKET, BucketProperties())
                for name in one.names:
                    await one.stop(name)
                    await one.restart(name)
            restoring = restoring_at(one, "n1")
            assert (await restoring.check(*origin))["warnings"] == []
            for _, packet in merged_of(backup).packets():
                await restoring.merge(packet, *origin)
            assert await cache.read_everywhere(f"EXISTS h replaced {' '.join(KEYS)}") == {b":0\r\n"}

    run(story())


def test_a_node_warns_of_another_cluster_and_of_losses_of_all_replicas():
    async def story():
        async with cluster(3, engine="log") as one:
            restoring = restoring_at(one, "n1")
            origin = one.node("n1").identity.cluster_id, one.lives["n1"].clock.wall_ms()
            (warning,) = (await restoring.check("another", 0))["warnings"]
            assert "of another cluster" in warning
            for name in one.names:
                assert (await restoring.check(*origin))["warnings"] == []
                one.node(name).proofs.note_loss()
            (warning,) = (await restoring.check(*origin))["warnings"]
            assert "have lost data since the backup (n1, n2, n3)" in warning

    run(story())


class Node:
    """Answers the question for warnings, or refuses it as an earlier version does."""

    def __init__(self, *warnings, is_earlier=False):
        self._warnings, self._is_earlier = warnings, is_earlier

    def ask(self, method, path, *, query, headers, body):
        if self._is_earlier:
            raise RemoteError({"detail": "this is no packet of version sets"}, 400)
        return HttpReply(200, {}, json.dumps({"warnings": self._warnings}).encode())

    def parsed(self, answer):
        return json.loads(answer.body)


def test_the_command_gathers_the_warnings_of_the_backup_and_of_all_nodes():
    buckets, origin = BucketRegistry(MemoryEngine()), {"cluster_id": "c", "made_ms": 1}
    assert RestoreRun([Node()], origin).warnings(buckets) == []
    assert "--all" in RestoreRun([Node()], None).warnings(buckets)[0]
    buckets.set_properties(b"locks", BucketProperties(consistent=True), 1)
    run = RestoreRun([Node("lost"), Node("lost"), Node(is_earlier=True)], origin)
    exact, lost, earlier = run.warnings(buckets)
    assert (exact.startswith("bucket locks is exact"), lost) == (True, "lost")
    assert "earlier version" in earlier
