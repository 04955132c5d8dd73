"""The measurements of RESULTS.md, one function for each section."""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.compare import commands, contexts, exact, import_export, lone_requests, overload
from benchmarks.compare.command_examples import COMMON, COUNT_SCRIPT, WINDOW_SCRIPT, Example
from benchmarks.compare.servers import (
    KEYS,
    REDIS_PORT,
    SADIK_PORT,
    Loads,
    fill,
    processor_s,
    redis,
    resident_bytes,
    sadik,
)
from benchmarks.results import machine, plot
from benchmarks.results.page import Section, table

LOADS = {"SET": ("set", 1), "GET": ("get", 1), "SET × 16": ("set", 16), "GET × 16": ("get", 16)}
"""The mode of the load generator, and the requests in flight on each connection."""
CLUSTERS = {"one node": 1, "three nodes": 3}
OFFERED = (0.5, 1, 2, 5)
"""Loads as multiples of a server's capacity."""
VARIANTS = {
    " NX PX ": "`SET ... NX PX`",
    "VALUE EX ": "`SET ... EX`",
    COUNT_SCRIPT: "a script that counts",
    WINDOW_SCRIPT: "a script of a sliding window",
}
"""Titles of the requests that share their command with another one, by a part of the request."""
LIBRARIES = {name.lower(): name for name in ("xxhash", "vectorclock", "pymerkle", "RocksDB", "LMDB")}
"""The libraries in ``benchmarks/hot_paths``, by the names of their tests."""


@dataclass(frozen=True)
class Effort:
    """The size of a measurement: the runs of each load, the time of a run, and the keys."""

    rounds: int
    seconds: float
    keys: int = KEYS
    checks_drift: bool = True
    before_run: Callable[[], object] = lambda: None

    def medians(self, contenders: Mapping[str, Callable[[], float]]) -> dict[str, float]:
        """Run the contenders in turns. Every other round is reversed, because a run may slow the next one."""
        found: dict[str, list[float]] = {name: [] for name in contenders}
        for number in range(self.rounds):
            for name in list(contenders)[:: -1 if number % 2 else 1]:
                self.before_run()
                found[name].append(contenders[name]())
        return {name: statistics.median(figures) for name, figures in found.items()}

    def run(self, loads: Loads, ports: list[int], mode: str, depth: int, figure: str = "ops_per_s") -> float:
        """One figure of one run of the load generator."""
        return rounded(loads.run(ports, mode, depth, keys=self.keys)[figure])


def rounded(figure: float) -> float:
    """A figure with three significant digits. Further digits are noise."""
    return float(f"{figure:.3g}")


def rate_rows(rates: plot.Rates) -> list[list[str]]:
    """A row for each server, with a cell for each load."""
    return [[server, *(f"{rates[load][server]:,.0f}" for load in rates)] for server in rates["SET"]]


