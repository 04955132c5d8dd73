"""Metrics of one node, read from its parts at scrape time, so that they cost nothing in between."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, InfoMetricFamily, Metric

import sadik
from sadik.api.cluster_metrics import export_cluster
from sadik.env.platforms import resident_bytes
from sadik.metrics.instruments import SECONDS, CounterChild, HistogramChild
from sadik.metrics.registry import Registry
from sadik.node.node import Node
from sadik.storage.service import SyncService


def export_node(registry: Registry, node: Node) -> None:
    """Declare the metrics of storage, durability, clock, buckets, background work and the cluster."""
    seconds = registry.histogram(
        "sadik_storage_sync_seconds", "Duration of syncs to disk, of data and of hints.", SECONDS, ("store",)
    )
    failures = registry.counter(
        "sadik_storage_sync_failures_total", "Failed syncs; writes are refused after the first.", ("store",)
    )
    for store, sync in (("data", node.sync), ("hints", node.hint_sync)):
        _observe(sync, seconds.labels(store), failures.labels(store))
    registry.collector(lambda: _storage(node))
    registry.collector(lambda: _jobs(node))
    registry.gauge_function(
        "sadik_clock_ahead_milliseconds",
        "How far the hybrid logical clock is ahead of the wall clock.",
        node.hybrid.ahead_ms,
    )
    registry.gauge_function(
        "sadik_background_share",
        "Share of the time that each background task gets. It falls while many clients wait.",
        lambda: node.admission.share,
    )
    registry.gauge_function(
        "sadik_buckets", "Buckets that have been written to.", lambda: len(node.buckets.summary)
    )
    registry.gauge_function(
        "sadik_ready",
        "1 while `/ready` is 200: default quorums can be met, and no other node should be asked instead.",
        lambda: int(node.coordinator.ready()),
    )
    memory = node.vnodes.memory
    registry.gauge_function(
        "sadik_memory_bytes", "Memory of the process, without mapped files.", resident_bytes
    )
    registry.gauge_function(
        "sadik_memory_max_bytes",
        "The limit on the memory of all processes of the node together; 0 if there is none.",
        lambda: memory.bytes_max,
    )
    registry.gauge_function(
        "sadik_memory_full",
        "1 while the node is at `--memory-max`, and refuses writes that add data.",
        lambda: int(memory.is_full),
    )
    export_cluster(registry, node)


def _observe(sync: SyncService, seconds: HistogramChild, failures: CounterChild) -> None:
    def on_sync(took_s: float, error: OSError | None) -> None:
        seconds.observe(took_s)
        if error is not None:
            failures.add()

    sync.on_sync = on_sync


def _storage(node: Node) -> Iterator[Metric]:
    statistics = node.engine.statistics()
    yield InfoMetricFamily(
        "sadik_node",
        "Identity of this node.",
        value={
            "version": sadik.__version__,
            "node": node.birth.node_id,
            "cluster": node.birth.cluster,
            "cluster_id": node.birth.cluster_id,
            "engine": statistics.engine,
        },
    )
    for name, help_text, value in (
        ("keys", "Keys in the index, with tombstones.", statistics.keys),
        ("stored_bytes", "Size of the data files.", statistics.stored_bytes),
        ("live_bytes", "Bytes of the newest record of each key.", statistics.live_bytes),
        ("index_bytes", "Memory that the index takes.", statistics.index_bytes),
        ("segments", "Segment files.", statistics.segments),
        (
            "quarantined_segments",
            "Segments kept because a part of them is unreadable.",
            statistics.quarantined_segments,
        ),
        ("corrupt_bytes", "Bytes that are not readable as records.", statistics.corrupt_bytes),
        (
            "writable",
            "0 if the storage has failed: the node refuses writes until it is started again.",
            int(statistics.writable),
        ),
        (
            "unsynced_tickets",
            "Writes that are not on disk yet.",
            node.vnodes.ticket_last - node.engine.durable_ticket,
        ),
    ):
        yield GaugeMetricFamily(f"sadik_storage_{name}", help_text, value=max(0, value))
    yield CounterMetricFamily(
        "sadik_storage_corrupt_records_total",
        "Unreadable records found. None of them was served.",
        value=statistics.corrupt_records,
    )
    details = GaugeMetricFamily(
        "sadik_storage_detail", "More figures of the storage engine, by name.", labels=("name",)
    )
    for name, number in statistics.details.items():
        if isinstance(number, int):
            details.add_metric((name,), number)
    yield details


def _jobs(node: Node) -> Iterator[Metric]:
    steps = CounterMetricFamily("sadik_job_steps_total", "Steps of background jobs.", labels=("job",))
    seconds = CounterMetricFamily(
        "sadik_job_seconds_total", "Time spent on background jobs.", labels=("job",)
    )
    errors = CounterMetricFamily(
        "sadik_job_errors_total", "Failed steps of background jobs.", labels=("job",)
    )
    for status in node.background.statistics():
        steps.add_metric((status.name,), status.steps)
        seconds.add_metric((status.name,), status.seconds)
        errors.add_metric((status.name,), status.errors)
    yield from (steps, seconds, errors)
