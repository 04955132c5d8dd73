"""Crash recovery: rebuilds the index from the segments, and tells corruption from torn writes.

``LogEngine.open`` reads the segments from the newest to the oldest, using their index snapshots where these
are intact. The greatest sequence number of a key wins. A segment is **proven** as far as an fsync is known to
have covered it. The proof is its footer, a sync mark, a snapshot, the manifest, or the header of the next
segment. The rest is its **tail**. ``segment_scan.py`` reads the records of each segment.

* Unreadable bytes in the proven part are corruption. If a record's header or a snapshot names the keys, only
  these keys are errors. Otherwise all absent keys are **unverified**, and so are all keys that are
  older than the lost records. They stay errors until they are written again, or the loss is accepted.
* Unreadable bytes in the tail are a torn write. They are dropped without an error.
* Readable records in the tail are kept. After a failed sync they may be only in the page cache, so the open
  copies them into a new segment and syncs it. A step is kept only if it is complete, and the step before it
  is kept (``steps.py``). An incomplete batch at the end of the tail is dropped.

The index and the snapshots follow Bitcask's keydir and hint files. Unlike this recovery, Bitcask trusts a
hint file, and skips unreadable data.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from sadik.env.files import File
from sadik.errors import CorruptRecord, StorageError
from sadik.kernels import segment
from sadik.storage.log_files import (
    NOWHERE,
    Damage,
    Log,
    Region,
    SystemValue,
    close_quietly,
    number_of,
    read_system,
    system_digest,
)
from sadik.storage.manifest import RUNS_APART_MAX, SEGMENTS_MAX, ListedSegment, Manifest, runs_between
from sadik.storage.missing_segments import put_back_missing, read_header
from sadik.storage.segment_file import (
    COPY,
    DATA_START,
    FOOTER_BYTES,
    INDEX_SUFFIX,
    LOG,
    SEGMENT_BYTES_LIMIT,
    TEMPORARY_SUFFIX,
    Footer,
    IndexEntry,
    Segment,
    SegmentHeader,
    SpanReader,
    decode_footer,
    flagged,
    segment_name,
    segment_number,
    unpack_entry,
)
from sadik.storage.segment_scan import Hole, SegmentScan
from sadik.storage.snapshot import Snapshot, load_snapshot
from sadik.storage.steps import judge_steps

_REMOVAL: Final = 2
ACCEPTED_LOSS: Final = b"\0accepted-loss"
_REGION: Final = struct.Struct("<IQQ")
_REGIONS_MAX: Final = 1 << 15
_SEQ_AT_START_MAX: Final = segment.SEQ_MAX - (1 << 32)
_NUMBER_AT_START_MAX: Final = (1 << 32) - SEGMENTS_MAX


class LostRegion(NamedTuple):
    """An unreadable region whose keys are unknown, which makes all older keys unverified.

    Attributes:
        seq_after: An upper bound of the sequence numbers in the region; None if that is not known.
        listed: The manifest has a copy of all system values that were in the region.
    """

    region: Region
    seq_after: int | None
    listed: bool


@dataclass(slots=True)
class Tail:
    """The readable records after the proven part of a segment.

    Attributes:
        removals: The offsets of the removal records that have no copy in a proven segment.
        has_new_steps: The tail has steps that are kept, but are not proven to be durable.
    """

    segment: Segment
    start: int
    stop: int
    pieces: list[bytes]
    removals: set[int] = field(default_factory=set)
    has_new_steps: bool = False

    def hides(self, entry: IndexEntry) -> bool:
        """Whether this removal record must be kept."""
        return entry.offset in self.removals


@dataclass(slots=True)
class LogRecovery:
    """Rebuilds the index and the system table of a log when it is opened.

    Attributes:
        proven_runs: The runs that have a synced segment among those read so far. A *run* lasts from one open
            of the engine to the next.
        runs: The run that made each segment, by number.
        headless: One row for each file without a header: its number, its size, whether it is certainly
            corrupt, and the values of ``proven_runs`` and ``seq_beyond`` when it was read.
        claims: By the number of a LOG segment, what the header of its successor says: the end of the segment,
            and the first sequence number after it.
        manifest: The manifest of the directory, or None.
        manifest_lost: The directory should have a manifest, but has none that is readable.
        listed: The segments that the manifest requires, by salt.
        headers: The headers from the manifest for files that have lost theirs, by number.
        seq_beyond: The first sequence number of the LOG segment after the one being read, or None.
        lost_regions: The unreadable regions whose keys are unknown.
        lost_bytes: The size of all unreadable parts. Sequence numbers that they may hold are not used again.
        has_read_error: A read has failed with an I/O error.
    """

    log: Log
    manifest: Manifest | None = None
    manifest_lost: bool = False
    listed: dict[bytes, ListedSegment] = field(default_factory=dict)
    headers: dict[int, SegmentHeader] = field(default_factory=dict)
    proven_runs: set[int] = field(default_factory=set)
    runs: dict[int, int] = field(default_factory=dict)
    headless: list[tuple[int, int, bool, frozenset[int], int | None]] = field(default_factory=list)
    claims: dict[int, tuple[int, int | None]] = field(default_factory=dict)
    seq_beyond: int | None = None
    lost_regions: list[LostRegion] = field(default_factory=list)
    lost_bytes: int = 0
    has_read_error: bool = False
    seq_max: int = 0
    tails: list[Tail] = field(default_factory=list)

    def run(self) -> None:
        """Read all segments, and complete the index.

        Raises:
            StorageError: A file cannot be opened at all, or leaves no sequence numbers for new records.
            WrongFormat: A segment of a newer version, or of another directory.
        """
        log = self.log
        if self.manifest is not None:
            log.manifest_generation = self.manifest.generation
            self.listed = {listed.header.salt: listed for listed in self.manifest.segments if listed.end}
        try:
            names = log.files.names(log.directory)
            for name in names:
                if name.endswith(INDEX_SUFFIX + TEMPORARY_SUFFIX):
                    log.files.remove(log.path(name))
                    log.directory_changed = True
            numbers = {number for name in names if (number := segment_number(name)) is not None}
            if self.manifest is not None:
                self.headers = put_back_missing(log, self.manifest, numbers)
                numbers |= self.headers.keys()
            log.number_next = max([*numbers, self.manifest.number_next - 1 if self.manifest else 0]) + 1
            if len(numbers) > SEGMENTS_MAX or log.number_next > _NUMBER_AT_START_MAX:
                raise StorageError(
                    f"{log.directory} has too many segments, or a segment number that is out of range"
                )
            for number in sorted(numbers, reverse=True):
                self._read_segment(number)
            self._drop_steps()
        except OSError as error:
            raise StorageError(f"cannot read {log.directory}: {error}") from error
        self._judge_headless()
        # The tails are loaded last, because of two copies of one record the index keeps the first.
        for tail in self.tails:
            self._take(tail.segment, tail.pieces)
        for tail in self.tails:
            # The index can tell which of two copies counts only while it still has the removals.
            tail.removals = self._own_removals(tail)
        log.seq_next = self._seq_next()
        if log.seq_next > _SEQ_AT_START_MAX:
            raise StorageError(f"sequence number {log.seq_next - 1} in {log.directory} is out of range")
        log.index.settle()
        self._load_system()
        if self.manifest is not None:
            self._restore_system(self.manifest)
        log.run = self._next_run()
        self._mark_unverified_keys()
        for source in log.segments.values():
            if not source.holes:
                source.seq_after = source.seq_after or log.seq_next
        log.manifest_due = self.manifest is None or log.manifest().segments != self.manifest.segments

    def _seq_next(self) -> int:
        return self.seq_max + 1 + self.lost_bytes // segment.RECORD_HEADER_BYTES

    def _drop_steps(self) -> None:
        """Drop the incomplete steps from the tails, and all steps that depend on them."""
        tails = [(tail.segment, b"".join(tail.pieces)) for tail in self.tails]
        judged = judge_steps(self.log, self.manifest, tails, self._seq_next() if self.has_read_error else 0)
        for tail, (entries, has_new_steps) in zip(self.tails, judged, strict=True):
            tail.pieces, tail.has_new_steps = [entries], has_new_steps

    def _restore_system(self, manifest: Manifest) -> None:
        """Take those system values from the manifest that are newer than all in the segments."""
        system = self.log.system
        for seq, name, value in manifest.system:
            digest = system_digest(name)
            known = system.get(digest)
            if known is None or known.seq < seq or (known.seq == seq and known.value is None):
                system[digest] = SystemValue(seq, NOWHERE, 0, 0, name, value)

    def _next_run(self) -> int:
        """The number of this run. It follows the newest one, so a manifest recognises later segments."""
        log = self.log
        if self.manifest is not None:
            last = self.manifest.run
        elif log.segments:
            last = max(log.segments.values(), key=number_of).header.run
        else:
            return log.run
        apart = [runs_between(last, source.header.run) for source in log.segments.values()]
        return (
            last + 1 + max([0, *(distance for distance in apart if distance < RUNS_APART_MAX)])
        ) & 0xFFFFFFFF

    def _mark_unverified_keys(self) -> None:
        """Make keys unverified for each unreadable region whose loss has not been accepted."""
        log = self.log
        entry = log.system.get(system_digest(ACCEPTED_LOSS))
        accepted = decode_regions(entry.value or b"") if entry is not None else set()
        if self.manifest_lost:
            log.manifest_unverified_below = log.seq_next
            log.damage(Damage(0, 0, 0, "missing or damaged, so missing segments cannot be detected"))
        elif self.manifest is not None and Region(0, 0, self.manifest.unverified_below) not in accepted:
            log.manifest_unverified_below = self.manifest.unverified_below
        if below := log.manifest_unverified_below:
            log.unreadable_files += 1
            self.lost_regions.append(LostRegion(Region(0, 0, below), below, listed=False))
        log.lost_regions = [lost.region for lost in self.lost_regions]
        unaccepted = [lost for lost in self.lost_regions if lost.region not in accepted]
        log.index.unverified_below = max((lost.seq_after or log.seq_next for lost in unaccepted), default=0)
        log.system_unverified_below = max(
            (lost.seq_after or log.seq_next for lost in unaccepted if not lost.listed), default=0
        )
        affected = {lost.region.segment for lost in unaccepted}
        for source in log.segments.values():
            if source.holes and source.number not in affected:
                source.holes, source.accepted = False, True

    def _read_segment(self, number: int) -> None:
        log = self.log
        file = log.files.open(log.path(segment_name(number)))
        try:
            if (size := file.size()) >= SEGMENT_BYTES_LIMIT:
                raise StorageError(
                    f"{file.path} has {size:,} bytes, but a segment must be smaller than 4 GiB"
                )
            reader = SpanReader(file)
            snapshot = load_snapshot(log, number)
            header = read_header(reader, size, snapshot) or self.headers.get(number)
            if header is None:
                self.has_read_error |= bool(reader.failed)
                self._note_headless(file, number, size, reader)
                return
            self.runs[number] = header.run
            # A renamed file is valid, because sequence numbers order the records. But a claim about its new
            # name is about another segment.
            claim = self.claims.get(number) if header.number == number and header.kind == LOG else None
            listed = self.listed.get(header.salt)
            if listed is not None and (claim is None or claim[0] <= listed.end):
                claim = (listed.end, listed.seq_after or (claim[1] if claim is not None else None))
            beyond = self.seq_beyond
            if header.number != number:
                header = replace(header, number=number, previous=0, previous_end=0)
                self.seq_beyond = None
            elif header.kind == LOG:
                beyond = header.seq_first
            source = log.attach(file, header, capacity=size, size=size)
            self.seq_max = max(self.seq_max, header.seq_first - 1)
            if self._index_segment(source, reader, snapshot, claim):
                # This segment was synced, so all that was written before its creation is durable.
                self.proven_runs.add(header.run)
                if header.kind == LOG and header.previous_end > DATA_START:
                    self.claims[header.previous] = (header.previous_end, header.seq_first)
            self.seq_beyond = beyond
            self.has_read_error |= bool(reader.failed)
        finally:
            close_quietly(file)

    def _note_headless(self, file: File, number: int, size: int, reader: SpanReader) -> None:
        """Note a file without a readable header. Its records cannot be checked without the header's salt."""
        if size <= DATA_START and not reader.failed and number not in self.claims:
            # The file was abandoned before its first record.
            self.log.files.remove(file.path)
            self.log.directory_changed = True
            return
        self.lost_bytes += size
        is_corrupt = bool(reader.failed) or number in self.claims
        self.headless.append((number, size, is_corrupt, frozenset(self.proven_runs), self.seq_beyond))

    def _judge_headless(self) -> None:
        """Count each file without a header as corrupt if a later sync succeeded, or else as torn."""
        log = self.log
        for number, size, is_corrupt, proven_later, seq_beyond in self.headless:
            same_run = any(run in proven_later for before, run in self.runs.items() if before < number)
            if is_corrupt or same_run:
                log.unreadable_files += 1
                log.damage(Damage(number, 0, size, "the segment's header is unreadable"))
                self.lost_regions.append(LostRegion(Region(number, 0, size), seq_beyond, listed=False))
            else:
                log.torn_bytes += size

    def _read_footer(self, source: Segment, reader: SpanReader) -> Footer | None:
        start = source.size - FOOTER_BYTES
        if start < DATA_START:
            return None
        try:
            record = source.codec.decode(reader.read(start, FOOTER_BYTES), start, start)
            if not record.flags & segment.FLAG_FOOTER:
                return None
            footer = decode_footer(record.value)
        except CorruptRecord:
            return None
        self.seq_max = max(self.seq_max, record.seq - 1)
        return footer if footer.header.salt == source.header.salt else None

    def _index_segment(
        self,
        source: Segment,
        reader: SpanReader,
        snapshot: Snapshot | None,
        claim: tuple[int, int | None] | None,
    ) -> bool:
        """Index the proven records of a segment, and keep its tail. Returns whether a sync is proven."""
        footer = self._read_footer(source, reader)
        proven = 0
        seq_after: int | None = None
        if footer is not None:
            proven = source.end = source.size - FOOTER_BYTES
            seq_after = footer.seq_max + 1
        if footer is None and claim is not None:
            proven, seq_after = claim
        start = DATA_START
        if (
            snapshot is not None
            and snapshot.header.salt == source.header.salt
            and (footer is None or (snapshot.end == source.end and snapshot.records == footer.records))
        ):
            proven = max(proven, snapshot.end)
            with suppress(OSError):
                self._take(source, snapshot.pieces(self.log))
                source.indexed = source.trusted = True
                start = snapshot.end
        scan = SegmentScan(self, source, reader, proven, seq_after)
        scan.run(start)
        proven = scan.proven
        if source.size < proven:
            self._report_truncated(source, proven, scan.seq_next, seq_after, covered=start >= proven)
        if scan.unproven:
            self.tails.append(Tail(source, max(proven, DATA_START), source.end, scan.unproven))
        source.sealed = not scan.unproven
        source.proven = proven
        source.seq_after = (
            listed.seq_after if (listed := self.listed.get(source.header.salt)) else seq_after or 0
        )
        source.end = min(source.end, max(proven, DATA_START))
        return proven > 0

    def _report_truncated(
        self, source: Segment, proven: int, low: int, high: int | None, *, covered: bool
    ) -> None:
        """Report a segment that is shorter than its proven size.

        If a snapshot has ``covered`` the missing part, only its keys are errors. Otherwise all older keys are
        unverified.
        """
        source.damaged = True
        source.holes = not covered
        reason = "the file is truncated" if source.size else "the file is missing or empty"
        self.log.damage(Damage(source.number, source.size, proven - source.size, reason))
        self.lost_bytes += proven - source.size
        if high is not None:
            self.seq_max = max(self.seq_max, high - 1)
        elif self.seq_beyond is None:
            # It may have grown since the manifest was written.
            self.lost_bytes += SEGMENT_BYTES_LIMIT
        if not covered:
            self.record_hole(source, Hole(source.size, proven, low, high))

    def record_hole(self, source: Segment, hole: Hole) -> bool:
        """Note that a hole may have held newer records of any key. False if it held no record."""
        high = hole.seq_high
        if source.header.kind == COPY:
            high = source.header.seq_first
        elif high is not None and high <= hole.seq_low:
            # The sequence numbers on both sides are consecutive, so the hole held only a sync mark.
            return False
        listed = self.listed.get(source.header.salt)
        is_listed = (
            listed is not None
            and self.manifest is not None
            and self.manifest.whole
            and (listed.seq_after > 0 or hole.stop <= listed.end <= source.size)
        )
        region = Region(source.number, hole.start, hole.stop)
        self.lost_regions.append(LostRegion(region, high if high is not None else self.seq_beyond, is_listed))
        return True

    def index_records(self, source: Segment, entries: bytes) -> None:
        """Offer records to the index and to the system table."""
        self._take(source, [entries])

    def _take(self, source: Segment, pieces: Iterable[bytes]) -> None:
        for entries in pieces:
            if not entries:
                continue
            _, seq_min, seq_max = self.log.index.load(source.handle, entries)
            source.note(len(entries) // segment.INDEX_ENTRY_BYTES, seq_min, seq_max)
            self.seq_max = max(self.seq_max, seq_max)
            self._take_special(source, entries)

    def _take_special(self, source: Segment, entries: bytes) -> None:
        for number in flagged(entries, segment.FLAG_UNREADABLE | segment.FLAG_REMOVED):
            entry = unpack_entry(entries, number)
            if entry.flags & segment.FLAG_UNREADABLE:
                source.damaged = True
                self.log.damage(
                    Damage(source.number, entry.offset, entry.length, "the record's body fails its checksum")
                )
            if entry.flags & segment.FLAG_REMOVED and not entry.flags & segment.FLAG_SYSTEM:
                source.pinned += entry.length
        numbers: Iterable[int] = flagged(entries, segment.FLAG_SYSTEM)
        if source.header.kind == LOG:
            # Steps write the same names over and over. In a log the last record of a name is its newest.
            size = segment.INDEX_ENTRY_BYTES
            numbers = {entries[number * size : number * size + 16]: number for number in numbers}.values()
        for number in numbers:
            entry = unpack_entry(entries, number)
            known = self.log.system.get(entry.digest)
            if known is None or known.seq < entry.seq:
                value = None if entry.flags & segment.FLAG_UNREADABLE else b""
                self.log.system[entry.digest] = SystemValue(
                    entry.seq, source.handle, entry.offset, entry.length, b"", value
                )

    def _own_removals(self, tail: Tail) -> set[int]:
        offsets = set()
        for entries in tail.pieces:
            mask = self.log.index.select(tail.segment.handle, entries)
            at = mask.find(_REMOVAL)
            while at >= 0:
                offsets.add(unpack_entry(entries, at).offset)
                at = mask.find(_REMOVAL, at + 1)
        return offsets

    def _load_system(self) -> None:
        """Read the newest value of each name of the system table."""
        log = self.log
        by_segment: dict[int, list[SystemValue]] = {}
        for entry in log.system.values():
            if entry.value is not None:
                by_segment.setdefault(entry.handle, []).append(entry)
        for handle, values in by_segment.items():
            source = log.segments[handle]
            file = log.files.open(source.path)
            reader = SpanReader(file)
            try:
                for entry in values:
                    entry.name, entry.value = read_system(source, reader, entry)
                    if entry.value is None:
                        source.damaged = True
                        log.damage(
                            Damage(source.number, entry.offset, entry.length, "node metadata is unreadable")
                        )
            finally:
                close_quietly(file)


def encode_regions(regions: list[Region]) -> bytes:
    """Encode the value of ``ACCEPTED_LOSS``. Regions beyond the limit count as lost again later."""
    return b"".join(_REGION.pack(*region) for region in regions[:_REGIONS_MAX])


def decode_regions(data: bytes) -> set[Region]:
    """Decode the value of ``ACCEPTED_LOSS``. Its older form, a single number, gives no regions."""
    return set(map(Region._make, _REGION.iter_unpack(data))) if len(data) % _REGION.size == 0 else set()
