"""The log engine: one append-only log of segments, an index in memory, reads through memory maps.

A write encodes its records, appends them with one ``pwrite``, and updates the index. A read is one native
call that finds, checks and copies the record. This module is the facade: the work is done in
``appending.py``, ``recovery.py`` and ``compaction.py``, on the shared state in ``log_files.py``.
``docs/inside/segment-format.md`` specifies the files.

Every record has a rising sequence number, which is also its ticket. Of two records of a key, the one with the
greater number wins.

The design follows Bitcask, with three changes. One log serves all partitions, sequence numbers replace the
order of files, and a checksum also covers the record's segment and offset.

This module is compiled (``log_engine.pxd``).
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Final, cast

from sadik.arguments import several
from sadik.env.clock import Clock, SystemClock
from sadik.env.entropy import Entropy, SystemEntropy
from sadik.env.files import Files, Lock, SystemFiles
from sadik.errors import CorruptRecord, InternalError, InvalidRequest, StorageFailed, StorageFull
from sadik.kernels import keydir, segment
from sadik.kernels.buffers import Buffer
from sadik.storage.appending import Appender
from sadik.storage.checkpoint import Checkpoint
from sadik.storage.cold_reads import ColdReads
from sadik.storage.engine import (
    ERROR,
    VALUE_BYTES_MAX,
    Columns,
    Engine,
    Entry,
    PackedScan,
    ReadBatch,
    Statistics,
    SyncRequest,
)
from sadik.storage.full_scan import FullScan, LogScan
from sadik.storage.inspection import inspect, inspect_failed, is_rotten
from sadik.storage.installed import EngineSetup
from sadik.storage.log_directory import lock_directory, recover
from sadik.storage.log_files import NOWHERE, ClosedIndex, Damage, Log, system_digest
from sadik.storage.maintenance import Maintenance
from sadik.storage.recovery import ACCEPTED_LOSS, Tail, encode_regions
from sadik.storage.segment_file import SEGMENT_BYTES_LIMIT
from sadik.storage.steps import HEAD_NAME

SEGMENT_BYTES_MAX: Final = 128 << 20

_ERROR: Final = ERROR
# Makes a named tuple without a call of Python code.
_new_tuple: Final = tuple.__new__


class LogEngine:
    """The default engine, created by ``open``. ``Engine`` documents the contract of its methods.

    Attributes:
        cold_reads: Lets a node keep disk reads off its event loop. Every read may then raise ``ColdRead``.
    """

    def __init__(
        self, log: Log, lock: Lock, *, tails: list[Tail], segment_bytes_max: int, reserve_bytes: int | None
    ) -> None:
        self._log = log
        self._keydir, self.cold_reads = log.index, log.cold_reads
        self._appender = Appender(log, segment_bytes_max, reserve_bytes)
        self._lock = lock
        self._read = log.index.read
        self._request: SyncRequest | None = None
        self._durable = 0
        self._sync_failed = False
        self.has_room = lambda: log.free_bytes(1 << 62) > self.reserve_bytes
        self._maintenance = Maintenance(log, segment_bytes_max=segment_bytes_max, tails=tails)

    @classmethod
    def open(
        cls,
        directory: str | os.PathLike[str],
        *,
        files: Files | None = None,
        clock: Clock | None = None,
        entropy: Entropy | None = None,
        partitions: int = 1024,
        segment_bytes_max: int = SEGMENT_BYTES_MAX,
        reserve_bytes: int | None = None,
    ) -> LogEngine:
        """Open a directory, creating it if necessary. Everything readable is durable afterwards.

        Args:
            partitions: The number of hash tables in the index, a power of two. It may differ from the last
                open.
            segment_bytes_max: From 4096, below 4 GiB.
            reserve_bytes: The disk space to keep free for compaction. None takes a sixteenth of the log and
                the free space together, and at most three segments.
        Raises:
            DirectoryLocked: Another process has it open.
            WrongFormat: It is of a newer version, or not a log; left untouched.
            StorageError: It cannot be read.
            StorageFailed: It cannot be synced.
        """
        if not 4096 <= segment_bytes_max < SEGMENT_BYTES_LIMIT:
            raise InvalidRequest(f"segment_bytes_max must be from 4096 to 2**32 - 1, not {segment_bytes_max}")
        files = files if files is not None else SystemFiles()
        directory = os.fsdecode(directory)
        lock = lock_directory(files, directory)
        try:
            log = Log(
                directory,
                files=files,
                clock=clock if clock is not None else SystemClock(),
                entropy=entropy if entropy is not None else SystemEntropy(),
                index=keydir.Keydir(partitions),
            )
            recovery = recover(log)
            engine = cls(
                log,
                lock,
                tails=recovery.tails,
                segment_bytes_max=segment_bytes_max,
                reserve_bytes=reserve_bytes,
            )
            engine._start()
        except BaseException:
            lock.release()
            raise
        return engine

    @classmethod
    def open_for(cls, setup: EngineSetup) -> LogEngine:
        """Open the engine with the settings of a node."""
        return cls.open(
            setup.directory,
            files=setup.files,
            clock=setup.clock,
            entropy=setup.entropy,
            partitions=setup.partitions,
            segment_bytes_max=setup.segment_bytes_max,
        )

    def _start(self) -> None:
        """Finish recovery: copy the tails that may not have been synced into a new segment, and sync."""
        log = self._log
        try:
            self._maintenance.sync_steps()
        except StorageFailed:
            self._close_files()
            raise
        for _ in self._maintenance.copy_tails():
            pass
        # The head record of a step must keep its sequence number, so it is not rewritten and stays only in
        # the manifest.
        for known in [entry for entry in log.system.values() if entry.name != HEAD_NAME]:
            # Values that only the manifest has are written to the log again if there is space. An unverified
            # value is not, because it would then look new.
            if known.handle == NOWHERE and known.value is not None and not log.system_unverified_below:
                with suppress(StorageFull):
                    self.system_put(known.name, known.value)
        self._durable = log.seq_next - 1
        try:
            self._maintenance.sync_tails()
            self.sync()
            # The second sync covers the footer of the copy, and the header that tells where the old segment
            # ends.
            self.sync()
        except StorageFailed:
            self._close_files()
            raise

    @property
    def segment_bytes_max(self) -> int:
        """The size limit of a segment. Only a single larger batch makes a larger file."""
        return self._appender.segment_bytes_max

    @segment_bytes_max.setter
    def segment_bytes_max(self, value: int) -> None:
        self._appender.segment_bytes_max = value

    @property
    def reserve_bytes(self) -> int:
        """The disk space that writes leave free for compaction.

        Removals may use all of it, and batches of only tombstones may use half.
        """
        return self._appender.reserve_bytes

    @reserve_bytes.setter
    def reserve_bytes(self, value: int) -> None:
        self._appender.reserve_bytes, self._appender.has_usual_reserve = value, False

    # Reading

    def read_batch(self, count: int, digests: Buffer, bytes_max: int = VALUE_BYTES_MAX) -> ReadBatch:
        result = self._keydir.read_batch(count, digests, bytes_max)
        if self.cold_reads.missing is not None:
            self.cold_reads.raise_missing()
        if _has_error(status := result.status) and inspect_failed(self._log, status, digests):
            return self.read_batch(count, digests, bytes_max)
        return result

    def get(self, digest: Buffer) -> bytes | None:
        try:
            return self._read(digest)
        except CorruptRecord:
            self.cold_reads.raise_missing()
            return self._read_again(digest)

    def get_many(self, digests: Sequence[bytes]) -> list[bytes | None]:
        several(digests, "digests")
        try:
            return self._keydir.read_many(digests)
        except CorruptRecord:
            self.cold_reads.raise_missing()
            return [self.get(digest) for digest in digests]

    def entries(self, digests: bytes, bytes_max: int = VALUE_BYTES_MAX) -> list[Entry]:
        rows = self._keydir.entries(digests, bytes_max)
        self.cold_reads.raise_missing()
        return [_new_tuple(Entry, row) for row in rows]

    def scan(
        self, after: bytes, stop: bytes, count: int, bytes_max: int = VALUE_BYTES_MAX, space: int = 0
    ) -> list[Entry]:
        rows = self._keydir.scan(after, stop, count, bytes_max, space)
        self.cold_reads.raise_missing()
        if rows and any(inspect(self._log, row[0]) for row in rows if row[4] is None):
            return self.scan(after, stop, count, bytes_max, space)
        return [_new_tuple(Entry, row) for row in rows]

    def scan_packed(
        self,
        after: bytes,
        stop: bytes,
        count: int,
        bytes_max: int,
        without: Collection[int] = (),
        dead: bool | None = None,
    ) -> PackedScan:
        page = self._keydir.scan_packed(after, stop, count, bytes_max, without, dead)
        self.cold_reads.raise_missing()
        return _new_tuple(PackedScan, page)

    def keys_after(self, after: bytes, count: int) -> list[tuple[bytes, int]]:
        """The next digests in order with their spaces, from the index alone. An unknown space is 0."""
        return self._keydir.keys_after(after, count)

    def full_scan(self) -> FullScan:
        """Start a scan of all records in log order. This ends the previous one."""
        return LogScan(self._log)

    def count(self, space: int) -> int:
        return self._keydir.count(space)

    def count_bytes(self, space: int) -> int:
        return self._keydir.count_bytes(space)

    def _read_again(self, digest: Buffer) -> bytes | None:
        if inspect(self._log, bytes(digest)):
            return self.get(digest)
        location = self._keydir.find(digest)
        if location is None or location.seq < self._keydir.unverified_below:
            raise CorruptRecord("the latest record of this key may be in a corrupt region of the log")
        number = self._log.segments[location.segment].number
        raise CorruptRecord(f"segment {number}, offset {location.offset}: the record is unreadable")

    # Writing

    def write_batch(
        self,
        count: int,
        digests: Buffer,
        names: Buffer,
        name_starts: Buffer,
        name_lengths: Buffer,
        values: Buffer,
        value_offsets: Buffer,
        spaces: Buffer,
        flags: Buffer,
    ) -> int:
        return _appender_of(self).write_batch(
            count, digests, names, name_starts, name_lengths, values, value_offsets, spaces, flags
        )

    def write_step(
        self, batch: Columns | None, removed: Sequence[bytes], system: Sequence[tuple[bytes, bytes]]
    ) -> int:
        return self._appender.write_step(batch, removed, system)

    def put(self, digest: Buffer, name: Buffer, value: Buffer, space: int = 0, flags: int = 0) -> int:
        if flags and flags != segment.FLAG_DEAD:
            raise InvalidRequest(f"flags must be 0 or FLAG_DEAD, not {flags}")
        return _appender_of(self).write_record(digest, name, value, space, flags)

    def put_many(self, items: Sequence[tuple[bytes, bytes, bytes]], space: int = 0) -> int:
        seq = self._log.seq_next
        several(items, "items")
        return self._appender.write_records(
            lambda writer: writer.codec.encode_many(writer.tail, seq, items, space)
        )

    def remove(self, digest: Buffer) -> int:
        return self.remove_many([bytes(memoryview(digest))])

    def remove_many(self, digests: Sequence[bytes]) -> int:
        wanted = several(digests, "digests")
        to_remove = list(wanted) if self._keydir.unverified_below else self._keydir.present(wanted)
        return self._appender.write_removals(to_remove) if to_remove else self._log.seq_next - 1

    # System table

    def system_put(self, name: bytes, value: bytes) -> int:
        return self._appender.write_system(system_digest(name), name, value)

    def system_items(self) -> Iterator[tuple[bytes, bytes]]:
        self._check_open()
        unverified_below = self._log.system_unverified_below
        known = self._log.system.values()
        if any(entry.value is None or entry.seq < unverified_below for entry in known) or (
            unverified_below and not known
        ):
            raise CorruptRecord(
                "node metadata is unreadable or may be stale: the log is corrupt or incomplete"
            )
        items = [(entry.name, entry.value) for entry in self._log.system.values() if entry.value]
        return iter(sorted((name, value) for name, value in items if name not in (ACCEPTED_LOSS, HEAD_NAME)))

    # Spaces

    def spaces(self) -> list[int]:
        return self._keydir.spaces_known()

    def declare_spaces(self, live: Sequence[int]) -> None:
        wanted = set(several(live, "spaces"))
        for space in self._keydir.spaces_known():
            if space not in wanted:
                self._keydir.retire(space)

    def retire(self, space: int) -> None:
        self._keydir.retire(space)

    def retire_keys(self, space: int, digests: Sequence[bytes]) -> None:
        self._keydir.forget(space, several(digests, "digests"))

    # Loss

    @property
    def losses(self) -> int:
        return self._log.losses

    def is_rotten(self, digest: bytes) -> bool:
        return is_rotten(self._log, digest)

    @property
    def in_doubt(self) -> bool:
        return self._keydir.unverified_below > 0

    @property
    def damages(self) -> list[Damage]:
        """The first unreadable regions found since the open, in the order they were found."""
        return list(self._log.damages)

    def accept_loss(self) -> int:
        """Give up the unreadable regions. The decision is persisted if the disk has space for it."""
        log = self._log
        with suppress(StorageFull):
            for digest in [digest for digest, known in log.system.items() if known.value is None]:
                self._appender.write_system(digest, b"", b"")
            self.system_put(ACCEPTED_LOSS, encode_regions(log.lost_regions))
        log.accept_loss()
        return log.seq_next - 1

    # Durability

    @property
    def durable_ticket(self) -> int:
        return self._durable

    def sync_begin(self) -> SyncRequest | None:
        self._check_open()
        return None if self._sync_failed else self._begin()

    def _begin(self) -> SyncRequest | None:
        if self._request is not None:
            raise InternalError("a sync is already in flight")
        run = self._log.begin_round()
        self._request = None if run is None else SyncRequest(self._log.seq_next - 1, run)
        return self._request

    def sync_done(self, request: SyncRequest, error: OSError | None) -> None:
        if request is not self._request:
            raise InternalError("unknown or already finished sync request")
        self._request = None
        if error is not None:
            self._sync_failed = True
            self._appender.fail(f"sync failed: {error}")
            return
        self._durable = max(self._durable, request.ticket)
        self._appender.mark_synced(self._log.finish_round())
        if self._appender.failed is None:
            self._log.finish_sealing()

    def sync(self) -> None:
        self._check_open()
        if self._sync_failed:
            raise StorageFailed(f"writes are disabled until the engine is reopened: {self._appender.failed}")
        request = self._begin()
        if request is None:
            return
        try:
            request.run()
        except OSError as error:
            self.sync_done(request, error)
            raise StorageFailed(f"sync failed: {error}", maybe_applied=True) from error
        self.sync_done(request, None)

    def checkpoint(self) -> Checkpoint:
        """End the active segment, and keep all present files until the checkpoint is released."""
        self._check_open()
        self._appender.end_segment()
        return Checkpoint(self._log)

    # Background work

    def maintain(self, bytes_max: int) -> bool:
        self._check_open()
        if self._appender.failed is not None:
            return False
        try:
            return self._maintenance.step(bytes_max)
        except StorageFailed as error:
            self._appender.fail(str(error))
            return False

    @property
    def wants_sync(self) -> bool:
        # A segment that is full is compacted only when it is sealed, and sealing takes syncs.
        return self._appender.failed is None and (self._maintenance.waits or bool(self._log.sealing))

    # Statistics and closing

    @property
    def refuses_writes(self) -> bool:
        """Whether a write or a sync has failed. The engine then refuses writes until the next open."""
        return self._appender.failed is not None

    def _check_open(self) -> None:
        if self._appender.is_closed:
            raise StorageFailed("the engine is closed")

    def statistics(self) -> Statistics:
        self._check_open()
        return self._maintenance.statistics(self._appender.failed)

    def close(self) -> None:
        if self._appender.is_closed:
            return
        self._maintenance.stop()
        failure: StorageFailed | None = None
        if self._request is not None:
            # The pending sync may fail unnoticed, and a second sync would not report that error again. So
            # nothing is marked as durable, and the next open copies the tail.
            self._sync_failed = True
            self._request = None
            failure = StorageFailed(
                "the engine was closed with a sync in flight, so recent writes may not be durable",
                maybe_applied=True,
            )
        self._appender.end_segment()
        try:
            if not self._sync_failed:
                self.sync()
                self.sync()
                self._maintenance.write_snapshots(self.sync)
        except StorageFailed as error:
            failure = error
        self._close_files()
        if failure is not None:
            raise failure

    def _close_files(self) -> None:
        log = self._log
        for writer in log.writers:
            log.close_later(writer.file)
        log.close_files()
        self._appender.close()
        log.sealing.clear()
        log.writers.clear()
        # Make reads fail, too. Dropping the index releases the memory maps.
        self._read = _closed_read
        self._keydir = log.index = cast(keydir.Keydir, ClosedIndex())
        log.segments.clear()
        self._lock.release()


def cold_reads_of(engine: Engine) -> ColdReads:
    """The ``ColdReads`` of an engine. Only the log engine defers reads."""
    return engine.cold_reads if isinstance(engine, LogEngine) else ColdReads()


def unverified_entries(engine: LogEngine, digests: bytes) -> list[Entry]:
    """Read records as ``entries`` would after ``accept_loss``, but leave the engine ``in_doubt``."""
    index = engine._keydir
    unverified_below = index.unverified_below
    index.unverified_below = 0
    try:
        return engine.entries(digests)
    finally:
        index.unverified_below = unverified_below


def _appender_of(engine: LogEngine) -> Appender:
    """Return the engine's appender with its C type, which an ordinary class cannot declare."""
    return engine._appender


def _has_error(status: bytearray) -> bool:
    return _ERROR in status


def _closed_read(digest: Buffer) -> bytes | None:
    raise StorageFailed("the engine is closed")
