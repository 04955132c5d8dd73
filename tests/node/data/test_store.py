"""The records of one node, as they are read and committed."""

from __future__ import annotations

import pytest

from sadik.errors import LimitReached, StorageError
from tests.clocks import HandClock
from tests.node.store import BUCKET, put, record_of, store_of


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
