"""How ``KeyValueEngine`` translates the errors of the underlying library."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from docs.example.sadik_example.engine import SqliteEngine
from sadik.errors import CorruptRecord, StorageError, StorageFailed, StorageFull
from sadik.storage import ERROR, EngineSetup, KeyValueEngine
from sadik.testing.suites.engine_calls import digest, read_batch, walk


def failing(error: Exception):
    def fail(*arguments):
        raise error

    return fail


@pytest.fixture
def engine(directory: str) -> Iterator[SqliteEngine]:
    opened = SqliteEngine.open_for(EngineSetup("sqlite", directory))
    opened.put(digest(1), b"n", b"v", 1)
    yield opened
    opened.close()


def test_subclass_must_implement_six_methods() -> None:
    assert KeyValueEngine.__abstractmethods__ == {"connect", "read", "walk", "write", "flush", "disconnect"}


def test_read_that_fails_is_an_error_and_never_an_absent_key(engine: SqliteEngine) -> None:
    engine.read = engine.walk = failing(RuntimeError("bad page"))
    assert read_batch(engine, [digest(1)]) == [(ERROR, b"")]
    assert engine.losses == 1
    for call in (lambda: engine.get(digest(1)), lambda: walk(engine), engine.system_items):
        with pytest.raises(CorruptRecord, match="sqlite: RuntimeError: bad page"):
            call()


def test_full_disk_refuses_one_write_and_another_error_refuses_all(engine: SqliteEngine) -> None:
    write, engine.write = engine.write, failing(OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)))
    with pytest.raises(StorageFull):
        engine.put(digest(2), b"n", b"v", 1)
    assert (engine.count(1), engine.refuses_writes) == (1, False)
    engine.write = failing(RuntimeError("broken"))
    with pytest.raises(StorageFailed, match="broken"):
        engine.put(digest(2), b"n", b"v", 1)
    engine.write = write
    with pytest.raises(StorageFailed, match="until the engine is reopened"):
        engine.put(digest(2), b"n", b"v", 1)
    assert (engine.get(digest(1)), engine.count(1), engine.refuses_writes) == (b"v", 1, True)


def test_failed_flush_makes_nothing_durable(engine: SqliteEngine) -> None:
    engine.flush = failing(RuntimeError("broken"))
    with pytest.raises(StorageFailed, match="broken"):
        engine.sync()
    assert engine.durable_ticket == 0


def test_store_that_cannot_be_opened_is_named_and_unlocked(directory: str) -> None:
    os.mkdir(directory)
    Path(directory, "data.sqlite").write_bytes(b"not a compatible LMDB database" * 100)
    for _ in range(2):
        with pytest.raises(StorageError, match=f"cannot open {directory}: sqlite: DatabaseError"):
            SqliteEngine.open_for(EngineSetup("sqlite", directory))
