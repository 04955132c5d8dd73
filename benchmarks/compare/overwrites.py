"""Question: how large does the log grow while clients overwrite random keys as fast as they can?

One node has default settings. The load comes from ``redis-benchmark``.

    python -m benchmarks.compare.overwrites [--mebibytes 1024] [--value-bytes 4096] [--seconds 60]
"""

from __future__ import annotations

import argparse
import subprocess
import time
from pathlib import Path
from tempfile import TemporaryDirectory

import redis

from benchmarks.compare.servers import sadik


def log_bytes(directory: str) -> int:
    """The size of all files of the data log. Compaction may delete one meanwhile."""
    while True:
        try:
            return sum(path.stat().st_size for path in Path(directory).rglob("log/*"))
        except FileNotFoundError:
            continue


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--mebibytes", type=int, default=1024)
    parser.add_argument("--value-bytes", type=int, default=4096)
    parser.add_argument("--seconds", type=int, default=60)
    options = parser.parse_args()
    keys, value = (options.mebibytes << 20) // options.value_bytes, bytes(options.value_bytes)
    with TemporaryDirectory() as directory, sadik(directory, 1) as ((port,), _):
        client = redis.Redis(port=port)
        for first in range(0, keys, 256):
            client.mset({f"key:{number:012d}": value for number in range(first, min(keys, first + 256))})
        live, sizes, before = log_bytes(directory), [], client.info("stats")["total_commands_processed"]
        load = f"redis-benchmark -p {port} -t set -n 2000000000 -P 16 -r {keys} -d {options.value_bytes} -q"
        with subprocess.Popen(load.split(), stdout=subprocess.DEVNULL) as writers:
            for _ in range(4 * options.seconds):
                time.sleep(0.25)
                sizes.append(log_bytes(directory) / live)
            writers.terminate()
        written = (client.info("stats")["total_commands_processed"] - before) * options.value_bytes
    print("| live data | written per second | log / live data: peak | at the end |")
    rate = written // options.seconds >> 20
    print(f"| {live >> 20:,} MiB | {rate} MiB | {max(sizes):.2f} | {sizes[-1]:.2f} |")


if __name__ == "__main__":
    main()
