"""A log that is read for a backup's sake stays as it is, byte by byte, even where it is damaged."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from sadik.backup.originals import opened
from sadik.errors import CorruptRecord, StorageError, WrongFormat
from sadik.storage.log_engine import LogEngine
from sadik.testing.suites.engine_calls import digest


def content(place: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in place.iterdir()}


@pytest.fixture
def log(tmp_path: Path) -> Path:
    """Several segments, the last one as a killed process leaves it."""
    place = tmp_path / "log"
    engine = LogEngine.open(place, segment_bytes_max=1 << 14)
    for number in range(100):
        engine.put(digest(number), b"n", b"%d" % number * 200)
    engine.close()
    return place


def test_log_is_read_whole_and_nothing_of_it_changes(log: Path) -> None:
    """It may be the only copy, on a disk that takes no writes."""
    before = content(log)
    with opened(str(log)) as engine:
        assert engine.get(digest(7)) == b"7" * 200
        assert engine.statistics().keys == 100
        engine.put(digest(7), b"n", b"changed")
        engine.remove(digest(8))
    assert content(log) == before
    with opened(str(log)) as engine:
        assert engine.get(digest(7)) == b"7" * 200


def test_damaged_log_gives_what_is_left(log: Path) -> None:
    """Unless the reader wants to know what is in doubt."""
    os.unlink(min(log.glob("*.segment")))
    before = content(log)
    with opened(str(log)) as engine:
        kept = engine.statistics().keys
        assert 0 < kept < 100
        assert engine.damages
        assert engine.get(digest(0)) is None
    with opened(str(log), accept_loss=False) as engine, pytest.raises(CorruptRecord):
        engine.get(digest(0))
    assert content(log) == before


def test_place_without_a_log_is_refused(tmp_path: Path) -> None:
    with pytest.raises(WrongFormat, match="missing"), opened(f"{tmp_path}/nowhere"):
        pass


def test_a_node_refuses_a_segment_of_4_gib_by_name(log: Path) -> None:
    os.truncate(path := min(log.glob("*.segment")), 1 << 32)
    with pytest.raises(StorageError, match=f"{path.name} has 4,294,967,296 bytes"):
        LogEngine.open(log)
