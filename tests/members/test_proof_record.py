"""Stored tombstone proofs survive restarts, and reveal an old copy of a data directory."""

from __future__ import annotations

import pytest

from sadik.members.proof_record import NO_PROOF, GossipedProofs, Proof, ProofRecord

FIRST, SECOND, THIRD = Proof(1, 30), Proof(2, 20), Proof(3, 10)


def opened(disk, *, is_founder=False):
    return ProofRecord(disk, disk.__setitem__, is_founder=is_founder)


def test_each_change_is_stored():
    disk = {}
    record = opened(disk, is_founder=True)
    record.save()
    assert (disk, record.recorded) == ({}, NO_PROOF)
    record.record(FIRST)
    assert opened(disk).told() == GossipedProofs(FIRST, NO_PROOF)
    record.note_loss(7)
    record.forget(FIRST)
    assert (opened(disk).told(), opened(disk).lost_ms) == (GossipedProofs(FIRST, FIRST), 7)


def test_an_empty_directory_adopts_the_first_proof_that_it_hears():
    record = opened({})
    assert record.told() is None
    assert record.hear(GossipedProofs(SECOND, FIRST))
    assert record.told() == GossipedProofs(SECOND, FIRST)


@pytest.mark.parametrize("accepts", [False, True])
def test_a_directory_is_old_once_a_member_purges_by_a_proof_that_it_lacks(accepts):
    record = opened({})
    record.record(FIRST)
    record.accepts_old_copy = accepts
    assert record.hear(GossipedProofs(SECOND, FIRST))
    assert record.recorded == FIRST
    assert record.hear(GossipedProofs(THIRD, SECOND)) == accepts
    assert (record.recorded, record.forgotten) == ((THIRD, SECOND) if accepts else (FIRST, FIRST))


def test_no_member_purges_by_an_unstored_proof():
    with pytest.raises(ValueError, match="has not stored"):
        GossipedProofs(FIRST, SECOND)
