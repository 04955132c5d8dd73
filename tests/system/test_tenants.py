"""Two tenants of one cluster: one is throttled to its rate limit, and the other is barely affected."""

from __future__ import annotations

import re
import statistics
import threading
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from types import TracebackType

import pytest

from tests.system.cluster_harness import Cluster, ClusterNode, encode, read_reply, wait_until

pytestmark = pytest.mark.deep

OK = b"+OK"
LIMIT = 600
WAIT = re.compile(rb"-THROTTLED .* try again in (\d+) ms")


class Tenant:
    """Clients that write to one bucket, one per node, until the ``with`` block exits.

    Args:
        depth: The number of pipelined writes.
        pause_s: The pause between replies and the next writes. A throttled client waits as long as the
            node's error says.
    """

    def __init__(
        self, nodes: Sequence[ClusterNode], bucket: bytes, *, depth: int = 1, pause_s: float = 0
    ) -> None:
        self.bucket = bucket
        self.depth = depth
        self.pause_s = pause_s
        self.done: list[tuple[float, int]] = []
        """The time of each answer, and the number of writes that it acknowledged."""
        self.took_s: list[float] = []
        self.failures: list[BaseException] = []
        self._ends = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(node,)) for node in nodes]

    def __enter__(self) -> Tenant:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._ends.set()
        for thread in self._threads:
            thread.join()
        assert not self.failures

    def _run(self, node: ClusterNode) -> None:
        try:
            self._write(node)
        except BaseException as failure:
            self.failures.append(failure)
            raise

    def _write(self, node: ClusterNode) -> None:
        with node.connect() as client, client.makefile("rb") as stream:
            client.sendall(encode(b"SADIK.USE", self.bucket))
            assert read_reply(stream) == OK
            while not self._ends.is_set():
                start_s = time.monotonic()
                keys = [b"%f:%d" % (start_s, number) for number in range(self.depth)]
                client.sendall(b"".join(encode(b"SET", key, b"x" * 100) for key in keys))
                replies = [read_reply(stream) for _ in range(self.depth)]
                now_s = time.monotonic()
                refused = [reply for reply in replies if reply != OK]
                self.done.append((now_s, self.depth - len(refused)))
                self.took_s.append(now_s - start_s)
                waits = [WAIT.match(reply) for reply in refused]
                assert all(waits), refused
                retry_after_s = max((int(wait[1]) / 1000 for wait in waits if wait), default=0.0)
                self._ends.wait(max(self.pause_s, retry_after_s))

    def rate(self, first_s: float, last_s: float) -> float:
        """Acknowledged writes per second in a time interval."""
        return sum(count for at_s, count in self.done if first_s <= at_s < last_s) / (last_s - first_s)


def measure_light_tenant(nodes: Sequence[ClusterNode], writes: int) -> tuple[float, float]:
    """Writes per second and median latency of clients that pause after each write."""
    with Tenant(nodes, b"calm", pause_s=0.02) as tenant:
        start_s = time.monotonic()
        wait_until(lambda: len(tenant.done) >= writes, 120, f"{writes} writes are done")
        rate = tenant.rate(start_s, time.monotonic())
    return rate, statistics.median(tenant.took_s)


def test_greedy_tenant_is_limited_cluster_wide_and_the_other_keeps_its_latency(tmp_path: Path) -> None:
    with Cluster.form(tmp_path, 3) as cluster:
        cluster[0].document("PUT", "/v1/buckets/greedy", {"requests_per_second": LIMIT})
        for node in cluster.nodes:
            wait_until(partial(knows_limit, node), 20, f"{node.name} knows the limit")
        before = measure_light_tenant(cluster.nodes, 500)
        with Tenant(cluster.nodes, b"greedy", depth=50) as greedy:
            wait_until(partial(is_throttled, greedy), 30, "the greedy one is held")
            start_s = time.monotonic()
            during = measure_light_tenant(cluster.nodes, 1000)
            assert greedy.rate(start_s, time.monotonic()) == pytest.approx(LIMIT, rel=0.1)
        after = measure_light_tenant(cluster.nodes, 500)
        # The tolerance is wide, because the background load of the machine varies.
        assert during[0] > 0.6 * min(before[0], after[0])
        assert during[1] < 3 * max(before[1], after[1]) + 0.01
        refusals = [node.metric("sadik_quota_refusals_total", of="bucket") for node in cluster.nodes]
        assert min(refusals) > 0


def is_throttled(tenant: Tenant) -> bool:
    """Whether the tenant has used up its burst allowance, and the nodes have exchanged their usage."""
    now_s = time.monotonic()
    return bool(tenant.done) and tenant.done[0][0] < now_s - 3 and tenant.rate(now_s - 2, now_s) < 1.1 * LIMIT


def knows_limit(node: ClusterNode) -> bool:
    return "use" in node.document("GET", "/v1/buckets/greedy")
