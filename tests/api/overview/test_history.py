"""The cluster's last hour of history: all nodes have the same, and a restarted node fetches it from peers."""

from __future__ import annotations

import msgspec
import numpy as np
import pytest

from sadik.api.overview.history import (
    STEP_MS,
    STEPS,
    HistoryReply,
    HistorySample,
    RecentHistory,
    percentile_ms,
)
from sadik.api.overview.recent import CounterSampler
from sadik.api.overview.summary import percentiles
from sadik.comms.messages import Kind, encode
from sadik.metrics.instruments import SECONDS, HistogramChild
from tests.clocks import HandClock
from tests.node.cluster import Cluster, run


class NodeHistory:
    """One node's history, wired up as in its process, and the request latencies that it samples."""

    def __init__(self, nodes: Cluster, name: str) -> None:
        node, clock = nodes.node(name), nodes.running[name].clock
        self.seconds = HistogramChild(SECONDS)
        self.recorder = CounterSampler(clock, node.instruments, lambda: [self.seconds])
        self.history = RecentHistory(node, clock, self.recorder)
        self.recorder.on_sample = self.history.sample
        self.recorder.start()

    def stop(self) -> None:
        self.recorder.stop()
        self.history.stop()


async def work(nodes: Cluster, histories: dict[str, NodeHistory], steps: int) -> None:
    """Each node serves ten requests per second, which take 2 ms each."""
    for _ in range(steps * STEP_MS // 1000):
        for node_history in histories.values():
            node_history.seconds.observe(0.002, 10)
        await nodes.pass_s(1)


def test_history_survives_the_crash_and_restart_of_a_node() -> None:
    async def scenario() -> None:
        async with Cluster(3, exchange_interval_ms=0) as nodes:
            histories = {name: NodeHistory(nodes, name) for name in nodes.names}
            await work(nodes, histories, 4)
            documents = [node_history.history.document() for node_history in histories.values()]
            for document in documents:
                assert document["per_second"][-2:] == pytest.approx([30] * 2, rel=0.15)
                assert document["per_second"][0] is document["p99_ms"][0] is None
                assert 1 < document["p50_ms"][-1] <= document["p99_ms"][-1] <= 2.5
                assert document["marks"] == []
            histories.pop("n3").stop()
            nodes.crash("n3")
            await nodes.wait_until(lambda: not nodes.sees("n1", "n3"), "n3 is missed")
            await work(nodes, histories, 2)
            document = histories["n1"].history.document()
            assert document["per_second"][-4] == pytest.approx(30, rel=0.15)
            assert document["per_second"][-1] == pytest.approx(20, rel=0.15)
            assert [(mark["kind"], mark["name"]) for mark in document["marks"]] == [("down", "n3")]
            # The node restarts without any history of its own.
            await nodes.restart("n3")
            await nodes.wait_until(lambda: nodes.sees("n1", "n3"), "n3 is back")
            histories["n3"] = NodeHistory(nodes, "n3")
            await work(nodes, histories, 2)
            learned = histories["n3"].history.document()
            assert sum(filter(None, learned["per_second"])) == pytest.approx(
                sum(filter(None, histories["n1"].history.document()["per_second"])), rel=0.1
            )
            assert learned["marks"][0].items() >= {"kind": "down", "name": "n3"}.items()
            assert ("up", "n3") in [
                (mark["kind"], mark["name"]) for mark in histories["n1"].history.document()["marks"]
            ]
            for node_history in histories.values():
                node_history.stop()

    run(scenario())


def test_history_is_limited_to_an_hour_and_fits_in_a_message() -> None:
    """Older samples are dropped and use no memory."""

    async def scenario() -> None:
        async with Cluster(1) as nodes:
            node, clock, seconds = nodes.node("n1"), HandClock(), HistogramChild(SECONDS)
            recorder = CounterSampler(clock, node.instruments, lambda: [seconds])
            history = RecentHistory(node, clock, recorder)
            seconds.observe(0.002, 1000)
            for step in range(STEPS + 3):
                clock.now_ms += STEP_MS
                recorder.sample()
                history.sample()
                if step == 1:
                    assert max(filter(None, history.document()["per_second"])) == 100
            document = history.document()
            assert document["per_second"] == [0] * STEPS
            assert document["p50_ms"] == [None] * STEPS
            hour = encode(history._hour())
            assert len(msgspec.msgpack.decode(hour, type=HistoryReply).steps) >= STEPS
            assert len(hour) < 64_000
            history.stop()

    run(scenario())


def test_bad_samples_from_a_peer_cannot_corrupt_the_history() -> None:
    """A sample with a wrong time is filed under this node's clock, and malformed samples are ignored."""

    async def scenario() -> None:
        async with Cluster(2) as nodes:
            node_history = NodeHistory(nodes, "n1")
            node = nodes.node("n2")
            times = [0] * len(SECONDS) + [50]

            def send_sample(payload: bytes) -> None:
                node.peers.send(nodes.node("n1").members.me, Kind.STEP, node.peers.next_request(), (payload,))

            send_sample(b"\x93\x01")
            send_sample(msgspec.msgpack.encode([1, 0, 0, [1 << 60] * len(times)]))
            send_sample(msgspec.msgpack.encode([1, 0, 0, times[:-1]]))
            send_sample(encode(HistorySample(7, 3, 0, times)))
            await nodes.pass_s(STEP_MS / 1000 + 2)
            document = node_history.history.document()
            assert sum(filter(None, document["per_second"])) == 5
            assert sum(filter(None, document["failed"])) == 3
            node_history.stop()

    run(scenario())


def test_percentiles_are_those_of_the_overview() -> None:
    generator = np.random.default_rng(5)
    rows = generator.integers(0, 50, (40, len(SECONDS) + 1)) * (
        generator.random((40, len(SECONDS) + 1)) < 0.4
    )
    rows[:, 3] += 1
    for name, share in (("p50_ms", 0.5), ("p99_ms", 0.99)):
        assert percentile_ms(rows, share).tolist() == pytest.approx(
            [percentiles([row.tolist()])[name] for row in rows]
        )
