"""The WARS model of partial quorums: request latency, and how long reads may miss a write.

Each trial draws four one-way latencies for each replica: of the write, its acknowledgement, the read, and its
answer. A write ends with the W-th acknowledgement. A read begins a time t later, and takes the first R
answers. It is stale if it reached all of those replicas before the write did. So each trial has a least t at
which the read is fresh, and the quantile of that t is the t-visibility. The coordinator is no replica, and
nothing is repaired.

The latencies of quorums are computed from the distribution of a single replica.

Source: Bailis et al., "Probabilistically Bounded Staleness for Practical Partial Quorums" (VLDB 2012).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import comb
from typing import Final

import numpy as np

from sadik.node.quorums.staleness import QuorumPrediction
from sadik.sim.latency import Latency, Times
from sadik.study.interface import Random

_CHUNK_TRIALS: Final = 1 << 18
_TAIL_SHARE: Final = 0.001
"""The share of trials beyond the 99.9 % quantile."""
_KEPT_SHARE: Final = 0.01
"""The share of each chunk's largest values that is kept to find the quantile of all trials."""
_BISECTION_STEPS: Final = 50


@dataclass(frozen=True, slots=True)
class Ways:
    """The one-way latencies of the four messages between a coordinator and a replica.

    Attributes:
        far_ms: The extra one-way latency of remote replicas. All replicas but one are remote. Each write and
            each read picks its local replica at random.
    """

    write: Latency
    acknowledge: Latency
    read: Latency
    answer: Latency
    far_ms: float = 0


def predict(
    ways: Ways, n: int, trials: int, rng: Random, times_ms: Sequence[float] = (0.0,)
) -> list[QuorumPrediction]:
    """Predict latency and staleness for every R and W from 1 to N.

    Cost: 1 us a trial for N = 3.
    """
    counts = range(1, n + 1)
    reads = _latencies_ms(ways.read, ways.answer, ways.far_ms, n, trials, rng)
    writes = _latencies_ms(ways.write, ways.acknowledge, ways.far_ms, n, trials, rng)
    pairs = [(r, w) for r in counts for w in counts]
    tails: list[Times] = []
    fresh = np.zeros((len(pairs), len(times_ms)), np.int64)
    for start in range(0, trials, _CHUNK_TRIALS):
        size = min(_CHUNK_TRIALS, trials - start)
        seen_ms, write_ms = _draw_trials(ways, n, size, rng)
        wait_ms = np.stack([seen_ms[r - 1] - write_ms[w - 1] for r, w in pairs])
        kept = -max(1, round(size * _KEPT_SHARE))
        tails.append(np.partition(wait_ms, kept, axis=1)[:, kept:])
        fresh += np.stack([(wait_ms <= time).sum(axis=1) for time in times_ms], axis=1)
    waits = np.sort(np.concatenate(tails, axis=1), axis=1)[:, -1 - int(trials * _TAIL_SHARE)]
    return [
        QuorumPrediction(r, w, reads[r - 1], writes[w - 1], max(0.0, wait), (seen / trials).tolist())
        for (r, w), wait, seen in zip(pairs, waits.tolist(), fresh, strict=True)
    ]


def _latencies_ms(
    there: Latency, back: Latency, far_ms: float, n: int, trials: int, rng: Random
) -> list[float]:
    """The p99.9 of the time until a request has 1, 2, ... n answers."""
    single = there.times_ms(_stratified_uniform(1, trials, rng)) + back.times_ms(
        _stratified_uniform(1, trials, rng)
    )
    single = np.sort(single[0])

    def late(time_ms: float) -> float:
        """The share of a near replica's answers that take longer than ``time_ms``."""
        return 1 - float(np.searchsorted(single, time_ms, "right")) / trials

    def is_short(time_ms: float, count: int) -> bool:
        """Whether more than 0.1 % of the requests have fewer than ``count`` answers at ``time_ms``."""
        near, remote = late(time_ms), late(time_ms - 2 * far_ms)
        short = 0.0
        for others in range(count):
            chance = comb(n - 1, others) * (1 - remote) ** others * remote ** (n - 1 - others)
            short += chance * (near if others == count - 1 else 1)
        return short > _TAIL_SHARE

    found = []
    for count in range(1, n + 1):
        low, high = 0.0, float(single[-1]) + 2 * far_ms
        for _ in range(_BISECTION_STEPS):
            middle = (low + high) / 2
            low, high = (middle, high) if is_short(middle, count) else (low, middle)
        found.append(high)
    return found


def _draw_trials(ways: Ways, n: int, trials: int, rng: Random) -> tuple[Times, Times]:
    """Draw trials, and return two arrays of shape (n, trials) with times since the write began.

    Row R - 1 of the first is the earliest start of a fresh read. Row W - 1 of the second is the end of the
    write.
    """
    write, acknowledge, read, answer = (
        latency.times_ms(_stratified_uniform(n, trials, rng))
        for latency in (ways.write, ways.acknowledge, ways.read, ways.answer)
    )
    if ways.far_ms:
        # Replicas are interchangeable, so the first one can always be the write's local replica.
        for there, back, near in ((write, acknowledge, 0), (read, answer, rng.integers(0, n, trials))):
            is_remote = np.arange(n)[:, np.newaxis] != near
            there += ways.far_ms * is_remote
            back += ways.far_ms * is_remote
    first = np.argsort(read + answer, axis=0)
    seen_ms = np.minimum.accumulate(np.take_along_axis(write - read, first, axis=0), axis=0)
    return seen_ms, np.sort(write + acknowledge, axis=0)


def _stratified_uniform(n: int, trials: int, rng: Random) -> Times:
    """Draw ``n`` rows of stratified uniform numbers: one from each of ``trials`` equal intervals.

    So a long tail gets its exact share of draws, and its quantiles vary less.
    """
    intervals = np.tile(np.arange(trials, dtype=np.float64), (n, 1))
    found: Times = (rng.permuted(intervals, axis=1) + rng.random((n, trials))) / trials
    return found
