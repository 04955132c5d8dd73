"""The real file system behind the interface that storage uses. The fakes give the same guarantees."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from sadik.env.files import SystemFiles

FILES = SystemFiles()


def test_create_never_overwrites_an_existing_file(tmp_path: Path) -> None:
    path = f"{tmp_path}/one"
    file = FILES.open(path, create=True)
    assert file.write_at(b"data", 0) == 4
    with pytest.raises(FileExistsError):
        FILES.open(path, create=True)
    assert FILES.open(path).read_at(100, 2) == b"ta"
    assert (file.read_at(5, 4), file.size()) == (b"", 4)
    with pytest.raises(OSError, match="Bad file descriptor"):
        FILES.open(path).write_at(b"x", 0)


def test_mmap_shows_later_writes_and_outlives_its_file(tmp_path: Path) -> None:
    file = FILES.open(f"{tmp_path}/one", create=True)
    file.write_at(b"before", 0)
    view = memoryview(file.map(100))
    file.write_at(b"behind", 6)
    file.sync()
    file.close()
    file.close()
    assert bytes(view[:12]) == b"beforebehind"
    assert view.readonly


def test_lock_is_exclusive_until_released(tmp_path: Path) -> None:
    path = f"{tmp_path}/LOCK"
    lock = FILES.lock(path)
    with pytest.raises(BlockingIOError) as refused:
        FILES.lock(path)
    assert refused.value.errno == errno.EWOULDBLOCK
    lock.release()
    lock.release()
    FILES.lock(path).release()


def test_names_are_sorted_and_follow_renames(tmp_path: Path) -> None:
    directory = f"{tmp_path}/a/b"
    FILES.make_directory(directory)
    FILES.make_directory(directory)
    for name in ("two", "one", "old"):
        FILES.open(f"{directory}/{name}", create=True).close()
    FILES.rename(f"{directory}/old", f"{directory}/one")
    FILES.remove(f"{directory}/two")
    FILES.sync_directory(directory)
    assert FILES.names(directory) == ["one"]
    assert FILES.exists(directory)
    assert not FILES.exists(f"{directory}/two")


def test_free_space_is_at_most_the_disk_size(tmp_path: Path) -> None:
    assert 0 <= FILES.free_bytes(str(tmp_path)) <= FILES.disk_bytes(str(tmp_path))
    with pytest.raises(FileNotFoundError):
        FILES.free_bytes(f"{tmp_path}/nowhere")
