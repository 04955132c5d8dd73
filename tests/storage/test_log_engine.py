"""The log engine's guarantees beyond the storage contract: segments, full disks, spaces and memory use."""

from __future__ import annotations

import errno
import random
import resource
from array import array
from contextlib import suppress
from pathlib import Path

import pytest

from sadik.env.files import SystemFiles
from sadik.errors import CorruptRecord, InvalidRequest, StorageError, StorageFailed, StorageFull
from sadik.kernels import segment
from sadik.sim.runtime.files import Fault, SimFiles
from sadik.storage.log_engine import LogEngine
from sadik.storage.segment_file import (
    COPY,
    SegmentHeader,
)
from tests.storage.log_scenario import DIRECTORY, as_version_1, contents, digest, open_log, settle

FIRST = f"{DIRECTORY}/0000000001.segment"
LAST = b"\xff" * 16


# Bytes that may never change for format version 1.


# Segments.


def test_open_begins_a_new_segment_but_only_at_the_first_write() -> None:
    """A segment that an earlier run may have half written is never appended to."""
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"v")
    engine.close()
    before = {path: files.content(path) for path in files.paths()}
    open_log(files).close()
    assert {path: files.content(path) for path in files.paths()} == before
    engine = open_log(files)
    engine.put(digest(2), b"n", b"w")
    engine.close()
    assert files.content(FIRST) == before[FIRST]
    assert contents(open_log(files)) == {digest(1): b"v", digest(2): b"w"}


def test_batch_larger_than_a_segment_gets_a_file_of_its_own_size() -> None:
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"v")
    items = [(digest(number), b"n", bytes([number]) * 300) for number in range(2, 40)]
    engine.put_many(items)
    engine.put(digest(41), b"n", bytes(9000))
    expected = {digest(1): b"v", **{key: value for key, _, value in items}, digest(41): bytes(9000)}
    assert contents(engine) == expected
    files.kill()
    engine = open_log(files)
    assert contents(engine) == expected
    settle(engine)
    assert contents(engine) == expected


def test_unproven_tail_is_bounded_by_the_marks() -> None:
    """After a crash, only the unsynced tail is rewritten, not the whole segment."""
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 20)
    for number in range(500):
        engine.put(digest(number), b"n", bytes(100))
    engine.sync()
    for number in range(500, 510):
        engine.put(digest(number), b"n", bytes(100))
    files.kill()
    engine = open_log(files, segment_bytes=1 << 20)
    copied = [path for path in files.paths() if path.endswith(".segment") and path != FIRST]
    assert [len(files.content(path)) < 2500 for path in copied] == [True]
    assert SegmentHeader.decode(files.content(copied[0])[:64]).kind == COPY
    assert len(contents(engine)) == 510


# Full disks.


def test_full_disk_refuses_writes_keeps_reading_and_recovers_by_compaction() -> None:
    """A reserve lets compaction free the garbage, and then writes resume on their own."""
    files = SimFiles(capacity_bytes=60_000)
    engine = open_log(files, reserve=10_000)
    written = 0
    with suppress(StorageFull):
        while True:
            engine.put(digest(written % 20), b"n", b"%05d" % written * 20)
            written += 1
    expected = {digest(turn % 20): b"%05d" % turn * 20 for turn in range(written)}
    assert contents(engine) == expected
    assert engine.statistics().writable
    engine.remove(digest(0))
    del expected[digest(0)]
    assert not engine.has_room()
    settle(engine)
    assert engine.has_room()
    assert contents(engine) == expected
    engine.put(digest(0), b"n", b"room again")
    assert engine.get(digest(0)) == b"room again"


def dead_batch(engine: LogEngine, numbers: range, flags: bytes) -> int:
    """Write small sets in one batch, whose first operation is a read; returns the ticket."""
    count = len(numbers)
    return engine.write_batch(
        count + 1,
        digest(0) + b"".join(digest(number) for number in numbers),
        b"n",
        array("q", [0] * (count + 1)),
        array("q", [1] * (count + 1)),
        bytes(50 * count),
        array("q", [0, *range(0, 50 * count + 1, 50)]),
        array("I", [1] * (count + 1)),
        b"\0" + flags,
    )


