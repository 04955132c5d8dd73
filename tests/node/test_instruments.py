"""Coordinator metrics: each operation is counted once, by its outcome."""

from __future__ import annotations

from itertools import pairwise

from sadik.kernels import quorum
from sadik.metrics.registry import Registry
from sadik.node.instruments import REPLICA_SECONDS, CoordinatorInstruments
from tests.node.cluster import GET, SET, Cluster, run


def test_batch_is_counted_per_operation() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            operations = [(GET, b"r%d" % number, b"") for number in range(3)] + [(SET, b"w", b"1")] * 4
            assert len(await cluster.answer(cluster.submit("n1", operations))) == 7
            await cluster.settle()
            instruments = cluster.node("n1").instruments
            assert (instruments.done.value, instruments.missed.value, instruments.refused.value) == (7, 0, 0)
            assert (sum(instruments.read_seconds.counts), sum(instruments.write_seconds.counts)) == (3, 4)
            seconds = instruments.replica_seconds
            assert (sum(seconds[quorum.READ].counts), sum(seconds[quorum.WRITE].counts)) == (6, 8)

    run(scenario())


def test_operations_without_a_quorum_count_as_missed() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            cluster.delay = lambda: 60.0
            replies = await cluster.answer(cluster.submit("n1", [(SET, b"a", b"1"), (GET, b"b", b"")]))
            assert not any(reply.ok for reply in replies)
            instruments = cluster.node("n1").instruments
            assert (instruments.done.value, instruments.missed.value) == (0, 2)

    run(scenario())


def test_replica_latencies_cover_only_reads_writes_and_disk_syncs() -> None:
    """Forwards and hints take other paths. Their latencies would distort the prediction of stale reads."""
    instruments = CoordinatorInstruments(Registry(process=False))
    assert set(instruments.replica_seconds) == {quorum.READ, quorum.WRITE, quorum.DISK}


def test_histogram_buckets_of_replica_latencies_are_narrow() -> None:
    steps = [after / before for before, after in pairwise(REPLICA_SECONDS)]
    assert 1 < min(steps) <= max(steps) < 1.6
