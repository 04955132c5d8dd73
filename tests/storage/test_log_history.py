"""Regression tests for the bugs of other log-structured stores of this design.

The numbers are those of the list of lessons from Bitcask's history (resurrected deletes, merges that lost
data, stale locks).
"""

from __future__ import annotations

import errno
import random

import pytest

from sadik.errors import CorruptRecord, DirectoryLocked, InvalidRequest, StorageError, StorageFull
from sadik.sim.runtime.files import Fault, SimFiles
from sadik.storage.log_engine import LogEngine
from sadik.storage.segment_file import CHUNK_BYTES, MARK_BYTES
from tests.clocks import HandClock
from tests.storage.log_scenario import DIRECTORY, contents, digest, open_log, settle

KEY = digest(1)


def fill(engine: LogEngine, files: SimFiles, count: int = 60, *, first: int = 100) -> None:
    """Write other keys, enough to begin the next segment."""
    for number in range(count):
        engine.put(digest(first + number), b"n", bytes(100))


def segments(files: SimFiles) -> list[str]:
    return [path for path in files.paths() if path.endswith(".segment")]


def test_1_removal_is_kept_while_an_older_file_may_hold_the_value() -> None:
    """Partial merges dropped tombstones whose value was in an unmerged file, so a restart resurrected the
    key.

    Here the removal's own segment becomes garbage and is compacted, and the value's segment is not touched.
    """
    files = SimFiles()
    engine = open_log(files)
    engine.put(KEY, b"n", b"old value")
    fill(engine, files)
    engine.remove(KEY)
    for _ in range(4):
        fill(engine, files, 40, first=300)
    settle(engine)
    assert engine.get(KEY) is None
    engine.close()
    engine = open_log(files)
    assert engine.get(KEY) is None
    settle(engine)
    files.kill()
    assert open_log(files).get(KEY) is None


def test_2_copy_made_by_compaction_never_wins_over_a_later_delete() -> None:
    """A merged copy was in a file with a higher number than the delete, and on reopening the higher number
    won."""
    files = SimFiles()
    engine = open_log(files)
    engine.put(KEY, b"n", b"value")
    fill(engine, files, 30)
    fill(engine, files, 30)
    engine.sync()
    while not engine.statistics().details["compacted_bytes"]:
        engine.maintain(1)
        engine.sync()
    engine.remove(KEY)
    settle(engine)
    assert engine.get(KEY) is None
    engine.close()
    assert open_log(files).get(KEY) is None


def test_3_removals_do_not_pile_up() -> None:
    """Tombstones that could never be dropped kept the disk from shrinking. Here older keys stay live."""
    files = SimFiles()
    engine = open_log(files)
    for number in range(30):
        engine.put(digest(number), b"n", bytes(60))
    for turn in range(40):
        for number in range(1000, 1030):
            engine.put(digest(number), b"n", b"%d" % turn)
        for number in range(1000, 1030):
            engine.remove(digest(number))
        settle(engine, 4)
    settle(engine)
    assert engine.statistics().keys == 30
    assert engine.statistics().stored_bytes < 16_000
    engine.close()
    assert len(contents(open_log(files))) == 30


def test_4_reading_never_writes() -> None:
    """A read that found an expired value deleted the key, and with it a newer write."""
    files = SimFiles()
    engine = open_log(files)
    engine.put(KEY, b"n", b"v")
    before = len(files.trace)
    engine.get(KEY)
    engine.get_many([KEY, digest(2)])
    engine.read_batch(1, KEY)
    engine.scan(b"", b"\xff" * 16, 10)
    engine.statistics()
    assert len(files.trace) == before


def test_5_records_with_a_bad_checksum_never_prevent_opening() -> None:
    """Keys loaded from entries with a bad checksum crashed the startup."""
    files = SimFiles()
    engine = open_log(files)
    for number in range(20):
        engine.put(digest(number), b"n", b"value")
    engine.close()
    path = segments(files)[0]
    rng = random.Random(5)
    for _ in range(60):
        copy = files.fork()
        for offset in rng.sample(range(len(copy.content(path))), 20):
            copy.damage(path, offset, rng.randbytes(1))
        if rng.random() < 0.7:
            copy.remove(path.replace(".segment", ".keydir"))
        engine = open_log(copy)
        assert set(contents(engine).values()) <= {b"value", None}
        engine.put(KEY, b"n", b"v")


def test_6_zero_filled_tail_ends_the_log() -> None:
    """Zeros were decoded as endless records with an empty key, so the startup never finished."""
    files = SimFiles()
    engine = open_log(files)
    engine.put(KEY, b"n", b"v")
    files.kill()
    path = segments(files)[0]
    files.open(path, write=True).write_at(bytes(3 * CHUNK_BYTES), len(files.content(path)))
    engine = open_log(files)
    assert contents(engine) == {KEY: b"v"}


