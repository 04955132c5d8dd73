"""Heavy requests on three real processes.

Computation takes no virtual time, so only a real process can miss a deadline because of load.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

import pytest

from sadik.testing.cluster import Cluster
from tests.api.resp_harness import Redis, encode_words
from tests.commands.nodes import BUCKETS, Error, Words, check_done_or_refused, parse
from tests.system.cluster_harness import wait_until

pytestmark = pytest.mark.deep

BENCHMARK = shutil.which("redis-benchmark")


def port_of(nodes: Cluster, name: str) -> int:
    return int(nodes.nodes[name].resp.rpartition(":")[2])


def call(nodes: Cluster, name: str, *requests: Words) -> list[Any]:
    with closing(Redis(port_of(nodes, name))) as client:
        return [parse(reply)[0] for reply in client.pipeline([encode_words(words) for words in requests])]


def metric_values(nodes: Cluster, metric: str) -> list[float]:
    """The value of a metric on each node."""
    values = []
    for node in nodes.nodes.values():
        with closing(HTTPConnection(node.http, timeout=20)) as http:
            http.request("GET", "/metrics")
            lines = http.getresponse().read().decode().splitlines()
        values.append(sum(float(line.split()[-1]) for line in lines if line.startswith(metric)))
    return values


@pytest.fixture(params=BUCKETS)
def nodes(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    # Other tests share the machine, and may keep a node from running for longer than the default.
    with Cluster(3, options=["--takeover-ms", "1500"]) as cluster:
        if request.param == "exact":
            (reply,) = call(cluster, "n1", ["SADIK.BUCKET", "SET", '{"consistent": true}'])
            assert not isinstance(reply, Error)
            wait_until(
                lambda: sorted(metric_values(cluster, "sadik_exact_partitions_owned")) == [0, 0, 64],
                30,
                "one node owns all partitions",
            )
        yield cluster


def test_a_huge_transaction_causes_no_leader_change(nodes: Cluster) -> None:
    takeovers = metric_values(nodes, "sadik_exact_takeovers_total")
    replies = call(nodes, "n1", ["MULTI"], *[["INCR", "n"]] * 60_000, ["EXEC"])
    check_done_or_refused(replies, call(nodes, "n2", ["GET", "n"])[0], 60_000)
    assert metric_values(nodes, "sadik_exact_takeovers_total") == takeovers


@pytest.mark.skipif(BENCHMARK is None, reason="redis-benchmark is not installed")
def test_an_hgetall_benchmark_gets_no_error(nodes: Cluster) -> None:
    hashes = [["HSET", f"h:{number:012}", "a", 1, "b", 2] for number in range(2000)]
    assert call(nodes, "n2", *hashes) == [2] * 2000
    load = "-q -c 50 -P 16 -r 2000 -n 20000 HGETALL h:__rand_int__"
    command = [str(BENCHMARK), "-h", "127.0.0.1", "-p", str(port_of(nodes, "n1")), *load.split()]
    result = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert result.returncode == 0, result.stderr
    assert "requests per second" in result.stdout
