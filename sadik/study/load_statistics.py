"""Estimates of latency, staleness and failures. Each takes one measured load for each repetition."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from sadik.sim.measurements import Load
from sadik.study.intervals import Estimate, mean_of, quantile_of, share_of

_CAUSES_MAX: Final = 4


def latency_ms(side: str, quantile: float | None, loads: Sequence[Load]) -> Estimate:
    """A quantile of the latency of the ``reads`` or the ``writes``; the mean if ``quantile`` is None."""
    times = [getattr(load, side).times_ms for load in loads]
    return mean_of(times) if quantile is None else quantile_of(times, quantile)


def latencies_ms(loads: Sequence[Load], *quantiles: float | None) -> list[Estimate]:
    """Several results of ``latency_ms``, first for the reads and then for the writes."""
    return [latency_ms(side, quantile, loads) for side in ("reads", "writes") for quantile in quantiles]


def stale_share(loads: Sequence[Load]) -> Estimate:
    """The share of successful reads that were stale; missing unless all of them were judged."""
    if not all(load.reads.is_judged for load in loads):
        return Estimate(None)
    return share_of([load.reads.stale for load in loads], [len(load.reads.times_ms) for load in loads])


def failed_share(loads: Sequence[Load]) -> Estimate:
    """The share of requests that failed."""
    return share_of([load.reads.failed + load.writes.failed for load in loads], request_counts(loads))


def request_counts(loads: Sequence[Load]) -> list[int]:
    """The number of requests in each load."""
    return [load.reads.count + load.writes.count for load in loads]


def failure_notes(loads: Iterable[Load], where: str = "in all runs") -> list[str]:
    """A note with the most frequent causes of failed requests; empty if none failed.

    Errors count as one cause if their first clauses differ only in numbers and quoted names.
    """
    whole = Load.sum(loads)
    causes: dict[str, list[str]] = defaultdict(list)
    for sample in whole.reads.samples + whole.writes.samples:
        if sample.time_ms is None:
            causes[re.sub(r"\d+|'[^']*'|(?:[:;] | \().*", "", sample.cause)].append(sample.cause or "unknown")
    if not causes:
        return []
    ranked = sorted(causes.values(), key=len, reverse=True)
    listed = [f'{len(errors):,} like "{errors[0]}"' for errors in ranked[:_CAUSES_MAX]]
    if others := sum(map(len, ranked[_CAUSES_MAX:])):
        listed.append(f"{others:,} with other errors")
    failed, (total,) = sum(map(len, ranked)), request_counts([whole])
    return [f"{failed:,} of {total:,} requests failed {where}: {', '.join(listed)}."]
