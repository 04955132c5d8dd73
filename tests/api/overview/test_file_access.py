"""The doctor's check of file permissions; ``tests/system/test_file_permissions.py`` has real nodes."""

from __future__ import annotations

import os

import pytest

from sadik.api.overview.file_access import file_access_findings, inaccessible_files

SEGMENT = "0000000001.segment"


def has_owner_access(path, mode, **options):
    """``os.access`` for a file's owner without root's privileges."""
    return os.path.exists(path) and os.stat(path).st_mode >> 6 & mode == mode


@pytest.mark.parametrize(
    ("engine", "name", "mode", "is_reported"),
    [
        ("log", f"log/{SEGMENT}", 0o000, True),
        ("log", f"log/{SEGMENT}", 0o400, False),
        ("log", f"hints/{SEGMENT}", 0o000, True),
        ("log", "log/MANIFEST", 0o400, True),
        ("log", "log/0000000001.keydir", 0o000, False),
        ("log", "BIRTH", 0o000, True),
        ("log", "BIRTH", 0o400, False),
        ("log", "LOCK", 0o400, True),
        ("log", "PROCESSES", 0o000, True),
        ("log", f"monday/n1/log/{SEGMENT}", 0o000, False),
        ("lmdb", "lmdb/data.mdb", 0o400, True),
        ("lmdb", "lmdb/lost+found", 0o000, False),
    ],
)
def test_only_files_that_a_start_needs_are_reported(tmp_path, monkeypatch, engine, name, mode, is_reported):
    monkeypatch.setattr(os, "access", has_owner_access)
    path = tmp_path / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(mode)
    assert list(inaccessible_files(str(tmp_path), engine)) == [str(path)] * is_reported


def test_a_read_only_directory_is_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "access", has_owner_access)
    (tmp_path / "hints").mkdir(0o500)
    assert list(inaccessible_files(str(tmp_path), "log")) == [f"{tmp_path}/hints"]


def test_the_processes_of_a_node_share_one_finding():
    ((_, text, advice),) = file_access_findings({"n1": ["/a"], "n1~2": ["/b"], "n2": []})
    assert text == "Node n1 would fail to restart: it has no permission to open /a and other files"
    assert "chown" in advice
