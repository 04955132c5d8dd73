"""The files of imports and exports: detection of their format, gzip, and atomic replacement."""

from __future__ import annotations

import errno
import gzip
import io
import os
import re
import shutil
import sys
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from tempfile import TemporaryFile, mkstemp
from typing import IO, Any, Final, cast

from sadik.env.files import SystemFiles
from sadik.env.temporary import ADVICE, temporary_root
from sadik.errors import InvalidRequest

_START_BYTES: Final = 512
_GZIP: Final = b"\x1f\x8b"
_GZIP_LAYERS_MAX: Final = 4
_AOF_ADVICE: Final = "load all files of the AOF into a Redis server, and import from that server"
_ARCHIVE_FORMATS: Final = {
    rb"PK\x03\x04": "zip",
    rb"BZh": "bzip2",
    rb"\xfd7zXZ": "xz",
    rb"\x28\xb5\x2f\xfd": "zstd",
    rb"\x04\x22\x4d\x18": "lz4",
    rb".{257}ustar *\x00": "tar",
}
_REFUSED: Final = {
    **{
        mark: f"line 1: the file is compressed with {program}: decompress it first"
        for mark, program in _ARCHIVE_FORMATS.items()
    },
    rb"(#TS:\d+\r\n)?\*\d+\r?\n\$": "this is an append-only file (AOF), or other commands in the Redis "
    f"protocol: {_AOF_ADVICE}; send other commands with `redis-cli --pipe`",
    rb"file .* seq \d+ type [bhi]": f"this is the manifest of an append-only file (AOF): {_AOF_ADVICE}",
    rb"(REDIS|VALKEY)\d.*\xfa(\x08aof-base|\x0caof-preamble)\xc0\x01": "this is the RDB preamble of an "
    f"append-only file (AOF), whose later writes an import would miss: {_AOF_ADVICE}",
}
"""The file formats that an import refuses, by their first bytes, with the reason."""


class _PeekedPipe(io.RawIOBase):
    """A pipe together with the bytes that were read from it already."""

    def __init__(self, start: bytes, rest: IO[bytes]) -> None:
        self._start = io.BytesIO(start)
        self._rest = cast("io.BufferedIOBase", rest)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        return self._start.readinto(buffer) or self._rest.readinto1(buffer)


@contextmanager
def opened_input(name: str) -> Iterator[tuple[bytes, IO[bytes]]]:
    """Open a file or standard input. Yields its first bytes and the whole stream, both gunzipped.

    Raises:
        InvalidRequest: An import does not take this kind of file, or gzip finds damage.
    """
    with sys.stdin.buffer if name == "-" else open(name, "rb") as outer:
        file: IO[bytes] = outer
        try:
            for layer in range(_GZIP_LAYERS_MAX):
                start = file.read(_START_BYTES)
                if not layer and file.seekable() and file.tell() == len(start):
                    file.seek(0)
                else:
                    file = io.BufferedReader(_PeekedPipe(start, file))
                if not start.startswith(_GZIP):
                    break
                file = cast("IO[bytes]", gzip.GzipFile(fileobj=file, mode="rb"))
            for mark, reason in _REFUSED.items():
                if re.match(mark, start, re.DOTALL):
                    raise InvalidRequest(reason)
            yield start, file
        except (EOFError, zlib.error, gzip.BadGzipFile) as error:
            raise InvalidRequest(f"the gzip file is damaged: {error}") from None


@contextmanager
def opened_output(name: str, *, seeks: bool) -> Iterator[IO[bytes]]:
    """A file that gets its name only when it is complete and on disk, or standard output for ``-``.

    Args:
        seeks: The writer seeks in the file, so output for a pipe is buffered in a temporary file.
    """
    if name == "-":
        yield from _piped(sys.stdout.buffer, seeks)
    elif os.path.exists(name) and not os.path.isfile(name):
        with open(name, "wb") as device:
            yield from _piped(device, seeks)
    else:
        yield from _replacing(os.path.realpath(name))


def _piped(pipe: IO[bytes], seeks: bool) -> Iterator[IO[bytes]]:
    if seeks:
        yield from _spooled(pipe)
    else:
        yield pipe
    pipe.flush()


def _spooled(pipe: IO[bytes]) -> Iterator[IO[bytes]]:
    """Yield a temporary file, and then copy it to the pipe. Without space, an ``OSError`` names TMPDIR."""
    try:
        root = temporary_root()
    except InvalidRequest as error:
        raise OSError(str(error)) from None
    with TemporaryFile(dir=root) as file:
        try:
            yield file
            file.seek(0)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            # Closing would flush the buffer, and fail again.
            with suppress(OSError):
                file.close()
            raise OSError(f"{root} has no space for temporary files: {ADVICE}") from None
        shutil.copyfileobj(file, pipe)


def _replacing(path: str) -> Iterator[IO[bytes]]:
    directory, name = os.path.split(path)
    descriptor, partial = mkstemp(".partial", f"{name}.", directory)
    try:
        with open(descriptor, "w+b") as file:
            yield file
            file.flush()
            # Redis often runs as another user, so the file gets the usual mode.
            os.umask(mask := os.umask(0o077))
            os.fchmod(descriptor, os.stat(path).st_mode & 0o777 if os.path.exists(path) else 0o666 & ~mask)
            os.fsync(descriptor)
        os.replace(partial, path)
        SystemFiles().sync_directory(directory)
    finally:
        with suppress(FileNotFoundError):
            os.unlink(partial)
