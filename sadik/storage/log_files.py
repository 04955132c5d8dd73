"""The state of an open log: its segments, their writers, and the syncs that are due.

``Log`` is the state that the engine, recovery and compaction share. ``SegmentWriter`` appends to one new
segment. A segment of an earlier *run*, that is, from before the last open, is never appended to.

A *sync round* is one group commit: it makes all writes durable that came before its start. Code that needs
its data on disk notes ``Log.next_round()``, and waits until ``Log.finished_rounds`` has reached that number.

A *sync mark* is a record that says up to which offset its segment is durable. A segment is *sealed* once it
is complete and durable, and has a footer. A *handle* is a segment's id in the index.
``docs/inside/segment-format.md`` defines the other terms.

This module is compiled (``log_files.pxd``).
"""

from __future__ import annotations

import errno
import hashlib
import logging
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple

from sadik.env.clock import Clock
from sadik.env.entropy import Entropy
from sadik.env.files import File, Files
from sadik.errors import (
    CorruptRecord,
    InternalError,
    InvalidRequest,
    StorageError,
    StorageFailed,
    StorageFull,
)
from sadik.kernels import keydir, segment
from sadik.kernels.buffers import Buffer
from sadik.storage.cold_reads import ColdReads, Residency
from sadik.storage.manifest import MANIFEST_FILE, ListedSegment, ListedValue, Manifest
from sadik.storage.segment_file import (
    DATA_START,
    FOOTER_BYTES,
    LOG,
    MARK_BYTES,
    SEGMENT_BYTES_LIMIT,
    Footer,
    Segment,
    SegmentHeader,
    SpanReader,
    encode_footer,
    encode_mark,
    index_name,
    segment_name,
    write_whole,
)

_logger = logging.getLogger("sadik.storage")

DAMAGES_KEPT: Final = 1000
SYSTEM_VALUE_BYTES_MAX: Final = 1 << 20
NOWHERE: Final = -1
"""The handle of a system value that is in no segment, but only in the manifest."""
WHOLE_STEP: Final = 1 << 62
"""A background job that yields this many bytes ends the current step."""
DISK_FULL_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})


class Damage(NamedTuple):
    """An unreadable part of a segment, and the reason. Segment 0 stands for the manifest."""

    segment: int
    offset: int
    bytes: int
    reason: str


class Region(NamedTuple):
    """An unreadable range of a segment whose keys are unknown."""

    segment: int
    start: int
    stop: int


@dataclass(slots=True, eq=False)
class SystemValue:
    """A value of the system table, and the location of its newest record.

    ``value`` is None if the record is unreadable, and empty if the name was removed.
    """

    seq: int
    handle: int
    offset: int
    length: int
    name: bytes
    value: bytes | None


