"""Whatever is wrong with a backup is named, and nothing of it is changed by looking."""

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
from tests.backup.stories import FILES, KEYS, digest_and_name, node_directory


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    """Of two nodes that have the same."""
    place = tmp_path / "backup"
    copies = []
    for node in ("n1", "n2"):
        node_directory(place / node, node)
        manifests = {log: manifest_digest((place / node / log / "MANIFEST").read_bytes()) for log in LOGS}
        copies.append(NodeCopy(node, node, manifests))
    BackupRecord(FORMAT, "sadik", "0" * 32, 5, copies).write(FILES, str(place))
    return place


def read(place: Path) -> VerificationReport:
    return verify(FILES, str(place), lambda log: None)


def content(place: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in place.rglob("*") if path.is_file()}


def test_a_sound_backup_has_no_findings_and_stays_as_it_is(backup: Path) -> None:
    before = content(backup)
    report = read(backup)
    assert (report.findings, report.logs, report.keys, report.lost) == ([], 4, 2 * KEYS, 0)
    assert content(backup) == before


def test_every_damaged_byte_is_found(backup: Path) -> None:
    draw = random.Random(1)
    segments = sorted((backup / "n1" / "log").glob("*.segment"))
    assert len(segments) > 3
    for _ in range(30):
        path = draw.choice(segments)
        intact = path.read_bytes()
        at = draw.randrange(len(intact))
        path.write_bytes(intact[:at] + bytes([intact[at] ^ (1 << draw.randrange(8))]) + intact[at + 1 :])
        report = read(backup)
        assert [Path(finding.path).name for finding in report.findings] == [path.name], at
        # The other node has all of it.
        assert report.lost == 0
        path.write_bytes(intact)


def test_a_key_that_no_copy_has_any_more_is_counted(backup: Path) -> None:
    for node in ("n1", "n2"):
        for path in (backup / node / "log").glob("*.segment"):
            data = path.read_bytes()
            if (at := data.find(b"77" * 20)) >= 0:
                path.write_bytes(data[:at] + b"x" + data[at + 1 :])
    report = read(backup)
    assert (len(report.findings), report.lost) == (2, 1)


def test_missing_cut_and_foreign_files_are_named(backup: Path) -> None:
    first, second, *_ = sorted((backup / "n2" / "log").glob("*.segment"))
    os.unlink(first)
    os.truncate(second, 1000)
    shutil.copyfile(backup / "n1" / "hints" / "MANIFEST", backup / "n2" / "hints" / "MANIFEST")
    names = {Path(finding.path).relative_to(backup).as_posix() for finding in read(backup).findings}
    # Of the hints nothing can be read by another log's manifest.
    assert names == {f"n2/log/{first.name}", f"n2/log/{second.name}", "n2/hints/MANIFEST", "n2/hints"}
    assert read(backup).nameless == 1
    shutil.rmtree(backup / "n1" / "log")
    report = read(backup)
    assert f"{backup}/n1/log is missing" in [finding.reason for finding in report.findings]
    assert report.nameless == 2


def test_an_unfinished_or_foreign_directory_is_refused_by_name(backup: Path, tmp_path: Path) -> None:
    record = (backup / "BACKUP").read_text()
    (backup / "BACKUP").write_text(record[: len(record) // 2])
    with pytest.raises(WrongFormat, match="BACKUP is damaged"):
        read(backup)
    (backup / "BACKUP").write_text(record.replace('"format": 1', '"format": 9'))
    with pytest.raises(WrongFormat, match="has format 9"):
        read(backup)
    (backup / "BACKUP").write_text(record.replace('"directory": "n1"', '"directory": "../n1"'))
    with pytest.raises(WrongFormat, match=r"the entry of node .* is invalid"):
        read(backup)
    # As some editors save it.
    (backup / "BACKUP").write_bytes(b"\xef\xbb\xbf" + record.replace("\n", "\r\n").encode())
    assert read_record(FILES, str(backup)).began_ms == 5
    (backup / "BACKUP").unlink()
    with pytest.raises(WrongFormat, match="not a finished backup or a data directory"):
        read(backup)


def test_the_directory_of_a_stopped_node_is_read_too(tmp_path: Path) -> None:
    node_directory(tmp_path / "n1", "n1")
    (tmp_path / "n1" / "LOCK").touch()
    assert read(tmp_path / "n1").keys == KEYS
    lock = FILES.lock(str(tmp_path / "n1" / "LOCK"))
    with pytest.raises(DirectoryLocked, match="stop its node first"):
        read(tmp_path / "n1")
    lock.release()


def test_a_log_that_was_not_closed_is_no_damage(tmp_path: Path) -> None:
    """After kill -9 its last records are in no manifest yet."""
    node_directory(tmp_path / "n1", "n1")
    engine = LogEngine.open(tmp_path / "n1" / "log")
    engine.put(*digest_and_name(KEYS), versions.event(b"", None, 1, 8, payload=b"last"), 1)
    shutil.copytree(tmp_path / "n1", tmp_path / "killed")
    engine.close()
    before = content(tmp_path / "killed")
    report = read(tmp_path / "killed")
    assert (report.findings, report.keys) == ([], KEYS + 1)
    assert content(tmp_path / "killed") == before


def with_segment(manifest, **fields):
    return manifest._replace(segments=[manifest.segments[0]._replace(**fields), *manifest.segments[1:]])


UINT32_MAX, UINT64_MAX = (1 << 32) - 1, (1 << 64) - 1
INFLATIONS = {
    "generation": lambda it: it._replace(generation=UINT64_MAX),
    "next number": lambda it: it._replace(number_next=UINT32_MAX),
    "doubt": lambda it: it._replace(unverified_below=UINT64_MAX),
    "segments": lambda it: it._replace(segments=it.segments[:1] * 70_000),
    "end": lambda it: with_segment(it, end=UINT64_MAX),
    "sequence number": lambda it: with_segment(it, seq_after=UINT64_MAX),
    "segment number": lambda it: with_segment(
        it, header=replace(it.segments[0].header, number=UINT32_MAX, salt=bytes(16))
    ),
    "system value": lambda it: it._replace(system=[ListedValue(UINT64_MAX, b"name", b"value")]),
}


@pytest.mark.parametrize("inflation", INFLATIONS)
def test_a_manifest_with_a_valid_checksum_and_impossible_numbers_is_damage(backup: Path, inflation) -> None:
    log = backup / "n1" / "log"
    (log / "MANIFEST").write_bytes(INFLATIONS[inflation](read_manifest(FILES, str(log))).file())
    report = read(backup / "n1")
    assert [finding.path.removesuffix("/MANIFEST") for finding in report.findings] == [str(log)]
