"""An engine over LMDB. Needs the extra ``sadik[lmdb]``.

Each table of ``KeyValueEngine`` is a database of LMDB, and each write is one transaction.

Durability. With ``sync_commits`` (the default) every call is durable when it returns, at the cost of two
fsyncs. Without it a commit only reaches the operating system, as with LMDB's MDB_NOSYNC, and syncs run on
another thread. A crash of the process then loses nothing. But LMDB reuses pages, so **a power cut after
unsynced commits may corrupt data that was synced before**. Only the log engine gives both speed and safety.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from types import ModuleType
from typing import Any, Final

from sadik.env.files import Files, SystemFiles
from sadik.env.worker import Mutex
from sadik.errors import StorageError, StorageFull, WrongFormat
from sadik.storage.engine import Statistics
from sadik.storage.installed import EngineSetup
from sadik.storage.key_value_engine import (
    COUNTS,
    MEMBERS,
    METADATA,
    RECORDS,
    SYSTEM,
    KeyValueEngine,
    RecordReader,
    Tables,
)
from sadik.storage.key_value_engine import FORMAT_VERSION as FORMAT_VERSION

MAP_BYTES_FIRST: Final = 64 << 20
MAP_BYTES_MAX: Final = 1 << 44

_DATABASES: Final = {RECORDS: b"records", SYSTEM: b"system", COUNTS: b"spaces", MEMBERS: b"members"}
_INDEXED_KEY: Final = b"indexed"
"""The key that holds the number of the last transaction that has updated the table ``MEMBERS``.

