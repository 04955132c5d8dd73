"""Checkpoints: point-in-time snapshots of the log's files, so that a backup can copy them.

Segments are immutable once sealed, so a checkpoint copies nothing. The engine ends the active segment, and
the checkpoint pins all segments so that compaction deletes none until ``release``. A copy of these files with
the checkpoint's manifest is a log directory like any other. ``features/backups/checkpoints.py`` serves them.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from sadik.storage.log_files import Log, number_of
from sadik.storage.manifest import ListedSegment, ListedValue, Manifest
from sadik.storage.segment_file import DATA_START, LOG, segment_name

FIRST_GENERATION: Final = 1


class CheckpointFile(NamedTuple):
    """A segment file of a checkpoint. It no longer changes."""

    name: str
    path: str
    bytes: int


class Checkpoint:
    """The segments of a log at one moment. They may be copied once syncs have made ``is_durable`` true."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._segments = sorted(log.segments.values(), key=number_of)
        # Unfinished COPY segments are not needed, because their sources still have all their records.
        self._sealing = [writer.segment for writer in log.writers if writer.segment.header.kind == LOG]
        self._manifest_fields = log.number_next, log.run, log.manifest_unverified_below
        self._has_all_system_values = not log.system_unverified_below and all(
            entry.value is not None for entry in log.system.values()
        )
        self._system = [
            ListedValue(entry.seq, entry.name, entry.value)
            for entry in log.system.values()
            if entry.name and entry.value is not None
        ]
        for segment in self._segments:
            segment.holders += 1
        self._is_released = False

    @property
    def is_durable(self) -> bool:
        """Whether all segments of the checkpoint are sealed and on disk."""
        return all(segment.sealed for segment in self._sealing)

    def manifest(self) -> Manifest:
        """The manifest for a copy of the checkpoint's files."""
        unfinished = {writer.handle for writer in self._log.writers}
        # A segment without records is listed as optional. Otherwise its header would count as proof that the
        # torn tail of the segment before was durable.
        listed = [
            ListedSegment(segment.header, segment.end if segment.end > DATA_START else 0, segment.seq_after)
            for segment in self._segments
            if segment.handle not in unfinished
        ]
        return Manifest(
            FIRST_GENERATION, *self._manifest_fields, listed, self._system, self._has_all_system_values
        )

    def files(self) -> list[CheckpointFile]:
        """The files of the manifest, in its order. Raises OSError."""
        files = []
        paths = {segment.header: segment.path for segment in self._segments}
        for header, _, _ in self.manifest().segments:
            file = self._log.files.open(paths[header])
            try:
                files.append(CheckpointFile(segment_name(header.number), file.path, file.size()))
            finally:
                file.close()
        return files

    def release(self) -> None:
        """Allow compaction to delete the files again. A second call does nothing."""
        if not self._is_released:
            self._is_released = True
            for segment in self._segments:
                segment.holders -= 1
