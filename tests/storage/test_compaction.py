"""Compaction: which segments it takes, and that nothing it cannot copy keeps it from making room."""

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
from tests.storage.log_story import (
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
    """Restarts leave small segments behind. With room for a copy of one only, there is nothing to be won."""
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


def test_what_was_copied_from_behind_the_marks_does_not_stay_twice() -> None:
    """After a crash the file that it was copied from is garbage to that extent, and goes like any other."""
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
    """Without syncs a crash leaves any number of unproven segments. One copy for all of them could reach
    4 GiB, where no record can be written any more: the directory never opened again.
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
    made = [size for path, size in segments(files).items() if path not in before]
    assert len(made) > 10
    assert max(made) <= SEGMENT_BYTES + 400


def test_tails_that_cannot_be_copied_do_not_keep_compaction_from_making_room() -> None:
    """A crash on a full disk leaves a tail to copy when there is room. That was tried first, in a
    loop without a wait: one step of maintenance took a million tries, and garbage was never freed.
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


def test_damaged_segment_that_cannot_be_moved_does_not_keep_compaction_from_making_room() -> None:
    """It was chosen first, again and again, although the disk had no room for its copy."""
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
    """Its segment has no keys and cannot go. It was chosen again and again, a sync each time, and nothing
    else was compacted.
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


def test_compaction_hands_over_the_maps_of_the_files_that_it_removes(tmp_path: Path) -> None:
    def holders(views: Sequence[object]) -> list[int]:
        return [sys.getrefcount(view) for view in views]

    handed: list[int] = []

    class Watched(SystemFiles):
        def unmap(self, views: list[Buffer]) -> None:
            # Nobody else holds them: else the last one to let go would be the event loop.
            handed.extend(holders(views))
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
    assert set(handed) == set(holders([object()]))


@pytest.mark.deep
def test_the_removals_of_sessions_go_without_a_comparison(monkeypatch) -> None:
    """A session's fields go after a minute. Its tombstone goes minutes later, in a sweep of ten seconds."""
    seconds, compared, stored = [0], [], []
    monkeypatch.setattr(HandClock, "monotonic_ns", lambda self: seconds[0] * 10**9)
    monkeypatch.setattr(compaction, "Removals", lambda *given: compared.append(1) or Removals(*given))
    engine = open_log(SimFiles(), segment_bytes=1 << 20)

    def records(second: int) -> list[bytes]:
        return [digest(second * 525 + number) for number in range(525)]

    for now in range(450):
        seconds[0] = now
        engine.put_many([(one, b"n", bytes(100)) for one in records(now)])
        if now >= 60:
            ended = records(now - 60)
            engine.put_many([(one, b"n", bytes(80)) for one in ended[:25]])
            engine.remove_many(ended[25:])
        if now >= 300 and (part := now % 60) < 10:
            old = range(now - part - 300, now - part - 240)
            engine.remove_many([digest(one * 525 + key) for one in old for key in range(part, 25, 10)])
        settle(engine, 2)
        stored.append(engine.statistics().stored_bytes)
    statistics = engine.statistics()
    assert not compared
    assert max(stored) < 1.7 * statistics.live_bytes
    assert statistics.details["compacted_bytes"] < 0.3 * 450 * 525 * 150
