"""The cluster's key count: each key counts once, whichever of its replicas respond."""

from __future__ import annotations

import pytest

from sadik.api.overview.keys import keys_of
from sadik.members.layout import owners_of
from tests.api.node_reports import overview_of
from tests.members.layouts import layout_of, nodes_of
from tests.node.cluster import Cluster, run


def test_keys_are_counted_once_whichever_nodes_are_down() -> None:
    """Tombstones and collection elements are not keys. If all replicas of a key are down, it is a lower
    bound."""

    async def scenario() -> None:
        async with Cluster(5, exchange_interval_ms=0) as nodes:
            overviews = {name: overview_of(nodes, name) for name in nodes.names}
            client = nodes.connect("n1")
            names = [b"%d" % number for number in range(1500)]
            pairs = [word for name in names for word in (name, b"x")]
            assert await client.call(b"MSET", *pairs) == b"+OK\r\n"
            assert await client.call(b"DEL", *names[:500]) == b":500\r\n"
            assert await client.call(b"SADD", b"set", *names) == b":1500\r\n"

            async def total() -> tuple[int, bool]:
                totals = (await overviews["n1"].document())["total"]
                return totals["keys"], totals["keys_are_all"]

            assert await total() == (1001, True)
            for down, are_all in (("n5", True), ("n4", True), ("n3", False)):
                nodes.crash(down)
                await nodes.wait_until(lambda down=down: not nodes.sees("n1", down), f"{down} is missed")
                count, are_known = await total()
                assert are_known is are_all
                assert count == pytest.approx(1001, rel=0.05) if are_all else 500 < count < 1001
            for overview in overviews.values():
                overview.stop()

    run(scenario())


def test_keys_with_different_replication_factors_are_added_up() -> None:
    """Counts are weighted by each node's partitions; a single node knows only its own."""
    layout = layout_of(nodes_of(6), 64)
    counts = {
        node: [
            (copies, count * int((owners_of(layout, copies) == number).sum()))
            for copies, count in ((3, 10), (1, 4))
        ]
        for number, node in enumerate(layout.names)
    }
    assert keys_of(layout, counts) == (14 * 64, True, (30 + 4) / 14)
    first = layout.names[0]
    result = keys_of(layout, {first: counts[first]})
    assert (result.are_all, result.copies) == (False, 1.0)
    assert result.total == sum(count for _, count in counts[first])


def test_cluster_without_reports_has_no_known_keys() -> None:
    assert keys_of(layout_of(nodes_of(3), 16), {}) == (0, True, 1.0)
