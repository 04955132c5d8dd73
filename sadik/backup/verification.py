"""Verifies every byte of a backup, or of a stopped node's data directory, and reports corruption."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from itertools import chain
from typing import NamedTuple

from sadik.backup.directory import FILE_NAME, LOGS, BackupRecord, check_manifest, copies_in, read_record
from sadik.backup.merging import Merged
from sadik.backup.originals import opened
from sadik.backup.strong_copies import MissingPartitions, StrongCopies
from sadik.env.files import Files
from sadik.errors import CorruptRecord, StorageError
from sadik.kernels import segment
from sadik.node.buckets.registry import BucketRegistry
from sadik.storage.log_engine import LogEngine
from sadik.storage.manifest import MANIFEST_FILE, read_manifest
from sadik.storage.segment_file import (
    DATA_START,
    FOOTER_BYTES,
    HEADER_BYTES,
    SegmentHeader,
    decode_footer,
    segment_name,
    segment_number,
)


class Finding(NamedTuple):
    """The path of a damaged file, and the kind of its damage."""

    path: str
    reason: str


@dataclass
class VerificationReport:
    """The result of ``verify``: how much was read, and how much of it is damaged.

    Attributes:
        keys: Records of all nodes' data, elements of collections included.
        lost: Keys, and elements, that cannot be read from any node's copy.
        nameless: The number of data logs that have lost records whose keys are unknown.
        missing: Nodes that were down when the backup was made.
        gaps: The partitions of strongly consistent buckets that a restore may not recover completely.
    """

    logs: int = 0
    keys: int = 0
    bytes: int = 0
    findings: list[Finding] = field(default_factory=list)
    lost: int = 0
    nameless: int = 0
    missing: list[str] = field(default_factory=list)
    gaps: list[MissingPartitions] = field(default_factory=list)

    @property
    def is_intact(self) -> bool:
        return not (self.findings or self.gaps)


def verify(
    files: Files, directory: str, progress: Callable[[str], None], record: BackupRecord | None = None
) -> VerificationReport:
    """Read all logs of a backup or a data directory, and report their damage.

    Args:
        progress: Called with the path of each log before the log is read.
        record: The record of a new backup, which has no file ``BACKUP`` yet.
    Raises:
        DirectoryLocked: A running node uses the directory.
        WrongFormat: This is neither a backup nor a data directory, or one of a newer format.
        InvalidRequest: There is no place for temporary files.
        OSError: The directory cannot be read.
    """
    if record is None and files.exists(f"{directory}/{FILE_NAME}"):
        record = read_record(files, directory)
    copies = record.directories(directory) if record else copies_in(files, directory)
    report, is_backup = VerificationReport(), record is not None
    if record is not None:
        report.missing = record.missing
        for copy in record.nodes:
            for log in LOGS:
                if reason := check_manifest(files, directory, copy, log):
                    path = f"{directory}/{copy.directory}/{log}/{MANIFEST_FILE}"
                    report.findings.append(Finding(path, reason))
    strong = StrongCopies()
    for process_directory in copies:
        for log in LOGS:
            progress(f"{process_directory}/{log}")
            report.logs += 1
            if not _verify_log(f"{process_directory}/{log}", report, strong):
                continue
            footers = _footer_offsets(files, f"{process_directory}/{log}") if is_backup else {}
            for path in _segment_paths(files, f"{process_directory}/{log}"):
                if all(path != finding.path for finding in report.findings) and (
                    reason := _check_headers_and_footer(files, path, footers.get(path))
                ):
                    report.findings.append(Finding(path, reason))
    strong.choose()
    # One node has no copy of the partitions that only other nodes hold.
    report.gaps = strong.gaps if is_backup else []
    if report.findings:
        report.lost = _count_lost_keys(copies)
    return report


def _verify_log(log: str, report: VerificationReport, strong: StrongCopies) -> bool:
    """Read a log, and add its findings to the report. Returns False if it cannot be opened."""
    is_data = os.path.basename(log) == LOGS[0]
    try:
        with opened(log, accept_loss=False) as engine:
            statistics = engine.statistics()
            report.keys += statistics.keys if is_data else 0
            report.bytes += statistics.stored_bytes
            report.nameless += is_data and engine.in_doubt
            report.findings += damages_of(log, engine)
            if is_data:
                if has_lost := engine.in_doubt:
                    engine.accept_loss()
                strong.add(engine, BucketRegistry(engine), has_lost=has_lost)
    except StorageError as error:
        report.nameless += is_data
        report.findings.append(Finding(log, str(error)))
        return False
    return True


def damages_of(log: str, engine: LogEngine) -> list[Finding]:
    """The damage that an engine has found in the log at the path ``log``."""
    findings = []
    for number, offset, length, reason in engine.damages:
        name = segment_name(number) if number else MANIFEST_FILE
        where = f"{length} bytes at offset {offset}: " if length else ""
        findings.append(Finding(f"{log}/{name}", where + reason))
    return findings


def _segment_paths(files: Files, log: str) -> list[str]:
    return [f"{log}/{name}" for name in files.names(log) if segment_number(name) is not None]


def _footer_offsets(files: Files, log: str) -> dict[str, int]:
    """Return the offset at which each segment's records end, by the segment's path."""
    manifest = read_manifest(files, log)
    listed = manifest.segments if manifest else []
    return {f"{log}/{segment_name(entry.header.number)}": max(entry.end, DATA_START) for entry in listed}


def _check_headers_and_footer(files: Files, path: str, footer: int | None) -> str:
    """Check both headers and the footer of a segment. Returns the fault, or "" if there is none.

    The engine does not report this damage, because one readable copy of the header is enough for it.

    Args:
        footer: The offset of the footer, if there is one. A node that was killed leaves a segment without.
    """
    file = files.open(path)
    try:
        start, size = file.read_at(DATA_START, 0), file.size()
        end = file.read_at(FOOTER_BYTES, max(0, size - FOOTER_BYTES))
    finally:
        file.close()
    try:
        header = SegmentHeader.decode(start)
        if start[:HEADER_BYTES] != start[HEADER_BYTES:]:
            return "the second copy of its header is damaged"
        if (offset := size - FOOTER_BYTES) == footer:
            decode_footer(segment.Codec(header.salt).decode(end, offset, offset).value)
    except (CorruptRecord, ValueError):
        return "its header or its footer is damaged"
    return ""


def _count_lost_keys(copies: Sequence[str]) -> int:
    """Count the keys that are unreadable in all copies."""
    with ExitStack() as stack:
        engines = []
        for directory in copies:
            with suppress(StorageError):
                engines.append(stack.enter_context(opened(f"{directory}/{LOGS[0]}", accept_loss=False)))
        if not engines:
            return 0
        merged = Merged(engines)
        for _ in chain(merged.packets(), merged.strong.packets()):
            pass
        return len(merged.unreadable | merged.strong.unreadable)
