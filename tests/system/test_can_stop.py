"""``sadik can-stop`` on a cluster of real nodes that are stopped, started and wiped."""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest

from sadik.cli.remote import Remote, RemoteError
from sadik.settings import Address
from sadik.testing import Cluster
from tests.system.cluster_harness import wait_until

pytestmark = pytest.mark.deep


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(options=["--exchange-interval-ms", "1h"]) as cluster:
        wait_until(lambda: not refusal(cluster, "n1", "n2"), 30, "n2 may stop")
        yield cluster


def refusal(cluster: Cluster, asked: str, node: str) -> str:
    """The reason why ``node`` must not stop, according to ``asked``; empty if it may stop."""
    remote = Remote(Address.parse(cluster.nodes[asked].http, "http"))
    try:
        assert remote.get(f"/v1/can-stop?node={node}") == {"node": node, "can_stop": True}
    except RemoteError as error:
        return str(error)
    return ""


def keys(cluster: Cluster, node: str) -> int:
    """The number of keys that a node holds."""
    return int(Remote(Address.parse(cluster.nodes[node].http, "http")).get("/v1/status")["keys"])


def test_next_node_may_stop_only_after_the_previous_one_has_caught_up(cluster: Cluster) -> None:
    cluster.kill("n1")
    for number in range(100):
        cluster.client.put(f"key{number}", b"1")
    reason = "with 1 live replica (it needs 2); n1 is down"
    assert refusal(cluster, "n2", "n3") == f"stopping n3 leaves bucket 0 {reason}"
    Remote(Address.parse(cluster.nodes["n2"].http, "http")).ask("PUT", "/v1/kv/shop/key", body=b"1")
    assert refusal(cluster, "n2", "n3") == f"stopping n3 leaves bucket 0 and 1 like it {reason}"
    assert refusal(cluster, "n2", "n1") == ""
    cluster.restart("n1")
    wait_until(lambda: not refusal(cluster, "n2", "n3"), 30, "n3 may stop")
    assert keys(cluster, "n1") == 101


def test_a_wiped_node_counts_as_a_replica_only_once_it_is_refilled(cluster: Cluster) -> None:
    """The refill starts at once, although anti-entropy is not due for an hour."""
    for number in range(100):
        cluster.client.put(f"key{number}", b"1")
    cluster.kill("n2")
    shutil.rmtree(cluster.nodes["n2"].directory)
    cluster.restart("n2")
    wait_until(lambda: not refusal(cluster, "n1", "n3"), 30, "n3 may stop")
    assert keys(cluster, "n2") == 100


def test_can_stop_is_refused_for_a_non_member(cluster: Cluster) -> None:
    assert refusal(cluster, "n1", "n4") == "node n4 is not a member of the cluster"
