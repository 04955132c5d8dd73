"""A record whose read failed is inspected again, to distinguish corruption from other read errors."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from sadik.errors import CorruptRecord
from sadik.sim.runtime.files import SimFiles
from sadik.storage.engine import ERROR
from sadik.storage.log_engine import LogEngine
from tests.storage.log_scenario import digest, open_log
from tests.storage.small_log import FIRST


@pytest.mark.parametrize("size", [10, 300_000])
def test_record_is_corrupt_only_if_it_is_readable_and_damaged(size: int) -> None:
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 22)
    for number in range(4):
        engine.put(digest(number), b"name", bytes([65 + number]) * size)
    content = files.content(FIRST)
    assert not engine.is_rotten(digest(0)), "it is intact"
    assert not engine.is_rotten(digest(9)), "it is not there"
    # A damaged body, a damaged header, and bytes that the disk cannot read.
    files.flip(FIRST, content.index(b"A" * 10) + 5)
    files.flip(FIRST, content.index(b"B" * 10) - len(b"name") - 48 + 30)
    files.spoil(FIRST, content.index(b"C" * 10), content.index(b"C" * 10) + 1)
    assert [engine.is_rotten(digest(number)) for number in range(4)] == [True, True, False, False]


def test_file_truncated_under_an_open_engine_makes_its_keys_raise(tmp_path: Path) -> None:
    """Reads go through a memory map, so without the guard this would crash the process."""
    engine = LogEngine.open(str(tmp_path / "log"))
    for number in range(1000):
        engine.put(digest(number), b"n", b"%d" % number * 50)
    os.truncate(tmp_path / "log" / "0000000001.segment", 50_000)
    kept = lost = 0
    for number in range(1000):
        try:
            assert engine.get(digest(number)) == b"%d" % number * 50
            kept += 1
        except CorruptRecord:
            lost += 1
    assert kept > 100
    assert lost > 500
    assert engine.losses == lost
    batch = engine.read_batch(1000, b"".join(map(digest, range(1000))))
    assert list(batch.status).count(ERROR) == lost
    assert [entry.value for entry in engine.scan(b"", b"\xff" * 16, 2000)].count(None) == lost
