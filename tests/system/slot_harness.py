"""Real nodes with ports for Redis Cluster clients."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import redis

from sadik.cli.main import main
from tests.certificates import Authority
from tests.system.cluster_harness import Cluster, ClusterNode, free_ports, lone_node, wait_until

HOST = "127.0.0.1"
USER, PASSWORD = "shop", "a password of the shop"


def port_of(node: ClusterNode) -> int:
    """The port of a node for Redis Cluster clients."""
    return int(node.options[node.options.index("--resp-cluster") + 1].rpartition(":")[2])


def masters_at(node: ClusterNode) -> set[int]:
    """The ports of the nodes that have slots in a node's map."""
    with redis.Redis(HOST, port_of(node), protocol=2) as client:
        return {slot_range[2][1] for slot_range in client.execute_command("CLUSTER", "SLOTS")}


def wait_for_maps(cluster: Cluster) -> None:
    """Wait until the slot map of each running node has exactly the running nodes of the layout."""
    names = {node["node"] for node in cluster.running()[0].layout()["nodes"]}
    nodes = [node for node in cluster.running() if node.name in names]
    ports = set(map(port_of, nodes))
    wait_until(lambda: all(masters_at(node) == ports for node in nodes), 60, "all have the same map")


@contextmanager
def slot_nodes(directory: Path, count: int, *, spares: int = 0) -> Iterator[Cluster]:
    """A new cluster. The spares come last, and are members that are not in the layout."""
    with Cluster(directory, count + spares) as cluster:
        for node, port in zip(cluster.nodes, free_ports(len(cluster)), strict=True):
            node.options += ["--resp-cluster", f"{HOST}:{port}"]
        cluster.start()
        cluster.join(cluster.nodes[1:count])
        wait_for_maps(cluster)
        yield cluster


def forwarded_operations(cluster: Cluster) -> float:
    """The number of operations that the running nodes have forwarded."""
    return sum(node.metric("sadik_forwarded_operations_total", direction="out") for node in cluster.running())


def sets_at(node: ClusterNode) -> int:
    """The number of SET commands that clients have sent to a node."""
    found = re.search(rb"cmdstat_set:calls=(\d+)", node.command(b"INFO", b"commandstats"))
    return int(found[1]) if found else 0


def wait_for_sets(node: ClusterNode, count: int) -> None:
    """Wait until clients have sent ``count`` more SET commands to a node."""
    enough = sets_at(node) + count
    wait_until(lambda: sets_at(node) >= enough, 90, f"{node.name} gets {count} requests")


@contextmanager
def guarded_node(directory: Path) -> Iterator[tuple[int, str]]:
    """A node with TLS and ``USER``, who may write database 0. Yields the port and the CA file."""
    authority = Authority(directory)
    ca, secret, password = authority.files.cert, directory / "secret", directory / "password"
    secret.write_text("the secret of all nodes")
    password.write_text(PASSWORD)
    (port,) = free_ports(1)
    options = [
        *authority.issue().options(ca),
        "--secret-file",
        str(secret),
        "--resp-cluster",
        f"{HOST}:{port}",
    ]
    node = lone_node(directory / "data", options)
    try:
        operator = ["--node", f"{HOST}:{node.http_port}", "--tls-ca", ca, "--secret-file", str(secret)]
        assert main([*operator, "user", "add", USER, "--write", "0", "--password-file", str(password)]) == 0
        yield port, ca
    finally:
        node.kill()
