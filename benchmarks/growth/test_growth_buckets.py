"""Costs of a change of one bucket on three nodes with many buckets.

The nodes share one event loop in this process (``nodes.py``), so CPU time is that of all three,
until each of them knows of the change and some rounds of gossip have passed.
"""

from __future__ import annotations

import time
from functools import cache

import pytest

from benchmarks.growth.conftest import Growth
from benchmarks.growth.nodes import Nodes

BUCKETS = (100, 10_000)
CHANGES = 9
GOSSIP_MS = 100
MS = 1000.0


@cache
def measured(buckets: int, change: str) -> dict[str, float]:
    """CPU time of one change, and the longest turn of the event loop in it; medians, in ms."""
    with Nodes("", 3, engine="memory", gossip_interval_ms=GOSSIP_MS) as nodes, nodes.client() as client:
        registries = [one.node.buckets for one in nodes.serving]

        def prepare() -> None:
            for registry in registries:
                for number in range(buckets):
                    registry.for_merge(b"bucket-%06d" % number)

        def agreed() -> bool:
            return len({registry.digest() for registry in registries}) == 1

        nodes.run(prepare)
        nodes.wait(agreed)
        times, turns = [], []
        for number in range(CHANGES):
            client(b"SADIK.USE", b"bucket-%06d" % number if change == "FLUSHDB" else b"new-%06d" % number)

            def make() -> None:
                if change == "FLUSHDB":
                    client(b"FLUSHDB")
                else:
                    client(b"SET", b"key", b"value")
                nodes.wait(agreed)
                time.sleep(3 * GOSSIP_MS / 1000)

            turns.append(nodes.longest_s(lambda: times.append(nodes.took_s(make))))
        middle = CHANGES // 2
        return {"longest pause": MS * sorted(turns)[middle], "three nodes": MS * sorted(times)[middle]}


@pytest.mark.parametrize("change", ["FLUSHDB", "new bucket"])
@pytest.mark.parametrize(("figure", "least"), [("longest pause", 2), ("three nodes", 10)])
def test_change_of_a_bucket(growth: Growth, change: str, figure: str, least: float) -> None:
    few, many = ((f"{buckets:,} buckets", measured(buckets, change)[figure]) for buckets in BUCKETS)
    growth(f"{change}, {figure}, ms", few, many, bound=1.5, least=least)
