"""The base class of engines on top of an ordered key-value store, such as SQLite or LMDB.

A subclass implements six methods. ``Tables`` adds the lock, checksums, counts, the index of each space, and
the handling of a full or failed disk. The first byte of a key names one of five tables:

* ``r``, digest: CRC-32, space, flags, length of the name, name, value.
* ``m``, space, digest: nothing. It lists the digests of each space.
* ``c``, space: its keys, records and bytes.
* ``s``, name: a system value.
* ``fformat``: the version of this layout.

The CRC-32 covers the digest and the record. A record that fails it is an error, never absent.
"""

from __future__ import annotations

import errno
import os
import struct
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from typing import Final, Self
from zlib import crc32

from sadik.env.files import Files, Lock
from sadik.errors import CorruptRecord, SadikError, StorageError, StorageFailed, StorageFull, WrongFormat
from sadik.kernels import segment
from sadik.storage.engine import DIGEST_BYTES, Entry, Statistics
from sadik.storage.installed import EngineSetup
from sadik.storage.log_directory import lock_directory, sync_parent_directories
from sadik.storage.log_files import DISK_FULL_ERRNOS
from sadik.storage.record_engine import SYSTEM_NAME_BYTES_MAX, RecordEngine
from sadik.storage.record_store import Record, RecordStore, Unreadable, footprint
from sadik.storage.spaces import Footprint, SpaceCount, Spaces

FORMAT_VERSION: Final = 2
"""Version 1 has the same records, but predates the spaces for elements (``log_directory``)."""
RECORDS: Final = b"r"
MEMBERS: Final = b"m"
COUNTS: Final = b"c"
SYSTEM: Final = b"s"
METADATA: Final = b"f"

RecordReader = Callable[[bytes], bytes | None]

_FORMAT_KEY: Final = METADATA + b"format"
# CRC-32 of digest and all that follows it, space, flags, length of the name.
_HEADER: Final = struct.Struct("<IIBI")
_CHECKED_HEADER: Final = struct.Struct("<IBI")
_COUNT: Final = struct.Struct("<QQQ")
_SPACE: Final = struct.Struct(">I")
_TABLE_END: Final = b"\xff" * SYSTEM_NAME_BYTES_MAX
_MARGIN_BYTES: Final = 1 << 20
_DISK_FULL_TEXTS: Final = tuple(os.strerror(code) for code in DISK_FULL_ERRNOS)


