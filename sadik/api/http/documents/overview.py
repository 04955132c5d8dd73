"""JSON documents of ``/v1/overview`` and ``/v1/history``, which ``api/overview`` builds."""

from typing import Literal, NotRequired, TypedDict

from sadik.api.http.documents.base import Facts
from sadik.api.http.documents.cluster import Hints, Moves, Process, RepairStatus
from sadik.api.http.documents.layout import Step


class Rates(TypedDict):
    """Requests of the last ten seconds.

    Attributes:
        per_second: Requests per second.
    """

    per_second: float
    p50_ms: float | None
    p99_ms: float | None
    p999_ms: float | None


class TotalRates(Rates):
    """Requests to all nodes in the last ten seconds.

    Attributes:
        per_second: Requests per second.
        history: Requests in each second of the last minute, the oldest first.
    """

    history: list[float]


class Quorums(TypedDict):
    """Operations of the last minute that got no quorum. A refused operation has changed nothing."""

    missed: int
    refused: int


class ErrorCount(TypedDict):
    """The errors with one code that clients got in the last minute.

    Attributes:
        cause: `cluster` if the cluster could not serve a valid request. `request` if the request was wrong,
            forbidden or beyond a limit. `protocol` if clients expect the error, such as `MOVED`.
    """

    code: str
    cause: str
    count: int


class SiblingKeys(TypedDict):
    """Keys with more than one value.

    Attributes:
        keys: An estimate of their number.
        most: The largest number of siblings of a key.
    """

    keys: int
    most: int


class Health(TypedDict):
    """Availability of the data, as the node sees the others.

    A partition is counted by its least available bucket. Fallbacks may replace replicas that are down, so
    requests may succeed without a quorum of primaries.

    Attributes:
        with_all: Partitions whose replicas are all up.
        with_quorum: Partitions that lack some replicas, but not a quorum.
        without_quorum: Partitions that lack a quorum.
        reads_refused: Share of all keys that cannot be read, 0 to 1.
        writes_refused: Share of all keys that cannot be written, 0 to 1.
    """

    with_all: int
    with_quorum: int
    without_quorum: int
    reads_refused: float
    writes_refused: float


class LiveReplicas(TypedDict):
    """The number of a key's replicas that are up, and of all its replicas. Null if keys differ in these."""

    up: int
    total: int


class ExactPartitions(TypedDict):
    """Numbers of partitions, summed over all strongly consistent buckets.

    Attributes:
        owned: Partitions that the node leads.
        ownerless: Partitions that the node should hold, and whose leader it does not know.
        behind: Partitions that the node should hold, and in which it cannot confirm writes now.
    """

    owned: int
    ownerless: int
    behind: int


class Report(TypedDict):
    """A node's report on itself.

    Attributes:
        clock_offset_ms: How far the node's wall clock is ahead of that of the contacted node.
        clock_ahead_ms: How far the node's hybrid logical clock is ahead of its wall clock.
        cpu: Share of one core. The node may use several.
        build: A digest of the node's sources, which distinguishes builds of one version. Empty before 0.4.0.
        open_files_max: Limit of `open_files`, which includes connections; 0 for none.
        limits_hit: The labels of `sadik_limit_hits_total` that have risen in the last ten minutes.
        bottlenecks: What has slowed the node down in the last minute, by kind, with optional details.
        is_open: Whether other machines can reach the node without authentication.
        is_terminating: Whether `/v1/can-stop?terminating=1` has just announced the node's stop.
        certificate_ends_ms: Null without TLS.
        resp_cluster: The address advertised to Redis Cluster clients; empty without such a port.
        resp_cluster_is_local: Whether only clients on the node's machine reach that address.
        disk_free_bytes: Null for a node that keeps all data in memory.
        disk_size_bytes: The disk capacity available to unprivileged users.
        keys: Keys that the node holds. The number in `status` also counts elements and tombstones.
        read_repairs: The number of read repairs since the node started.
        status: The response of ``/v1/status``.
        processes_wait: The reason why the node does not have the wanted number of processes yet.
        exact: Only if there are strongly consistent buckets.
    """

    version: str
    build: str
    started_ms: int
    clock_offset_ms: int
    clock_ahead_ms: int
    cpu: float
    memory_bytes: int
    tombstones: int
    open_files: int
    open_files_max: int
    limits_hit: list[str]
    bottlenecks: dict[str, str]
    is_open: bool
    is_terminating: bool
    certificate_ends_ms: int | None
    resp_cluster: str
    resp_cluster_is_local: bool
    disk_free_bytes: int | None
    disk_size_bytes: int | None
    requests: Rates
    quorums: Quorums
    errors: list[ErrorCount]
    keys: int
    siblings: SiblingKeys
    health: Health | None
    live_replicas: NotRequired[LiveReplicas | None]
    read_repairs: int
    status: Facts
    hints: Hints
    repair: RepairStatus
    processes_wait: NotRequired[str]
    exact: NotRequired[ExactPartitions]


class OverviewProcess(Process):
    """A node or a process with its report.

    Attributes:
        missing: The reason why there is no report, or empty.
    """

    missing: str
    report: Report | None


class OverviewNode(OverviewProcess):
    """A node and its report. The report is the sum of the reports of the node's processes.

    Attributes:
        processes: Only for a node with several processes: each of them, with its own report.
    """

    processes: NotRequired[list[OverviewProcess]]


