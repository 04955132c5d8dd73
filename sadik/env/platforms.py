"""Calls that differ between operating systems. Outside Linux some of them do less, or nothing."""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import re
import resource
import signal
import sys
from collections.abc import Iterator
from typing import Final

_FULL_SYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
"""The sync command of macOS, whose fsync leaves data in the disk's volatile cache."""
_HAS_DATASYNC: Final = hasattr(os, "fdatasync")
_PEAK_UNIT: Final = 1 if sys.platform == "darwin" else 1024
_OPEN_FILES_MACOS: Final = 10_240
"""macOS may refuse more open files than this, even below the hard limit."""
_PR_SET_PDEATHSIG: Final = 1
_STACK_BYTES: Final = 8 << 20
_STATUS_SIZE_LINE: Final = re.compile(r"\n(RssAnon|VmSwap|VmData|VmSize):\s*(\d+) kB")
_INHERITED_LIMIT_LINE: Final = re.compile(r"(?m)^hierarchical_memory_limit (\d+)")
_MALLOC_TRIM, _MALLOPT = (getattr(ctypes.CDLL(None), name, None) for name in ("malloc_trim", "mallopt"))
_M_MMAP_THRESHOLD: Final = -3
_peak = [0]


def sync_data(descriptor: int) -> None:
    """Make a file's data and size durable."""
    if _FULL_SYNC is not None:
        try:
            fcntl.fcntl(descriptor, _FULL_SYNC)
        except OSError as error:
            # Some file systems do not support F_FULLFSYNC.
            if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):
                raise
        else:
            return
    if _HAS_DATASYNC:
        os.fdatasync(descriptor)
    else:
        os.fsync(descriptor)


def thread_usage() -> tuple[int, int]:
    """The CPU time in nanoseconds and the major page faults of this thread, or else of the process."""
    usage = resource.getrusage(getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF))
    return int((usage.ru_utime + usage.ru_stime) * 1e9), usage.ru_majflt


def private_bytes() -> int | None:
    """Return this process's memory, with swap and without mapped files; None if unavailable."""
    sizes = _memory_sizes()
    if "RssAnon" not in sizes:
        return None
    used = sizes["RssAnon"] + sizes.get("VmSwap", 0)
    _peak[0] = max(_peak[0], used)
    return used


def _memory_sizes() -> dict[str, int]:
    """Some sizes of this process in bytes, by the names that Linux gives them."""
    return {name: int(kib) << 10 for name, kib in _STATUS_SIZE_LINE.findall(_text_of("/proc/self/status"))}


def resident_bytes() -> int:
    """The private memory of this process, or its peak memory if the system tells only that."""
    return private_bytes() or peak_resident_bytes()


def peak_resident_bytes() -> int:
    """Return the highest ``private_bytes`` measured, or else the system's peak, with mapped files."""
    return _peak[0] if private_bytes() else resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * _PEAK_UNIT


def release_free_memory() -> None:
    """Return the free pages of the heap to the system. Only the allocator of glibc needs this call."""
    if _MALLOC_TRIM is not None:
        _MALLOC_TRIM(ctypes.c_size_t(0))


def keep_large_blocks_apart() -> None:
    """Allocate blocks of 1 MiB or more by mmap, because ``ulimit`` also counts free parts of the heap."""
    if _MALLOPT is not None:
        _MALLOPT(_M_MMAP_THRESHOLD, 1 << 20)


def allowed_bytes(groups: str = "/sys/fs/cgroup", own: str = "/proc/self/cgroup") -> int:
    """The memory that the machine and the control groups allow, or 0 if it is unknown.

    ``count_cores`` describes the arguments.
    """
    texts: list[str] = []
    for directory in _cgroup_directories("memory", groups, own):
        # No limit is "max" in version 2, and a huge number in version 1. Above "high" a process is throttled
        # heavily.
        for name in ("max", "high", "limit_in_bytes"):
            texts.append(_text_of(f"{directory}/memory.{name}").strip())
        # A container cannot see its parent groups, but version 1 reports their limit here.
        texts += _INHERITED_LIMIT_LINE.findall(_text_of(f"{directory}/memory.stat"))
    return min(filter(None, [machine_bytes(), *(int(text) for text in texts if text.isdigit())]), default=0)


