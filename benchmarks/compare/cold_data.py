"""Question: how long do requests for hot keys wait while other clients read keys that are only on disk?

A node holds values of 4 kB, of which the page cache has none but the hot ones. Each cold key is read only
once, as if the data were many times larger than the page cache. ``$TMPDIR`` must not be on a tmpfs. For a
slow disk, run this in a control group that limits reads.
"""

from __future__ import annotations

import ctypes
import os
import random
import statistics
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import redis

from benchmarks.compare.servers import sadik

VALUE = bytes(4096)
SECONDS = 3
LOADS = ((0, 1), (1, 1), (8, 1), (1, 100))
"""The clients of cold keys, and the keys of each request."""


def drop_from_page_cache(directory: str | Path, pid: int = 0) -> None:
    """Drop the pages of a node's log. Those that the node has mapped go only if its process is given."""
    for path in Path(directory).rglob("*.segment"):
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.fdatasync(file.fileno())
            if pid:
                _page_out(pid, path)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def pidfd_open(pid: int) -> int:
    """Like ``os.pidfd_open``, which Python lacks if it was built with old kernel headers, as conda's is."""
    if (descriptor := int(ctypes.CDLL(None, use_errno=True).syscall(434, pid, 0))) < 0:
        raise OSError(ctypes.get_errno(), f"cannot open the process {pid}")
    return descriptor


def _page_out(pid: int, path: Path) -> None:
    """Call ``process_madvise(MADV_PAGEOUT)`` for a file's maps. That needs Linux 5.10 and root."""
    word, handle = ctypes.c_size_t, pidfd_open(pid)
    for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
        if line.endswith(str(path)):
            first, stop = (int(address, 16) for address in line.split()[0].split("-"))
            span = (word * 2)(first, stop - first)
            ctypes.CDLL(None).syscall(word(440), word(handle), span, word(1), word(21), word(0))
    os.close(handle)


def read_bytes(pid: int) -> int:
    """The bytes that a process has read from disks."""
    return int(Path(f"/proc/{pid}/io").read_text().split("\nread_bytes: ")[1].split()[0])


def read(port: int, keys: Sequence[int], count: int, pause_s: float = 0) -> list[float]:
    """The latency of each request, in milliseconds."""
    latencies, end_s = [], time.monotonic() + SECONDS
    with redis.Redis(port=port) as client:
        for first in range(0, len(keys), count):
            if (begun_s := time.monotonic()) > end_s:
                break
            client.mget(keys[first : first + count])
            latencies.append(1000 * (time.monotonic() - begun_s))
            if pause_s:
                time.sleep(pause_s)
    return latencies


def measure(key_count: int) -> Iterator[tuple[int, int, float, float, float]]:
    """Each load, its cold keys per second, and the hot key's median and p99 latency in milliseconds."""
    keys = list(range(key_count))
    with TemporaryDirectory() as directory, sadik(directory, 1) as ((port,), _):
        with redis.Redis(port=port) as client:
            for first in range(0, len(keys), 256):
                client.mset(dict.fromkeys(keys[first : first + 256], VALUE))
        random.shuffle(keys)
        for number, (clients, count) in enumerate(LOADS):
            drop_from_page_cache(directory)
            own = keys[number :: len(LOADS)]
            with ProcessPoolExecutor(max(1, clients)) as pool:
                cold = [pool.submit(read, port, own[number::clients], count) for number in range(clients)]
                cuts = statistics.quantiles(read(port, [0] * 5000, 1, 0.002), n=100)
                rate = sum(1000 * count / statistics.mean(one.result()) for one in cold)
            yield clients, count, rate, cuts[49], cuts[98]
