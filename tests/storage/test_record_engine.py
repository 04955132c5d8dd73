"""Behaviour that record-based engines share: an unreadable record is an error, and affects no other
record."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import pytest

from sadik.errors import CorruptRecord, InvalidRequest, StorageFailed
from sadik.storage.engine import ABSENT, ERROR, STORED
from sadik.storage.memory_engine import MemoryEngine, MemoryStore
from sadik.storage.record_store import Record, Unreadable
from sadik.testing.suites.engine_calls import LAST, digest, read_batch


class CorruptStore(MemoryStore):
    """Has a record that cannot be read: number 2."""

    def fetch(self, digests: Iterable[bytes]) -> Iterator[Record | Unreadable | None]:
        keys = list(digests)
        for key, found in zip(keys, super().fetch(keys), strict=True):
            yield Unreadable("its checksum is wrong") if key == digest(2) else found


@pytest.fixture
def engine() -> MemoryEngine:
    engine = MemoryEngine(CorruptStore())
    for number in range(1, 4):
        engine.put(digest(number), b"n", b"%d" % number)
    return engine


def test_unreadable_record_does_not_fail_the_rest_of_a_batch(engine: MemoryEngine) -> None:
    found = read_batch(engine, [digest(number) for number in (1, 2, 3, 4)])
    assert found == [(STORED, b"1"), (ERROR, b""), (STORED, b"3"), (ABSENT, b"")]
    entries = engine.entries(digest(1) + digest(2) + digest(4))
    assert [(entry.digest, entry.value) for entry in entries] == [(digest(1), b"1"), (digest(2), None)]


def test_single_reads_name_the_record_and_what_is_wrong(engine: MemoryEngine) -> None:
    for read in (lambda: engine.get(digest(2)), lambda: engine.get_many([digest(1), digest(2)])):
        with pytest.raises(CorruptRecord, match=f"{digest(2).hex()}: its checksum is wrong"):
            read()


def test_one_invalid_item_rejects_the_whole_batch(engine: MemoryEngine) -> None:
    with pytest.raises(InvalidRequest):
        engine.put_many([(digest(8), b"n", b"v"), (b"short", b"n", b"v")])
    with pytest.raises(InvalidRequest):
        engine.remove_many([digest(1), b"short"])
    assert (engine.get(digest(8)), engine.get(digest(1))) == (None, b"1")


def test_closed_engine_refuses_everything(engine: MemoryEngine) -> None:
    """Its memory has been released, so a read would wrongly report the key as absent."""
    engine.close()
    for call in (
        lambda: engine.get(digest(1)),
        lambda: engine.put(digest(1), b"n", b"v"),
        lambda: engine.scan(b"", LAST, 1),
        lambda: engine.entries(digest(1)),
        engine.statistics,
        engine.system_items,
    ):
        with pytest.raises(StorageFailed, match="closed"):
            call()
