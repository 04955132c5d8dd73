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
from sadik.parts import ENGINES, HASHES, PLACEMENTS, TRANSPORTS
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

    A limit that is reached costs its client a request or the connection, and nobody else anything.
    """

    PREFIX: ClassVar[str] = "resp_"
    GROUP: ClassVar[str] = "Redis protocol (RESP)"

    listen: Address = setting(
        Address("127.0.0.1", 7379), "address", "Where this node listens for Redis clients.", name="resp"
    )
    cluster: Address | None = setting(
        None,
        "address",
        f"Where this node listens for clients of Redis Cluster. Default: {RESP_CLUSTER_DEFAULT} if you do "
        "not give --resp and that port is free; otherwise the node has no such port.",
    )
    cluster_advertise: Address | None = setting(
        None,
        "address",
        "Address at which clients of Redis Cluster reach this node, if a container or a proxy maps the port. "
        "Default: that of --resp-cluster, with the host of --advertise in the place of 0.0.0.0.",
    )
    cluster_is_optional: bool = False
    """True if ``cluster`` is only the default. The node then starts even if that port is taken."""
    sentinel_names: str = setting(
        "mymaster",
        "text",
        "Names of the master that clients of Redis Sentinel ask for, with commas between them. The nodes "
        "with a name choose its master among themselves.",
        pattern=NAMES_PATTERN,
    )
    sentinel_advertise: Address | None = setting(
        None,
        "address",
        "Address at which clients of Redis Sentinel reach this node, if a container or a proxy maps the "
        "port. Default: that of --resp, with the host of --advertise in the place of 0.0.0.0.",
    )
    connections_max: int = setting(
        10_000,
        "count",
        "Maximum number of connections from Redis clients. Further ones are refused with an error. Redis "
        "has the same default.",
        low=1,
        high=1_000_000,
    )
    request_bytes_max: int = setting(
        64 * MIB,
        "bytes",
        "Largest command, with all its arguments. A larger one is refused, and the connection stays open.",
        low=128 * KIB,
        high=4 * GIB,
    )
    # This exceeds the largest value. So a value that is too long gets an ordinary error, and only an argument
    # that fits no request closes the connection.
    bulk_bytes_max: int = setting(
        64 * MIB,
        "bytes",
        "Largest argument of a command. A larger one closes the connection before it takes memory. The "
        "default rises with --value-bytes-max, and falls with --resp-request-bytes-max.",
        low=64 * KIB,
        high=512 * MIB,
    )
    arguments_max: int = setting(
        1_048_576,
        "count",
        "Maximum number of arguments of a command. A command with more is refused, and the connection stays "
        "open.",
        low=16,
        high=1_048_576,
    )
    pipeline_operations_max: int = setting(
        1024,
        "count",
        "Maximum number of operations of one connection that run at the same time. At the limit the node "
        "stops reading from this connection until one of them ends.",
        low=1,
        high=1_000_000,
    )
    output_bytes_max: int = setting(
        64 * MIB,
        "bytes",
        "Maximum size of the replies, or of the waiting requests, of a client that does not read its "
        "replies. Beyond it the client is disconnected. The default rises with --value-bytes-max.",
        low=64 * KIB,
        high=4 * GIB,
    )
    output_soft_bytes_max: int = setting(
        16 * MIB,
        "bytes",
        "A client with more unsent replies than this is disconnected after --resp-output-soft-ms.",
        low=64 * KIB,
        high=4 * GIB,
    )
    output_soft_ms: int = setting(
        10 * SECOND,
        "milliseconds",
        "How long a client may have more unsent replies than --resp-output-soft-bytes-max.",
        low=1,
        high=DAY,
    )
    idle_timeout_ms: int = setting(
        0,
        "milliseconds",
        "Close a connection on which the client has sent nothing for this long. 0 never closes it, as in "
        "Redis.",
        high=365 * DAY,
    )
    batch_operations_max: int = setting(
        4096,
        "count",
        "Maximum number of operations that the node runs before it serves other clients. The default takes "
        "some 4 ms.",
        low=1,
        high=1 << 20,
    )
    batch_bytes_max: int = setting(
        8 * MIB,
        "bytes",
        "Maximum size of the keys and values that the node handles before it serves other clients. A larger "
        "value is handled alone, and more slowly.",
        low=128 * KIB,
        high=GIB,
    )
    # Queue libraries take batches of 1,000 to 8,000 jobs in one script.
    script_max_ms: int = setting(
        2 * SECOND,
        "milliseconds",
        "Processor time after which a script is stopped. While a script runs, the node serves no other "
        "client.",
        low=1,
        high=10 * SECOND,
    )
    script_bytes_max: int | None = setting(
        None,
        "bytes",
        "Maximum memory of a script. A script that needs more is stopped. Default: a fifth of the memory "
        "that the node has free, from 16 MiB to 1 GiB.",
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
        "Where this node listens for HTTP clients and Prometheus.",
        name="http",
    )
    probe: Address | None = setting(
        None,
        "address",
        "Another address for /health and /ready, without TLS and without any other route. It is for load "
        "balancers whose probes have no certificate. --http answers both routes, too. Default: none.",
        name="probe",
    )
    connections_max: int = setting(
        1024, "count", "Maximum number of HTTP connections. Further ones are refused.", low=1, high=1_000_000
    )
    line_bytes_max: int = setting(
        256 * KIB,
        "bytes",
        "Longest request line. The longest bucket and key take 193 KiB when they are percent-encoded.",
        low=8 * KIB,
        high=MIB,
    )
    header_bytes_max: int = setting(
        16 * KIB, "bytes", "Longest header field. The longest context takes 2 KiB.", low=4 * KIB, high=MIB
    )
    request_timeout_ms: int = setting(
        30 * SECOND,
        "milliseconds",
        "Time in which a request must arrive whole. This protects the node from slow senders.",
        low=100,
        high=DAY,
    )
    idle_timeout_ms: int = setting(
        75 * SECOND,
        "milliseconds",
        "Close a kept-alive connection after this time without a request.",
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
        "File with the node's certificate in PEM, followed by any certificates between it and the CA. With "
        "this option all connections use TLS, from clients and between nodes. The node loads a changed file "
        "while it runs.",
    )
    key: str | None = setting(
        None,
        "file",
        "File with the private key of the certificate in PEM. Default: the key is in the file of --tls-cert.",
    )
    ca: str | None = setting(
        None,
        "file",
        "File with the certificate of the CA in PEM. The CA must have signed the certificates of all nodes. "
        "For clients see --tls-clients.",
    )
    clients: str = setting(
        "no",
        "choice",
        "Whether clients need a certificate from the CA. no: the node does not ask for one, so browsers do "
        "not ask their users. allow: clients may send one, and it must be valid. require: every client must "
        "send one.",
        choices=("no", "allow", "require"),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageConfig(Component):
    """The options of the storage engine."""

    GROUP: ClassVar[str] = "Storage"

    engine: EngineName = setting(
        "log",
        "text",
        "Where the data is kept. log: in append-only files. memory: in memory only, so it is lost when the "
        "node ends. lmdb: in LMDB; needs sadik[lmdb]. Any other name is the engine of an installed package.",
        choices=("log", "memory", "lmdb"),
        pattern=NAME_PATTERN,
    )
    sync: SyncMode = setting(
        "interval",
        "choice",
        "When a replica acknowledges a write. always: when the write is on disk. A power cut loses nothing. "
        "interval: when the operating system has the write. A sync to the disk begins every "
        "--sync-interval-ms. A power cut may lose the writes of one interval, and those during the last "
        "sync, which may take any time on a disk that hangs. never: when the operating system has the "
        "write. A power cut may lose more. If only the process dies, no mode loses anything. Exact buckets "
        "work as with always, unless --exact-without-sync is given.",
        choices=get_args(SyncMode),
    )
    sync_interval_ms: int = setting(
        SECOND,
        "milliseconds",
        "Time from one sync to the next, if --sync is interval. A power cut may lose the writes of this "
        "time, and those during the last sync. Redis has the same default.",
        low=1,
        high=HOUR,
    )
    exact_without_sync: bool = setting(
        False,
        "flag",
        "Let --sync decide for exact buckets, too. Their writes are then faster, but a power cut may take "
        "acknowledged ones without a warning, so a lock may get two holders.",
    )
    segment_bytes_max: int = setting(
        128 * MIB,
        "bytes",
        "Largest file of the log. Larger files are fewer; smaller files are compacted in smaller steps.",
        low=MIB,
        high=4 * GIB - MIB,
    )
    compaction_bytes_per_second: int = setting(
        32 * MIB,
        "bytes",
        "Maximum speed of compaction, in bytes a second. The default is about a tenth of the speed of a "
        "small SSD, and leaves the rest to requests. 0 switches compaction off.",
        high=64 * GIB,
    )
    accept_loss: bool = setting(
        False,
        "flag",
        "Give this option for one start, if files are lost or damaged. The node then gives up the data that "
        "it cannot read. Keys that may have been in it answer with the data that is left. Without this "
        "option these keys answer with errors until other nodes have restored them.",
    )
    accept_old_copy: bool = setting(
        False,
        "flag",
        "Give this option for one start, if the data directory is an old copy, such as a snapshot. The node "
        "gives up its votes in exact buckets, and compares its data with all other nodes. Keys of plain "
        "buckets that were deleted after the copy may come back on all nodes.",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitsConfig(Component):
    """Limits on the data, which hold for all protocols."""

    GROUP: ClassVar[str] = "Limits on data"

    value_bytes_max: int = setting(
        16 * MIB,
        "bytes",
        "Largest value. A value is kept in memory whole, and takes about three times its size while it is "
        "written.",
        low=1,
        high=256 * MIB,
    )
    siblings_max: int = setting(
        64,
        "count",
        "Maximum number of siblings of a key. A client's write that would leave more is refused.",
        low=1,
        high=64,
    )
    set_bytes_max: int = setting(
        64 * MIB,
        "bytes",
        "Maximum size of all siblings of a key together. A client's write that would leave more is refused. "
        "The default rises with --value-bytes-max.",
        low=256 * KIB,
        high=GIB - MIB,
    )
    collections_bytes_max: int = setting(
        256 * MIB,
        "bytes",
        "Memory for the cache of small collections, and of the long names and values of large ones. It "
        "limits no collection. The default falls to a quarter of --memory-max.",
        low=MIB,
        high=1 << 44,
    )
    has_collections_bytes: bool = field(default=False, compare=False)
    """True if the operator has set ``collections_bytes_max``. The memory limit then does not lower it."""
    memory_max: int | None = setting(
        None,
        "bytes",
        "Memory of the node with all its processes, without mapped files, such as 2GiB, 2gb or 512m. At the "
        "limit the node refuses writes that add data; reads and deletes go on. 0 sets no limit. Default: "
        "seven tenths of what the machine and the control group allow. A ulimit lowers it.",
        high=1 << 46,
        is_memory=True,
    )
    request_timeout_ms: int = setting(
        5 * SECOND,
        "milliseconds",
        "Time limit of requests that bring none. The default is longer than a slow disk needs, and shorter "
        "than clients wait.",
        low=1,
        high=HOUR,
    )
    clock_offset_max_ms: int = setting(
        500,
        "milliseconds",
        "How far the time of a write may be ahead of this node's clock. Beyond it the write is refused. NTP "
        "keeps clocks within a tenth of the default.",
        low=1,
        high=HOUR,
    )
    horizon_ms: int = setting(
        10 * DAY,
        "milliseconds",
        "The longest time for which nodes remember deletes while all are up; usually it takes minutes. A "
        "node that was away for longer must rejoin empty.",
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
        "This node's share of the data, relative to the capacities of the other nodes.",
        low=1,
        high=1_000_000,
    )
    gossip_interval_ms: int = setting(
        SECOND,
        "milliseconds",
        "How often this node gossips with another node. Dynamo uses the same interval.",
        low=10,
        high=HOUR,
    )
    heartbeat_interval_ms: int = setting(
        500,
        "milliseconds",
        "How often this node sends a sign of life to each connected node. The default falls with "
        "--peer-timeout-ms.",
        low=10,
        high=HOUR,
    )
    peer_timeout_ms: int = setting(
        2 * SECOND,
        "milliseconds",
        "A node that has been silent for this long counts as down. The default is longer than the pauses of "
        "a busy machine, and short enough that clients hardly notice.",
        low=50,
        high=HOUR,
    )
    takeover_ms: int = setting(
        100,
        "milliseconds",
        "A node that owes an answer and sends nothing for this long, beyond its usual round trip, is passed "
        "over: the next replicas coordinate its keys. It gets no commands after a fifth of this time. A node "
        "whose round trips vary much gets up to five times as long.",
        low=10,
        high=HOUR,
    )
    peer_queue_bytes_max: int = setting(
        64 * MIB,
        "bytes",
        "Maximum number of unsent bytes to one other node, counted separately for requests and for repair. "
        "Beyond it the node counts as not reached.",
        low=MIB,
        high=4 * GIB,
    )
    in_flight_bytes_max: int = setting(
        256 * MIB,
        "bytes",
        "Maximum size of all requests that wait for other nodes. Beyond it new requests get the error BUSY.",
        low=MIB,
        high=64 * GIB,
    )
    hint_bytes_max: int = setting(
        GIB,
        "bytes",
        "Maximum size of the hints for nodes that are down. When they are full, writes go on, and an "
        "exchange refills the node after its return.",
        low=MIB,
        high=1 << 44,
    )
    hint_age_ms: int = setting(
        3 * HOUR,
        "milliseconds",
        "Drop a hint that could not be delivered for this long. Exchange then repairs the replica.",
        low=SECOND,
        high=5 * HOUR,
    )
    move_rate_max: int = setting(
        0,
        "bytes",
        "Maximum speed, in bytes a second, at which this node moves data after a change of the layout. 0 "
        "sets no limit, so moves use what clients leave.",
        high=64 * GIB,
    )
    exchange_interval_ms: int = setting(
        60 * SECOND,
        "milliseconds",
        "How often replicas are compared by their Merkle trees. 0 compares them only on `sadik repair`.",
        high=DAY,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class LogConfig(Component):
    """The options of the log on standard error."""

    PREFIX: ClassVar[str] = "log_"
    GROUP: ClassVar[str] = "Logging"

    format: str = setting(
        "text", "choice", "text: lines for people. json: one JSON object a line.", choices=("text", "json")
    )
    level: str = setting(
        "info", "choice", "Lowest severity that is logged.", choices=("debug", "info", "warning", "error")
    )
    process: int = 0
    """The number that each line gets on a node of several processes; 0 for none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricsConfig(Component):
    """The bounds of the histograms. They are no options, because the figures of all nodes must add up."""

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

    data_directory: str = setting(
        "./sadik-data", "path", "Directory for everything that the node stores.", name="data"
    )
    node_id: NodeId | None = setting(
        None,
        "text",
        "Name of this node, unique in its cluster. Default: the name in the data directory. A new directory "
        "gets a random name.",
        pattern=NAME_PATTERN,
    )
    cluster: str | None = setting(
        None,
        "text",
        "Name of the cluster. The node refuses a data directory of another cluster. Default: the name in "
        f"the data directory, or {CLUSTER_DEFAULT} for a new one.",
        pattern=NAME_PATTERN,
    )
    partitions: int | None = setting(
        None,
        "count",
        "Number of partitions (Q): a power of two, fixed when the cluster is founded. Default: the number "
        f"in the data directory, or {PARTITIONS_DEFAULT} for a new one.",
        low=1,
        high=16_384,
    )
    hash: str | None = setting(
        None,
        "text",
        "The hash that places the keys, fixed when the cluster is founded: blake3, sha256, or one of an "
        "installed package. Default: the hash of the data directory or of the seeds, or blake3 for a new "
        "cluster.",
        pattern=NAME_PATTERN,
    )
    placement: str | None = setting(
        None,
        "text",
        "If this node founds a cluster, the rule that says which nodes hold each partition: balanced, "
        "tokens, copysets, or the placement of an installed package. `sadik plan --placement` changes it "
        "later. Default: balanced.",
        pattern=NAME_PATTERN,
    )
    vnodes: int | None = setting(
        None,
        "count",
        "With --placement: the number of a node's tokens, or of the copysets that it is in. Default: 256 "
        "tokens, or 3 copysets.",
        low=1,
        high=VNODES_MAX,
    )
    processes: int | Literal["auto"] | None = setting(
        None,
        "count",
        "Number of processes that serve this node. Each process uses one core, and auto starts one for each "
        "core. If the number changes, the data moves between the processes after the start. Default: the "
        "number in the data directory, or 1 for a new one.",
        low=1,
        high=PROCESSES_MAX,
        choices=("auto",),
    )
    process_ports: int = setting(
        7600,
        "count",
        "First of the further ports of a node with several processes. Each process takes four, and other "
        "nodes and clients must reach them. 0 lets the system choose.",
        high=65_535,
    )
    process: int = 0
    """The number of this process within its node, set by the supervisor; 0 without a supervisor."""
    shared: tuple[str, str] | None = None
    """The node's advertised Redis and HTTP addresses. Only processes after the first have them."""
    zone: str = setting(
        "default",
        "text",
        "The site or rack of this node. Replicas of a key are put into different zones, if there are enough.",
        pattern=NAME_PATTERN,
    )
    host_label: str | None = setting(
        None,
        "text",
        "Name of the machine, if several nodes run on it. Replicas of a key are put on different machines, "
        "if there are enough. Default: the node's name.",
        pattern=NAME_PATTERN,
    )
    peer: Address = setting(
        Address("127.0.0.1", 7381),
        "peer",
        "Where this node listens for other nodes. SCHEME://HOST:PORT or SCHEME:///PATH chooses the transport "
        "of an installed package in the place of TCP.",
        name="peer",
    )
    advertise: Address | None = setting(
        None,
        "peer",
        "Address at which other nodes reach this one. Default: that of --peer. If --peer stands for all "
        "addresses (0.0.0.0), you must give this option.",
    )
    seed_nodes: tuple[Address, ...] = setting(
        (),
        "peers",
        "Address of a node of the cluster; repeatable. A node with a new directory joins the cluster of its "
        "seeds. If none of them has a cluster yet, the first seed founds one as soon as all other seeds "
        "have answered. All nodes may have the same list, which then includes their own address.",
        name="seed_node",
    )
    await_layout: bool = setting(
        False,
        "flag",
        "If this node founds a cluster, let no node serve data until the first `sadik commit`, which must "
        "be made at this node. Without this option the founder serves at once and alone, unless other seeds "
        "have waited for it.",
    )
    without_slots: bool = setting(
        False,
        "flag",
        "If this node founds a cluster, do not give the numbered databases the property slots. Clients of "
        "Redis Cluster then reach the right node only by chance, but versions without slots can join.",
    )
    secret: bytes | None = setting(
        None,
        "secret",
        "File with the secret that every client must send. A line end after the secret does not count.",
        low=16,
        high=1024,
        name="secret_file",
        repr=False,
    )
    old_secret: bytes | None = setting(
        None,
        "secret",
        "File with the secret that --secret-file replaces. Clients and nodes may send either of the two. "
        "Remove this option when all of them have the new secret.",
        low=16,
        high=1024,
        name="old_secret_file",
        repr=False,
    )
    insecure: bool = setting(
        False,
        "flag",
        "Allow other addresses than loopback without a secret. Anyone who reaches the node can then read "
        "and write.",
    )
    slow_links: str | None = setting(
        None,
        "file",
        "For trials only: a file that delays and cuts the links to other sites. "
        "`sadik demo --sites` writes it.",
    )
    drain_timeout_ms: int = setting(
        10 * SECOND,
        "milliseconds",
        "How long a stopping node waits for requests that are under way.",
        high=HOUR,
    )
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
            ENGINES.check(self.storage.engine)
        if self.hash is not None:
            HASHES.check(self.hash)
        if self.placement is not None:
            PLACEMENTS.check(self.placement)
        if self.vnodes is not None and self.placement in (None, "balanced"):
            raise InvalidRequest("the placement balanced has no vnodes: give --placement tokens or copysets")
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
                f"memory_max ({self.limits.memory_max} bytes) leaves no room for data: give at least "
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
                ("segment_bytes_max less 128 KiB", self.storage.segment_bytes_max - 128 * KIB),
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
                TRANSPORTS.check(address.scheme)
        told = self.advertise
        if told is not None and (told.scheme, bool(told.path)) != (self.peer.scheme, bool(self.peer.path)):
            raise InvalidRequest(f"advertise {told} and peer {self.peer} must have the same scheme and form")

    def _check_addresses(self) -> None:
        # The address for probes reveals nothing, so it needs no secret.
        taken = {self.http.probe: "probe"} if self.http.probe else {}
        if self.old_secret and not self.secret:
            raise InvalidRequest("there is an old secret, and none that replaces it: give --secret-file")
        for name, address in self.listeners.items():
            if address.port and address in taken:
                raise InvalidRequest(f"{taken[address]} and {name} are both {address}")
            taken[address] = name
            if not (address.is_loopback or self.secret or self.insecure):
                raise InvalidRequest(
                    f"{name} {address} can be reached from other machines, and there is no secret: "
                    f"give --secret-file, or --insecure if anyone may read and write"
                )
        if self.advertise is None and self.peer.is_everywhere:
            raise InvalidRequest(
                f"peer {self.peer} does not tell other nodes where to connect: give --advertise"
            )
        if self.advertise is not None and (self.advertise.is_everywhere or not self.advertise.is_settled):
            raise InvalidRequest(f"advertise {self.advertise} is no address that other nodes can connect to")
        for name, told in (
            ("sentinel", self.resp.sentinel_advertise),
            ("cluster", self.resp.cluster_advertise),
        ):
            if told is not None and (told.is_everywhere or not told.port):
                raise InvalidRequest(
                    f"resp_{name}_advertise {told} is no address that clients can connect to"
                )
        if (told := self.resp.cluster_advertise) is not None and self.resp.cluster is None:
            raise InvalidRequest(f"resp_cluster_advertise {told} leads to no port: give --resp-cluster")

    @property
    def listeners(self) -> dict[str, Address]:
        """The addresses at which clients and other nodes reach data, by the names of their options."""
        found = {"resp": self.resp.listen, "http": self.http.listen, "peer": self.peer}
        return found if self.resp.cluster is None else found | {"resp_cluster": self.resp.cluster}

    def ipv6_only(self, listener: Address) -> bool:
        """Whether ``[::]`` leaves the IPv4 port to another listener of this node."""
        others = (*self.listeners.values(), self.http.probe)
        return any(
            other is not None and other.port == listener.port != 0 and ":" not in other.host
            for other in others
        )

    def _check_tls(self) -> None:
        tls = self.tls
        if tls.cert and not tls.ca:
            raise InvalidRequest(
                "there is a certificate and no CA to check others by: give --tls-ca, which may be the same "
                "file for a certificate that has signed itself"
            )
        if not tls.cert and (tls.key or tls.ca or tls.clients != "no"):
            raise InvalidRequest("there are options of TLS, and no certificate: give --tls-cert")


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


def build(values: Mapping[str, Any]) -> NodeConfig:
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
            raise InvalidRequest(f"there is no option {name!r}")
        parts[option.component][option.field] = value
    ports = [getattr(given.get(name), "port", 0) for name in ("http", "peer", "probe")]
    # A node with an address of its own may have neighbours on its machine, and one of them may need the port.
    if not given.keys() & {"resp", "resp_cluster"} and RESP_CLUSTER_DEFAULT.port not in ports:
        parts["resp"] |= {"cluster": RESP_CLUSTER_DEFAULT, "cluster_is_optional": True}
    parts["limits"]["has_collections_bytes"] = "collections_bytes_max" in given
    own = parts.pop("")
    components = {attribute: _components()[attribute](**chosen) for attribute, chosen in parts.items()}
    return NodeConfig(**own, **components)