def resource_limit_bytes(threads: int) -> int | None:
    """The greatest ``private_bytes`` within ``ulimit -d`` and ``ulimit -v``; None without such limits.

    These limits also count addresses that were never touched, such as the stacks of ``threads`` more threads.
    """
    sizes, limits = _memory_sizes(), []
    stack = resource.getrlimit(resource.RLIMIT_STACK)[0]
    stacks = threads * (_STACK_BYTES if stack == resource.RLIM_INFINITY else stack)
    for kind, name in ((resource.RLIMIT_DATA, "VmData"), (resource.RLIMIT_AS, "VmSize")):
        if (limit := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
            limits.append(max(0, limit - stacks - sizes.get(name, 0) + sizes.get("RssAnon", 0)))
    return min(limits, default=None)


def machine_bytes() -> int:
    """Memory of this machine; 0 where the system does not tell."""
    try:
        return os.sysconf("SC_PHYS_PAGES") * resource.getpagesize()
    except (OSError, ValueError):
        return 0


def count_cores(groups: str = "/sys/fs/cgroup", own: str = "/proc/self/cgroup") -> int:
    """Cores that this process may use: those that it may run on, within the quota of its control groups.

    Args:
        groups: Where the control groups are mounted.
        own: The file that names the groups of this process.
    """
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    for directory in _cgroup_directories("cpu", groups, own):
        # Version 2 has both numbers in one file. No quota is "max" there, and -1 in version 1.
        texts = [_text_of(f"{directory}/cpu.{name}") for name in ("max", "cfs_quota_us", "cfs_period_us")]
        match " ".join(texts).split():
            case [quota, period] if quota.isdigit() and period.isdigit() and int(period):
                cores = min(cores, max(1, int(quota) // int(period)))
    return cores


def _cgroup_directories(controller: str, groups: str, own: str) -> Iterator[str]:
    """The directories that may hold a quota of this process: those of its groups, and all above them.

    A container has its own group, or one above that, mounted as the root. ``own`` may still give the whole
    path on the host. So any end of that path may be the part below the mount.
    """
    for line in _text_of(own).splitlines() or ["0::/"]:
        controllers, _, path = line.partition(":")[2].partition(":")
        if controllers and controller not in controllers.split(","):
            continue
        parts = [part for part in path.split("/") if part]
        for mount in {f"{groups}/{controllers}", f"{groups}/{controller}"} if controllers else {groups}:
            ends = (parts[first:] for first in range(len(parts)))
            below = next((end for end in ends if os.path.isdir("/".join([mount, *end]))), [])
            yield from ("/".join([mount, *below[:depth]]) for depth in range(len(below) + 1))


def _text_of(path: str) -> str:
    """The content of a small file of the system; empty if there is no such file."""
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""


def count_open_files() -> tuple[int, int]:
    """Files that this process has open, and how many it may have; 0 where the system does not tell."""
    try:
        count = len(os.listdir("/proc/self/fd"))
    except OSError:
        count = 0
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return count, 0 if limit == resource.RLIM_INFINITY else limit


def raise_open_files(needed: int) -> int:
    """Raise the limit on open files as far as is needed and allowed; returns the limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= needed:
        return needed
    wanted = needed if hard == resource.RLIM_INFINITY else min(needed, hard)
    for limit in (wanted, min(wanted, _OPEN_FILES_MACOS)):
        if limit > soft:
            try:
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            except (OSError, ValueError):
                continue
            return limit
    return soft


class EndWithParent:
    """A ``preexec_fn`` that lets the system kill a child process when its parent dies.

    This works only on Linux. Elsewhere the child outlives a parent that is killed.
    """

    def __init__(self) -> None:
        self._parent = os.getpid()
        # The parent loads the function, because that is not safe between fork and exec.
        self._prctl = getattr(ctypes.CDLL(None, use_errno=True), "prctl", None)

    def __call__(self) -> None:
        if self._prctl is not None:
            self._prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)
        if os.getppid() != self._parent:
            os._exit(1)
