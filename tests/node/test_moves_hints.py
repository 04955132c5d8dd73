"""What a node that was down is owed, as data moves meanwhile."""

from __future__ import annotations

from sadik.ids import NodeId
from tests.node.cluster import SET, Cluster, run
from tests.node.rebalancing.stories import change_layout, check_whole


def has_given_back(cluster: Cluster, name: str) -> bool:
    """Whether a node holds nothing any more that its layout does not give it."""
    node = cluster.node(name)
    report = node.members.reports.get(NodeId(name))
    layout = node.members.state.layout
    return layout.is_settled and report is not None and report.mark == layout.mark and report.is_whole


def test_a_node_that_was_away_gets_what_its_hints_name_though_the_keys_were_given_back() -> None:
    async def scenario() -> None:
        async with Cluster(4, engine="log", partitions=64, spares=1) as cluster:
            await cluster.isolate("n3")
            keys = [b"%d" % number for number in range(500)]
            replies = await cluster.answer(cluster.submit("n1", [(SET, key, key) for key in keys]))
            assert all(reply.ok for reply in replies)
            await change_layout(cluster, {"action": "join", "node": "n4"})
            await cluster.wait_until(
                lambda: all(has_given_back(cluster, name) for name in ("n1", "n2")), within_s=60
            )
            await cluster.heal()
            await cluster.wait_until(cluster.no_hints, within_s=60)
            await cluster.pass_s(1)
            check_whole(cluster, {key: key for key in keys})

    run(scenario())
