"""The size and configuration of a simulated cluster.

Forming a cluster takes longer than most runs. So ``cluster.formed_disks`` forms each shape once, and runs
begin with copies of those disks.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any

from sadik.config import (
    ClusterConfig,
    HttpConfig,
    LimitsConfig,
    LogConfig,
    NodeConfig,
    RespConfig,
    StorageConfig,
    SyncMode,
)
from sadik.errors import InvalidRequest
from sadik.hashing.address_hash import DEFAULT, address_hash
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.kernels.buffers import Hasher
from sadik.members.placements import BALANCED, Placement
from sadik.node.buckets.key_placement import KeyPlacement
from sadik.parts import Parts, name_parts
from sadik.settings import Address
from sadik.sim.nodes.node import HTTP_PORT, PEER_PORT, RESP_PORT, host_of
from sadik.sim.nodes.witness import BUCKET
from sadik.sim.runtime.guest_engine import check_engine

CLUSTER = "sim"
DIRECTORY = "/data"
MIB = 1 << 20
LARGE_NODES = 16
"""From this many nodes on, a cluster forms and starts with shortcuts.

They would change the seeded histories of smaller clusters, which are recorded in tests and in the manual.
"""
_LARGE_SEEDS = 3

_cached_address_hash = cache(address_hash)


@dataclass(frozen=True, slots=True)
class Shape:
    """Size and configuration of a simulated cluster.

    Attributes:
        nodes: Number of nodes in the layout.
        n: Number of replicas of a key, if there are as many nodes.
        r: Read quorum of the bucket that clients use; 0 for a majority.
        w: Write quorum of this bucket; 0 for a majority.
        spares: Number of further machines, which are not in the layout yet.
        zones: Number of zones over which the nodes are spread; 0 for none.
        partitions: Number of partitions.
        placement: The name or the function of the placement.
        vnodes: As the option of a node; 0 for the placement's default.
        slots: Whether the bucket that clients use has the property ``slots``.
        crowd: Number of buckets that have one key each from the beginning, and that no client uses.
        exact_n: N of an additional, strongly consistent bucket; 0 for no such bucket.
        engine: The name or the class of the storage engine (``guest_engine.py``).
        hash: The name or the function of the hash that places the keys.
        secret: The secret of the nodes, which users need.
        sync: Durability mode; ``sync_interval_ms`` is its interval.
        small_limits: Whether batches, values, segments and draining have limits that a short run reaches.
        processes: The process counts of the first nodes. Each process has its own host and disk.
    Raises:
        InvalidRequest: An object is not a usable engine, hash or placement.
    """

    nodes: int = 5
    n: int = 3
    r: int = 0
    w: int = 0
    spares: int = 0
    zones: int = 0
    partitions: int = 16
    crowd: int = 0
    sync: SyncMode = "always"
    sync_interval_ms: int = 200
    request_timeout_ms: int = 400
    gossip_interval_ms: int = 300
    heartbeat_interval_ms: int = 200
    peer_timeout_ms: int = 600
    exchange_interval_ms: int = 1000
    hint_age_ms: int = 3 * 3_600_000
    horizon_ms: int = 10 * 86_400_000
    clock_offset_max_ms: int = 500
    slots: bool = False
    exact_n: int = 0
    # Plans are JSON, for which msgspec allows no union with a callable. An object may be unhashable.
    engine: Any = field(default="log", hash=False)
    hash: Any = field(default=DEFAULT, hash=False)
    placement: Any = field(default=BALANCED.name, hash=False)
    vnodes: int = 0
    secret: bytes | None = None
    takeover_ms: int = ClusterConfig().takeover_ms
    small_limits: bool = True
    processes: tuple[int, ...] = ()

    def __post_init__(self) -> None:
        for option, kind in (("engine", "class"), ("hash", "function"), ("placement", "function")):
            if not (isinstance(part := getattr(self, option), str) or callable(part)):
                raise InvalidRequest(f"{option} must be a name or a {kind}, not {part!r}")
        names, parts = self._named_parts()
        if callable(self.engine):
            if names["engine"] in ("log", "memory"):
                raise InvalidRequest(
                    f"{names['engine']!r} is the name of a built-in engine; rename the class"
                )
            check_engine(names["engine"], parts.engines)
        if callable(self.hash):
            address_hash(names["hash"], parts.hashes)

    def _named_parts(self) -> tuple[dict[str, Any], Parts]:
        return name_parts({"engine": self.engine, "hash": self.hash, "placement": self.placement})

    @property
    def chosen_placement(self) -> Placement:
        """The placement that ``placement`` and ``vnodes`` name. Raises InvalidRequest if they are wrong."""
        names, parts = self._named_parts()
        return Placement.chosen(names["placement"], self.vnodes or None, parts.placements)

    @property
    def is_large(self) -> bool:
        """True if the layout has at least ``LARGE_NODES`` nodes."""
        return self.nodes >= LARGE_NODES

    @property
    def replicas(self) -> int:
        """The number of replicas of each key."""
        return min(self.n, self.nodes)

    @property
    def quorums(self) -> tuple[int, int]:
        """The default R and W."""
        majority = self.replicas // 2 + 1
        return min(self.r or majority, self.replicas), min(self.w or majority, self.replicas)

    @property
    def names(self) -> list[str]:
        """The names of all machines, with the spares last."""
        return [f"n{number + 1}" for number in range(self.nodes + self.spares)]

    def digest(self, key: bytes) -> bytes:
        """The digest under which nodes store a key of the bucket that clients use."""
        rules = KeyPlacement(self.partitions, has_slots=self.slots).rules()
        return digest.name_digest(digest.address_name(BUCKET, key), rules, self.hasher)

    @property
    def hasher(self) -> Hasher | None:
        """The hash function of keys, in the form that kernels take."""
        hasher: Hasher | None = self.hash if callable(self.hash) else _cached_address_hash(self.hash).hasher
        return hasher

    def process_configs(self, *, everybody: bool = False) -> Iterator[NodeConfig]:
        """The configurations of all processes, in the order of their machines."""
        for number in range(len(self.names)):
            first = self.config(number, everybody=everybody)
            count = self.processes[number] if number < len(self.processes) else 1
            yield first if count == 1 else replace(first, process=1)
            for process in range(2, count + 1):
                host = f"127.1.{process}.{number + 1}"
                yield replace(
                    first,
                    process=process,
                    host_label=str(first.node_id),
                    peer=Address(host, PEER_PORT),
                    seed_nodes=(first.peer,),
                    shared=(str(first.resp.listen), str(first.http.listen)),
                    resp=replace(first.resp, listen=Address(host, RESP_PORT)),
                    http=replace(first.http, listen=Address(host, HTTP_PORT)),
                )

    @cache  # noqa: B019  (shapes are few)
    def config(self, number: int, *, everybody: bool = False) -> NodeConfig:
        """The configuration of machine ``number``, counted from 0.

        Its seed node is the first machine. With ``everybody``, all other machines are seed nodes. A large
        cluster has only three, because a node opens one more connection to each seed when it starts.
        """
        host = host_of(number)
        seeds = range((_LARGE_SEEDS if self.is_large else len(self.names)) if everybody else 1)
        names, parts = self._named_parts()
        config = NodeConfig(
            parts=parts,
            node_id=NodeId(f"n{number + 1}"),
            cluster=CLUSTER,
            partitions=self.partitions,
            placement=names["placement"],
            vnodes=self.vnodes or None,
            hash=names["hash"],
            data_directory=DIRECTORY,
            zone=f"z{number % self.zones}" if self.zones else "default",
            peer=Address(host, PEER_PORT),
            seed_nodes=tuple(Address(host_of(seed), PEER_PORT) for seed in seeds if seed != number),
            rejoin_wait_ms=0,
            without_slots=not self.slots,
            secret=self.secret,
            insecure=True,
            resp=RespConfig(listen=Address(host, RESP_PORT)),
            http=HttpConfig(listen=Address(host, HTTP_PORT)),
            storage=StorageConfig(
                engine=names["engine"],
                sync=self.sync,
                sync_interval_ms=self.sync_interval_ms,
            ),
            limits=LimitsConfig(
                request_timeout_ms=self.request_timeout_ms,
                horizon_ms=self.horizon_ms,
                clock_offset_max_ms=self.clock_offset_max_ms,
            ),
            peers=ClusterConfig(
                gossip_interval_ms=self.gossip_interval_ms,
                heartbeat_interval_ms=self.heartbeat_interval_ms,
                peer_timeout_ms=self.peer_timeout_ms,
                exchange_interval_ms=self.exchange_interval_ms,
                hint_age_ms=self.hint_age_ms,
                takeover_ms=self.takeover_ms,
            ),
            log=LogConfig(level="error"),
        )
        if not self.small_limits:
            return config
        return replace(
            config,
            drain_timeout_ms=200,
            resp=replace(config.resp, batch_operations_max=256, batch_bytes_max=MIB // 4),
            storage=replace(config.storage, segment_bytes_max=MIB),
            limits=replace(config.limits, value_bytes_max=64 << 10, set_bytes_max=MIB // 2),
        )


def shipped() -> Shape:
    """A shape with the default intervals and timeouts of real nodes.

    Those of ``Shape()`` are shorter, so that more happens in a run of seconds.
    """
    storage, limits, peers = StorageConfig(), LimitsConfig(), ClusterConfig()
    return Shape(
        sync_interval_ms=storage.sync_interval_ms,
        request_timeout_ms=limits.request_timeout_ms,
        gossip_interval_ms=peers.gossip_interval_ms,
        heartbeat_interval_ms=peers.heartbeat_interval_ms,
        peer_timeout_ms=peers.peer_timeout_ms,
        exchange_interval_ms=peers.exchange_interval_ms,
    )
