"""The leader takes all members through the steps of a proof, and starts over after any disturbance."""

from __future__ import annotations

import logging
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from sadik.ids import timestamp_at
from sadik.members.proof_record import Proof
from sadik.node.purging.leader import PAUSE_S, ProofLeader
from sadik.node.purging.messages import ProofReply, ProofStep
from tests.network import pass_ms, run

MARGIN_MS = 500
DRAIN = ["DRAIN", "DRAIN", "REPORT"]
START = ["SUSPEND", *DRAIN, "GIVE_BACK", *DRAIN]
PROOF = ["COMPARE", "REPORT", "COMPARE", "REPORT", "REPORT", *DRAIN, "RECORD", "FORGET"]


class Members:
    """Two scripted members. ``changes`` alter the replies of n2 to one step."""

    def __init__(self, step=None, **changes):
        self.me, self.step, self.changes = "n1", step, changes
        self.requests = {"n1": [], "n2": []}
        self.states = {
            "n1": ProofReply("", b"1", b"c", wall_ms=9000, rounds=3, hops=1, recorded=6, lost_ms=0),
            "n2": ProofReply("", b"2", b"c", wall_ms=8000, rounds=4, hops=2, recorded=5, lost_ms=0),
        }
        self.leader = ProofLeader(
            self,
            SimpleNamespace(
                endpoint=self,
                group=lambda: {*self.states},
                all_members=self.present,
                cluster_digest=lambda: b"c",
            ),
            MARGIN_MS,
        )

    def present(self):
        return {*self.states}

    async def ask_each(self, requests):
        for node, request in requests.items():
            self.requests[node].append(request)
        return {
            node: replace(
                self.states[node], **(self.changes if (node, request.step) == ("n2", self.step) else {})
            )
            for node, request in requests.items()
        }

    def lead(self, pauses):
        """Run the leader, and return the steps that n1 was given."""

        async def scenario():
            self.leader.start()
            await pass_ms(1000 * (PAUSE_S * pauses + 1))
            await self.leader.stop()

        run(scenario())
        assert not self.leader.status.errors
        return [request.step.name for request in self.requests["n1"]]


def test_proofs_follow_each_other_with_a_pause_before_each_purge():
    assert Members().lead(3) == START + 2 * PROOF + PROOF[:-1]


def test_proof_has_the_next_number_and_a_timestamp_behind_the_slowest_clock():
    members = Members()
    members.lead(2)
    for node, state in members.states.items():
        last = {request.step.name: request for request in members.requests[node]}
        assert last["RECORD"].proof == last["FORGET"].proof == Proof(7, timestamp_at(8000 - MARGIN_MS))
        assert (last["COMPARE"].after, last["RECORD"].after) == (state.rounds, state.wall_ms)
        assert last["FORGET"].epoch == state.epoch


def test_only_the_first_member_leads():
    members = Members()
    members.me = "n2"
    assert members.lead(2) == []


def test_members_must_agree_on_the_layout():
    members = Members(ProofStep.SUSPEND, cluster=b"other")
    assert members.lead(2) == ["SUSPEND"] * 2
    assert "disagree on the layout" in members.leader.waits


def test_a_new_epoch_restarts_the_proof():
    assert Members(ProofStep.RECORD, epoch=b"restarted").lead(2) == 2 * (START + PROOF[:-1])


@pytest.mark.parametrize(("pauses", "lines"), [(60.9, 0), (60.95, 1), (70, 1)])
def test_a_slow_member_is_polled_and_logged_every_half_hour(pauses, lines, caplog):
    caplog.set_level(logging.INFO, "sadik.forgetting")
    members = Members(ProofStep.COMPARE, waits="is busy")
    assert members.lead(pauses - 0.01) == [*START, "COMPARE"]
    assert members.leader.waits == "node n2 is busy"
    assert caplog.messages == ["tombstones cannot be purged yet: node n2 is busy"] * lines
