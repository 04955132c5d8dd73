"""Predicts the latency and staleness of each quorum configuration from measured replica latencies.

The model follows Bailis et al. ("Probabilistically Bounded Staleness", VLDB 2012), with these assumptions:

- The coordinator is one of the N replicas, chosen at random. Its copy is written immediately, and counts
  towards W once it is on disk. A read of its copy takes no time.
- A read that begins a time t after a write has returned is stale if the write had reached none of the first R
  replicas that respond.
- A read request takes half of its round trip to reach a replica.
- A write reaches a replica after its measured latency, minus the fsync and the return trip. So writes that
  wait in the queues of a busy node are late in the model, too.

A quasi-Monte Carlo lattice replaces random sampling. A few thousand points give probabilities to a
thousandth, and the same result each time. The 99.9th percentiles rest on only a few of them.

``LastHour`` selects the recent samples from the node's cumulative counters.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

Times = npt.NDArray[np.float64]

OPERATIONS: Final = ("read", "write", "disk")
_TAIL: Final = 0.001
_POINTS: Final = 1 << 11
_MINUTE_NS: Final = 60_000_000_000


class TimeHistogram(NamedTuple):
    """A latency histogram.

    Attributes:
        bounds: The upper bound of each histogram bucket in seconds, ascending.
        counts: The samples in each histogram bucket, followed by those above the last bound.
    """

    bounds: Sequence[float]
    counts: Sequence[float]

    def times_ms(self, quantiles: Times) -> Times:
        """The time at each quantile in [0, 1). Times are log-uniform within a bucket of the histogram."""
        # The first and the last bucket are open-ended, so each is taken to span a factor of two.
        edges = np.log([self.bounds[0] / 2, *self.bounds, 2 * self.bounds[-1]])
        below = np.concatenate(([0], np.cumsum(self.counts)))
        times: Times = 1000 * np.exp(np.interp(quantiles * below[-1], below, edges))
        return times


class LastHour:
    """The increase of some counters over the last hour (or since the start), at a resolution of a minute."""

    def __init__(self, counters: Callable[[], Sequence[int]]) -> None:
        self._counters = counters
        self._samples: deque[tuple[int, Sequence[int]]] = deque()

    def sample(self, now_ns: int) -> None:
        """Sample the counters, if the last sample is a minute old."""
        samples = self._samples
        if not samples:
            samples.append((now_ns, [0] * len(self._counters())))
        elif now_ns - samples[-1][0] >= _MINUTE_NS:
            samples.append((now_ns, self._counters()))
        # Keep one sample that is at least an hour old, as the baseline of ``growth``.
        while len(samples) > 1 and now_ns - samples[1][0] >= 60 * _MINUTE_NS:
            samples.popleft()

    def growth(self) -> list[int]:
        """Return the increase of each counter in the last hour."""
        now = self._counters()
        before = self._samples[0][1] if self._samples else [0] * len(now)
        return [count - earlier for count, earlier in zip(now, before, strict=True)]


class QuorumPrediction(NamedTuple):
    """The predicted latency and staleness for one pair of R and W.

    Attributes:
        read_p999_ms, write_p999_ms: The 99.9th percentile of the latency.
        t_visibility_999_ms: The time after a write from which 99.9 % of the reads see it.
        fresh: The fraction of reads that see the write, at each of the requested times.
    """

    r: int
    w: int
    read_p999_ms: float
    write_p999_ms: float
    t_visibility_999_ms: float
    fresh: list[float]


def predict(
    histograms: Mapping[str, TimeHistogram],
    n: int,
    *,
    times_ms: Sequence[float] = (0.0,),
    points: int = _POINTS,
) -> list[QuorumPrediction]:
    """Predict the latency and staleness for every R and W from 1 to N.

    Args:
        histograms: The latency histograms by operation, from ``sadik_replica_seconds``. "read" and "write"
            need at least one sample. "disk" is empty if the coordinator does not wait for fsync.
        times_ms: The times after a write at which ``fresh`` is evaluated.
        points: The number of simulated pairs of a write and a read.
    """
    read_histogram, write_histogram, disk_histogram = (histograms[operation] for operation in OPERATIONS)
    # Each array has one row per replica, and one column per simulated pair. Row 0 coordinates the write. The
    # random inputs are n rows each for the writes, fsyncs and reads, one for the coordinator's fsync, and one
    # that picks the coordinator of the read. A write and its return trip share a quantile.
    quantiles = _lattice(3 * n + 2, points)
    return_trip = read_histogram.times_ms(quantiles[:n]) / 2
    written = np.maximum(write_histogram.times_ms(quantiles[:n]), return_trip)
    synced = disk_histogram.times_ms(quantiles[n : 2 * n]) if sum(disk_histogram.counts) else 0
    # ``arrival`` is when a replica has the write, and ``written`` when the coordinator has its
    # acknowledgement.
    arrival = np.maximum(written - synced - return_trip, return_trip)
    read = read_histogram.times_ms(quantiles[2 * n : 3 * n])
    arrival[0] = 0
    written[0] = disk_histogram.times_ms(quantiles[-2]) if sum(disk_histogram.counts) else 0
    # A random replica coordinates the read.
    read[(quantiles[-1] * n).astype(np.int64), np.arange(points)] = 0
    # ``seen[r]``: the earliest start of a read at which one of its r + 1 fastest replicas has the write.
    first = np.argsort(read, axis=0, kind="stable")
    seen = np.minimum.accumulate(np.take_along_axis(arrival - read / 2, first, axis=0), axis=0)
    # From here on, row i has the latency of the (i + 1)-th fastest reply.
    read_by_rank, written_by_rank = np.sort(read, axis=0), np.sort(written, axis=0)
    # ``waits[r, w]``: how long after its (w + 1)-th acknowledgement such a read sees the write.
    waits = seen[:, np.newaxis] - written_by_rank[np.newaxis]
    for samples in (read_by_rank, written_by_rank, waits):
        samples.sort(axis=-1)
    last = int(points * (1 - _TAIL))
    return [
        QuorumPrediction(
            r + 1,
            w + 1,
            float(read_by_rank[r, last]),
            float(written_by_rank[w, last]),
            max(0.0, float(waits[r, w, last])),
            (np.searchsorted(waits[r, w], times_ms, "right") / points).tolist(),
        )
        for r in range(n)
        for w in range(n)
    ]


@cache
def _lattice(rows: int, points: int) -> Times:
    """Quasirandom points in the unit cube, shape (rows, points).

    The steps are powers of a root of x**(rows+1) = x+1 (Roberts, "The Unreasonable Effectiveness of
    Quasirandom Sequences", 2018).
    """
    root: float = 2
    for _ in range(40):
        root = (1 + root) ** (1 / (rows + 1))
    steps = np.power(root, -np.arange(1.0, rows + 1))
    lattice = ((0.5 + np.outer(steps, np.arange(1, points + 1))) % 1).astype(np.float64)
    lattice.flags.writeable = False
    return lattice
