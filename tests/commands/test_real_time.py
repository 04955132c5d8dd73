"""Heavy requests on three real processes. Work takes no virtual time, so only here can a node be late."""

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


def figures(nodes: Cluster, metric: str) -> list[float]:
    """A metric of each node."""
    found = []
    for node in nodes.nodes.values():
        with closing(HTTPConnection(node.http, timeout=20)) as http:
            http.request("GET", "/metrics")
            lines = http.getresponse().read().decode().splitlines()
        found.append(sum(float(line.split()[-1]) for line in lines if line.startswith(metric)))
    return found


@pytest.fixture(params=BUCKETS)
def nodes(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    # Other tests share the machine, and may keep a node from running for longer than the default.
    with Cluster(3, options=["--takeover-ms", "1500"]) as made:
        if request.param == "exact":
            (reply,) = call(made, "n1", ["SADIK.BUCKET", "SET", '{"consistent": true}'])
            assert not isinstance(reply, Error)
            wait_until(
                lambda: sorted(figures(made, "sadik_exact_partitions_owned")) == [0, 0, 64],
                30,
                "one node owns all partitions",
            )
        yield made


def test_a_huge_transaction_leaves_the_partitions_where_they_are(nodes: Cluster) -> None:
    takeovers = figures(nodes, "sadik_exact_takeovers_total")
    replies = call(nodes, "n1", ["MULTI"], *[["INCR", "n"]] * 60_000, ["EXEC"])
    check_done_or_refused(replies, call(nodes, "n2", ["GET", "n"])[0], 60_000)
    assert figures(nodes, "sadik_exact_takeovers_total") == takeovers


@pytest.mark.skipif(BENCHMARK is None, reason="redis-benchmark is not installed")
def test_a_benchmark_of_whole_reads_gets_no_error(nodes: Cluster) -> None:
    hashes = [["HSET", f"h:{number:012}", "a", 1, "b", 2] for number in range(2000)]
    assert call(nodes, "n2", *hashes) == [2] * 2000
    load = "-q -c 50 -P 16 -r 2000 -n 20000 HGETALL h:__rand_int__"
    command = [str(BENCHMARK), "-h", "127.0.0.1", "-p", str(port_of(nodes, "n1")), *load.split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    assert "requests per second" in done.stdout
