"""Runs a ``KeyValueEngine`` on a simulated disk.

The engine (the *guest*) works on real files, which no simulated fault reaches. So a journal on the simulated
disk decides which writes survive: only whole ones, in their order, and all that were flushed. Each start of
the node gives the guest a new temporary directory, and replays the journal there. The guest answers all
reads.
"""

from __future__ import annotations

import os
import struct
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import replace
from typing import Final
from zlib import crc32

import msgspec

from sadik.env.files import Files, SystemFiles
from sadik.env.temporary import temporary_root
from sadik.errors import InvalidRequest
from sadik.parts import ENGINES, PartGroup
from sadik.storage.engine import Engine
from sadik.storage.installed import EngineSetup, opener_of
from sadik.storage.key_value_engine import KeyValueEngine, Tables
from sadik.storage.segment_file import write_whole

JOURNAL: Final = "journal"
_HEADER: Final = struct.Struct("<II")
"""The length and the CRC-32 of one write."""
_CHANGES: Final = msgspec.msgpack.Decoder(dict[bytes, bytes | None])
_RAM_DIRECTORY: Final = "/dev/shm"


def check_engine(name: str, engines: PartGroup = ENGINES) -> None:
    """Raise InvalidRequest unless a simulated cluster can run on this engine."""
    opener_of(name, engines)
    if name != "log" and not _is_key_value_engine(engines.load(name)):
        raise InvalidRequest(
            "the simulator supports only the log engine and subclasses of sadik.storage.KeyValueEngine, "
            f"not {name!r}"
        )


def open_simulated(setup: EngineSetup, leftovers: ExitStack, engines: PartGroup = ENGINES) -> Engine:
    """Open an engine whose ``setup.files`` is a simulated disk.

    Args:
        leftovers: Gets the cleanup of the real files, because a killed node closes nothing.
    """
    opener = opener_of(setup.name, engines)
    if setup.name in ("log", "memory"):
        return opener(setup)
    check_engine(setup.name, engines)
    parent = _RAM_DIRECTORY if os.access(_RAM_DIRECTORY, os.W_OK) else temporary_root()
    directory = leftovers.enter_context(tempfile.TemporaryDirectory(prefix="sadik-sim-", dir=parent))
    guest = opener(replace(setup, directory=f"{directory}/{setup.name}", files=SystemFiles()))
    leftovers.callback(guest.close)
    assert isinstance(guest, KeyValueEngine)
    engine = _JournaledEngine(guest, setup.files)
    engine.tables.open(setup)
    return engine


def _is_key_value_engine(candidate: object) -> bool:
    return isinstance(candidate, type) and issubclass(candidate, KeyValueEngine)


class _JournaledEngine(KeyValueEngine):
    def __init__(self, guest: KeyValueEngine, files: Files) -> None:
        self.tables = _JournaledTables(self)
        super().__init__(self.tables)
        self._guest, self._files = guest, files
        self.journal_bytes = 0

    def connect(self, directory: str) -> None:
        path = f"{directory}/{JOURNAL}"
        self._journal = self._files.open(path, create=not self._files.exists(path), write=True)
        data = self._journal.read_at(self._journal.size(), 0)
        for write in _whole_writes(data):
            self._guest.write(_CHANGES.decode(write))
            self.journal_bytes += _HEADER.size + len(write)
        self._journal.truncate(self.journal_bytes)
        # After a failed sync the disk may lack what can still be read.
        write_whole(self._journal, data[: self.journal_bytes], 0)

    def read(self, key: bytes) -> bytes | None:
        self._check_guest()
        return self._guest.read(key)

    def walk(self, first: bytes, last: bytes) -> Iterable[tuple[bytes, bytes]]:
        self._check_guest()
        return self._guest.walk(first, last)

    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        write = msgspec.msgpack.encode(changes)
        write_whole(self._journal, _HEADER.pack(len(write), crc32(write)) + write, self.journal_bytes)
        self.journal_bytes += _HEADER.size + len(write)
        self._guest.write(changes)

    def flush(self) -> None:
        self._journal.sync()

    def disconnect(self) -> None:
        self._journal.close()

    def _check_guest(self) -> None:
        """Raise if the real engine is closed. The tasks of a killed node may still read."""
        KeyValueEngine.count(self._guest, 0)


class _JournaledTables(Tables):
    _engine: _JournaledEngine

    def _stored_bytes(self) -> int:
        return self._engine.journal_bytes


def _whole_writes(data: bytes) -> Iterator[bytes]:
    at = 0
    while at + _HEADER.size <= len(data):
        length, check = _HEADER.unpack_from(data, at)
        at += _HEADER.size + length
        write = data[at - length : at]
        if not write or len(write) < length or crc32(write) != check:
            return
        yield write
