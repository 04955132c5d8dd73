"""A member confirms a step of a proof only once it holds, and keeps purged records out of restores."""

from __future__ import annotations

import pytest

from sadik.comms.messages import encode
from sadik.errors import InvalidRequest, Unavailable
from sadik.ids import timestamp_at
from sadik.kernels import versions
from sadik.members.proof_record import NO_PROOF, Proof
from sadik.node.buckets.properties import BucketProperties
from sadik.node.purging.messages import ProofRequest, ProofStep
from tests.clocks import NOON
from tests.network import run
from tests.node.purging.members import Member
from tests.node.store import BUCKET, written_items

PROOF = Proof(1, timestamp_at(NOON))
DISTURBANCES = {
    "request": lambda member: member.ask(ProofStep.SUSPEND, epoch=b""),
    "view": lambda member: member.on_view(member.view),
    "link": lambda member: member.on_up(None),
    "loss": lambda member: member.store.engine.spoil(bytes(16)),
    "clock": lambda member: member.clock.pass_ms(-1),
}


def test_a_drain_needs_all_nodes_and_no_hints():
    member = Member()
    member.view.down = {"n2"}
    assert member.ask(ProofStep.DRAIN).waits == "cannot reach all nodes"
    member.view.down, member.hints.waiting = set(), ["n2"]
    assert member.ask(ProofStep.DRAIN).waits == "still has hints for node n2"
    member.hints.waiting, member.drain_error = [], Unavailable("n2 is slow")
    assert member.ask(ProofStep.DRAIN).waits == "is waiting: n2 is slow"
    member.drain_error = None
    assert (member.ask(ProofStep.DRAIN).waits, member.events) == ("", [("drain", "n2")])


def test_former_replica_must_hand_off_its_keys():
    member = Member()
    assert not member.ask(ProofStep.GIVE_BACK).waits
    member.is_cleaned_up = False
    assert member.ask(ProofStep.GIVE_BACK).waits


def test_only_a_later_round_of_anti_entropy_counts():
    member = Member()
    assert member.ask(ProofStep.COMPARE, after=4).waits
    assert member.exchange.merges_busy_keys
    assert not member.ask(ProofStep.COMPARE, after=3).waits


def test_a_proof_is_stored_after_the_data_and_before_any_purge():
    member = Member()
    member.has_cleared = False
    assert member.ask(ProofStep.RECORD, proof=PROOF).waits
    member.ask(ProofStep.FORGET, proof=PROOF)
    assert (member.events, member.store.proven) == ([], 0)
    member.has_cleared = True
    assert member.ask(ProofStep.RECORD, proof=PROOF).recorded == 1
    assert (member.events, member.store.proven) == (["sync", "save", "sync"], 0)
    member.ask(ProofStep.FORGET, proof=PROOF)
    assert (member.proofs.forgotten, member.store.proven) == (PROOF, PROOF.stamp)
    member.ask(ProofStep.RECORD, proof=Proof(2, PROOF.stamp))
    assert member.ask(ProofStep.RECORD, proof=PROOF).recorded == 2


@pytest.mark.parametrize("name", DISTURBANCES)
def test_a_disturbance_stops_purging_and_voids_earlier_steps(name):
    member = Member()
    for step in (ProofStep.COMPARE, ProofStep.RECORD, ProofStep.FORGET):
        epoch = member.ask(step, proof=PROOF).epoch
    DISTURBANCES[name](member)
    reply = member.ask(ProofStep.FORGET, proof=PROOF, epoch=epoch)
    assert reply.epoch != epoch
    assert (member.store.proven, member.exchange.merges_busy_keys) == (0, False)
    assert reply.lost_ms == (NOON if name == "loss" else 0)


def test_only_members_are_answered():
    async def ask(sender):
        return await Member().handler(sender, encode(ProofRequest(ProofStep.REPORT)))

    assert run(ask("n2"))
    with pytest.raises(InvalidRequest, match="not a member"):
        run(ask("n9"))


def with_old_record():
    member = Member()
    ((item,),) = written_items(member.store, keys=1)
    member.clock.pass_ms(1000)
    return member, versions.timestamp_max(item[2]), lambda: run(member.participant.outdated_since(NOON))(item)


@pytest.mark.parametrize("later", [0, 1])
@pytest.mark.parametrize("purge", ["proof", "horizon", "eviction", "conversion"])
def test_a_record_is_outdated_if_its_tombstone_may_have_been_purged(purge, later):
    member, timestamp, is_outdated = with_old_record()
    buckets, timestamp = member.store.buckets, timestamp + later
    buckets.set_properties(BUCKET, BucketProperties(ttl_ms=1), timestamp + 1)
    assert not is_outdated()
    member.proofs.forgotten = Proof(1, timestamp) if purge == "proof" else NO_PROOF
    member.store.horizon = timestamp if purge == "horizon" else 0
    member.participant.purges.retentions.append(
        lambda: {BUCKET if purge == "eviction" else b"other": timestamp}
    )
    for consistent in (True, False) if purge == "conversion" else ():
        buckets.set_properties(
            BUCKET, BucketProperties(consistent=consistent), timestamp - consistent, ["consistent"]
        )
    assert is_outdated() == bool(later)


def test_records_of_caches_are_always_outdated_and_strongly_consistent_ones_never():
    member, timestamp, is_outdated = with_old_record()
    member.store.buckets.get(BUCKET).properties = BucketProperties(evict=True)
    assert is_outdated()
    member.store.buckets.set_properties(BUCKET, BucketProperties(consistent=True))
    member.proofs.forgotten = Proof(1, timestamp + 1)
    assert not is_outdated()


@pytest.mark.parametrize(("peer_lost_ms", "unsure"), [(0, []), (NOON - 1, []), (NOON, ["n1", "n2"])])
def test_an_old_record_is_restored_if_all_replicas_have_lost_data_since(peer_lost_ms, unsure):
    member, timestamp, is_outdated = with_old_record()
    member.proofs.forgotten, member.peer_lost_ms = Proof(1, timestamp + 1), peer_lost_ms
    member.participant.note_loss()
    assert is_outdated() == (not unsure)
    assert run(member.participant.ambiguous_losses_since(NOON)) == unsure
