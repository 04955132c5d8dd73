"""All options of a node, each with its name, default, range, unit, and the reason for its default.

One frozen dataclass per component; ``NodeConfig`` holds them all and is the only thing a node is built from.
Each field made by ``setting`` is an option: ``StorageConfig.sync_interval_ms`` is the flag
``--sync-interval-ms``, the variable ``SADIK_SYNC_INTERVAL_MS`` and the TOML key ``sync_interval_ms``.
``SETTINGS`` lists them for the command line, which knows no option, default or range of its own.

Over 600 lines, because a reader should find every option in one file.

Pure data: nothing here reads a file, the environment or a clock. A value out of range raises
``InvalidRequest`` with the option's name, whoever builds the object. Sizes are bytes, times are milliseconds;
both say so in their names.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import MISSING, dataclass, field, fields
from itertools import pairwise
from typing import Any, ClassVar, Final, Literal, get_args

from sadik.errors import InvalidRequest
from sadik.ids import PROCESSES_MAX, NodeId, process_name
from sadik.parts import INSTALLED, Parts
from sadik.settings import NAME_PATTERN, NAMES_PATTERN, TCP, Address, Component, Setting, setting, settings_of

__all__ = [
    "CLUSTER_DEFAULT",
    "PARTITIONS_DEFAULT",
    "SETTINGS",
    "Address",
    "ClusterConfig",
    "EngineName",
    "HttpConfig",
    "LimitsConfig",
    "LogConfig",
    "MetricsConfig",
    "NodeConfig",
    "RespConfig",
    "StorageConfig",
    "SyncMode",
    "TlsConfig",
    "build",
]

KIB: Final = 1 << 10
MIB: Final = 1 << 20
GIB: Final = 1 << 30
SECOND: Final = 1000
HOUR: Final = 3600 * SECOND
DAY: Final = 24 * HOUR

CLUSTER_DEFAULT: Final = "sadik"
PARTITIONS_DEFAULT: Final = 1024
"""The partitions (Q) of a new cluster. Each of 100 nodes still holds about 30 replicas, so load is even."""
VNODES_MAX: Final = 1024
_MEMORY_MIN: Final = 64 * MIB
RESP_CLUSTER_DEFAULT: Final = Address("127.0.0.1", 7382)

EngineName = str
"""The name of an entry point in the group ``sadik.engines``."""
SyncMode = Literal["always", "interval", "never"]


@dataclass(frozen=True, slots=True, kw_only=True)
class RespConfig(Component):
    """The options of the Redis protocol's listener.

    A client that reaches a limit loses its request or its connection. Other clients are not affected.
    """

    PREFIX: ClassVar[str] = "resp_"
    GROUP: ClassVar[str] = "Redis protocol (RESP)"

    listen: Address = setting(
        Address("127.0.0.1", 7379), "address", "Listen address for Redis clients.", name="resp"
    )
    cluster: Address | None = setting(
        None,
        "address",
        f"Listen address for Redis Cluster clients. Default: {RESP_CLUSTER_DEFAULT} if that port is free and "
        "--resp is not set, otherwise none.",
    )
    cluster_advertise: Address | None = setting(
        None,
        "address",
        "Address announced to Redis Cluster clients, for use behind a port mapping. Default: "
        "--resp-cluster, with the --advertise host replacing 0.0.0.0.",
    )
    cluster_is_optional: bool = False
    """True if ``cluster`` is only the default. The node then starts even if that port is taken."""
    sentinel: Address | None = setting(
        None, "address", "Listen address of a separate Sentinel port, which serves no data. Default: none."
    )
    sentinel_password: bytes | None = setting(
        None,
        "secret",
        "File with the password of the --resp-sentinel port. Without it, that port needs no password.",
        low=8,
        high=1024,
        name="resp_sentinel_password_file",
        repr=False,
    )
    sentinel_names: str = setting(
        "mymaster",
        "text",
        "Comma-separated master names for Sentinel clients. The nodes that share a name elect its master.",
        pattern=NAMES_PATTERN,
    )
    sentinel_advertise: Address | None = setting(
        None,
        "address",
        "Address announced to Sentinel clients, for use behind a port mapping. Default: --resp, with the "
        "--advertise host replacing 0.0.0.0.",
    )
    connections_max: int = setting(
        10_000,
        "count",
        "Maximum number of Redis client connections. The default matches Redis.",
        low=1,
        high=1_000_000,
    )
    request_bytes_max: int = setting(
        64 * MIB,
        "bytes",
        "Maximum command size, including arguments. A larger command is rejected without closing the "
        "connection.",
        low=128 * KIB,
        high=4 * GIB,
    )
    # This exceeds the largest value. So a value that is too long gets an ordinary error, and only an argument
    # that fits no request closes the connection.
    bulk_bytes_max: int = setting(
        64 * MIB,
        "bytes",
        "Maximum argument size. A larger argument closes the connection before it is buffered. The default "
        "rises with --value-bytes-max and falls with --resp-request-bytes-max.",
        low=64 * KIB,
        high=512 * MIB,
    )
    arguments_max: int = setting(
        1_048_576,
        "count",
        "Maximum arguments per command. A longer command is rejected without closing the connection.",
        low=16,
        high=1_048_576,
    )
    pipeline_operations_max: int = setting(
        1024,
        "count",
        "Maximum operations in flight per connection. At the limit, the node pauses reading from the "
        "connection.",
        low=1,
        high=1_000_000,
    )
    output_bytes_max: int = setting(
        64 * MIB,
        "bytes",
        "Disconnect a client that stops reading once its unsent replies or queued requests exceed this "
        "size. The default rises with --value-bytes-max.",
        low=64 * KIB,
        high=4 * GIB,
    )
    output_soft_bytes_max: int = setting(
        16 * MIB,
        "bytes",
        "Soft limit on a client's unsent replies.",
        low=64 * KIB,
        high=4 * GIB,
    )
    output_soft_ms: int = setting(
        10 * SECOND,
        "milliseconds",
        "Disconnect a client that exceeds --resp-output-soft-bytes-max for this long.",
        low=1,
        high=DAY,
    )
    idle_timeout_ms: int = setting(
        0,
        "milliseconds",
        "Disconnect a client that sends nothing for this long. 0 disables the timeout, as in Redis.",
        high=365 * DAY,
    )
    batch_operations_max: int = setting(
        4096,
        "count",
        "Maximum operations per batch. Other clients wait during a batch, about 4 ms at the default.",
        low=1,
        high=1 << 20,
    )
    batch_bytes_max: int = setting(
        8 * MIB,
        "bytes",
        "Maximum size of a batch's keys and values. A larger value is processed alone, which is slower.",
        low=128 * KIB,
        high=GIB,
    )
    # Queue libraries take batches of 1,000 to 8,000 jobs in one script.
    script_max_ms: int = setting(
        2 * SECOND,
        "milliseconds",
        "CPU time limit per script. A running script blocks the node's other clients.",
        low=1,
        high=10 * SECOND,
    )
    script_bytes_max: int | None = setting(
        None,
        "bytes",
        "Memory limit per script. Default: 20% of the node's free memory, between 16 MiB and 1 GiB.",
        low=MIB,
        high=GIB,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpConfig(Component):
    """The options of the HTTP listener. A body may be as long as ``LimitsConfig.value_bytes_max``."""

    PREFIX: ClassVar[str] = "http_"
    GROUP: ClassVar[str] = "HTTP"

    listen: Address = setting(
        Address("127.0.0.1", 7380),
        "address",
        "Listen address for HTTP clients and Prometheus.",
        name="http",
    )
    probe: Address | None = setting(
        None,
        "address",
        "Additional listen address that serves only /health and /ready, without TLS, for load balancers "
        "that have no certificate.",
        name="probe",
    )
    connections_max: int = setting(
        1024, "count", "Maximum number of HTTP connections.", low=1, high=1_000_000
    )
    line_bytes_max: int = setting(
        256 * KIB,
        "bytes",
        "Maximum request line length. The longest bucket and key need 193 KiB when percent-encoded.",
        low=8 * KIB,
        high=MIB,
    )
    header_bytes_max: int = setting(
        16 * KIB,
        "bytes",
        "Maximum header field length. The longest causal context needs 2 KiB.",
        low=4 * KIB,
        high=MIB,
    )
    request_timeout_ms: int = setting(
        30 * SECOND,
        "milliseconds",
        "Timeout for receiving a complete request, which protects against slow senders.",
        low=100,
        high=DAY,
    )
    idle_timeout_ms: int = setting(
        75 * SECOND,
        "milliseconds",
        "Idle timeout for keep-alive connections.",
        low=100,
        high=DAY,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsConfig(Component):
    """The options of TLS, version 1.2 and later. A node encrypts all of its connections, or none."""

    PREFIX: ClassVar[str] = "tls_"
    GROUP: ClassVar[str] = "TLS"

    cert: str | None = setting(
        None,
        "file",
        "PEM file with the node's certificate, followed by any intermediates. Enables TLS for all client "
        "and peer connections, and is reloaded when it changes.",
    )
    key: str | None = setting(
        None,
        "file",
        "PEM file with the private key. Default: the --tls-cert file.",
    )
    ca: str | None = setting(
        None,
        "file",
        "PEM file with the CA certificate that signed all node certificates.",
    )
    clients: str = setting(
        "no",
        "choice",
        "Client certificate policy. no: never request one, so browsers do not prompt. allow: verify one if "
        "presented. require: demand one signed by the CA.",
        choices=("no", "allow", "require"),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageConfig(Component):
    """The options of the storage engine."""

    GROUP: ClassVar[str] = "Storage"

    engine: EngineName = setting(
        "log",
        "text",
        "Storage engine: log (append-only files), memory (lost on exit), lmdb (needs sadik[lmdb]) or an "
        "installed plugin.",
        choices=("log", "memory", "lmdb"),
        pattern=NAME_PATTERN,
    )
    sync: SyncMode = setting(
        "interval",
        "choice",
        "When to fsync, which determines what a power failure can lose. always: before acknowledging a "
        "write. interval: every --sync-interval-ms. never: leave it to the operating system. A process "
        "crash loses nothing in any mode.",
        choices=get_args(SyncMode),
    )
    sync_interval_ms: int = setting(
        SECOND,
        "milliseconds",
        "Time between fsyncs with --sync interval. The default matches Redis. A power failure can lose the "
        "writes of one interval plus those during the last fsync, which is unbounded if the disk hangs.",
        low=1,
        high=HOUR,
    )
    exact_without_sync: bool = setting(
        False,
        "flag",
        "Apply --sync to strongly consistent buckets, which otherwise always fsync. Writes are faster, but "
        "a power failure can silently lose acknowledged writes, so a lock may get two holders.",
    )
    segment_bytes_max: int = setting(
        128 * MIB,
        "bytes",
        "Maximum log segment size. Smaller segments mean more files but shorter compaction steps.",
        low=MIB,
        high=4 * GIB - MIB,
    )
    compaction_bytes_per_second: int = setting(
        32 * MIB,
        "bytes",
        "Compaction rate limit, lifted while compaction is behind. 0 disables compaction.",
        high=64 * GIB,
    )
    accept_loss: bool = setting(
        False,
        "flag",
        "Abandon the data in missing or corrupt files and serve what remains. Otherwise the affected keys "
        "return errors until peers repair them. Use for one start only.",
    )
    accept_old_copy: bool = setting(
        False,
        "flag",
        "Start from an outdated data directory, such as a snapshot. The node discards its votes in strongly "
        "consistent buckets and runs anti-entropy with all peers. Deleted keys of eventually consistent "
        "buckets may reappear cluster-wide. Use for one start only.",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitsConfig(Component):
    """Limits on the data, which hold for all protocols."""

    GROUP: ClassVar[str] = "Limits on data"

    value_bytes_max: int = setting(
        16 * MIB,
        "bytes",
        "Maximum value size. Writing a value takes about three times its size in memory.",
        low=1,
        high=256 * MIB,
    )
    siblings_max: int = setting(
        64,
        "count",
        "Maximum siblings per key. Client writes that would exceed it are rejected.",
        low=1,
        high=64,
    )
    set_bytes_max: int = setting(
        64 * MIB,
        "bytes",
        "Maximum total size of a key's siblings, enforced on client writes. The default rises with "
        "--value-bytes-max.",
        low=256 * KIB,
        high=GIB - MIB,
    )
    collections_bytes_max: int = setting(
        256 * MIB,
        "bytes",
        "Cache size for small collections and for the long names and values of large ones. It does not "
        "limit collection size. The default is capped at 25% of --memory-max.",
        low=MIB,
        high=1 << 44,
    )
    has_collections_bytes: bool = field(default=False, compare=False)
    """True if the operator has set ``collections_bytes_max``. The memory limit then does not lower it."""
    memory_max: int | None = setting(
        None,
        "bytes",
        "Memory limit for all of the node's processes together, excluding mapped files, such as 2GiB. At "
        "the limit, writes that add data are rejected. 0 means unlimited. Default: 70% of the machine's "
        "memory or cgroup limit, less under a ulimit.",
        high=1 << 46,
        is_memory=True,
    )
    request_timeout_ms: int = setting(
        5 * SECOND,
        "milliseconds",
        "Timeout for requests that specify none. It should be longer than a slow disk needs and shorter "
        "than client timeouts.",
        low=1,
        high=HOUR,
    )
    clock_offset_max_ms: int = setting(
        500,
        "milliseconds",
        "Reject writes timestamped more than this far ahead of the local clock. NTP keeps clock skew within "
        "a tenth of the default.",
        low=1,
        high=HOUR,
    )
    horizon_ms: int = setting(
        10 * DAY,
        "milliseconds",
        "Maximum tombstone retention while all nodes are up; most are purged within minutes. A node that "
        "was down for longer must rejoin empty.",
        low=6 * HOUR,
        high=3650 * DAY,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterConfig(Component):
    """The options of links, gossip, hints and repair."""

    GROUP: ClassVar[str] = "Cluster"

    capacity: int = setting(
        100,
        "count",
        "Relative weight that determines this node's share of the data.",
        low=1,
        high=1_000_000,
    )
    gossip_interval_ms: int = setting(
        SECOND,
        "milliseconds",
        "Time between gossip rounds. The default matches Dynamo.",
        low=10,
        high=HOUR,
    )
    heartbeat_interval_ms: int = setting(
        500,
        "milliseconds",
        "Time between heartbeats to each connected peer. The default falls with --peer-timeout-ms.",
        low=10,
        high=HOUR,
    )
    peer_timeout_ms: int = setting(
        2 * SECOND,
        "milliseconds",
        "Consider a peer down after this much silence. The default tolerates a busy machine's pauses, yet "
        "clients barely notice it.",
        low=50,
        high=HOUR,
    )
    takeover_ms: int = setting(
        100,
        "milliseconds",
        "Demote a silent peer whose reply is this much later than its usual RTT, so other replicas "
        "coordinate its keys. Forwarding to it stops after a fifth of this time. High jitter extends the "
        "timeout up to fivefold.",
        low=10,
        high=HOUR,
    )
    peer_queue_bytes_max: int = setting(
        64 * MIB,
        "bytes",
        "Send queue limit per peer, applied separately to requests and repair. Above it, the peer counts as "
        "unreachable.",
        low=MIB,
        high=4 * GIB,
    )
    in_flight_bytes_max: int = setting(
        256 * MIB,
        "bytes",
        "Maximum total size of requests waiting for peers. Above it, new requests fail with BUSY.",
        low=MIB,
        high=64 * GIB,
    )
    hint_bytes_max: int = setting(
        GIB,
        "bytes",
        "Maximum size of stored hints. Above it, writes continue and anti-entropy repairs the returning "
        "node.",
        low=MIB,
        high=1 << 44,
    )
    hint_age_ms: int = setting(
        3 * HOUR,
        "milliseconds",
        "Discard undelivered hints after this long, leaving the repair to anti-entropy.",
        low=SECOND,
        high=5 * HOUR,
    )
    move_rate_max: int = setting(
        0,
        "bytes",
        "Rebalancing rate limit in bytes per second. With 0, rebalancing uses the capacity that clients "
        "leave unused.",
        high=64 * GIB,
    )
    exchange_interval_ms: int = setting(
        60 * SECOND,
        "milliseconds",
        "Time between anti-entropy rounds, which compare Merkle trees. With 0, rounds run only for "
        "`sadik repair`, a hand-over between sites, or a node that has lost data or hints.",
        high=DAY,
    )
    replica_selection: str | None = setting(
        None,
        "text",
        "Installed policy that ranks replicas for reads and times hedged reads. Default: built in.",
        pattern=NAME_PATTERN,
    )
    failure_detector: str | None = setting(
        None,
        "text",
        "Installed policy that decides when a silent peer is demoted. Default: after --takeover-ms.",
        pattern=NAME_PATTERN,
    )
    read_repair: str | None = setting(
        None,
        "text",
        "Installed policy that selects the stale replicas that reads repair. Default: all of them.",
        pattern=NAME_PATTERN,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class LogConfig(Component):
    """The options of the log on standard error."""

    PREFIX: ClassVar[str] = "log_"
    GROUP: ClassVar[str] = "Logging"

    format: str = setting(
        "text", "choice", "Log format: plain text, or one JSON object per line.", choices=("text", "json")
    )
    level: str = setting(
        "info", "choice", "Minimum severity to log.", choices=("debug", "info", "warning", "error")
    )
    process: int = 0
    """The process number added to each log line on a multi-process node; 0 for none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricsConfig(Component):
    """The histogram bounds. They are not options, so that histograms of all nodes can be summed."""

    latency_bounds_us: tuple[int, ...] = (
        *(50, 100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000),
        *(100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000, 10_000_000),
    )
    """Upper bounds in microseconds, three to a decade: from below a local read to beyond every timeout."""
    batch_bounds: tuple[int, ...] = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096)
    """The upper bounds of the histogram of batch sizes, in operations."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig(Component):
    """The configuration of one node. ``None`` takes the value in the data directory, or else the default."""

    GROUP: ClassVar[str] = "Node"

    data_directory: str = setting("./sadik-data", "path", "Data directory.", name="data")
    node_id: NodeId | None = setting(
        None,
        "text",
        "Node name, unique within the cluster. Default: the name stored in the data directory, or a random "
        "one.",
        pattern=NAME_PATTERN,
    )
    cluster: str | None = setting(
        None,
        "text",
        f"Cluster name, which must match the data directory. Default: the stored name, or {CLUSTER_DEFAULT}.",
        pattern=NAME_PATTERN,
    )
    partitions: int | None = setting(
        None,
        "count",
        "Number of partitions (Q), a power of two, fixed at cluster creation. Default: the stored number, "
        f"or {PARTITIONS_DEFAULT}.",
        low=1,
        high=16_384,
    )
    hash: str | None = setting(
        None,
        "text",
        "Key hash function, fixed at cluster creation: blake3, sha256 or an installed plugin. Default: that "
        "of the data directory or the seeds, otherwise blake3.",
        pattern=NAME_PATTERN,
    )
    placement: str | None = setting(
        None,
        "text",
        "Replica placement strategy of a new cluster: balanced (the default), tokens, copysets or an "
        "installed plugin. Change it later with `sadik plan --placement`.",
        pattern=NAME_PATTERN,
    )
    vnodes: int | None = setting(
        None,
        "count",
        "Tokens or copysets per node, depending on --placement. Default: 256 tokens or 3 copysets.",
        low=1,
        high=VNODES_MAX,
    )
    processes: int | Literal["auto"] | None = setting(
        None,
        "count",
        "Number of server processes; auto starts one per core. Changing it rebalances data between the "
        "processes. Default: the stored number, or 1.",
        low=1,
        high=PROCESSES_MAX,
        choices=("auto",),
    )
    process_ports: int = setting(
        7600,
        "count",
        "First port of a multi-process node's port range. Each process uses four ports, which peers and "
        "clients must reach. 0 picks free ports.",
        high=65_535,
    )
    process: int = 0
    """The number of this process within its node, set by the supervisor; 0 without a supervisor."""
    shared: tuple[str, str] | None = None
    """The node's advertised Redis and HTTP addresses. Only processes after the first have them."""
    zone: str = setting(
        "default",
        "text",
        "This node's site or rack. Replicas are spread across zones where possible.",
        pattern=NAME_PATTERN,
    )
    host_label: str | None = setting(
        None,
        "text",
        "Machine name, for nodes that share a machine. Replicas are spread across machines where possible. "
        "Default: the node name.",
        pattern=NAME_PATTERN,
    )
    peer: Address = setting(
        Address("127.0.0.1", 7381),
        "peer",
        "Listen address for other nodes. SCHEME://HOST:PORT or SCHEME:///PATH selects a transport plugin "
        "instead of TCP.",
        name="peer",
    )
    advertise: Address | None = setting(
        None,
        "peer",
        "Address announced to other nodes. Required if --peer listens on 0.0.0.0. Default: --peer.",
    )
    seed_nodes: tuple[Address, ...] = setting(
        (),
        "peers",
        "Peer address through which a new node joins the cluster; repeatable. All nodes can use the same "
        "list. If no cluster exists, the first seed creates it once all other seeds respond.",
        name="seed_node",
    )
    rejoin_wait_ms: int = setting(
        3 * SECOND,
        "milliseconds",
        "How long a node with an empty directory and a fixed --peer address waits for its former cluster to "
        "dial it, before it creates a cluster. Add three round trips on slow links; 0 disables the wait.",
        low=0,
        high=HOUR,
    )
    await_layout: bool = setting(
        False,
        "flag",
        "When creating a cluster, serve no data until the first `sadik commit` on this node. Otherwise the "
        "node serves alone immediately, unless other seeds were waiting for it.",
    )
    without_slots: bool = setting(
        False,
        "flag",
        "When creating a cluster, omit the slots property from the numbered databases. Versions without "
        "slots can then join, but Redis Cluster clients cannot route requests directly.",
    )
    secret: bytes | None = setting(
        None,
        "secret",
        "File with the shared secret that authenticates nodes and clients. Trailing newlines are ignored.",
        low=16,
        high=1024,
        name="secret_file",
        repr=False,
    )
    old_secret: bytes | None = setting(
        None,
        "secret",
        "File with the previous secret, which is also accepted. Remove this option once all nodes and "
        "clients use the new one.",
        low=16,
        high=1024,
        name="old_secret_file",
        repr=False,
    )
    insecure: bool = setting(
        False,
        "flag",
        "Allow non-loopback addresses without a secret. Anyone who can connect can then read and write.",
    )
    slow_links: str | None = setting(
        None,
        "file",
        "For testing only: a file that delays or cuts inter-site links, written by `sadik demo --sites`.",
    )
    drain_timeout_ms: int = setting(
        10 * SECOND,
        "milliseconds",
        "How long shutdown waits for requests in flight.",
        high=HOUR,
    )
    parts: Parts = field(default=INSTALLED, repr=False)
    resp: RespConfig = field(default_factory=RespConfig)
    http: HttpConfig = field(default_factory=HttpConfig)
    tls: TlsConfig = field(default_factory=TlsConfig)
    storage: StorageConfig = field(default_factory=StorageConfig)
    limits: LimitsConfig = field(default_factory=LimitsConfig)
    peers: ClusterConfig = field(default_factory=ClusterConfig)
    log: LogConfig = field(default_factory=LogConfig)
    metrics: MetricsConfig = field(default_factory=MetricsConfig)

    def __post_init__(self) -> None:
        # super() would fail: a dataclass with slots is a new class, and its methods refer to the old one.
        Component.__post_init__(self)
        if self.partitions is not None and self.partitions & (self.partitions - 1):
            raise InvalidRequest(f"partitions must be a power of two, not {self.partitions}")
        if self.storage.engine != "log":
            self.parts.engines.check(self.storage.engine)
        if self.hash is not None:
            self.parts.hashes.check(self.hash)
        if self.placement is not None:
            self.parts.placements.check(self.placement)
        if self.vnodes is not None and self.placement in (None, "balanced"):
            raise InvalidRequest("--vnodes requires --placement tokens or copysets")
        self._check_sizes()
        self._check_times()
        self._check_transports()
        self._check_addresses()
        self._check_tls()

    @property
    def member(self) -> NodeId | None:
        """The name of this process as a member of the cluster, if the options give one."""
        return self.node_id and process_name(self.node_id, self.process or 1)

    def _check_sizes(self) -> None:
        if 0 < (self.limits.memory_max or 0) < _MEMORY_MIN:
            raise InvalidRequest(
                f"memory_max ({self.limits.memory_max} bytes) is too small to hold any data: set at least "
                f"{_MEMORY_MIN // MIB}MiB, or 0 for no limit"
            )
        value_bytes = ("value_bytes_max", self.limits.value_bytes_max)
        for order in (
            (
                value_bytes,
                ("resp_bulk_bytes_max", self.resp.bulk_bytes_max),
                ("resp_request_bytes_max", self.resp.request_bytes_max),
            ),
            (
                value_bytes,
                ("set_bytes_max", self.limits.set_bytes_max),
                # A record also carries its name, 64 KiB at most, and headers.
                ("segment_bytes_max minus 128 KiB", self.storage.segment_bytes_max - 128 * KIB),
            ),
            (
                ("resp_output_soft_bytes_max", self.resp.output_soft_bytes_max),
                ("resp_output_bytes_max", self.resp.output_bytes_max),
            ),
        ):
            for (small_name, small), (large_name, large) in pairwise(order):
                if small > large:
                    raise InvalidRequest(
                        f"{small_name} ({small}) must not be more than {large_name} ({large})"
                    )

    def _check_times(self) -> None:
        heartbeat_ms, timeout_ms = self.peers.heartbeat_interval_ms, self.peers.peer_timeout_ms
        # The timeout must allow one late heartbeat, or idle links would break again and again.
        if 2 * heartbeat_ms > timeout_ms:
            raise InvalidRequest(
                f"heartbeat_interval_ms ({heartbeat_ms}) must not be more than half of "
                f"peer_timeout_ms ({timeout_ms})"
            )

    def _check_transports(self) -> None:
        for address in (self.peer, *self.seed_nodes):
            if address.scheme != TCP:
                self.parts.transports.check(address.scheme)
        advertised = self.advertise
        if advertised is not None and (advertised.scheme, bool(advertised.path)) != (
            self.peer.scheme,
            bool(self.peer.path),
        ):
            raise InvalidRequest(
                f"advertise {advertised} and peer {self.peer} must have the same scheme and form"
            )

    def _check_addresses(self) -> None:
        # The address for probes reveals nothing, so it needs no secret.
        taken = {self.http.probe: "probe"} if self.http.probe else {}
        if self.old_secret and not self.secret:
            raise InvalidRequest("--old-secret-file requires a new secret: set --secret-file")
        for name, address in self.listeners.items():
            if address.port and address in taken:
                raise InvalidRequest(f"{taken[address]} and {name} cannot both listen on {address}")
            taken[address] = name
            if not (address.is_loopback or self.secret or self.insecure):
                raise InvalidRequest(
                    f"{name} {address} can be reached from other machines, but no secret is configured: set "
                    "--secret-file, or --insecure to allow unauthenticated reads and writes"
                )
        if self.advertise is None and self.peer.is_everywhere:
            raise InvalidRequest(
                f"peer {self.peer} is a wildcard address, which other nodes cannot connect to: set "
                "--advertise"
            )
        if self.advertise is not None and (self.advertise.is_everywhere or not self.advertise.is_settled):
            raise InvalidRequest(
                f"advertise {self.advertise} is not an address that other nodes can connect to"
            )
        for name, advertised in (
            ("sentinel", self.resp.sentinel_advertise),
            ("cluster", self.resp.cluster_advertise),
        ):
            if advertised is not None and (advertised.is_everywhere or not advertised.port):
                raise InvalidRequest(
                    f"resp_{name}_advertise {advertised} is not an address that clients can connect to"
                )
        if (advertised := self.resp.cluster_advertise) is not None and self.resp.cluster is None:
            raise InvalidRequest(
                f"resp_cluster_advertise {advertised} requires a Redis Cluster port: set --resp-cluster"
            )
        if self.resp.sentinel_password is not None and self.resp.sentinel is None:
            raise InvalidRequest("resp_sentinel_password_file requires a Sentinel port: set --resp-sentinel")

    @property
    def listeners(self) -> dict[str, Address]:
        """The addresses for clients and other nodes, by the names of their options."""
        found = {"resp": self.resp.listen, "http": self.http.listen, "peer": self.peer}
        optional = {"resp_cluster": self.resp.cluster, "resp_sentinel": self.resp.sentinel}
        return found | {name: address for name, address in optional.items() if address is not None}

    def ipv6_only(self, listener: Address) -> bool:
        """Whether a ``[::]`` listener must be IPv6-only, because an IPv4 listener has the same port."""
        others = (*self.listeners.values(), self.http.probe)
        return any(
            other is not None and other.port == listener.port != 0 and ":" not in other.host
            for other in others
        )

    def _check_tls(self) -> None:
        tls = self.tls
        if tls.cert and not tls.ca:
            raise InvalidRequest(
                "--tls-cert requires a CA to verify other nodes: set --tls-ca, which may be the same file "
                "for a self-signed certificate"
            )
        if not tls.cert and (tls.key or tls.ca or tls.clients != "no"):
            raise InvalidRequest("TLS options are set without a certificate: set --tls-cert")


