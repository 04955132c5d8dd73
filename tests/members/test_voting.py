"""Votes: a node that agreed to one commit agrees to no other one for a while, and not for ever."""

from __future__ import annotations

import pytest

from sadik.errors import QuorumMissed
from sadik.ids import NodeId
from sadik.members.layout_change import LayoutChange
from sadik.members.voting import VOTE_HOLD_MS
from tests.clocks import HandClock
from tests.members.cluster import committed, ended, idle, started
from tests.network import ScriptedNetwork, run


def test_a_vote_is_held_for_a_while() -> None:
    """Two administrators at two nodes: one of them hears that the other is at it."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        await committed(runners)
        one, other, third = (runner.members for runner in runners)
        one.stage(LayoutChange("weight", NodeId("amber"), capacity=200))
        await idle(*runners)
        layout = one.state.layout
        assert third.commits._voter.vote(one.me, 3, layout.digest) == ""
        assert third.commits._voter.vote(one.me, 3, layout.digest) == ""
        assert other.commits._voter.vote(one.me, 3, layout.digest) == ""
        with pytest.raises(QuorumMissed, match="amber is about to commit"):
            await other.commit(other.plan())
        clock.pass_ms(VOTE_HOLD_MS)
        await other.commit(other.plan())
        assert other.state.layout.version == 3
        await ended(*runners)

    run(scenario())


def test_a_vote_is_free_again_however_often_its_holder_asks() -> None:
    """An operator who was refused tries one node after the other, and each keeps some of the votes."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        await committed(runners)
        one, other, third = (runner.members for runner in runners)
        digest = one.state.layout.digest
        for _ in range(4):
            assert third.commits._voter.vote(one.me, 3, digest) == ""
            assert "amber" in third.commits._voter.vote(other.me, 3, digest)
            clock.pass_ms(VOTE_HOLD_MS // 4)
        assert third.commits._voter.vote(other.me, 3, digest) == ""
        await ended(*runners)

    run(scenario())