class Prediction(TypedDict):
    """The predicted share of stale reads right after a write, for one R and W."""

    r: int
    w: int
    stale: float


class Staleness(TypedDict):
    """Reads that miss a write.

    Attributes:
        reads: Number of reads since the nodes started.
        observed: The fraction of reads that missed an earlier write.
        predicted: Empty until there were reads and writes.
    """

    reads: int
    observed: float | None
    predicted: list[Prediction]


class OverviewTotal(TypedDict):
    """The sums over all nodes.

    Attributes:
        keys: An estimate of the number of keys, each counted once.
        keys_are_all: False if the count is incomplete, because no replica of some keys responds.
        stored_bytes: Bytes on all disks together.
    """

    requests: TotalRates
    quorums: Quorums
    errors: list[ErrorCount]
    keys: int
    keys_are_all: bool
    stored_bytes: int
    hints: int
    siblings: SiblingKeys
    staleness: Staleness


class Trouble(TypedDict):
    """A problem of the cluster, and its remedy. The level is ``error`` if requests fail."""

    level: Literal["error", "warning"]
    text: str
    advice: str


class Event(TypedDict):
    """An event in the nodes' logs.

    Attributes:
        time_ms: Time by the clock of the contacted node.
        nodes: Nodes whose logs have the event.
    """

    time_ms: int
    level: Literal["info", "warning", "error", "critical"]
    text: str
    nodes: list[str]


class Site(TypedDict):
    """A zone, if the nodes are in several.

    Attributes:
        round_trips_ms: Time of a round trip to each other zone, the median of the site's nodes.
        backlog: For each other zone, the ``writes`` that it has not confirmed, and their ``lag_ms``.
    """

    site: str
    round_trips_ms: dict[str, float]
    backlog: dict[str, dict[str, int]]


class OverviewLayout(TypedDict):
    """A summary of the layout.

    Attributes:
        staged: Number of planned changes.
    """

    version: int
    partitions: int
    replicas: int
    staged: int
    step: Step


class ExactBucket(TypedDict):
    """A strongly consistent bucket.

    Attributes:
        without_majority: The partitions whose leader no responding node knows.
        salvaged: The partitions that may have lost acknowledged writes in the last day, if there are any.
        emptied: The partitions that have lost all copies in the last day, if there are any.
    """

    bucket: str
    without_majority: list[int]
    salvaged: NotRequired[list[int]]
    emptied: NotRequired[list[int]]


class Links(TypedDict):
    """The links between the sites of a demo.

    Attributes:
        far_ms: The round trip between any two sites.
        sites: The site of each node, by its address for other nodes.
        cut: The sites that reach no other site.
    """

    far_ms: int
    sites: dict[str, str]
    cut: list[str]


class BucketSize(TypedDict):
    """A bucket with estimates that count each key once. Its events count since the start of the nodes."""

    bucket: str
    kind: Literal["plain", "exact", "cache"]
    together: bool
    policy: str
    keys: int
    bytes: int
    bytes_max: int | None
    evicted: int
    hits: int
    misses: int


class QueueGroup(TypedDict):
    """A consumer group, with the entries that it has not read, and those that it has not acknowledged."""

    group: str
    lag: int
    pending: int


class QueueSize(TypedDict):
    """A list or a stream. Names are truncated to 200 bytes, and percent-encoded."""

    bucket: str
    key: str
    type: Literal["list", "stream"]
    length: int
    groups: list[QueueGroup]


class TogetherBucket(TypedDict):
    """A bucket whose keys are all in one partition.

    Attributes:
        nodes: Its replicas that answer.
        keys, bytes: The size of its largest replica.
        outgrows: The reason why it is too large for its nodes, or empty.
    """

    bucket: str
    partition: int
    nodes: list[str]
    keys: int
    bytes: int
    outgrows: str


class Overview(TypedDict):
    """The state of the whole cluster.

    Attributes:
        node: The contacted node.
        troubles: The health problems, most severe first.
        events: The newest first.
        exact: Only if there are strongly consistent buckets.
        together: The 16 largest single-partition buckets, if there are any.
        buckets, queues: The 20 largest ones.
        links: Only in a demo with several sites.
    """

    time_ms: int
    node: str
    cluster: str
    troubles: list[Trouble]
    layout: OverviewLayout
    total: OverviewTotal
    moves: Moves
    nodes: list[OverviewNode]
    sites: list[Site]
    events: list[Event]
    exact: NotRequired[list[ExactBucket]]
    together: NotRequired[list[TogetherBucket]]
    buckets: list[BucketSize]
    queues: list[QueueSize]
    links: NotRequired[Links]


class Mark(TypedDict):
    """A node that went down or came back, or a new layout.

    Attributes:
        name: Name of the node, or version of the layout.
    """

    time_ms: int
    kind: Literal["down", "up", "layout"]
    name: str


class History(TypedDict):
    """The last hour of the cluster. Lists have a value for each step, and null for an unknown value.

    Attributes:
        start_ms: Time at which the first step began.
        per_second: Requests per second.
        p50_ms: The median latency.
        p99_ms: The 99th percentile of latency.
        failed: Requests that the cluster could not serve.
        hints: Undelivered hints.
        marks: The oldest first.
    """

    time_ms: int
    start_ms: int
    step_ms: int
    per_second: list[float | None]
    p50_ms: list[float | None]
    p99_ms: list[float | None]
    failed: list[float | None]
    hints: list[float | None]
    marks: list[Mark]
