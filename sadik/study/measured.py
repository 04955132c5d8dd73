"""Reads replica latencies and counts of stale reads from the metrics of running nodes."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from prometheus_client.parser import text_string_to_metric_families

from sadik.decoding import text_of
from sadik.errors import InvalidRequest
from sadik.node.quorums import staleness


class NodeTotals(NamedTuple):
    """The metrics of several nodes, added up.

    Attributes:
        taken: The histogram of replica latencies, by operation.
        n: The default number of replicas.
        reads: The number of reads.
        stale: The number of reads that missed a write which had begun before them.
        period: The period that the sums cover, in words. It is the last hour if all nodes report one.
    """

    taken: dict[str, staleness.TimeHistogram]
    n: int
    reads: int
    stale: int
    period: str = "since the nodes started"


def read_metrics(text: bytes) -> NodeTotals:
    """Add up the output of ``GET /metrics`` from one or several nodes.

    Raises:
        InvalidRequest: The text has no metrics of nodes, or no replica has served requests yet.
    """
    below: dict[str, Counter[float]] = {operation: Counter() for operation in staleness.OPERATIONS}
    recent: dict[str, Counter[float]] = {operation: Counter() for operation in staleness.OPERATIONS}
    sums: Counter[str] = Counter()
    n = reads = stale = nodes = recent_nodes = 0
    try:
        for family in text_string_to_metric_families(text_of(text).replace("\r\n", "\n")):
            for sample in family.samples:
                labels = sample.labels
                if sample.name == "sadik_replica_seconds_bucket":
                    below[labels["operation"]][float(labels["le"])] += int(sample.value)
                elif sample.name == "sadik_staleness_predicted":
                    n = max(n, int(labels["r"]))
                elif sample.name == "sadik_quorum_seconds_count" and labels["operation"] == "read":
                    reads += int(sample.value)
                elif sample.name == "sadik_stale_reads_total":
                    stale += int(sample.value)
                    nodes += 1
                elif sample.name == "sadik_last_hour_replica_answers":
                    recent[labels["operation"]][float(labels["seconds"])] += int(sample.value)
                elif sample.name in ("sadik_last_hour_reads", "sadik_last_hour_stale_reads"):
                    sums[sample.name] += int(sample.value)
                    recent_nodes += sample.name == "sadik_last_hour_reads"
    except InvalidRequest as error:
        raise InvalidRequest(f"the metrics file {error}") from None
    except (ValueError, KeyError) as error:
        raise InvalidRequest(f"the input does not contain node metrics: {error}") from None
    if not n:
        raise InvalidRequest(
            "cannot predict staleness: no node has measured both reads and writes on a remote replica yet"
        )
    if recent_nodes == nodes and recent["read"] and recent["write"]:
        bounds = sorted(below["read"])
        taken = {
            operation: staleness.TimeHistogram(bounds[:-1], [recent[operation][le] for le in bounds])
            for operation in recent
        }
        return NodeTotals(
            taken, n, sums["sadik_last_hour_reads"], sums["sadik_last_hour_stale_reads"], "in the last hour"
        )
    return NodeTotals({operation: _histogram(counts) for operation, counts in below.items()}, n, reads, stale)


def _histogram(below: Counter[float]) -> staleness.TimeHistogram:
    """Make a histogram from the cumulative counts of Prometheus."""
    bounds = sorted(below)
    totals = [below[bound] for bound in bounds]
    counts = [total - before for total, before in zip(totals, [0, *totals], strict=False)]
    return staleness.TimeHistogram(bounds[:-1], counts)
