"""The latency distributions, which both the analytical models and the simulated network use."""

from __future__ import annotations

import random

import numpy as np
import pytest

from sadik.errors import InvalidRequest
from sadik.sim.latency import Constant, Draws, Exponential, Latency, Measured, Mixture, Pareto, Shifted

EVENLY = (np.arange(200_000) + 0.5) / 200_000
BODY = Mixture((0.9122, Pareto(0.235, 10)), (0.0878, Exponential(1 / 1.66)))


@pytest.mark.parametrize(
    ("latency", "mean_ms"),
    [
        (Constant(3), 3),
        (Exponential(2), 2),
        (Pareto(1.5, 3.8), 1.5 * 3.8 / 2.8),
        (Shifted(Exponential(2), 75), 77),
        (BODY, 0.9122 * 0.235 * 10 / 9 + 0.0878 / 1.66),
        (Measured([1, 2, 6]), (1.5 + 4) / 2),
    ],
    ids=["constant", "exponential", "pareto", "shifted", "mixture", "measured"],
)
def test_the_mean_is_that_of_the_distribution(latency: Latency, mean_ms: float) -> None:
    assert latency.times_ms(EVENLY).mean() == pytest.approx(mean_ms, rel=1e-3)


def test_each_part_of_a_mixture_has_its_share_and_its_whole_range() -> None:
    times = Mixture((0.25, Measured([0, 1])), (0.75, Measured([10, 20]))).times_ms(EVENLY)
    low, high = times[times <= 1], times[times > 1]
    assert low.size == pytest.approx(0.25 * EVENLY.size, abs=1)
    for part, (least, most) in ((low, (0, 1)), (high, (10, 20))):
        assert (part.min(), part.max()) == pytest.approx((least, most), abs=1e-3)


def test_a_simulated_link_draws_from_the_same_distribution_in_seconds() -> None:
    draws = Draws(BODY, random.Random(1))
    drawn = np.sort([draws() for _ in range(40_000)]) * 1000
    expected = np.sort(BODY.times_ms(EVENLY))[::5]
    assert np.abs(drawn - expected)[:39_000].max() < 0.05


@pytest.mark.parametrize("shares", [(), (0.5,), (0.5, 0.6), (1.5, -0.5)])
def test_invalid_mixture_shares_are_refused(shares: tuple[float, ...]) -> None:
    with pytest.raises(InvalidRequest, match="add up to 1"):
        Mixture(*((share, Constant(1)) for share in shares))


@pytest.mark.parametrize("times", [(), (1, -1), (1, float("nan"))])
def test_invalid_measured_times_are_refused(times: tuple[float, ...]) -> None:
    with pytest.raises(InvalidRequest, match="measured time"):
        Measured(times)
