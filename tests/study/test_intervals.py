"""Confidence intervals contain the true value in 95 of 100 trials, even for correlated requests."""

from __future__ import annotations

from math import exp, log

import pytest

from sadik.study import Estimate, difference_of, factor_of, mean_of, quantile_of, random_of, share_of
from sadik.study.intervals import student


def in_bursts(rng):
    """Exponential times, of which ten in a row are the same."""
    return rng.exponential(1, (5, 100)).repeat(10, axis=1)


def pairs(rng):
    """Paired samples that share most of their randomness."""
    base = rng.exponential(1, (5, 100))
    return list(base + rng.exponential(0.1, base.shape)), list(base)


CASES = {
    "mean": (1, lambda rng: mean_of(rng.exponential(1, (5, 200)))),
    "mean in bursts": (1, lambda rng: mean_of(in_bursts(rng))),
    "share": (exp(-1), lambda rng: share_of(rng.binomial(600, exp(-1), 5).tolist(), [600] * 5)),
    "share in bursts": (exp(-1), lambda rng: share_of((in_bursts(rng) > 1).sum(axis=1).tolist(), [1000] * 5)),
    "median": (log(2), lambda rng: quantile_of(rng.exponential(1, (5, 200)), 0.5)),
    "p99": (log(100), lambda rng: quantile_of(rng.exponential(1, (5, 1000)), 0.99)),
    "difference": (0.1, lambda rng: difference_of(mean_of, *pairs(rng))),
    "factor": (1.1, lambda rng: factor_of(mean_of, *pairs(rng))),
}


@pytest.mark.parametrize("name", CASES)
def test_intervals_contain_the_true_value(name):
    truth, trial = CASES[name]
    rng = random_of(1, name)
    assert (
        930
        <= sum(estimate.low <= truth <= estimate.high for estimate in (trial(rng) for _ in range(1000)))
        <= 970
    )


def test_quantiles_of_students_t_distribution():
    found = [student(freedom) for freedom in (1, 2, 4, 9, 1000)]
    assert found == pytest.approx([12.706, 4.303, 2.776, 2.262, 1.962], abs=0.001)


def test_a_quantile_needs_ten_samples_beyond_it():
    assert quantile_of([range(5000), range(4999)], 0.999) == Estimate(None, samples=9999)
    assert quantile_of([range(5000), range(5000)], 0.999).value == pytest.approx(4994, abs=1)


def test_event_that_never_occurred_has_an_upper_bound():
    assert share_of([0, 0], [500, 500]) == pytest.approx((0, 0, 0.0038, 1000), abs=0.0001)


def test_no_samples_give_no_value_and_one_run_gives_no_interval():
    assert mean_of([[], []]) == share_of([0], [0]) == quantile_of([], 0.5) == Estimate(None)
    assert mean_of([[1, 3]]) == Estimate(2, samples=2)
    assert factor_of(mean_of, [1, 2], [0, 0]).value is None
    assert difference_of(mean_of, [3], [1]) == Estimate(2, samples=1)
