"""A backup's directory: which one is one, and names of nodes that lead nowhere else."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.backup.directory import (
    FORMAT,
    LOGS,
    BackupRecord,
    NodeCopy,
    check_manifest,
    copies_in,
    directory_of,
    is_empty,
    manifest_digest,
    read_record,
)
from sadik.env.files import SystemFiles
from sadik.errors import DirectoryLocked, WrongFormat

FILES = SystemFiles()
COPY = NodeCopy("n1", "n1", {log: manifest_digest(b"of " + log.encode()) for log in LOGS})
RECORD = BackupRecord(FORMAT, "sadik", "0" * 32, 5, [COPY], ["n2"])


@given(st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=20))
def test_directory_of_any_node_is_inside_the_backup(node: str) -> None:
    """The names come from a cluster that may be anybody's."""
    name = directory_of(node)
    assert Path("/backup", name).resolve().parent == Path("/backup")
    assert "\0" not in name


def test_record_is_read_as_it_was_written(tmp_path: Path) -> None:
    """Also after an editor on Windows has been at it."""
    RECORD.write(FILES, str(tmp_path))
    assert read_record(FILES, str(tmp_path)) == RECORD
    path = tmp_path / "BACKUP"
    path.write_bytes(b"\xef\xbb\xbf" + path.read_bytes().replace(b"\n", b"\r\n"))
    assert read_record(FILES, str(tmp_path)) == RECORD
    assert copies_in(FILES, str(tmp_path)) == [f"{tmp_path}/n1"]


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"format": FORMAT + 1}, f"has format {FORMAT + 1}"),
        ({"format": "x"}, "is damaged"),
        (
            {"nodes": [{"node": "n1", "directory": "../n1", "manifests": COPY.manifests}]},
            "'n1' is invalid",
        ),
        ({"nodes": [{"node": "n1", "directory": "n1", "manifests": {"log": "0"}}]}, "'n1' is invalid"),
    ],
)
def test_bad_record_is_refused_by_name(tmp_path: Path, change: dict[str, object], reason: str) -> None:
    (tmp_path / "BACKUP").write_bytes(msgspec.json.encode(msgspec.to_builtins(RECORD) | change))
    with pytest.raises(WrongFormat, match=reason):
        read_record(FILES, str(tmp_path))


def test_what_is_no_backup_says_what_one_has(tmp_path: Path) -> None:
    with pytest.raises(WrongFormat, match="not a finished backup: it has no file BACKUP"):
        read_record(FILES, str(tmp_path))
    with pytest.raises(WrongFormat, match="not a finished backup or a data directory"):
        copies_in(FILES, str(tmp_path))


def test_packed_files_are_told_from_no_backup(tmp_path: Path) -> None:
    (tmp_path / "BACKUP.gz").touch()
    with pytest.raises(WrongFormat, match="are compressed with gzip"):
        copies_in(FILES, str(tmp_path))


def test_directory_of_a_node_at_work_is_not_read(tmp_path: Path) -> None:
    (tmp_path / "BIRTH").write_text('{"engine": "log"}')
    assert copies_in(FILES, str(tmp_path)) == [str(tmp_path)]
    lock = FILES.lock(f"{tmp_path}/LOCK")
    with pytest.raises(DirectoryLocked, match="stop its node first"):
        copies_in(FILES, str(tmp_path))
    lock.release()
    (tmp_path / "BIRTH").write_text('{"engine": "lmdb"}')
    with pytest.raises(WrongFormat, match="does not use the log engine"):
        copies_in(FILES, str(tmp_path))


def test_manifest_is_that_of_the_backup_or_told_apart(tmp_path: Path) -> None:
    path = tmp_path / "n1" / "log" / "MANIFEST"
    assert check_manifest(FILES, str(tmp_path), COPY, "log") == "it is missing"
    path.parent.mkdir(parents=True)
    path.write_bytes(b"of log")
    assert check_manifest(FILES, str(tmp_path), COPY, "log") == ""
    path.write_bytes(b"of another")
    assert check_manifest(FILES, str(tmp_path), COPY, "log") == "it does not belong to this backup"


def test_backup_is_written_where_nothing_is(tmp_path: Path) -> None:
    assert is_empty(FILES, str(tmp_path))
    assert is_empty(FILES, f"{tmp_path}/new")
    (tmp_path / "file").write_text("")
    assert not is_empty(FILES, str(tmp_path))
    assert not is_empty(FILES, f"{tmp_path}/file")


@pytest.mark.parametrize("fields", [{"began_ms": 1 << 63}, {"began_ms": -1}, {"nodes": [COPY, COPY]}])
def test_an_inflated_record_is_damaged(tmp_path: Path, fields: dict[str, object]) -> None:
    msgspec.structs.replace(RECORD, **fields).write(FILES, str(tmp_path))
    with pytest.raises(WrongFormat, match="BACKUP is damaged"):
        read_record(FILES, str(tmp_path))
