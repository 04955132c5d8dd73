"""The interface to files, and the real file system. The simulator passes a simulated disk.

The interface is small, so that a simulated disk can model syncs, power cuts and failures for each method.
Paths are strings. Every failure is an ``OSError`` with its errno. A short write is not retried, because the
caller must be able to roll it back.

This module is compiled (``files.pxd``).
"""

from __future__ import annotations

import fcntl
import os
from typing import Protocol

from sadik.env.page_cache import PageCache
from sadik.env.platforms import sync_data
from sadik.env.worker import run_aside
from sadik.kernels import mapping
from sadik.kernels.buffers import Buffer


class File(Protocol):
    """An open file. It has no position that a failed write could move, so each call names its offset."""

    path: str

    def write_at(self, data: Buffer, offset: int) -> int:
        """Write once, and return the number of bytes written, which may be short."""
        ...

    def read_at(self, length: int, offset: int) -> bytes:
        """Up to ``length`` bytes; short only at the end of the file."""
        ...

    def size(self) -> int: ...

    def truncate(self, length: int) -> None: ...

    def sync(self) -> None:
        """Make data and size durable (as fdatasync). May block for long; may run in another thread."""
        ...

    def map(self, length: int) -> Buffer:
        """A read-only view of ``length`` > 0 bytes that also shows what is written later.

        Bytes beyond the file's size must not be touched. The view outlives ``close`` of the file.
        """
        ...

    def close(self) -> None: ...


class Lock(Protocol):
    """An exclusive lock on a directory, released by ``release`` or when the process dies."""

    def release(self) -> None: ...


class Files(Protocol):
    """The directory operations storage uses."""

    @property
    def page_cache(self) -> PageCache: ...

    def open(self, path: str, *, create: bool = False, write: bool = False) -> File:
        """Open a file. ``create`` implies ``write`` and fails with EEXIST when the file exists."""
        ...

    def exists(self, path: str) -> bool: ...

    def names(self, directory: str) -> list[str]:
        """Names in a directory, sorted."""
        ...

    def make_directory(self, path: str) -> None:
        """Create a directory and its parents; fine when it exists."""
        ...

    def rename(self, source: str, target: str) -> None:
        """Atomically replace ``target``; durable only after ``sync_directory``."""
        ...

    def remove(self, path: str) -> None: ...

    def unmap(self, views: list[Buffer]) -> None:
        """Release the memory maps of removed files by emptying ``views``, perhaps in the background."""
        ...

    def sync_directory(self, path: str) -> None: ...

    def lock(self, path: str) -> Lock:
        """Lock a file exclusively, creating it. Raises OSError(EWOULDBLOCK) if it is already locked."""
        ...

    def free_bytes(self, directory: str) -> int:
        """The bytes that an ordinary user may still write to the disk of a directory."""
        ...

    def disk_bytes(self, directory: str) -> int:
        """The size of a directory's disk, without the part that is reserved for root."""
        ...


class SystemFile:
    """A file of the operating system."""

    def __init__(self, path: str, flags: int) -> None:
        self.path = path
        self._fd = os.open(path, flags | os.O_CLOEXEC, 0o644)

    def write_at(self, data: Buffer, offset: int) -> int:
        return mapping.write_at(self._fd, data, offset)

    def read_at(self, length: int, offset: int) -> bytes:
        # One pread may stop early (signals, 2 GiB); only an empty answer is the end of the file.
        first = os.pread(self._fd, length, offset)
        if len(first) == length or not first:
            return first
        parts = [first]
        taken = len(first)
        while taken < length and (part := os.pread(self._fd, length - taken, offset + taken)):
            parts.append(part)
            taken += len(part)
        return b"".join(parts)

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def truncate(self, length: int) -> None:
        os.ftruncate(self._fd, length)

    def sync(self) -> None:
        sync_data(self._fd)

    def map(self, length: int) -> Buffer:
        return mapping.map_file(self._fd, length)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class SystemLock:
    """A lock by flock(2). The system releases it when the process dies, so it is never stale."""

    def __init__(self, path: str) -> None:
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            os.close(self._fd)
            raise

    def release(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class SystemFiles:
    """The operating system's file system."""

    page_cache = PageCache()

    def open(self, path: str, *, create: bool = False, write: bool = False) -> File:
        if create:
            return SystemFile(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        return SystemFile(path, os.O_RDWR if write else os.O_RDONLY)

    def exists(self, path: str) -> bool:
        return os.path.exists(path)

    def names(self, directory: str) -> list[str]:
        return sorted(os.listdir(directory))

    def make_directory(self, path: str) -> None:
        os.makedirs(path, exist_ok=True)

    def rename(self, source: str, target: str) -> None:
        os.replace(source, target)

    def remove(self, path: str) -> None:
        os.unlink(path)

    def unmap(self, views: list[Buffer]) -> None:
        # The system frees a deleted file's pages and blocks when its last map is released. On a disk that
        # discards each block, 128 MiB take 0.1 to 0.3 s, which is too long for the event loop.
        run_aside(views.clear)

    def sync_directory(self, path: str) -> None:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)

    def lock(self, path: str) -> Lock:
        return SystemLock(path)

    def free_bytes(self, directory: str) -> int:
        status = os.statvfs(directory)
        return status.f_bavail * status.f_frsize

    def disk_bytes(self, directory: str) -> int:
        status = os.statvfs(directory)
        return (status.f_blocks - status.f_bfree + status.f_bavail) * status.f_frsize
