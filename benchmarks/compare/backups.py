"""Question: what do clients notice of a backup, and how fast does one fill a larger cluster?

Three nodes with (N, R, W) = (3, 2, 2), ``--sync interval``, hold keys of 16 bytes with values of 100. Clients
read and write at even intervals, at half of the peak. Their p99 is that of runs of some seconds, in turn
without a backup and while one is made again and again: with hard links, and to another file system, where all
is read from the nodes. Medians count. Then the backup is restored into five nodes, whose own backup must have
the same version sets.

    python -m benchmarks.compare.backups [--keys 1000000] [--seconds 3] [--rounds 5] [--elsewhere /dev/shm]
"""

from __future__ import annotations

import argparse
import hashlib
import resource
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack

from rich.console import Console
from rich.table import Table

from benchmarks.compare.moving_data import fill
from benchmarks.compare.servers import DEPTHS, SADIK_PORT, Loads, processor_s, sadik
from sadik.backup.directory import copies_in
from sadik.backup.merging import Merged
from sadik.backup.originals import opened
from sadik.env.files import SystemFiles
from sadik.kernels import packets


def run(*arguments: str) -> None:
    """One ``sadik`` command at the first node."""
    command = [sys.executable, "-m", "sadik.cli.main", "--node", f"127.0.0.1:{SADIK_PORT + 1}", "--json"]
    subprocess.run([*command, *arguments], check=True, stdout=subprocess.DEVNULL)


class Backups(threading.Thread):
    """Makes backups until it is told to stop."""

    def __init__(self, place: str) -> None:
        super().__init__()
        self.place = place
        self.count = 0
        self.is_over = False

    def run(self) -> None:
        while not self.is_over:
            with tempfile.TemporaryDirectory(dir=self.place) as directory:
                run("backup", f"{directory}/backup")
            self.count += 1


def measure_clients(ports: list[int], loads: Loads, places: dict[str, str], rounds: int) -> Table:
    """The p99 of clients beside backups, against that of the runs before them."""
    table = Table(title="p99 of clients at half of the peak")
    for column in ("depth", "backup", "requests/s", "backups", "before, ms", "meanwhile, ms", "ratio"):
        table.add_column(column, justify="right")
    for depth in DEPTHS:
        rate = 0.5 * loads.run(ports, "mix", depth)["ops_per_s"]
        for name, place in places.items():
            quiet, busy, count = [], [], 0
            for _ in range(rounds):
                quiet.append(loads.run(ports, "mix", depth, rate=rate)["p99"])
                backups = Backups(place)
                backups.start()
                busy.append(loads.run(ports, "mix", depth, rate=rate)["p99"])
                backups.is_over = True
                backups.join()
                count += backups.count
            ratio = statistics.median(after / before for before, after in zip(quiet, busy, strict=True))
            before, meanwhile = statistics.median(quiet), statistics.median(busy)
            row = (f"{rate:,.0f}", count, f"{before:.2f}", f"{meanwhile:.2f}", f"{ratio:.2f}")
            table.add_row(str(depth), name, *map(str, row))
    return table


def digest_of(backup: str) -> str:
    """Of all version sets in a backup, with their names."""
    found = hashlib.blake2b()
    with ExitStack() as stack:
        places = copies_in(SystemFiles(), backup)
        engines = [stack.enter_context(opened(f"{place}/log")) for place in places]
        for count, packet in Merged(engines).packets():
            batch, _, _, _ = packets.decode_sets([packet])
            for index in range(count):
                found.update(batch.name(index))
                found.update(batch.payload(index))
    return found.hexdigest()


def children_s() -> float:
    """CPU time of the commands that have ended."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def measure_restore(directory: str, keys: int) -> None:
    """Print how long a restore into five nodes takes, and whether they have the same then."""
    backup = f"{directory}/backup"
    with sadik(directory, 3) as (ports, _):
        fill(ports, keys)
        run("backup", backup)
    with tempfile.TemporaryDirectory() as other, sadik(other, 5) as (_, processes):
        before_s, began_s = processor_s(processes) + children_s(), time.monotonic()
        run("restore", backup)
        took_s, worked_s = time.monotonic() - began_s, processor_s(processes) + children_s() - before_s
        run("backup", f"{other}/again")
        is_equal = digest_of(f"{other}/again") == digest_of(backup)
    print(f"{keys:,} keys of three nodes are in five after {took_s:.1f} s: {keys / took_s:,.0f}/s")
    print(f"that took {worked_s:.1f} s of CPU time; the content is {'equal' if is_equal else 'NOT EQUAL'}")


def main() -> None:
    parser = argparse.ArgumentParser(description="Backup beside clients, and restore into more nodes")
    parser.add_argument("what", choices=("backup", "restore"))
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each run of clients")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--elsewhere", default="/dev/shm", help="a directory on another file system")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        if options.what == "restore":
            measure_restore(directory, options.keys)
            return
        with sadik(directory, 3) as (ports, _):
            fill(ports, options.keys)
            places = {"links": directory, "copies": options.elsewhere}
            loads = Loads(directory, options.seconds)
            Console().print(measure_clients(ports, loads, places, options.rounds))


if __name__ == "__main__":
    main()