class KeyValueEngine(RecordEngine, ABC):
    """A storage engine made of ``connect``, ``read``, ``walk``, ``write``, ``flush`` and ``disconnect``.

    Keys have 2 to 256 bytes, and are ordered as Python orders bytes. A value may be empty. The methods may
    raise any exception. Only ``flush`` is called on another thread.

    A subclass may use any private name. The inherited public names are reserved.
    """

    def __init__(self, tables: Tables | None = None) -> None:
        """Make an engine that is not open yet. Only Sadik's own engines pass ``tables``."""
        self.__tables = tables or Tables(self)
        super().__init__(self.__tables)

    # A subclass implements these six methods.

    @abstractmethod
    def connect(self, directory: str) -> None:
        """Open or create the store. The directory exists and is locked."""

    @abstractmethod
    def read(self, key: bytes) -> bytes | None:
        """The value of a key, or None if the key is absent."""

    @abstractmethod
    def walk(self, first: bytes, last: bytes) -> Iterable[tuple[bytes, bytes]]:
        """The keys from ``first`` to ``last``, both included, in order and with their values.

        Yield them lazily, because the caller often takes only a few. It may read meanwhile, but not write.
        """

    @abstractmethod
    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Store each value, and remove each key whose value is None. Such a key may be absent.

        The changes must be atomic, even after an exception or a crash. When the call returns, they must
        survive a crash of the process. A power cut may lose the latest writes, but must leave a prefix of all
        writes.
        """

    @abstractmethod
    def flush(self) -> None:
        """Make all earlier writes survive a power cut. Runs on another thread, concurrently with writes."""

    @abstractmethod
    def disconnect(self) -> None:
        """Close the store."""

    @classmethod
    def open_for(cls, setup: EngineSetup) -> Self:
        """Open or create the engine in a directory, which stays locked until ``close``.

        Raises:
            DirectoryLocked: Another engine has it open.
            WrongFormat: It has a newer format; nothing was changed.
            StorageError: The store cannot be opened.
        """
        engine = cls()
        if not hasattr(engine, "change_watchers"):
            # The constructor of the subclass has not called this one.
            KeyValueEngine.__init__(engine)
        engine.__tables.open(setup)
        return engine


class Tables(RecordStore):
    """Stores records in the five tables, through the six methods of an engine.

    It is a separate object, so that none of its names can collide with those of a user's engine.
    """

    _name: str
    _directory: str
    _files: Files
    _lock: Lock

    def __init__(self, engine: KeyValueEngine, *, needs_flush: bool = True) -> None:
        super().__init__(needs_flush=needs_flush)
        self._engine = engine
        self._corrupt: dict[bytes, int] = {}

    def open(self, setup: EngineSetup) -> None:
        """Lock the directory and connect the engine. Raises as ``KeyValueEngine.open_for``."""
        self._name, self._files = setup.name, setup.files
        self._directory = directory = os.path.abspath(setup.directory)
        self._lock = lock_directory(self._files, directory)
        with ExitStack() as undo:
            undo.callback(self._lock.release)
            try:
                self._engine.connect(directory)
                undo.callback(self._engine.disconnect)
                self._check_format()
                rows = self._table(COUNTS)
                self.spaces = Spaces(
                    {_SPACE.unpack(key)[0]: SpaceCount(*_COUNT.unpack(row)) for key, row in rows}
                )
                # The last process may have died before a sync, and everything readable after an open must be
                # durable.
                self._engine.flush()
                self._files.sync_directory(directory)
                sync_parent_directories(self._files, directory)
            except SadikError:
                raise
            except Exception as error:
                raise StorageError(f"cannot open {directory}: {self._error_text(error)}") from error
            undo.pop_all()

    def has_room(self) -> bool:
        return not self._is_full(0)

    def statistics(self) -> Statistics:
        live = self.spaces.total(garbage=False)
        return Statistics(
            engine=self._name,
            keys=live.keys,
            stored_bytes=self._stored_bytes(),
            live_bytes=live.bytes,
            index_bytes=0,
            segments=1,
            corrupt_records=len(self._corrupt),
            corrupt_bytes=sum(self._corrupt.values()),
            quarantined_segments=0,
            writable=self.failure is None,
            details={},
        )

    def _stored_bytes(self) -> int:
        """The size of the store's files."""
        size = 0
        for directory, _, names in os.walk(self._directory):
            for name in names:
                # A store may delete files in the background.
                with suppress(OSError):
                    size += os.path.getsize(f"{directory}/{name}")
        return size

    def fetch(self, digests: Iterable[bytes]) -> Iterator[Record | Unreadable | None]:
        with self._record_reader() as read:
            for digest in digests:
                yield self._fetch_one(read, digest)

    def _record_reader(self) -> AbstractContextManager[RecordReader]:
        """Provide a function that reads records by digest. Nothing is written while it is in use."""
        return nullcontext(lambda digest: self._engine.read(RECORDS + digest))

    def _fetch_one(self, read: RecordReader, digest: bytes) -> Record | Unreadable | None:
        try:
            raw = read(digest)
        except Exception as error:  # noqa: BLE001  (each library has errors of its own)
            return self._note_unreadable(digest, 0, self._error_text(error))
        return None if raw is None else self._decode(digest, raw)

    def apply(self, changes: Sequence[tuple[bytes, Record | None]]) -> None:
        self.apply_step(changes, ())

    def apply_system(self, name: bytes, value: bytes) -> None:
        self.apply_step((), [(name, value)])

    def apply_step(
        self, changes: Sequence[tuple[bytes, Record | None]], system: Sequence[tuple[bytes, bytes]]
    ) -> None:
        rows = {SYSTEM + name: value or None for name, value in system}
        draft = self.spaces.draft()
        latest = dict(changes)
        with self._record_reader() as read:
            footprints = [_footprint_of(read, digest) for digest in latest]
        for (digest, record), before in zip(latest.items(), footprints, strict=True):
            if before is not None:
                draft.drop(before)
                if record is None or record.space != before.space:
                    rows[MEMBERS + _SPACE.pack(before.space) + digest] = None
            rows[RECORDS + digest] = None if record is None else _encode(digest, record)
            if record is not None:
                draft.add(footprint(record))
                if before is None or record.space != before.space:
                    rows[MEMBERS + _SPACE.pack(record.space) + digest] = b""
        for space, count in draft.changed(self.spaces):
            # A damaged header may name a space that has not counted the record.
            rows[COUNTS + _SPACE.pack(space)] = _COUNT.pack(*(max(0, number) for number in count))
        self._commit(rows)
        self.spaces = draft
        for digest, _ in changes:
            self._corrupt.pop(digest, None)

    def _commit(self, rows: Mapping[bytes, bytes | None]) -> None:
        try:
            self._engine.write(rows)
        except StorageFull:
            raise
        except Exception as error:
            # A library may report a write that a full disk cut short as "Input/output error".
            size = sum(len(value) for value in rows.values() if value)
            if any(words in str(error) for words in _DISK_FULL_TEXTS) or self._is_full(size):
                raise StorageFull(f"no disk space for the write: {self._error_text(error)}") from error
            self.failure = self._error_text(error)
            raise StorageFailed(f"write failed: {self.failure}", maybe_applied=True) from error

    def walk(self, after: bytes, stop: bytes, count: int, bytes_max: int, space: int = 0) -> list[Entry]:
        entries: list[Entry] = []
        prefix = MEMBERS + _SPACE.pack(space) if space else RECORDS
        if after >= stop:
            return entries
        try:
            for key, raw in self._engine.walk(prefix + after + b"\0", prefix + stop):
                digest = key[len(prefix) :]
                record = next(self.fetch([digest])) if space else self._decode(digest, raw)
                if isinstance(record, Record):
                    entries.append(Entry(digest, *record))
                    bytes_max -= len(record.value)
                elif record is not None:
                    entries.append(Entry(digest, 0, 0, b"", None))
                if len(entries) == count or (entries and bytes_max <= 0):
                    break
        except Exception as error:
            raise CorruptRecord(f"cannot scan {self._directory}: {self._error_text(error)}") from error
        return entries

    def system(self) -> list[tuple[bytes, bytes]]:
        try:
            return self._table(SYSTEM)
        except Exception as error:
            raise CorruptRecord(f"cannot read node metadata: {self._error_text(error)}") from error

    def release(self) -> None:
        try:
            self._engine.disconnect()
        except Exception as error:
            raise StorageFailed(f"cannot close {self._directory}: {self._error_text(error)}") from error
        finally:
            self._lock.release()

    def _table(self, prefix: bytes) -> list[tuple[bytes, bytes]]:
        return [(key[1:], value) for key, value in self._engine.walk(prefix + b"\0", prefix + _TABLE_END)]

    def _members(self) -> Iterator[bytes]:
        """Compute the keys of the table ``MEMBERS`` from the records."""
        for key, raw in self._engine.walk(RECORDS + b"\0", RECORDS + _TABLE_END):
            yield MEMBERS + _SPACE.pack(_stored_footprint(raw).space) + key[1:]

    def _check_format(self) -> None:
        if self._stored_version() != FORMAT_VERSION:
            self._commit({_FORMAT_KEY: b"%d" % FORMAT_VERSION})

    def _stored_version(self) -> int:
        """The version of the layout; 0 for a new store. Raises WrongFormat."""
        version = self._engine.read(_FORMAT_KEY)
        if version is None:
            return 0
        if not version.isdigit() or int(version) > FORMAT_VERSION:
            raise WrongFormat(
                f"{self._directory} has format {version.decode(errors='replace')}, but this version of "
                f"Sadik reads only formats up to {FORMAT_VERSION}"
            )
        return int(version)

    def flush(self) -> None:
        try:
            self._engine.flush()
        except OSError:
            raise
        except Exception as error:
            raise OSError(errno.EIO, self._error_text(error)) from error

    def _is_full(self, size: int) -> bool:
        """Whether the disk lacks space for ``size`` bytes plus the store's page overhead."""
        try:
            return self._files.free_bytes(self._directory) < 2 * size + _MARGIN_BYTES
        except OSError:
            return False

    def _error_text(self, error: Exception) -> str:
        return f"{self._name}: {type(error).__name__}: {error}"

    def _decode(self, digest: bytes, raw: bytes) -> Record | Unreadable:
        if len(raw) < _HEADER.size:
            return self._note_unreadable(digest, len(raw), f"the record is truncated to {len(raw)} bytes")
        check, space, flags, name_bytes = _HEADER.unpack_from(raw)
        if crc32(memoryview(raw)[4:], crc32(digest)) != check:
            return self._note_unreadable(digest, len(raw), "wrong checksum")
        start = _HEADER.size + name_bytes
        return Record(space, flags, raw[_HEADER.size : start], raw[start:])

    def _note_unreadable(self, digest: bytes, size: int, reason: str) -> Unreadable:
        if digest not in self._corrupt:
            self._corrupt[digest] = size
            self.losses += 1
        return Unreadable(reason)


def _encode(digest: bytes, record: Record) -> bytes:
    checked = _CHECKED_HEADER.pack(record.space, record.flags, len(record.name)) + record.name + record.value
    return crc32(checked, crc32(digest)).to_bytes(4, "little") + checked


def _footprint_of(read: RecordReader, digest: bytes) -> Footprint | None:
    """The footprint of a stored record. An unreadable one gives None, so that a write can replace it."""
    try:
        raw = read(digest)
    except Exception:  # noqa: BLE001  (each library has errors of its own)
        return None
    return None if raw is None else _stored_footprint(raw)


def _stored_footprint(raw: bytes) -> Footprint:
    """The footprint of an encoded record. It comes from the header, so a damaged value does not matter."""
    if len(raw) < _HEADER.size:
        return Footprint(0, True, 0)
    _, space, flags, _ = _HEADER.unpack_from(raw)
    return Footprint(space, bool(flags & segment.FLAG_DEAD), len(raw) - _HEADER.size + DIGEST_BYTES)
