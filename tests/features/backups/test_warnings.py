"""A restore warns beforehand if deleted keys may reappear."""

from __future__ import annotations

import json

from sadik.cli.backup.restore import RestoreRun
from sadik.cli.remote import HttpReply, RemoteError
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.storage.memory_engine import MemoryEngine
from tests.backup.scenarios import restoring_at
from tests.node.cluster import Cluster, run


def test_a_node_warns_of_another_cluster_and_of_losses_of_all_replicas():
    async def scenario():
        async with Cluster(3, engine="log") as cluster:
            restoring = restoring_at(cluster, "n1")
            origin = cluster.node("n1").identity.cluster_id, cluster.running["n1"].clock.wall_ms()
            first = await restoring.begin("another", 0)
            assert (first["is_first"], first["warnings"]) == (True, [])
            (warning,) = (await restoring.begin("another", 0))["warnings"]
            assert "from another cluster" in warning
            for name in cluster.names:
                assert (await restoring.begin(*origin))["warnings"] == []
                cluster.node(name).proofs.note_loss()
            (warning,) = (await restoring.begin(*origin))["warnings"]
            assert "have lost data since the backup (n1, n2, n3)" in warning

    run(scenario())


class Node:
    """A fake node that answers the request for warnings, or refuses it as an earlier version does."""

    def __init__(self, *warnings, is_earlier=False):
        self._warnings, self._is_earlier = warnings, is_earlier

    def ask(self, method, path, *, query, headers, body):
        if self._is_earlier:
            raise RemoteError({"detail": "invalid batch of backup records"}, 400)
        return HttpReply(
            200, {}, json.dumps({"warnings": self._warnings, "is_first": not self._warnings}).encode()
        )

    def parsed(self, answer):
        return json.loads(answer.body)


def test_the_command_gathers_the_warnings_of_the_backup_and_of_all_nodes():
    buckets, origin = BucketRegistry(MemoryEngine()), {"cluster_id": "c", "made_ms": 1}
    assert RestoreRun([Node()], origin).warnings(buckets) == []
    assert "--all" in RestoreRun([Node()], None).warnings(buckets)[0]
    buckets.set_properties(b"locks", BucketProperties(consistent=True), 1)
    assert RestoreRun([Node()], origin).warnings(buckets) == []
    run = RestoreRun([Node("lost"), Node("lost"), Node(is_earlier=True)], origin)
    lost, earlier, strong = run.warnings(buckets)
    assert (strong.startswith("bucket locks is strongly consistent"), lost) == (True, "lost")
    assert "older version" in earlier
