"""Question: what do lists cost? Three Sadik nodes beside redis-server with two replicas, on this machine.

Servers and connections are those of servers.py. All connections use one list.
The way of a job is the time from LPUSH at one node until a client that waits at another node has the job.

    python -m benchmarks.compare.redis_lists [--rounds 3] [--seconds 1] [--elements 1000000]
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

import redis as client_library
from rich.console import Console
from rich.progress import Progress
from rich.table import Table

from benchmarks.compare.servers import Figures, Load, Loads, fill, redis, sadik

PORTION = 1000
JOBS = 300
REDIS_POPS_A_SECOND = 2_000_000
"""More than Redis can do. Its queue gets so many elements, because a pop from an empty list is cheap."""


@dataclass(frozen=True)
class Pair:
    """Two loads whose rates are compared."""

    what: str
    load: Load
    other: Load


@dataclass(frozen=True)
class Comparison:
    """The median rates of a pair of loads, and the median of their ratios."""

    what: str
    depth: int
    ours: float
    theirs: float
    ratio: float


def pairs() -> list[Pair]:
    found = []
    for name, words in {"LPUSH": "LPUSH long job", "RPOP": "RPOP long"}.items():
        load = Load(words, 16)
        found.append(Pair(f"{name}, Redis'", load, replace(load, theirs=True)))
        found.append(Pair(f"{name}, our SET", replace(load, depth=1), Load("set", 1)))
    ranges = Load("LRANGE long 5000 5099", 1)
    found.append(Pair("LRANGE of 100, Redis'", ranges, replace(ranges, theirs=True)))
    found.append(
        Pair("LPUSH to the long list, to a new one", Load("LPUSH long job", 16), Load("LPUSH new job", 16))
    )
    return found


def fill_list(port: int, elements: int) -> None:
    with client_library.Redis("127.0.0.1", port, socket_timeout=60) as client:
        for _ in range(0, elements, PORTION):
            client.rpush("long", *[b"job"] * PORTION)


def way_of_a_job_ms(pushed_at: int, awaited_at: int) -> float:
    """The median, between two ports."""
    pusher, waiter = (client_library.Connection("127.0.0.1", port) for port in (pushed_at, awaited_at))
    times = []
    for number in range(JOBS):
        # The coordinators of the keys differ.
        key = f"jobs:{number % 30}"
        waiter.send_command("BRPOP", key, 5)
        time.sleep(0.01)
        start = time.perf_counter()
        pusher.send_command("LPUSH", key, "job")
        assert waiter.read_response() is not None
        times.append(time.perf_counter() - start)
        pusher.read_response()
    pusher.disconnect()
    waiter.disconnect()
    return 1000 * statistics.median(times)


def measure(
    wanted: list[Pair], prepare: Callable[[Sequence[int], Sequence[int]], None], rounds: int, seconds: float
) -> list[Comparison]:
    """Each load once a round, in turn; every other round in reverse.

    Args:
        prepare: Gets the ports of Redis and of Sadik before the first round.
    """
    loads = list(dict.fromkeys(load for pair in wanted for load in (pair.load, pair.other)))
    found: dict[Load, list[Figures]] = {load: [] for load in loads}
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        generator = Loads(directory, seconds)
        theirs = stack.enter_context(redis(directory))
        ours, _ = stack.enter_context(sadik(directory))
        progress = stack.enter_context(Progress(console=Console(stderr=True), transient=True))
        steps = progress.add_task("rounds", total=rounds * len(loads))
        fill(generator, ours)
        prepare(theirs, ours)
        for number in range(rounds):
            for load in loads[:: -1 if number % 2 else 1]:
                ports = theirs if load.theirs else ours
                found[load].append(generator.run(ports, load.command, load.depth, keys=load.keys))
                progress.advance(steps)
    return [compare(pair, found[pair.load], found[pair.other]) for pair in wanted]


def compare(pair: Pair, ours: list[Figures], theirs: list[Figures]) -> Comparison:
    rates = [[run["ops_per_s"] for run in runs] for runs in (ours, theirs)]
    ratio = statistics.median(one / two for one, two in zip(*rates, strict=True))
    medians = map(statistics.median, rates)
    return Comparison(pair.what, pair.load.depth, *medians, ratio)


def table_of(results: list[Comparison], rounds: int) -> Table:
    title = f"requests per second, medians of {rounds} rounds"
    table = Table("load, compared with", "depth", "Sadik", "other", "ratio", title=title)
    for result in results:
        table.add_row(
            result.what,
            str(result.depth),
            f"{result.ours:,.0f}",
            f"{result.theirs:,.0f}",
            f"{result.ratio:.2f}",
        )
    return table


def main() -> None:
    parser = argparse.ArgumentParser(description="Sadik's lists beside those of Redis")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--elements", type=int, default=1_000_000, help="of the long list")
    options = parser.parse_args()
    console = Console()

    def prepare(theirs: Sequence[int], ours: Sequence[int]) -> None:
        ways = way_of_a_job_ms(ours[0], ours[1]), way_of_a_job_ms(theirs[0], theirs[0])
        console.print("The way of a job: {:.2f} ms in Sadik, {:.2f} ms in Redis".format(*ways))
        fill_list(ours[0], options.elements)
        fill_list(theirs[0], options.elements + int(REDIS_POPS_A_SECOND * options.seconds))

    results = measure(pairs(), prepare, options.rounds, options.seconds)
    console.print(table_of(results, options.rounds))


if __name__ == "__main__":
    main()
