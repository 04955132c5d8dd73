"""Diagnoses a failed read of the log engine: a corrupt record, or a wrong offset in the index.

An offset can be wrong if it was loaded from an index snapshot. Such a segment is marked ``trusted``, and is
scanned to correct its offsets when a read first fails.
"""

from __future__ import annotations

from sadik.kernels import segment
from sadik.kernels.buffers import Buffer
from sadik.storage.engine import DIGEST_BYTES, ERROR
from sadik.storage.log_files import Damage, Log, close_quietly
from sadik.storage.segment_file import DATA_START, RecordRun, Segment, SpanReader, unpack_entry, walk


def inspect(log: Log, digest: bytes) -> bool:
    """Handle a failed read: correct an offset that came from a snapshot, or else report the damage.

    Returns:
        Whether another try can succeed.
    """
    location = log.index.find(digest)
    if (
        location is None
        or location.flags & segment.FLAG_UNREADABLE
        or location.seq < log.index.unverified_below
    ):
        return False
    source = log.segments[location.segment]
    if source.trusted:
        source.trusted = False
        if _relocate(log, source) and log.index.find(digest) != location:
            return True
    log.index.flag_unreadable(digest)
    source.damaged = True
    log.damage(Damage(source.number, location.offset, 0, "a record failed its checksum when it was read"))
    return False


def inspect_failed(log: Log, status: Buffer, digests: Buffer) -> bool:
    """``inspect`` the failed reads of a batch; whether another try can succeed for one of them."""
    view = memoryview(digests).cast("B")
    can_retry = False
    for number, code in enumerate(memoryview(status)):
        if code == ERROR:
            can_retry |= inspect(log, bytes(view[DIGEST_BYTES * number : DIGEST_BYTES * (number + 1)]))
    return can_retry


def is_rotten(log: Log, digest: bytes) -> bool:
    """Whether a key's newest record is corrupt. An I/O error, which may be temporary, gives False."""
    location = log.index.find(digest)
    if location is None:
        return False
    source = log.segments[location.segment]
    try:
        file = log.files.open(source.path)
    except OSError:
        return False
    try:
        end = file.size()
        data = file.read_at(segment.RECORD_HEADER_BYTES, location.offset)
        scan = source.codec.scan(data, location.offset, end)
        if scan.stop == location.offset and scan.reason == segment.MORE:
            data = file.read_at(scan.need, location.offset)
            scan = source.codec.scan(data, location.offset, end)
    except OSError:
        return False
    finally:
        close_quietly(file)
    if scan.stop == location.offset:
        return True
    entry = unpack_entry(scan.entries, 0)
    return entry.digest != digest or bool(entry.flags & segment.FLAG_UNREADABLE)


def _relocate(log: Log, source: Segment) -> int:
    """Read a segment, and correct the offsets of its keys in the index. Returns how many were wrong."""
    try:
        file = log.files.open(source.path)
    except OSError:
        return 0
    corrected = 0
    try:
        for piece in walk(SpanReader(file), source.codec, DATA_START, source.end):
            if isinstance(piece, RecordRun):
                corrected += log.index.relocate(source.handle, piece.scan.entries)
    finally:
        close_quietly(file)
    return corrected