@pytest.mark.parametrize("around", [-1, 0, 1, 47, 48, 49])
def test_7_file_that_ends_at_a_chunk_boundary_is_read_to_its_end(around: int) -> None:
    """A file of exactly one chunk was cut short: a full read was taken for "more", the next one for the
    end."""
    files = SimFiles()
    engine = open_log(files, segment_bytes=4 * CHUNK_BYTES)
    engine.put(KEY, b"", bytes(CHUNK_BYTES - 48 + around))
    engine.put(digest(2), b"", b"after")
    engine.put(digest(3), b"", bytes(2 * CHUNK_BYTES + around))
    engine.put(digest(4), b"", b"last")
    files.kill()
    engine = open_log(files, segment_bytes=4 * CHUNK_BYTES)
    found = contents(engine)
    assert [len(found[digest(n)] or b"") for n in (1, 2, 3, 4)] == [
        *(CHUNK_BYTES - 48 + around, 5, 2 * CHUNK_BYTES + around, 4)
    ]


def test_8_clock_that_goes_back_loses_no_write() -> None:
    """Files and entries were ordered by wall time, so newer writes lost after the clock stepped back."""

    class BackwardClock(HandClock):
        now = 1_700_000_000_000

        def wall_ms(self) -> int:
            BackwardClock.now -= 3_600_000
            return BackwardClock.now

    files = SimFiles()
    for turn in range(5):
        engine = LogEngine.open(
            DIRECTORY, files=files, clock=BackwardClock(), partitions=1, segment_bytes_max=4096
        )
        for number in range(50):
            engine.put(digest(number), b"n", b"turn %d" % turn)
        files.kill()
    engine = open_log(files)
    assert set(contents(engine).values()) == {b"turn 4"}


def test_9_lock_of_a_dead_process_is_released() -> None:
    """Lock files with process ids locked directories forever. Here the OS releases the lock."""
    files = SimFiles()
    engine = open_log(files)
    with pytest.raises(DirectoryLocked):
        open_log(files)
    engine.put(KEY, b"n", b"v")
    files.kill()
    assert open_log(files).get(KEY) == b"v"
    files.kill()
    # The content of the file is ignored, even the id of a process that is always alive.
    lock = files.open(f"{DIRECTORY}/LOCK", write=True)
    lock.write_at(b"1\n", 0)
    lock.close()
    engine = open_log(files)
    engine.close()
    assert open_log(files).get(KEY) == b"v"


@pytest.mark.parametrize("kind", ["create", "write", "read", "remove", "rename"])
def test_10_failed_compaction_deletes_nothing_and_is_tried_again(kind: str) -> None:
    """The inputs of a failed merge were deleted, files and locks leaked, and one file was merged
    repeatedly."""
    files = SimFiles()
    engine = open_log(files)
    for turn in range(120):
        engine.put(digest(turn % 20), b"n", b"%d" % turn * 30)
    engine.sync()
    expected = contents(engine)
    before = len(segments(files))
    files.inject(Fault(kind, errno.ENOSPC if kind == "write" else errno.EIO, "*0*.*", times=6))
    for _ in range(4):
        engine.maintain(1 << 20)
        assert contents(engine) == expected
        assert contents(open_log(files.fork())) == expected
        engine.sync()
    files.clear_faults()
    settle(engine)
    assert contents(engine) == expected
    # A segment that was unreadable once stays quarantined until the next open has checked it again.
    assert bool(engine.statistics().quarantined_segments) == (kind == "read")
    assert kind == "read" or len(segments(files)) < before
    settled = len(files.trace)
    settle(engine, 5)
    assert len(files.trace) == settled
    engine.close()
    assert contents(open_log(files)) == expected


def test_11_abandoned_scan_holds_no_resources() -> None:
    """A killed fold left the index frozen, so later folds hung and memory doubled. Here a scan is one
    call."""
    files = SimFiles()
    engine = open_log(files)
    fill(engine, files, 50)
    page = engine.scan(b"", b"\xff" * 16, 10)
    engine.remove(page[-1].digest)
    engine.put(KEY, b"n", b"v")
    rest = engine.scan(page[-1].digest, b"\xff" * 16, 100)
    assert len({entry.digest for entry in (*page, *rest)} - {KEY}) == 50


@pytest.mark.parametrize(
    "kind", ["create", "write", "sync", "names", "map", "read", "sync_directory", "lock"]
)
def test_12_open_that_failed_can_be_tried_again(kind: str) -> None:
    """A failed open left the index "not ready", and every later one waited for ever."""
    files = SimFiles()
    engine = open_log(files)
    fill(engine, files, 20)
    files.kill()
    for skip in range(8):
        files.inject(Fault(kind, skip=skip))
        try:
            open_log(files)
        except StorageError:
            pass
        else:
            files.kill()
        files.clear_faults()
        assert len(contents(open_log(files))) == 20
        files.kill()


