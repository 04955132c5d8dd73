"""Verification reports every defect of a backup, and never modifies it."""

from __future__ import annotations

import os
import random
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from sadik.backup.directory import FORMAT, LOGS, BackupRecord, NodeCopy, manifest_digest, read_record
from sadik.backup.verification import VerificationReport, verify
from sadik.errors import DirectoryLocked, WrongFormat
from sadik.kernels import versions
from sadik.storage.log_engine import LogEngine
from sadik.storage.manifest import ListedValue, read_manifest
from tests.backup.scenarios import FILES, KEYS, digest_and_name, node_directory


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    """A backup of two nodes with identical data."""
    directory = tmp_path / "backup"
    copies = []
    for node in ("n1", "n2"):
        node_directory(directory / node, node)
        manifests = {log: manifest_digest((directory / node / log / "MANIFEST").read_bytes()) for log in LOGS}
        copies.append(NodeCopy(node, node, manifests))
    BackupRecord(FORMAT, "sadik", "0" * 32, 5, copies).write(FILES, str(directory))
    return directory


def run_verify(directory: Path) -> VerificationReport:
    return verify(FILES, str(directory), lambda log: None)


def content(directory: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_intact_backup_has_no_findings_and_is_left_unchanged(backup: Path) -> None:
    before = content(backup)
    report = run_verify(backup)
    assert (report.findings, report.logs, report.keys, report.lost) == ([], 4, 2 * KEYS, 0)
    assert content(backup) == before


def test_every_damaged_byte_is_found(backup: Path) -> None:
    rng = random.Random(1)
    segments = sorted((backup / "n1" / "log").glob("*.segment"))
    assert len(segments) > 3
    for _ in range(30):
        path = rng.choice(segments)
        intact = path.read_bytes()
        offset = rng.randrange(len(intact))
        path.write_bytes(
            intact[:offset] + bytes([intact[offset] ^ (1 << rng.randrange(8))]) + intact[offset + 1 :]
        )
        report = run_verify(backup)
        assert [Path(finding.path).name for finding in report.findings] == [path.name], offset
        # The other node has an intact copy of every key.
        assert report.lost == 0
        path.write_bytes(intact)


def test_key_that_is_damaged_in_every_copy_is_counted_as_lost(backup: Path) -> None:
    for node in ("n1", "n2"):
        for path in (backup / node / "log").glob("*.segment"):
            data = path.read_bytes()
            if (at := data.find(b"77" * 20)) >= 0:
                path.write_bytes(data[:at] + b"x" + data[at + 1 :])
    report = run_verify(backup)
    assert (len(report.findings), report.lost) == (2, 1)


def test_missing_truncated_and_foreign_files_are_reported(backup: Path) -> None:
    first, second, *_ = sorted((backup / "n2" / "log").glob("*.segment"))
    os.unlink(first)
    os.truncate(second, 1000)
    shutil.copyfile(backup / "n1" / "hints" / "MANIFEST", backup / "n2" / "hints" / "MANIFEST")
    names = {Path(finding.path).relative_to(backup).as_posix() for finding in run_verify(backup).findings}
    # With the manifest of another log, none of the hints can be read.
    assert names == {f"n2/log/{first.name}", f"n2/log/{second.name}", "n2/hints/MANIFEST", "n2/hints"}
    assert run_verify(backup).nameless == 1
    shutil.rmtree(backup / "n1" / "log")
    report = run_verify(backup)
    assert f"{backup}/n1/log is missing" in [finding.reason for finding in report.findings]
    assert report.nameless == 2


def test_unfinished_or_foreign_directory_is_refused_with_a_reason(backup: Path, tmp_path: Path) -> None:
    record = (backup / "BACKUP").read_text()
    (backup / "BACKUP").write_text(record[: len(record) // 2])
    with pytest.raises(WrongFormat, match="BACKUP is damaged"):
        run_verify(backup)
    (backup / "BACKUP").write_text(record.replace('"format": 1', '"format": 9'))
    with pytest.raises(WrongFormat, match="has format 9"):
        run_verify(backup)
    (backup / "BACKUP").write_text(record.replace('"directory": "n1"', '"directory": "../n1"'))
    with pytest.raises(WrongFormat, match=r"the entry of node .* is invalid"):
        run_verify(backup)
    # Some editors add a BOM and CRLF line endings.
    (backup / "BACKUP").write_bytes(b"\xef\xbb\xbf" + record.replace("\n", "\r\n").encode())
    assert read_record(FILES, str(backup)).began_ms == 5
    (backup / "BACKUP").unlink()
    with pytest.raises(WrongFormat, match="not a finished backup or a data directory"):
        run_verify(backup)


def test_the_directory_of_a_stopped_node_is_read_too(tmp_path: Path) -> None:
    node_directory(tmp_path / "n1", "n1")
    (tmp_path / "n1" / "LOCK").touch()
    assert run_verify(tmp_path / "n1").keys == KEYS
    lock = FILES.lock(str(tmp_path / "n1" / "LOCK"))
    with pytest.raises(DirectoryLocked, match="stop its node first"):
        run_verify(tmp_path / "n1")
    lock.release()


def test_log_that_was_not_closed_is_not_reported_as_damaged(tmp_path: Path) -> None:
    """After kill -9 its last records are in no manifest yet."""
    node_directory(tmp_path / "n1", "n1")
    engine = LogEngine.open(tmp_path / "n1" / "log")
    engine.put(*digest_and_name(KEYS), versions.event(b"", None, 1, 8, payload=b"last"), 1)
    shutil.copytree(tmp_path / "n1", tmp_path / "killed")
    engine.close()
    before = content(tmp_path / "killed")
    report = run_verify(tmp_path / "killed")
    assert (report.findings, report.keys) == ([], KEYS + 1)
    assert content(tmp_path / "killed") == before


def with_segment(manifest, **fields):
    return manifest._replace(segments=[manifest.segments[0]._replace(**fields), *manifest.segments[1:]])


UINT32_MAX, UINT64_MAX = (1 << 32) - 1, (1 << 64) - 1
INFLATIONS = {
    "generation": lambda manifest: manifest._replace(generation=UINT64_MAX),
    "next number": lambda manifest: manifest._replace(number_next=UINT32_MAX),
    "doubt": lambda manifest: manifest._replace(unverified_below=UINT64_MAX),
    "segments": lambda manifest: manifest._replace(segments=manifest.segments[:1] * 70_000),
    "end": lambda manifest: with_segment(manifest, end=UINT64_MAX),
    "sequence number": lambda manifest: with_segment(manifest, seq_after=UINT64_MAX),
    "segment number": lambda manifest: with_segment(
        manifest, header=replace(manifest.segments[0].header, number=UINT32_MAX, salt=bytes(16))
    ),
    "system value": lambda manifest: manifest._replace(system=[ListedValue(UINT64_MAX, b"name", b"value")]),
}


@pytest.mark.parametrize("inflation", INFLATIONS)
def test_a_manifest_with_a_valid_checksum_and_impossible_numbers_is_damage(backup: Path, inflation) -> None:
    log = backup / "n1" / "log"
    (log / "MANIFEST").write_bytes(INFLATIONS[inflation](read_manifest(FILES, str(log))).file())
    report = run_verify(backup / "n1")
    assert [finding.path.removesuffix("/MANIFEST") for finding in report.findings] == [str(log)]
