"""Question: what do further processes bring, and what do they cost? The same load on clusters of several
shapes, on this machine, now. The shape 3x4 is three nodes of four processes.

``--sync interval``; 100-byte values, 16-byte keys, 100,000 of them. One node has one replica of each key, and
three nodes have N=3, R=2, W=2. A *cluster* client sends each key to the process that CLUSTER SLOTS names. A
*plain* client sends any key to the nodes' own ports. Each round starts a cluster of each shape, the other way
round every other time. Ratios are those of one round to the first shape with as many nodes, and their median
counts. CPU time is that of all processes together, by operation.

The same connections make smaller batches in more processes. ``--each`` gives each process the same number, as
on a larger machine with as much more load.

The load generator shares the cores with the nodes. Not measured: a network, more cores than this machine has.

    python -m benchmarks.compare.processes [--shapes 1x1 1x2 3x1 3x4] [--connections 60] [--each]
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import redis
from rich.console import Console
from rich.progress import Progress
from rich.table import Table

from benchmarks.compare.cluster_sizes import processor_seconds
from benchmarks.compare.servers import DEPTHS, KEYS, Loads, fill, wait_for
from sadik.cli import launcher
from sadik.cli.remote import Remote, RemoteError
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.members.assignment import place
from sadik.members.layout import Layout
from sadik.members.layout_node import LayoutNode
from sadik.settings import Address

HOST = "127.0.0.1"
BASE_PORT = 18_000
PORTS_A_NODE = 300
LOADS = list(product(("cluster", "plain"), ("set", "get"), DEPTHS))


class Shape(NamedTuple):
    """The size of a cluster."""

    nodes: int
    processes: int

    @classmethod
    def parse(cls, text: str) -> Shape:
        return cls(*map(int, text.split("x")))


class Run(NamedTuple):
    """Operations a second, and the CPU time of one."""

    per_second: float
    processor_us: float


@contextlib.contextmanager
def cluster(directory: str, shape: Shape) -> Iterator[tuple[list[int], list[int]]]:
    """Nodes with a settled layout; gives their Redis ports and the ids of all their processes."""
    ports = [BASE_PORT + PORTS_A_NODE * number for number in range(shape.nodes)]
    names = [f"n{number + 1}" for number in range(shape.nodes)]
    nodes: list[subprocess.Popen[bytes]] = []
    try:
        for name, port in zip(names, ports, strict=True):
            resp, web, peer, slots = (f"{HOST}:{port + at}" for at in range(4))
            seeds = [f"{HOST}:{BASE_PORT + 2}"] if nodes else []
            options = launcher.identity_options(name, f"{directory}/{name}", resp, web, peer, seeds)
            options += ["--resp-cluster", slots, "--processes", str(shape.processes)]
            log = Path(directory, f"{name}.log")
            nodes.append(
                launcher.start([*launcher.PROGRAM, *options, "--process-ports", str(port + 10)], log)[0]
            )
            wait_for(f"{name} is ready", lambda log=log: " ready: " in log.read_text())
        remote = Remote(Address(HOST, BASE_PORT + 1))
        wait_for("all processes have met", lambda: _count_processes(remote) == shape.nodes * shape.processes)
        if names[1:] and (refusal := launcher.join(remote, names[1:])):
            raise SystemExit(refusal)
        wait_for("nothing moves", lambda: not remote.get("/v1/moves")["running"])
        children = [Path(f"/proc/{node.pid}/task/{node.pid}/children").read_text().split() for node in nodes]
        yield ports, [*(node.pid for node in nodes), *(int(pid) for pids in children for pid in pids)]
    except RemoteError as error:
        raise SystemExit(str(error)) from None
    finally:
        for node in nodes:
            node.terminate()
        for node in nodes:
            node.wait(60)


def _count_processes(remote: Remote) -> int:
    members = remote.get("/v1/members")["members"]
    return sum(len(member.get("processes", [member])) for member in members if member["state"] == "alive")


def masters(port: int, owners: Path) -> list[int]:
    """The ports of the map. ``owners`` gets a byte for each key: the place of its port in that list."""
    with redis.Redis(HOST, port, protocol=2) as client:
        ranges = client.execute_command("CLUSTER", "SLOTS")
    ports = sorted({master[1] for _, _, master in ranges})
    by_slot = b"".join(bytes([ports.index(master[1])]) * (last - first + 1) for first, last, master in ranges)
    owners.write_bytes(bytes(by_slot[digest.key_slot(b"key:%012d" % key)] for key in range(KEYS)))
    return ports


def proportional_bytes(pid: int) -> int:
    """Memory of a process without its mapped logs. A page that several processes share counts in part."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("Pss_Anon:")) * 1024