class Log:
    """The segments, the index and the system table of one log directory.

    Attributes:
        segments: All segments, by their handles in the index.
        writers: The writers of all segments that are not sealed yet. Every sync round covers all of them. So
            a mark or footer in one segment proves that the headers of all earlier segments are durable.
        sealing: The writers that get no more records, and wait for their footer to be durable.
        unsynced_files: Other files, by path, that the next sync round must cover.
        losses: How often data was found unreadable or given up.
        lost_regions: The unreadable regions that recovery has found, even if their loss is accepted.
        unreadable_files: The number of files without a readable header, plus one for a lost manifest.
        system_unverified_below: System values with smaller sequence numbers are unverified, because a newer
            version may have been lost.
        manifest_unverified_below: The value of ``Manifest.unverified_below`` for the next manifest.
        manifest_due: The manifest on disk is out of date.
        manifest_rounds: The last sync round that has written its manifest, or needed none.
        step_last: The sequence number of the newest step, 0 if there is none.
        steps_dropped: The ranges of steps that recovery has dropped, encoded as in each step's head record.
    """

    def __init__(
        self, directory: str, *, files: Files, clock: Clock, entropy: Entropy, index: keydir.Keydir
    ) -> None:
        self.directory = directory
        self.files = files
        self.clock = clock
        self.entropy = entropy
        self.index = index
        self.segments: dict[int, Segment] = {}
        self.cold_reads = ColdReads(
            # A program may bring a ``Files`` of its own that lacks the attribute.
            getattr(files, "page_cache", None),
            lambda: [member.residency for member in self.segments.values()],
            lambda digests: self.index.check_cached(digests),
            lambda: [member.path for member in list(self.segments.values())],
        )
        self.system: dict[bytes, SystemValue] = {}
        self.run = int.from_bytes(entropy.random_bytes(4), "little")
        self.number_next = 1
        self.seq_next = 1
        self.step_last = 0
        self.steps_dropped = b""
        self.unreadable_files = 0
        self.damages: list[Damage] = []
        self.lost_regions: list[Region] = []
        self.losses = 0
        self.corrupt_records = 0
        self.corrupt_bytes = 0
        self.torn_bytes = 0
        self.writers: list[SegmentWriter] = []
        self.sealing: list[SegmentWriter] = []
        self.unsynced_files: dict[str, File] = {}
        self.directory_changed = False
        self.system_unverified_below = 0
        self.manifest_unverified_below = 0
        self.manifest_due = False
        self.manifest_rounds = 0
        self.manifest_generation = 0
        self._manifest: Manifest | None = None
        self.begun_rounds = 0
        self.finished_rounds = 0
        self._retired_files: list[File] = []
        self._syncing_writers: list[SegmentWriter] = []

    def path(self, name: str) -> str:
        return f"{self.directory}/{name}"

    def free_bytes(self, unknown: int) -> int:
        """Return the free disk space, or ``unknown`` if the file system does not report it."""
        try:
            return self.files.free_bytes(self.directory)
        except OSError:
            return unknown

    def damage(self, damage: Damage, *, records: int = 1) -> None:
        """Count and log an unreadable region. Only the first ``DAMAGES_KEPT`` are kept in detail."""
        if all(known.segment != damage.segment for known in self.damages):
            name = segment_name(damage.segment) if damage.segment else MANIFEST_FILE
            _logger.warning("%s: %s", self.path(name), damage.reason)
        self.losses += 1
        self.corrupt_records += records
        self.corrupt_bytes += damage.bytes
        if len(self.damages) < DAMAGES_KEPT:
            self.damages.append(damage)

    # Sync rounds

    def next_round(self) -> int:
        """The number of the next sync round that will begin."""
        return self.begun_rounds + 1

    def begin_round(self) -> Callable[[], None] | None:
        """Begin a sync round. Returns the function that syncs, or None if everything is durable."""
        self._syncing_writers = [writer for writer in self.writers if self._needs_sync(writer)]
        if not (self._syncing_writers or self.unsynced_files or self.directory_changed or self.manifest_due):
            return None
        for writer in self._syncing_writers:
            writer.pending = writer.tail
        targets = [*(writer.file for writer in self._syncing_writers), *self.unsynced_files.values()]
        directory = self.directory if self.directory_changed else None
        self.unsynced_files.clear()
        self.directory_changed = False
        self.begun_rounds += 1
        files = self.files
        manifest = self._manifest = self.manifest() if self.manifest_due else None
        # A write replaces a ``SystemValue`` instead of changing it, so the sync thread may read these.
        system = list(self.system.values()) if manifest is not None else []
        self.manifest_due = False

        def run() -> None:
            for target in targets:
                target.sync()
            # The directory comes after the files, so that no name is durable before its data.
            if directory is not None:
                files.sync_directory(directory)
            if manifest is not None:
                # A manifest that cannot be written must not fail the sync of the data.
                with suppress(OSError):
                    self.write_manifest(manifest, system)

        return run

    def _needs_sync(self, writer: SegmentWriter) -> bool:
        """Whether a segment needs a sync. A new mark alone needs none, unless a footer is to follow."""
        return writer.tail != writer.synced and (writer.tail != writer.idle_end or writer in self.sealing)

    def manifest(self) -> Manifest:
        """The manifest for the end of the sync round that is beginning, without the system table."""
        for writer in self.writers:
            written = writer.segment
            written.proven = written.end if written.seq_after else writer.pending
        return Manifest(
            self.manifest_generation + 1,
            self.number_next,
            self.run,
            self.manifest_unverified_below,
            [
                ListedSegment(member.header, member.proven, member.seq_after)
                for member in sorted(self.segments.values(), key=number_of)
            ],
            [],
            whole=not self.system_unverified_below,
        )

    def write_manifest(self, manifest: Manifest, system: Collection[SystemValue]) -> None:
        """Write a manifest with the system table, on any thread. After an OSError the old one stays valid."""
        listed = [
            ListedValue(entry.seq, entry.name, entry.value)
            for entry in system
            if entry.name and entry.value is not None
        ]
        whole = manifest.whole and all(entry.value is not None for entry in system)
        if not manifest._replace(system=listed, whole=whole).write(self.files, self.directory):
            self.manifest_due = True
        self.manifest_generation = manifest.generation
        self._manifest = None

    def finish_round(self) -> list[SegmentWriter]:
        """Note that the running sync round has succeeded. Returns the writers that it covered."""
        self.finished_rounds = self.begun_rounds
        if self._manifest is None:
            self.manifest_rounds = self.finished_rounds
        else:
            self.manifest_due = True
        for writer in self._syncing_writers:
            writer.synced = writer.pending
        self.close_files()
        return self._syncing_writers

    def close_later(self, file: File) -> None:
        """Close a file once no sync can be using it."""
        if self.begun_rounds == self.finished_rounds:
            close_quietly(file)
        else:
            self._retired_files.append(file)

    def close_files(self) -> None:
        for file in self._retired_files:
            close_quietly(file)
        self._retired_files.clear()

    # Segments

    def attach(self, file: File, header: SegmentHeader, *, capacity: int, size: int) -> Segment:
        """Map a segment and make it known to the keydir."""
        view = file.map(max(capacity, 1))
        residency = Residency(self.cold_reads, view)
        handle = self.index.attach(view, header.salt, size, residency)
        attached = Segment(
            path=file.path,
            header=header,
            codec=segment.Codec(header.salt),
            handle=handle,
            residency=residency,
            end=size,
            size=size,
        )
        self.segments[handle] = attached
        if len(self.segments) == 1:
            # A new log had no file to test when its node started.
            self.cold_reads.check_probe()
        return attached

    def end_of(self, source: Segment) -> int:
        """The end of a segment's records, also while it is being written."""
        return next((writer.tail for writer in self.writers if writer.segment is source), source.end)

    def delete(self, victim: Segment) -> None:
        """Remove a segment that no key points to, and before that its index snapshot.

        Raises:
            OSError: The segment could not be removed.
        """
        self.delete_snapshot(victim)
        self.files.remove(victim.path)
        self.directory_changed = self.manifest_due = True
        victim.residency.close()
        self.files.unmap([self.index.detach(victim.handle)])
        del self.segments[victim.handle]

    def delete_snapshot(self, victim: Segment) -> None:
        """Remove the index file of a segment, if it has one. Raises OSError."""
        snapshot = self.path(index_name(victim.number))
        if self.files.exists(snapshot):
            self.files.remove(snapshot)
            self.directory_changed = True

    def accept_loss(self) -> None:
        """Give up all unreadable regions, and delete the files without a header.

        Such a file keeps compaction from dropping removal records. It might become readable again, and bring
        removed keys back.
        """
        self.losses += self.index.unverified_below > 0
        self.index.unverified_below = self.system_unverified_below = 0
        self.manifest_due = True
        for member in self.segments.values():
            if member.holes:
                member.holes, member.accepted = False, True
        if self.manifest_unverified_below:
            self.manifest_unverified_below = 0
            self.unreadable_files -= 1
        attached = {member.number for member in self.segments.values()}
        for number in {region.segment for region in self.lost_regions if region.segment} - attached:
            with suppress(OSError):
                self.files.remove(self.path(segment_name(number)))
                self.directory_changed = True
                self.unreadable_files -= 1
        self.lost_regions = [region for region in self.lost_regions if region.segment in attached]

    def seal(self, writer: SegmentWriter) -> None:
        """Begin to seal a segment. Its footer is written once all its records are durable."""
        writer.segment.seq_after = self.seq_next
        self.manifest_due = True
        self.sealing.append(writer)
        self.finish_sealing()

    def finish_sealing(self) -> None:
        """Write the footers of synced segments, and close the segments whose footers are synced, too."""
        for writer in list(self.sealing):
            if writer.synced != writer.tail:
                continue
            if not writer.is_footer_done:
                writer.write_footer()
                if writer.synced != writer.tail:
                    continue
            writer.segment.sealed = True
            self.sealing.remove(writer)
            self.writers.remove(writer)
            self.close_later(writer.file)

    def last_log(self) -> tuple[int, int]:
        """Number and end of the newest LOG segment, zeros when there is none."""
        newest = max((s for s in self.segments.values() if s.header.kind == LOG), key=number_of, default=None)
        return (newest.number, newest.end) if newest is not None else (0, 0)


