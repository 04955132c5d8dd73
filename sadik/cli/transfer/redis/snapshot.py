"""Reads the keys of an RDB file. The whole file is checked first, so a corrupt one changes no key."""

from __future__ import annotations

import io
import re
import shutil
from collections import deque
from collections.abc import Iterator
from tempfile import TemporaryFile
from typing import IO, Final

from sadik.cli.output.tables import preview
from sadik.env.temporary import temporary_root
from sadik.errors import InvalidRequest
from sadik.kernels import rdb as kernel
from sadik.rdb import RdbKey, RdbReader, RdbSkipped, UnreadableRdbError

_MARK_BYTES: Final = 40
"""The length of the hexadecimal end mark that ``redis-cli --rdb -`` leaves behind the file."""


class RdbSnapshot:
    """Gives the keys of a file or a pipe. Raises InvalidRequest before the first key of a damaged file."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._reader: RdbReader | None = None
        self._size = 0

    def progress(self) -> float:
        return self._reader.offset / self._size if self._reader else 0.0

    def __iter__(self) -> Iterator[RdbKey | RdbSkipped]:
        if self._file.seekable():
            yield from self._keys(self._file)
            return
        with TemporaryFile(dir=(root := temporary_root())) as copy:
            try:
                shutil.copyfileobj(self._file, copy)
            except OSError as error:
                if error.errno is None:
                    raise
                location = f"{root} (TMPDIR)"
                raise InvalidRequest(f"cannot copy the input to {location}: {error.strerror}") from None
            yield from self._keys(copy)

    def _keys(self, file: IO[bytes]) -> Iterator[RdbKey | RdbSkipped]:
        self._size = file.seek(0, io.SEEK_END)
        file.seek(max(0, self._size - _MARK_BYTES))
        if re.fullmatch(rb"[0-9a-f]+", file.read()):
            self._size -= _MARK_BYTES
        try:
            if not self._has_right_checksum(file):
                # The reader finds the offset of the damage. It also passes a file without a checksum.
                file.seek(0)
                deque(RdbReader(file), maxlen=0)
            file.seek(0)
            self._reader = reader = RdbReader(file)
            for entry in reader:
                if isinstance(entry, RdbKey) or reader.offset != self._size:
                    yield entry
        except UnreadableRdbError as error:
            location = (
                f", in key {preview(error.db_and_key[1])} of database {error.db_and_key[0]}"
                if error.db_and_key
                else ""
            )
            raise InvalidRequest(f"cannot read the RDB file {error}{location}") from None

    def _has_right_checksum(self, file: IO[bytes]) -> bool:
        """Whether the file's CRC is right. Data that is followed by its own CRC has the CRC 0."""
        crc = file.seek(0)
        while block := file.read(min(1 << 20, self._size - file.tell())):
            crc = kernel.crc64(block, crc)
        return crc == 0