def measure(shape: Shape, connections: int, seconds: float) -> tuple[dict[tuple[str, str, int], Run], int]:
    """All loads on a cluster of its own, and the memory of an empty node in bytes."""
    found = {}
    with tempfile.TemporaryDirectory() as directory, cluster(directory, shape) as (ports, processes):
        memory = sum(map(proportional_bytes, processes)) // shape.nodes
        loads, owners = Loads(directory, seconds, connections), Path(directory, "owners")
        own_ports = masters(ports[0] + 3, owners)
        with mock.patch.dict(os.environ, OWNERS=str(owners)):
            fill(loads, own_ports)
        for client, mode, depth in LOADS:
            before = sum(processor_seconds(processes))
            knows = client == "cluster"
            with mock.patch.dict(os.environ, {"OWNERS": str(owners)} if knows else {}):
                figures = loads.run(own_ports if knows else ports, mode, depth)
            spent = sum(processor_seconds(processes)) - before
            found[client, mode, depth] = Run(figures["ops_per_s"], 1e6 * spent / figures["ops"])
    return found, memory


def show_balance(shapes: list[Shape]) -> None:
    """Print how much more than the average the fullest process holds. No node is started for that."""
    for shape, partitions in product(shapes, (1024, 4096, 16_384)):
        nodes = tuple(LayoutNode(NodeId(f"n{number:03}")) for number in range(shape.nodes))
        whole = Layout(1, partitions, 3, nodes, place(nodes, partitions, 3))
        held, first = whole.with_processes(dict.fromkeys(whole.names, shape.processes)).held()
        print(
            f"{shape.nodes}x{shape.processes}, {partitions} partitions: the fullest process has "
            f"{held.max() / held.mean():.2f} of the average replicas, "
            f"{first.max() / first.mean():.2f} as the first"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description="The same load on nodes of one and of several processes")
    shapes = [Shape(1, 1), Shape(1, 2), Shape(3, 1), Shape(3, 4)]
    parser.add_argument("--shapes", type=Shape.parse, nargs="+", default=shapes, help="NODESxPROCESSES")
    parser.add_argument("--connections", type=int, default=60)
    parser.add_argument("--each", action="store_true", help="so many connections for each process")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0)
    parser.add_argument("--balance", action="store_true", help="only compute the parts of the processes")
    options = parser.parse_args()
    if options.balance:
        show_balance(options.shapes)
        return
    runs: dict[Shape, list[dict[tuple[str, str, int], Run]]] = {shape: [] for shape in options.shapes}
    memory: dict[Shape, int] = {}
    with Progress(console=Console(stderr=True), transient=True) as progress:
        steps = progress.add_task("clusters", total=options.rounds * len(options.shapes))
        for number in range(options.rounds):
            for shape in options.shapes[:: -1 if number % 2 else 1]:
                connections = options.connections * (shape.nodes * shape.processes if options.each else 1)
                found, memory[shape] = measure(shape, connections, options.seconds)
                runs[shape].append(found)
                progress.advance(steps)
    each = " for each process" if options.each else ""
    table = Table(title=f"{options.connections} connections{each}, medians of {options.rounds} rounds")
    for column in ("client", "load", "depth", "shape", "ops/s", "ratio", "us/op", "ratio"):
        table.add_column(column, justify="right")
    for load, shape in product(LOADS, options.shapes):
        first = next(one for one in options.shapes if one.nodes == shape.nodes)
        pairs = [(ours[load], theirs[load]) for ours, theirs in zip(runs[shape], runs[first], strict=True)]
        row = [load[0], load[1].upper(), str(load[2]), "{}x{}".format(*shape)]
        for at, form in enumerate(("{:,.0f}", "{:.1f}")):
            row.append(form.format(statistics.median(ours[at] for ours, _ in pairs)))
            row.append(f"{statistics.median(ours[at] / theirs[at] for ours, theirs in pairs):.2f}")
        table.add_row(*row)
    Console().print(table)
    for shape, size in memory.items():
        print(f"an empty node of {shape.nodes}x{shape.processes} takes {size >> 20} MiB of its own")


if __name__ == "__main__":
    main()
