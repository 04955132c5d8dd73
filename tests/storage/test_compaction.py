"""Compaction: which segments it selects, and that a segment it cannot copy does not stop it freeing space."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from sadik.env.files import SystemFiles
from sadik.errors import CorruptRecord
from sadik.kernels.buffers import Buffer
from sadik.sim.runtime.files import SimFiles
from sadik.storage import compaction
from sadik.storage.log_engine import LogEngine
from sadik.storage.removals import Removals
from tests.clocks import HandClock
from tests.storage.log_scenario import (
    DIRECTORY,
    SEGMENT_BYTES,
    as_version_1,
    contents,
    digest,
    open_log,
    segments,
    settle,
)

FIRST = f"{DIRECTORY}/0000000001.segment"
LAST = b"\xff" * 16


def test_small_segments_are_left_alone_where_no_two_fit_into_one() -> None:
    """Restarts leave small segments behind. With free space for a copy of only one, merging gains nothing."""
    files = SimFiles(capacity_bytes=16 << 20)
    for first in range(0, 60, 5):
        engine = open_log(files, segment_bytes=4 << 20)
        engine.put_many([(digest(number), b"n", bytes(40_000)) for number in range(first, first + 5)])
        engine.close()
    files.capacity_bytes -= files.unused_bytes() - 300_000
    engine = open_log(files, segment_bytes=4 << 20)
    settle(engine)
    assert engine.statistics().details["compacted_bytes"] == 0
    files.capacity_bytes += 256 << 20
    settle(engine)
    assert engine.statistics().segments < 8
    assert len(contents(engine)) == 60


@pytest.mark.parametrize("goes_on", [True, False])
def test_a_segment_is_not_copied_while_it_empties_by_itself(monkeypatch, goes_on) -> None:
    seconds = [0]
    monkeypatch.setattr(HandClock, "monotonic_ns", lambda self: seconds[0] * 10**9)
    engine = open_log(SimFiles(), segment_bytes=21 << 20)
    for number in range(21):
        engine.put(digest(number), b"n", bytes(1 << 20))
    for number in range(20):
        seconds[0] += 1
        if goes_on or number < 10:
            engine.remove_many([digest(number)])
        settle(engine)
    statistics = engine.statistics()
    assert statistics.details["compacted_segments"] >= 1
    assert statistics.details["compacted_bytes"] >> 20 == (0 if goes_on else 10)


def test_unsynced_tail_copied_after_a_crash_is_not_stored_twice() -> None:
    """The copied part of the original segment is garbage, and is compacted like any other."""
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 20)
    for number in range(300):
        if number == 50:
            engine.sync()
        engine.put(digest(number), b"n", bytes(1000))
    files.kill()
    engine = open_log(files, segment_bytes=1 << 20)
    settle(engine)
    assert engine.statistics().stored_bytes < 330_000
    assert len(contents(engine)) == 300


def test_copies_of_many_unproven_segments_are_no_larger_than_other_segments() -> None:
    """Without syncs, a crash leaves any number of unproven segments.

    One copy for all of them could reach 4 GiB, beyond which no record can be written, and the directory would
    never open again.
    """
    files = SimFiles()
    engine = open_log(files)
    for number in range(200):
        engine.put(digest(number), b"n", bytes(300))
    expected = contents(engine)
    before = set(segments(files))
    assert len(before) > 10
    files.kill()
    engine = open_log(files)
    assert contents(engine) == expected
    copy_sizes = [size for path, size in segments(files).items() if path not in before]
    assert len(copy_sizes) > 10
    assert max(copy_sizes) <= SEGMENT_BYTES + 400


def test_tails_that_cannot_be_copied_do_not_stop_compaction_from_freeing_space() -> None:
    """A crash on a full disk leaves a tail that must be copied once there is space.

    Regression: that copy was tried first, in a busy loop. One maintenance step made a million attempts, and
    garbage was never freed.
    """
    files = SimFiles()
    engine = open_log(files)
    for turn in range(100):
        engine.put(digest(turn % 5), b"n", b"%03d" % turn * 100)
    engine.sync()
    engine.sync()
    engine.put(digest(7), b"n", bytes(300))
    expected = contents(engine)
    files.kill()
    files.capacity_bytes = sum(len(files.content(path)) for path in files.paths())
    engine = open_log(files)
    segments_before = engine.statistics().segments
    steps = len(files.trace)
    for _ in range(30):
        engine.maintain(1 << 20)
        engine.sync()
    assert len(files.trace) - steps < 2000
    assert engine.statistics().segments < segments_before
    engine.put(digest(8), b"n", b"room again")
    expected[digest(8)] = b"room again"
    assert contents(engine) == expected
    files.kill()
    assert contents(open_log(files)) == expected


def test_damaged_segment_that_cannot_be_copied_does_not_stop_compaction() -> None:
    """Regression: it was always selected first, although the disk had no space for its copy."""
    files = SimFiles()
    engine = open_log(files)
    for number in range(12):
        engine.put(digest(number), b"n", bytes(300))
    for turn in range(40):
        engine.put(digest(20 + turn % 3), b"n", b"%03d" % turn * 100)
    engine.close()
    first = min(segments(files))
    files.flip(first, files.content(first).index(bytes(300)) + 8)
    files.capacity_bytes = sum(len(files.content(path)) for path in files.paths()) + 500
    engine = open_log(files)
    with pytest.raises(CorruptRecord):
        engine.get(digest(0))
    before = engine.statistics().segments
    for _ in range(20):
        engine.maintain(1 << 20)
        engine.sync()
    assert engine.statistics().segments < before


def test_unreadable_system_value_does_not_keep_compaction_busy_for_ever() -> None:
    """Its segment has no keys, but cannot be removed.

    Regression: that segment was selected repeatedly, with a sync each time, and no other was compacted.
    """
    files = SimFiles()
    engine = open_log(files)
    engine.system_put(b"name", b"system value")
    for turn in range(100):
        engine.put(digest(turn % 3), b"n", b"%03d" % turn * 100)
    engine.close()
    first = min(segments(files))
    as_version_1(files)
    files.flip(first, files.content(first).index(b"system value"))
    engine = open_log(files)
    for _ in range(40):
        engine.maintain(1 << 20)
        engine.sync()
    assert files.exists(first)
    assert engine.statistics().segments <= 4
    steps = len(files.trace)
    for _ in range(10):
        engine.maintain(1 << 20)
        engine.sync()
    assert len(files.trace) == steps


def test_compaction_passes_the_last_reference_of_removed_maps_to_unmap(tmp_path: Path) -> None:
    def reference_counts(views: Sequence[object]) -> list[int]:
        return [sys.getrefcount(view) for view in views]

    handed: list[int] = []

    class Watched(SystemFiles):
        def unmap(self, views: list[Buffer]) -> None:
            # There must be no other reference, or the event loop would be the one to release the map.
            handed.extend(reference_counts(views))
            super().unmap(views)

    engine = LogEngine.open(str(tmp_path / "log"), files=Watched(), segment_bytes_max=1 << 16)
    for number in range(4000):
        engine.put(digest(number % 10), b"name", b"value" * 10)
    for _ in range(10):
        while engine.maintain(1 << 20):
            pass
        engine.sync()
    engine.close()
    assert handed
    assert set(handed) == set(reference_counts([object()]))


@pytest.mark.deep
def test_removal_records_of_sessions_are_dropped_without_a_comparison(monkeypatch) -> None:
    """A session's fields are removed after a minute, and its tombstone minutes later, in a 10-second
    sweep."""
    seconds, compared, stored = [0], [], []
    monkeypatch.setattr(HandClock, "monotonic_ns", lambda self: seconds[0] * 10**9)
    monkeypatch.setattr(compaction, "Removals", lambda *given: compared.append(1) or Removals(*given))
    engine = open_log(SimFiles(), segment_bytes=1 << 20)

    def records(second: int) -> list[bytes]:
        return [digest(second * 525 + number) for number in range(525)]

    for now in range(450):
        seconds[0] = now
        engine.put_many([(key, b"n", bytes(100)) for key in records(now)])
        if now >= 60:
            ended = records(now - 60)
            engine.put_many([(key, b"n", bytes(80)) for key in ended[:25]])
            engine.remove_many(ended[25:])
        if now >= 300 and (part := now % 60) < 10:
            old = range(now - part - 300, now - part - 240)
            engine.remove_many([digest(second * 525 + key) for second in old for key in range(part, 25, 10)])
        settle(engine, 2)
        stored.append(engine.statistics().stored_bytes)
    statistics = engine.statistics()
    assert not compared
    assert max(stored) < 1.7 * statistics.live_bytes
    assert statistics.details["compacted_bytes"] < 0.3 * 450 * 525 * 150
