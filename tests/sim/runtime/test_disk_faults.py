"""Faults that a test injects into a simulated disk."""

from __future__ import annotations

import errno
import random
from collections.abc import Callable

import pytest

from sadik.env.files import File
from sadik.sim.runtime.files import CrashPoint, DiskOperation, Fault, SimFiles
from tests.sim.disks import code_of, disk, written


def test_crash_stops_before_the_operation_and_later_operations_have_no_effect() -> None:
    """Cleanup code still runs in the crashing process, and must not change anything."""
    files = disk()
    file = written(files, "/data/f", b"one")
    lock = files.lock("/data/LOCK")
    count = len(files.trace)
    files.crash_before(count + 1)
    file.write_at(b"1", 0)
    try:
        with pytest.raises(CrashPoint):
            file.write_at(b"2", 1)
    finally:
        for call in (lambda: files.remove("/data/f"), file.sync, file.size, lambda: files.exists("/data/f")):
            with pytest.raises(CrashPoint):
                call()
        file.close()
        lock.release()
    assert len(files.trace) == count + 1
    assert not issubclass(CrashPoint, Exception)
    files.kill()
    assert files.content("/data/f") == b"1ne"
    files.lock("/data/LOCK")
    files.open("/data/f", write=True).write_at(b"3", 0)


def test_crash_within_a_write_applies_its_first_bytes() -> None:
    files = disk()
    file = written(files, "/data/f", b"")
    files.crash_before(len(files.trace), taken=2)
    with pytest.raises(CrashPoint):
        file.write_at(b"abc", 0)
    files.kill()
    assert files.content("/data/f") == b"ab"
    with pytest.raises(ValueError, match="has already run"):
        files.crash_before(0)


def test_trace_records_only_changes_and_syncs() -> None:
    files = disk()
    file = written(files, "/data/f", b"x")
    file.read_at(1, 0)
    file.size()
    file.map(1)
    files.names("/data")
    files.open("/data/f")
    assert files.trace == [
        DiskOperation("create", "/data/f"),
        DiskOperation("write", "/data/f"),
        DiskOperation("sync_directory", "/data"),
        DiskOperation("sync", "/data/f"),
    ]


@pytest.mark.parametrize(
    ("kind", "call"),
    [
        ("create", lambda files, file: files.open("/data/new", create=True)),
        ("open", lambda files, file: files.open("/data/f")),
        ("read", lambda files, file: file.read_at(1, 0)),
        ("write", lambda files, file: file.write_at(b"y", 0)),
        ("truncate", lambda files, file: file.truncate(0)),
        ("sync", lambda files, file: file.sync()),
        ("map", lambda files, file: file.map(1)),
        ("size", lambda files, file: file.size()),
        ("names", lambda files, file: files.names("/data")),
        ("make_directory", lambda files, file: files.make_directory("/data/d")),
        ("rename", lambda files, file: files.rename("/data/f", "/data/g")),
        ("remove", lambda files, file: files.remove("/data/f")),
        ("sync_directory", lambda files, file: files.sync_directory("/data")),
        ("lock", lambda files, file: files.lock("/data/LOCK")),
        ("free_bytes", lambda files, file: files.free_bytes("/data")),
    ],
)
def test_any_operation_fails_the_nth_time_and_changes_nothing(
    kind: str, call: Callable[[SimFiles, File], object]
) -> None:
    files = disk()
    file = written(files, "/data/f", b"x", sync=False)
    files.inject(Fault(kind, errno.EIO, path="/elsewhere/*"))

    def state() -> object:
        contents = files.content("/data/f"), files.durable_content("/data/f")
        return files.names("/data"), contents, set(files.locked)

    before = state()
    files.inject(Fault(kind, errno.ENOSPC, path="/data*", times=2))
    for _ in range(2):
        assert code_of(lambda: call(files, file)) == errno.ENOSPC
    assert state() == before
    call(files, file)


def test_fault_skips_operations_and_can_be_cleared() -> None:
    files = disk()
    file = written(files, "/data/f", b"")
    files.inject(Fault("write", errno.EIO, skip=2))
    assert [code_of(lambda: file.write_at(b"x", 0)) for _ in range(4)] == [None, None, errno.EIO, None]
    files.inject(Fault("write", times=1000))
    files.clear_faults()
    file.write_at(b"x", 0)
    with pytest.raises(ValueError, match="unknown disk operation"):
        files.inject(Fault("wriet"))


def test_write_can_be_short_or_fail_after_some_bytes() -> None:
    files = disk()
    file = written(files, "/data/f", b"")
    files.inject(Fault("write", 0, taken=3))
    assert file.write_at(b"abcdef", 0) == 3
    files.inject(Fault("write", errno.EIO, taken=2))
    assert code_of(lambda: file.write_at(b"ABCDEF", 0)) == errno.EIO
    assert files.content("/data/f") == b"ABc"


def test_failed_sync_may_drop_dirty_bytes_that_reads_still_return() -> None:
    """As Linux after EIO: the pages are marked clean, the next sync succeeds, and the disk has the old
    bytes."""
    files = disk()
    file = written(files, "/data/f", b"old")
    file.write_at(b"new", 0)
    files.inject(Fault("sync", errno.EIO, loses=True))
    assert code_of(file.sync) == errno.EIO
    file.write_at(b"+later", 3)
    file.sync()
    assert file.read_at(9, 0) == b"new+later"
    files.power_cut(random.Random(0))
    assert files.content("/data/f") == b"old+later"


def test_failed_sync_may_also_keep_everything_dirty() -> None:
    files = disk()
    file = written(files, "/data/f", b"", sync=False)
    file.write_at(b"x", 0)
    files.inject(Fault("sync", errno.EIO))
    assert code_of(file.sync) == errno.EIO
    assert files.durable_content("/data/f") == b""
    file.sync()
    assert files.durable_content("/data/f") == b"x"


def test_lying_sync_reports_success() -> None:
    files = disk()
    file = written(files, "/data/f", b"x", sync=False)
    files.inject(Fault("sync", 0, loses=True))
    file.sync()
    assert files.durable_content("/data/f") == b""
