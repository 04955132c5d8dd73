"""Question: what do the scripts of job queues cost? Sadik beside redis-server with as many copies.

First one client sends scripts of 1,000 commands to one node. The figure is the time until the answer. Then
BullMQ adds 5,000 plain jobs at the first of three nodes, and one worker runs them, ten at a time. The figure
is the CPU time of all servers for one job. Both are medians of the rounds.

The nodes have default settings. BullMQ is fetched with npm, in the version that the tests use.

    python -m benchmarks.compare.jobs [--only scripts|bullmq] [--rounds 3] [--commands 1000] [--jobs 5000]
"""

from __future__ import annotations

import argparse
import json
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import redis as client_library
from rich.console import Console
from rich.table import Table

from benchmarks.compare.commands import Side, both_sides
from benchmarks.compare.servers import HERE, SADIK_PORT, LoadFailed

PROGRAMS = HERE.parents[1] / "tests" / "system" / "apps" / "queue_programs"
LOOPS = {
    "HGET": ("redis.call('hget', KEYS[1], i)", "redis.call('hset', KEYS[1], i, i)"),
    "HSET": ("redis.call('hset', KEYS[1], i, i)", ""),
    "HDEL": ("redis.call('hdel', KEYS[1], i)", "redis.call('hset', KEYS[1], i, i)"),
    "RPUSH": ("redis.call('rpush', KEYS[1], i)", ""),
    "ZPOPMIN": ("redis.call('zpopmin', KEYS[1])", "redis.call('zadd', KEYS[1], i, i)"),
    "XADD": ("redis.call('xadd', KEYS[1], '*', 'job', i)", ""),
    "GET, unnamed keys": ("redis.call('get', KEYS[1] .. i)", "redis.call('set', KEYS[1] .. i, i)"),
    "HSET, unnamed keys": ("redis.call('hset', KEYS[1] .. i, 'delay', 0)", ""),
}
"""The body of each script's loop, and the body of the loop that writes its data."""
FILL_PORTION = 50
Row = tuple[str, ...]


def loop(body: str) -> str:
    return f"for i = tonumber(ARGV[1]), tonumber(ARGV[2]) do {body} end return 1"


def script_ms(name: str, commands: int, side: Side, round_number: int) -> float:
    """The time of one script, on new keys."""
    (body, fill), key = LOOPS[name], f"{{{name} {round_number}}}"
    with client_library.Redis("127.0.0.1", side.port, socket_timeout=60) as client:
        for first in range(1, commands + 1, FILL_PORTION):
            client.eval(loop(fill), 1, key, first, min(commands, first + FILL_PORTION - 1))
        script = client.script_load(loop(body))
        side.used_at_rest_s()
        begun_s = time.perf_counter()
        client.evalsha(script, 1, key, 1, commands)
        return 1000 * (time.perf_counter() - begun_s)


@contextmanager
def bullmq() -> Iterator[Path]:
    """The program that runs the jobs, with BullMQ installed beside it."""
    if shutil.which("npm") is None:
        raise SystemExit("npm is not installed; --only scripts does without it")
    with tempfile.TemporaryDirectory() as directory:
        programs = shutil.copytree(PROGRAMS, Path(directory, "programs"))
        subprocess.run(["npm", "install", "--no-audit", "--loglevel=error"], cwd=programs, check=True)
        yield programs / "bullmq_backlog.js"


def job_ms(program: Path, jobs: int, side: Side, _round_number: int) -> float:
    """The CPU time for a job. The jobs of earlier rounds stay in the queue as completed ones."""
    before_s = side.used_at_rest_s()
    command = ["node", str(program), str(side.port), "plain", str(jobs)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode or json.loads(result.stdout)["different"] != jobs:
        raise LoadFailed((result.stderr or result.stdout).strip())
    return 1000 * (side.used_at_rest_s() - before_s) / jobs


def compare(what: str, measure: Callable[[Side, int], float], sides: tuple[Side, Side], rounds: int) -> Row:
    try:
        pairs = [[measure(side, number) for side in sides] for number in range(rounds)]
    except (LoadFailed, client_library.RedisError) as error:
        return what, f"fails: {str(error)[:60]}"
    own, other = map(statistics.median, zip(*pairs, strict=True))
    return what, f"{own:.2f}", f"{other:.2f}", f"{statistics.median(one / two for one, two in pairs):.1f}"


def main() -> None:
    parser = argparse.ArgumentParser(description="Long scripts and the jobs of BullMQ, beside Redis")
    parser.add_argument("--only", choices=["scripts", "bullmq"])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--commands", type=int, default=1000, help="of a script")
    parser.add_argument("--jobs", type=int, default=5000)
    parser.add_argument("--nodes", type=int, default=3, help="for BullMQ")
    parser.add_argument("--base-port", type=int, default=SADIK_PORT, help="Sadik's first; Redis is 3 below")
    options = parser.parse_args()
    table = Table("what", "Sadik ms", "Redis ms", "ratio")
    if options.only != "bullmq":
        with both_sides(1, options.base_port) as sides:
            for name in LOOPS:
                what, measure = f"{options.commands:,} {name}", partial(script_ms, name, options.commands)
                table.add_row(*compare(what, measure, sides, options.rounds))
    if options.only != "scripts":
        with bullmq() as program, both_sides(options.nodes, options.base_port) as sides:
            measure = partial(job_ms, program, options.jobs)
            table.add_row(*compare("a job of BullMQ, CPU time", measure, sides, options.rounds))
    Console().print(table)


if __name__ == "__main__":
    main()
