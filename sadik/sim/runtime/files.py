"""A disk in memory that remembers what was synced. ``SimFiles`` replaces ``env.SystemFiles``.

The disk gives only the guarantees of POSIX, because an engine must not rely on more:

- ``File.sync`` makes a file's bytes and size durable, but not its name.
- ``sync_directory`` makes the creations, renames and removals in a directory durable, but no contents.
- ``power_cut`` keeps none, all, a prefix or a subset of the unsynced changes of each file and directory. A
  write may be torn at a sector or at any byte. Holes have zeros or garbage. A rename is atomic.
- ``kill`` ends only the process, so all written bytes stay.
- Both make every handle stale (ESTALE), and release all locks. A mapping keeps its bytes.

``inject`` adds a fault. ``crash_before`` ends the process at a chosen operation. That operation and all later
ones raise ``CrashPoint``, so cleanup code changes nothing. The disk is deterministic.

Limits: no hard links; no renames across directories (EXDEV) nor of directories (EISDIR). A mapping shows
zeros, and no SIGBUS, beyond the end of the file, and shows what ``spoil`` hides from ``read_at``.
"""

from __future__ import annotations

import errno
import os
import posixpath
import random
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Final

from sadik.env.page_cache import WINDOW_BLOCKS, PageCache
from sadik.kernels.buffers import Buffer
from sadik.sim.runtime.disk import KEEPS, Directory, Inode, Keep, Node, copied
from sadik.sim.runtime.disk_faults import CrashPoint, DiskOperation, Fault, FaultScript

__all__ = ["UNLIMITED", "CrashPoint", "DiskOperation", "Fault", "SimFile", "SimFiles", "SimLock"]

UNLIMITED: Final = 1 << 62


class SimFile:
    """An open file of ``SimFiles``."""

    def __init__(self, files: SimFiles, path: str, inode: Inode, write: bool) -> None:
        self.path = path
        self._files = files
        self._inode = inode
        self._write = write
        self._life = files.life
        self._open = True
        inode.handles += 1

    def write_at(self, data: Buffer, offset: int) -> int:
        raw = bytes(data)
        self._check(write=True)
        files = self._files
        try:
            fault = files.script.begin("write", self.path, len(raw))
        except CrashPoint as crash:
            self._put(raw[: crash.taken], offset)
            raise
        if fault is not None:
            taken = self._put(raw[: fault.taken], offset)
            _raise_fault(fault, self.path)
            return taken
        if files.capacity_bytes >= UNLIMITED and files.file_bytes_max >= UNLIMITED:
            return self._put(raw, offset)
        taken = min(len(raw), max(0, files.file_bytes_max - offset))
        if raw and not taken:
            raise _error(errno.EFBIG, self.path)
        available = files.unused_bytes() - max(0, offset - len(self._inode.content))
        taken = min(taken, max(0, len(self._inode.content) - offset) + max(0, available))
        if raw and not taken:
            raise _error(errno.ENOSPC, self.path)
        return self._put(raw[:taken], offset)

    def read_at(self, length: int, offset: int) -> bytes:
        self._check()
        if (fault := self._files.script.begin("read", self.path)) is not None:
            _raise_fault(fault, self.path)
        spoiled = self._inode.spoiled
        if spoiled and any(offset < stop and start < offset + length for start, stop in spoiled):
            raise _error(errno.EIO, self.path)
        return bytes(self._inode.content[offset : offset + length])

    def size(self) -> int:
        self._check()
        _raise_fault(self._files.script.begin("size", self.path), self.path)
        return len(self._inode.content)

    def truncate(self, length: int) -> None:
        self._check(write=True)
        _raise_fault(self._files.script.begin("truncate", self.path), self.path)
        if length > self._files.file_bytes_max:
            raise _error(errno.EFBIG, self.path)
        self._inode.truncate(length)

    def sync(self) -> None:
        self._check()
        fault = self._files.script.begin("sync", self.path)
        if fault is not None and fault.loses:
            self._inode.lose()
        _raise_fault(fault, self.path)
        self._inode.sync()

    def map(self, length: int) -> Buffer:
        self._check()
        _raise_fault(self._files.script.begin("map", self.path), self.path)
        if length < 1:
            raise ValueError(f"length is {length}, must be at least 1")
        return self._inode.map(length)

    def close(self) -> None:
        if self._open and self._files.life == self._life:
            self._inode.handles -= 1
        self._open = False

    def _check(self, *, write: bool = False) -> None:
        if self._files.life != self._life:
            raise _error(errno.ESTALE, self.path)
        if not self._open or (write and not self._write):
            raise _error(errno.EBADF, self.path)

    def _put(self, data: bytes, offset: int) -> int:
        if data:
            self._inode.write(offset, data)
        return len(data)


class SimLock:
    """A lock of ``SimFiles``."""

    def __init__(self, files: SimFiles, path: str) -> None:
        self._files = files
        self._path = path
        self._life = files.life
        self._held = True
        files.locked.add(path)

    def release(self) -> None:
        if self._held and self._files.life == self._life:
            self._files.locked.discard(self._path)
        self._held = False