@lru_cache(maxsize=256)
def system_digest(name: bytes) -> bytes:
    """The digest of a name in the system table. It identifies a record whose body is unreadable."""
    return hashlib.blake2b(name, digest_size=16).digest()


def read_system(source: Segment, reader: SpanReader, entry: SystemValue) -> tuple[bytes, bytes | None]:
    """Name and value of a system record; value None when it is unreadable."""
    try:
        record = source.codec.decode(reader.read(entry.offset, entry.length), entry.offset, entry.offset)
    except CorruptRecord:
        return b"", None
    return record.name, record.value


def until_cached(source: Segment, offset: int) -> Iterator[int]:
    """Yield from a background job until the page cache has the next part of a sealed segment."""
    while not source.residency.read_ahead(offset, source.end):
        yield WHOLE_STEP


def number_of(source: Segment) -> int:
    return source.number


def system_flags(value: bytes) -> int:
    """The flags of a system record with this value. Raises InvalidRequest where it is too long."""
    if len(value) > SYSTEM_VALUE_BYTES_MAX:
        raise InvalidRequest(
            f"metadata value is too large: {len(value)} bytes (limit {SYSTEM_VALUE_BYTES_MAX})"
        )
    return segment.FLAG_SYSTEM if value else segment.FLAG_SYSTEM | segment.FLAG_REMOVED


