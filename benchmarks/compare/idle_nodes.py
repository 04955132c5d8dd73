"""Question: what do partitions and vnodes cost a running node without clients?

Six real nodes hold some keys. Each line has the means of a node over ``--seconds``.

    python -m benchmarks.compare.idle_nodes [--seconds 10]
"""

from __future__ import annotations

import argparse
import tempfile
import time
from pathlib import Path

from redis import Redis

from benchmarks.compare.servers import processor_s
from tests.system.cluster_harness import Cluster

NODES = 6
SETTINGS = (
    "--partitions 64",
    "--partitions 1024",
    "--partitions 4096",
    "--placement tokens --vnodes 1",
    "--placement tokens --vnodes 256",
)


def frames(cluster: Cluster) -> float:
    """The frames sent so far. The metric counts each at both ends."""
    return sum(node.metric("sadik_link_frames_total") for node in cluster.nodes) / 2


def measure(cluster: Cluster, seconds: float) -> str:
    with Redis(port=cluster[0].resp_port) as client:
        client.mset({f"key:{number}": "value" for number in range(10_000)})
    time.sleep(3)
    processes = [node.pid for node in cluster.nodes]
    memory = sum(node.resident_bytes("RssAnon") for node in cluster.nodes) / NODES
    before, used_s = frames(cluster), processor_s(processes)
    time.sleep(seconds)
    share = (processor_s(processes) - used_s) / seconds / NODES
    rate = (frames(cluster) - before) / seconds / NODES
    return f"{memory / 2**20:.0f} MiB, {rate:.0f} frames a second, {share:.1%} of a core"


def main() -> None:
    parser = argparse.ArgumentParser(description="The cost of partitions and vnodes on idle nodes")
    parser.add_argument("--seconds", type=float, default=10)
    options = parser.parse_args()
    for setting in SETTINGS:
        with (
            tempfile.TemporaryDirectory() as folder,
            Cluster.form(Path(folder), NODES, options=setting.split()) as cluster,
        ):
            print(f"{setting}: {measure(cluster, options.seconds)}", flush=True)


if __name__ == "__main__":
    main()
