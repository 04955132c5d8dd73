"""Question: which library takes the CPU time of a SET? Clusters of several sizes under ``perf``.

The load is that of cluster_sizes.py, with one request in flight on each connection. ``perf`` must be
installed, and must be allowed to sample the kernel. The allocator of the C library counts with the
interpreter. The C library's other functions count with the system.

    python -m benchmarks.compare.libraries [--nodes 3 6] [--connections 60] [--seconds 4]
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import tempfile
from collections import Counter

from rich.console import Console
from rich.table import Table

import sadik as package
from benchmarks.compare.servers import Loads, fill, sadik

PARTS = INTERPRETER, SYSTEM, OURS, LOOP = "interpreter and allocation", "system", "Sadik", "event loop"
PACKAGE = os.path.realpath(package.__path__[0])
ALLOCATOR = re.compile(r"alloc|free|unlink_chunk|memalign")


def part_of(symbol: str, library: str) -> str:
    """The part that a sample counts for; ``library`` is the path of its file."""
    name = library.rpartition("/")[2]
    if "/uvloop/" in library:
        return LOOP
    if library.startswith(PACKAGE):
        return OURS
    if "python" in name or (name.startswith("libc.") and ALLOCATOR.search(symbol)):
        return INTERPRETER
    return SYSTEM


def measure(nodes: int, connections: int, seconds: float) -> tuple[float, Counter[str]]:
    """SETs a second, and the samples of all nodes by part."""
    with tempfile.TemporaryDirectory() as directory:
        data = f"{directory}/perf.data"
        with sadik(directory, nodes) as (ports, processes):
            loads = Loads(directory, seconds, connections)
            fill(loads, ports)
            command = ["perf", "record", "-q", "-o", data, "-e", "cpu-clock", "-F", "2000"]
            command += ["-p", ",".join(map(str, processes)), "--", "sleep", str(seconds)]
            with subprocess.Popen(command) as perf:
                figures = loads.run(ports, "set", 1)
        if perf.returncode:
            raise SystemExit("perf could not sample the nodes; see kernel.perf_event_paranoid")
        text = subprocess.check_output(["perf", "script", "-i", data, "-F", "ip,sym,dso"], text=True)
    samples = re.findall(r"^ *\w+ (.*) \((.*)\)$", text, re.MULTILINE)
    return figures["ops_per_s"], Counter(part_of(*sample) for sample in samples)


def main() -> None:
    parser = argparse.ArgumentParser(description="The CPU time of a SET, by library")
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 6])
    parser.add_argument("--connections", type=int, default=60)
    parser.add_argument("--seconds", type=float, default=4.0)
    options = parser.parse_args()
    if shutil.which("perf") is None:
        raise SystemExit("perf is not installed; Debian has it in the package linux-perf")
    table = Table("nodes", "SETs a second", *PARTS)
    for nodes in options.nodes:
        rate, samples = measure(nodes, options.connections, options.seconds)
        shares = (f"{samples[part] / samples.total():.0%}" for part in PARTS)
        table.add_row(str(nodes), f"{rate:,.0f}", *shares)
    Console().print(table)


if __name__ == "__main__":
    main()
