"""The records of one node, as they are read and committed."""

from __future__ import annotations

import pytest

from sadik.errors import LimitReached, StorageError
from sadik.node.buckets.registry import BucketProperties
from tests.clocks import HandClock
from tests.node.store import BUCKET, put, record_of, separate_store, store_of, written_items


def test_refused_commit_leaves_the_records_to_be_tried_again(monkeypatch: pytest.MonkeyPatch) -> None:
    one = store_of(HandClock())
    record = record_of(one, b"k")
    record.put(b"v")
    with monkeypatch.context() as broken:
        broken.setattr(one.engine, "write_batch", lambda *args: (_ for _ in ()).throw(StorageError("full")))
        with pytest.raises(StorageError):
            one.commit([record])
    assert record.changed
    assert not record_of(one, b"k").exists
    one.commit([record])
    assert record_of(one, b"k").payload == b"v"


def test_records_of_more_than_may_be_read_are_refused() -> None:
    """One key that is named often counts as often: its replies take that much."""
    one = store_of(HandClock(), read_bytes_max=1000)
    put(one, b"big", bytes(600))
    put(one, b"other", bytes(600))
    bucket = one.buckets.get(BUCKET)
    assert one.records([(bucket, b"big")])[BUCKET, b"big"].exists
    for keys in ([b"big", b"other"], [b"big"] * 3):
        with pytest.raises(LimitReached, match="1000 bytes"):
            one.records([(bucket, key) for key in keys])


def test_what_other_replicas_gave_is_part_of_the_record() -> None:
    here, there = separate_store(2)
    (sent,) = written_items(there, keys=1)
    put(here, b"k0", b"own")
    bucket = here.buckets.get(BUCKET)
    (record,) = here.records([(bucket, b"k0")], {sent[0][0]: sent[0][2]}).values()
    assert len(record.siblings()) == 2
    here.buckets.set_properties(BUCKET, BucketProperties(lww=True))
    (record,) = here.records([(bucket, b"k0")], {sent[0][0]: sent[0][2]}).values()
    assert len(record.siblings()) == 1
