"""Bugs of the log, fsync and recovery."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from sadik.errors import CorruptRecord
from sadik.kernels import segment
from sadik.node import maintenance
from sadik.storage import log_engine, segment_scan, snapshot
from sadik.storage.engine import ERROR, STORED, ReadBatch
from sadik.storage.log_engine import LogEngine
from sadik.storage.log_files import Log
from sadik.storage.recovery import LogRecovery
from sadik.storage.segment_file import Gap, RecordRun, Segment, SegmentHeader, SpanReader, unpack_entry
from sadik.storage.service import SyncService
from tests.mutants.mutant import mutant, overridden, replaced


@mutant("Z13", caught_by=("S1", "S3", "D2", "C1"), profiles=("restarts",))
def the_higher_file_number_wins() -> Iterator[None]:
    """bitcask#148. Bitcask opens files in the order of their numbers, and the last file that has a key wins.
    A merge that runs concurrently with a write puts the old value into a file with a higher number."""
    take = LogRecovery._take

    def by_file(self: LogRecovery, log_segment: Segment, pieces: Any) -> None:
        if not hasattr(self.log, "met"):
            self.log.met = {}  # type: ignore[attr-defined]
        met: dict[bytes, int] = self.log.met  # type: ignore[attr-defined]
        for entries in pieces:
            kept = []
            for number in range(len(entries) // segment.INDEX_ENTRY_BYTES):
                entry = unpack_entry(entries, number)
                if (
                    entry.flags & segment.FLAG_SYSTEM
                    or met.setdefault(entry.digest, log_segment.number) == log_segment.number
                ):
                    at = number * segment.INDEX_ENTRY_BYTES
                    kept.append(entries[at : at + segment.INDEX_ENTRY_BYTES])
            take(self, log_segment, [b"".join(kept)])

    with replaced(LogRecovery, "_take", by_file):
        yield


@mutant("Z14", caught_by=("S2", "S3", "S4", "D2"), profiles=("restarts",))
def snapshots_are_believed() -> Iterator[None]:
    """bitcask#15. Recovery trusts a hint file, here a snapshot of the index. It checks neither the CRC nor
    the length, nor whether the data file has these records."""

    def trusting(file: Any) -> snapshot.Snapshot:
        head = file.read_at(snapshot.HEAD_BYTES, 0)
        _, header, end, _, _ = snapshot._HEAD.unpack_from(head)
        records = (file.size() - snapshot.HEAD_BYTES) // segment.INDEX_ENTRY_BYTES
        crc = segment.crc32c(file.read_at(records * segment.INDEX_ENTRY_BYTES, snapshot.HEAD_BYTES))
        return snapshot.Snapshot(file.path, SegmentHeader.decode(header), end, records, crc)

    with replaced(snapshot, "_read", trusting):
        yield


@mutant("Z15", caught_by=("S2", "S4", "X", "C1", "C2"), profiles=("powercuts",))
def zeros_are_an_empty_key() -> Iterator[None]:
    """riak_kv#1120. A power cut leaves zeros at the end of a file. They decode as a record with an empty key,
    which ends the process at every start."""
    walk = segment_scan.walk

    def trusting(reader: SpanReader, codec: segment.Codec, start: int, end: int) -> Iterator[RecordRun | Gap]:
        for piece in walk(reader, codec, start, end):
            if isinstance(piece, Gap) and not any(reader.read(piece.start, piece.stop - piece.start)):
                raise CorruptRecord("a record with an empty key")
            yield piece

    with replaced(segment_scan, "walk", trusting):
        yield


@mutant("Z20", caught_by=("S1", "D2", "T1"), profiles=("powercuts", "crashes"))
def acknowledged_before_the_sync() -> Iterator[None]:
    """NATS#7564. In the mode that promises durable writes, a write is acknowledged when the operating system
    has it. A power cut loses the write on all replicas at once."""
    with replaced(SyncService, "pending", lambda self, ticket: False):
        yield


@mutant("Z21", caught_by=("S6", "S1", "D2", "T1"), profiles=("syncs", "disks"))
def a_failed_sync_is_swallowed() -> Iterator[None]:
    """fsyncgate. A sync fails once. The kernel has marked the pages clean, so the next sync succeeds. A store
    that ignores the error, or tries again, acknowledges writes that are on no disk."""
    finished = SyncService._finished

    with replaced(SyncService, "_finished", lambda self, error: finished(self, None)):
        yield


@mutant("Z23", caught_by=("S4", "D5"), profiles=("rot",))
def rotten_values_are_read_and_spread() -> Iterator[None]:
    """CORDS (FAST 2017). Reads return a value although its checksum is wrong. Read repair and anti-entropy
    then copy it over good values."""
    read = LogEngine.read_batch

    def unchecked(self: LogEngine, count: int, digests: Any, *rest: Any) -> ReadBatch:
        batch = read(self, count, digests, *rest)
        if ERROR not in batch.status:
            return batch
        view, offsets = memoryview(digests).cast("B"), memoryview(batch.offsets).cast("q")
        parts: list[bytes] = []
        new_offsets = [0]
        for index, status in enumerate(batch.status):
            part: bytes | None = bytes(batch.data[offsets[index] : offsets[index + 1]])
            if status == ERROR:
                part = _raw(self, bytes(view[16 * index : 16 * index + 16]))
                if part is None:
                    part = b""
                else:
                    batch.status[index] = STORED
            parts.append(part or b"")
            new_offsets.append(new_offsets[-1] + len(parts[-1]))
        joined = b"".join(parts)
        packed = bytearray(b"".join(offset.to_bytes(8, "little") for offset in new_offsets))
        return ReadBatch(batch.taken, batch.status, bytearray(joined), packed)

    with replaced(LogEngine, "read_batch", unchecked):
        yield


def _raw(engine: LogEngine, digest: bytes) -> bytes | None:
    """Return a record's value, ignoring its checksum; None if its header does not locate the value."""
    found = engine._keydir.find(digest)
    log_segment = None if found is None else engine._log.segments.get(found.segment)
    if found is None or log_segment is None:
        return None
    file = engine._log.files.open(log_segment.path)
    try:
        data = file.read_at(1 << 20, found.offset)
    finally:
        file.close()
    scan = log_segment.codec.scan(data, found.offset, found.offset + len(data))
    if not scan.entries:
        return None
    length = unpack_entry(scan.entries, 0).length
    return data[length - int.from_bytes(data[12:16], "little") : length]


