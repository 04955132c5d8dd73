"""Stored tombstone proofs survive restarts, and reveal an old copy of a data directory."""

from __future__ import annotations

import pytest
from msgspec import msgpack

from sadik.members.proof_record import NO_PROOF, PROOFS, GossipedProofs, Proof, ProofRecord

FIRST, SECOND, THIRD = Proof(1, 30), Proof(2, 20), Proof(3, 10)


def opened(disk, *, is_founder=False):
    return ProofRecord(disk, disk.__setitem__, is_founder=is_founder)


def test_each_change_is_stored():
    disk = {}
    record = opened(disk, is_founder=True)
    record.save()
    assert (disk, record.recorded) == ({}, NO_PROOF)
    record.record(FIRST)
    assert opened(disk).to_gossip() == GossipedProofs(FIRST, NO_PROOF)
    record.note_loss(7)
    record.note_purge(FIRST)
    assert (opened(disk).to_gossip(), opened(disk).lost_ms) == (GossipedProofs(FIRST, FIRST), 7)


def test_an_empty_directory_adopts_the_first_proof_that_it_hears():
    record = opened({})
    assert record.to_gossip() is None
    assert record.merge(GossipedProofs(SECOND, FIRST))
    assert record.to_gossip() == GossipedProofs(SECOND, FIRST)


@pytest.mark.parametrize("accepts", [False, True])
def test_a_directory_is_old_once_a_member_purges_by_a_proof_that_it_lacks(accepts):
    record = opened({})
    record.record(FIRST)
    record.accepts_old_copy = accepts
    assert record.merge(GossipedProofs(SECOND, FIRST))
    assert record.recorded == FIRST
    assert record.merge(GossipedProofs(THIRD, SECOND)) == accepts
    assert (record.recorded, record.forgotten) == ((THIRD, SECOND) if accepts else (FIRST, FIRST))


def test_no_member_purges_by_an_unstored_proof():
    with pytest.raises(ValueError, match="ahead of the stored position"):
        GossipedProofs(FIRST, SECOND)


def as_version_0_4(disk):
    """Rewrite the stored proofs with the three fields of 0.4.0, and return what that version gossips."""
    fields = msgpack.decode(disk[PROOFS])
    disk[PROOFS] = msgpack.encode(fields[:3])
    return GossipedProofs(*(Proof(*proof) for proof in fields[:2]))


def purging_with(directory, proof):
    peer = ProofRecord({}, {}.__setitem__, is_founder=True, directory=99)
    assert peer.merge(GossipedProofs(NO_PROOF, NO_PROOF, proof, {directory: proof}))
    return peer


@pytest.mark.parametrize(("stored", "is_old"), [(SECOND, True), (THIRD, False)])
def test_a_downgrade_and_the_next_upgrade_keep_the_number_of_a_partial_proof(stored, is_old):
    disk, peer = {}, purging_with(0, THIRD)
    record = opened(disk)
    record.merge(GossipedProofs(FIRST, FIRST))
    record.record_partial(stored)
    gossiped = as_version_0_4(disk)
    assert gossiped.recorded == Proof(1, 2**62 + stored.number)
    assert peer.is_old_copy(0, gossiped) == is_old
    assert opened(disk).merge(peer.to_gossip()) != is_old
    assert opened(disk).to_gossip().partial.number == stored.number


def test_a_partial_proof_of_version_0_5_is_prepared_for_a_downgrade():
    disk = {PROOFS: msgpack.encode([FIRST, FIRST, 0, THIRD, {}])}
    opened(disk).save()
    assert not purging_with(0, THIRD).is_old_copy(0, as_version_0_4(disk))


def test_a_full_proof_that_version_0_4_has_stored_supersedes_a_partial_one():
    peer = purging_with(7, THIRD)
    disk = {PROOFS: msgpack.encode([Proof(peer.number + 1, 40), NO_PROOF, 0])}
    assert not peer.is_old_copy(7, as_version_0_4(disk))
    assert ProofRecord(disk, disk.__setitem__, is_founder=False, directory=7).merge(peer.to_gossip())
