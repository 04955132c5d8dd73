"""Estimates with 95 % confidence intervals, computed from independent repetitions.

The requests of one run are not independent, because one slow disk delays many of them. Each interval
therefore comes from the variation between repetitions, which have their own seeds. The point estimate pools
the samples of all repetitions. A single repetition gives an estimate without an interval.

A ``figure`` argument is a statistic: a function from a list of repetitions to an ``Estimate``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache
from math import atan, cos, exp, log, pi, sin, sqrt
from typing import Final, NamedTuple

import numpy as np

ABOVE_MIN: Final = 10
"""The least number of samples that must lie beyond a quantile."""
_NORMAL_QUANTILE: Final = 1.959964
_EVENTS_MIN: Final = 20
"""With fewer events than this, their variance between repetitions is unreliable."""


class Estimate(NamedTuple):
    """A value and its 95 % confidence interval. A ``Table`` expands it into four columns.

    Attributes:
        value: None if there were too few samples.
        low, high: None without repetitions.
        samples: The number of samples behind the figure, such as requests or rings.
    """

    value: float | None
    low: float | None = None
    high: float | None = None
    samples: int = 0


@cache
def student(freedom: int) -> float:
    """The 97.5 % quantile of Student's t distribution."""

    def within(t: float) -> float:
        """The probability of a value in [-t, t], by the finite series for integer degrees of freedom."""
        angle, is_odd = atan(t / sqrt(freedom)), freedom % 2
        term, total = cos(angle) if is_odd else 1.0, 0.0
        for power in range(is_odd, freedom - 1, 2):
            total += term
            term *= cos(angle) ** 2 * (power + 1) / (power + 2)
        return 2 / pi * (angle + sin(angle) * total) if is_odd else sin(angle) * total

    low, high = 1.9, 13.0
    for _ in range(40):
        middle = (low + high) / 2
        low, high = (middle, high) if within(middle) < 0.95 else (low, middle)
    return high


def ratio_of(totals: Sequence[float], counts: Sequence[float]) -> Estimate:
    """Estimate a ratio, such as bytes per request, from each repetition's total and count."""
    count = sum(counts)
    if not count:
        return Estimate(None)
    value = sum(totals) / count
    if len(counts) < 2:
        return Estimate(value, samples=round(count))
    half = student(len(counts) - 1) * sqrt(_variance(totals, counts))
    low = value - half if min(totals) < 0 else max(0.0, value - half)
    return Estimate(value, low, value + half, round(count))


def mean_of(runs: Sequence[Sequence[float]] | Sequence[float]) -> Estimate:
    """Estimate the mean of all samples. Each repetition is a list of samples, or one number."""
    return ratio_of([float(np.sum(run)) for run in runs], [int(np.size(run)) for run in runs])


def share_of(events: Sequence[int], counts: Sequence[int]) -> Estimate:
    """Estimate a share from each repetition's number of events and of requests.

    The interval is Wilson's, with an effective sample size from the variance between the repetitions. So a
    share of 0 has an upper bound above 0.
    """
    count = sum(counts)
    if not count:
        return Estimate(None)
    share = sum(events) / count
    if len(counts) < 2:
        return Estimate(share, samples=count)
    variance = _variance(events, counts)
    bounds: list[float] = []
    if variance > 0:
        bounds += _wilson(share, share * (1 - share) / variance, student(len(counts) - 1))
    if not bounds or min(sum(events), count - sum(events)) < _EVENTS_MIN:
        bounds += _wilson(share, count, _NORMAL_QUANTILE)
    return Estimate(share, min(share, *bounds), max(share, *bounds), count)


def quantile_of(runs: Sequence[Sequence[float]], chance: float) -> Estimate:
    """Estimate a quantile. Its value is None if fewer than ``ABOVE_MIN`` samples lie beyond it.

    The interval is that of the share of samples above the quantile, turned into times (Woodruff's method).
    """
    samples = [np.asarray(run, np.float64) for run in runs]
    whole = np.concatenate(samples) if samples else np.empty(0)
    if not has_quantile(whole.size, chance):
        return Estimate(None, samples=whole.size)
    value = float(np.quantile(whole, chance))
    above = share_of([int((run > value).sum()) for run in samples], [run.size for run in samples])
    if above.value is None or above.low is None or above.high is None:
        return Estimate(value, samples=whole.size)
    chances = np.clip([chance + above.value - above.high, chance + above.value - above.low], 0, 1)
    low, high = np.quantile(whole, chances).tolist()
    return Estimate(value, low, high, whole.size)


def has_quantile(samples: int, chance: float) -> bool:
    """Whether this many samples are enough to estimate the quantile."""
    return samples * min(chance, 1 - chance) >= ABOVE_MIN - 1e-6


def difference_of[Run](
    figure: Callable[[Sequence[Run]], Estimate], runs: Sequence[Run], base: Sequence[Run]
) -> Estimate:
    """Estimate ``figure(runs) - figure(base)``. Repetitions with the same index must share a seed."""
    return _jackknife(figure, runs, base, lambda value, other: value - other)


def factor_of[Run](
    figure: Callable[[Sequence[Run]], Estimate], runs: Sequence[Run], base: Sequence[Run]
) -> Estimate:
    """Estimate ``figure(runs) / figure(base)``. The value is None unless both are above 0."""
    found = _jackknife(
        figure, runs, base, lambda value, other: log(value / other) if min(value, other) > 0 else None
    )
    value, low, high = (None if logarithm is None else exp(min(logarithm, 700)) for logarithm in found[:3])
    return Estimate(value, low, high, found.samples)


def _jackknife[Run](
    figure: Callable[[Sequence[Run]], Estimate],
    runs: Sequence[Run],
    base: Sequence[Run],
    contrast: Callable[[float, float], float | None],
) -> Estimate:
    """Estimate a contrast between paired repetitions, with a jackknife interval.

    The jackknife leaves out one pair at a time, so noise that both sides share does not widen the interval.
    """

    def without(index: int) -> float | None:
        value, other = (figure([*side[:index], *side[index + 1 :]]).value for side in (runs, base))
        return None if value is None or other is None else contrast(value, other)

    count, samples = len(runs), figure(runs).samples
    value = without(count)
    if value is None or count < 2:
        return Estimate(value, samples=samples)
    replicates = [replicate for replicate in map(without, range(count)) if replicate is not None]
    if len(replicates) < count:
        return Estimate(value, samples=samples)
    half = student(count - 1) * sqrt((count - 1) * float(np.var(replicates)))
    return Estimate(value, value - half, value + half, samples)


def _variance(totals: Sequence[float], counts: Sequence[float]) -> float:
    """The variance of ``sum(totals) / sum(counts)``."""
    count, ratio = sum(counts), sum(totals) / sum(counts)
    squares = sum((total - ratio * own) ** 2 for total, own in zip(totals, counts, strict=True))
    return squares / count**2 * len(counts) / (len(counts) - 1)


def _wilson(share: float, count: float, width: float) -> tuple[float, float]:
    weight = width**2 / count
    half = sqrt(weight * share * (1 - share) + weight**2 / 4)
    middle = share + weight / 2
    return max(0.0, (middle - half) / (1 + weight)), min(1.0, (middle + half) / (1 + weight))
