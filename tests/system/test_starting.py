"""Real nodes started from one configuration template: all have the same seed list, and start in any order."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from sadik.cli.main import main
from tests.system.cluster_harness import ClusterNode, free_ports, wait_until


def template(directory: Path, count: int, spellings: tuple[str, ...]) -> list[ClusterNode]:
    """Nodes that have all nodes as seeds, with the host names taken from ``spellings`` in rotation."""
    ports = free_ports(3 * count)
    nodes = [
        ClusterNode(f"n{number + 1}", directory / f"n{number + 1}", *ports[3 * number : 3 * number + 3])
        for number in range(count)
    ]
    for node in nodes:
        node.seeds = [
            f"{spellings[number % len(spellings)]}:{other.peer_port}" for number, other in enumerate(nodes)
        ]
    return nodes


def sadik(node: ClusterNode, *arguments: str) -> None:
    """Run a ``sadik`` command against a node."""
    assert main(["--node", f"127.0.0.1:{node.http_port}", *arguments]) == 0


@pytest.mark.torture
def test_ten_nodes_from_one_template_form_one_cluster(tmp_path: Path) -> None:
    """The nodes start in a random order. The first seed starts late, and one waiting node is killed."""
    nodes = template(tmp_path, 10, ("127.0.0.1", "localhost", "[::1]"))
    first, *others = nodes
    try:
        for node in random.sample(others, len(others)):
            node.start(wait=False)
        wait_message = f"this node waits for 127.0.0.1:{first.peer_port} (not reached)"
        wait_until(
            lambda: all(wait_message in node.log_tail(1000) for node in others), 60, "all say for whom"
        )
        others[4].kill()
        first.start(wait=False)
        others[4].start(wait=False)
        for node in nodes:
            node.wait_ready_line()
        wait_until(lambda: all([*n.members().values()] == ["alive"] * 10 for n in nodes), 60, "all have met")
        assert "bootstrapping a new cluster" in first.log.read_text()
        assert first.command(b"SET", b"k", b"v").startswith(b"-LOADING")
        for node in nodes:
            sadik(first, "join", node.name)
        sadik(first, "plan")
        sadik(first, "commit", "2")
        wait_until(lambda: all(node.ready() for node in nodes), 60, "all serve")
        assert first.command(b"SET", b"k", b"v") == b"+OK"
        assert others[-1].command(b"GET", b"k") == b"v"
    finally:
        for node in nodes:
            if node.running:
                node.kill()
