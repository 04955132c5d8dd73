"""Question: what does a long queue cost, beside a short one?

Three nodes with ``--memory-max 700MiB`` get jobs of 1 kB in a list, a sorted set or a stream. One client pops
from the long queue and from a short one in turn. Memory is that of the largest node, without mapped files.

    python -m benchmarks.compare.backlogs [--jobs 2000000] [list zset stream]
"""

from __future__ import annotations

import argparse
import re
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import redis

from benchmarks.growth.nodes import encode
from tests.system.cluster_harness import Cluster

POPS, PART = 2000, 100_000
POP = {"list": "LPOP {}", "zset": "ZPOPMIN {}", "stream": "XREADGROUP GROUP g c COUNT 1 STREAMS {} >"}
RANGE = {"list": "LRANGE {} -100 -1", "zset": "ZRANGE {} -100 -1", "stream": "XREVRANGE {} + - COUNT 100"}


def push(port: int, kind: str, key: bytes, numbers: range) -> None:
    """Add jobs that begin alike, as those of one class do."""
    requests = []
    for first in numbers[::100]:
        jobs = [
            (b'{"class":"SendReport","queue":"default","id":%d' % n).ljust(1000)
            for n in range(first, first + 100)
        ]
        if kind == "list":
            requests.append([b"RPUSH", key, *jobs])
        elif kind == "zset":
            requests.append(
                [b"ZADD", key, *(word for n, job in enumerate(jobs, first) for word in (b"%d" % n, job))]
            )
        else:
            requests += [[b"XADD", key, b"*", b"job", job] for job in jobs]
    pipe = ["redis-cli", "-p", str(port), "--pipe"]
    done = subprocess.run(pipe, input=b"".join(map(encode, requests)), capture_output=True, check=False)
    if done.returncode:
        raise SystemExit(f"a push has failed: {done.stderr[:300]!r}")


def memory(clients: list[redis.Redis]) -> int:
    texts = [Path(f"/proc/{client.info('server')['process_id']}/status").read_text() for client in clients]
    return max(int(re.findall(r"RssAnon:\s+(\d+)", text)[0]) << 10 for text in texts)


def took_s(client: redis.Redis, line: str) -> float:
    began = time.perf_counter()
    assert client.execute_command(*line.split())
    return time.perf_counter() - began


def measure(kind: str, jobs: int) -> str:
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster.form(Path(directory), 3, options=["--memory-max", "700MiB"]) as nodes,
    ):
        ports = [node.resp_port for node in nodes.nodes]
        clients = [redis.Redis(port=port, protocol=2, socket_timeout=120) for port in ports]
        assert clients[0].info("memory")["maxmemory"] == 700 << 20
        push(ports[0], kind, b"short", range(POPS + 200))
        before, began = memory(clients), time.perf_counter()
        for first in range(0, jobs, PART):
            push(ports[0], kind, b"long", range(first, min(jobs, first + PART)))
        push_s = time.perf_counter() - began
        first_s = max(took_s(client, RANGE[kind].format("long")) for client in clients)
        for key in ("short", "long") if kind == "stream" else ():
            clients[0].xgroup_create(key, "g", 0)
        # Each node takes its turn, because the two keys may have different coordinators.
        pairs = [
            [took_s(clients[n % 3], POP[kind].format(key)) for key in ("short", "long")] for n in range(POPS)
        ]
        short, long = (1000 * statistics.mean(column) for column in zip(*pairs, strict=True))
        used, began = memory(clients) - before, time.perf_counter()
        export = [
            str(Path(sys.executable).with_name("sadik")),
            "--node",
            f"127.0.0.1:{nodes[0].http_port}",
            "export",
            "0",
        ]
        with subprocess.Popen(export, stdout=subprocess.PIPE) as process:
            exported = sum(line.count(b"SendReport") for line in process.stdout or ())
        assert exported == jobs + 200 + (POPS if kind == "stream" else -POPS), exported
        return (
            f"{kind}: push {push_s:.0f} s, first range {first_s:.1f} s, "
            f"pop {long:.2f} ms (short {short:.2f} ms), "
            f"{used // jobs} bytes a job, export {time.perf_counter() - began:.0f} s"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--jobs", type=int, default=2_000_000)
    parser.add_argument("kinds", nargs="*", default=list(POP))
    options = parser.parse_args()
    for kind in options.kinds:
        print(measure(kind, options.jobs), flush=True)


if __name__ == "__main__":
    main()
