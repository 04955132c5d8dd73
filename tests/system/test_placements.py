"""Real nodes with the ``tokens`` and ``copysets`` placement strategies."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from tests.system.cluster_harness import Cluster, ClusterNode, free_ports
from tests.system.cluster_load import Load, missing
from tests.system.slot_harness import port_of

pytestmark = pytest.mark.deep


def sadik(node: ClusterNode, *words: str) -> str:
    command = [sys.executable, "-m", "sadik.cli.main", "--node", f"{node.host}:{node.http_port}", *words]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


@pytest.mark.timeout(300)
def test_a_cluster_on_tokens_grows_and_changes_to_copysets_under_load(tmp_path: Path) -> None:
    """One node has two processes, one bucket is strongly consistent, and a Redis Cluster client reads."""
    options = ["--placement", "tokens", "--vnodes", "8", "--partitions", "32"]
    with Cluster(tmp_path / "cluster", 4, options=options) as cluster:
        first = cluster[0]
        for node, port in zip(cluster.nodes, free_ports(4), strict=True):
            node.options += ["--resp-cluster", f"{node.host}:{port}"]
        cluster[1].options += ["--processes", "2", "--process-ports", "0"]
        cluster.start()
        cluster.join(cluster.nodes[1:3])
        assert "placed by tokens with 8 vnodes" in sadik(first, "ring")
        assert len(sadik(first, "ring", "--tokens").splitlines()) == 1 + 3 * 8
        first.document("PATCH", "/v1/buckets/1", {"consistent": True})
        counters = [f"counter-{number}" for number in range(40)]
        with (
            redis.Redis(first.host, first.resp_port, 1) as consistent_client,
            Load([first, cluster[2]], b"placed", depth=8, rate=500) as load,
        ):
            for step, words in enumerate((["join", "n4"], ["plan", "--placement", "copysets"]), start=1):
                assert [consistent_client.incr(key) for key in counters] == [step] * 40
                plan = json.loads(sadik(first, "--json", *words))
                assert plan["moves"] > 0
                sadik(first, "commit", plan["name"], "--wait")
            assert consistent_client.mget(counters) == [b"2"] * 40
        assert load.failed() == []
        assert cluster[3].layout()["placement"] == "copysets"
        keys = load.acknowledged()
        assert [missing(node, keys) for node in cluster.nodes] == [[]] * 4
        with redis.RedisCluster(first.host, port_of(first)) as by_slots:
            assert [by_slots.get(key) for key in keys[:200]].count(None) == 0
