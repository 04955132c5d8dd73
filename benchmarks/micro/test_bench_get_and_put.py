"""The time of 1,000 gets and of 1,000 puts through each interface of three nodes."""

from __future__ import annotations

import pytest

from benchmarks.compare import contexts


@pytest.fixture(scope="module")
def nodes():
    with contexts.interfaces(1000) as started:
        yield started


@pytest.mark.parametrize("operation", ["get", "put"])
@pytest.mark.parametrize("name", contexts.OURS, ids=["plain", "commands", "python", "http", "embedded"])
def test_get_and_put(benchmark, nodes, name, operation):
    runner, interfaces = nodes
    benchmark.group = operation
    benchmark(lambda: runner.run(getattr(interfaces[name], operation)()))
