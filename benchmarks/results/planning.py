"""The sections of RESULTS.md that capacity planning uses: larger clusters, memory, disks and rebalancing."""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from functools import partial
from itertools import product
from tempfile import TemporaryDirectory

from benchmarks.compare import cold_data, exact, footprint, moving_data, processes
from benchmarks.compare.servers import Loads, fill, processor_s, resident_bytes, sadik
from benchmarks.results.effort import LOADS, Effort, cost_us, rounded
from benchmarks.results.page import Section, table

CLUSTERS = [(3, "balanced"), *product((6, 12, 24), ("balanced", "tokens", "copysets"))]
"""Nodes and placements. Three nodes all hold every key, whatever the placement."""
CONNECTIONS_PER_PROCESS = 16


def request_costs(effort: Effort, loads: Loads, ports: list[int], servers: Sequence[int]) -> list[str]:
    """A cell for each load with the CPU time of a request, and two for the CPU and memory of a process.

    Idle work is subtracted, because many processes on few cores would charge it to few requests.
    """
    keys = effort.keys // 10
    fill(loads, ports, keys)
    time.sleep(effort.seconds)
    before_s = processor_s(servers)
    time.sleep(effort.seconds)
    idle_cores = (processor_s(servers) - before_s) / effort.seconds

    def requests(mode: str, depth: int) -> float:
        return loads.run(ports, mode, depth, keys=keys)["ops"]

    runs = {name: partial(requests, *load) for name, load in LOADS.items()}
    costs = effort.medians({name: partial(cost_us, servers, run, idle_cores) for name, run in runs.items()})
    memory = statistics.mean(resident_bytes(pid, "RssAnon") for pid in servers)
    idle = f"{idle_cores / len(servers):.1%}; {memory / 2**20:.0f} MiB"
    return [*(f"{cost:.1f}" for cost in costs.values()), idle]


def cluster_size(effort: Effort) -> Section:
    rows = []
    for nodes, placement in CLUSTERS:
        with (
            TemporaryDirectory() as directory,
            sadik(directory, nodes, "--", "--placement", placement) as (ports, servers),
        ):
            # The largest cluster needs longer runs, so that opening its connections weighs little.
            loads = Loads(directory, effort.seconds * max(0.5, nodes / 24), CONNECTIONS_PER_PROCESS * nodes)
            rows.append([f"{nodes} nodes, `{placement}`", *request_costs(effort, loads, ports, servers)])
    return Section(table(["CPU time per request, µs", *LOADS, "idle node: CPU; memory"], rows))


def several_processes(effort: Effort) -> Section:
    rows = []
    for count in (1, 4):
        with TemporaryDirectory() as directory, processes.cluster(directory, 3, count) as (ports, servers):
            loads = Loads(directory, effort.seconds / 2, CONNECTIONS_PER_PROCESS * 3 * count)
            for client, title in ("plain", "ordinary"), ("cluster", "Redis Cluster"):
                with exact.ports_for(client, ports, directory) as targets:
                    *costs, _ = request_costs(effort, loads, targets, servers)
                rows.append([f"3 × {count}, {title} clients", *costs])
    counts = (1024, 4096, 16_384)
    shares = [
        [f"{nodes} × {count}", *(f"{processes.fullest(nodes, count, total):.2f}" for total in counts)]
        for nodes, count in ((3, 16), (6, 4), (8, 8), (10, 16))
    ]
    head = ["nodes × processes: replicas of the fullest / mean", *(f"{n:,} partitions" for n in counts)]
    costs_head = ["nodes × processes: CPU time per request, µs", *LOADS]
    return Section(f"{table(costs_head, rows)}\n\n{table(head, shares)}")


def memory_and_disk(effort: Effort) -> Section:
    rows = [
        [kind, *(f"{rounded(size):,.0f}" for size in sizes)]
        for kind, *sizes in footprint.bytes_per_item(10 * effort.keys)
    ]
    keys, value_bytes, seconds = int(2.5 * effort.keys), 4096, 30 * effort.seconds
    rate, peak = footprint.overwrite(keys, value_bytes, seconds)
    return Section(
        f"{table(['bytes per replica', 'memory', 'disk'], rows)}\n\n"
        f"Clients overwrite {keys:,} values of 4 KiB on one node for {seconds:g} s, at {rate / 2**20:.0f} "
        f"MiB per second.\nThe log peaks at {peak:.1f} times the live data."
    )


def cold_reads(effort: Effort) -> Section:
    rows = [
        [str(clients), str(count), f"{rounded(rate):,.0f}", f"{median_ms:.1f} ms", f"{p99_ms:.1f} ms"]
        for clients, count, rate, median_ms, p99_ms in cold_data.measure(int(2.5 * effort.keys))
    ]
    head = ["cold clients", "keys per request", "cold keys per second", "hot key: median", "p99"]
    return Section(table(head, rows))


def rebalancing(effort: Effort) -> Section:
    keys = 10 * effort.keys
    rate, took_s, before_ms, during_ms = moving_data.measure_loaded(keys, 3 * effort.seconds)
    rows = [
        ["none", f"{moving_data.measure_alone(keys):.1f} s", "", ""],
        [f"{rounded(rate):,.0f}", f"{took_s:.0f} s", f"{before_ms:.1f} ms", f"{during_ms:.1f} ms"],
    ]
    return Section(
        table(["requests per second", f"time for {keys:,} keys", "p99 before", "p99 during"], rows)
    )
