"""The HAProxy setup of docs/clients.md: clients fail over when their node dies, and can return to it."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from tests.system.cluster_harness import Cluster, ClusterNode, free_ports, wait_until
from tests.system.conftest import needs

pytestmark = [pytest.mark.deep, needs("haproxy")]

PAGE = Path(__file__).resolve().parents[2] / "docs" / "clients.md"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster.form(tmp_path, 3) as cluster:
        yield cluster


@pytest.fixture
def port(cluster: Cluster, tmp_path: Path) -> Iterator[int]:
    """The port of an HAProxy with the manual's configuration, and this cluster's addresses."""
    [port] = free_ports(1)
    [text] = re.findall(r"^```\n(# /etc/haproxy/haproxy.cfg\n.*?)^```$", PAGE.read_text(), re.M | re.S)
    text = text.replace("bind :6379", f"bind 127.0.0.1:{port}")
    for number, node in enumerate(cluster.nodes, 1):
        address = f"127.0.0.1:{node.resp_port} port {node.http_port}"
        text = text.replace(f"10.0.0.{number}:7379", address)
    assert "10.0.0." not in text
    configuration = tmp_path / "haproxy.cfg"
    configuration.write_text(text)
    process = subprocess.Popen(["haproxy", "-db", "-f", str(configuration)], stderr=subprocess.DEVNULL)
    yield port
    process.terminate()
    process.wait(10)


def node_of(client: redis.Redis) -> int:
    """Port of the node that answers."""
    return int(client.info("server")["tcp_port"])


def wait_for_clients(node: ClusterNode, port: int) -> None:
    """Wait until HAProxy sends new connections to a node again."""
    wait_until(lambda: node_of(redis.Redis(port=port)) == node.resp_port, 20, f"{node.name} gets clients")


def test_clients_fail_over_when_their_node_dies(cluster: Cluster, port: int) -> None:
    """This holds for each node, and no client waits for a node that is not ready yet."""
    wait_until(lambda: redis.Redis(port=port).ping(), 10, "HAProxy serves")
    with redis.Redis(port=port) as client:
        for node in cluster.nodes:
            assert client.set("node", node.name)
            node.kill()
            assert node_of(client) != node.resp_port
            assert client.get("node") == node.name.encode()
            node.start()
            wait_for_clients(node, port)
