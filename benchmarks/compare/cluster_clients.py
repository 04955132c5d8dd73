"""Question: what does a large cluster save if its clients know the way? And what does the map cost?

One cluster, N=3, R=2, W=2, ``--sync interval``; 100-byte values, 100,000 keys. Two programs load it, each on
the plain ports and on the ports for Redis Cluster in turn:

- ``respbench`` uses the same keys on both ports, in all slots, as applications do.
- ``redis-benchmark --cluster`` of Redis 7.0 uses one slot of each node, so a node works with only two others.
  On the plain ports one ``redis-benchmark`` runs for each node, with as many connections and requests in all.

CPU time is that of all nodes together, by operation. Ratios are those of one round, and their median
counts.

Not measured: a network, many cores.

    python -m benchmarks.compare.cluster_clients [--nodes 10] [--connections 100] [--rounds 3] [--seconds 2]
"""

from __future__ import annotations

import argparse
import os
import re
import statistics
import subprocess
import tempfile
import time
from itertools import product
from pathlib import Path
from typing import NamedTuple
from unittest import mock
from urllib.request import urlopen

import redis
from rich.console import Console
from rich.table import Table

from benchmarks.compare.cluster_sizes import processor_seconds
from benchmarks.compare.servers import DEPTHS, KEYS, Loads, fill, sadik
from sadik.api.resp.cluster.slot_map import Master, SlotMap, id_of
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.members.assignment import place
from sadik.members.layout import Layout
from sadik.members.layout_node import LayoutNode
from sadik.members.view import View
from sadik.settings import Address

HTTP, CLUSTER = 1, 3
"""Distances of a node's other ports from its plain port."""
REQUESTS_S = 5000
"""Requests of ``redis-benchmark`` for each second of a run; five times as many in pipelines."""
_PASSED = re.compile(rb'sadik_forwarded_operations_total{direction="out"} (\S+)')


class Run(NamedTuple):
    """CPU time of an operation, and the share of operations that a node has passed on."""

    us: float
    passed: float


def forwarded_operations(ports: list[int]) -> float:
    total = 0.0
    for port in ports:
        with urlopen(f"http://127.0.0.1:{port + HTTP}/metrics") as answer:
            total += sum(map(float, _PASSED.findall(answer.read())))
    return total


class Programs:
    """The two programs. Each method sends a load, and returns the number of its operations."""

    def __init__(self, directory: str, ports: list[int], connections: int, seconds: float) -> None:
        self._ports, self._connections, self._seconds = ports, connections, seconds
        self._loads = Loads(directory, seconds, connections)
        self._owners = Path(directory, "owners")
        places = bytearray()
        with redis.Redis(port=ports[0] + CLUSTER, protocol=2) as client:
            for first, last, (_, port, *_) in client.execute_command("CLUSTER", "SLOTS"):
                places += bytes([ports.index(port - CLUSTER)]) * (last + 1 - first)
        self._owners.write_bytes(bytes(places[digest.key_slot(b"key:%012d" % key)] for key in range(KEYS)))
        fill(self._loads, ports)

    def respbench(self, mode: str, depth: int, *, knows: bool) -> float:
        ports = [port + CLUSTER * knows for port in self._ports]
        with mock.patch.dict(os.environ, {"OWNERS": str(self._owners)} if knows else {}):
            figures = self._loads.run(ports, mode, depth)
        if figures["errors"]:
            raise SystemExit(f"respbench has got {figures['errors']:.0f} errors")
        return figures["ops"]

    def redis_benchmark(self, mode: str, depth: int, *, knows: bool) -> float:
        requests = int(self._seconds * (REQUESTS_S if depth == 1 else 5 * REQUESTS_S))
        # With --cluster each node has keys of its own.
        keys = KEYS // len(self._ports) if knows else KEYS
        common = ["redis-benchmark", "-q", "-t", mode, "-d", "100", "-P", str(depth), "-r", str(keys)]
        places = [["-p", str(port)] for port in self._ports]
        if knows:
            places = [["--cluster", "-p", str(self._ports[0] + CLUSTER)]]
        share = ["-c", str(self._connections // len(places)), "-n", str(requests // len(places))]
        running = [subprocess.Popen([*common, *share, *one], stdout=subprocess.DEVNULL) for one in places]
        if sum(abs(process.wait()) for process in running):
            raise SystemExit("redis-benchmark has failed")
        return requests


def compare(nodes: int, connections: int, rounds: int, seconds: float) -> Table:
    loads = list(product(("respbench", "redis_benchmark"), ("set", "get"), DEPTHS))
    found: dict[tuple[str, str, int, bool], list[Run]] = {}
    with tempfile.TemporaryDirectory() as directory, sadik(directory, nodes) as (ports, processes):
        programs = Programs(directory, ports, connections, seconds)
        for number, (program, mode, depth) in product(range(rounds), loads):
            for knows in (False, True)[:: -1 if number % 2 else 1]:
                passed, spent_s = forwarded_operations(ports), sum(processor_seconds(processes))
                count = getattr(programs, program)(mode, depth, knows=knows)
                spent_s = sum(processor_seconds(processes)) - spent_s
                run = Run(1e6 * spent_s / count, (forwarded_operations(ports) - passed) / count)
                found.setdefault((program, mode, depth, knows), []).append(run)
    table = Table(
        *(
            "program",
            "load",
            "depth",
            "plain us/op",
            "cluster us/op",
            "ratio",
            "plain passed",
            "cluster passed",
        ),
        title=f"{nodes} nodes, {connections} connections, medians of {rounds} rounds",
    )
    for program, mode, depth in loads:
        both = found[program, mode, depth, False], found[program, mode, depth, True]
        ratio = statistics.median(two.us / one.us for one, two in zip(*both, strict=True))
        times = [f"{statistics.median(run.us for run in runs):.0f}" for runs in both]
        shares = [f"{statistics.median(run.passed for run in runs):.3f}" for runs in both]
        table.add_row(program.replace("_", "-"), mode.upper(), str(depth), *times, f"{ratio:.2f}", *shares)
    return table


def maps(count: int = 100, partitions: int = 1024) -> Table:
    """Size of each form of the map, and the CPU time to make it from a view."""
    nodes = tuple(
        LayoutNode(NodeId(f"n{number:03}"), f"h{number}", "default", 100) for number in range(count)
    )
    layout = Layout(1, partitions, 3, nodes, place(nodes, partitions, 3))
    view = View(1, layout, layout.names[0], layout.names)
    table = Table("CLUSTER", "KiB", "ms", title=f"{count} nodes, {partitions} partitions")
    for name in ("slots", "shards", "nodes"):
        times = []
        for _ in range(21):
            began_s = time.thread_time()
            masters = {
                node: Master(node, id_of("", node), Address("10.100.100.100", 7382)) for node in view.nodes
            }
            reply = SlotMap(view, view.targets(3), view.nodes[0], masters).reply(name, 2)
            times.append(time.thread_time() - began_s)
        table.add_row(name.upper(), f"{len(reply) / 1024:.0f}", f"{1000 * statistics.median(times):.1f}")
    return table


def main() -> None:
    parser = argparse.ArgumentParser(description="Clients of Redis Cluster against plain clients")
    parser.add_argument("--nodes", type=int, default=10)
    parser.add_argument("--connections", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0)
    options = parser.parse_args()
    console = Console()
    console.print(maps())
    console.print(compare(options.nodes, options.connections, options.rounds, options.seconds))


if __name__ == "__main__":
    main()
