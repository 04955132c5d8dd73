"""Metrics of one node, read from its parts at scrape time, so that they cost nothing in between."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from prometheus_client.core import InfoMetricFamily, Metric

import sadik
from sadik.api.cluster_metrics import export_cluster
from sadik.api.full_node import FullNode
from sadik.api.metric_tables import MetricTable, by_label, export_table
from sadik.api.overview.usage import longest_queues
from sadik.env.platforms import resident_bytes
from sadik.metrics.instruments import SECONDS, CounterChild, HistogramChild
from sadik.metrics.registry import Registry
from sadik.storage.engine import count_tombstones
from sadik.storage.service import SyncService


def export_node(registry: Registry, node: FullNode) -> None:
    """Declare the metrics of storage, durability, clock, buckets, background work and the cluster."""
    seconds = registry.histogram(
        "sadik_storage_sync_seconds", "Duration of fsync calls, by store: data or hints.", SECONDS, ("store",)
    )
    failures = registry.counter(
        "sadik_storage_sync_failures_total",
        "Failed fsync calls. After the first, the node rejects writes.",
        ("store",),
    )
    for store, sync in (("data", node.sync), ("hints", node.hint_sync)):
        _observe(sync, seconds.labels(store), failures.labels(store))
    registry.collector(partial(_identity, node))
    for table in (_storage, _jobs, _queues, _process):
        export_table(registry, partial(table, node))
    export_cluster(registry, node)


def _observe(sync: SyncService, seconds: HistogramChild, failures: CounterChild) -> None:
    def on_sync(took_s: float, error: OSError | None) -> None:
        seconds.observe(took_s)
        if error is not None:
            failures.add()

    sync.on_sync = on_sync


def _identity(node: FullNode) -> Iterator[Metric]:
    statistics = node.engine.statistics()
    yield InfoMetricFamily(
        "sadik_node",
        "Identity of this node.",
        value={
            "version": sadik.__version__,
            "node": node.identity.node_id,
            "cluster": node.identity.cluster,
            "cluster_id": node.identity.cluster_id,
            "engine": statistics.engine,
        },
    )


def _storage(node: FullNode) -> MetricTable:
    statistics = node.engine.statistics()
    return {
        "sadik_storage_keys": (statistics.keys, "Keys in the index, including tombstones."),
        "sadik_tombstones": (
            count_tombstones(node.engine),
            "Deleted or flushed keys and elements that are not purged yet.",
        ),
        "sadik_storage_stored_bytes": (statistics.stored_bytes, "Size of the data files."),
        "sadik_storage_live_bytes": (
            max(0, statistics.live_bytes),
            "Bytes of the newest record of each key.",
        ),
        "sadik_storage_index_bytes": (statistics.index_bytes, "Memory used by the index."),
        "sadik_storage_segments": (statistics.segments, "Number of segment files."),
        "sadik_storage_quarantined_segments": (
            statistics.quarantined_segments,
            "Segments quarantined because they are partly unreadable.",
        ),
        "sadik_storage_corrupt_bytes": (
            statistics.corrupt_bytes,
            "Corrupt bytes that cannot be parsed as records.",
        ),
        "sadik_storage_writable": (
            int(statistics.writable),
            "0 after a storage failure, when the node rejects writes until it is restarted; otherwise 1.",
        ),
        "sadik_storage_unsynced_tickets": (
            max(0, node.store.ticket_last - node.engine.durable_ticket),
            "Writes that have not been fsynced yet.",
        ),
        "sadik_storage_corrupt_records_total": (
            statistics.corrupt_records,
            "Corrupt records found. They are never served to clients.",
        ),
        "sadik_storage_detail": (
            by_label(
                "name", {name: value for name, value in statistics.details.items() if isinstance(value, int)}
            ),
            "Additional storage engine statistics, by name.",
        ),
    }


def _queues(node: FullNode) -> MetricTable:
    queues = longest_queues(node)
    return {
        "sadik_longest_queue_elements": (
            max([queue.length for queue in queues], default=0),
            "Length of the longest list or stream in memory.",
        ),
        "sadik_greatest_group_lag_entries": (
            max([group.lag for queue in queues for group in queue.groups], default=0),
            "Largest consumer group lag, in entries, among the longest streams.",
        ),
    }


def _jobs(node: FullNode) -> MetricTable:
    jobs = node.background.statistics()
    return {
        "sadik_job_steps_total": (
            by_label("job", {job.name: job.steps for job in jobs}),
            "Steps run by background jobs.",
        ),
        "sadik_job_seconds_total": (
            by_label("job", {job.name: job.seconds for job in jobs}),
            "Time spent on background jobs.",
        ),
        "sadik_job_errors_total": (
            by_label("job", {job.name: job.errors for job in jobs}),
            "Failed steps of background jobs.",
        ),
    }


def _process(node: FullNode) -> MetricTable:
    memory = node.store.memory
    return {
        "sadik_clock_ahead_milliseconds": (
            node.hybrid.ahead_ms(),
            "How far the hybrid logical clock is ahead of the wall clock.",
        ),
        "sadik_background_share": (
            node.throttle_controller.share,
            "Fraction of time allowed for each background task. It decreases under client load.",
        ),
        "sadik_buckets": (len(node.buckets.summary), "Buckets that have been written to."),
        "sadik_ready": (
            int(node.readiness.ready()),
            "1 while `/ready` returns 200: default quorums can be met, and the node should receive traffic.",
        ),
        "sadik_memory_bytes": (
            resident_bytes() + memory.unallocated_bytes,
            "Process memory that counts toward the limit: excludes mapped files, includes space reserved "
            "for indexes.",
        ),
        "sadik_memory_max_bytes": (
            memory.bytes_max,
            "Combined memory limit of all of the node's processes; 0 if unlimited.",
        ),
        "sadik_limit_hits_total": (
            by_label("limit", node.limit_hits.counts),
            "Clients disconnected, scripts aborted and tracked keys dropped, by the limit that they hit.",
        ),
        "sadik_collection_disk_reads_total": (
            node.collections.cache.disk_reads,
            "Disk reads for long element names and values that were not in the collection cache.",
        ),
        "sadik_memory_full": (
            int(memory.is_full),
            "1 while the node is at `--memory-max` and rejects writes that add data.",
        ),
    }
