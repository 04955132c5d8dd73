"""Question: what does each command with keys cost? Sadik beside redis-server with as many copies.

The figure is the CPU time of all servers for one request, which is steadier than throughput on a shared
machine. Fifty connections go to the first node, each with ``--depth`` requests in flight. Durability is that
of servers.py. The node's own table names the commands, and command_examples.py has a request for each.
A command with keys that has no example is an error. ``--common`` takes 24 usual requests instead.

A short run warms up, and tells how many requests fill ``--seconds``. Each round then has one run on each
side. Data is written before the clock starts. The clock stops when the servers have come to rest, so the work
of replicas counts. The last line has the geometric mean of the ratios, the worst one, and the errors.

Not measured: large values and collections, a pop that has to wait, a network.

    python -m benchmarks.compare.commands [--nodes 1] [--depth 16] [--rounds 1] [--common] [--only NAME...]
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from redis import RedisError

from benchmarks.compare.command_examples import (
    COMMON,
    EXAMPLES,
    LEFT_OUT,
    Example,
    Requests,
    commands_of,
    load_scripts,
    replies_to,
    without_example,
)
from benchmarks.compare.servers import (
    SADIK_PORT,
    LoadFailed,
    Loads,
    processor_s,
    redis,
    redis_processes,
    sadik,
)

REQUESTS_MIN, REQUESTS_MAX = 2400, 80_000
PREPARED_MAX = 24_000
"""Requests of a run if each needs an element. With more, the collections would not be small."""
FILL_DEPTH = 4
RUN_MAX_S = 60.0
REST_S, REST_MAX_S = 0.005, 0.5


@dataclass(frozen=True)
class Side:
    """The port that takes the load, and all processes that work for it."""

    port: int
    processes: Sequence[int]
    is_redis: bool

    def used_at_rest_s(self) -> float:
        """The CPU time so far, read as soon as the servers are nearly idle."""
        deadline, used_s = time.monotonic() + REST_MAX_S, processor_s(self.processes)
        while True:
            time.sleep(REST_S)
            before_s, used_s = used_s, processor_s(self.processes)
            if used_s - before_s < REST_S / 10 or time.monotonic() > deadline:
                return used_s


@contextlib.contextmanager
def both_sides(nodes: int, base_port: int) -> Iterator[tuple[Side, Side]]:
    """A cluster, and Redis with as many copies of a key. Redis has the ports below those of Sadik."""
    copies, their_port = min(nodes, 3), base_port - 3
    with (
        tempfile.TemporaryDirectory() as directory,
        sadik(directory, nodes, base_port=base_port) as (ports, processes),
        redis(directory, copies, base_port=their_port),
    ):
        for port in (*ports, their_port):
            load_scripts(port)
        theirs = Side(their_port, redis_processes(copies, base_port=their_port), is_redis=True)
        yield Side(ports[0], processes, is_redis=False), theirs


class Runs:
    """The runs of one example on one side."""

    def __init__(self, loads: Loads, side: Side, example: Example, prefix: str, depth: int) -> None:
        self._loads, self._side, self._before, self._depth = loads, side, example.before, depth
        self._requests = Requests(example, side.port, prefix, is_redis=side.is_redis)
        self._count = REQUESTS_MIN

    def warm_up(self, seconds: float) -> None:
        """Fill the keys, and find the number of requests that take about so much CPU time."""
        for requests, replies in self._requests.contents():
            self._loads.send(self._side.port, requests, FILL_DEPTH, replies)
        wanted = int(seconds * 1e6 / self.cost_us())
        self._count = max(REQUESTS_MIN, min(wanted, PREPARED_MAX if self._before else REQUESTS_MAX))

    def cost_us(self) -> float:
        """One run; the CPU time of a request."""
        port, line, numbers = self._side.port, self._requests.line, self._requests.draw(self._count)
        if self._before:
            needed = self._requests.encode(self._before, numbers)
            self._loads.send(port, needed, FILL_DEPTH, replies_to(self._before))
        requests = self._requests.encode(line, numbers)
        before_s = self._side.used_at_rest_s()
        self._loads.send(port, requests, self._depth, replies_to(line))
        return (self._side.used_at_rest_s() - before_s) / self._count * 1e6


def chosen(commands: dict[str, bool], options: argparse.Namespace) -> tuple[list[Example], list[str]]:
    """The examples to run, and the wanted commands that have none."""
    examples = [one for one in (COMMON if options.common else EXAMPLES) if one.name in commands]
    if options.only:
        examples = [example for example in examples if example.name in options.only]
        return examples, sorted(set(options.only) - {example.name for example in examples})
    return examples, [] if options.common else without_example(commands)


def measure(loads: Loads, ours: Side, theirs: Side, options: argparse.Namespace) -> int:
    """Print a line for each example, and the summary. Returns the number of errors."""
    commands = commands_of(ours.port)
    examples, missing = chosen(commands, options)
    ratios, errors = [], len(missing)
    print(f"{'request':46} {'Sadik':>10} {'Redis':>9} {'ratio':>6}")
    for number, example in enumerate(examples):
        both = [Runs(loads, side, example, f"{number}:", options.depth) for side in (ours, theirs)]
        try:
            for runs in both:
                runs.warm_up(options.seconds)
            pairs = [[runs.cost_us() for runs in both] for _ in range(options.rounds)]
        except (LoadFailed, RedisError) as error:
            errors += 1
            print(f"{example.line:46.46} error: {error}", flush=True)
            continue
        own, other = map(statistics.median, zip(*pairs, strict=True))
        ratio = statistics.median(one / two for one, two in pairs)
        ratios.append((ratio, example.name))
        note = f"  against {example.nearest.split()[0]}" if example.nearest else ""
        print(f"{example.line:46.46} {own:7.1f} us {other:6.1f} us {ratio:6.1f}{note}", flush=True)
    for name in missing:
        print(f"{name:46} error: {'it has no example' if name in commands else 'the node lacks it'}")
    if not options.common and not options.only:
        for name in sorted(LEFT_OUT.keys() & commands.keys()):
            print(f"{name:46} left out: {LEFT_OUT[name]}")
    if ratios:
        mean, (worst, name) = statistics.geometric_mean(ratio for ratio, _ in ratios), max(ratios)
        print(f"{len(ratios)} requests: mean {mean:.1f}, worst {worst:.1f} ({name}), errors {errors}")
    return errors


def main() -> None:
    parser = argparse.ArgumentParser(description="The CPU time of each command, beside Redis")
    parser.add_argument("--nodes", type=int, default=1, help="Redis gets as many copies, but at most three")
    parser.add_argument("--depth", type=int, default=16, help="requests in flight on each connection")
    parser.add_argument("--rounds", type=int, default=1, help="the median counts")
    parser.add_argument("--seconds", type=float, default=0.25, help="CPU time of one run")
    parser.add_argument("--common", action="store_true", help="24 usual requests, not all commands")
    parser.add_argument("--only", nargs="+", type=str.upper, metavar="NAME", help="these commands alone")
    parser.add_argument("--base-port", type=int, default=SADIK_PORT, help="Sadik's first; Redis is 3 below")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, both_sides(options.nodes, options.base_port) as sides:
        errors = measure(Loads(directory, RUN_MAX_S), *sides, options)
    raise SystemExit(1 if errors else 0)


if __name__ == "__main__":
    main()