@mutant("Z24", caught_by=("S1", "D2", "T1"), profiles=("powercuts",))
def names_are_not_synced() -> Iterator[None]:
    """The bytes of a new segment are synced, but its directory is not. A power cut loses the whole file, with
    all acknowledged writes in it."""
    begin: Callable[[Log], Any] = Log.begin_round

    def files_only(self: Log) -> Any:
        self.directory_changed = False
        return begin(self)

    with overridden(log_engine, "Log", begin_round=files_only):
        yield


@mutant("D2", claims=("test_a_commit_that_was_written_in_part_has_no_effect",))
def a_part_of_a_batch_survives() -> Iterator[None]:
    """A process dies while it appends a commit, and recovery keeps the first records. The key's old elements
    are then hidden, and the new ones are missing."""
    with replaced(segment_scan.SegmentScan, "_drop_unfinished_batch", lambda self: None):
        yield


@mutant("L1", claims=("test_writers_wait_for_a_slow_disk_only_while_compaction_is_behind",))
def writers_outrun_compaction() -> Iterator[None]:
    """Compaction waits for each sync of a slow disk, and writers do not. The log grows without a limit."""
    with replaced(SyncService, "set_backpressure", lambda self, is_on: None):
        yield


@mutant("L1", claims=("test_writers_do_not_wait_for_the_compaction_of_a_mass_delete",))
def a_mass_delete_counts_as_debt() -> Iterator[None]:
    """The limits of the log follow the live data at once, so a mass delete slows all writers down."""
    with replaced(maintenance, "_PEAK_HALF_LIFE_NS", 1):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
