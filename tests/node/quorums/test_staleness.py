"""Predictions of staleness from measured times: by hand, and against a simulated cluster."""

from __future__ import annotations

import pytest

from sadik.node.instruments import REPLICA_SECONDS
from sadik.node.quorums.staleness import LastHour, QuorumPrediction, TimeHistogram, predict
from sadik.sim.latency import Constant, Exponential
from sadik.sim.measurements import Load
from sadik.sim.testbed import Testbed, measure, steady

NONE = TimeHistogram([1.0], [0, 0])


def about(seconds: float) -> TimeHistogram:
    """Times just around this one."""
    return TimeHistogram([0.99 * seconds, 1.01 * seconds], [0, 1, 0])


def predicted(
    read: TimeHistogram, write: TimeHistogram, disk: TimeHistogram, n: int = 3
) -> dict[tuple[int, int], QuorumPrediction]:
    found = predict({"read": read, "write": write, "disk": disk}, n, times_ms=(0, 4, 6))
    return {(one.r, one.w): one for one in found}


def test_the_coordinator_has_its_copy_at_once() -> None:
    """Ways of 5 ms. A third of the reads come to the node that took the write, all others are too early."""
    found = predicted(about(0.01), about(0.01), NONE)
    assert (found[1, 1].read_p999_ms, found[1, 1].write_p999_ms) == (0, 0)
    assert found[1, 1].fresh == pytest.approx([1 / 3, 1 / 3, 1], abs=0.002)
    assert found[1, 1].t_visibility_999_ms == pytest.approx(5, rel=0.02)
    assert found[2, 3].read_p999_ms == pytest.approx(10, rel=0.02)
    assert found[2, 3].write_p999_ms == pytest.approx(10, rel=0.02)


def test_a_disk_that_is_waited_for_gives_writes_time_to_spread() -> None:
    """The own copy is acknowledged after 8 ms; by then the others have theirs."""
    found = predicted(about(0.01), about(0.018), about(0.008))
    assert found[1, 1].write_p999_ms == pytest.approx(8, rel=0.02)
    assert found[1, 1].fresh[0] == 1


def test_writes_that_queue_at_a_busy_replica_are_missed_longer() -> None:
    """Reads take 2 ms there and back, writes 6 ms without a disk. So a write arrives after 5 ms."""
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
def test_quorums_that_meet_miss_nothing(n: int) -> None:
    """Whatever the times."""
    times = TimeHistogram(REPLICA_SECONDS, [1] * (len(REPLICA_SECONDS) + 1))
    for (r, w), one in predicted(times, times, NONE, n).items():
        assert (one.fresh[0] == 1) == (r + w > n)
        assert (one.t_visibility_999_ms == 0) == (r + w > n)


def test_a_cluster_misses_what_its_own_times_predict() -> None:
    """Reads through every node in turn, each right after a write of the same key."""

    async def scenario(bed: Testbed) -> tuple[float, float]:
        await bed.set_properties(r=2, w=1)
        told = Load()
        writer, readers = bed.client(node=0), [bed.client(told, node=number) for number in range(3)]
        for number in range(900):
            await writer.set(b"%d" % number)
            await readers[number % 3].get(b"%d" % number)
            await bed.sleep(0.1)
        taken = {}
        for operation in ("read", "write", "disk"):
            every = [node.node.instruments.replicas.labels(operation).counts for node in bed.nodes]
            taken[operation] = TimeHistogram(
                REPLICA_SECONDS, [sum(counts) for counts in zip(*every, strict=True)]
            )
        (found,) = [one for one in predict(taken, 3) if (one.r, one.w) == (2, 1)]
        return told.reads.stale_share, 1 - found.fresh[0]

    stale, expected = measure(
        scenario, steady(nodes=3, sync="never"), link=Exponential(5), client_link=Constant(0), seed=3
    )
    assert expected == pytest.approx(0.22, abs=0.02)
    assert stale == pytest.approx(expected, abs=0.04)