def test_keys_can_be_deleted_on_a_full_disk() -> None:
    """A client's delete is a write, too. It may use half of the reserve for compaction."""
    files = SimFiles(capacity_bytes=400_000)
    engine = open_log(files, reserve=20_000)
    count = 0
    for size in (1000, 0):
        with suppress(StorageFull):
            while True:
                engine.put(digest(count), b"n", bytes(size))
                count += 1
    dead = bytes((segment.FLAG_DEAD,))
    with pytest.raises(StorageFull):
        dead_batch(engine, range(2), b"\0" + dead)
    deleted = 0
    with suppress(StorageFull):
        while True:
            dead_batch(engine, range(deleted, deleted + 2), dead * 2)
            deleted += 2
    assert deleted > 50
    assert 9_000 < files.unused_bytes() < 11_000
    settle(engine)
    assert files.unused_bytes() > 40_000
    engine.put(digest(count), b"n", b"room again")


def test_completely_full_disk_still_opens_for_reading() -> None:
    files = SimFiles()
    engine = open_log(files)
    for number in range(30):
        engine.put(digest(number), b"n", bytes(100))
    files.kill()
    expected = {digest(number): bytes(100) for number in range(30)}
    files.capacity_bytes = sum(len(files.content(path)) for path in files.paths())
    engine = open_log(files)
    assert contents(engine) == expected
    with pytest.raises(StorageFull):
        engine.put(digest(1), b"n", b"v")
    files.capacity_bytes += 50_000
    engine.put(digest(1), b"n", b"v")
    settle(engine)
    expected[digest(1)] = b"v"
    assert contents(engine) == expected
    # The active segment and two copies, because one copy would exceed the segment size.
    assert sum(path.endswith(".segment") for path in files.paths()) == 3
    files.power_cut(random.Random(0), "none")
    assert contents(open_log(files)) == expected


def test_open_on_a_completely_full_disk_makes_the_recovered_data_durable() -> None:
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"v")
    files.kill()
    files.capacity_bytes = 0
    open_log(files)
    files.power_cut(random.Random(0), "none")
    files.capacity_bytes = 1 << 20
    assert contents(open_log(files)) == {digest(1): b"v"}


def test_file_size_limit_refuses_writes_until_it_is_lifted(tmp_path: Path) -> None:
    """With a real file and a real limit, the OS writes a part first and fails on the rest."""
    engine = LogEngine.open(str(tmp_path / "log"))
    engine.put(digest(1), b"n", b"first")
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (5000, hard))
    try:
        with pytest.raises(StorageFull):
            engine.put_many([(digest(number), b"n", bytes(400)) for number in range(2, 30)])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    assert [entry.value for entry in engine.scan(b"", LAST, 100)] == [b"first"]
    engine.put(digest(2), b"n", b"second")
    engine.close()
    engine = LogEngine.open(str(tmp_path / "log"))
    assert engine.get_many([digest(1), digest(2), digest(3)]) == [b"first", b"second", None]
    engine.close()


def test_too_many_open_files_refuses_writes_only_temporarily() -> None:
    files = SimFiles()
    engine = open_log(files)
    files.inject(Fault("create", errno.EMFILE, "*.segment", times=2))
    for _ in range(2):
        with pytest.raises(StorageError, match="segment"):
            engine.put(digest(1), b"n", b"v")
    engine.put(digest(1), b"n", b"v")
    assert contents(engine) == {digest(1): b"v"}


def test_failed_roll_back_refuses_writes_until_reopened() -> None:
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"v")
    files.inject(Fault("write", errno.EIO, taken=30))
    files.inject(Fault("truncate"))
    with pytest.raises(StorageFailed) as raised:
        engine.put(digest(2), b"n", b"w")
    assert raised.value.maybe_applied
    with pytest.raises(StorageFailed):
        engine.put(digest(2), b"n", b"w")
    assert engine.get(digest(1)) == b"v"
    files.kill()
    assert contents(open_log(files)) == {digest(1): b"v"}


def test_sync_that_ends_after_a_failed_rollback_does_not_reenable_writes() -> None:
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"v")
    request = engine.sync_begin()
    assert request is not None
    files.inject(Fault("write", errno.EIO, taken=30))
    files.inject(Fault("truncate"))
    with pytest.raises(StorageFailed):
        engine.put(digest(2), b"n", b"w")
    request.run()
    engine.sync_done(request, None)
    before = len(files.trace)
    with pytest.raises(StorageFailed):
        engine.put(digest(2), b"n", b"w")
    assert len(files.trace) == before


def test_out_of_range_space_number_is_an_invalid_request() -> None:
    engine = open_log(SimFiles())
    for space in (-1, 1 << 32):
        with pytest.raises(InvalidRequest):
            engine.put(digest(1), b"n", b"v", space)
        with pytest.raises(InvalidRequest):
            engine.put_many([(digest(1), b"n", b"v")], space)
    assert contents(engine) == {}


