"""How a backup directory is recognized, and that node names cannot escape from it."""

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
    """Node names come from a cluster that may be untrusted."""
    name = directory_of(node)
    assert Path("/backup", name).resolve().parent == Path("/backup")
    assert "\0" not in name


def test_backup_record_round_trips(tmp_path: Path) -> None:
    """Also after a Windows editor has added a BOM and CRLF line endings."""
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
def test_invalid_backup_record_is_refused_with_a_reason(
    tmp_path: Path, change: dict[str, object], reason: str
) -> None:
    (tmp_path / "BACKUP").write_bytes(msgspec.json.encode(msgspec.to_builtins(RECORD) | change))
    with pytest.raises(WrongFormat, match=reason):
        read_record(FILES, str(tmp_path))


def test_error_for_a_non_backup_directory_says_what_is_expected(tmp_path: Path) -> None:
    with pytest.raises(WrongFormat, match="not a finished backup: it has no file BACKUP"):
        read_record(FILES, str(tmp_path))
    with pytest.raises(WrongFormat, match="not a finished backup or a data directory"):
        copies_in(FILES, str(tmp_path))


def test_gzipped_backup_files_get_a_specific_error(tmp_path: Path) -> None:
    (tmp_path / "BACKUP.gz").touch()
    with pytest.raises(WrongFormat, match="are compressed with gzip"):
        copies_in(FILES, str(tmp_path))


def test_data_directory_of_a_running_node_or_another_engine_is_refused(tmp_path: Path) -> None:
    (tmp_path / "BIRTH").write_text('{"engine": "log"}')
    assert copies_in(FILES, str(tmp_path)) == [str(tmp_path)]
    lock = FILES.lock(f"{tmp_path}/LOCK")
    with pytest.raises(DirectoryLocked, match="stop its node first"):
        copies_in(FILES, str(tmp_path))
    lock.release()
    (tmp_path / "BIRTH").write_text('{"engine": "lmdb"}')
    with pytest.raises(WrongFormat, match="does not use the log engine"):
        copies_in(FILES, str(tmp_path))


def test_missing_or_foreign_manifest_is_reported(tmp_path: Path) -> None:
    path = tmp_path / "n1" / "log" / "MANIFEST"
    assert check_manifest(FILES, str(tmp_path), COPY, "log") == "it is missing"
    path.parent.mkdir(parents=True)
    path.write_bytes(b"of log")
    assert check_manifest(FILES, str(tmp_path), COPY, "log") == ""
    path.write_bytes(b"of another")
    assert check_manifest(FILES, str(tmp_path), COPY, "log") == "it does not belong to this backup"


def test_only_a_missing_or_empty_directory_counts_as_empty(tmp_path: Path) -> None:
    assert is_empty(FILES, str(tmp_path))
    assert is_empty(FILES, f"{tmp_path}/new")
    (tmp_path / "file").write_text("")
    assert not is_empty(FILES, str(tmp_path))
    assert not is_empty(FILES, f"{tmp_path}/file")


@pytest.mark.parametrize("fields", [{"began_ms": 1 << 63}, {"began_ms": -1}, {"nodes": [COPY, COPY]}])
def test_record_with_an_impossible_time_or_duplicate_nodes_is_damaged(
    tmp_path: Path, fields: dict[str, object]
) -> None:
    msgspec.structs.replace(RECORD, **fields).write(FILES, str(tmp_path))
    with pytest.raises(WrongFormat, match="BACKUP is damaged"):
        read_record(FILES, str(tmp_path))
