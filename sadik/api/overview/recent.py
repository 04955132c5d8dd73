"""A node's load in the last minute, from one sample of its counters each second."""

from __future__ import annotations

import asyncio
import os
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from sadik.commands.monitoring.client_errors import CLUSTER, cause_of
from sadik.env.clock import Clock
from sadik.metrics.instruments import SECONDS, HistogramChild
from sadik.node.instruments import CoordinatorInstruments

EVERY_S: Final = 1.0
RATE_SAMPLES: Final = 10
"""Rates and percentiles cover this many seconds: few enough to follow changes, and enough for a p99."""
SAMPLES_MAX: Final = 60


class RecentLoad(msgspec.Struct, frozen=True):
    """Load and failures of one node in the last minute.

    Attributes:
        cpu: Share of one core that the process uses.
        requests_s: Client requests per second.
        latencies: Number of requests in each range of durations (``SECONDS``).
        history: Requests in each second of the last minute, the oldest first.
        missed: Operations in the last minute whose quorum did not answer in time.
        refused: Operations in the last minute that were refused, because their quorum could not be reached.
        errors: Errors that the node's clients got in the last minute, by code.
    """

    cpu: float = 0.0
    requests_s: float = 0.0
    latencies: list[int] = []
    history: list[float] = []
    missed: int = 0
    refused: int = 0
    errors: dict[str, int] = {}


class _CounterSample(NamedTuple):
    """One sample of the counters. ``per_second`` is the request rate since the previous sample."""

    at_ns: int
    cpu_s: float
    latencies: Sequence[int]
    requests: int
    per_second: float
    missed: int
    refused: int
    errors: Mapping[str, int]


class CounterSampler:
    """Samples the counters each second, from ``start`` to ``stop``.

    Args:
        requests: Durations of clients' requests, all with the ranges of ``SECONDS``.
        errors: Gives ``ClientErrors.counts``.

    Attributes:
        on_sample: Called after each sample.
    """

    def __init__(
        self,
        clock: Clock,
        quorums: CoordinatorInstruments,
        requests: Callable[[], Sequence[HistogramChild]],
        errors: Callable[[], Mapping[str, int]] = dict,
    ) -> None:
        self._clock = clock
        self._quorums = quorums
        self._requests = requests
        self._errors = errors
        self._samples: deque[_CounterSample] = deque(maxlen=SAMPLES_MAX + 1)
        self._timer: asyncio.TimerHandle | None = None
        self.on_sample: Callable[[], None] = lambda: None

    def start(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(EVERY_S, self.start)
        self.sample()
        self.on_sample()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def sample(self) -> None:
        """Take a sample of the counters."""
        now_ns, times = self._clock.monotonic_ns(), os.times()
        self._quorums.last_hour.sample(now_ns)
        totals = [0] * (len(SECONDS) + 1)
        for histogram in self._requests():
            totals = [total + count for total, count in zip(totals, histogram.counts, strict=True)]
        requests = sum(totals)
        before = self._samples[-1] if self._samples else None
        self._samples.append(
            _CounterSample(
                now_ns,
                times.user + times.system,
                totals,
                requests,
                (requests - before.requests) * 1e9 / max(now_ns - before.at_ns, 1) if before else 0.0,
                self._quorums.missed.value,
                self._quorums.refused.value,
                self._errors(),
            )
        )

    def counts(self) -> tuple[Sequence[int], int]:
        """The latency histogram and the number of failed requests, from the start to the latest sample."""
        sample = self._samples[-1]
        return sample.latencies, sum(
            count for code, count in sample.errors.items() if cause_of(code) == CLUSTER
        )

    def recent(self) -> RecentLoad:
        """The load statistics of the last minute, up to the latest sample."""
        samples = list(self._samples)
        if len(samples) < 2:
            return RecentLoad()
        first, now = samples[0], samples[-1]
        before = samples[max(0, len(samples) - 1 - RATE_SAMPLES)]
        latencies = [count - earlier for count, earlier in zip(now.latencies, before.latencies, strict=True)]
        seconds = max(now.at_ns - before.at_ns, 1) / 1e9
        return RecentLoad(
            cpu=round((now.cpu_s - before.cpu_s) / seconds, 4),
            requests_s=round((now.requests - before.requests) / seconds, 1),
            latencies=latencies,
            history=[sample.per_second for sample in samples[1:]],
            missed=now.missed - first.missed,
            refused=now.refused - first.refused,
            errors=dict(Counter(now.errors) - Counter(first.errors)),
        )
