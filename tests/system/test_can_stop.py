"""``sadik can-stop`` beside a cluster of real nodes that are stopped, started and wiped."""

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
    """Why a node must not stop, as another one says; empty where it may."""
    remote = Remote(Address.parse(cluster.nodes[asked].http, "http"))
    try:
        assert remote.get(f"/v1/can-stop?node={node}") == {"node": node, "can_stop": True}
    except RemoteError as error:
        return str(error)
    return ""


def keys(cluster: Cluster, node: str) -> int:
    """The number of keys that a node holds."""
    return int(Remote(Address.parse(cluster.nodes[node].http, "http")).get("/v1/status")["keys"])


def test_one_node_after_another(cluster: Cluster) -> None:
    """The second one waits until the first is back, and has what was written meanwhile."""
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


def test_a_node_that_has_lost_its_disk_is_no_copy(cluster: Cluster) -> None:
    """It is filled at once, though no exchange is due for an hour; until then the others must stay."""
    for number in range(100):
        cluster.client.put(f"key{number}", b"1")
    cluster.kill("n2")
    shutil.rmtree(cluster.nodes["n2"].directory)
    cluster.restart("n2")
    wait_until(lambda: not refusal(cluster, "n1", "n3"), 30, "n3 may stop")
    assert keys(cluster, "n2") == 100


def test_who_is_no_member(cluster: Cluster) -> None:
    assert refusal(cluster, "n1", "n4") == "node n4 is not a member of the cluster"
