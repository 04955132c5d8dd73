"""The background work of the log engine, in bounded steps. ``LogEngine.maintain`` calls it.

A job is a generator that yields the bytes that it has processed. One job runs at a time, chosen in this
order:

1. Copy the *tails*: the records of earlier runs that are not known to have been synced (``recovery.py``).

2. *Sweep*: drop the keys of retired spaces from the index.

3. Compact segments (``compaction.py``).

4. Write index snapshots (``snapshot.py``).
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Final

from sadik.env.files import File
from sadik.errors import StorageError, StorageFailed
from sadik.storage.compaction import WAIT, Compactor
from sadik.storage.copy_target import CopyTarget, NeededRemovals
from sadik.storage.engine import Statistics
from sadik.storage.log_files import DISK_FULL_ERRNOS, WHOLE_STEP, Log, close_quietly, number_of
from sadik.storage.recovery import Tail
from sadik.storage.segment_file import DATA_START, RecordRun, Segment, SpanReader, walk, write_whole
from sadik.storage.snapshot import write_snapshot

_CLOSE_SNAPSHOT_BYTES: Final = 1 << 30
_SHRINK_SLOTS: Final = 1 << 17
"""The slots of the index that one step may shrink, which takes a millisecond or two."""
_SWEEP_STEP_NS: Final = 2_000_000
_SWEEP_STEPS_MAX: Final = 1000
"""After this many steps a sweep yields to compaction, even if retired keys are left."""

_LARGE_RECORDS = 10_000


class Maintenance:
    """Chooses the next background job of a log, and runs it step by step.

    Attributes:
        tails: The records of earlier runs that are not known to be durable. They are copied at the open, or
            later if the disk was full.
        tails_durable: The tails are synced in place, so compaction may drop the records that they replace.
        waits: The current job cannot continue before a sync.
    """

    def __init__(self, log: Log, *, segment_bytes_max: int, tails: list[Tail]) -> None:
        self._log = log
        self._job: Generator[int] | None = None
        self._segment_bytes_max = segment_bytes_max
        self._tails_retry_round = 0
        self.compactor = Compactor(log, segment_bytes_max=segment_bytes_max)
        self.tails = tails
        self.tails_durable = False
        self.waits = False
        self._has_swept = False

    def step(self, bytes_max: int) -> bool:
        """Process about ``bytes_max`` bytes. Returns True if more can be done right away.

        Raises:
            ColdRead: The job continues once that data is fetched.
            StorageFailed: A write could not be rolled back.
        """
        more = self._run_jobs(bytes_max)
        self._log.cold_reads.raise_missing()
        return self._log.index.shrink(_SHRINK_SLOTS) or more

    def _run_jobs(self, bytes_max: int) -> bool:
        moved = 0
        while moved < bytes_max:
            if self._job is None:
                self._job = self._next_job()
                if self._job is None:
                    return False
            try:
                step = next(self._job)
            except StopIteration:
                self._job = None
                self.waits = False
                # Count at least one byte, because even a job that moved nothing has taken time.
                moved += 1
                continue
            except StorageFailed:
                self._job = None
                raise
            self.waits = step == WAIT
            if step == WAIT:
                return False
            moved += step
        return True

    def statistics(self, failure: str | None) -> Statistics:
        """The statistics of the log. ``failure`` is the reason why it refuses writes, or None."""
        log = self._log
        for writer in log.writers:
            writer.segment.size = writer.tail
        live_counts = [log.index.live(handle) for handle in log.segments]
        return Statistics(
            engine="log",
            keys=len(log.index),
            stored_bytes=sum(member.size for member in log.segments.values()),
            live_bytes=sum(live for _, live, _ in live_counts),
            index_bytes=log.index.bytes_used(),
            segments=len(log.segments),
            corrupt_records=log.corrupt_records,
            corrupt_bytes=log.corrupt_bytes,
            quarantined_segments=sum(member.damaged for member in log.segments.values())
            + log.unreadable_files,
            writable=failure is None,
            details={
                "torn_bytes": log.torn_bytes,
                "compacted_bytes": self.compactor.bytes_moved,
                "compacted_segments": self.compactor.segments_deleted,
                "doubt_below_ticket": log.index.unverified_below,
                "index_growth_bytes": log.index.growth_bytes(),
                "failure": failure or "",
            },
            large_collections=log.index.large_crowds(_LARGE_RECORDS),
        )

    def stop(self) -> None:
        """Abandon the running job. Its unfinished work has no effect."""
        if self._job is not None:
            self._job.close()
            self._job = None

    def _next_job(self) -> Generator[int] | None:
        if self.tails:
            if self._log.finished_rounds >= self._tails_retry_round:
                return self.copy_tails()
            if not self.tails_durable:
                return None
        # The sweep comes first, because compaction treats every key in the index as live.
        self._has_swept = not self._has_swept and self._log.index.sweep(0)
        if self._has_swept:
            return self._sweep()
        busy = {writer.handle for writer in self._log.writers}
        job = self.compactor.next_job(busy)
        if job is not None:
            return job
        for candidate in sorted(self._log.segments.values(), key=number_of):
            if self._wants_snapshot(candidate) and candidate.handle not in busy:
                return write_snapshot(self._log, candidate)
        return self._sweep() if self._log.index.sweep(0) else None

    def _wants_snapshot(self, candidate: Segment) -> bool:
        # The header of a segment without records may not be durable, but a snapshot would say that it is.
        return (
            candidate.sealed
            and candidate.end > DATA_START
            and not candidate.indexed
            and not candidate.damaged
        )

    def _sweep(self) -> Generator[int]:
        """Drop the keys of retired spaces from the index, some milliseconds at a time."""
        now = self._log.clock.monotonic_ns
        for _ in range(_SWEEP_STEPS_MAX):
            stop = now() + _SWEEP_STEP_NS
            while now() < stop:
                if not self._log.index.sweep(1):
                    return
            yield WHOLE_STEP

    def copy_tails(self) -> Generator[int]:
        """Copy the unproven tails into new segments, because they may be only in the page cache.

        On a full disk the job ends, and is tried again after a sync round.
        """
        log = self._log
        target = CopyTarget(log, 0)
        try:
            while self.tails:
                tail = self.tails[-1]
                file = log.files.open(tail.segment.path)
                try:
                    for piece in walk(SpanReader(file), tail.segment.codec, tail.start, tail.stop):
                        if isinstance(piece, RecordRun):
                            target = self._with_capacity(target, len(piece.data))
                            moved = target.copy(tail.segment, piece, NeededRemovals(0, tail.hides))
                            yield len(piece.data) + moved
                finally:
                    close_quietly(file)
                self.tails.pop()
                tail.segment.sealed = True
        except StorageFailed:
            raise
        except (StorageError, OSError):
            self._tails_retry_round = log.next_round()
        if target.writer is not None:
            log.seal(target.writer)

    def _with_capacity(self, target: CopyTarget, length: int) -> CopyTarget:
        """Return ``target`` if ``length`` more bytes fit. Otherwise seal it, and return a new one."""
        if target.writer is not None:
            if target.writer.tail + length <= target.capacity:
                return target
            self._log.seal(target.writer)
        return CopyTarget(self._log, max(self._segment_bytes_max, DATA_START + length))

    def write_snapshots(self, sync: Callable[[], None]) -> None:
        """Write the missing snapshots of the newest segments, for up to 1 GiB of the log."""
        bytes_left = _CLOSE_SNAPSHOT_BYTES
        for candidate in sorted(self._log.segments.values(), key=number_of, reverse=True):
            bytes_left -= candidate.size
            if bytes_left < 0:
                break
            if self._wants_snapshot(candidate):
                for step in write_snapshot(self._log, candidate):
                    if step == WAIT:
                        sync()
        sync()

    def sync_steps(self) -> None:
        """Sync the tails with new steps in place, because a copy has only the live records of a step.

        Raises like ``sync_tails``.
        """
        self._sync_in_place([tail for tail in self.tails if tail.has_new_steps])

    def sync_tails(self) -> None:
        """Make the tails durable in place, if there was no space to copy them.

        Raises:
            StorageFailed: They cannot be made durable.
        """
        self.tails_durable = self._sync_in_place(self.tails)

    def _sync_in_place(self, tails: list[Tail]) -> bool:
        """Write tails over themselves, and sync them. Returns False if one could not be rewritten.

        A sync alone is not enough, because a failed sync of an earlier run leaves unwritten pages marked as
        clean.
        """
        durable = True
        for tail in tails:
            path = tail.segment.path
            try:
                file = self._log.files.open(path, write=True)
                try:
                    durable &= _rewrite(file, tail)
                    file.sync()
                finally:
                    close_quietly(file)
            except OSError as error:
                raise StorageFailed(f"cannot sync {path}: {error}") from error
        return durable


def _rewrite(file: File, tail: Tail) -> bool:
    """Write a tail over itself, so that its pages are dirty again. Returns whether that has worked.

    It fails on a full copy-on-write disk. It also stops at a read error, because the zeros that the reader
    substitutes must not be written back.
    """
    reader = SpanReader(file)
    try:
        if tail.start == DATA_START:
            # No sync is known to have covered the header either.
            header = reader.read(0, DATA_START)
            if not reader.failed:
                write_whole(file, header, 0)
        for piece in walk(reader, tail.segment.codec, tail.start, tail.stop):
            if reader.failed:
                return False
            if isinstance(piece, RecordRun):
                write_whole(file, piece.data[: piece.scan.stop - piece.base], piece.base)
    except OSError as error:
        if error.errno not in DISK_FULL_ERRNOS:
            raise
        return False
    return True
