"""The supervisor refuses a data directory of which a part is missing or belongs elsewhere."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from sadik.api.supervision.directory import DataDirectory, needs_supervisor
from sadik.config import NodeConfig, build
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.env.files import SystemFiles
from sadik.env.platforms import count_cores
from sadik.errors import DirectoryLocked, InvalidRequest, WrongFormat
from sadik.features.processes.process_directories import directory_of
from sadik.ids import process_name
from sadik.node import identity

FILES = SystemFiles()


def config_of(root: Path, **options: Any) -> NodeConfig:
    return build({"data": str(root), **options})


def opened(root: Path, **options: Any) -> DataDirectory:
    with closing(DataDirectory(config_of(root, **options), FILES)) as directory:
        return directory


def create_directories(root: Path, count: int) -> None:
    """Create the birth records and the process list of a node n1 with ``count`` processes."""
    first = identity.new_record(
        cluster=None,
        node_id="n1",
        partitions=None,
        engine="log",
        clock=SystemClock(),
        entropy=SystemEntropy(),
    )
    with closing(DataDirectory(config_of(root, processes=count), FILES)) as directory:
        for number in range(1, count + 1):
            path = directory_of(str(root), number)
            FILES.make_directory(path)
            identity.write(FILES, path, msgspec.structs.replace(first, node_id=process_name("n1", number)))
            directory.note_opened(number)


def test_one_process_needs_no_supervisor(tmp_path: Path) -> None:
    assert not needs_supervisor(config_of(tmp_path / "new"), FILES)
    create_directories(tmp_path, 1)
    assert [needs_supervisor(config_of(tmp_path, processes=count), FILES) for count in (None, 1, 2)] == [
        False,
        False,
        True,
    ]
    assert needs_supervisor(config_of(tmp_path, processes="auto"), FILES) == (count_cores() > 1)


def test_directory_remembers_the_process_count(tmp_path: Path) -> None:
    create_directories(tmp_path, 3)
    assert needs_supervisor(config_of(tmp_path, processes=1), FILES)
    directory = opened(tmp_path)
    assert (directory.node, directory.wanted, directory.found) == ("n1", 3, [2, 3])
    opened(tmp_path, processes=2).note_opened(1)
    assert opened(tmp_path).wanted == 2
    (tmp_path / "PROCESSES").unlink()
    assert (needs_supervisor(config_of(tmp_path), FILES), opened(tmp_path).wanted) == (True, 3)


def test_deleting_process_directories_leaves_a_single_process_directory(tmp_path: Path) -> None:
    create_directories(tmp_path, 3)
    # Left over from an interrupted deletion.
    (tmp_path / "spare-process" / "log").mkdir(parents=True)
    directory = opened(tmp_path, processes=1)
    directory.delete(3)
    assert opened(tmp_path).found == [2]
    directory.delete(2)
    assert FILES.names(str(tmp_path)) == ["BIRTH", "LOCK", "LOCK-processes"]


@pytest.mark.parametrize("is_mount_point", [False, True])
def test_lost_process_directory_is_not_mistaken_for_a_new_one(tmp_path: Path, is_mount_point: bool) -> None:
    create_directories(tmp_path, 3)
    shutil.rmtree(tmp_path / "process-2")
    if is_mount_point:
        (tmp_path / "process-2").mkdir()
    with pytest.raises(WrongFormat, match=r"process-2 is missing or empty.*--accept-loss"):
        opened(tmp_path)
    assert opened(tmp_path, accept_loss=True).wanted == 3


def test_mismatched_process_directories_are_refused(tmp_path: Path) -> None:
    first, other = tmp_path / "one", tmp_path / "other"
    create_directories(first, 3)
    create_directories(other, 3)
    with pytest.raises(WrongFormat, match="belongs to one process of node n1: pass its parent directory"):
        opened(first / "process-2", processes=2)
    with pytest.raises(WrongFormat, match="was created with node-id 'n1'"):
        opened(first, node_id="n2")
    shutil.copy(first / "process-2" / "BIRTH", first / "process-3")
    with pytest.raises(WrongFormat, match="process-3 was created with node-id 'n1~2'"):
        opened(first)
    shutil.copy(other / "process-3" / "BIRTH", first / "process-3")
    with pytest.raises(WrongFormat, match="process-3 belongs to another cluster"):
        opened(first)
    (other / "BIRTH").unlink()
    with pytest.raises(WrongFormat, match="data files of process 1 are missing"):
        opened(other)


@pytest.mark.parametrize("name", ["LOCK", "LOCK-processes"])
def test_directory_in_use(tmp_path: Path, name: str) -> None:
    lock = FILES.lock(str(tmp_path / name))
    with pytest.raises(DirectoryLocked):
        opened(tmp_path, processes=2)
    lock.release()
    assert opened(tmp_path, processes=2).node is None


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"engine": "memory"}, "needs persistent storage"),
        ({"node_id": "n" * 62}, "at most 61 characters, not 62"),
    ],
)
def test_options_that_allow_one_process_only(tmp_path: Path, options: dict[str, Any], reason: str) -> None:
    with pytest.raises(InvalidRequest, match=reason):
        opened(tmp_path / "new", processes=2, **options)
    assert not (tmp_path / "new").exists()


def test_a_backup_must_replace_the_directories_of_all_processes(tmp_path: Path) -> None:
    create_directories(tmp_path, 2)
    (tmp_path / "FROM-BACKUP").write_text("from a backup")
    with pytest.raises(WrongFormat, match="process-2 is not part of the backup"):
        opened(tmp_path)
    (nested := tmp_path / "process-2" / "n1~2").mkdir()
    (nested / "FROM-BACKUP").write_text("from a backup")
    with pytest.raises(WrongFormat, match=r"nested inside the data directory at .*process-2/n1~2"):
        opened(tmp_path)
    (nested / "FROM-BACKUP").rename(tmp_path / "process-2" / "FROM-BACKUP")
    opened(tmp_path)
    # The first process has started and removed its marker file, and the second one has not.
    (tmp_path / "FROM-BACKUP").unlink()
    assert opened(tmp_path).found == [2]
