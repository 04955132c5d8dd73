"""What is seen between a node and its engine: that counts which was stored."""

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
    one = versions.Value(ACTOR, timestamp, 0, 0, -1, b"", value)
    encoded = versions.encode([(ACTOR, timestamp)], [one])
    witness.look("n1", ACTOR, key, encoded, lambda: None)


def refused(
    witness: Witness, value: bytes, timestamp: int, error: Exception, *, in_vain: bool = False
) -> None:
    with witness.attempt(in_vain=in_vain):
        look(witness, value, timestamp)
        raise error


def test_what_a_full_disk_refuses_was_never_minted() -> None:
    """A refused EXPIRE would have written the same value under a new dot: nothing could ever cover that."""
    witness = Witness(lambda: 0.0)
    with witness.attempt(in_vain=False):
        look(witness, b"v", 1)
    with pytest.raises(StorageFull):
        refused(witness, b"v", 2, StorageFull("no room"))
    assert [one.dot for one in witness.by_value[b"v"]] == [one.dot for one in witness.minted] == [(ACTOR, 1)]
    with witness.attempt(in_vain=False):
        look(witness, b"w", 2)
    assert [one.dot for one in witness.by_value[b"w"]] == [(ACTOR, 2)]


def test_what_fails_otherwise_may_be_there_after_the_next_start() -> None:
    witness = Witness(lambda: 0.0)
    with pytest.raises(StorageFailed):
        refused(witness, b"v", 1, StorageFailed("a sync failed"))
    assert [one.dot for one in witness.by_value[b"v"]] == [(ACTOR, 1)]


def test_what_an_engine_refuses_that_has_failed_before_was_never_minted() -> None:
    """Found by a seed (default/5010278): a refused EXPIRE again, this time after a failed sync."""
    witness = Witness(lambda: 0.0)
    with pytest.raises(StorageFailed):
        refused(witness, b"v", 1, StorageFailed("writes are refused"), in_vain=True)
    assert witness.by_value[b"v"] == witness.minted == []


def test_stamps_of_two_keys_need_not_be_stored_in_order() -> None:
    """Found by a seed (deletes/1000325): of two requests of one turn the later one was stored first, and the
    dot of the other was not seen."""
    witness = Witness(lambda: 0.0)
    look(witness, b"later", 2, b"a")
    look(witness, b"earlier", 1, b"b")
    assert [one.dot for one in witness.by_value[b"earlier"]] == [(ACTOR, 1)]
    look(witness, b"earlier", 1, b"b")
    assert len(witness.minted) == 2


class Disk:
    """An engine whose reads end as ``status`` says."""

    refuses_writes = False
    status = ERROR
    durable_ticket = 0

    def read_batch(self, count: int, digests: Buffer, bytes_max: int) -> ReadBatch:
        return ReadBatch(count, bytearray((self.status,)) * count, b"", bytearray(8 * (count + 1)))

    def write_batch(self, count: int, digests: Buffer, *arrays: Buffer) -> int:
        return 1

    def sync_done(self, request: object, error: OSError | None) -> None:
        self.durable_ticket += error is None


def test_a_copy_counts_once_the_disk_has_it_where_acknowledgements_wait_for_that() -> None:
    now_ms, disk = 5.0, Disk()
    witness = Witness(lambda: now_ms)
    one = versions.encode([(ACTOR, 3)], [versions.Value(ACTOR, 3, 0, 0, -1, b"", b"v")])
    name = digest.address_name(BUCKET, b"k")
    witness.track_engine("n1", disk, hinted=False, synced=True)(1, name, one)
    witness.track_engine("n2", Disk(), hinted=False, synced=False)(1, name, one)
    witness.track_engine("n3", Disk(), hinted=True, synced=False)(1, name, one)
    assert witness.holders(b"k", [(ACTOR, 3)], now_ms) == (["n2"], ["n3"])
    now_ms = 6.0
    disk.sync_done(None, OSError())
    assert witness.holders(b"k", [(ACTOR, 3)], now_ms) == (["n2"], ["n3"])
    disk.sync_done(None, None)
    assert witness.holders(b"k", [(ACTOR, 3)], now_ms) == (["n1", "n2"], ["n3"])
    # Known, and replaced since.
    assert witness.holders(b"k", [(ACTOR, 2)], now_ms) == (["n1", "n2"], ["n3"])
    assert witness.holders(b"k", [(ACTOR, 4), (8, 1)], now_ms) == ([], [])


def test_what_replaces_a_record_that_could_not_be_read_is_told() -> None:
    """Once; and not where the disk has given the record after all."""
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
    assert [(one.node, one.key, one.at_ms) for one in witness.repaired] == [("n1", b"k", 5.0)]
