"""Staleness predictions from measured latencies, checked by calculation and against a simulated cluster."""

from __future__ import annotations

import pytest

from sadik.node.instruments import REPLICA_SECONDS
from sadik.node.quorums.staleness import LastHour, QuorumPrediction, TimeHistogram, predict
from sadik.sim.latency import Constant, Exponential
from sadik.sim.measurements import Load
from sadik.sim.testbed import Testbed, measure, steady

NONE = TimeHistogram([1.0], [0, 0])


def about(seconds: float) -> TimeHistogram:
    """A histogram of latencies within 1% of ``seconds``."""
    return TimeHistogram([0.99 * seconds, 1.01 * seconds], [0, 1, 0])


def predicted(
    read: TimeHistogram, write: TimeHistogram, disk: TimeHistogram, n: int = 3
) -> dict[tuple[int, int], QuorumPrediction]:
    found = predict({"read": read, "write": write, "disk": disk}, n, times_ms=(0, 4, 6))
    return {(prediction.r, prediction.w): prediction for prediction in found}


def test_the_coordinator_has_its_copy_at_once() -> None:
    """One-way latency is 5 ms. A third of the reads reach the write's coordinator, and all others are too
    early."""
    found = predicted(about(0.01), about(0.01), NONE)
    assert (found[1, 1].read_p999_ms, found[1, 1].write_p999_ms) == (0, 0)
    assert found[1, 1].fresh == pytest.approx([1 / 3, 1 / 3, 1], abs=0.002)
    assert found[1, 1].t_visibility_999_ms == pytest.approx(5, rel=0.02)
    assert found[2, 3].read_p999_ms == pytest.approx(10, rel=0.02)
    assert found[2, 3].write_p999_ms == pytest.approx(10, rel=0.02)


def test_waiting_for_the_fsync_gives_writes_time_to_spread() -> None:
    """The local write is acknowledged after 8 ms. By then the other replicas have it."""
    found = predicted(about(0.01), about(0.018), about(0.008))
    assert found[1, 1].write_p999_ms == pytest.approx(8, rel=0.02)
    assert found[1, 1].fresh[0] == 1


def test_writes_that_queue_at_a_busy_replica_are_missed_longer() -> None:
    """Reads have a round trip of 2 ms, and writes of 6 ms without a disk. So a write arrives after 5 ms."""
    found = predicted(about(0.002), about(0.006), NONE)
    assert found[1, 1].fresh == pytest.approx([1 / 3, 1 / 3, 1], abs=0.002)
    assert found[1, 1].t_visibility_999_ms == pytest.approx(5, rel=0.02)


def test_the_last_hour_forgets_earlier_counts() -> None:
    counters = [5]
    hour = LastHour(lambda: list(counters))
    growth = {}
    for second in range(0, 7201, 10):
        counters[0] += second < 1800
        hour.sample(second * 10**9)
        growth[second] = hour.growth()[0]
    assert growth[0] == 6
    assert growth[3000] == 185
    assert growth[4500] == pytest.approx(90, abs=6)
    assert growth[7200] == 0


@pytest.mark.parametrize("n", [1, 2, 3, 5])
def test_only_intersecting_quorums_predict_no_stale_reads(n: int) -> None:
    """This holds whatever the latencies are."""
    times = TimeHistogram(REPLICA_SECONDS, [1] * (len(REPLICA_SECONDS) + 1))
    for (r, w), prediction in predicted(times, times, NONE, n).items():
        assert (prediction.fresh[0] == 1) == (r + w > n)
        assert (prediction.t_visibility_999_ms == 0) == (r + w > n)


def test_stale_read_share_of_a_cluster_matches_the_prediction_from_its_latencies() -> None:
    """Reads through every node in turn, each right after a write of the same key."""

    async def scenario(bed: Testbed) -> tuple[float, float]:
        await bed.set_properties(r=2, w=1)
        load = Load()
        writer, readers = bed.client(node=0), [bed.client(load, node=number) for number in range(3)]
        for number in range(900):
            await writer.set(b"%d" % number)
            await readers[number % 3].get(b"%d" % number)
            await bed.sleep(0.1)
        latencies = {}
        for operation in ("read", "write", "disk"):
            every = [node.node.instruments.replicas.labels(operation).counts for node in bed.nodes]
            latencies[operation] = TimeHistogram(
                REPLICA_SECONDS, [sum(counts) for counts in zip(*every, strict=True)]
            )
        (found,) = [
            prediction for prediction in predict(latencies, 3) if (prediction.r, prediction.w) == (2, 1)
        ]
        return load.reads.stale_share, 1 - found.fresh[0]

    stale, expected = measure(
        scenario, steady(nodes=3, sync="never"), link=Exponential(5), client_link=Constant(0), seed=3
    )
    assert expected == pytest.approx(0.22, abs=0.02)
    assert stale == pytest.approx(expected, abs=0.04)