def test_r1_deleted_key_stays_deleted_when_the_old_file_was_active_in_a_crash() -> None:
    """A merge could not open a file without a proper end, treated it as gone, and dropped the tombstone."""
    files = SimFiles()
    engine = open_log(files)
    engine.put(KEY, b"n", b"old")
    fill(engine, files, 10)
    files.kill()
    engine = open_log(files)
    engine.remove(KEY)
    for _ in range(6):
        fill(engine, files, 20, first=500)
    engine.sync()
    files.inject(Fault("open", path="*0000000001.segment", times=3))
    settle(engine)
    assert engine.get(KEY) is None
    files.clear_faults()
    settle(engine)
    files.kill()
    assert open_log(files).get(KEY) is None


def test_r2_damaged_length_field_does_not_end_the_reading_of_a_file() -> None:
    """With 4 bytes of record 10's size flipped, 99 of 100 records were readable, but a merge kept only 9."""
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 16)
    for number in range(100):
        engine.put(digest(number), b"n", b"value %d" % number)
    engine.close()
    path = segments(files)[0]
    files.damage(path, files.content(path).index(digest(10)) - 12, b"\xff" * 4)
    expected = {digest(n): b"value %d" % n for n in range(100) if n != 10}
    engine = open_log(files, segment_bytes=1 << 16)
    with pytest.raises(CorruptRecord):
        engine.get(digest(10))
    settle(engine)
    assert {key: value for key, value in contents(engine).items() if value is not None} == expected
    assert engine.statistics().quarantined_segments == 1
    engine.close()
    engine = open_log(files, segment_bytes=1 << 16)
    assert {key: value for key, value in contents(engine).items() if value is not None} == expected
    with pytest.raises(CorruptRecord):
        engine.get(digest(10))


def test_r3_many_damaged_records_do_not_end_the_reading_of_a_file() -> None:
    """After 20 bad checksums the scan silently gave up. A merge took that for success and left no data
    file."""
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 16)
    for number in range(100):
        engine.put(digest(number), b"n", b"value %d" % number)
    engine.close()
    path = segments(files)[0]
    for number in range(20):
        files.flip(path, files.content(path).index(b"value %d" % number))
    for name in (path, path.replace(".segment", ".keydir")):
        copy = files.fork()
        if name != path:
            copy.remove(name)
        engine = open_log(copy, segment_bytes=1 << 16)
        settle(engine)
        engine.close()
        engine = open_log(copy, segment_bytes=1 << 16)
        found = contents(engine)
        assert [found[digest(n)] for n in range(100)] == [None] * 20 + [
            b"value %d" % n for n in range(20, 100)
        ]


def test_r4_no_value_is_mistaken_for_a_tombstone() -> None:
    """A value that began with the tombstone marker read as "not found". Here removal is a flag of the
    record."""
    files = SimFiles()
    engine = open_log(files)
    values = [b"", b"bitcask_tombstone", b"bitcask_tombstone2", bytes(48), b"SADIKSEG", b"\0\1\2"]
    # The bytes of a whole removal record, too.
    engine.put(digest(90), b"n", b"v")
    engine.remove(digest(90))
    engine.sync()
    values.append(files.content(segments(files)[0])[-48:])
    for number, value in enumerate(values):
        engine.put(digest(number), b"n", value)
    for _ in range(2):
        assert [engine.get(digest(number)) for number in range(len(values))] == values
        files.kill()
        engine = open_log(files)


def test_r5_what_is_called_durable_was_synced() -> None:
    """A durability option was silently without effect. Here a durable ticket means that file and directory
    were synced.
    """
    files = SimFiles()
    engine = open_log(files)
    ticket = engine.put(KEY, b"n", b"v")
    assert engine.durable_ticket < ticket
    engine.sync()
    assert engine.durable_ticket == ticket
    assert files.durable_content(segments(files)[0]) == files.content(segments(files)[0])[:-MARK_BYTES]
    files.power_cut(random.Random(0), "none")
    assert open_log(files).get(KEY) == b"v"


def test_failed_write_does_not_shift_later_ones() -> None:
    """With append mode instead of explicit offsets, a failed write left a part that shifted all later
    offsets."""
    files = SimFiles()
    engine = open_log(files)
    engine.put(KEY, b"n", b"first")
    for taken in (0, 1, 60):
        files.inject(Fault("write", errno.ENOSPC, taken=0, skip=1))
        files.inject(Fault("write", 0, taken=taken))
        with pytest.raises(StorageFull):
            engine.put_many([(digest(2), b"n", b"refused"), (digest(3), b"n", b"refused")])
        files.clear_faults()
        assert contents(engine) == {KEY: b"first"}
    engine.put(digest(4), b"n", b"after")
    files.kill()
    assert contents(open_log(files)) == {KEY: b"first", digest(4): b"after"}


def test_caller_cannot_set_the_engines_flags() -> None:
    engine = open_log(SimFiles())
    for flags in (1, 4, 16, 64, 128):
        with pytest.raises(InvalidRequest):
            engine.put(KEY, b"n", b"v", 0, flags)
