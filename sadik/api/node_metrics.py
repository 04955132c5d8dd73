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
        "sadik_storage_sync_seconds", "Duration of syncs to disk, of data and of hints.", SECONDS, ("store",)
    )
    failures = registry.counter(
        "sadik_storage_sync_failures_total", "Failed syncs; writes are refused after the first.", ("store",)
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
        "sadik_storage_keys": (statistics.keys, "Keys in the index, with tombstones."),
        "sadik_tombstones": (
            count_tombstones(node.engine),
            "Deleted or flushed keys and elements that are not purged yet.",
        ),
        "sadik_storage_stored_bytes": (statistics.stored_bytes, "Size of the data files."),
        "sadik_storage_live_bytes": (
            max(0, statistics.live_bytes),
            "Bytes of the newest record of each key.",
        ),
        "sadik_storage_index_bytes": (statistics.index_bytes, "Memory that the index takes."),
        "sadik_storage_segments": (statistics.segments, "Segment files."),
        "sadik_storage_quarantined_segments": (
            statistics.quarantined_segments,
            "Segments kept because a part of them is unreadable.",
        ),
        "sadik_storage_corrupt_bytes": (statistics.corrupt_bytes, "Bytes that are not readable as records."),
        "sadik_storage_writable": (
            int(statistics.writable),
            "0 if the storage has failed: the node refuses writes until it is started again.",
        ),
        "sadik_storage_unsynced_tickets": (
            max(0, node.store.ticket_last - node.engine.durable_ticket),
            "Writes that are not on disk yet.",
        ),
        "sadik_storage_corrupt_records_total": (
            statistics.corrupt_records,
            "Unreadable records found. None of them was served.",
        ),
        "sadik_storage_detail": (
            by_label(
                "name", {name: value for name, value in statistics.details.items() if isinstance(value, int)}
            ),
            "More figures of the storage engine, by name.",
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
            "The most entries that a consumer group of the longest streams has not read.",
        ),
    }


def _jobs(node: FullNode) -> MetricTable:
    jobs = node.background.statistics()
    return {
        "sadik_job_steps_total": (
            by_label("job", {job.name: job.steps for job in jobs}),
            "Steps of background jobs.",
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
            node.admission.share,
            "Share of the time that each background task gets. It falls while many clients wait.",
        ),
        "sadik_buckets": (len(node.buckets.summary), "Buckets that have been written to."),
        "sadik_ready": (
            int(node.readiness.ready()),
            "1 while `/ready` is 200: default quorums can be met, and no other node should be asked instead.",
        ),
        "sadik_memory_bytes": (
            resident_bytes() + memory.unallocated_bytes,
            "Memory of the process as its limit counts it: without mapped files, with room for indexes.",
        ),
        "sadik_memory_max_bytes": (
            memory.bytes_max,
            "The limit on the memory of all processes of the node together; 0 if there is none.",
        ),
        "sadik_limit_hits_total": (
            by_label("limit", node.limit_hits.counts),
            "Clients cut off, scripts stopped and tracked keys dropped, by the limit that they hit.",
        ),
        "sadik_collection_disk_reads_total": (
            node.collections.cache.disk_reads,
            "Long names and values of elements that were not in the cache of collections.",
        ),
        "sadik_memory_full": (
            int(memory.is_full),
            "1 while the node is at `--memory-max`, and refuses writes that add data.",
        ),
    }
