"""A layout commit includes only current members, and is never lost once acknowledged."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest, QuorumMissed, Unavailable
from sadik.ids import NodeId
from sadik.members.layout_change import LayoutChange
from sadik.members.voting import VOTE_HOLD_MS
from tests.clocks import HandClock
from tests.members.cluster import agreed, committed, ended, idle, started
from tests.network import ScriptedNetwork, run


def test_a_node_that_has_left_cannot_be_committed_into_the_layout() -> None:
    """Its join is staged while it is a member. It then leaves before the commit."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(4, clock=clock, network=network)
        await committed(runners[:3])
        first, leaver = runners[0].members, runners[3].members
        first.stage(LayoutChange("join", leaver.me))
        await agreed(runners)
        await leaver.leave()
        await agreed(runners)
        assert runners[0].states["dahlia"] == "left"
        plan = first.plan()
        with pytest.raises(InvalidRequest, match="left"):
            await first.commit(plan)
        assert "dahlia" not in first.state.layout.names
        await ended(*runners)

    run(scenario())


def test_an_acknowledged_commit_is_never_lost() -> None:
    """Decision 9: two operators do not lose each other's work, unless one of them uses force."""

    async def scenario(first_share: int) -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        await committed(runners)
        first, second, third = runners
        first.members.stage(LayoutChange("weight", NodeId("amber"), capacity=first_share))
        await idle(*runners)
        plan = first.members.plan()
        # The network partitions just as the last vote returns, before any other node hears of the commit.
        ask = first.members.commits._ask

        async def ask_vote(node: NodeId, request: object) -> str:
            answer = await ask(node, request)  # type: ignore[arg-type]
            if node == "cedar":
                await first.end.cut(second.end)
                await first.end.cut(third.end)
            return answer

        first.members.commits._ask = ask_vote  # type: ignore[method-assign, assignment]
        try:
            acknowledged = await first.members.commit(plan)
        except Unavailable:
            # The outcome is unknown, and the error says so.
            acknowledged = None
        clock.pass_ms(VOTE_HOLD_MS)
        second.members.revert()
        second.members.stage(LayoutChange("weight", NodeId("birch"), capacity=300))
        await second.members.commit(second.members.plan())
        network.heal()
        await agreed(runners)
        final_layout = first.members.state.layout
        await ended(*runners)
        if acknowledged is not None:
            assert final_layout.digest == acknowledged.digest

    for share in range(200, 206):
        run(scenario(share))


def test_a_commit_needs_a_majority() -> None:
    """The minority side of a network partition changes nothing, unless its operator uses force."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        await committed(runners)
        first, second, third = runners
        await first.end.cut(second.end)
        await first.end.cut(third.end)
        first.members.stage(LayoutChange("weight", NodeId("amber"), capacity=200))
        plan = first.members.plan()
        with pytest.raises(QuorumMissed, match="1 of 3 nodes agree") as caught:
            await first.members.commit(plan)
        assert (caught.value.required, caught.value.received) == (2, 1)
        assert [node for node, _ in caught.value.reasons] == ["birch", "cedar"]
        assert first.members.state.layout.version == 2
        await first.members.commit(plan, force=True)
        assert first.members.state.layout.version == 3
        # The majority commits too. After the heal, all nodes converge on one of the two layouts.
        second.members.stage(LayoutChange("weight", NodeId("cedar"), capacity=300))
        await second.members.commit(second.members.plan())
        network.heal()
        await agreed(runners)
        assert first.members.state.layout.version == 3
        assert len({runner.members.state.layout.digest for runner in runners}) == 1
        await ended(*runners)

    run(scenario())


def test_a_stale_plan_is_refused() -> None:
    """The committed plan must be the one that the operator reviewed."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(2, clock=clock, network=network)
        first = runners[0].members
        first.stage(LayoutChange("join", NodeId("birch")))
        plan = first.plan()
        await first.commit(plan)
        with pytest.raises(InvalidRequest, match="version"):
            await first.commit(plan)
        with pytest.raises(InvalidRequest, match="nothing is planned"):
            await first.commit(first.plan(), force=True)
        await ended(*runners)

    run(scenario())
