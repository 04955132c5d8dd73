"""Question: how many keys a second go from a Redis into three nodes, and out again?

The keys have 16 bytes. A string has 100 random bytes, and a hash five fields of 20. The nodes have
(N, R, W) = (3, 2, 2) and ``--sync interval``. Each time includes the start of the command. The scan replaces
the keys that the file has brought. At the end a Redis loads the export, and must have the source's digest.

    python -m benchmarks.compare.import_export [--keys 1000000] [--kind strings]
"""

from __future__ import annotations

import argparse
import random
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager

import redis
from rich.console import Console
from rich.table import Table

from benchmarks.compare.servers import SADIK_PORT, processor_s, sadik


@contextmanager
def redis_server(directory: str, file: str, port: int) -> Iterator[redis.Redis]:
    """A Redis that has loaded a file, if that exists."""
    command = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--dir", directory, "--save", ""]
    command += ["--dbfilename", file, "--enable-debug-command", "yes"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            if not any(b"Ready to accept" in line for line in process.stdout):
                raise SystemExit("redis-server did not start")
            with redis.Redis("127.0.0.1", port, socket_timeout=600) as client:
                yield client
        finally:
            process.terminate()


def fill(client: redis.Redis, kind: str, keys: int) -> None:
    rng, pipeline = random.Random(1), client.pipeline(transaction=False)
    for number in range(keys):
        key = b"key:%012d" % number
        if kind == "hashes":
            pipeline.hset(key, mapping={f"field{number}": rng.randbytes(20) for number in range(5)})
        else:
            pipeline.set(key, rng.randbytes(100), ex=86400 if kind == "expiring" else None)
        if len(pipeline) == 10_000:
            pipeline.execute()
    pipeline.save().execute()


def children_s() -> float:
    """CPU time of the commands that have ended."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def measure(port: int, processes: list[int], keys: int, *arguments: str) -> list[str]:
    """The figures of one ``sadik`` command."""
    command = [sys.executable, "-m", "sadik.cli.main", "--node", f"127.0.0.1:{port + 1}", "--json"]
    before = time.monotonic(), children_s(), processor_s(processes)
    subprocess.run([*command, *arguments], check=True, stdout=subprocess.DEVNULL)
    after = time.monotonic(), children_s(), processor_s(processes)
    seconds = [end - start for start, end in zip(before, after, strict=True)]
    return [f"{keys / seconds[0]:,.0f}", *(f"{second:.1f}" for second in seconds)]


def measure_steps(keys: int, kind: str = "strings", port: int = SADIK_PORT) -> list[list[str]]:
    """Import and export, and check the export. Returns the name and the figures of each step."""
    redis_port = port + 50
    with tempfile.TemporaryDirectory() as directory:
        steps = {
            "import a file": ("import", f"{directory}/in.rdb"),
            "export a file": ("export", "0", "--output", f"{directory}/out.rdb"),
            "import from a running Redis": ("import", f"redis://127.0.0.1:{redis_port}"),
        }
        with redis_server(directory, "in.rdb", redis_port) as source:
            fill(source, kind, keys)
            digest = source.execute_command("DEBUG", "DIGEST")
            with sadik(directory, 3, base_port=port) as (_, processes):
                rows = [[name, *measure(port, processes, keys, *words)] for name, words in steps.items()]
        with redis_server(directory, "out.rdb", redis_port) as copy:
            if copy.execute_command("DEBUG", "DIGEST") != digest:
                raise SystemExit("the export differs from the source")
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description="From a Redis into three nodes, and out again")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--kind", choices=("strings", "expiring", "hashes"), default="strings")
    parser.add_argument("--base-port", type=int, default=SADIK_PORT)
    options = parser.parse_args()
    columns = "step", "keys/s", "seconds", "processor s, command", "processor s, nodes"
    table = Table(*columns, title=f"{options.keys:,} keys: {options.kind}")
    for row in measure_steps(options.keys, options.kind, options.base_port):
        table.add_row(*row)
    Console().print(table)
    print("the export has the digest of the source")


if __name__ == "__main__":
    main()
