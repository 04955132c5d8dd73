"""Giving up an unreadable region resurrects no value whose tombstone may have been purged."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from sadik.errors import Unavailable
from sadik.ids import timestamp_at
from sadik.kernels import versions
from sadik.members.proof_record import Proof
from sadik.node.purging import unverified_keys
from sadik.node.ranges import LAST_DIGEST
from tests.network import run
from tests.node.cluster import FaultyMemory
from tests.node.purging.members import Member
from tests.node.store import BUCKET, put


class UnverifiedEngine(FaultyMemory):
    """Hides the values of keys named ``doubted`` until the loss is accepted."""

    is_accepted = False

    def scan(self, *bounds):
        return [
            entry._replace(value=None) if b"doubted" in entry.name and not self.is_accepted else entry
            for entry in super().scan(*bounds)
        ]

    def accept_loss(self):
        self.is_accepted = True
        self.lost += 1


@pytest.mark.parametrize("purge", ["none", "proof", "eviction", "horizon"])
def test_unverified_records_from_before_a_purge_are_removed(purge, monkeypatch):
    monkeypatch.setattr(unverified_keys, "_PAGE_KEYS", 1)
    member, rests = Member(UnverifiedEngine()), []
    store, actor = member.store, member.store.actor
    for key in (b"doubted-1", b"doubted-2", b"repaired"):
        put(store, key, key)
    member.clock.pass_ms(1000)
    if purge == "proof":
        member.proofs.forgotten = Proof(1, timestamp_at(member.clock.wall_ms()))
    elif purge == "eviction":
        member.participant.purges.retentions.append({BUCKET: timestamp_at(member.clock.wall_ms())}.copy)
    elif purge == "horizon":
        member.proofs.raise_horizon(timestamp_at(member.clock.wall_ms()))
    member.clock.pass_ms(1000)
    put(store, b"doubted-new", b"new")

    async def rest(worked_ns):
        rests.append(worked_ns)

    run(
        unverified_keys.accept_lost_regions(
            store, member.proofs, member.participant, SimpleNamespace(rest=rest), lambda ticket: member.sync()
        )
    )
    left = {versions.decode(entry.value)[1][0].payload for entry in store.engine.scan(b"", LAST_DIGEST, 9)}
    if purge == "none":
        assert (len(left), rests) == (4, [])
    else:
        assert (left, len(rests)) == ({b"repaired", b"new"}, 4)
        assert member.proofs.lost_ms == member.clock.wall_ms()
        assert store.actor != actor


def test_single_node_keeps_its_unverified_records():
    """Its horizon lies in the future, but no other replica has the records."""
    member = Member(UnverifiedEngine())
    member.view.owners, store = lambda *_: ["n1"], member.store
    store.horizon = timestamp_at(2 * member.clock.wall_ms())
    put(store, b"doubted-1", b"only copy")
    member.clock.pass_ms(1000)
    member.proofs.forgotten = Proof(1, timestamp_at(member.clock.wall_ms()))

    async def rest(worked_ns):
        pass

    run(
        unverified_keys.accept_lost_regions(
            store, member.proofs, member.participant, SimpleNamespace(rest=rest), lambda ticket: member.sync()
        )
    )
    (entry,) = store.engine.scan(b"", LAST_DIGEST, 9)
    assert versions.decode(entry.value)[1][0].payload == b"only copy"


def test_no_record_is_removed_while_another_replica_has_not_answered():
    """That replica may have lost the record too, which makes this copy the last one."""
    member = Member(UnverifiedEngine())
    put(member.store, b"doubted-1", b"last copy")
    member.clock.pass_ms(1000)
    member.proofs.forgotten = Proof(1, timestamp_at(member.clock.wall_ms()))
    member.linked = list

    async def rest(worked_ns):
        pass

    accepting = unverified_keys.accept_lost_regions(
        member.store, member.proofs, member.participant, SimpleNamespace(rest=rest), lambda _: member.sync()
    )
    with pytest.raises(Unavailable, match="node n2"):
        run(accepting)
    assert not member.store.engine.is_accepted
    assert len(member.store.engine.scan(b"", LAST_DIGEST, 9)) == 1
