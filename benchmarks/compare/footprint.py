"""Measures the memory and the disk space that data takes in a node."""

from __future__ import annotations

import statistics
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import redis

from benchmarks.compare.servers import NODES, VALUE_BYTES, Loads, resident_bytes, sadik
from sadik.client.replies import encode

VALUE = bytes(VALUE_BYTES)
FIELDS = [word for number in range(20) for word in (b"field%d" % number, bytes(20))]
KINDS = {
    "a string of 100 bytes": (lambda key: [b"SET", key, VALUE], 1, 1),
    "a job of 100 bytes in a long list": (lambda _: [b"RPUSH", b"queue", *[VALUE] * 20], 20, 20),
    "a hash of 20 fields of 20 bytes": (lambda key: [b"HSET", key, *FIELDS], 1, 20),
}
"""The command for a key, and the items and elements that one command adds."""


def log_bytes(directory: str) -> int:
    """The size of all files of the data logs. Compaction may delete one meanwhile."""
    while True:
        try:
            return sum(path.stat().st_size for path in Path(directory).rglob("log/*"))
        except FileNotFoundError:
            continue


def bytes_per_item(elements: int) -> Iterator[tuple[str, float, float]]:
    """Write this many elements of each kind to a new cluster. Yields a replica's memory and disk space."""
    for kind, (command, items, elements_each) in KINDS.items():
        requests = [encode(command(b"key:%012d" % number)) for number in range(elements // elements_each)]
        with TemporaryDirectory() as directory, sadik(directory) as (ports, processes):
            memory, disk = [resident_bytes(pid, "RssAnon") for pid in processes], log_bytes(directory)
            Loads(directory, 600, 4).send(ports[0], requests, 16)
            time.sleep(1)
            grown = [resident_bytes(pid, "RssAnon") - was for pid, was in zip(processes, memory, strict=True)]
            count = items * len(requests)
            yield kind, statistics.mean(grown) / count, (log_bytes(directory) - disk) / NODES / count


def overwrite(keys: int, value_bytes: int, seconds: float) -> tuple[float, float]:
    """Overwrite random keys of one node at full speed.

    Returns:
        The bytes written per second, and the peak size of the log as a multiple of the live data.
    """
    with TemporaryDirectory() as directory, sadik(directory, 1) as ((port,), _):
        client, value = redis.Redis("127.0.0.1", port), bytes(value_bytes)
        for first in range(0, keys, 256):
            client.mset({f"key:{number:012d}": value for number in range(first, min(keys, first + 256))})
        live, sizes, before = log_bytes(directory), [], client.info("stats")["total_commands_processed"]
        load = f"redis-benchmark -p {port} -t set -n 2000000000 -P 16 -r {keys} -d {value_bytes} -q"
        with subprocess.Popen(["timeout", str(seconds), *load.split()], stdout=subprocess.DEVNULL) as writers:
            while writers.poll() is None:
                time.sleep(0.25)
                sizes.append(log_bytes(directory) / live)
        written = (client.info("stats")["total_commands_processed"] - before) * value_bytes
    return written / seconds, max(sizes)
