"""Question: what does each kind of work cost a real node, and does a simulated node with these costs agree?

Real clusters of one and of three nodes get loads of several shapes. Least squares then fit the `Costs` of
`sadik.sim.work` to their CPU times and their counters. At last real and simulated clusters get the same
loads: as much as 50 connections can send, and 50, 80 and 95 % of that.

The load generator has a core of its own, and so has each node if there are enough. Otherwise all nodes share
one core, and each simulated node is as much slower. That is right only while all nodes are busy.

    python -m benchmarks.compare.work_costs [--seconds 1] [--check-only]
"""

from __future__ import annotations

import argparse
import json
import os
import random
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import astuple
from itertools import product
from urllib.request import urlopen

import numpy as np
from prometheus_client.parser import text_string_to_metric_families

from benchmarks.compare.baseline import without_drift
from benchmarks.compare.servers import build_load_generator, processor_s, sadik
from sadik.sim.latency import Constant
from sadik.sim.load import Client, Mixed
from sadik.sim.testbed import Testbed, measure, steady
from sadik.sim.work import MEASURED, Costs

KEYS = 1000
SHAPES = [*product((4, 50), (1, 16), (100,)), (50, 1, 4000), (50, 4, 2000)]
"""Connections, depth of the pipeline, and bytes of a value. Half of the requests are writes."""
COUNTERS = (
    ("sadik_link_frames_total",),
    ("sadik_resp_batch_operations_count",),
    ("sadik_quorum_operations_total",),
    ("sadik_replica_sets_total", "sadik_replica_reads_total"),
    ("sadik_link_bytes_total", "sadik_resp_bytes_total"),
)
"""The metrics of each cost but the first. A node does not count the reads and writes of its clients."""
SIMULATED = 12_000
CHECKED = (50, 1, 100)
GENERATOR, *CORES = sorted(os.sched_getaffinity(0))


@contextmanager
def pinned(directory: str, nodes: int) -> Iterator[tuple[list[int], list[int]]]:
    """``sadik`` with each node on one core."""
    with sadik(directory, nodes) as (ports, processes):
        for number, process in enumerate(processes):
            for thread in os.listdir(f"/proc/{process}/task"):
                os.sched_setaffinity(int(thread), {CORES[number if nodes <= len(CORES) else 0]})
        yield ports, processes


def load(
    program: str, ports: list[int], seconds: float, shape: tuple[int, ...], per_s: float = 0
) -> dict[str, float]:
    connections, depth, size = shape
    words = [",".join(map(str, ports)), connections, seconds, depth, size, KEYS, "mix"]
    environment = {"PATH": os.environ["PATH"], **({"RATE": f"{per_s:.0f}"} if per_s else {})}
    command = ["taskset", "--cpu-list", str(GENERATOR), program, *map(str, words)]
    done = subprocess.run(command, capture_output=True, env=environment, check=True)
    figures: dict[str, float] = json.loads(done.stdout)
    return figures


def counts(ports: list[int]) -> np.ndarray:
    found = np.zeros(len(COUNTERS))
    for port in ports:
        with urlopen(f"http://127.0.0.1:{port + 1}/metrics") as answer:
            for family in text_string_to_metric_families(answer.read().decode()):
                for sample in family.samples:
                    found += [sample.value if sample.name in names else 0 for names in COUNTERS]
    return found


def fitted(program: str, directory: str, seconds: float) -> Costs:
    rows, names = [], []
    for nodes in (1, 3):
        with pinned(f"{directory}/{nodes}", nodes) as (ports, processes):
            load(program, ports, 0.3, SHAPES[0])
            for shape in SHAPES:
                before, began_s = counts(ports), processor_s(processes)
                requests = load(program, ports, seconds, shape)["ops"]
                spent_us = 1e6 * (processor_s(processes) - began_s)
                rows.append(np.array([2 * requests / shape[1], *(counts(ports) - before)]) / spent_us)
                names.append(f"{nodes} nodes, {shape}: {spent_us / requests:.1f} us a request")
    # Each row sums up to 1 with the right costs. A cost below 0 is left out.
    matrix, kept = np.array(rows), np.ones(1 + len(COUNTERS), bool)
    while ((costs := np.linalg.lstsq(matrix * kept, np.ones(len(rows)))[0]) < -1e-9).any():
        kept[costs.argmin()] = False
    for name, part in zip(names, matrix @ costs, strict=True):
        print(f"{name}, fitted {part - 1:+.0%}")
    return Costs(*(float(f"{max(0, cost):.2g}") for cost in costs))


def simulated(costs: Costs, nodes: int, per_s: float) -> tuple[float, float, float]:
    """Requests a second, and p50 and p99.9 in ms.

    As in the real load, requests are due at even intervals, and any free connection sends the next one.
    """

    async def scenario(bed: Testbed) -> tuple[float, float, float]:
        await bed.client().fill([b"key %d" % number for number in range(KEYS)])
        clients = [bed.client(node=number % nodes) for number in range(CHECKED[0])]
        await bed.together(*(client.open() for client in clients))
        began_s, numbers, times_ms = bed.now_s, iter(range(SIMULATED)), []
        act, rng = Mixed(keys=KEYS), random.Random(1)

        async def send(client: Client) -> None:
            for number in numbers:
                due_s = began_s + number / per_s
                await bed.sleep(max(0, due_s - bed.now_s))
                await act(client, rng)
                times_ms.append(1000 * (bed.now_s - due_s))

        await bed.together(*map(send, clients))
        return SIMULATED / (bed.now_s - began_s), *np.quantile(times_ms, (0.5, 0.999))

    return measure(scenario, steady(nodes=nodes, sync="interval"), link=Constant(0.02), costs=costs)


def check(program: str, directory: str, nodes: int, costs: Costs, seconds: float) -> None:
    with pinned(f"{directory}/check-{nodes}", nodes) as (ports, _):
        load(program, ports, 0.3, CHECKED)

        def peaks() -> list[float]:
            return sorted(load(program, ports, seconds, CHECKED)["ops_per_s"] for _ in range(3))

        def below_peak() -> tuple[tuple[list[float], dict[float, dict[str, float]]], list[float]]:
            before = peaks()
            parts = {one: load(program, ports, seconds, CHECKED, one * before[1]) for one in (0.5, 0.8, 0.95)}
            return (before, parts), [before[1], peaks()[1]]

        (low, peak, high), parts = without_drift(below_peak)
    costs = costs if nodes <= len(CORES) else costs.times(nodes)
    expected = simulated(costs, nodes, 1e7)[0]
    print(f"{nodes} nodes, peak: real {peak:,.0f}/s ({low:,.0f} to {high:,.0f}), simulated {expected:,.0f}/s")
    for part, real in parts.items():
        _, p50_ms, p999_ms = simulated(costs, nodes, part * expected)
        print(f"  at {part:.0%}: p50 real {real['p50']:.2f}, simulated {p50_ms:.2f} ms;", end=" ")
        print(f"p99.9 real {real['p999']:.2f}, simulated {p999_ms:.2f} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description="The costs of work, and a simulated node beside a real one")
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--check-only", action="store_true", help="take the costs that Sadik ships with")
    options = parser.parse_args()
    if not CORES:
        parser.error("this comparison needs at least two cores")
    with tempfile.TemporaryDirectory() as directory:
        program = build_load_generator(directory)
        costs = MEASURED if options.check_only else fitted(program, directory, options.seconds)
        print("costs in us:", astuple(costs))
        for nodes in (1, 3):
            check(program, directory, nodes, costs, options.seconds)


if __name__ == "__main__":
    main()
