"""Appends records to the log: chooses the segment, checks the free space, and rolls failed writes back.

This module is compiled (``appending.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from sadik.arguments import several
from sadik.errors import InvalidRequest, StorageFailed
from sadik.kernels import segment
from sadik.kernels.buffers import Buffer
from sadik.storage.engine import Columns
from sadik.storage.log_files import Log, NoSegment, SegmentWriter, SystemValue, system_digest, system_flags
from sadik.storage.reserve import check_free, only_buries, segment_bytes_for, stores_nothing, usual_reserve
from sadik.storage.segment_file import DATA_START, LOG
from sadik.storage.steps import HEAD, HEAD_DIGEST, HEAD_NAME

Writer = SegmentWriter | NoSegment

_RECORD_BYTES: Final = segment.RECORD_HEADER_BYTES
_HEAD_BYTES: Final = _RECORD_BYTES + len(HEAD_NAME) + HEAD.size
_HEAD_FLAGS: Final = segment.FLAG_STEP | segment.FLAG_SYSTEM


def _encode_batch(seq: int, arrays: tuple[Any, ...], writer: Writer) -> bytes:
    return writer.codec.encode_batch(writer.tail, seq, *arrays)


def _encode_step(
    log: Log,
    batch: Columns | None,
    removed: Sequence[bytes],
    system: Sequence[tuple[bytes, bytes]],
    writer: Writer,
) -> bytes:
    """The records of the next step, for the tail of ``writer``. ``steps.py`` has their order."""
    codec = writer.codec
    start = writer.tail + _HEAD_BYTES + len(log.steps_dropped)
    seq = log.seq_next + 1
    parts = []
    at = start
    for name, value in system:
        flags = system_flags(value) | segment.FLAG_STEP
        parts.append(codec.encode(at, seq, system_digest(name), name, value, 0, flags))
        at += len(parts[-1])
        seq += 1
    if batch is not None:
        records = codec.encode_batch(
            at, seq, batch.count, batch.digests, batch.data, batch.name_starts, batch.name_lengths,
            batch.sets, batch.set_offsets, batch.spaces, batch.flags, True,
        )  # fmt: skip
        parts.append(records)
        if removed and records:
            seq = codec.scan(records, at, at + len(records)).seq_next
        at += len(records)
    if removed:
        gone = [(digest, b"", b"") for digest in removed]
        parts.append(codec.encode_many(at, seq, gone, 0, segment.FLAG_REMOVED | segment.FLAG_STEP))
        at += len(parts[-1])
    crc = 0
    for part in parts:
        crc = segment.crc32c(part, crc)
    head = HEAD.pack(log.step_last, at - start, crc) + log.steps_dropped
    parts.insert(0, codec.encode(writer.tail, log.seq_next, HEAD_DIGEST, HEAD_NAME, head, 0, _HEAD_FLAGS))
    return b"".join(parts)


class Appender:
    """Writes records at the tail of the active segment, all or none, and tells the index of them.

    Attributes:
        segment_bytes_max, reserve_bytes: See the properties of ``LogEngine`` with these names.
        failed: The reason why writes are refused; None while they are taken.
        is_closed: The engine is closed.
    """

    def __init__(self, log: Log, segment_bytes_max: int, reserve_bytes: int | None) -> None:
        self.segment_bytes_max = segment_bytes_max
        self.has_usual_reserve = reserve_bytes is None
        self.reserve_bytes = usual_reserve(log, segment_bytes_max) if reserve_bytes is None else reserve_bytes
        self.failed: str | None = None
        self.is_closed = False
        self._log = log
        self._index = log.index.put
        self._no_segment = NoSegment()
        self._writer: Writer = self._no_segment

    # Records.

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
        writer = self._writer
        if writer.look_due:
            self._check_free_space()
        tail, seq = writer.tail, self._log.seq_next
        try:
            records = writer.codec.encode_batch(
                tail, seq, count, digests, names, name_starts, name_lengths, values, value_offsets, spaces,
                flags,
            )  # fmt: skip
            if tail + len(records) > writer.limit:
                raise OverflowError
        except OverflowError:
            arrays = (count, digests, names, name_starts, name_lengths, values, value_offsets, spaces, flags)
            bury = only_buries(count, value_offsets, flags)
            writer, records = self._encode_slowly(partial(_encode_batch, seq, arrays), bury=bury)
        return self._append(writer, records)

    def write_step(
        self, batch: Columns | None, removed: Sequence[bytes], system: Sequence[tuple[bytes, bytes]]
    ) -> int:
        log, writer = self._log, self._writer
        several(removed, "digests")
        several(system, "system values")
        if writer.look_due:
            self._check_free_space()
        try:
            records = _encode_step(log, batch, removed, system, writer)
            if writer.tail + len(records) > writer.limit:
                raise OverflowError
        except OverflowError:
            writer, records = self._encode_slowly(
                partial(_encode_step, log, batch, removed, system),
                urgent=batch is None or stores_nothing(batch.count, batch.set_offsets),
                bury=batch is not None and only_buries(batch.count, batch.set_offsets, batch.flags),
            )
        self._write(writer, writer.tail, records)
        try:
            self._index_step(writer, records, system)
        except BaseException:
            self.fail("the index could not take records that are written")
            raise
        if removed:
            assert isinstance(writer, SegmentWriter), "nothing is written without a segment"
            writer.segment.pinned += _RECORD_BYTES * len(removed)
        return log.seq_next - 1

    def _index_step(self, writer: Writer, records: bytes, system: Sequence[tuple[bytes, bytes]]) -> None:
        """Put a step that is written at the tail into the system table and the index."""
        log, handle, tail = self._log, writer.handle, writer.tail
        seq = log.step_last = log.seq_next
        at = _HEAD_BYTES + len(log.steps_dropped)
        head = records[_RECORD_BYTES + len(HEAD_NAME) : at]
        log.system[HEAD_DIGEST] = SystemValue(seq, handle, tail, at, HEAD_NAME, head)
        for name, value in system:
            seq += 1
            length = _RECORD_BYTES + len(name) + len(value)
            log.system[system_digest(name)] = SystemValue(seq, handle, tail + at, length, name, value)
            at += length
        log.seq_next = seq + 1 + self._index(handle, tail + at, memoryview(records)[at:])
        writer.tail = tail + len(records)

    def write_records(self, encode: Callable[[Writer], bytes]) -> int:
        """Append the records that ``encode`` makes for a writer's tail; returns the last one's ticket."""
        writer, records = self._encode(encode)
        return self._append(writer, records)

    def write_removals(self, digests: Sequence[bytes]) -> int:
        """Append a record of removal for each of one or more digests. These may use the reserve."""
        gone, seq = [(digest, b"", b"") for digest in digests], self._log.seq_next
        writer, records = self._encode(
            lambda writer: writer.codec.encode_many(writer.tail, seq, gone, 0, segment.FLAG_REMOVED),
            urgent=True,
        )
        ticket = self._append(writer, records)
        writer.segment.pinned += len(records)
        return ticket

    def write_system(self, digest: bytes, name: bytes, value: bytes) -> int:
        """Append a value of the system table. It may use the reserve."""
        log = self._log
        seq = log.seq_next
        flags = system_flags(value)
        writer, record = self._encode(
            lambda writer: writer.codec.encode(writer.tail, seq, digest, name, value, 0, flags), urgent=True
        )
        self._write(writer, writer.tail, record)
        log.system[digest] = SystemValue(seq, writer.handle, writer.tail, len(record), name, value)
        writer.tail += len(record)
        log.seq_next = seq + 1
        return seq

    def _append(self, writer: Writer, records: bytes) -> int:
        """Write records at the tail, all or none, and index them; returns the last one's ticket."""
        log = self._log
        if not records:
            return log.seq_next - 1
        tail = writer.tail
        self._write(writer, tail, records)
        try:
            written = self._index(writer.handle, tail, records)
        except BaseException:
            self.fail("the index could not take records that are written")
            raise
        writer.tail = tail + len(records)
        log.seq_next += written
        return log.seq_next - 1

    def _write(self, writer: Writer, tail: int, records: bytes) -> None:
        """Write records at the tail, all or none. The caller moves the tail."""
        try:
            taken = writer.write_at(records, tail)
            if taken != len(records):
                writer.finish(records, taken)
        except OSError as error:
            assert isinstance(writer, SegmentWriter), "nothing is written without a segment"
            refused = writer.roll_back(error)
            if isinstance(refused, StorageFailed):
                self.fail(str(refused))
            try:
                raise refused from error
            finally:
                # The variable would form a cycle with the traceback, which holds the records.
                del refused

    # Room.

    def _encode(
        self, encode: Callable[[Writer], bytes], *, urgent: bool = False
    ) -> tuple[SegmentWriter, bytes]:
        """Encode records for a segment that has room for them. Returns its writer and the records."""
        writer = self._writer
        if writer.look_due:
            self._check_free_space()
        if isinstance(writer, SegmentWriter):
            with suppress(OverflowError):
                records = encode(writer)
                if writer.tail + len(records) <= writer.limit:
                    return writer, records
        return self._encode_slowly(encode, urgent=urgent)

    def _encode_slowly(
        self, encode: Callable[[Writer], bytes], *, urgent: bool = False, bury: bool = False
    ) -> tuple[SegmentWriter, bytes]:
        """Encode records after a check of the free space, and begin a new segment if they need one.

        An ``urgent`` write may use the whole reserve. A write of only tombstones (``bury``) may use half.
        """
        if self.is_closed:
            raise StorageFailed("the engine is closed")
        if self.failed is not None:
            raise StorageFailed(f"writes are refused until the engine is opened again: {self.failed}")
        # A trial encoding for an empty segment gives the length, and refuses records that fit nowhere.
        try:
            length = len(encode(self._no_segment))
        except OverflowError as error:
            raise InvalidRequest(f"a number is too large, or a batch reaches 4 GiB: {error}") from error
        free = None if urgent else check_free(self._log, length, self.reserve_bytes // (2 if bury else 1))
        writer = self._writer
        if isinstance(writer, NoSegment) or writer.tail + length > writer.room:
            self.end_segment()
            if self.has_usual_reserve:
                # The disk may have been enlarged.
                self.reserve_bytes = max(self.reserve_bytes, usual_reserve(self._log, self.segment_bytes_max))
            room = max(segment_bytes_for(self._log, self.segment_bytes_max), DATA_START + length)
            writer = self._writer = SegmentWriter.create(self._log, kind=LOG, room=room)
        if free is not None:
            self._set_limit(writer, writer.tail + length, free - length)
        return writer, encode(writer)

    def _check_free_space(self) -> None:
        """Check the free disk space again. The first write after each sync does this."""
        writer = self._writer
        assert isinstance(writer, SegmentWriter), "only segments are synced"
        writer.look_due = False
        self._set_limit(writer, writer.tail, self._log.free_bytes(1 << 62))

    def _set_limit(self, writer: SegmentWriter, tail: int, free: int) -> None:
        # A check of the free space costs a system call. The next one is due when an eighth of it is used.
        writer.limit = min(writer.room, tail + max(0, free - self.reserve_bytes) // 8)

    # Syncs and ends.

    def mark_synced(self, covered: Collection[SegmentWriter]) -> None:
        """Note in the active segment how far it is durable, if a sync has covered it."""
        active = self._writer
        if self.failed is None and isinstance(active, SegmentWriter) and active in covered:
            active.look_due = True
            # Without a mark the next open would take rot in the last records for a torn write.
            try:
                active.write_mark()
            except StorageFailed as failure:
                self.fail(str(failure))

    def end_segment(self) -> None:
        """End the active segment, if there is one. The next write begins a new segment."""
        writer = self._writer
        if not isinstance(writer, SegmentWriter):
            return
        made = writer.segment
        made.end = made.size = writer.tail
        # A LOG segment has every number from its first on, each in one record.
        records = self._log.seq_next - made.header.seq_first
        if records:
            made.note(records, made.header.seq_first, self._log.seq_next - 1)
        self._writer = self._no_segment
        self._log.seal(writer)

    def fail(self, reason: str) -> None:
        """Refuse writes from now on."""
        if self.failed is None:
            self.failed = reason
        self._no_segment.limit = -1
        if isinstance(self._writer, SegmentWriter):
            self._writer.limit = -1
            self._writer.look_due = False

    def close(self) -> None:
        self.is_closed = True
        self.fail("the engine is closed")
        self._writer = self._no_segment
