"""Read-only memory maps that may reach beyond the end of their file (Python's own ``mmap`` refuses that).

The reference calls the C library through ctypes.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import weakref
from collections.abc import Iterable

import numpy as np

from sadik.kernels.buffers import Buffer

_PROT_READ = 1
_MAP_SHARED = 1

_libc = ctypes.CDLL(None, use_errno=True)
_libc.mmap.restype = ctypes.c_void_p
_libc.mmap.argtypes = (
    ctypes.c_void_p,
    ctypes.c_size_t,
    ctypes.c_int,
    ctypes.c_int,
    ctypes.c_int,
    ctypes.c_long,
)
_libc.munmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t)
_libc.mincore.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_void_p)
_FAILED = ctypes.c_void_p(-1).value


def map_file(fd: int, length: int) -> Buffer:
    """Map ``length`` > 0 bytes of an open file, shared and read-only, from its start.

    The view also shows data that is written to the file later. Accessing bytes beyond the file's current size
    raises SIGBUS, so the caller must stay below it. The mapping lasts as long as the returned object, even if
    ``fd`` is closed.

    Raises:
        OSError: The ``mmap`` system call failed.
        ValueError: ``length`` < 1.
    """
    if length < 1:
        raise ValueError(f"cannot map {length} bytes: the length must be positive")
    address = _libc.mmap(None, length, _PROT_READ, _MAP_SHARED, fd, 0)
    if address == _FAILED:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    array = (ctypes.c_ubyte * length).from_address(address)
    # The array lives as long as any view of it.
    weakref.finalize(array, _libc.munmap, address, length)
    return memoryview(array).cast("B").toreadonly()


def cached_blocks(view: Buffer) -> int:
    """A bit for each of the first 64 blocks of 4 KiB in a slice of a map, set if the page cache has it.

    All bits are set if the system cannot report residency. Cost: a system call, about 2 us.
    """
    data = np.frombuffer(memoryview(view), np.uint8)[: 64 * 4096]
    lead, resident = data.ctypes.data % mmap.PAGESIZE, (ctypes.c_ubyte * 65)()
    is_unknown = _libc.mincore(data.ctypes.data - lead, lead + len(data), resident) != 0
    starts = range(0, len(data), 4096)
    return sum(1 << at // 4096 for at in starts if is_unknown or resident[(lead + at) // mmap.PAGESIZE] & 1)


def load(views: Iterable[Buffer], waits: bool) -> None:
    """Prefetch some slices of maps from the disk, all at once.

    Args:
        waits: Block, without the GIL, until the page cache has them. A slice that cannot be read is skipped.
    """
    for view in views if waits else ():
        bytes(view)


def write_at(fd: int, data: Buffer, offset: int) -> int:
    """``os.pwrite``, which a compiled module calls without the interpreter."""
    return os.pwrite(fd, data, offset)
