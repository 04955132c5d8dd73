"""What a node that was down is owed, as data moves meanwhile."""

from __future__ import annotations

from sadik.ids import NodeId
from tests.node.cluster import SET, Cluster, cluster, run
from tests.node.rebalancing.stories import change_layout, check_whole


def has_given_back(one: Cluster, name: str) -> bool:
    """Whether a node holds nothing any more that its layout does not give it."""
    node = one.node(name)
    report = node.members.reports.get(NodeId(name))
    layout = node.members.state.layout
    return layout.is_settled and report is not None and report.mark == layout.mark and report.is_whole


def test_a_node_that_was_away_gets_what_its_hints_name_though_the_keys_were_given_back() -> None:
    async def story() -> None:
        async with cluster(4, engine="log", partitions=64, spares=1) as one:
            await one.isolate("n3")
            keys = [b"%d" % number for number in range(500)]
            replies = await one.answer(one.submit("n1", [(SET, key, key) for key in keys]))
            assert all(reply.ok for reply in replies)
            await change_layout(one, {"action": "join", "node": "n4"})
            await one.wait_until(lambda: all(has_given_back(one, name) for name in ("n1", "n2")), within_s=60)
            await one.heal()
            await one.wait_until(one.no_hints, within_s=60)
            await one.pass_s(1)
            check_whole(one, {key: key for key in keys})

    run(story())
