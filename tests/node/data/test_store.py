"""The records of one node, as they are read and committed."""

from __future__ import annotations

import pytest

from sadik.errors import LimitReached, StorageError
from tests.clocks import HandClock
from tests.node.store import BUCKET, put, record_of, store_of


def test_refused_commit_can_be_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    store = store_of(HandClock())
    record = record_of(store, b"k")
    record.put(b"v")
    with monkeypatch.context() as broken:
        broken.setattr(store.engine, "write_batch", lambda *args: (_ for _ in ()).throw(StorageError("full")))
        with pytest.raises(StorageError):
            store.commit([record])
    assert record.changed
    assert not record_of(store, b"k").exists
    store.commit([record])
    assert record_of(store, b"k").payload == b"v"


def test_records_beyond_the_read_limit_are_refused() -> None:
    """A key that is named several times counts each time, because each reply takes that memory."""
    store = store_of(HandClock(), read_bytes_max=1000)
    put(store, b"big", bytes(600))
    put(store, b"other", bytes(600))
    bucket = store.buckets.get(BUCKET)
    assert store.records([(bucket, b"big")])[BUCKET, b"big"].exists
    for keys in ([b"big", b"other"], [b"big"] * 3):
        with pytest.raises(LimitReached, match="1000 bytes"):
            store.records([(bucket, key) for key in keys])