def close_quietly(file: File) -> None:
    """Close a file whose content no longer depends on it."""
    with suppress(OSError):
        file.close()


class LogTail:
    """The position at which the next record is written. ``SegmentWriter`` explains the attributes."""

    def __init__(self, codec: segment.Codec, handle: int, write_at: Callable[[Buffer, int], int]) -> None:
        self.codec, self.handle, self.write_at = codec, handle, write_at
        self.tail, self.limit, self.needs_space_check = DATA_START, -1, False


class SegmentWriter(LogTail):
    """Appends to one segment that it created.

    Attributes:
        tail: The offset of the next record.
        synced: The offset up to which the file is durable.
        pending: The offset up to which the current sync round will make it durable.
        capacity: The segment's capacity in bytes, which is the size of its memory map.
        idle_end: The end of the last sync mark that has no unsynced record before it.
        limit: A write that ends beyond this offset must first check the space in the segment and on the disk.
        needs_space_check: A sync has finished since the last write, so the next write checks the free disk
            space.
        is_footer_done: The footer has been written, or left out for lack of space.
        write_at: ``File.write_at`` of this file.
    """

    def __init__(self, log: Log, file: File, target: Segment, capacity: int) -> None:
        super().__init__(target.codec, target.handle, file.write_at)
        self.log = log
        self.file = file
        self.segment = target
        self.capacity = capacity
        self.synced = self.idle_end = 0
        self.pending = 0
        self.is_footer_done = False

    @classmethod
    def create(cls, log: Log, *, kind: int, capacity: int) -> SegmentWriter:
        """Make a new segment file.

        Raises:
            StorageFull: The disk has no space for the file.
            StorageError: The file cannot be made. A partial file is removed if the disk allows it.
        """
        number = log.number_next
        previous, previous_end = log.last_log() if kind == LOG else (0, 0)
        header = SegmentHeader(
            number,
            log.entropy.random_bytes(16),
            log.clock.wall_ms(),
            log.seq_next,
            kind,
            log.run,
            previous,
            previous_end,
        )
        path = log.path(segment_name(number))
        file: File | None = None
        try:
            file = log.files.open(path, create=True)
            # The number is used up, even when the file cannot be removed again below.
            log.number_next = number + 1
            write_whole(file, header.encode() * 2, 0)
            target = log.attach(file, header, capacity=capacity, size=DATA_START)
        except (OSError, ValueError) as error:
            if file is not None:
                close_quietly(file)
                with suppress(OSError):
                    log.files.remove(path)
                log.directory_changed = True
            if isinstance(error, ValueError) or error.errno in DISK_FULL_ERRNOS:
                raise StorageFull(f"no space for a new segment: {error}") from error
            raise StorageError(f"cannot create a new segment: {error}") from error
        log.directory_changed = log.manifest_due = True
        writer = cls(log, file, target, capacity)
        log.writers.append(writer)
        return writer

    def append(self, data: bytes) -> None:
        """Write ``data`` at the tail, whole or not at all. The caller updates the index and moves the tail.

        Raises:
            StorageFull, StorageError: The write was rolled back, and a retry may succeed.
            StorageFailed: The rollback failed, so a part of the data may be in the file.
        """
        try:
            write_whole(self.file, data, self.tail)
        except OSError as error:
            raise self.roll_back(error) from error

    def finish(self, data: bytes, written: int) -> None:
        """Write the rest of ``data`` after a short write at the tail. Raises OSError."""
        write_whole(self.file, data[written:], self.tail + written)

    def roll_back(self, error: OSError) -> StorageError:
        """Truncate the file to undo a failed write. Returns the error that the caller should raise."""
        try:
            self.file.truncate(self.tail)
        except OSError as second:
            return StorageFailed(
                f"{self.file.path}: {error}, and the roll-back failed: {second}", maybe_applied=True
            )
        if error.errno in DISK_FULL_ERRNOS:
            return StorageFull(f"{self.file.path}: {error}")
        return StorageError(f"{self.file.path}: {error}")

    def write_mark(self) -> None:
        """Append a mark that says how far the file is durable. On a full disk the mark is left out."""
        if self.tail + MARK_BYTES > SEGMENT_BYTES_LIMIT:
            return
        mark = encode_mark(self.codec, self.tail, self.log.seq_next, self.synced)
        try:
            self.append(mark)
        except StorageFailed:
            raise
        except StorageError:
            return
        if self.tail == self.synced:
            self.idle_end = self.tail + MARK_BYTES
        self.tail += MARK_BYTES

    def write_footer(self) -> None:
        """Append the footer, once all records are durable. On a full disk the footer is left out."""
        self.is_footer_done = True
        finished = self.segment
        if self.tail + FOOTER_BYTES > SEGMENT_BYTES_LIMIT:
            return
        footer = Footer(finished.header, finished.records, finished.seq_min, finished.seq_max)
        data = encode_footer(self.codec, self.tail, self.log.seq_next, footer)
        with suppress(StorageError):
            self.append(data)
            self.tail += FOOTER_BYTES
            finished.size = self.tail


class NoSegment(LogTail):
    """A placeholder while no segment is active. Nothing fits into it, so a write takes the slow path."""

    def __init__(self) -> None:
        super().__init__(segment.Codec(bytes(16)), -1, self._refuse)

    def _refuse(self, data: Buffer, offset: int) -> int:
        raise InternalError("no active segment")

    def finish(self, data: bytes, taken: int) -> None:
        raise InternalError("no active segment")


class ClosedIndex:
    """The index of a closed engine."""

    def __getattr__(self, name: str) -> object:
        raise StorageFailed("the engine is closed")
