"""Question: how do the frames and CPU time of a 100-key request grow with the cluster?

One client sends each request to one of several real nodes. The figures cover all nodes, less their idle work.

    python -m benchmarks.compare.fan_out [NODES...] [--vnodes 1] [--valkey valkey-server]
"""

from __future__ import annotations

import argparse
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from redis import Redis, RedisCluster

from benchmarks.compare.failures import valkey_cluster
from benchmarks.compare.idle_nodes import frames
from benchmarks.compare.servers import processor_s
from tests.system.cluster_harness import Cluster

REQUESTS = 400
KEYS = [f"key:{number}" for number in range(100)]


def set_all(client: Redis | RedisCluster) -> None:
    with client.pipeline(transaction=False) as pipeline:
        for key in KEYS:
            pipeline.set(key, bytes(100))
        pipeline.execute()


def cost(processes: list[int], sent: Callable[[], float], work: Callable[[], object]) -> list[float]:
    """The elapsed time, CPU time and frames of some work."""
    before, used_s, began_s = sent(), processor_s(processes), time.monotonic()
    work()
    return [time.monotonic() - began_s, processor_s(processes) - used_s, sent() - before]


def report(
    processes: list[int], sent: Callable[[], float], requests: dict[str, Callable[[], object]]
) -> None:
    for name, request in requests.items():
        elapsed_s, used_s, count = cost(processes, sent, lambda one=request: [one() for _ in range(REQUESTS)])
        _, idle_s, idle = cost(processes, sent, partial(time.sleep, elapsed_s))
        shown = f", {(count - idle) / REQUESTS:.0f} frames" if count else ""
        print(f"  {name}: {1000 * (used_s - idle_s) / REQUESTS:.1f} ms{shown}", flush=True)


def of_sadik(folder: Path, nodes: int, options: list[str]) -> None:
    with Cluster.form(folder, nodes, options=options) as cluster, Redis(port=cluster[0].resp_port) as client:
        processes, sent = [node.pid for node in cluster.nodes], partial(frames, cluster)
        print(f"{nodes} nodes: {sent():,.0f} frames until all serve")
        time.sleep(3)
        report(processes, sent, {"100 SETs": partial(set_all, client), "MGET": partial(client.mget, KEYS)})
        elapsed_s, used_s, _ = cost(processes, sent, partial(time.sleep, 3))
        print(f"  idle: {used_s / elapsed_s / nodes:.1%} of a core for each node")


def of_valkey(folder: Path, nodes: int, program: str) -> None:
    with valkey_cluster(folder, program, nodes, 2) as (ports, processes):
        print(f"{nodes} Valkey processes")
        time.sleep(8)
        with RedisCluster("127.0.0.1", ports[0]) as client:
            requests = {"100 SETs": partial(set_all, client), "MGET": partial(client.mget_nonatomic, KEYS)}
            report(processes, lambda: 0, requests)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("sizes", nargs="*", type=int, default=[3, 6, 12, 24], metavar="NODES")
    parser.add_argument("--vnodes", type=int, help="use the placement tokens with this many vnodes")
    parser.add_argument("--valkey", metavar="SERVER", help="also measure Valkey Cluster, from nine processes")
    options = parser.parse_args()
    placement = ["--placement", "tokens", "--vnodes", str(options.vnodes)] if options.vnodes else []
    for nodes in options.sizes:
        with tempfile.TemporaryDirectory() as folder:
            of_sadik(Path(folder), nodes, placement)
            if options.valkey and nodes >= 9:
                of_valkey(Path(folder), nodes, options.valkey)


if __name__ == "__main__":
    main()
