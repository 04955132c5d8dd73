"""Everything that a node gets from outside: time, randomness, files, threads, storage and the network."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from sadik.comms.links import Links
from sadik.comms.streams import StreamLinks
from sadik.comms.transport import Identity
from sadik.config import NodeConfig
from sadik.env.certificates import Certificates
from sadik.env.clock import Clock, SystemClock
from sadik.env.entropy import Entropy, SystemEntropy
from sadik.env.files import Files, SystemFiles
from sadik.env.names import HostNames
from sadik.env.worker import Worker
from sadik.metrics.registry import Registry
from sadik.node.identity import IdentityRecord
from sadik.node.policies import Policies
from sadik.storage.engine import Engine
from sadik.storage.installed import HINTS, EngineSetup, opener_of

EngineOpener = Callable[[NodeConfig, IdentityRecord, Files, Clock, Entropy], Engine]

_HINT_TABLES = 65_536
"""The default number of index tables of the hint engine (``open_hint_engine``)."""
_FRAME_MARGIN = 1 << 20
"""The space in a frame for names and headers, in addition to a version set of the maximum size."""
_GOSSIP_BYTES_MAX = 64 << 20
"""The maximum size of a gossip message.

The maximum number of buckets with the longest names takes 45 MB. A node must accept that even if its version
sets are limited to less, or it could never join.
"""


def open_engine(
    config: NodeConfig,
    record: IdentityRecord,
    files: Files,
    clock: Clock,
    entropy: Entropy,
    opener: Callable[[EngineSetup], Engine] | None = None,
) -> Engine:
    """Open the configured storage engine in the node's data directory."""
    name, segment_bytes = config.storage.engine, config.storage.segment_bytes_max
    directory = f"{config.data_directory}/{name}"
    opener = opener or opener_of(config.storage.engine, config.parts.engines)
    return opener(EngineSetup(name, directory, files, clock, entropy, record.partitions, segment_bytes))


def open_hint_engine(
    config: NodeConfig,
    record: IdentityRecord,
    files: Files,
    clock: Clock,
    entropy: Entropy,
    tables: int = _HINT_TABLES,
    opener: Callable[[EngineSetup], Engine] | None = None,
) -> Engine:
    """Open the storage engine for hints, in a directory of its own.

    Args:
        tables: The engine's ``partitions``, for each of which its index has one table. All hints for one node
            share the first byte of their digest, so it takes many tables to keep each of them short.
    """
    # Small segments, which still have room for a version set of the maximum size.
    segment_bytes = min(
        config.storage.segment_bytes_max, max(16 << 20, config.limits.set_bytes_max + (2 << 20))
    )
    directory = f"{config.data_directory}/{HINTS}"
    opener = opener or opener_of(config.storage.engine, config.parts.engines)
    return opener(EngineSetup(config.storage.engine, directory, files, clock, entropy, tables, segment_bytes))


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """The environment of one node. Tests and the simulator replace its defaults.

    Attributes:
        worker: Runs blocking calls. The node closes it.
        make_links: Replaces the internode links, which otherwise run over byte streams.
        usage: Gives CPU time and page faults (``LoadMonitor``). Only this default is a stub, which gives 0.
    """

    worker: Worker
    clock: Clock = field(default_factory=SystemClock)
    entropy: Entropy = field(default_factory=SystemEntropy)
    files: Files = field(default_factory=SystemFiles)
    registry: Registry = field(default_factory=Registry)
    policies: Policies = field(default_factory=Policies)
    certificates: Certificates | None = None
    names: HostNames | None = None
    open_engine: EngineOpener = open_engine
    open_hint_engine: EngineOpener = open_hint_engine
    make_links: Callable[[NodeConfig, Identity], Links] | None = None
    usage: Callable[[], tuple[int, int]] = field(default=lambda: (0, 0))

    def links(self, config: NodeConfig, identity: Identity) -> Links:
        """Create the links of a running node to its peers."""
        if self.make_links is not None:
            return self.make_links(config, identity)
        return self.stream_links(StreamLinks, config, identity, 2 * config.limits.set_bytes_max)

    def stream_links[LinksT: StreamLinks](
        self, kind: type[LinksT], config: NodeConfig, identity: Identity, data_bytes_max: int = 0
    ) -> LinksT:
        """Create links to other nodes over the transports of their addresses."""
        return kind(
            config.peer,
            identity,
            config.secret,
            config.peers,
            clock=self.clock,
            entropy=self.entropy,
            payload_bytes_max=max(data_bytes_max, _GOSSIP_BYTES_MAX) + _FRAME_MARGIN,
            certificates=self.certificates,
            names=self.names,
            ipv6_only=config.ipv6_only(config.peer),
            old_secret=config.old_secret,
            transports=config.parts.transports,
        )
