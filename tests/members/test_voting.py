"""Votes on layout commits: a node that voted for one commit refuses others, until the vote expires."""

from __future__ import annotations

import pytest

from sadik.errors import QuorumMissed
from sadik.ids import NodeId
from sadik.members.layout_change import LayoutChange
from sadik.members.voting import VOTE_HOLD_MS
from tests.clocks import HandClock
from tests.members.cluster import committed, ended, idle, started
from tests.network import ScriptedNetwork, run


def test_vote_blocks_other_commits_until_it_expires() -> None:
    """Two administrators commit at two nodes, and the second learns that a commit is in progress."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        await committed(runners)
        first, second, third = (runner.members for runner in runners)
        first.stage(LayoutChange("weight", NodeId("amber"), capacity=200))
        await idle(*runners)
        layout = first.state.layout
        assert third.commits._voter.vote(first.me, 3, layout.digest) == ""
        assert third.commits._voter.vote(first.me, 3, layout.digest) == ""
        assert second.commits._voter.vote(first.me, 3, layout.digest) == ""
        with pytest.raises(QuorumMissed, match="amber is about to commit"):
            await second.commit(second.plan())
        clock.pass_ms(VOTE_HOLD_MS)
        await second.commit(second.plan())
        assert second.state.layout.version == 3
        await ended(*runners)

    run(scenario())


def test_vote_expires_however_often_its_holder_asks_again() -> None:
    """An operator who was refused tries one node after another, and each node holds some of the votes."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        await committed(runners)
        first, second, third = (runner.members for runner in runners)
        digest = first.state.layout.digest
        for _ in range(4):
            assert third.commits._voter.vote(first.me, 3, digest) == ""
            assert "amber" in third.commits._voter.vote(second.me, 3, digest)
            clock.pass_ms(VOTE_HOLD_MS // 4)
        assert third.commits._voter.vote(second.me, 3, digest) == ""
        await ended(*runners)

    run(scenario())
