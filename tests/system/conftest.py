"""A running node for tests with real clients."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.system.cluster_harness import ClusterNode, lone_node

NodeStarter = Callable[..., ClusterNode]


@pytest.fixture
def start_node(tmp_path: Path) -> Iterator[NodeStarter]:
    """A function that starts nodes in the test's directory. All are killed when the test ends."""
    nodes: list[ClusterNode] = []

    def start(*options: str, directory: str = "data") -> ClusterNode:
        node = lone_node(tmp_path / directory, options)
        nodes.append(node)
        return node

    yield start
    for node in nodes:
        if node.running:
            node.kill()


@pytest.fixture
def node(start_node: NodeStarter) -> ClusterNode:
    """One node with default options."""
    return start_node()


def needs(program: str) -> pytest.MarkDecorator:
    """Skip where a client is not installed."""
    return pytest.mark.skipif(shutil.which(program) is None, reason=f"{program} is not installed")
