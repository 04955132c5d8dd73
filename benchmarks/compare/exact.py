"""Question: what does exactness cost? Three nodes with an exact bucket beside three with a plain one.

Connections and keys are those of servers.py. A *plain* client sends any key to any node, so
two of three requests in the exact bucket are passed on. A *cluster* client sends each key to its owner.
The table gives the CPU time that the three nodes together spend on one operation.

The pause is the longest time without an answer for a client that increments keys of all partitions, while one
node is killed under load. All numbers that clients get are checked.

    python -m benchmarks.compare.exact [--rounds 5] [--seconds 2]
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import statistics
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, product
from pathlib import Path
from unittest import mock

import redis as client_library
from redis.backoff import NoBackoff
from redis.retry import Retry
from rich.console import Console
from rich.table import Table

from benchmarks.compare.processes import masters, processor_seconds
from benchmarks.compare.servers import CONNECTIONS, DEPTHS, SADIK_PORT, Loads, fill, sadik

LOADS = {"SET": "set", "GET": "get", "INCR": "INCR counter:%"}
CLIENTS = [*((name, "plain") for name in LOADS), ("SET", "cluster"), ("GET", "cluster")]


def make_exact(port: int) -> None:
    url = f"http://127.0.0.1:{port + 1}/v1/buckets/0"
    request = urllib.request.Request(
        url, b'{"consistent": true}', {"Content-Type": "application/json"}, method="PUT"
    )
    urllib.request.urlopen(request, timeout=30).close()


def connect(port: int) -> client_library.Redis:
    """A client that repeats nothing by itself."""
    return client_library.Redis("127.0.0.1", port, retry=Retry(NoBackoff(), 0))


@contextlib.contextmanager
def ports_for(client: str, ports: list[int], directory: str) -> Iterator[list[int]]:
    """The ports to load. For a "cluster" client, the load generator meanwhile sends each key to its owner."""
    if client != "cluster":
        yield ports
        return
    owners = Path(directory, "owners")
    with mock.patch.dict(os.environ, OWNERS=str(owners)):
        yield masters(ports[0] + 3, owners)


def measure(
    loads: Loads, cluster: tuple[list[int], list[int]], load: str, depth: int, client: str, directory: str
) -> tuple[float, float]:
    """Operations a second, and microseconds of CPU time for each."""
    ports, processes = cluster
    with ports_for(client, ports, directory) as targets:
        before_s = sum(processor_seconds(processes))
        figures = loads.run(targets, load, depth)
    return figures["ops_per_s"], (sum(processor_seconds(processes)) - before_s) / figures["ops"] * 1e6


def one_key(loads: Loads, ports: list[int]) -> float:
    """Increments a second on one key. Clients in Python then check that no number is given twice."""
    rate = loads.run(ports, "INCR hot", 1)["ops_per_s"]
    clients = [connect(port) for port, _ in zip(cycle(ports), range(CONNECTIONS))]
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        told = list(pool.map(lambda client: [client.incr("checked") for _ in range(100)], clients))
    if sorted(number for some in told for number in some) != list(range(1, 100 * CONNECTIONS + 1)):
        raise SystemExit("a number was given twice, or left out")
    return rate


def pause_s(loads: Loads, ports: list[int], victim: int) -> float:
    """Kill the last node while the others are under load."""
    client, last = connect(ports[0]), dict.fromkeys(range(50), 0)
    with ThreadPoolExecutor(1) as pool:
        # The generator ends at the first error, and that may come with the kill.
        pool.submit(loads.run, ports[:-1], "set", max(DEPTHS))
        answered_s, longest_s = time.monotonic(), 0.0
        kill_s, end_s = answered_s + 0.3, answered_s + 5
        for key in cycle(last):
            if time.monotonic() > kill_s:
                os.kill(victim, signal.SIGKILL)
                kill_s = float("inf")
            number = None
            while number is None:
                with contextlib.suppress(client_library.ResponseError):
                    number = client.incr(f"pause:{key}")
            if number <= last[key]:
                raise SystemExit(f"pause:{key} was {last[key]}, and is {number} after an increment")
            last[key], now_s = number, time.monotonic()
            answered_s, longest_s = now_s, max(longest_s, now_s - answered_s)
            if now_s > end_s:
                break
    return longest_s


def main() -> None:
    parser = argparse.ArgumentParser(description="An exact bucket beside a plain one")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        loads = Loads(directory, options.seconds)
        exact = stack.enter_context(sadik(f"{directory}/exact", base_port=SADIK_PORT + 200))
        plain = stack.enter_context(sadik(f"{directory}/plain", base_port=SADIK_PORT + 100))
        make_exact(exact[0][0])
        for ports, _ in (exact, plain):
            fill(loads, ports)

        table = Table("load", "client", "depth", "exact", "plain", "ratio", "us, exact", "us, plain")
        for (name, client), depth in product(CLIENTS, DEPTHS):
            rounds = []
            for number in range(options.rounds):
                order = -1 if number % 2 else 1
                runs = [
                    measure(loads, one, LOADS[name], depth, client, directory)
                    for one in (exact, plain)[::order]
                ]
                (rate, time_us), (plain_rate, plain_us) = runs[::order]
                rounds.append((rate, plain_rate, rate / plain_rate, time_us, plain_us))
            medians = map(statistics.median, zip(*rounds, strict=True))
            table.add_row(
                name, client, str(depth), *map(format, medians, (",.0f", ",.0f", ".2f", ".1f", ".1f"))
            )
        Console().print(table)
        rate = one_key(loads, exact[0])
        print(f"{CONNECTIONS} clients on one key: {rate:,.0f} increments/s")
        print(f"pause after a kill: {pause_s(loads, exact[0], exact[1][-1]):.2f} s")


if __name__ == "__main__":
    main()
