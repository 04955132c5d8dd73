"""Question: what does an operation cost in a larger cluster? The same load on clusters of several sizes, on
this machine, now.

N=3, R=2, W=2, ``--sync interval``; 100-byte values, 16-byte keys, 100,000 of them; connections are spread
over all nodes. Each round starts a cluster of each size, the other way round every other time, fills it, and
loads it with SETs and GETs, alone and sixteen at a time. With ``--updates`` the load is five kinds of
updates, in pipelines of sixteen. Each round divides the rate of a size by the rate of the first size.
The table has the median of these ratios, and the CPU time that all nodes spend on one operation.

More nodes on the same cores cannot do more: a ratio of 1 says that an operation costs the same whatever the
size. Not measured: a network, many cores.

    python -m benchmarks.compare.cluster_sizes [--nodes 3 6] [--connections 60] [--each] [--updates]
        [--rounds 5] [--seconds 2]
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
from pathlib import Path
from typing import NamedTuple

from rich.console import Console
from rich.progress import Progress
from rich.table import Table

from benchmarks.compare.servers import DEPTHS, KEYS, Load, Loads, fill, sadik

PLAIN = [Load(mode, depth) for mode in ("set", "get") for depth in DEPTHS]
UPDATING = [
    Load("INCR counter:%", 16),
    Load("SETNX claimed:% @", 16, keys=10_000 * KEYS),  # Hardly any key is drawn twice.
    Load("APPEND text:% x", 16),
    Load("HSET hash:% field @", 16),
    Load("ZINCRBY ranks:% 1 member", 16),
]


class Run(NamedTuple):
    """Operations a second, and CPU time of an operation in user space and in the system."""

    per_second: float
    user_us: float
    system_us: float


def processor_seconds(processes: list[int]) -> tuple[float, float]:
    """Time that processes have spent so far, in user space and in the system."""
    ticks = os.sysconf("SC_CLK_TCK")
    fields = [Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in processes]
    return sum(int(field[11]) for field in fields) / ticks, sum(int(field[12]) for field in fields) / ticks


def measure(wanted: list[Load], nodes: int, connections: int, seconds: float) -> dict[Load, Run]:
    """All loads, on a cluster of its own."""
    found = {}
    with tempfile.TemporaryDirectory() as directory, sadik(directory, nodes) as (ports, processes):
        loads = Loads(directory, seconds, connections)
        fill(loads, ports)
        for load in wanted:
            before = processor_seconds(processes)
            figures = loads.run(ports, load.command, load.depth, keys=load.keys)
            user, system = (
                1e6 * (now - then) / figures["ops"]
                for now, then in zip(processor_seconds(processes), before, strict=True)
            )
            found[load] = Run(figures["ops_per_s"], user, system)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description="The same load on clusters of several sizes")
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 6], help="sizes; ratios are to the first")
    parser.add_argument("--connections", type=int, default=60)
    parser.add_argument("--each", action="store_true", help="so many connections for each node")
    parser.add_argument("--updates", action="store_true", help="INCR, SETNX and others instead")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0)
    options = parser.parse_args()
    wanted = UPDATING if options.updates else PLAIN
    rounds: list[dict[int, dict[Load, Run]]] = []
    with Progress(console=Console(stderr=True), transient=True) as progress:
        steps = progress.add_task("clusters", total=options.rounds * len(options.nodes))
        for number in range(options.rounds):
            found = {}
            for nodes in options.nodes[:: -1 if number % 2 else 1]:
                connections = options.connections * (nodes if options.each else 1)
                found[nodes] = measure(wanted, nodes, connections, options.seconds)
                progress.advance(steps)
            rounds.append(found)
    each = " a node" if options.each else ""
    table = Table(title=f"{options.connections} connections{each}, medians of {options.rounds} rounds")
    for column in ("load", "depth", "nodes", "ops/s", "ratio", "user us/op", "system us/op"):
        table.add_column(column, justify="left" if column == "load" else "right")
    for load in wanted:
        for nodes in options.nodes:
            runs = [found[nodes][load] for found in rounds]
            first = [found[options.nodes[0]][load] for found in rounds]
            ratio = statistics.median(
                one.per_second / two.per_second for one, two in zip(runs, first, strict=True)
            )
            per_second, user, system = map(statistics.median, zip(*runs, strict=True))
            row = (f"{per_second:,.0f}", f"{ratio:.2f}", f"{user:.1f}", f"{system:.1f}")
            table.add_row(load.command.split()[0].upper(), str(load.depth), str(nodes), *row)
    Console().print(table)


if __name__ == "__main__":
    main()
