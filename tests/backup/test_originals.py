"""Reading the log of a backup never modifies it, even if it is damaged."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from sadik.backup.originals import opened
from sadik.errors import CorruptRecord, StorageError, WrongFormat
from sadik.storage.log_engine import LogEngine
from sadik.testing.suites.engine_calls import digest


def content(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


@pytest.fixture
def log(tmp_path: Path) -> Path:
    """Several segments, the last one as a killed process leaves it."""
    directory = tmp_path / "log"
    engine = LogEngine.open(directory, segment_bytes_max=1 << 14)
    for number in range(100):
        engine.put(digest(number), b"n", b"%d" % number * 200)
    engine.close()
    return directory


def test_log_is_read_completely_and_left_unchanged(log: Path) -> None:
    """It may be the only copy, on a read-only disk."""
    before = content(log)
    with opened(str(log)) as engine:
        assert engine.get(digest(7)) == b"7" * 200
        assert engine.statistics().keys == 100
        engine.put(digest(7), b"n", b"changed")
        engine.remove(digest(8))
    assert content(log) == before
    with opened(str(log)) as engine:
        assert engine.get(digest(7)) == b"7" * 200


def test_damaged_log_returns_its_remaining_records(log: Path) -> None:
    """With ``accept_loss=False``, reading an unverified key raises instead."""
    os.unlink(min(log.glob("*.segment")))
    before = content(log)
    with opened(str(log)) as engine:
        remaining = engine.statistics().keys
        assert 0 < remaining < 100
        assert engine.damages
        assert engine.get(digest(0)) is None
    with opened(str(log), accept_loss=False) as engine, pytest.raises(CorruptRecord):
        engine.get(digest(0))
    assert content(log) == before


def test_directory_without_a_log_is_refused(tmp_path: Path) -> None:
    with pytest.raises(WrongFormat, match="missing"), opened(f"{tmp_path}/nowhere"):
        pass


def test_segment_of_4_gib_is_refused_with_its_file_name(log: Path) -> None:
    os.truncate(path := min(log.glob("*.segment")), 1 << 32)
    with pytest.raises(StorageError, match=f"{path.name} has 4,294,967,296 bytes"):
        LogEngine.open(log)
