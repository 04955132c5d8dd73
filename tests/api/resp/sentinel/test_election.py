"""The votes for a new Sentinel master."""

import pytest

from sadik.api.resp.sentinel.election import LINK_WAIT_NS, Candidate, Election, MasterVote


@pytest.mark.parametrize(("agreeing", "master"), [(["n3"], "n2"), (["n2~2", "n2~3"], "n1")])
def test_each_node_has_one_vote_however_many_processes_it_has(agreeing, master):
    election = Election("n2")
    election.learn(MasterVote(1, "n1", "a1"), 0)
    others = {name: MasterVote(1, "n1", "a1", name in agreeing) for name in ("n2~2", "n2~3", "n3", "n4")}
    election.decide({"n2": Candidate("a2", True)}, others, LINK_WAIT_NS)
    assert election.choice.node == master
