"""The witness observes the writes between a node and its engine. Only stored writes count."""

from __future__ import annotations

from array import array
from functools import partial

import pytest

from sadik.errors import StorageFailed, StorageFull
from sadik.kernels import digest, versions
from sadik.kernels.buffers import Buffer
from sadik.sim.nodes.witness import BUCKET, Witness, watch_data
from sadik.storage.engine import ABSENT, DIGEST_BYTES, ERROR, ReadBatch

ACTOR = 7


def look(witness: Witness, value: bytes, timestamp: int, key: bytes = b"k") -> None:
    version = versions.Value(ACTOR, timestamp, 0, 0, -1, b"", value)
    encoded = versions.encode([(ACTOR, timestamp)], [version])
    witness.look("n1", ACTOR, key, encoded, lambda: None)


def observe_failing_write(
    witness: Witness, value: bytes, timestamp: int, error: Exception, *, in_vain: bool = False
) -> None:
    with witness.attempt(in_vain=in_vain):
        look(witness, value, timestamp)
        raise error


def test_write_refused_by_a_full_disk_mints_no_dot() -> None:
    """A refused EXPIRE would otherwise record the same value under a new dot, which no write could cover."""
    witness = Witness(lambda: 0.0)
    with witness.attempt(in_vain=False):
        look(witness, b"v", 1)
    with pytest.raises(StorageFull):
        observe_failing_write(witness, b"v", 2, StorageFull("no room"))
    assert (
        [minted.dot for minted in witness.by_value[b"v"]]
        == [minted.dot for minted in witness.minted]
        == [(ACTOR, 1)]
    )
    with witness.attempt(in_vain=False):
        look(witness, b"w", 2)
    assert [minted.dot for minted in witness.by_value[b"w"]] == [(ACTOR, 2)]


def test_write_with_a_failed_sync_keeps_its_dot_because_it_may_be_recovered() -> None:
    witness = Witness(lambda: 0.0)
    with pytest.raises(StorageFailed):
        observe_failing_write(witness, b"v", 1, StorageFailed("a sync failed"))
    assert [minted.dot for minted in witness.by_value[b"v"]] == [(ACTOR, 1)]


def test_write_refused_by_an_already_failed_engine_mints_no_dot() -> None:
    """Found by seed default/5010278: another refused EXPIRE, this time after a failed sync."""
    witness = Witness(lambda: 0.0)
    with pytest.raises(StorageFailed):
        observe_failing_write(witness, b"v", 1, StorageFailed("writes are refused"), in_vain=True)
    assert witness.by_value[b"v"] == witness.minted == []


def test_writes_of_two_keys_may_be_stored_out_of_timestamp_order() -> None:
    """Found by seed deletes/1000325.

    The later of two requests in one turn was stored first, and the witness missed the dot of the other.
    """
    witness = Witness(lambda: 0.0)
    look(witness, b"later", 2, b"a")
    look(witness, b"earlier", 1, b"b")
    assert [minted.dot for minted in witness.by_value[b"earlier"]] == [(ACTOR, 1)]
    look(witness, b"earlier", 1, b"b")
    assert len(witness.minted) == 2


class Disk:
    """A stub engine whose reads return ``status``."""

    refuses_writes = False
    status = ERROR
    durable_ticket = 0

    def read_batch(self, count: int, digests: Buffer, bytes_max: int) -> ReadBatch:
        return ReadBatch(count, bytearray((self.status,)) * count, b"", bytearray(8 * (count + 1)))

    def write_batch(self, count: int, digests: Buffer, *arrays: Buffer) -> int:
        return 1

    def sync_done(self, request: object, error: OSError | None) -> None:
        self.durable_ticket += error is None


def test_replica_counts_only_after_its_sync_if_acknowledgements_wait_for_syncs() -> None:
    now_ms, disk = 5.0, Disk()
    witness = Witness(lambda: now_ms)
    encoded = versions.encode([(ACTOR, 3)], [versions.Value(ACTOR, 3, 0, 0, -1, b"", b"v")])
    name = digest.address_name(BUCKET, b"k")
    witness.track_engine("n1", disk, hinted=False, synced=True)(1, name, encoded)
    witness.track_engine("n2", Disk(), hinted=False, synced=False)(1, name, encoded)
    witness.track_engine("n3", Disk(), hinted=True, synced=False)(1, name, encoded)
    assert witness.holders(b"k", [(ACTOR, 3)], now_ms) == (["n2"], ["n3"])
    now_ms = 6.0
    disk.sync_done(None, OSError())
    assert witness.holders(b"k", [(ACTOR, 3)], now_ms) == (["n2"], ["n3"])
    disk.sync_done(None, None)
    assert witness.holders(b"k", [(ACTOR, 3)], now_ms) == (["n1", "n2"], ["n3"])
    # An older dot of the same actor, which has been superseded.
    assert witness.holders(b"k", [(ACTOR, 2)], now_ms) == (["n1", "n2"], ["n3"])
    assert witness.holders(b"k", [(ACTOR, 4), (8, 1)], now_ms) == ([], [])


def test_overwriting_an_unreadable_record_is_reported_as_a_repair() -> None:
    """It is reported once, and not at all if a later read of the record succeeded."""
    disk, witness, name = Disk(), Witness(lambda: 5.0), digest.address_name(BUCKET, b"k")
    engine = watch_data(
        disk, lambda *_: None, witness.attempt, partial(witness.note_repair, "n1"), lambda *_: None
    )
    key = bytes(DIGEST_BYTES)

    def write() -> None:
        engine.write_batch(1, key, name, array("q", [0]), array("q", [len(name)]), b"set", array("q", [0, 3]))

    engine.read_batch(1, key, 100)
    disk.status = ABSENT
    engine.read_batch(1, key, 100)
    write()
    assert witness.repaired == []
    disk.status = ERROR
    engine.read_batch(1, key, 100)
    write()
    write()
    assert [(repair.node, repair.key, repair.at_ms) for repair in witness.repaired] == [("n1", b"k", 5.0)]
