"""The model of partial quorums, against what can be worked out by hand."""

from __future__ import annotations

import math

import pytest

from sadik.sim.latency import Constant, Exponential
from sadik.study.interface import random_of
from sadik.study.quorums import Ways, predict


def predicted(ways, trials=100_000, **more):
    return {
        (prediction.r, prediction.w): prediction
        for prediction in predict(ways, 3, trials, random_of(1), **more)
    }


def test_constant_latencies():
    """A write takes one round trip. Readers see it at once, because all replicas have it when it ends."""
    found = predicted(Ways(Constant(5), Constant(2), Constant(1), Constant(3)), trials=100)
    for prediction in found.values():
        assert prediction.read_p999_ms == pytest.approx(4)
        assert prediction.write_p999_ms == pytest.approx(7)
        assert (prediction.t_visibility_999_ms, prediction.fresh) == (0, [1])


def test_latency_of_the_first_of_three():
    """The least of three exponential times is exponential with a third of the mean."""
    found = predicted(Ways(Exponential(9), Constant(0), Exponential(3), Constant(0)))
    assert found[1, 1].read_p999_ms == pytest.approx(math.log(1000), rel=0.02)
    assert found[2, 1].write_p999_ms == pytest.approx(3 * math.log(1000), rel=0.02)
    every = -9 * math.log(1 - 0.999 ** (1 / 3))
    assert found[1, 3].write_p999_ms == pytest.approx(every, rel=0.05)


def test_staleness_of_one_replica_out_of_three():
    """Write messages have exponential delays, all others none, and a random replica answers the read.

    After a write with W = 1, each of the other two replicas lacks it for an exponential time, and the read
    hits one of them in two cases of three.
    """
    nothing = Exponential(1e-6)
    found = predicted(Ways(Exponential(10), Constant(0), nothing, nothing), times_ms=(0, 10))
    assert found[1, 1].fresh == pytest.approx([1 / 3, 1 - 2 / 3 * math.exp(-1)], abs=0.01)
    assert found[1, 1].t_visibility_999_ms == pytest.approx(10 * math.log(2000 / 3), rel=0.05)


def test_overlapping_quorums_are_never_stale():
    """R + W > N: one of the replicas that answer has acknowledged the write."""
    slow = Exponential(100)
    for (r, w), prediction in predicted(
        Ways(slow, slow, Exponential(1), slow, far_ms=30), trials=20_000
    ).items():
        assert (prediction.fresh == [1]) == (r + w > 3)


def test_remote_replicas_add_their_distance_in_both_directions():
    """One replica is local, so only a quorum of one avoids the distance."""
    way = Constant(1)
    found = predicted(Ways(way, way, way, way, far_ms=75), trials=1000)
    assert found[1, 2].read_p999_ms == pytest.approx(2)
    assert found[1, 2].write_p999_ms == pytest.approx(152)
    assert found[3, 1].read_p999_ms == pytest.approx(152)
