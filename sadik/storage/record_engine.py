"""The base class of all engines except the log. It handles batches, tickets, counts and failures.

``RecordEngine`` turns the contract of ``engine.py`` into a few operations on records: fetch them, apply
changes, and walk in order. A ``RecordStore`` (``record_store.py``) performs them: on objects for
``MemoryEngine``, and on bytes for ``KeyValueEngine``.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Final

from sadik.arguments import several
from sadik.errors import CorruptRecord, InvalidRequest, StorageFailed
from sadik.kernels import segment
from sadik.kernels.buffers import Buffer
from sadik.storage.engine import (
    ABSENT,
    DIGEST_BYTES,
    ERROR,
    NAME_BYTES_MAX,
    STORED,
    VALUE_BYTES_MAX,
    Columns,
    Entry,
    PackedScan,
    ReadBatch,
    Statistics,
    SyncRequest,
)
from sadik.storage.record_store import Record, RecordStore, Unreadable

SYSTEM_NAME_BYTES_MAX: Final = 255
LAST_DIGEST: Final = b"\xff" * DIGEST_BYTES
_SWEEP_ENTRIES: Final = 128


class RecordEngine:
    """Implements ``Engine`` on a ``RecordStore``.

    All private names are mangled, because users' engines inherit from this class and choose their own.

    Attributes:
        change_watchers: Each is called with the digests that a write is about to change.
    """

    def __init__(self, store: RecordStore) -> None:
        self.change_watchers: list[Callable[[Sequence[bytes]], None]] = []
        self.__store = store
        self.__ticket = 0
        self.__durable = 0
        self.__closed = False
        self.__sweep_from = b""
        self.__sweep_found = False
        self.__sweep_over = True

    def __fetch_live(self, digests: Iterable[bytes]) -> Iterator[Record | Unreadable | None]:
        """Fetch records, and give None for those of retired spaces."""
        for record in self.__store.fetch(digests):
            yield (
                None
                if isinstance(record, Record) and self.__store.spaces.is_garbage(record.space)
                else record
            )

    def read_batch(self, count: int, digests: Buffer, bytes_max: int = VALUE_BYTES_MAX) -> ReadBatch:
        self.__check_open()
        raw = bytes(_items(digests, count, DIGEST_BYTES, "digests"))
        keys = (raw[start : start + DIGEST_BYTES] for start in range(0, len(raw), DIGEST_BYTES))
        status, data, offsets = bytearray(), bytearray(), [0]
        for record in self.__fetch_live(keys):
            if isinstance(record, Record):
                if status and len(data) + len(record.value) > bytes_max:
                    break
                status.append(STORED)
                data += record.value
            else:
                status.append(ABSENT if record is None else ERROR)
            offsets.append(len(data))
        return ReadBatch(len(status), status, data, bytearray(struct.pack(f"<{len(offsets)}q", *offsets)))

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
        self.__check_writable()
        arrays = (digests, names, name_starts, name_lengths, values, value_offsets, spaces, flags)
        return self.__write(_unpack_changes(count, *arrays))

    def write_step(
        self, batch: Columns | None, removed: Sequence[bytes], system: Sequence[tuple[bytes, bytes]]
    ) -> int:
        self.__check_writable()
        changes = []
        if batch is not None:
            changes = _unpack_changes(
                batch.count, batch.digests, batch.data, batch.name_starts, batch.name_lengths, batch.sets,
                batch.set_offsets, batch.spaces, batch.flags,
            )  # fmt: skip
        changes += [(_checked_digest(digest), None) for digest in several(removed, "digests")]
        values = [(_system_name(name), _bytes(value)) for name, value in several(system, "system values")]
        self.__notify_watchers(changes)
        self.__store.apply_step(changes, values)
        return self.__next_ticket()

    def get(self, digest: Buffer) -> bytes | None:
        self.__check_open()
        (record,) = self.__fetch_live([_checked_digest(digest)])
        if isinstance(record, Unreadable):
            raise CorruptRecord(f"{bytes(digest).hex()}: {record.reason}")
        return None if record is None else record.value

    def put(self, digest: Buffer, name: Buffer, value: Buffer, space: int = 0, flags: int = 0) -> int:
        self.__check_writable()
        return self.__write(
            [(_checked_digest(digest), _checked_record(space, flags, _bytes(name), _bytes(value)))]
        )

    def get_many(self, digests: Sequence[bytes]) -> list[bytes | None]:
        self.__check_open()
        values: list[bytes | None] = []
        keys = [_checked_digest(digest) for digest in several(digests, "digests")]
        for digest, record in zip(keys, self.__fetch_live(keys), strict=True):
            if isinstance(record, Unreadable):
                raise CorruptRecord(f"{digest.hex()}: {record.reason}")
            values.append(None if record is None else record.value)
        return values

    def put_many(self, items: Sequence[tuple[bytes, bytes, bytes]], space: int = 0) -> int:
        self.__check_writable()
        return self.__write(
            [
                (_checked_digest(digest), _checked_record(space, 0, _bytes(name), _bytes(value)))
                for digest, name, value in several(items, "items")
            ]
        )

    def remove(self, digest: Buffer) -> int:
        return self.remove_many([_bytes(digest)])

    def remove_many(self, digests: Sequence[bytes]) -> int:
        self.__check_writable()
        return self.__write([(_checked_digest(digest), None) for digest in several(digests, "digests")])

    def entries(self, digests: bytes, bytes_max: int = VALUE_BYTES_MAX) -> list[Entry]:
        self.__check_open()
        keys = [digests[offset : offset + DIGEST_BYTES] for offset in range(0, len(digests), DIGEST_BYTES)]
        entries: list[Entry] = []
        for digest, record in zip(keys, self.__fetch_live(keys), strict=True):
            if bytes_max <= 0:
                break
            if isinstance(record, Record):
                entries.append(Entry(digest, *record))
                bytes_max -= len(record.value)
            elif record is not None:
                entries.append(Entry(digest, 0, 0, b"", None))
        return entries

    def entries_with_garbage(self, digests: Sequence[bytes]) -> list[Entry]:
        """Return the entries of some keys as ``scan`` shows them, including those of retired spaces."""
        self.__check_open()
        return [
            Entry(digest, *record) if isinstance(record, Record) else Entry(digest, 0, 0, b"", None)
            for digest, record in zip(digests, self.__store.fetch(digests), strict=True)
            if record is not None
        ]

    def scan(
        self, after: bytes, stop: bytes, count: int, bytes_max: int = VALUE_BYTES_MAX, space: int = 0
    ) -> list[Entry]:
        self.__check_open()
        if count < 1:
            raise InvalidRequest(f"count must be at least 1, not {count}")
        if space and (self.__store.spaces.is_garbage(space) or not self.__store.spaces.has_records(space)):
            return []
        return self.__store.walk(after, stop, count, bytes_max, space)

    def scan_packed(
        self,
        after: bytes,
        stop: bytes,
        count: int,
        bytes_max: int,
        without: Collection[int] = (),
        dead: bool | None = None,
    ) -> PackedScan:
        last, bytes_left, unreadable = stop, bytes_max, 0
        digests, names, values = [], [], []
        entries = self.scan(after, stop, count, bytes_max)
        for last, space, flags, name, value in entries:
            if space in without or self.__store.spaces.is_garbage(space):
                continue
            if value is None:
                unreadable += 1
                continue
            if dead is not None and dead != bool(flags & segment.FLAG_DEAD):
                continue
            digests.append(last)
            names.append(name)
            values.append(value)
            bytes_left -= len(name) + len(value)
            if bytes_left <= 0:
                break
        else:
            # A page may end early anywhere; only an empty one is the end.
            if len(entries) < count and not self.scan(last, stop, 1):
                last = stop
        name_lengths, value_lengths = (
            struct.pack(f"={len(digests)}I", *map(len, column)) for column in (names, values)
        )
        return PackedScan(
            *(len(digests), b"".join(digests), name_lengths, value_lengths),
            *(b"".join(names), b"".join(values), last, unreadable),
        )

    def count(self, space: int) -> int:
        self.__check_open()
        return self.__store.spaces.keys(space)

    def count_bytes(self, space: int) -> int:
        self.__check_open()
        return self.__store.spaces.bytes(space)

    def spaces(self) -> list[int]:
        self.__check_open()
        return self.__store.spaces.known()

    def declare_spaces(self, live: Sequence[int]) -> None:
        self.__check_open()
        self.__store.spaces.declare(live)
        self.__restart_sweep()

    def retire(self, space: int) -> None:
        self.__check_open()
        self.__store.spaces.retire(space)
        self.__restart_sweep()

    def retire_keys(self, space: int, digests: Sequence[bytes]) -> None:
        self.__check_writable()
        keys = several(digests, "digests")
        fetched = zip(keys, self.__store.fetch(keys), strict=True)
        self.__write(
            [(key, None) for key, record in fetched if isinstance(record, Record) and record.space == space]
        )

    def system_put(self, name: bytes, value: bytes) -> int:
        self.__check_writable()
        self.__store.apply_system(_system_name(name), _bytes(value))
        return self.__next_ticket()

    def system_items(self) -> Iterator[tuple[bytes, bytes]]:
        self.__check_open()
        return iter(self.__store.system())

    @property
    def losses(self) -> int:
        return self.__store.losses

    def is_rotten(self, digest: bytes) -> bool:
        return isinstance(next(iter(self.__store.fetch([digest]))), Unreadable)

    @property
    def in_doubt(self) -> bool:
        return False

    def accept_loss(self) -> int:
        return self.__durable

    @property
    def durable_ticket(self) -> int:
        return self.__durable if self.__store.needs_flush else self.__ticket

    def sync(self) -> None:
        self.__check_writable()
        request = self.sync_begin()
        if request is None:
            return
        try:
            request.run()
        except OSError as error:
            self.sync_done(request, error)
            raise StorageFailed(f"sync failed: {error}", maybe_applied=True) from error
        self.sync_done(request, None)

    def sync_begin(self) -> SyncRequest | None:
        self.__check_open()
        if self.durable_ticket >= self.__ticket or self.__store.failure is not None:
            return None
        return SyncRequest(self.__ticket, self.__store.flush)

    def sync_done(self, request: SyncRequest, error: OSError | None) -> None:
        if error is not None:
            self.__store.failure = f"sync failed: {error}"
        elif self.__store.failure is None:
            self.__durable = max(self.__durable, request.ticket)

    @property
    def refuses_writes(self) -> bool:
        """Whether a write or a sync has failed. Nothing is written any more until the next open."""
        return self.__store.failure is not None

    @property
    def wants_sync(self) -> bool:
        return False

    def maintain(self, bytes_max: int) -> bool:
        """Remove records of retired spaces, in rounds through all keys until a round finds none.

        A record that cannot be read is left alone, so garbage may remain.
        """
        self.__check_open()
        walked = 0
        while walked < bytes_max and not self.__sweep_over and self.__store.failure is None:
            entries = self.__store.walk(self.__sweep_from, LAST_DIGEST, _SWEEP_ENTRIES, bytes_max - walked)
            garbage = [
                (entry.digest, None)
                for entry in entries
                if entry.value is not None and self.__store.spaces.is_garbage(entry.space)
            ]
            if garbage:
                self.__write(garbage)
                self.__sweep_found = True
            if entries:
                self.__sweep_from = entries[-1].digest
            else:
                self.__sweep_over = not self.__sweep_found
                self.__sweep_from, self.__sweep_found = b"", False
            walked += sum(DIGEST_BYTES + len(entry.name) + len(entry.value or b"") for entry in entries)
        return not self.__sweep_over and self.__store.failure is None

    def has_room(self) -> bool:
        return self.__store.has_room()

    def statistics(self) -> Statistics:
        self.__check_open()
        return self.__store.statistics()

    def close(self) -> None:
        """Sync, and release all resources even if the sync fails. A second call does nothing."""
        if self.__closed:
            return
        try:
            if self.__store.failure is None:
                self.sync()
        finally:
            self.__closed = True
            self.__store.release()

    def __restart_sweep(self) -> None:
        self.__sweep_from, self.__sweep_found, self.__sweep_over = b"", False, False

    def __write(self, changes: Sequence[tuple[bytes, Record | None]]) -> int:
        if not changes:
            return self.__ticket
        self.__notify_watchers(changes)
        self.__store.apply(changes)
        return self.__next_ticket()

    def __notify_watchers(self, changes: Sequence[tuple[bytes, Record | None]]) -> None:
        for watcher in self.change_watchers:
            watcher([digest for digest, _ in changes])

    def __next_ticket(self) -> int:
        self.__ticket += 1
        return self.__ticket

    def __check_open(self) -> None:
        if self.__closed:
            raise StorageFailed("the engine is closed")

    def __check_writable(self) -> None:
        self.__check_open()
        if self.__store.failure is not None:
            raise StorageFailed(f"writes are disabled until the engine is reopened: {self.__store.failure}")


def _unpack_changes(
    count: int,
    digests: Buffer,
    names: Buffer,
    name_starts: Buffer,
    name_lengths: Buffer,
    values: Buffer,
    value_offsets: Buffer,
    spaces: Buffer,
    flags: Buffer,
) -> list[tuple[bytes, Record | None]]:
    """Unpack the arrays of ``write_batch`` into pairs of digest and record."""
    raw_digests = bytes(_items(digests, count, DIGEST_BYTES, "digests"))
    starts = _items(name_starts, count, 8, "name_starts").cast("q")
    lengths = _items(name_lengths, count, 8, "name_lengths").cast("q")
    offsets = _items(value_offsets, count + 1, 8, "value_offsets").cast("q")
    space_of = _items(spaces, count, 4, "spaces").cast("I")
    flags_of = _items(flags, count, 1, "flags")
    raw_names, raw_values = _bytes_view(names), _bytes_view(values)
    changes: list[tuple[bytes, Record | None]] = []
    for i in range(count):
        if offsets[i] == offsets[i + 1]:
            continue
        name = _slice(raw_names, starts[i], starts[i] + lengths[i], "names")
        value = _slice(raw_values, offsets[i], offsets[i + 1], "values")
        digest = raw_digests[DIGEST_BYTES * i : DIGEST_BYTES * (i + 1)]
        changes.append((digest, _checked_record(space_of[i], flags_of[i], name, value)))
    return changes


def _system_name(name: bytes) -> bytes:
    if not 1 <= len(name) <= SYSTEM_NAME_BYTES_MAX:
        raise InvalidRequest(f"metadata name must be 1 to {SYSTEM_NAME_BYTES_MAX} bytes, not {len(name)}")
    return _bytes(name)


def _bytes_view(source: Buffer) -> memoryview:
    return memoryview(source).cast("B")


def _bytes(source: Buffer) -> bytes:
    # The memoryview refuses an integer, which bytes() would turn into zeros.
    return source if type(source) is bytes else bytes(memoryview(source))


def _items(source: Buffer, count: int, size: int, name: str) -> memoryview:
    """The bytes of ``count`` items."""
    view = _bytes_view(source)
    if count < 0:
        raise InvalidRequest(f"count must be at least 0, not {count}")
    if len(view) < count * size:
        raise InvalidRequest(f"{name} has {len(view)} bytes, but {count * size} are needed")
    return view[: count * size]


def _slice(view: memoryview, start: int, stop: int, name: str) -> bytes:
    if not 0 <= start <= stop <= len(view):
        raise InvalidRequest(
            f"slice {start} to {stop} is out of bounds for {name}, which has {len(view)} bytes"
        )
    return bytes(view[start:stop])


def _checked_digest(digest: Buffer) -> bytes:
    raw = _bytes(digest)
    if len(raw) != DIGEST_BYTES:
        raise InvalidRequest(f"a digest must be {DIGEST_BYTES} bytes, not {len(raw)}")
    return raw


def _checked_record(space: int, flags: int, name: bytes, value: bytes) -> Record:
    if not 0 <= space < 1 << 32:
        raise InvalidRequest(f"space must be a uint32, not {space}")
    if flags not in (0, segment.FLAG_DEAD):
        raise InvalidRequest(f"flags must be 0 or {segment.FLAG_DEAD}, not {flags}")
    if len(name) > NAME_BYTES_MAX:
        raise InvalidRequest(f"name must be at most {NAME_BYTES_MAX} bytes, not {len(name)}")
    if len(value) > VALUE_BYTES_MAX:
        raise InvalidRequest(f"value must be at most {VALUE_BYTES_MAX} bytes, not {len(value)}")
    return Record(space, flags, name, value)
