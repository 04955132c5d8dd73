"""The simulated disk's file API: it behaves like the operating system's, and can be damaged."""

from __future__ import annotations

import errno
import random
from functools import partial
from pathlib import Path

import pytest

from sadik.env.files import Files, SystemFiles
from sadik.sim.runtime.files import SimFiles
from tests.sim.disks import code_of, disk, written


@pytest.fixture(params=["simulated", "system"])
def any_files(request: pytest.FixtureRequest, tmp_path: Path) -> tuple[Files, str]:
    if request.param == "simulated":
        return SimFiles(directories=["/data"]), "/data"
    return SystemFiles(), str(tmp_path)


def test_directory_operations_behave_as_on_a_real_disk(any_files: tuple[Files, str]) -> None:
    """The same calls run on both disks, and must give the same results and errnos."""
    files, root = any_files
    files.make_directory(f"{root}/a/b")
    files.make_directory(f"{root}/a/b")
    files.open(f"{root}/a/one", create=True).close()
    assert code_of(lambda: files.open(f"{root}/a/one", create=True)) == errno.EEXIST
    assert code_of(lambda: files.open(f"{root}/a/two")) == errno.ENOENT
    assert code_of(lambda: files.open(f"{root}/z/two", create=True)) == errno.ENOENT
    assert code_of(lambda: files.open(f"{root}/a/one/two")) == errno.ENOTDIR
    assert code_of(lambda: files.names(f"{root}/z")) == errno.ENOENT
    assert code_of(lambda: files.names(f"{root}/a/one")) == errno.ENOTDIR
    assert code_of(lambda: files.remove(f"{root}/a/two")) == errno.ENOENT
    assert code_of(lambda: files.rename(f"{root}/a/two", f"{root}/a/one")) == errno.ENOENT
    assert code_of(lambda: files.sync_directory(f"{root}/z")) == errno.ENOENT
    assert code_of(lambda: files.make_directory(f"{root}/a/one")) == errno.EEXIST
    assert code_of(lambda: files.rename(f"{root}/a/one", f"{root}/a/b")) == errno.EISDIR
    assert code_of(lambda: files.remove(f"{root}/a/b")) == errno.EISDIR
    assert (files.exists(f"{root}/a/one"), files.exists(f"{root}/a/b"), files.exists(f"{root}/x")) == (
        True,
        True,
        False,
    )
    files.rename(f"{root}/a/one", f"{root}/a/one")
    files.rename(f"{root}/a/one", f"{root}/a/two")
    assert files.names(f"{root}/a") == ["b", "two"]
    files.remove(f"{root}/a/two")
    assert files.names(f"{root}/a") == ["b"]
    assert 0 < files.free_bytes(root) <= files.disk_bytes(root)


def test_a_file_behaves_as_on_a_real_disk(any_files: tuple[Files, str]) -> None:
    files, root = any_files
    file = files.open(f"{root}/f", create=True)
    assert file.write_at(b"hello", 3) == 5
    assert file.write_at(b"", 100) == 0
    assert (file.size(), file.read_at(100, 0), file.read_at(2, 4)) == (8, b"\0\0\0hello", b"el")
    assert file.read_at(5, 8) == b""
    file.truncate(4)
    file.truncate(6)
    assert file.read_at(10, 0) == b"\0\0\0h\0\0"
    file.sync()
    reader = files.open(f"{root}/f")
    assert code_of(lambda: reader.write_at(b"x", 0)) == errno.EBADF
    assert reader.read_at(1, 3) == b"h"
    writer = files.open(f"{root}/f", write=True)
    writer.write_at(b"H", 3)
    assert reader.read_at(1, 3) == b"H"
    files.remove(f"{root}/f")
    assert reader.read_at(1, 3) == b"H", "a removed file lives on in its handles"
    for handle in (file, reader, writer):
        handle.close()
        handle.close()
    assert code_of(lambda: file.read_at(1, 0)) == errno.EBADF


def test_a_lock_is_exclusive_until_released(any_files: tuple[Files, str]) -> None:
    files, root = any_files
    lock = files.lock(f"{root}/LOCK")
    assert code_of(lambda: files.lock(f"{root}/LOCK")) == errno.EWOULDBLOCK
    lock.release()
    lock.release()
    again = files.lock(f"{root}/LOCK")
    lock.release()
    assert code_of(lambda: files.lock(f"{root}/LOCK")) == errno.EWOULDBLOCK
    again.release()


def test_mapping_shows_later_writes_and_outlives_the_handle(any_files: tuple[Files, str]) -> None:
    files, root = any_files
    file = files.open(f"{root}/f", create=True)
    file.write_at(b"abc", 0)
    view = memoryview(file.map(1 << 16))
    assert bytes(view[:3]) == b"abc"
    file.write_at(b"xyz" * 1000, 2)
    file.close()
    assert bytes(view[:8]) == b"abxyzxyz"
    assert view.readonly


def test_mapping_follows_truncation_and_is_freed_with_its_view() -> None:
    files = disk()
    file = written(files, "/data/f", b"abcdef")
    view = memoryview(file.map(8))
    file.truncate(2)
    assert bytes(view) == b"ab" + bytes(6)
    file.write_at(b"0123456789", 0)
    assert bytes(view) == b"01234567"
    with pytest.raises(ValueError, match="length"):
        file.map(0)
    inode = file._inode  # type: ignore[attr-defined]
    del view
    file.write_at(b"-", 0)
    assert inode.mappings == []