def get_and_put(effort: Effort) -> Section:
    count = max(effort.keys // 25, contexts.TASKS)
    costs: dict[str, list[list[float]]] = {}
    with contexts.interfaces(count, list(machine.other_servers().items())[-1]) as (runner, interfaces):
        for name, (get, put, servers) in [*interfaces.items()] * (2 * effort.rounds - 1):
            costs.setdefault(name, []).append([])
            for load in get, put:
                before = processor_s(servers), time.process_time()
                runner.run(load())
                costs[name][-1] += processor_s(servers) - before[0], time.process_time() - before[1]
    rows = [
        [
            name,
            *(
                f"{1e6 * statistics.median(run) / count:.1f}" if any(run) else ""
                for run in zip(*runs, strict=True)
            ),
        ]
        for name, runs in costs.items()
    ]
    head = ["CPU time per request, µs", "get: servers", "get: caller", "put: servers", "put: caller"]
    return Section(table(head, rows))


def get_and_set(effort: Effort) -> Section:
    panels: dict[str, plot.Rates] = {}
    parts = ["![Requests per second of Sadik and the other servers, as in the tables below](get-and-set.svg)"]
    for title, nodes in CLUSTERS.items():
        with TemporaryDirectory() as directory, ExitStack() as stack:
            loads, lone = Loads(directory, effort.seconds), Loads(directory, effort.seconds / 4, 1)
            ports, processes = stack.enter_context(sadik(directory, nodes))
            idle_mib, servers = max(map(resident_bytes, processes)) >> 20, {"Sadik": ports}
            # Sadik's compaction must not take a core from the next server's run.
            ours = commands.Side(ports[0], processes, is_redis=False)
            effort = replace(effort, before_run=ours.used_at_rest_s)
            for number, (name, program) in enumerate(machine.other_servers().items()):
                started = redis(directory, nodes, base_port=REDIS_PORT + 10 * number, program=program)
                servers[name] = stack.enter_context(started)
            for ports in servers.values():
                fill(loads, ports, effort.keys)
            rates = panels[title] = {
                load: effort.medians(
                    {name: partial(effort.run, loads, ports, *LOADS[load]) for name, ports in servers.items()}
                )
                for load in LOADS
            }
            parts.append(table([f"{title}, requests per second", *LOADS], rate_rows(rates)))
            if nodes > 1:
                parts.append(confirmed_writes(effort, servers, loads, lone, rates))
    parts.append(f"An empty node of the three takes {idle_mib} MiB of memory.")
    return Section("\n\n".join(parts), {"get-and-set.svg": plot.draw(panels)})


def confirmed_writes(
    effort: Effort, servers: dict[str, list[int]], loads: Loads, lone: Loads, rates: plot.Rates
) -> str:
    """The table of writes that two copies have. Sadik's SET always waits so, and its rates are known."""

    def runs(generator: Loads, depth: int, figure: str = "ops_per_s") -> dict[str, Callable[[], float]]:
        return {
            f"{name} with `WAIT 1`": partial(effort.run, generator, ports, "setwait", depth, figure)
            for name, ports in servers.items()
            if name != "Sadik"
        }

    confirmed = {
        load: {"Sadik": rates[load]["Sadik"]} | effort.medians(runs(loads, depth))
        for load, (mode, depth) in LOADS.items()
        if mode == "set"
    }
    ours = partial(effort.run, lone, servers["Sadik"], "set", 1, "p50")
    times_ms = effort.medians({"Sadik": ours} | runs(lone, 1, "p50"))
    rows = [[*row, f"{times_ms[row[0]]:.2f} ms"] for row in rate_rows(confirmed)]
    return table(["writes per second that two nodes confirm", *confirmed, "time of a lone SET"], rows)


def title_of(example: Example) -> str:
    return next((title for part, title in VARIANTS.items() if part in example.line), f"`{example.name}`")


def one_by_one(effort: Effort) -> Section:
    tables = []
    for title, nodes in CLUSTERS.items():
        rows = [
            [
                title_of(example),
                f"{ours.time_us:,.0f} us",
                f"{ours.time_us / theirs.time_us:.1f}",
                f"{ours.processor_us:,.0f} us",
                f"{ours.processor_us / theirs.processor_us:.1f}",
            ]
            for example, ours, theirs in lone_requests.measure(
                nodes, int(1000 * effort.seconds), effort.rounds
            )
        ]
        ratio = f"ratio to {next(iter(machine.other_servers()))}"
        tables.append(table([title, "time", ratio, "CPU time", ratio], rows))
    return Section("\n\n".join(tables))


def common_commands(effort: Effort) -> Section:
    rows = [[title_of(example)] for example in COMMON]
    head, means = ["request"], ["geometric mean"]
    for title, nodes in CLUSTERS.items():
        ratios = []
        with TemporaryDirectory() as directory, commands.both_sides(nodes, SADIK_PORT) as sides:
            loads = Loads(directory, commands.RUN_MAX_S)
            for number, example in enumerate(COMMON):
                ours, theirs = (commands.Runs(loads, side, example, f"{number}:", 16) for side in sides)
                for runs in (ours, theirs):
                    runs.warm_up(effort.seconds / 8)
                costs_us = effort.medians({"Sadik": ours.cost_us, "Redis": theirs.cost_us})
                ratios.append(costs_us["Sadik"] / costs_us["Redis"])
                rows[number] += [f"{costs_us['Sadik']:.1f} us", f"{ratios[-1]:.1f}"]
        head += [title, f"ratio to {next(iter(machine.other_servers()))}"]
        means += ["", f"{statistics.geometric_mean(ratios):.1f}"]
    return Section(table(head, [*rows, means]))


def strong_buckets(effort: Effort) -> Section:
    with (
        TemporaryDirectory() as directory,
        sadik(f"{directory}/plain") as (plain_ports, _),
        sadik(f"{directory}/exact", base_port=SADIK_PORT + 100) as (exact_ports, processes),
    ):
        loads = Loads(directory, effort.seconds)
        exact.make_exact(exact_ports[0])

        def run(ports: list[int], client: str, load: str) -> float:
            with exact.ports_for(client, ports, directory) as targets:
                return effort.run(loads, targets, *LOADS[load])

        for ports in (plain_ports, exact_ports):
            with exact.ports_for("cluster", ports, directory) as targets:
                fill(loads, targets, effort.keys)
        cases = {
            "eventually consistent bucket, ordinary clients": (plain_ports, "plain"),
            "strongly consistent bucket, ordinary clients": (exact_ports, "plain"),
            "strongly consistent bucket, Redis Cluster clients": (exact_ports, "cluster"),
        }
        rates = {
            load: effort.medians({name: partial(run, *case, load) for name, case in cases.items()})
            for load in LOADS
        }
        increments = rounded(exact.one_key(loads, exact_ports))
        pause_s = exact.pause_s(loads, exact_ports, processes[-1])
    plain, *others = cases
    rows = [[name, *(f"{rates[load][name] / rates[load][plain]:.2f}" for load in LOADS)] for name in others]
    heading = "rate relative to a default bucket with ordinary clients"
    return Section(
        f"{table([heading, *LOADS], rows)}\n\n"
        f"Fifty clients of one strongly consistent key get {increments:,.0f} increments per second.\n"
        f"After `kill -9` of a node, a client waits {pause_s:.2f} s at most."
    )


def tls(effort: Effort) -> Section:
    rows = []
    for title, nodes in CLUSTERS.items():
        with (
            TemporaryDirectory() as clear,
            TemporaryDirectory() as secure,
            sadik(clear, nodes) as (clear_ports, _),
            sadik(secure, nodes, "--tls", base_port=SADIK_PORT + 100) as (secure_ports, _),
        ):
            sides = {
                "clear": (Loads(clear, effort.seconds), clear_ports),
                "TLS": (Loads(secure, effort.seconds, certificate=f"{secure}/sadik/tls.pem"), secure_ports),
            }
            for side in sides.values():
                fill(*side, effort.keys)
            rates = [
                effort.medians({name: partial(effort.run, *side, *load) for name, side in sides.items()})
                for load in LOADS.values()
            ]
        rows.append([title, *(f"{rate['TLS'] / rate['clear']:.2f}" for rate in rates)])
    return Section(table(["rate with TLS, as a ratio to the rate without", *LOADS], rows))


def hot_paths(effort: Effort) -> Section:
    with TemporaryDirectory() as directory:
        report = Path(directory, "report.json")
        command = [sys.executable, "-m", "pytest", "benchmarks/hot_paths", "--benchmark-enable"]
        command += ["--benchmark-quiet", f"--benchmark-json={report}"]
        command += [f"--benchmark-max-time={effort.seconds}", f"--benchmark-min-rounds={effort.rounds}"]
        subprocess.run(command, cwd=machine.ROOT, check=True)
        tests = json.loads(report.read_text())["benchmarks"]
    races: dict[tuple[str, str], dict[str, float]] = {}
    for test in sorted(tests, key=lambda test: test["group"]):
        calls = "batch" if (test["params"] or {}).get("calls") == "batch" else "one by one"
        contender = test["name"].removeprefix("test_").partition("[")[0]
        races.setdefault((test["group"], calls), {})[contender] = test["stats"]["median"]
    rows = []
    for (work, calls), measured in races.items():
        # A contender without a batch call competes with its loop.
        times = races[work, "one by one"] | measured
        cells = {name: f"{rounded(seconds * 1e3):,g} ms" for name, seconds in times.items()}
        fastest = min(times.keys() & LIBRARIES, key=times.__getitem__, default="")
        library = f"{cells[fastest]}, {LIBRARIES[fastest]}" if fastest else "not installed"
        rows.append(
            [work.partition(" ")[2], calls, cells["sadik"], cells["plain_python"], library, cells["floor"]]
        )
    return Section(table(["work", "calls", "Sadik", "plain Python", "fastest library", "floor"], rows))


def overloads(effort: Effort) -> Section:
    curves, rows = {}, []
    burst = overload.steady_burst if effort.checks_drift else overload.burst
    for name, program in [("Sadik", ""), list(machine.other_servers().items())[-1]]:
        with overload.servers("scripts", program) as (ports, requests):
            bursts = {one: burst(ports, requests, one, 0, 8 * effort.seconds) for one in OFFERED}
        curves[name] = {factor: one.share for factor, one in bursts.items()}
        cells = [f"{burst.share:.0%}; {burst.recovery_s:g} s" for burst in bursts.values()]
        capacity = statistics.median(burst.capacity for burst in bursts.values())
        rows.append([name, f"{rounded(capacity):,.0f}", *cells])
    head = ["answered in time; recovery", "capacity per second", *(f"{factor:g} ×" for factor in OFFERED)]
    text = f"![Answered against offered load, as in the table below](overload.svg)\n\n{table(head, rows)}"
    return Section(text, {"overload.svg": plot.draw_goodput(curves)})


def import_and_export(effort: Effort) -> Section:
    keys = 10 * effort.keys
    rows = [row[:3] for row in import_export.measure_steps(keys)]
    return Section(table([f"{keys:,} keys", "keys per second", "seconds"], rows))


SECTIONS = {
    "get-and-put-with-contexts": get_and_put,
    "get-and-set": get_and_set,
    "commands": common_commands,
    "one-by-one": one_by_one,
    "strongly-consistent-buckets": strong_buckets,
    "overload": overloads,
    "tls": tls,
    "the-four-hot-paths": hot_paths,
    "import-and-export": import_and_export,
}
"""The measurements, by the anchors of their headings."""
