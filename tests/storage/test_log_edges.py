"""Edge cases of the log engine. Each test describes the cause and the wrong outcome that it once had."""

from __future__ import annotations

import errno
import random
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.env.files import SystemFiles
from sadik.errors import CorruptRecord, InternalError, StorageError, StorageFailed
from sadik.kernels import keydir
from sadik.sim.runtime.files import CrashPoint, Fault, SimFiles
from sadik.storage.log_files import Log, SegmentWriter
from sadik.storage.segment_file import LOG
from tests.storage.log_scenario import Scenario, contents, digest, open_log, segments


@pytest.mark.parametrize("left", [0, 64, 128])
def test_synced_segment_truncated_to_nothing_is_corruption(left: int) -> None:
    """The next segment records its name and length.

    It was mistaken for a file that never got a record and silently removed, so reads returned older values.
    """
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"old")
    engine.close()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"new")
    engine.put(digest(2), b"n", bytes(4000))
    engine.sync()
    engine.put(digest(3), b"n", bytes(4000))
    engine.sync()
    engine.put(digest(4), b"n", b"v")
    files.kill()
    cut = sorted(segments(files))[1]
    with suppress(FileNotFoundError):
        files.remove(cut.replace(".segment", ".keydir"))
    files.damage(cut, 0, bytes(128))
    files.open(cut, write=True).truncate(left)
    engine = open_log(files)
    assert engine.losses
    assert engine.get(digest(2)) == bytes(4000), "its number is behind those of the lost segment"
    for number in (1, 1000):
        with pytest.raises(CorruptRecord):
            engine.get(digest(number))


def test_accepted_loss_of_a_whole_segment_stays_accepted() -> None:
    """The lost segment's sequence numbers are below those of the next log segment.

    The accepted limit was "everything so far", which rose with each open and made all keys unverified again.
    """
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"v")
    engine.put(digest(2), b"n", bytes(4000))
    engine.sync()
    engine.put(digest(3), b"n", bytes(4000))
    engine.sync()
    engine.put(digest(4), b"n", b"v")
    engine.close()
    lost = sorted(segments(files))[0]
    with suppress(FileNotFoundError):
        files.remove(lost.replace(".segment", ".keydir"))
    files.damage(lost, 0, bytes(len(files.content(lost))))
    engine = open_log(files)
    with pytest.raises(CorruptRecord):
        engine.get(digest(1000))
    engine.accept_loss()
    for turn in range(3):
        engine.put(digest(5), b"n", b"%d" % turn)
        assert engine.get(digest(1000)) is None
        engine.close()
        engine = open_log(files)
        assert engine.get(digest(5)) == b"%d" % turn
        assert engine.get(digest(4)) == b"v"
        assert engine.get(digest(1000)) is None


def test_sync_while_another_is_in_flight_is_refused() -> None:
    """It would not cover the directory entries that the pending sync covers, yet would report both as
    done."""
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"v")
    request = engine.sync_begin()
    assert request is not None
    with pytest.raises(InternalError):
        engine.sync()
    assert engine.durable_ticket == 0
    request.run()
    engine.sync_done(request, None)
    assert engine.durable_ticket == 1


def test_close_while_a_sync_is_in_flight_claims_no_durability() -> None:
    """The sync thread may hit an error that is never reported, and a second sync would not see it again.

    So no footer is written, and the next open copies and syncs the tail.
    """
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"v")
    assert engine.sync_begin() is not None
    with pytest.raises(StorageFailed, match="sync"):
        engine.close()
    engine = open_log(files)
    assert len(segments(files)) == 2, "the readable rest was not copied"
    assert engine.get(digest(1)) == b"v"


def test_marks_and_footers_that_would_pass_4_gib_are_left_out(tmp_path: Path) -> None:
    """Both are best effort. At the very end of the largest segment, completing a sync raised
    OverflowError."""
    log = Log(
        str(tmp_path),
        files=SystemFiles(),
        clock=SystemClock(),
        entropy=SystemEntropy(),
        index=keydir.Keydir(1),
    )
    writer = SegmentWriter.create(log, kind=LOG, capacity=(1 << 32) - 1)
    writer.tail = (1 << 32) - 50
    writer.write_mark()
    assert writer.tail == (1 << 32) - 50
    writer.write_footer()
    assert writer.tail == (1 << 32) - 50
    writer.file.close()


