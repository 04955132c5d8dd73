"""Engines with one mistake each, typical of a first implementation."""

from __future__ import annotations

import os

from docs.example.sadik_example.engine import SqliteEngine


class Unordered(SqliteEngine):
    def walk(self, first, last):
        return self.database.execute("SELECT * FROM pairs WHERE +key BETWEEN ? AND ?", (first, last))


class WithoutLast(SqliteEngine):
    def walk(self, first, last):
        return ((key, value) for key, value in super().walk(first, last) if key != last)


class EmptyIsAbsent(SqliteEngine):
    def write(self, changes):
        super().write({key: value or None for key, value in changes.items()})


class NeverRemoves(SqliteEngine):
    def write(self, changes):
        super().write({key: value for key, value in changes.items() if value is not None})


class OneByOne(SqliteEngine):
    def write(self, changes):
        for key, value in changes.items():
            super().write({key: value})


class CommitsAtClose(SqliteEngine):
    def write(self, changes):
        for key, value in changes.items():
            self.database.execute("DELETE FROM pairs WHERE key = ?", (key,))
            if value is not None:
                self.database.execute("INSERT INTO pairs VALUES (?, ?)", (key, value))

    def disconnect(self):
        self.database.commit()
        super().disconnect()


class FlushesByConnection(SqliteEngine):
    def flush(self):
        self.database.execute("PRAGMA wal_checkpoint")


class BesideItsDirectory(SqliteEngine):
    def connect(self, directory):
        super().connect(os.path.dirname(directory))


class HidesAMethod(SqliteEngine):
    def connect(self, directory):
        super().connect(directory)
        self.entries = {}


class WithoutFlush(SqliteEngine):
    flush = SqliteEngine.__base__.flush
