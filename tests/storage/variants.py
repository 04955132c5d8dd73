"""Sadik's own engines with settings that no node uses, as parts of a package."""

from __future__ import annotations

from sadik.storage import EngineSetup, LmdbEngine, LogEngine


class SmallLog:
    """Every few calls seal a segment, and every maintenance has something to compact."""

    @staticmethod
    def open_for(setup: EngineSetup) -> LogEngine:
        return LogEngine.open(setup.directory, segment_bytes_max=1 << 14)


class SmallLmdb:
    """The map grows often."""

    @staticmethod
    def open_for(setup: EngineSetup) -> LmdbEngine:
        return LmdbEngine.open(setup.directory, map_bytes_first=1 << 16)


class UnsyncedLmdb:
    @staticmethod
    def open_for(setup: EngineSetup) -> LmdbEngine:
        return LmdbEngine.open(setup.directory, sync_commits=False)
