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
from sadik.commands.client_errors import CLUSTER, cause_of
from sadik.env.clock import Clock
from sadik.features.consistent.report import without_majority
from sadik.metrics.instruments import SECONDS
from sadik.node.instruments import REPLICA_SECONDS
from sadik.node.quorums.staleness import OPERATIONS, TimeHistogram, predict

EXACT_SUMS: Final = ("owned", "ownerless", "behind")
"""The counts of ``RoleSummary`` that a report shows, summed over all exact buckets."""
_PREDICTION_AGE_NS: Final = 60_000_000_000
"""A prediction is cached for this time. It takes milliseconds to compute, and changes slowly."""
_PERCENTILES: Final = {"p50_ms": 0.5, "p99_ms": 0.99, "p999_ms": 0.999}


def report_document(ahead_ms: int, one: NodeReport) -> dict[str, Any]:
    """A node's report as a JSON document.

    Args:
        ahead_ms: How far the node's clock is ahead of the reader's.
    """
    return {
        "version": one.version,
        "build": one.build,
        "started_ms": one.started_ms,
        "clock_offset_ms": ahead_ms,
        "clock_ahead_ms": one.clock_ahead_ms,
        "cpu": one.recent.cpu,
        "memory_bytes": one.memory_bytes,
        "tombstones": one.tombstones,
        "disk_free_bytes": one.disk_free_bytes,
        "disk_size_bytes": one.disk_size_bytes,
        "open_files": one.open_files,
        "open_files_max": one.open_files_max,
        "limits_hit": one.limits_hit,
        "bottlenecks": one.bottlenecks,
        "is_open": one.is_open,
        "is_terminating": one.is_terminating,
        "certificate_ends_ms": one.certificate_ends_ms,
        "resp_cluster": one.resp_cluster,
        "resp_cluster_is_local": one.resp_cluster_is_local,
        "requests": {"per_second": one.recent.requests_s, **percentiles([one.recent.latencies])},
        "quorums": {"missed": one.recent.missed, "refused": one.recent.refused},
        "errors": errors_of([one.recent.errors]),
        "keys": sum(count for _, count in one.keys or ()),
        "siblings": {"keys": one.sibling_keys, "most": one.siblings_max},
        "health": one.health and one.health._asdict(),
        "live_replicas": one.live_replicas and dict(zip(("up", "total"), one.live_replicas, strict=True)),
        "read_repairs": one.read_repairs,
        "status": one.status,
        "hints": one.hints,
        "repair": one.repair,
        **({"processes_wait": one.processes_wait} if one.processes_wait else {}),
        **({"exact": _exact(one)} if one.exact else {}),
    }


def errors_of(counts: Iterable[Mapping[str, int]]) -> list[dict[str, Any]]:
    """The sums of errors by code. Those of the cluster come first, and then the most frequent."""
    sums: Counter[str] = sum(map(Counter, counts), Counter())
    codes = sorted(sums, key=lambda code: (cause_of(code) != CLUSTER, -sums[code], code))
    return [{"code": code, "cause": cause_of(code), "count": sums[code]} for code in codes]


def _exact(one: NodeReport) -> dict[str, int]:
    return {name: sum(getattr(standing, name) for standing in one.exact) for name in EXACT_SUMS}


def exact_buckets(reports: Sequence[NodeReport], partitions: int) -> list[dict[str, Any]]:
    """Each exact bucket, with the partitions that have no owner, and those that have lost data."""
    lacking = without_majority((standing for one in reports for standing in one.exact), partitions)
    found: dict[bytes, dict[str, Any]] = {
        name: {"bucket": quote(name, safe=""), "without_majority": some} for name, some in lacking.items()
    }
    for loss in [loss for one in reports for loss in one.losses if loss.bucket in found]:
        document, kind = found[loss.bucket], "emptied" if loss.is_total else "salvaged"
        document[kind] = sorted({*document.get(kind, ()), *loss.partitions})
    return list(found.values())


def total(reports: Sequence[NodeReport], keys: KeyCountEstimate) -> dict[str, Any]:
    """Requests, quorums, errors, keys, hints and siblings of all nodes."""
    # The histories may differ in length, so they are aligned at the newest second.
    newest_first = zip_longest(*(reversed(one.recent.history) for one in reports), fillvalue=0.0)
    return {
        "requests": {
            "per_second": round(sum(one.recent.requests_s for one in reports), 1),
            **percentiles([one.recent.latencies for one in reports]),
            "history": [round(sum(second), 1) for second in newest_first][::-1],
        },
        "quorums": {
            "missed": sum(one.recent.missed for one in reports),
            "refused": sum(one.recent.refused for one in reports),
        },
        "errors": errors_of(one.recent.errors for one in reports),
        "keys": keys.total,
        "keys_are_all": keys.are_all,
        "stored_bytes": sum(one.status["stored_bytes"] for one in reports),
        "hints": sum(one.status["hints"] for one in reports),
        "siblings": {
            "keys": math.ceil(sum(one.sibling_keys for one in reports) / keys.copies),
            "most": max((one.siblings_max for one in reports), default=0),
        },
    }


class Predictions:
    """Staleness, observed and predicted; the prediction is kept for a minute."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._cached: tuple[int, list[dict[str, float]]] = (0, [])

    def staleness(self, reports: Sequence[NodeReport], copies: int) -> dict[str, Any]:
        reads = sum(one.reads for one in reports)
        return {
            "reads": reads,
            "observed": sum(one.stale_reads for one in reports) / reads if reads else None,
            "predicted": self._predicted(reports, copies),
        }

    def _predicted(self, reports: Sequence[NodeReport], copies: int) -> list[dict[str, float]]:
        """Part of the reads right after a write that would miss it, for each R and W."""
        now_ns = self._clock.monotonic_ns()
        made_ns, made = self._cached
        if made and now_ns - made_ns < _PREDICTION_AGE_NS:
            return made
        taken = {
            one: TimeHistogram(
                REPLICA_SECONDS, _sum(REPLICA_SECONDS, [each.replica_times[one] for each in reports])
            )
            for one in OPERATIONS
        }
        if sum(taken["read"].counts) and sum(taken["write"].counts):
            found = predict(taken, copies)
            self._cached = (now_ns, [{"r": one.r, "w": one.w, "stale": 1 - one.fresh[0]} for one in found])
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
    none = [0] * (len(bounds) + 1)
    return [
        sum(column)
        for column in zip(none, *(one for one in histograms if len(one) == len(none)), strict=True)
    ]
