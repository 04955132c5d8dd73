"""The list of a node's processes in its data directory."""

from __future__ import annotations

from pathlib import Path

import pytest

from sadik.env.files import SystemFiles
from sadik.errors import WrongFormat
from sadik.features.processes import process_directories as directories

FILES = SystemFiles()


def test_record_is_stored_and_is_deleted_with_the_last_extra_process(tmp_path: Path) -> None:
    root = str(tmp_path)
    directories.write(FILES, root, 1, {3, 2})
    text = '{\n  "format": 1,\n  "processes": 1,\n  "directories": [\n    2,\n    3\n  ]\n}\n'
    assert (tmp_path / "PROCESSES").read_text() == text
    assert directories.read(FILES, root) == directories.ProcessesRecord(1, 1, (2, 3))
    directories.write(FILES, root, 1, set())
    assert (directories.read(FILES, root), FILES.names(root)) == (None, [])


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "cannot be read"),
        ('{"format": 1, "processes": 65, "directories": []}', "cannot be read"),
        ('{"format": 2}', "has format 2; this Sadik version reads up to 1"),
    ],
)
def test_unreadable_record_is_refused(tmp_path: Path, text: str, reason: str) -> None:
    (tmp_path / "PROCESSES").write_text(text)
    with pytest.raises(WrongFormat, match=reason):
        directories.read(FILES, str(tmp_path))


def test_only_directories_of_processes_are_found(tmp_path: Path) -> None:
    for name in ("process-10", "process-2", "process-1", "process-02", "process-65", "process-3.old", "log"):
        (tmp_path / name).mkdir()
    assert directories.found_in(FILES, str(tmp_path)) == [2, 10]
    assert [directories.directory_of("d", number) for number in (1, 2)] == ["d", "d/process-2"]
