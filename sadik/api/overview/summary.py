"""Sums, percentiles and staleness over the reports of all nodes."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import zip_longest
from typing import Any, Final
from urllib.parse import quote

import numpy as np

from sadik.api.overview.keys import KeyCountEstimate
from sadik.api.overview.report import NodeReport
from sadik.commands.monitoring.client_errors import CLUSTER, cause_of
from sadik.env.clock import Clock
from sadik.features.consistent.report import without_majority
from sadik.metrics.instruments import SECONDS
from sadik.node.instruments import REPLICA_SECONDS
from sadik.node.quorums.staleness import OPERATIONS, TimeHistogram, predict

STRONG_SUMS: Final = ("owned", "ownerless", "behind")
"""The fields of ``RoleSummary`` that a report shows, summed over all strongly consistent buckets."""
_PREDICTION_AGE_NS: Final = 60_000_000_000
"""A prediction is cached for this time. It takes milliseconds to compute, and changes slowly."""
_PERCENTILES: Final = {"p50_ms": 0.5, "p99_ms": 0.99, "p999_ms": 0.999}


def report_document(ahead_ms: int, report: NodeReport) -> dict[str, Any]:
    """A node's report as a JSON document.

    Args:
        ahead_ms: How far the node's clock is ahead of the reader's.
    """
    return {
        "version": report.version,
        "build": report.build,
        "started_ms": report.started_ms,
        "clock_offset_ms": ahead_ms,
        "clock_ahead_ms": report.clock_ahead_ms,
        "cpu": report.recent.cpu,
        "memory_bytes": report.memory_bytes,
        "tombstones": report.tombstones,
        "disk_free_bytes": report.disk_free_bytes,
        "disk_size_bytes": report.disk_size_bytes,
        "open_files": report.open_files,
        "open_files_max": report.open_files_max,
        "limits_hit": report.limits_hit,
        "bottlenecks": report.bottlenecks,
        "is_open": report.is_open,
        "is_terminating": report.is_terminating,
        "certificate_ends_ms": report.certificate_ends_ms,
        "resp_cluster": report.resp_cluster,
        "resp_cluster_is_local": report.resp_cluster_is_local,
        "requests": {"per_second": report.recent.requests_s, **percentiles([report.recent.latencies])},
        "quorums": {"missed": report.recent.missed, "refused": report.recent.refused},
        "errors": errors_of([report.recent.errors]),
        "keys": sum(count for _, count in report.keys or ()),
        "siblings": {"keys": report.sibling_keys, "most": report.siblings_max},
        "health": report.health and report.health._asdict(),
        "live_replicas": report.live_replicas
        and dict(zip(("up", "total"), report.live_replicas, strict=True)),
        "read_repairs": report.read_repairs,
        "status": report.status,
        "hints": report.hints,
        "repair": report.repair,
        **({"processes_wait": report.processes_wait} if report.processes_wait else {}),
        **({"exact": _strong(report)} if report.exact else {}),
    }


def errors_of(counts: Iterable[Mapping[str, int]]) -> list[dict[str, Any]]:
    """The sums of errors by code. Those of the cluster come first, and then the most frequent."""
    sums: Counter[str] = sum(map(Counter, counts), Counter())
    codes = sorted(sums, key=lambda code: (cause_of(code) != CLUSTER, -sums[code], code))
    return [{"code": code, "cause": cause_of(code), "count": sums[code]} for code in codes]


def _strong(report: NodeReport) -> dict[str, int]:
    return {name: sum(getattr(roles, name) for roles in report.exact) for name in STRONG_SUMS}


def strong_buckets(reports: Sequence[NodeReport], partitions: int) -> list[dict[str, Any]]:
    """List each strongly consistent bucket, with its partitions that have no leader or have lost data."""
    lacking = without_majority((roles for report in reports for roles in report.exact), partitions)
    documents: dict[bytes, dict[str, Any]] = {
        name: {"bucket": quote(name, safe=""), "without_majority": some} for name, some in lacking.items()
    }
    for loss in [loss for report in reports for loss in report.losses if loss.bucket in documents]:
        document, kind = documents[loss.bucket], "emptied" if loss.is_total else "salvaged"
        document[kind] = sorted({*document.get(kind, ()), *loss.partitions})
    return list(documents.values())


def total(reports: Sequence[NodeReport], keys: KeyCountEstimate) -> dict[str, Any]:
    """Requests, quorums, errors, keys, hints and siblings of all nodes."""
    # The histories may differ in length, so they are aligned at the newest second.
    newest_first = zip_longest(*(reversed(report.recent.history) for report in reports), fillvalue=0.0)
    return {
        "requests": {
            "per_second": round(sum(report.recent.requests_s for report in reports), 1),
            **percentiles([report.recent.latencies for report in reports]),
            "history": [round(sum(second), 1) for second in newest_first][::-1],
        },
        "quorums": {
            "missed": sum(report.recent.missed for report in reports),
            "refused": sum(report.recent.refused for report in reports),
        },
        "errors": errors_of(report.recent.errors for report in reports),
        "keys": keys.total,
        "keys_are_all": keys.are_all,
        "stored_bytes": sum(report.status["stored_bytes"] for report in reports),
        "hints": sum(report.status["hints"] for report in reports),
        "siblings": {
            "keys": math.ceil(sum(report.sibling_keys for report in reports) / keys.copies),
            "most": max((report.siblings_max for report in reports), default=0),
        },
    }


class Predictions:
    """Staleness, observed and predicted; the prediction is kept for a minute."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._cached: tuple[int, list[dict[str, float]]] = (0, [])

    def staleness(self, reports: Sequence[NodeReport], copies: int) -> dict[str, Any]:
        reads = sum(report.reads for report in reports)
        return {
            "reads": reads,
            "observed": sum(report.stale_reads for report in reports) / reads if reads else None,
            "predicted": self._predicted(reports, copies),
        }

    def _predicted(self, reports: Sequence[NodeReport], copies: int) -> list[dict[str, float]]:
        """For each R and W, the predicted share of reads right after a write that would miss that write."""
        now_ns = self._clock.monotonic_ns()
        cached_ns, cached = self._cached
        if cached and now_ns - cached_ns < _PREDICTION_AGE_NS:
            return cached
        latencies = {
            operation: TimeHistogram(
                REPLICA_SECONDS,
                _sum(REPLICA_SECONDS, [report.replica_times[operation] for report in reports]),
            )
            for operation in OPERATIONS
        }
        if sum(latencies["read"].counts) and sum(latencies["write"].counts):
            predictions = predict(latencies, copies)
            self._cached = (
                now_ns,
                [
                    {"r": prediction.r, "w": prediction.w, "stale": 1 - prediction.fresh[0]}
                    for prediction in predictions
                ],
            )
        return self._cached[1]


def percentiles(latencies: Sequence[Sequence[int]]) -> Mapping[str, float | None]:
    """The percentiles of the sum of some histograms. Each is None if there was no request."""
    counts = _sum(SECONDS, latencies)
    if not sum(counts):
        return dict.fromkeys(_PERCENTILES)
    times_ms = TimeHistogram(SECONDS, counts).times_ms(np.array(list(_PERCENTILES.values())))
    return {name: round(float(time_ms), 3) for name, time_ms in zip(_PERCENTILES, times_ms, strict=True)}


def _sum(bounds: Sequence[float], histograms: Iterable[Sequence[int]]) -> list[int]:
    """The sum of some histograms. A histogram with other ranges, from another version, is left out."""
    zeros = [0] * (len(bounds) + 1)
    return [
        sum(column)
        for column in zip(
            zeros, *(histogram for histogram in histograms if len(histogram) == len(zeros)), strict=True
        )
    ]
