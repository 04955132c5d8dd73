"""The log engine's write path: appends records to the active segment.

``LogEngine`` calls the ``Appender``, which chooses the segment, checks the free disk space, rolls failed
writes back, and updates the index. Each write returns a *ticket*, the sequence number of its last record. A
*step* is an atomic write batch (``steps.py``). The *reserve* is disk space that ordinary writes must leave
free (``reserve.py``).

The fast path only compares the new tail with ``writer.limit``. ``_encode_slowly`` handles everything beyond
that limit: a full segment, a due check of the free space, and a failed or closed engine.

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


def _encode_record(seq: int, fields: tuple[Any, ...], writer: Writer) -> bytes:
    return writer.codec.encode(writer.tail, seq, *fields)


def _encode_batch(seq: int, arrays: tuple[Any, ...], writer: Writer) -> bytes:
    return writer.codec.encode_batch(writer.tail, seq, *arrays)


def _encode_step(
    log: Log,
    batch: Columns | None,
    removed: Sequence[bytes],
    system: Sequence[tuple[bytes, bytes]],
    writer: Writer,
) -> bytes:
    """Encode the records of the next step for the tail of ``writer``, in the order of ``steps.py``."""
    codec = writer.codec
    start = writer.tail + _HEAD_BYTES + len(log.steps_dropped)
    seq = log.seq_next + 1
    parts = []
    offset = start
    for name, value in system:
        flags = system_flags(value) | segment.FLAG_STEP
        parts.append(codec.encode(offset, seq, system_digest(name), name, value, 0, flags))
        offset += len(parts[-1])
        seq += 1
    if batch is not None:
        records = codec.encode_batch(
            offset, seq, batch.count, batch.digests, batch.data, batch.name_starts, batch.name_lengths,
            batch.sets, batch.set_offsets, batch.spaces, batch.flags, True,
        )  # fmt: skip
        parts.append(records)
        if removed and records:
            seq = codec.scan(records, offset, offset + len(records)).seq_next
        offset += len(records)
    if removed:
        removals = [(digest, b"", b"") for digest in removed]
        parts.append(codec.encode_many(offset, seq, removals, 0, segment.FLAG_REMOVED | segment.FLAG_STEP))
        offset += len(parts[-1])
    crc = 0
    for part in parts:
        crc = segment.crc32c(part, crc)
    head = HEAD.pack(log.step_last, offset - start, crc) + log.steps_dropped
    parts.insert(0, codec.encode(writer.tail, log.seq_next, HEAD_DIGEST, HEAD_NAME, head, 0, _HEAD_FLAGS))
    return b"".join(parts)


class Appender:
    """Writes records at the tail of the active segment, all or none, and adds them to the index.

    Attributes:
        segment_bytes_max, reserve_bytes: See the properties of ``LogEngine`` with these names.
        failed: The reason why writes are rejected; None while they are accepted.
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

    def write_record(self, digest: Buffer, name: Buffer, value: Buffer, space: int, flags: int) -> int:
        writer = self._writer
        if writer.needs_space_check:
            self._check_free_space()
        tail, seq = writer.tail, self._log.seq_next
        try:
            record = writer.codec.encode(tail, seq, digest, name, value, space, flags)
            if tail + len(record) > writer.limit:
                raise OverflowError
        except OverflowError:
            fields = digest, name, value, space, flags
            writer, record = self._encode_slowly(partial(_encode_record, seq, fields))
        return self._append(writer, record)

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
        if writer.needs_space_check:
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
        if writer.needs_space_check:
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
            self.fail("the index could not be updated after a write")
            raise
        if removed:
            assert isinstance(writer, SegmentWriter), "a write requires an active segment"
            writer.segment.pinned += _RECORD_BYTES * len(removed)
        return log.seq_next - 1

    def _index_step(self, writer: Writer, records: bytes, system: Sequence[tuple[bytes, bytes]]) -> None:
        """Add a step that has just been written at the tail to the system table and the index."""
        log, handle, tail = self._log, writer.handle, writer.tail
        seq = log.step_last = log.seq_next
        offset = _HEAD_BYTES + len(log.steps_dropped)
        head = records[_RECORD_BYTES + len(HEAD_NAME) : offset]
        log.system[HEAD_DIGEST] = SystemValue(seq, handle, tail, offset, HEAD_NAME, head)
        for name, value in system:
            seq += 1
            length = _RECORD_BYTES + len(name) + len(value)
            log.system[system_digest(name)] = SystemValue(seq, handle, tail + offset, length, name, value)
            offset += length
        log.seq_next = seq + 1 + self._index(handle, tail + offset, memoryview(records)[offset:])
        writer.tail = tail + len(records)

    def write_records(self, encode: Callable[[Writer], bytes]) -> int:
        """Append the records that ``encode`` makes for a writer's tail; returns the last one's ticket."""
        writer, records = self._encode(encode)
        return self._append(writer, records)

    def write_removals(self, digests: Sequence[bytes]) -> int:
        """Append a removal record for each of one or more digests. These may use the reserve."""
        removals, seq = [(digest, b"", b"") for digest in digests], self._log.seq_next
        writer, records = self._encode(
            lambda writer: writer.codec.encode_many(writer.tail, seq, removals, 0, segment.FLAG_REMOVED),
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
            self.fail("the index could not be updated after a write")
            raise
        writer.tail = tail + len(records)
        log.seq_next += written
        return log.seq_next - 1

    def _write(self, writer: Writer, tail: int, records: bytes) -> None:
        """Write records at the tail, all or none. The caller moves the tail."""
        try:
            written = writer.write_at(records, tail)
            if written != len(records):
                writer.finish(records, written)
        except OSError as error:
            assert isinstance(writer, SegmentWriter), "a write requires an active segment"
            refused = writer.roll_back(error)
            if isinstance(refused, StorageFailed):
                self.fail(str(refused))
            try:
                raise refused from error
            finally:
                # The variable would form a cycle with the traceback, which holds the records.
                del refused

    # Segment capacity and disk space.

    def _encode(
        self, encode: Callable[[Writer], bytes], *, urgent: bool = False
    ) -> tuple[SegmentWriter, bytes]:
        """Encode records for a segment that has room for them. Returns its writer and the records."""
        writer = self._writer
        if writer.needs_space_check:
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
            raise StorageFailed(f"writes are disabled until the engine is reopened: {self.failed}")
        # A trial encoding for an empty segment gives the length, and rejects records too large for any
        # segment.
        try:
            length = len(encode(self._no_segment))
        except OverflowError as error:
            raise InvalidRequest(
                f"an argument is out of range, or the batch is 4 GiB or larger: {error}"
            ) from error
        free = None if urgent else check_free(self._log, length, self.reserve_bytes // (2 if bury else 1))
        writer = self._writer
        if isinstance(writer, NoSegment) or writer.tail + length > writer.capacity:
            self.end_segment()
            if self.has_usual_reserve:
                # The disk may have been enlarged.
                self.reserve_bytes = max(self.reserve_bytes, usual_reserve(self._log, self.segment_bytes_max))
            capacity = max(segment_bytes_for(self._log, self.segment_bytes_max), DATA_START + length)
            writer = self._writer = SegmentWriter.create(self._log, kind=LOG, capacity=capacity)
        if free is not None:
            self._set_limit(writer, writer.tail + length, free - length)
        return writer, encode(writer)

    def _check_free_space(self) -> None:
        """Check the free disk space again. The first write after each sync does this."""
        writer = self._writer
        assert isinstance(writer, SegmentWriter), "only segments are synced"
        writer.needs_space_check = False
        self._set_limit(writer, writer.tail, self._log.free_bytes(1 << 62))

    def _set_limit(self, writer: SegmentWriter, tail: int, free: int) -> None:
        # A check of the free space costs a system call, so the next one is due only when an eighth of that
        # space is used.
        writer.limit = min(writer.capacity, tail + max(0, free - self.reserve_bytes) // 8)

    # Syncing, sealing and failure.

    def mark_synced(self, covered: Collection[SegmentWriter]) -> None:
        """Append a sync mark to the active segment, if the finished sync has covered it."""
        active = self._writer
        if self.failed is None and isinstance(active, SegmentWriter) and active in covered:
            active.needs_space_check = True
            # Without a mark, the next open would mistake corruption of the last records for a torn write.
            try:
                active.write_mark()
            except StorageFailed as failure:
                self.fail(str(failure))

    def end_segment(self) -> None:
        """End the active segment, if there is one. The next write begins a new segment."""
        writer = self._writer
        if not isinstance(writer, SegmentWriter):
            return
        ended = writer.segment
        ended.end = ended.size = writer.tail
        # A LOG segment has exactly one record for each sequence number from its first on.
        records = self._log.seq_next - ended.header.seq_first
        if records:
            ended.note(records, ended.header.seq_first, self._log.seq_next - 1)
        self._writer = self._no_segment
        self._log.seal(writer)

    def fail(self, reason: str) -> None:
        """Refuse writes from now on."""
        if self.failed is None:
            self.failed = reason
        self._no_segment.limit = -1
        if isinstance(self._writer, SegmentWriter):
            self._writer.limit = -1
            self._writer.needs_space_check = False

    def close(self) -> None:
        self.is_closed = True
        self.fail("the engine is closed")
        self._writer = self._no_segment