def _all_settings() -> Iterator[Setting]:
    yield from settings_of(NodeConfig)
    for attribute, component in _components().items():
        yield from settings_of(component, attribute)


def _components() -> dict[str, Any]:
    """The dataclass of each component, by its attribute in ``NodeConfig``."""
    return {
        item.name: item.default_factory for item in fields(NodeConfig) if item.default_factory is not MISSING
    }


SETTINGS: Final[Mapping[str, Setting]] = {item.name: item for item in _all_settings()}
"""Every option by name, in the order of ``--help``."""


def build(values: Mapping[str, Any], available: Parts = INSTALLED) -> NodeConfig:
    """A configuration from options by name; what is not given has its default.

    Some defaults follow other options. Limits that must hold a value rise with ``value_bytes_max``.
    ``resp_bulk_bytes_max`` falls with ``resp_request_bytes_max``, and ``heartbeat_interval_ms`` with
    ``peer_timeout_ms``.

    Raises:
        InvalidRequest: An unknown name, a value out of range, or values that do not fit together.
    """
    given = dict(values)
    value_bytes = given.get("value_bytes_max", SETTINGS["value_bytes_max"].default)
    LimitsConfig(value_bytes_max=value_bytes, set_bytes_max=SETTINGS["set_bytes_max"].high)
    for name in ("resp_request_bytes_max", "set_bytes_max"):
        given.setdefault(name, max(SETTINGS[name].default, value_bytes + MIB))
    if value_bytes > SETTINGS["value_bytes_max"].default:
        output_bytes = given.setdefault("resp_output_bytes_max", 4 * value_bytes)
        given.setdefault("resp_output_soft_bytes_max", min(value_bytes, output_bytes))
    request_bytes = given["resp_request_bytes_max"]
    RespConfig(request_bytes_max=request_bytes)
    bulk_bytes = min(SETTINGS["resp_bulk_bytes_max"].default, request_bytes)
    given.setdefault("resp_bulk_bytes_max", max(bulk_bytes, value_bytes))
    timeout_ms = given.get("peer_timeout_ms", SETTINGS["peer_timeout_ms"].default)
    ClusterConfig(peer_timeout_ms=timeout_ms)
    given.setdefault("heartbeat_interval_ms", min(SETTINGS["heartbeat_interval_ms"].default, timeout_ms // 4))
    parts: dict[str, dict[str, Any]] = {attribute: {} for attribute in ("", *_components())}
    for name, value in given.items():
        option = SETTINGS.get(name)
        if option is None:
            raise InvalidRequest(f"unknown option {name!r}")
        parts[option.component][option.field] = value
    ports = [getattr(given.get(name), "port", 0) for name in ("http", "peer", "probe", "resp_sentinel")]
    # An explicit address suggests several nodes on one machine, and another may need the default port.
    if not given.keys() & {"resp", "resp_cluster"} and RESP_CLUSTER_DEFAULT.port not in ports:
        parts["resp"] |= {"cluster": RESP_CLUSTER_DEFAULT, "cluster_is_optional": True}
    parts["limits"]["has_collections_bytes"] = "collections_bytes_max" in given
    own = parts.pop("")
    components = {attribute: _components()[attribute](**chosen) for attribute, chosen in parts.items()}
    return NodeConfig(**own, **components, parts=available)
