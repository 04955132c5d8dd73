"""Finds the removal records that are still needed, because another segment has an older record of the key.

Compaction's cheap test keeps a removal while any other segment has an older dead record of any key. So the
removals of short-lived keys pile up. ``compaction.py`` then uses this module, which compares them key by key
with all segments. Where it can, it reads only their index snapshots.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Generator, Iterator
from typing import Final

from sadik.errors import CorruptRecord
from sadik.kernels import keydir, segment
from sadik.storage.log_files import Log, close_quietly
from sadik.storage.segment_file import (
    DATA_START,
    Gap,
    IndexEntry,
    Segment,
    SpanReader,
    entry_flags,
    unpack_entry,
    walk,
)
from sadik.storage.snapshot import load_snapshot

REMOVAL_BYTES: Final = segment.RECORD_HEADER_BYTES
_PARTITIONS: Final = 1024
_NOT_A_VALUE: Final = segment.FLAG_REMOVED | segment.FLAG_SYSTEM
_STEP_REMOVAL: Final = bytes((segment.FLAG_REMOVED | segment.FLAG_STEP,))
_REMOVAL_RUNS: Final = re.compile(re.escape(bytes((segment.FLAG_REMOVED,))) + b"+")


class Removals:
    """A temporary index of the removal records in some segments.

    It reuses ``FLAG_UNREADABLE`` to mark the removals that are still needed.
    """

    def __init__(self, log: Log, victims: Collection[Segment]) -> None:
        self._log = log
        self._victims = victims
        self._index = keydir.Keydir(_PARTITIONS)
        self._is_complete = False

    def hides(self, entry: IndexEntry) -> bool:
        """Whether a removal record must be kept. All are kept unless ``compare`` has succeeded."""
        location = self._index.find(entry.digest) if self._is_complete else None
        if location is None:
            return True
        # The newest removal of a key makes its older ones needless.
        return location.seq == entry.seq and bool(location.flags & segment.FLAG_UNREADABLE)

    def compare(self) -> Generator[int]:
        """Compare the removals with all segments, and yield the bytes read. Unreadable data ends the job."""
        log = self._log
        handles = {victim.handle: self._attach() for victim in self._victims}
        other = self._attach()
        newest = 0
        try:
            for victim in self._victims:
                for entries in _entries(log, victim):
                    if removals := _only_removals(entries):
                        _, _, last = self._index.load(handles[victim.handle], removals)
                        newest = max(newest, last)
                    yield len(entries)
            for handle, source in list(log.segments.items()):
                has_values = log.index.live(handle)[2] < newest
                if source.holes or (has_values and not source.sealed):
                    return
                if has_values or (source.sealed and source.pinned and handle not in handles):
                    for entries in _entries(log, source):
                        self._mark_needed(handles.get(handle, other), entries)
                        yield len(entries)
        except (OSError, CorruptRecord):
            return
        self._is_complete = not log.unreadable_files

    def _attach(self) -> int:
        return self._index.attach(bytes(1), bytes(16), 0)

    def _mark_needed(self, handle: int, entries: bytes) -> None:
        """Mark the removals that hide a value among ``entries``, which belong to another segment.

        A newer removal among the entries first replaces the older one of its key.
        """
        index = self._index
        newer = _only_removals(entries)
        for start in range(0, len(newer), segment.INDEX_ENTRY_BYTES):
            removal = newer[start : start + segment.INDEX_ENTRY_BYTES]
            location = index.find(removal[:16])
            if location is not None and location.segment != handle:
                index.load(handle, removal)
        as_removals = bytearray(entries)
        as_removals[36 :: segment.INDEX_ENTRY_BYTES] = bytes((segment.FLAG_REMOVED,)) * (
            len(entries) // segment.INDEX_ENTRY_BYTES
        )
        # All entries are now flagged as removals, so ``select`` gives 0 for each that a newer removal hides.
        mask = index.select(handle, as_removals)
        at = mask.find(0)
        while at >= 0:
            entry = unpack_entry(entries, at)
            location = index.find(entry.digest)
            if not entry.flags & _NOT_A_VALUE and location is not None and location.segment != handle:
                index.flag_unreadable(entry.digest)
            at = mask.find(0, at + 1)


def _only_removals(entries: bytes) -> bytes:
    flags = entry_flags(entries).replace(_STEP_REMOVAL, bytes((segment.FLAG_REMOVED,)))
    size = segment.INDEX_ENTRY_BYTES
    return b"".join([entries[run.start() * size : run.end() * size] for run in _REMOVAL_RUNS.finditer(flags)])


def _entries(log: Log, source: Segment) -> Iterator[bytes]:
    """Index entries of all records of a segment, some at a time.

    Raises:
        CorruptRecord: Some entries are unreadable.
        OSError: A file cannot be read.
    """
    snapshot = load_snapshot(log, source.number, whole=False)
    if snapshot is not None and snapshot.header.salt == source.header.salt and snapshot.end == source.end:
        yield from snapshot.pieces(log)
        return
    file = log.files.open(source.path)
    try:
        reader = SpanReader(file)
        for piece in walk(reader, source.codec, DATA_START, source.end):
            if isinstance(piece, Gap):
                raise CorruptRecord(f"{source.path} is damaged")
            yield piece.scan.entries
    finally:
        close_quietly(file)