# Spaces.


# System table and accepted loss.


def test_possibly_lost_system_table_is_an_error() -> None:
    """Regression: when the only segment was unreadable, a node started as if it were new."""
    files = SimFiles()
    engine = open_log(files)
    engine.system_put(b"layout", b"value")
    engine.sync()
    engine.system_put(b"layout", b"newer than the manifest")
    engine.sync()
    files.kill()
    (path,) = [path for path in files.paths() if path.endswith(".segment")]
    files.spoil(path, 0, 1 << 20)
    engine = open_log(files)
    for _ in range(2):
        assert engine.in_doubt
        with pytest.raises(CorruptRecord):
            engine.system_items()
        engine.close()
        engine = open_log(files)


def test_unreadable_system_value_is_an_error_not_an_older_one() -> None:
    files = SimFiles()
    engine = open_log(files)
    engine.system_put(b"bucket", b"older value")
    engine.system_put(b"bucket", b"newer value")
    engine.system_put(b"gone", b"soon")
    engine.system_put(b"gone", b"")
    engine.close()
    assert list(open_log(files).system_items()) == [(b"bucket", b"newer value")]
    files.kill()
    files.flip(FIRST, files.content(FIRST).index(b"newer value"))
    known = files.fork()
    engine = open_log(known)
    assert list(engine.system_items()) == [(b"bucket", b"newer value")], "the manifest has it"
    engine.close()
    assert list(open_log(known).system_items()) == [(b"bucket", b"newer value")]
    as_version_1(files)
    for with_snapshot in (True, False):
        if not with_snapshot:
            files.remove(f"{DIRECTORY}/0000000001.keydir")
        engine = open_log(files)
        assert engine.losses
        with pytest.raises(CorruptRecord):
            engine.system_items()
        files.kill()
    engine = open_log(files)
    engine.system_put(b"bucket", b"repaired")
    assert list(engine.system_items()) == [(b"bucket", b"repaired")]
    with pytest.raises(InvalidRequest):
        engine.system_put(b"bucket", bytes((1 << 20) + 1))


# Costs.


def test_index_and_open_stay_within_their_memory(tmp_path: Path) -> None:
    """At most 48 bytes per key, by the tables' own count. The benchmarks measure resident memory."""
    engine = LogEngine.open(str(tmp_path / "log"))
    for first in range(0, 40_000, 1000):
        engine.put_many([(digest(number), b"", b"v") for number in range(first, first + 1000)])
    assert engine.statistics().index_bytes < 48 * 40_000 + 1024 * 64
    engine.close()


@pytest.mark.parametrize("shared", [0, 8], ids=["keys", "elements"])
def test_index_shrinks_when_keys_are_removed(tmp_path: Path, shared: int) -> None:
    """The keys are removed in the order of their digests, as garbage collection does."""
    engine, rng = LogEngine.open(str(tmp_path / "log"), partitions=2), random.Random(1)
    keys = [bytes(shared) + rng.randbytes(16 - shared) for _ in range(20_000)]
    engine.put_many([(key, b"", key) for key in keys])
    kept, gone = sorted(keys[:2000]), sorted(keys[2000:])
    for first in range(0, len(gone), 1000):
        engine.remove_many(gone[first : first + 1000])
        settle(engine)
        assert engine.get_many(kept) == kept
    assert engine.statistics().index_bytes < 48 * len(kept)
    assert [entry.digest for entry in engine.scan(b"", b"\xff" * 16, 5000)] == kept
    engine.put_many([(key, b"", key) for key in keys])
    assert engine.get_many(keys) == keys
    engine.close()


def test_real_files_behave_as_the_simulated_ones(tmp_path: Path) -> None:
    """Rotation, maintenance, kill (nothing closed) and reopening on the operating system's files."""
    path = str(tmp_path / "deep" / "log")
    engine = LogEngine.open(path, files=SystemFiles(), segment_bytes_max=1 << 14, partitions=2)
    for turn in range(2000):
        engine.put(digest(turn % 100), b"n", b"%d" % turn * 9)
        if turn % 100 == 0:
            engine.sync()
            engine.maintain(1 << 14)
    settle(engine)
    expected = [b"%d" % turn * 9 for turn in range(1900, 2000)]
    assert engine.get_many([digest(number) for number in range(100)]) == expected
    # Simulate a kill: no footer and no close, and only the lock is released.
    engine._lock.release()
    second = LogEngine.open(path, partitions=64)
    assert second.get_many([digest(number) for number in range(100)]) == expected
    assert second.losses == 0
    second.close()
