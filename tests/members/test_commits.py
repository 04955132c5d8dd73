"""A commit names live members, and stays once it is acknowledged."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest, QuorumMissed, Unavailable
from sadik.ids import NodeId
from sadik.members.layout_change import LayoutChange
from sadik.members.voting import VOTE_HOLD_MS
from tests.clocks import HandClock
from tests.members.cluster import agreed, committed, ended, idle, started
from tests.network import ScriptedNetwork, run


def test_who_left_does_not_come_into_the_layout() -> None:
    """Staged while it was a member; it leaves, and then somebody commits."""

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


def test_a_commit_that_was_acknowledged_stays() -> None:
    """Decision 9: two operators do not lose each other's work, as long as nobody uses force."""

    async def scenario(first_share: int) -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        await committed(runners)
        one, other, third = runners
        one.members.stage(LayoutChange("weight", NodeId("amber"), capacity=first_share))
        await idle(*runners)
        plan = one.members.plan()
        # The last vote is on its way back; then the network splits, before anybody hears of the commit.
        ask = one.members.commits._ask

        async def ask_vote(node: NodeId, request: object) -> str:
            answer = await ask(node, request)  # type: ignore[arg-type]
            if node == "cedar":
                await one.end.cut(other.end)
                await one.end.cut(third.end)
            return answer

        one.members.commits._ask = ask_vote  # type: ignore[method-assign, assignment]
        try:
            mine = await one.members.commit(plan)
        except Unavailable:
            # "May have been applied": that is the truth.
            mine = None
        clock.pass_ms(VOTE_HOLD_MS)
        other.members.revert()
        other.members.stage(LayoutChange("weight", NodeId("birch"), capacity=300))
        await other.members.commit(other.members.plan())
        network.heal()
        await agreed(runners)
        found = one.members.state.layout
        await ended(*runners)
        if mine is not None:
            assert found.digest == mine.digest

    for share in range(200, 206):
        run(scenario(share))


def test_a_commit_needs_a_majority() -> None:
    """The smaller side of a split network changes nothing, unless its operator insists."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        await committed(runners)
        one, other, third = runners
        await one.end.cut(other.end)
        await one.end.cut(third.end)
        one.members.stage(LayoutChange("weight", NodeId("amber"), capacity=200))
        plan = one.members.plan()
        with pytest.raises(QuorumMissed, match="1 of 3 nodes agree") as caught:
            await one.members.commit(plan)
        assert (caught.value.required, caught.value.received) == (2, 1)
        assert [node for node, _ in caught.value.reasons] == ["birch", "cedar"]
        assert one.members.state.layout.version == 2
        await one.members.commit(plan, force=True)
        assert one.members.state.layout.version == 3
        # The others commit as well; healed, all come to one of both.
        other.members.stage(LayoutChange("weight", NodeId("cedar"), capacity=300))
        await other.members.commit(other.members.plan())
        network.heal()
        await agreed(runners)
        assert one.members.state.layout.version == 3
        assert len({runner.members.state.layout.digest for runner in runners}) == 1
        await ended(*runners)

    run(scenario())


def test_a_plan_of_yesterday_is_refused() -> None:
    """What was looked at must be what is done."""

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
