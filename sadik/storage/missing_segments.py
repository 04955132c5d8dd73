"""Part of recovery: compares the segment files with the manifest, to find missing and foreign ones."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace

from sadik.errors import CorruptRecord, WrongFormat
from sadik.storage.log_files import Log, close_quietly
from sadik.storage.manifest import MANIFEST_FILE, Manifest
from sadik.storage.segment_file import (
    DATA_START,
    FOOTER_VALUE_BYTES,
    HEADER_BYTES,
    SegmentHeader,
    SpanReader,
    segment_name,
)
from sadik.storage.snapshot import Snapshot


def put_back_missing(log: Log, manifest: Manifest, numbers: Collection[int]) -> dict[int, SegmentHeader]:
    """Create an empty file for each missing segment, so that recovery treats it as a truncated one.

    Args:
        numbers: The numbers of the segment files that exist.
    Returns:
        The manifest's headers for these files, and for others whose header is unreadable, by number.
    Raises:
        WrongFormat: A file belongs to another directory. Nothing was changed.
        OSError: A file cannot be read or made.
    """
    on_disk = _read_headers(log, numbers)
    listed_salts = {listed.header.salt for listed in manifest.segments}
    for number, header in on_disk.items():
        if header.salt not in listed_salts and not manifest.is_own(header):
            raise WrongFormat(
                f"{log.path(segment_name(number))} belongs to another data directory, according to "
                f"{MANIFEST_FILE}. Nothing was changed: move the file away and start again"
            )
    salts = {header.salt for header in on_disk.values()}
    number_last = max([*numbers, manifest.number_next])
    headers = {}
    for header, end, _ in manifest.segments:
        if not end or header.salt in salts:
            continue
        if header.number in on_disk:
            # Another segment has this one's file name, so give it a new number.
            number_last += 1
            header = replace(header, number=number_last)
        if header.number not in numbers:
            close_quietly(log.files.open(log.path(segment_name(header.number)), create=True))
            log.directory_changed = True
        headers[header.number] = header
    return headers


def _read_headers(log: Log, numbers: Collection[int]) -> dict[int, SegmentHeader]:
    """The readable headers of some segment files, by their numbers."""
    headers = {}
    for number in numbers:
        file = log.files.open(log.path(segment_name(number)))
        try:
            header = read_header(SpanReader(file), file.size(), None)
        finally:
            close_quietly(file)
        if header is not None:
            headers[number] = header
    return headers


def read_header(reader: SpanReader, size: int, snapshot: Snapshot | None) -> SegmentHeader | None:
    """The first readable copy of a segment's header: at the start, in the footer, or in the snapshot."""
    front = reader.read(0, min(DATA_START, size))
    footer = size - FOOTER_VALUE_BYTES
    back = reader.read(footer, HEADER_BYTES) if footer >= DATA_START else b""
    for copy in (front[:HEADER_BYTES], front[HEADER_BYTES:], back):
        with suppress(CorruptRecord):
            return SegmentHeader.decode(copy)
    return snapshot.header if snapshot is not None else None