A later transaction comes from a version of Sadik without that table, so the open rebuilds it.
"""


class LmdbEngine(KeyValueEngine):
    """A storage engine that keeps its records in LMDB. Create one with ``open``."""

    def __init__(
        self,
        *,
        sync_commits: bool = True,
        map_bytes_first: int = MAP_BYTES_FIRST,
        map_bytes_max: int = MAP_BYTES_MAX,
    ) -> None:
        """Keep the options, which ``open`` describes. The database is not opened yet."""
        self._tables = _LmdbTables(self, needs_flush=not sync_commits)
        super().__init__(self._tables)
        self._lmdb = _import_lmdb()
        self._sync_commits = sync_commits
        self._map_bytes = map_bytes_first
        self._map_bytes_max = map_bytes_max
        # Growing the map moves it, which must not happen during a sync on another thread.
        self._map_lock = Mutex()
        self._databases: dict[bytes, Any] = {}

    @classmethod
    def open(
        cls,
        directory: str | os.PathLike[str],
        *,
        files: Files | None = None,
        sync_commits: bool = True,
        map_bytes_first: int = MAP_BYTES_FIRST,
        map_bytes_max: int = MAP_BYTES_MAX,
    ) -> LmdbEngine:
        """Open or create the engine in a directory of its own, which stays locked until ``close``.

        Args:
            files: Makes the directory and takes the lock; LMDB itself always works on the operating system's
                files.
            sync_commits: Wait for the disk at each commit. Without it a power cut may damage the database.
            map_bytes_first, map_bytes_max: Size of the database, doubled when it is full; beyond the maximum:
                StorageFull.
        Raises:
            DirectoryLocked: Another engine has it open.
            WrongFormat: A newer format, or not a database of this engine; nothing was changed.
            StorageError: The ``lmdb`` package is missing, or it cannot open the directory.
        """
        engine = cls(sync_commits=sync_commits, map_bytes_first=map_bytes_first, map_bytes_max=map_bytes_max)
        engine._tables.open(EngineSetup("lmdb", os.fsdecode(directory), files or SystemFiles()))
        return engine

    def connect(self, directory: str) -> None:
        # LMDB's own error for a file without permissions does not name the file.
        for name in ("data.mdb", "lock.mdb"):
            with suppress(FileNotFoundError):
                os.close(os.open(f"{directory}/{name}", os.O_RDWR))
        try:
            self._environment = self._lmdb.open(
                directory,
                map_size=self._map_bytes,
                max_dbs=len(_DATABASES),
                sync=self._sync_commits,
                metasync=self._sync_commits,
                meminit=False,
            )
        except (self._lmdb.InvalidError, self._lmdb.VersionMismatchError) as error:
            raise WrongFormat(f"{directory} is not a compatible LMDB database: {error}") from error
        self._map_bytes = self._environment.info()["map_size"]

    def read(self, key: bytes) -> bytes | None:
        with self._environment.begin(self._databases[key[:1]]) as transaction:
            value: bytes | None = transaction.get(key[1:])
        return value

    def walk(self, first: bytes, last: bytes) -> Iterator[tuple[bytes, bytes]]:
        table = first[:1]
        with self._environment.begin(self._databases[table]) as transaction, transaction.cursor() as cursor:
            for key, value in cursor if cursor.set_range(first[1:]) else ():
                if table + key > last:
                    return
                yield table + key, value

    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        def change(transaction: Any) -> None:
            for key, value in changes.items():
                if value is None:
                    transaction.delete(key[1:], db=self._databases[key[:1]])
                else:
                    transaction.put(key[1:], value, db=self._databases[key[:1]])

        self._transact(change)

    def flush(self) -> None:
        with self._map_lock:
            self._environment.sync(True)

    def disconnect(self) -> None:
        self._environment.close()

    def statistics(self) -> Statistics:
        statistics = super().statistics()
        return replace(
            statistics, details={"map_bytes": self._map_bytes, "sync_commits": int(self._sync_commits)}
        )

    def _transact(self, change: Callable[[Any], None]) -> None:
        """Run ``change`` in a write transaction. If the map is full, grow it and try again."""
        while True:
            try:
                with self._environment.begin(write=True) as transaction:
                    change(transaction)
                    transaction.put(_INDEXED_KEY, _encode_transaction_id(transaction.id()))
            except self._lmdb.MapFullError as error:
                self._grow(error)
            else:
                return

    def _grow(self, error: Exception) -> None:
        if self._map_bytes >= self._map_bytes_max:
            raise StorageFull(
                f"the LMDB database has reached its size limit of {self._map_bytes} bytes"
            ) from error
        self._map_bytes = min(2 * self._map_bytes, self._map_bytes_max)
        with self._map_lock:
            self._environment.set_mapsize(self._map_bytes)


class _LmdbTables(Tables):
    """The tables as databases of LMDB."""

    _engine: LmdbEngine

    @contextmanager
    def _record_reader(self) -> Iterator[RecordReader]:
        # One transaction for a batch is faster than one for each key.
        with self._engine._environment.begin(self._engine._databases[RECORDS]) as transaction:
            yield transaction.get

    def _stored_bytes(self) -> int:
        environment = self._engine._environment
        return int((environment.info()["last_pgno"] + 1) * environment.stat()["psize"])

    def _check_format(self) -> None:
        """Check the format, and only then open the databases, because opening them writes."""
        environment, databases = self._engine._environment, self._engine._databases
        databases[METADATA] = environment.open_db()
        if not self._stored_version() and environment.stat()["entries"]:
            raise WrongFormat(f"{self._directory} holds another program's LMDB database")
        is_indexed = self._engine.read(METADATA + _INDEXED_KEY) == _encode_transaction_id(
            environment.info()["last_txnid"]
        )
        if self._stored_version() != FORMAT_VERSION:
            # ``write`` would mark the table of members as up to date.
            with environment.begin(write=True) as transaction:
                transaction.put(b"format", b"%d" % FORMAT_VERSION)
        databases |= {table: environment.open_db(name) for table, name in _DATABASES.items()}
        if not is_indexed:
            self._engine._transact(self._rebuild_members)

    def _rebuild_members(self, transaction: Any) -> None:
        """Rebuild the table that lists the digests of each space. This reads all records."""
        transaction.drop(self._engine._databases[MEMBERS], delete=False)
        for key in self._members():
            transaction.put(key[1:], b"", db=self._engine._databases[MEMBERS])


def _encode_transaction_id(transaction: int) -> bytes:
    return transaction.to_bytes(8, "big")


def _import_lmdb() -> ModuleType:
    try:
        import lmdb
    except ImportError as error:
        raise StorageError(
            "the lmdb engine requires the lmdb package: pip install 'lmdb>=3.1.0'"
        ) from error
    return lmdb
