"""``NodeReport``: the status that a node reports about itself for the cluster overview."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

import sadik
from sadik.api.disk import Disk
from sadik.api.full_node import FullNode
from sadik.api.logs import LogEvent
from sadik.api.overview.build import BUILD
from sadik.api.overview.health import DataHealth, health_of, live_replicas_of
from sadik.api.overview.recent import CounterSampler, RecentLoad
from sadik.api.overview.usage import BucketUsage, QueueLength, largest_buckets, longest_queues
from sadik.api.resp.cluster.port import ClusterPort
from sadik.config import NodeConfig
from sadik.env.page_cache import ProbeProblem
from sadik.env.platforms import count_open_files, resident_bytes
from sadik.features.consistent.report import RoleSummary, SalvagedPartitions, losses_of, summarize_roles
from sadik.features.conversions.service import ConversionProgress
from sadik.features.operations.backlog import Backlog, backlogs
from sadik.features.operations.bucket_summaries import keys_by_copies, sample_buckets
from sadik.ids import NodeId
from sadik.members.copies import Copies
from sadik.members.distances import round_trips
from sadik.node.buckets.registry import ELEMENTS
from sadik.node.quorums.staleness import OPERATIONS
from sadik.node.rebalancing.statistics import RebalancingStatistics
from sadik.node.repair.oversized import OversizedKey
from sadik.storage.engine import count_tombstones

TOGETHER_MAX: Final = 16
"""Reports and the overview list at most this many ``together`` buckets, the largest ones."""


class _StatusReport(msgspec.Struct):
    ready: bool
    writable: bool
    live_members: int
    stored_bytes: int
    corrupt_records: int
    keys: int
    hints: int


class _HintOwnerReport(msgspec.Struct):
    owner: str
    oldest_ms: int


class _HintsReport(msgspec.Struct):
    owners: list[_HintOwnerReport]


class _TimesReport(msgspec.Struct):
    read: list[int]
    write: list[int]
    disk: list[int]


class BucketShare(msgspec.Struct, frozen=True, array_like=True):
    """The size of a node's replica of a ``together`` bucket, in keys and in bytes."""

    bucket: bytes
    partition: int
    keys: int
    size: int


class NodeReport(msgspec.Struct, frozen=True, kw_only=True):
    """A node's report. New fields need defaults, because nodes of earlier versions do not send them.

    Attributes:
        build: The digest of its sources; empty from earlier versions.
        started_ms: When its process began to serve.
        disk_free_bytes, disk_size_bytes: None without a disk.
        clock_ahead_ms: How far the hybrid logical clock is ahead of the wall clock.
        sibling_keys, siblings_max: Keys held here with more than one live value, and the most of one key.
        read_repairs: Number of replicas that read repair has found out of date since the start.
        status, hints, repair: The answers of the node's routes with these names.
        moves: Its part in the current rebalancing, or in the last one.
        reads, stale_reads: Reads coordinated since the start, and those that missed a write.
        replica_times: By operation, how long replicas have taken since the start, as ``REPLICA_SECONDS``.
        events: The last lines of its log, the oldest first.
        open_files, open_files_max: Connections count, too; 0 where the system does not tell.
        losses: The strongly consistent partitions that it has salvaged in the last day.
        keys: The number of stored keys, by the N of their buckets; None from earlier versions.
        round_trips_ms: The median round trip to each site; empty if there is only one site.
        backlog: The writes that it has yet to replicate to each other site.
        is_open: Other machines reach it, and it has no secret.
        certificate_ends_ms: None without TLS.
        resp_cluster, resp_cluster_is_local: ``ClusterPort.address``, or empty, and ``ClusterPort.is_local``.
        health: Availability of the data as this node sees it; None from earlier versions.
        processes_wait: The reason why the node does not have the wanted number of processes yet, or empty.
        exact: Its roles in each strongly consistent bucket.
        together: Its largest replicas of single-partition buckets.
        live_replicas: The replicas of a key that are up, and its N, if both are the same for all keys.
        oversized: The first keys whose siblings it cannot send to other nodes.
        conversions: The conversions that it drives.
        limits_hit: ``LimitHits.recent``.
        bottlenecks: ``LoadMonitor.bottlenecks``.
        refused_links: ``Membership.refusals``.
        foreign_callers: ``ForeignCallers.recent``.
        has_unknown_losses: Its log has lost records whose keys are unknown.
        inaccessible_files: ``FileAccessCheck.paths``.
        probe_problem: ``ColdReads.probe_problem``.
        is_terminating: See ``OverviewService.note_terminating``.
        buckets, queues: Its largest ones.
    """

    version: str
    started_ms: int
    memory_bytes: int
    disk_free_bytes: int | None
    clock_ahead_ms: int
    sibling_keys: int
    siblings_max: int
    read_repairs: int
    status: dict[str, Any]
    hints: dict[str, Any]
    repair: dict[str, Any]
    moves: RebalancingStatistics
    recent: RecentLoad
    reads: int
    stale_reads: int
    replica_times: dict[str, list[int]]
    events: list[LogEvent] = []
    losses: list[SalvagedPartitions] = []
    open_files: int = 0
    open_files_max: int = 0
    is_open: bool = False
    resp_cluster: str = ""
    resp_cluster_is_local: bool = False
    keys: list[tuple[Copies, int]] | None = None
    round_trips_ms: dict[str, float] = {}
    disk_size_bytes: int | None = None
    certificate_ends_ms: int | None = None
    health: DataHealth | None = None
    processes_wait: str = ""
    exact: list[RoleSummary] = []
    together: list[BucketShare] = []
    live_replicas: tuple[int, int] | None = None
    build: str = ""
    buckets: list[BucketUsage] = []
    queues: list[QueueLength] = []
    limits_hit: list[str] = []
    bottlenecks: dict[str, str] = {}
    oversized: list[OversizedKey] = []
    conversions: list[ConversionProgress] = []
    backlog: dict[str, Backlog] = {}
    tombstones: int = 0
    refused_links: dict[NodeId, str] = {}
    is_terminating: bool = False
    foreign_callers: list[str] = []
    has_unknown_losses: bool = False
    inaccessible_files: list[str] = []
    probe_problem: ProbeProblem | None = None

    def __post_init__(self) -> None:
        """Raise ValidationError if a nested document lacks a field that the overview needs."""
        msgspec.convert(self.status, _StatusReport)
        msgspec.convert(self.hints, _HintsReport)
        msgspec.convert(self.replica_times, _TimesReport)


