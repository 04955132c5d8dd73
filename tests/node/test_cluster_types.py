"""Counters and collections, updated through a node that has missed writes."""

from __future__ import annotations

import pytest

from tests.api.resp_node import bulk
from tests.node.cluster import Cluster, run

KEY = b"k"


@pytest.mark.parametrize("first", ["n1", "n2"])
def test_increment_through_a_node_that_missed_a_delete_counts_once(first: str) -> None:
    """If it continues a series that the delete has ended, it is repeated. If it begins a series, that is
    already newer than the delete, and only the hash itself is missing."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            behind, other = cluster.connect("n1"), cluster.connect("n2")
            assert await cluster.connect(first).call(b"HINCRBY", KEY, b"n", b"5") == b":5\r\n"
            await cluster.settle()
            old = cluster.holds("n1", KEY)
            assert await other.call(b"DEL", KEY) == b":1\r\n"
            await cluster.settle()
            cluster.put("n1", KEY, old)
            assert await behind.call(b"HINCRBY", KEY, b"n", b"27") == b":27\r\n"
            await cluster.settle()
            assert await other.call(b"HGET", KEY, b"n") == bulk(b"27")

    run(scenario())
