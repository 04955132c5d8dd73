"""A full scan returns each surviving key once, and knows which keys are ahead, despite concurrent changes."""

from __future__ import annotations

import random
from unittest.mock import Mock

import pytest

from sadik.sim.runtime.files import SimFiles
from sadik.storage import full_scan
from sadik.storage.full_scan import DigestScan
from tests.storage.log_scenario import digest, open_log
from tests.storage.small_log import COUNT, FIRST, written


def pages(scan, count=1000):
    while (page := scan.next_page(count, 1 << 20)) is not None:
        yield from page


@pytest.mark.parametrize("seed", range(12))
def test_each_lasting_key_is_returned_once_between_writes_and_compaction(seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(full_scan, "_MARKED_SLOTS", rng.choice([0, 1 << 18]))
    monkeypatch.setattr(full_scan, "_SEEK_BYTES", rng.choice([0, 300, 1 << 16]))
    monkeypatch.setattr(full_scan, "_INDEX_KEYS", 2)
    engine, stored = open_log(SimFiles(), segment_bytes=4096), {}

    def write():
        key = digest(rng.randrange(150))
        stored[key] = rng.randbytes(rng.choice([1, 40, 600]))
        engine.put(key, b"name", stored[key], 1)
        return key

    for _ in range(400):
        write()
    engine.full_scan().next_page(3, 1000)
    scan = engine.full_scan() if seed % 4 else DigestScan(engine)
    lasting, returned = set(stored), set()
    while True:
        ahead = {key for key in stored if scan.are_ahead(key)[0]}
        assert lasting - returned <= ahead
        if (page := scan.next_page(rng.randint(1, 9), 1000)) is None:
            break
        assert all(entry.digest in ahead and entry.value == stored[entry.digest] for entry in page)
        returned |= (keys := {entry.digest for entry in page})
        assert (len(keys), {key for key in stored if scan.are_ahead(key)[0]}) == (len(page), ahead - keys)
        for _ in range(rng.randrange(12)):
            was_ahead = {key for key in stored if scan.are_ahead(key)[0]}
            existed, key = set(stored), write()
            assert key not in existed or scan.are_ahead(key)[0] == (key in was_ahead)
        if rng.random() < 0.3:
            engine.remove(key := rng.choice(sorted(stored)))
            lasting.discard(key)
            del stored[key]
        engine.maintain(2000)
        engine.sync()
    assert (ahead, lasting - returned, scan.part_done() > 0.99) == (set(), set(), True)
    assert engine.statistics().details["compacted_segments"]


def test_the_log_is_read_in_the_order_of_its_live_records():
    engine = open_log(SimFiles(), segment_bytes=4096)
    for number in [*range(300), *range(0, 300, 3)]:
        engine.put(digest(number), b"name", b"value", 1)
    order = [number for number in range(300) if number % 3] + [*range(0, 300, 3)]
    assert [entry.digest for entry in pages(engine.full_scan(), 7)] == [*map(digest, order)]


@pytest.mark.parametrize("damage", ["header", "value", "file"])
def test_a_damaged_record_is_returned_as_unreadable(damage):
    written(files := SimFiles())
    engine = open_log(files)
    offset = engine._log.index.find(digest(8)).offset
    if damage == "file":
        files.remove(FIRST)
    else:
        files.damage(FIRST, offset + (60 if damage == "value" else 0), b"\xee")
    found = {entry.digest: entry.value is None for entry in pages(engine.full_scan())}
    assert found == {digest(number): number == 8 and damage != "file" for number in range(COUNT)}
    assert engine.losses == (damage != "file")


def test_a_scan_returns_the_remaining_keys_after_an_error(monkeypatch):
    engine = open_log(SimFiles(), segment_bytes=4096)
    for number in range(50):
        engine.put(digest(number), b"name", bytes(200), 1)
    scan = engine.full_scan()
    monkeypatch.setattr(full_scan, "walk", Mock(side_effect=MemoryError))
    with pytest.raises(MemoryError):
        list(pages(scan))
    monkeypatch.undo()
    assert sorted(entry.digest for entry in pages(scan)) == sorted(map(digest, range(50)))
