"""Hints for a node that is down while the cluster rebalances."""

from __future__ import annotations

from sadik.ids import NodeId
from tests.node.cluster import SET, Cluster, run
from tests.node.rebalancing.scenarios import change_layout, check_whole


def has_cleaned_up(cluster: Cluster, name: str) -> bool:
    """Whether a node has handed off all data that the layout no longer assigns to it."""
    node = cluster.node(name)
    report = node.members.reports.get(NodeId(name))
    layout = node.members.state.layout
    return layout.is_settled and report is not None and report.mark == layout.mark and report.is_whole


def test_key_only_hints_are_honored_after_their_keys_were_handed_off() -> None:
    async def scenario() -> None:
        async with Cluster(4, engine="log", partitions=64, spares=1) as cluster:
            await cluster.isolate("n3")
            keys = [b"%d" % number for number in range(500)]
            replies = await cluster.answer(cluster.submit("n1", [(SET, key, key) for key in keys]))
            assert all(reply.ok for reply in replies)
            await change_layout(cluster, {"action": "join", "node": "n4"})
            await cluster.wait_until(
                lambda: all(has_cleaned_up(cluster, name) for name in ("n1", "n2")), within_s=60
            )
            await cluster.heal()
            await cluster.wait_until(cluster.no_hints, within_s=60)
            await cluster.pass_s(1)
            check_whole(cluster, {key: key for key in keys})

    run(scenario())