class SimPageCache(PageCache):
    """A page cache with all data. If ``is_small``, a node finds only what it has just fetched or written."""

    def __init__(self) -> None:
        self.is_small = False

    def cached_blocks(self, view: Buffer) -> int:
        return 0 if self.is_small else (1 << WINDOW_BLOCKS) - 1

    def probe_problem(self, path: str) -> None:
        """A simulated path names no real file."""

    def load(self, views: Iterable[Buffer], waits: bool) -> None:
        """Do nothing, because the simulated worker takes the time of the disk."""


class SimFiles:
    """A simulated disk that implements ``env.files.Files``. Relative paths start at ``/``.

    Args:
        capacity_bytes: The space for all files; beyond it writes are short, then ENOSPC.
        file_bytes_max: The longest file; beyond it writes are short, then EFBIG.
        directories: Directories that exist durably from the start, with their parents.

    Attributes:
        capacity_bytes, file_bytes_max: May be changed at any time.
        script: The planned faults, and the count of operations.
        locked: Paths of the locks that are held.
        life: How often the process has died.
    """

    def __init__(
        self,
        *,
        capacity_bytes: int = UNLIMITED,
        file_bytes_max: int = UNLIMITED,
        directories: Sequence[str] = (),
    ) -> None:
        self.capacity_bytes = capacity_bytes
        self.file_bytes_max = file_bytes_max
        self.script = FaultScript()
        self.page_cache = SimPageCache()
        self.locked: set[str] = set()
        self.life = 0
        self._root = Directory()
        self._unlinked: list[Inode] = []
        for path in directories:
            self._make_directories(_absolute(path))
        for _, node in self._walk():
            if isinstance(node, Directory):
                node.sync()

    # The interface of ``Files``.

    def open(self, path: str, *, create: bool = False, write: bool = False) -> SimFile:
        path = _absolute(path)
        _raise_fault(self.script.begin("create" if create else "open", path), path)
        directory, name = self._parent(path)
        node = directory.names.get(name)
        if isinstance(node, Directory):
            raise _error(errno.EISDIR, path)
        if create:
            if node is not None:
                raise _error(errno.EEXIST, path)
            node = Inode()
            directory.change(name, node)
        elif node is None:
            raise _error(errno.ENOENT, path)
        return SimFile(self, path, node, create or write)

    def exists(self, path: str) -> bool:
        self.script.check_alive()
        try:
            self._node(_absolute(path))
        except OSError:
            return False
        return True

    def names(self, directory: str) -> list[str]:
        path = _absolute(directory)
        _raise_fault(self.script.begin("names", path), path)
        return sorted(self._directory(path).names)

    def make_directory(self, path: str) -> None:
        path = _absolute(path)
        _raise_fault(self.script.begin("make_directory", path), path)
        self._make_directories(path)

    def rename(self, source: str, target: str) -> None:
        source, target = _absolute(source), _absolute(target)
        _raise_fault(self.script.begin("rename", source), source)
        directory, _ = self._parent(source)
        to_directory, name = self._parent(target)
        inode = self._file(source)
        replaced = to_directory.names.get(name)
        if isinstance(replaced, Directory):
            raise _error(errno.EISDIR, target)
        if directory is not to_directory:
            raise _error(errno.EXDEV, target)
        if replaced is inode:
            return
        if replaced is not None:
            self._unlinked.append(replaced)
        directory.change(name, inode)

    def remove(self, path: str) -> None:
        path = _absolute(path)
        _raise_fault(self.script.begin("remove", path), path)
        self.lose(path)

    def unmap(self, views: list[Buffer]) -> None:
        views.clear()

    def sync_directory(self, path: str) -> None:
        path = _absolute(path)
        _raise_fault(self.script.begin("sync_directory", path), path)
        self._directory(path).sync()

    def lock(self, path: str) -> SimLock:
        path = _absolute(path)
        _raise_fault(self.script.begin("lock", path), path)
        directory, name = self._parent(path)
        node = directory.names.get(name)
        if isinstance(node, Directory):
            raise _error(errno.EISDIR, path)
        if path in self.locked:
            raise _error(errno.EWOULDBLOCK, path)
        if node is None:
            directory.change(name, Inode())
        return SimLock(self, path)

    def free_bytes(self, directory: str) -> int:
        path = _absolute(directory)
        _raise_fault(self.script.begin("free_bytes", path), path)
        self._directory(path)
        return max(0, self.unused_bytes())

    def disk_bytes(self, directory: str) -> int:
        self._directory(_absolute(directory))
        return self.capacity_bytes

    # Faults and inspection, for tests.

    @property
    def trace(self) -> list[DiskOperation]:
        """The counted operations so far: those that change something or sync it."""
        return self.script.trace

    def inject(self, fault: Fault) -> None:
        """Add a fault, which stays over restarts. If several faults match, the oldest one strikes."""
        self.script.inject(fault)

    def clear_faults(self) -> None:
        self.script.clear_faults()

    def crash_before(self, number: int, *, taken: int = 0) -> None:
        """Crash the process at operation ``number`` of the trace, counted from 0.

        If that operation is a write, it still writes ``taken`` bytes.
        """
        self.script.crash_before(number, taken)

    def kill(self) -> None:
        """End the process. All written bytes stay, whether synced or not."""
        for _, node in self._walk():
            if isinstance(node, Inode):
                node.release()
        for inode in self._unlinked:
            inode.release()
        self._unlinked.clear()
        self.locked.clear()
        self.life += 1
        self.script.revive()

    def power_cut(self, rng: random.Random, keep: Keep | None = None) -> None:
        """End the process, and lose unsynced changes.

        ``keep`` says which changes survive. With None, ``rng`` chooses for each file and directory.
        """
        self.kill()
        # Parents come first, because a lost directory takes its files with it.
        for _, node in self._walk():
            choice: Keep = rng.choice(KEEPS) if keep is None else keep
            node.lose_power(choice, rng)

    def fork(self) -> SimFiles:
        """Copy the disk, without its handles, locks, faults and planned crash."""
        copy = SimFiles(capacity_bytes=self.capacity_bytes, file_bytes_max=self.file_bytes_max)
        copy._root = copied(self._root)
        return copy

    def paths(self) -> list[str]:
        """The sorted paths of all files."""
        return sorted(path for path, node in self._walk() if isinstance(node, Inode))

    def content(self, path: str) -> bytes:
        """The bytes of a file, as reads see them."""
        return bytes(self._file(_absolute(path)).content)

    def durable_content(self, path: str) -> bytes:
        """The synced bytes of a file. They survive a power cut if the file's name does."""
        return bytes(self._file(_absolute(path)).durable)

    def damage(self, path: str, offset: int, data: bytes) -> None:
        """Overwrite bytes of a file, as bit rot does. Mappings show the damage.

        Raises:
            ValueError: Beyond the end of the file.
        """
        self._file(_absolute(path)).damage(offset, data)

    def lose(self, path: str) -> None:
        """Remove a file without a counted operation. Open handles stay valid."""
        path = _absolute(path)
        inode = self._file(path)
        self._parent(path)[0].change(None, inode)
        self._unlinked.append(inode)

    def flip(self, path: str, offset: int, mask: int = 1) -> None:
        """Invert the bits ``mask`` of one byte."""
        inode = self._file(_absolute(path))
        inode.damage(offset, bytes([inode.content[offset] ^ mask]))

    def spoil(self, path: str, start: int, stop: int) -> None:
        """Make ``read_at`` of anything in ``start`` to ``stop`` fail with EIO, for ever."""
        self._file(_absolute(path)).spoiled.append((start, stop))

    def unused_bytes(self) -> int:
        """The free bytes of the disk. A removed file takes space until its last handle is closed."""
        if self.capacity_bytes >= UNLIMITED:
            return UNLIMITED
        self._unlinked = [inode for inode in self._unlinked if inode.handles]
        inodes = [node for _, node in self._walk() if isinstance(node, Inode)] + self._unlinked
        return self.capacity_bytes - sum(len(inode.content) for inode in inodes)

    def _walk(self) -> Iterator[tuple[str, Node]]:
        """Yield all files and directories, parents first. The caller may change a yielded directory."""
        waiting: list[tuple[str, Node]] = [("/", self._root)]
        while waiting:
            path, node = waiting.pop()
            yield path, node
            if isinstance(node, Directory):
                names = sorted(node.names, reverse=True)
                waiting.extend((posixpath.join(path, name), node.names[name]) for name in names)

    def _node(self, path: str) -> Node:
        node: Node = self._root
        for name in _path_parts(path):
            if not isinstance(node, Directory):
                raise _error(errno.ENOTDIR, path)
            if name not in node.names:
                raise _error(errno.ENOENT, path)
            node = node.names[name]
        return node

    def _directory(self, path: str) -> Directory:
        node = self._node(path)
        if not isinstance(node, Directory):
            raise _error(errno.ENOTDIR, path)
        return node

    def _file(self, path: str) -> Inode:
        node = self._node(path)
        if isinstance(node, Directory):
            raise _error(errno.EISDIR, path)
        return node

    def _parent(self, path: str) -> tuple[Directory, str]:
        parent, name = posixpath.split(path)
        if not name:
            raise _error(errno.EISDIR, path)
        return self._directory(parent), name

    def _make_directories(self, path: str) -> None:
        node: Node = self._root
        for name in _path_parts(path):
            if not isinstance(node, Directory):
                raise _error(errno.ENOTDIR, path)
            if name not in node.names:
                node.change(name, Directory())
            node = node.names[name]
        if not isinstance(node, Directory):
            raise _error(errno.EEXIST, path)


@lru_cache(maxsize=1024)
def _absolute(path: str) -> str:
    return posixpath.normpath(posixpath.join("/", path))


@lru_cache(maxsize=1024)
def _path_parts(path: str) -> tuple[str, ...]:
    return tuple(part for part in path.split("/") if part)


def _error(code: int, path: str) -> OSError:
    return OSError(code, os.strerror(code), path)


def _raise_fault(fault: Fault | None, path: str) -> None:
    if fault is not None and fault.code:
        raise _error(fault.code, path)
