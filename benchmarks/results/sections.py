"""The measurements of RESULTS.md, one function for each section."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.compare import (
    clients,
    commands,
    contexts,
    exact,
    failures,
    import_export,
    lone_requests,
    moving_data,
    overload,
    ycsb,
)
from benchmarks.compare.command_examples import COMMON, COUNT_SCRIPT, WINDOW_SCRIPT, Example
from benchmarks.compare.servers import (
    REDIS_PORT,
    SADIK_PORT,
    Loads,
    fill,
    processor_s,
    redis,
    redis_processes,
    resident_bytes,
    sadik,
)
from benchmarks.results import machine, planning, plot
from benchmarks.results.effort import LOADS, Effort, cost_us, rounded
from benchmarks.results.page import Section, table
from sadik.cli.remote import Remote
from sadik.settings import Address

CLUSTERS = {"one node": 1, "three nodes": 3}
OFFERED = (1, 2, 5)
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
FAULTS = {
    "freeze": "the node is paused",
    "quota": "it may run 20 ms in each 100 ms",
    "slow-disk": "each of its syncs takes half a second longer",
}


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


def cost_rows(effort: Effort, *contenders: tuple[list[int], dict[str, clients.Load]]) -> dict[str, list[str]]:
    """For get and put, the CPU time of two contenders and its ratio. Each has processes and loads."""
    rows = {}
    for operation in ("put", "get"):
        runs = {
            str(n): partial(cost_us, pids, loads[operation]) for n, (pids, loads) in enumerate(contenders)
        }
        for warm_up in runs.values():
            warm_up()
        ours, theirs = effort.medians(runs).values()
        rows[operation] = [f"{ours:.1f}", f"{theirs:.1f}", f"{ours / theirs:.2f}"]
    return dict(sorted(rows.items()))


def python_client(effort: Effort) -> Section:
    effort, rows = replace(effort, rounds=2 * effort.rounds - 1), []
    with (
        TemporaryDirectory() as directory,
        sadik(directory) as (ports, nodes),
        clients.python_loads(ports[0], max(effort.keys // 25, contexts.TASKS)) as ways,
    ):
        for side, processes in ("caller", [os.getpid()]), ("nodes", nodes):
            for way, both in ways.items():
                costs = cost_rows(effort, *((processes, loads) for loads in both))
                rows += [[f"{side}: {way}, {operation}", *cells] for operation, cells in costs.items()]
    return Section(table(["CPU time per request, µs", "Sadik's client", clients.OTHER, "ratio"], rows))


def http(effort: Effort) -> Section:
    with (
        TemporaryDirectory() as directory,
        sadik(directory) as (ports, nodes),
        clients.bare_aiohttp() as (bare_port, bare),
    ):
        moving_data.ask("PUT", "/v1/buckets/0", {"lww": True})
        loads = partial(clients.http_loads, directory, seconds=effort.seconds)
        costs = cost_rows(effort, (nodes, loads(ports[0] + 1)), ([bare], loads(bare_port)))
    rows = [[f"`{operation.upper()}`", *cells] for operation, cells in costs.items()]
    return Section(table(["CPU time per request, µs", "three nodes", "bare aiohttp", "ratio"], rows))


def ycsb_workloads(effort: Effort) -> Section:
    other, server = list(machine.other_servers().items())[-1]
    etcd_name = f"etcd {machine.output_of('etcd', '--version').split()[2]}"
    sizes = [f"recordcount={effort.keys // 10}", f"operationcount={effort.keys // 10}"]
    values, hashes = ["redis.datatype=string", "writeallfields=true"], ["redis.datatype=hash", "table=hashes"]
    with TemporaryDirectory() as directory, ExitStack() as stack:
        program = ycsb.build(directory)
        (port, *_), nodes = stack.enter_context(sadik(directory))
        (strong_port, *_), strong_nodes = stack.enter_context(
            sadik(f"{directory}/strong", base_port=SADIK_PORT + 100)
        )
        exact.make_exact(strong_port)
        theirs = stack.enter_context(redis(directory, program=server)), redis_processes()
        contenders = {
            "Sadik": ([port], nodes, values),
            other: (*theirs, values),
            "Sadik, strongly consistent": ([strong_port], strong_nodes, values),
            etcd_name: (*stack.enter_context(ycsb.etcd(directory)), ["db=etcd", *values]),
            "Sadik, hashes": ([port], nodes, hashes),
            f"{other}, hashes": (*theirs, hashes),
        }
        runs = effort.turns(
            {
                name: partial(ycsb.run, program, ports, servers, [*sizes, *properties])
                for name, (ports, servers, properties) in contenders.items()
            }
        )
    tables = []
    for index, (title, form) in enumerate(
        {"YCSB, requests per second": ",.0f", "YCSB, servers' CPU time per request, µs": ".1f"}.items()
    ):
        rows = []
        for name, phases in runs.items():
            medians = (statistics.median(run[letter][index] for run in phases) for letter in ycsb.WORKLOADS)
            rows.append([name, *(format(rounded(median), form) for median in medians)])
        tables.append(table([title, *ycsb.WORKLOADS.upper()], rows))
    return Section("\n\n".join(tables))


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


def tracing(effort: Effort) -> Section:
    with TemporaryDirectory() as directory, sadik(directory, 1) as (ports, processes):
        loads, node = Loads(directory, effort.seconds), Remote(Address("127.0.0.1", ports[0] + 1))

        def run(depth: int, is_on: bool) -> float:
            name = node.post("/v1/trace", {"salt": "0" * 32})["trace"] if is_on else ""
            cost = cost_us(processes, lambda: loads.run(ports, "mix", depth, keys=1000)["ops"])
            node.ask("DELETE", "/v1/trace", query={"trace": name})
            return cost

        rows = []
        for title, depth in ("no pipelining", 1), ("pipelines of 16", 16):
            costs = effort.medians({"off": partial(run, depth, False), "on": partial(run, depth, True)})
            rows.append([title, *(f"{cost:.1f}" for cost in costs.values())])
    return Section(table(["CPU time per request, µs", "without a trace", "with a trace"], rows))


def faults(effort: Effort) -> Section:
    seconds, (other, program) = 5 * effort.seconds, list(machine.other_servers().items())[-1]
    stores = {"Sadik": failures.sadik, f"{other} Cluster": partial(failures.valkey, program=program)}
    found = {}
    for name, start in stores.items():
        with TemporaryDirectory() as directory, start(Path(directory)) as store:
            found[name] = failures.measure(name, store, list(FAULTS), seconds)
    rows = [
        [
            title,
            *("{}; {}".format(*failures.count(one[fault])) if fault in one else "" for one in found.values()),
        ]
        for fault, title in FAULTS.items()
    ]
    frozen = {name: outcomes["freeze"] for name, outcomes in found.items()}
    svg = plot.draw_latencies(frozen, (failures.BEFORE_S, failures.BEFORE_S + seconds), failures.LATE_S)
    text = table(["fault", *(f"{name}: late; failed" for name in found)], rows)
    return Section(
        f"{text}\n\n![Latency while one node is paused](frozen-node.svg)", {"frozen-node.svg": svg}
    )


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
            retried = burst(ports, requests, 2, 2, 8 * effort.seconds)
        curves[name] = {factor: one.share for factor, one in bursts.items()}
        cells = [f"{burst.share:.0%}; {burst.recovery_s:g} s" for burst in (*bursts.values(), retried)]
        capacity = statistics.median(burst.capacity for burst in bursts.values())
        rows.append([name, f"{rounded(capacity):,.0f}", *cells])
    head = ["answered in time; recovery", "capacity per second", *(f"{factor:g} ×" for factor in OFFERED)]
    head.append("2 ×, with retries")
    text = f"![Answered against offered load, as in the table below](overload.svg)\n\n{table(head, rows)}"
    return Section(text, {"overload.svg": plot.draw_goodput(curves)})


def import_and_export(effort: Effort) -> Section:
    keys = 10 * effort.keys
    rows = [row[:3] for row in import_export.measure_steps(keys)]
    return Section(table([f"{keys:,} keys", "keys per second", "seconds"], rows))


SECTIONS = {
    "get-and-set": get_and_set,
    "ycsb": ycsb_workloads,
    "commands": common_commands,
    "one-by-one": one_by_one,
    "get-and-put-with-contexts": get_and_put,
    "python-client": python_client,
    "http": http,
    "strongly-consistent-buckets": strong_buckets,
    "tls": tls,
    "tracing": tracing,
    "cluster-size": planning.cluster_size,
    "several-processes": planning.several_processes,
    "memory-and-disk": planning.memory_and_disk,
    "cold-data": planning.cold_reads,
    "rebalancing": planning.rebalancing,
    "faults": faults,
    "overload": overloads,
    "the-four-hot-paths": hot_paths,
    "import-and-export": import_and_export,
}
"""The measurements, by the anchors of their headings."""
