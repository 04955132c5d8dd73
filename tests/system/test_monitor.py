"""MONITOR with redis-cli and redis-py, at a node of two processes."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
import redis

from tests.system.cluster_harness import Cluster, wait_until
from tests.system.conftest import needs

pytestmark = pytest.mark.deep


@needs("redis-cli")
def test_a_monitor_sees_the_clients_of_all_processes(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, options=("--processes", "2", "--process-ports", "0")) as cluster:
        cluster.start()
        port, output = cluster[0].resp_port, tmp_path / "monitor.txt"
        processes: list[str] = []

        def count_once_more() -> bool:
            with redis.Redis(port=port) as client:
                client.incr("visits")
                processes.append(client.client_info()["node"])
            return len(set(processes)) == 2

        wait_until(count_once_more, 60, "both processes serve")
        processes.clear()
        with output.open("w") as file, redis.Redis(port=port, socket_timeout=60) as client:
            cli = subprocess.Popen(["redis-cli", "-h", "127.0.0.1", "-p", str(port), "monitor"], stdout=file)
            try:
                wait_until(lambda: output.read_text().startswith("OK"), 60, "redis-cli monitors")
                with client.monitor() as monitor:
                    wait_until(count_once_more, 60, "both processes have had a client")
                    counts = (event for event in monitor.listen() if event["command"] == "INCRBY visits 1")
                    assert {next(counts)["client_address"] for _ in processes} == {"127.0.0.1"}
                wait_until(lambda: output.read_text().count('"visits"') == len(processes), 60, "all lines")
                assert client.save()
            finally:
                cli.terminate()
                cli.wait()
