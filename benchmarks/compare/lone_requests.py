"""Question: what does a request cost that comes alone, and which steps does it cause?

One connection to the first node sends each request after the answer to the last one. Redis has as many
copies. With replicas, ``WAIT 1`` follows each write in the same packet. The counts are sums over all nodes.

    python -m benchmarks.compare.lone_requests [--nodes 3] [--requests 1000]
"""

from __future__ import annotations

import argparse
import re
import statistics
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple
from urllib.request import urlopen

import redis

from benchmarks.compare.command_examples import COMMON, EXAMPLES, Example, Requests, ask, encoded, replies_to
from benchmarks.compare.commands import Side, both_sides
from benchmarks.compare.servers import SADIK_PORT, processor_s

CHOSEN = [
    next(one for one in (*COMMON, *EXAMPLES) if one.name == name)
    for name in ("GET", "SET", "INCR", "LPUSH", "EVAL", "BLPOP")
]


class LoneCost(NamedTuple):
    """The median time of a request, and the means of what it causes at the servers."""

    time_us: float
    processor_us: float
    wake_ups: float
    reads: float
    frames: float


def _total(processes: Sequence[int], file: str, field: str) -> int:
    texts = [Path(f"/proc/{process}/{file}").read_text() for process in processes]
    return sum(int(number) for text in texts for number in re.findall(rf"(?m)^{field}:\s*(\d+)", text))


def _counts(side: Side) -> list[float]:
    return [
        processor_s(side.processes) * 1e6,
        _total(side.processes, "status", "voluntary_ctxt_switches"),
        _total(side.processes, "io", "syscr"),
    ]


def _frames(side: Side) -> float:
    """The frames between Sadik's nodes so far. The metric counts each at both ends."""
    total = 0.0
    for number in range(0 if side.is_redis else len(side.processes)):
        with urlopen(f"http://127.0.0.1:{side.port + 10 * number + 1}/metrics") as reply:
            total += sum(map(float, re.findall(rb"(?m)^sadik_link_frames_total\S* (\S+)", reply.read())))
    return total / 2


def cost_of(side: Side, example: Example, count: int) -> LoneCost:
    requests = Requests(example, side.port, f"{example.name}:", is_redis=side.is_redis, keys=200)
    for contents, replies in requests.contents():
        ask(side.port, contents, replies)
    numbers, waits = requests.draw(count), side.is_redis and len(side.processes) > 1 and example.name != "GET"
    if example.before:
        ask(side.port, requests.encode(example.before, numbers), replies_to(example.before))
    packets = [one + encoded(b"WAIT", b"1", b"0") * waits for one in requests.encode(example.line, numbers)]
    connection, times_s = redis.Connection(host="127.0.0.1", port=side.port, protocol=2), []
    connection.connect()
    frames, before = _frames(side), _counts(side)
    for packet in packets:
        began_s = time.perf_counter()
        connection.send_packed_command([packet])
        for _ in range(1 + waits):
            connection.read_response()
        times_s.append(time.perf_counter() - began_s)
    means = [(now - then) / count for now, then in zip(_counts(side), before, strict=True)]
    connection.disconnect()
    return LoneCost(statistics.median(times_s) * 1e6, *means, (_frames(side) - frames) / count)


def measure(nodes: int, count: int, rounds: int) -> Iterator[tuple[Example, LoneCost, LoneCost]]:
    """Each request, with the medians of its costs in Sadik and in Redis."""
    with both_sides(nodes, SADIK_PORT) as sides:
        for example in CHOSEN:
            pairs = [[cost_of(side, example, count) for side in sides] for _ in range(rounds)]
            ours, theirs = (
                LoneCost(*map(statistics.median, zip(*costs, strict=True)))
                for costs in zip(*pairs, strict=True)
            )
            yield example, ours, theirs


def main() -> None:
    parser = argparse.ArgumentParser(description="The cost of requests that come one by one, beside Redis")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--requests", type=int, default=1000, help="requests of one run")
    options = parser.parse_args()
    print(" " * 12, *(f"{name:>16}" for name in LoneCost._fields))
    for example, *costs in measure(options.nodes, options.requests, 3):
        for server, cost in zip(("Sadik", "Redis"), costs, strict=True):
            print(f"{example.name:6} {server}", *(f"{one:16.1f}" for one in cost), flush=True)


if __name__ == "__main__":
    main()
