"""Question: does a dead node cost a bounded amount?

One real node is killed, and a short queue takes a steady rate of 100-byte jobs. Each minute prints the
largest figures among the live nodes. Then the node returns, and the run fails if any job is back or lost.

    python -m benchmarks.compare.dead_node [--nodes 3] [--minutes 30] [--rate 1000]
"""

from __future__ import annotations

import argparse
import tempfile
import time
from pathlib import Path

from redis import Redis

from tests.system.cluster_harness import Cluster, ClusterNode, wait_until

BACKLOG = 500
BATCH = 50
MIB = 1 << 20
COLUMNS = ("minute", "jobs", "tombstones", "hints", "memory MiB", "log MiB", "hints MiB")


def jobs(first: int, count: int) -> list[bytes]:
    return [b"%0100d" % number for number in range(first, first + count)]


def figures(node: ClusterNode) -> list[float]:
    counts = [node.metric(name) for name in ("sadik_tombstones", "sadik_hints")]
    on_disk = [node.metric(f"sadik_{log}_stored_bytes") / MIB for log in ("storage", "hints")]
    return [*counts, node.resident_bytes("RssAnon") / MIB, *on_disk]


def run(cluster: Cluster, minutes: int, rate: int) -> None:
    dead, first, *_ = cluster.owners(b"queue")
    client, done = Redis(port=first.resp_port, socket_timeout=30), 0
    client.rpush("queue", *jobs(0, BACKLOG))
    time.sleep(2)
    dead.kill()
    time.sleep(3)
    print(*(f"{name:>11}" for name in COLUMNS))
    began_s = time.monotonic()
    for minute in range(1, minutes + 1):
        while done < 60 * minute * rate:
            time.sleep(max(0, began_s + done / rate - time.monotonic()))
            client.rpush("queue", *jobs(done + BACKLOG, BATCH))
            if client.lpop("queue", BATCH) != jobs(done, BATCH):
                raise SystemExit(f"wrong jobs after {done}")
            done += BATCH
        row = (time.monotonic() - began_s) / 60, done, *map(max, *map(figures, cluster.running()))
        print(*(f"{figure:11,.0f}" for figure in row), flush=True)
    dead.start()
    wait_until(lambda: not cluster.hints(), 600, "the hints are delivered")
    for node in cluster.nodes:
        node.repair(timeout_s=600)
    for node in cluster.nodes:
        if Redis(port=node.resp_port, socket_timeout=30).lrange("queue", 0, -1) != jobs(done, BACKLOG):
            raise SystemExit(f"{node.name} has wrong jobs")
    print(f"after the return and a repair, all nodes have exactly the {BACKLOG} waiting jobs")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--nodes", type=int, default=3, choices=range(3, 25), metavar="3..24")
    parser.add_argument("--minutes", type=int, default=30)
    parser.add_argument("--rate", type=int, default=1000, help="jobs per second")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Cluster.form(Path(folder), options.nodes) as cluster:
        run(cluster, options.minutes, options.rate)


if __name__ == "__main__":
    main()
