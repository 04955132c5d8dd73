"""An emulated arm64 node serves in a cluster with two x86-64 nodes.

Only ``make test-arm64`` runs this file, because it needs that target's build.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from tests.arm64 import PYTHON, TREE
from tests.system.cluster_harness import Cluster, ClusterNode, wait_until
from tests.system.mixed_workload import use_all_nodes

# Keys take one to three hash blocks, and have bytes above 127, because C's char is unsigned on arm64.
VALUES = {
    Random(number).randbytes(8 + number % 150): Random(-number).randbytes(number * 9) for number in range(500)
}
OPTIONS = ["--partitions", "16", "--peer-timeout-ms", "60s", "--request-timeout-ms", "60s"]


def set_architecture(node: ClusterNode, *, is_arm64: bool) -> None:
    node.python, node.tree = (str(PYTHON), TREE) if is_arm64 else (sys.executable, None)


def runs_arm64_kernels(node: ClusterNode) -> bool:
    maps = Path(f"/proc/{node.pid}/maps").read_text().splitlines()
    return any("/sadik/kernels/native/" in line and "aarch64" in line for line in maps)


def read_all(node: ClusterNode) -> dict[bytes, bytes]:
    return dict(zip(VALUES, node.pipeline((b"GET", key) for key in VALUES), strict=True))


def assert_equal_trees(cluster: Cluster) -> None:
    """Anti-entropy compares single keys only below Merkle tree nodes that differ."""
    for node in cluster.nodes:
        status = node.repair()
        assert (status["complete"], status["partitions_done"], status["keys_compared"]) == (True, 32, 0)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes that all hold ``VALUES``, a third written through each. The last node is arm64."""
    with Cluster(tmp_path_factory.mktemp("cluster"), 3, options=OPTIONS) as cluster:
        set_architecture(cluster[2], is_arm64=True)
        cluster.start()
        cluster.join(cluster.nodes[1:])
        assert [*map(runs_arm64_kernels, cluster.nodes)] == [False, False, True]
        writes = [(b"SET", key, value) for key, value in VALUES.items()]
        for number, node in enumerate(cluster.nodes):
            assert {*node.pipeline(writes[number::3])} == {b"+OK"}
        wait_until(lambda: not cluster.difference(VALUES), 120, "all replicas have the writes")
        yield cluster


def test_each_node_reads_what_the_others_wrote(cluster: Cluster) -> None:
    for node in cluster.nodes:
        assert read_all(node) == VALUES


def test_anti_entropy_finds_equal_trees(cluster: Cluster) -> None:
    assert_equal_trees(cluster)


def test_data_directories_open_on_the_other_architecture(cluster: Cluster) -> None:
    assert {node.stop() for node in cluster.nodes} == {0}
    set_architecture(cluster[0], is_arm64=True)
    set_architecture(cluster[2], is_arm64=False)
    cluster.start()
    cluster.wait_ready(120)
    assert [*map(runs_arm64_kernels, cluster.nodes)] == [True, False, False]
    assert cluster.difference(VALUES) == ""
    assert_equal_trees(cluster)
    # No node got its data from the others.
    for metric in ("sadik_exchange_keys_repaired_total", "sadik_read_repairs_total"):
        assert [node.metric(metric) for node in cluster.nodes] == [0, 0, 0]
    assert read_all(cluster[0]) == read_all(cluster[2]) == VALUES


def test_all_data_types_work_in_both_kinds_of_bucket(cluster: Cluster) -> None:
    assert cluster[0].document("PATCH", "/v1/buckets/1", {"consistent": True})["consistent"]
    use_all_nodes(cluster, [0, 1], 0)
