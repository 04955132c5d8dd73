"""Partitions with the same replicas have the same leader, so a pipeline takes one round."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from sadik.features.consistent.preferred_leaders import with_common_leaders
from tests.commands.nodes import done, serving
from tests.features.consistent.harness import bucket_at
from tests.node.cluster import run


def layout_of(count):
    rng = random.Random(count)
    return [tuple(rng.sample(range(count), 3)) for _ in range(1024)], [
        f"n{number}" for number in range(count)
    ]


def leaders(cluster):
    return [name for name in cluster.running if bucket_at(cluster, name).terms]


@pytest.mark.parametrize("count", [4, 5, 6, 8, 12])
def test_each_replica_set_has_one_order_and_the_nodes_share_the_load(count):
    rows, nodes = layout_of(count)
    for bucket in range(16):
        ordered = with_common_leaders(rows, nodes, b"%d" % bucket)
        assert list(map(sorted, ordered)) == list(map(sorted, rows))
        assert len(set(ordered)) == len(set(map(frozenset, rows)))
        assert max(Counter(row[0] for row in ordered).values()) < 1.5 * len(rows) / count


def test_the_buckets_of_three_nodes_have_different_leaders():
    assert {with_common_leaders(*layout_of(3), b"%d" % bucket)[0][0] for bucket in range(16)} == {0, 1, 2}


@pytest.mark.parametrize("width", [1, 50])
def test_a_pipeline_of_writes_on_any_keys_takes_one_round(width):
    async def scenario():
        async with serving(3, "exact") as nodes:
            (leader,) = leaders(nodes)
            await nodes.pass_s(3)
            nodes.delay = lambda: 0.02
            groups = [[f"{number}:{other}" for other in range(width)] for number in range(16)]
            for name in nodes.names:
                began = nodes.loop.time()
                writes = [["MSET", *(word for key in keys for word in (key, name))] for keys in groups]
                await done(nodes.caller(name), writes)
                assert round((nodes.loop.time() - began) / 0.04) == 1 + (name != leader)
                assert (
                    await done(nodes.caller("n1"), [["MGET", *keys] for keys in groups])
                    == [[name] * width] * 16
                )

    run(scenario())
