"""A storage engine over SQLite: ``sadik-node --engine sqlite``."""

import os
import sqlite3
from collections.abc import Iterable, Mapping

from sadik.storage import KeyValueEngine


class SqliteEngine(KeyValueEngine):
    """Keeps all keys in one table. SQLite orders blobs as Python orders bytes."""

    def connect(self, directory: str) -> None:
        self.path = f"{directory}/data.sqlite"
        self.database = sqlite3.connect(self.path)
        try:
            # A commit appends to the write-ahead log, and does not wait for the disk.
            self.database.executescript("""
                PRAGMA locking_mode = EXCLUSIVE;
                PRAGMA journal_mode = WAL;
                PRAGMA synchronous = NORMAL;
                CREATE TABLE IF NOT EXISTS pairs (key BLOB PRIMARY KEY, value BLOB NOT NULL);
            """)
        except sqlite3.Error:
            self.database.close()
            raise

    def read(self, key: bytes) -> bytes | None:
        row = self.database.execute("SELECT value FROM pairs WHERE key = ?", (key,)).fetchone()
        return None if row is None else row[0]

    def walk(self, first: bytes, last: bytes) -> Iterable[tuple[bytes, bytes]]:
        query = "SELECT key, value FROM pairs WHERE key BETWEEN ? AND ? ORDER BY key"
        return self.database.execute(query, (first, last))

    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        with self.database:  # One transaction.
            for key, value in changes.items():
                if value is None:
                    self.database.execute("DELETE FROM pairs WHERE key = ?", (key,))
                else:
                    self.database.execute("REPLACE INTO pairs VALUES (?, ?)", (key, value))

    def flush(self) -> None:
        # This runs on another thread, so it leaves the connection alone.
        with open(f"{self.path}-wal", "rb") as log:
            os.fsync(log.fileno())

    def disconnect(self) -> None:
        self.database.close()