def test_kill_keeps_unsynced_writes_but_makes_nothing_durable() -> None:
    files = disk()
    file, _ = written(files, "/data/f", b"one", sync=False), files.lock("/data/LOCK")
    files.kill()
    assert code_of(lambda: file.read_at(1, 0)) == errno.ESTALE
    files.lock("/data/LOCK")
    assert files.content("/data/f") == b"one"
    files.power_cut(random.Random(0), "none")
    assert files.content("/data/f") == b""


def test_fork_copies_the_unsynced_state_but_no_handles() -> None:
    """Forks give one scenario many outcomes. A fork shares neither bytes nor locks with the original."""
    files = disk()
    file = written(files, "/data/f", b"one", sync=False)
    files.rename("/data/f", "/data/g")
    files.lock("/data/LOCK")
    copy = files.fork()
    file.write_at(b"TWO", 0)
    file.sync()
    copy.lock("/data/LOCK")
    assert copy.content("/data/g") == b"one"
    assert copy.durable_content("/data/g") == b""
    for seed in range(30):
        first, second = copy.fork(), copy.fork()
        first.power_cut(random.Random(seed))
        second.power_cut(random.Random(seed))
        assert first.paths() == second.paths()
        assert [first.content(path) for path in first.paths()] == [
            second.content(path) for path in second.paths()
        ]


def test_full_disk_writes_what_fits_then_refuses_and_recovers() -> None:
    """As on tmpfs and ext4: first a short write, then ENOSPC. Removing a file frees its space."""
    files = disk(capacity_bytes=10)
    other = written(files, "/data/other", b"1234")
    file = written(files, "/data/f", b"")
    assert files.free_bytes("/data") == 6
    assert file.write_at(b"abcdefgh", 0) == 6
    assert code_of(lambda: file.write_at(b"gh", 6)) == errno.ENOSPC
    assert file.write_at(b"XYZ", 2) == 3, "overwriting needs no free space"
    assert file.write_at(b"EFGH", 4) == 2
    assert code_of(lambda: file.write_at(b"x", 50)) == errno.ENOSPC
    files.remove("/data/other")
    assert code_of(lambda: file.write_at(b"gh", 6)) == errno.ENOSPC, "a handle still holds the removed file"
    other.close()
    assert file.write_at(b"gh", 6) == 2
    assert files.content("/data/f") == b"abXYEFgh"
    files.capacity_bytes = 100
    assert file.write_at(b"z" * 20, 50) == 20


def test_file_size_limit_is_short_first_then_efbig() -> None:
    files = disk(file_bytes_max=8)
    file = written(files, "/data/f", b"")
    assert file.write_at(b"0123456789", 0) == 8
    assert code_of(lambda: file.write_at(b"89", 8)) == errno.EFBIG
    assert code_of(lambda: file.truncate(9)) == errno.EFBIG
    files.file_bytes_max = 100
    assert file.write_at(b"89", 8) == 2


def test_flipped_bits_are_on_the_medium_and_in_every_view() -> None:
    files = disk()
    file = written(files, "/data/f", b"abc")
    view = memoryview(file.map(3))
    files.flip("/data/f", 1, 0x20)
    files.damage("/data/f", 2, b"!")
    assert file.read_at(3, 0) == bytes(view) == b"aB!"
    files.power_cut(random.Random(0))
    assert files.content("/data/f") == b"aB!"
    with pytest.raises(ValueError, match="cannot damage bytes up to"):
        files.damage("/data/f", 2, b"xy")


def test_losing_a_file_does_not_count_as_an_operation_of_the_process() -> None:
    """Found by a seed of ``default``: a crash scheduled for the node's next operation hit the nemesis."""
    files = disk()
    written(files, "/data/f", b"abc")
    counted = files.script.counted
    files.script.crash_before(counted, 0)
    files.lose("/data/f")
    assert files.script.counted == counted
    assert "/data/f" not in files.paths()


def test_damage_to_unsynced_bytes_survives_their_sync() -> None:
    files = disk()
    file = written(files, "/data/f", b"abc", sync=False)
    files.flip("/data/f", 0)
    file.sync()
    assert files.durable_content("/data/f") == b"`bc"


def test_spoiled_range_fails_every_read_that_touches_it() -> None:
    files = disk()
    file = written(files, "/data/f", b"x" * 100)
    files.spoil("/data/f", 40, 50)
    assert (len(file.read_at(40, 0)), len(file.read_at(50, 50))) == (40, 50)
    for offset, length in ((39, 2), (49, 1), (0, 100)):
        assert code_of(partial(file.read_at, length, offset)) == errno.EIO
    files.power_cut(random.Random(0))
    assert code_of(lambda: files.open("/data/f").read_at(1, 45)) == errno.EIO


def test_operations_that_the_model_does_not_support_are_refused() -> None:
    """An error is better than a rename that is half lost in a way that no real disk allows."""
    files = SimFiles(directories=["/a", "/b"])
    written(files, "/a/f", b"")
    assert code_of(lambda: files.rename("/a/f", "/b/f")) == errno.EXDEV
    assert code_of(lambda: files.rename("/a", "/c")) == errno.EISDIR
    assert code_of(lambda: files.lock("/a")) == errno.EISDIR
    assert code_of(lambda: files.open("/")) == errno.EISDIR