def test_open_on_a_full_disk_after_a_failed_sync_makes_the_recovered_data_durable() -> None:
    """The pages count as clean, so syncing them does nothing. They are rewritten in place, which needs no
    space."""
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"old")
    engine.sync()
    engine.put(digest(1), b"n", b"new")
    files.inject(Fault("sync", loses=True))
    with pytest.raises(StorageFailed):
        engine.sync()
    files.kill()
    files.capacity_bytes = sum(len(files.content(path)) for path in files.paths())
    engine = open_log(files)
    assert engine.get(digest(1)) == b"new"
    assert engine.durable_ticket == 2
    files.power_cut(random.Random(0), "none")
    files.capacity_bytes = 1 << 20
    assert contents(open_log(files)) == {digest(1): b"new"}


def test_unreadable_tail_is_not_overwritten() -> None:
    """The reader treats unreadable bytes as zeros, but they stay unchanged on the disk."""
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 16)
    for number in range(6):
        engine.put(digest(number), b"n", b"%d" % number * 5000)
    files.kill()
    (path,) = segments(files)
    content = files.content(path)
    files.spoil(path, 12_000, 12_100)
    files.capacity_bytes = 0
    engine = open_log(files)
    assert engine.losses
    assert files.content(path) == content
    for number in (0, 5):
        with suppress(CorruptRecord):
            assert engine.get(digest(number)) == b"%d" % number * 5000


def test_restarts_on_a_full_disk_lose_nothing_that_an_open_has_recovered() -> None:
    """Combines full disks, failed syncs, crashes and power cuts. Each open makes all that it recovers
    durable."""
    refused = 0
    for seed in range(10):
        files = SimFiles()
        scenario = Scenario(files, seed)
        rng = random.Random(seed)
        for restart in range(5):
            if restart:
                used = sum(len(files.content(path)) for path in files.paths())
                files.capacity_bytes = used + rng.choice((0, 0, 60, 500, 5000, 20_000))
            if rng.random() < 0.4:
                files.inject(Fault("sync", errno.EIO, skip=rng.randrange(30), loses=True))
            if rng.random() < 0.5:
                files.crash_before(len(files.trace) + rng.randrange(1, 200), taken=rng.choice((0, 1, 48)))
            refused += _run_process(scenario)
            files.clear_faults()
            cut = rng.random() < 0.7
            if cut:
                files.power_cut(rng)
            else:
                files.kill()
            if rng.random() < 0.5:
                files.capacity_bytes = 1 << 40
            scenario.check(scenario.open(), power_cut=cut)
            files.kill()
    assert refused > 100


def _run_process(scenario: Scenario) -> int:
    """Run the process until it crashes, fails or has done its steps. Return the number of refused writes."""
    refused = 0
    with suppress(CrashPoint, StorageFailed):
        scenario.open()
        scenario.note_durable()
        for _ in range(150):
            try:
                scenario.run(1)
            except StorageFailed:
                raise
            except StorageError:
                refused += 1
    return refused


class SlowToRelease:
    """A view that is slow to release, like the last map of a large removed file."""

    def __init__(self) -> None:
        self.may_end = threading.Event()
        self.ended = threading.Event()

    def __del__(self) -> None:
        self.may_end.wait(30)
        self.ended.set()


def test_unmapping_a_removed_file_does_not_block_the_caller() -> None:
    """The OS frees the file's blocks then. That once took 0.3 s, during which a node served no request."""
    view = SlowToRelease()
    may_end, ended = view.may_end, view.ended
    views: list[object] = [view]
    del view
    SystemFiles().unmap(views)  # type: ignore[arg-type]
    assert not ended.is_set()
    may_end.set()
    assert ended.wait(30)
