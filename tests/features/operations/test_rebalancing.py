"""Cluster-wide rebalancing status: summed statistics, unresponsive nodes, and the rate limit."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from sadik.comms.messages import encode
from sadik.errors import ProtocolError, Unavailable
from sadik.features.operations.rebalancing import RebalancingOverview, RebalancingRequest
from sadik.ids import NodeId
from sadik.members.layout import COPYING
from sadik.node.rebalancing.statistics import RebalancingStatistics
from tests.node.cluster import Cluster, run

N1, N2, N3 = map(NodeId, ("n1", "n2", "n3"))


def test_statistics_of_all_nodes_add_up() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            overview = cluster.node("n1").administration._rebalancing
            assert len(await overview.statistics_by_process()) == 3
            document = overview.document_of(
                {
                    N1: RebalancingStatistics(
                        partitions_total=4, partitions_done=1, bytes=10, bytes_total=100, surplus=2
                    ),
                    N2: RebalancingStatistics(
                        partitions_total=2, partitions_done=2, keys=7, bytes=5, bytes_total=5
                    ),
                    N3: None,
                }
            )
            expected = {
                "partitions_total": 6,
                "partitions_done": 3,
                "keys": 7,
                "bytes": 15,
                "bytes_total": 105,
            }
            assert {name: document[name] for name in expected} == expected
            # The layout is settled, but n1 still has data to hand off.
            assert (document["running"], document["step"], document["left_ms"]) == (True, "settled", None)
            assert [node["up"] for node in document["nodes"]] == [True, True, False]

    run(scenario())


@pytest.mark.parametrize(("rate", "left_ms"), [(10, 100_000), (0, 10_000)])
def test_the_time_left_is_that_of_the_node_that_finishes_last(rate: int, left_ms: int) -> None:
    """A node that is not copying yet is assumed to become as fast as the fastest."""
    members = Mock()
    members.state.layout = Mock(is_settled=False, step=COPYING)
    rebalancing = Mock(bytes_per_second_max=0)
    overview = RebalancingOverview(
        members=members, rebalancing=rebalancing, peers=Mock(), amount_of=Mock(), timeout_ms=1
    )
    replies = {
        N1: RebalancingStatistics(bytes_total=200, bytes_per_second=100),
        N2: RebalancingStatistics(bytes_total=1000, bytes_per_second=rate),
    }
    assert overview.document_of(replies)["left_ms"] == left_ms
    # A node knows its total only after its first partition.
    replies[N2] = RebalancingStatistics(bytes=500, bytes_per_second=100)
    assert overview.document_of(replies)["left_ms"] is None


def test_the_rate_limit_is_set_on_all_nodes_or_the_error_names_those_it_missed() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            overview = cluster.node("n1").administration._rebalancing
            unlimited_ms = overview.takes_ms(1 << 30)
            assert (await overview.limit(1000))["bytes_per_second_max"] == 1000
            assert [
                statistics.bytes_per_second_max
                for statistics in (await overview.statistics_by_process()).values()
            ] == [1000] * 3
            assert overview.takes_ms(5000) == 5000
            await cluster.isolate("n3")
            with pytest.raises(Unavailable, match="set on all nodes except n3") as raised:
                await overview.limit(0)
            assert raised.value.maybe_applied
            assert overview.takes_ms(1 << 30) == unlimited_ms
            assert cluster.node("n3").rebalancing.statistics().bytes_per_second_max == 1000
            await cluster.heal()

    run(scenario())


def test_a_malformed_request_changes_nothing() -> None:
    async def scenario() -> None:
        async with Cluster(1) as cluster:
            overview = cluster.node("n1").administration._rebalancing
            for payload in (b"", b"\x91\xa1x", encode(RebalancingRequest(5))[:1]):
                with pytest.raises(ProtocolError, match="cannot decode RebalancingRequest"):
                    overview._endpoint._serve(N2, payload)
            assert cluster.node("n1").rebalancing.statistics().bytes_per_second_max == 0

    run(scenario())