def report(
    node: FullNode,
    sampler: CounterSampler,
    *,
    started_ms: int,
    disk: Disk | None,
    events: Sequence[LogEvent],
    certificate_ends_ms: int | None = None,
    cluster_port: ClusterPort | None = None,
    is_terminating: bool = False,
    inaccessible_files: Sequence[str] = (),
) -> NodeReport:
    """Make this node's current report."""
    instruments, collector = node.instruments, node.collector
    open_files, open_files_max = count_open_files()
    return NodeReport(
        version=sadik.__version__,
        build=BUILD,
        started_ms=started_ms,
        memory_bytes=resident_bytes() + node.store.memory.unallocated_bytes,
        tombstones=count_tombstones(node.engine),
        disk_free_bytes=disk.free_bytes if disk else None,
        disk_size_bytes=disk.size_bytes if disk else None,
        clock_ahead_ms=int(node.hybrid.ahead_ms()),
        sibling_keys=collector.sibling_keys,
        siblings_max=collector.siblings_max,
        read_repairs=sum(counter.value for counter in instruments.repaired.values()),
        status=node.about.status(),
        hints=node.administration.hints(),
        repair=node.administration.repair_status(),
        moves=node.rebalancing.statistics(),
        recent=sampler.recent(),
        reads=sum(instruments.read_seconds.counts),
        stale_reads=instruments.stale_reads.value,
        replica_times={
            operation: list(instruments.replicas.labels(operation).counts) for operation in OPERATIONS
        },
        events=list(events),
        buckets=largest_buckets(node),
        queues=longest_queues(node),
        together=_shares(node),
        oversized=node.oversized.keys(),
        conversions=node.conversions.progress(),
        limits_hit=node.limit_hits.recent(),
        bottlenecks=node.load.bottlenecks(),
        refused_links=node.members.refusals(),
        foreign_callers=node.transport.foreign_callers.recent(),
        has_unknown_losses=node.engine.in_doubt,
        inaccessible_files=list(inaccessible_files),
        probe_problem=node.store.cold_reads.probe_problem,
        is_terminating=is_terminating,
        open_files=open_files,
        open_files_max=open_files_max,
        is_open=_is_open(node.config),
        round_trips_ms=_round_trips_ms(node),
        backlog=backlogs(node.batches, node.hints, node.clock.wall_ms()),
        keys=list(keys_by_copies(node.buckets, node.engine).items()),
        certificate_ends_ms=certificate_ends_ms,
        resp_cluster=str(cluster_port.address or "") if cluster_port else "",
        resp_cluster_is_local=cluster_port is not None and cluster_port.is_local,
        health=health_of(node.members.view, sample_buckets(node.buckets).items()),
        live_replicas=live_replicas_of(node.members.view, sample_buckets(node.buckets).items()),
        processes_wait=node.administration.processes.waits,
        exact=[summarize_roles(bucket) for bucket in node.strong.buckets.values()],
        losses=losses_of(node.strong.buckets.values()),
    )


def _round_trips_ms(node: FullNode) -> dict[str, float]:
    zones = node.members.view.layout.zones
    if len({*zones.values()}) < 2:
        return {}
    times_ns = round_trips(node.transport.statistics(), zones)
    return {site: round(time_ns / 1e6, 3) for site, time_ns in times_ns.items()}


def _is_open(config: NodeConfig) -> bool:
    listeners = (config.resp.listen, config.http.listen, config.peer)
    return config.secret is None and not all(address.is_loopback for address in listeners)


def _shares(node: FullNode) -> list[BucketShare]:
    view, engine, shares = node.members.view, node.engine, []
    for bucket in node.buckets.together.values():
        partition = (bucket.properties.partition or 0) % view.layout.partitions
        if node.members.me in view.owners(partition, bucket.properties.n, bucket.name):
            size = engine.count_bytes(bucket.space) + engine.count_bytes(bucket.space | ELEMENTS)
            shares.append(BucketShare(bucket.name, partition, engine.count(bucket.space), size))
    return sorted(shares, key=lambda share: (-share.size, share.bucket))[:TOGETHER_MAX]
