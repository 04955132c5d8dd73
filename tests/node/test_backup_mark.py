"""A node refuses to start on a backup that was copied over or into existing data, and changes nothing."""

from __future__ import annotations

import shutil
from contextlib import closing
from types import SimpleNamespace

import pytest

from sadik.config import build
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.env.files import SystemFiles
from sadik.errors import WrongFormat
from sadik.node import environment
from sadik.node.backup_mark import MARK_TEXT
from sadik.node.directory import open_directory
from sadik.node.identity import ALL_FEATURES

KEY = bytes(16)
ENVIRONMENT = SimpleNamespace(
    files=SystemFiles(),
    clock=SystemClock(),
    entropy=SystemEntropy(),
    open_engine=environment.open_engine,
    open_hint_engine=environment.open_hint_engine,
)


def open_data(directory):
    return closing(open_directory(build({"data": str(directory)}), ENVIRONMENT, None, ALL_FEATURES))


def files_of(directory):
    found = [path for path in directory.rglob("*") if path.is_file() and path.name != "LOCK"]
    return {path: path.read_bytes() for path in found}


@pytest.fixture
def directories(tmp_path):
    """A data directory whose key was overwritten after a backup, and the node's directory in that backup."""
    data, backup = tmp_path / "data", tmp_path / "monday" / "n1"
    with open_data(data) as directory:
        directory.engine.put(KEY, b"key", b"backed up")
        for log, engine in (("log", directory.engine), ("hints", directory.hint_engine)):
            (backup / log).mkdir(parents=True)
            checkpoint = engine.checkpoint()
            while not checkpoint.is_durable:
                engine.sync()
            (backup / log / "MANIFEST").write_bytes(checkpoint.manifest().file())
            for path in (data / log / "FORMAT", *(file.path for file in checkpoint.files())):
                shutil.copy(path, backup / log)
            checkpoint.release()
        directory.engine.put(KEY, b"key", b"later")
    shutil.copy(data / "BIRTH", backup)
    (backup / "FROM-BACKUP").write_bytes(MARK_TEXT)
    (backup.parent / "BACKUP").write_text("{}")
    return data, backup


def copy_over(data, backup):
    shutil.copytree(backup, data, dirs_exist_ok=True)


def copy_without_replacing(data, backup):
    shutil.copy(backup / "FROM-BACKUP", data)


def copy_over_another_engine(data, backup):
    (data / "log").rename(data / "lmdb")
    shutil.rmtree(data / "hints")
    copy_over(data, backup)


@pytest.mark.parametrize(
    ("copy", "cause"),
    [
        (copy_over, r"copied over existing data: .*/log/\d+\.segment is not part"),
        (copy_without_replacing, "copied over existing data: .*/log/MANIFEST is not part"),
        (copy_over_another_engine, "copied over existing data: .*/lmdb is not part"),
        (
            lambda data, backup: copy_over(data / "n1", backup),
            "nested inside .*/data/n1, .* move .*/data away",
        ),
        (lambda data, backup: copy_over(data / "n1~2", backup), "must be the subdirectory process-2"),
        (lambda data, backup: copy_over(data, backup.parent), "the backup of a whole cluster"),
    ],
)
def test_a_wrong_copy_is_refused_with_its_cause(directories, copy, cause):
    data, backup = directories
    copy(data, backup)
    before = files_of(data)
    for _ in range(2):
        with pytest.raises(WrongFormat, match=cause):
            open_data(data)
    assert files_of(data) == before


def test_correct_copy_starts_again_after_a_start_that_left_the_backup_mark(directories):
    data, backup = directories
    shutil.rmtree(data)
    copy_over(data, backup)
    for value in (b"backed up", b"of the first start"):
        with open_data(data) as directory:
            assert (directory.is_from_backup(), directory.engine.get(KEY)) == (True, value)
            directory.engine.put(KEY, b"key", b"of the first start")
    copy_over(data, backup)
    with pytest.raises(WrongFormat, match="copied over existing data"):
        open_data(data)


def test_a_whole_backup_may_be_kept_in_a_subdirectory(directories):
    data, backup = directories
    copy_over(data / "monday", backup.parent)
    with open_data(data) as directory:
        assert directory.engine.get(KEY) == b"later"
