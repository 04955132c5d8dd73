"""The interfaces through which handlers reach the rest of the node, besides their transaction.

A handler gets ``Services`` as ``call.server``, and ``NodeServices`` as ``call.server.node``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from sadik.comms.peers import Peers
from sadik.env.clock import Clock
from sadik.env.entropy import Entropy
from sadik.features.collections.local import LocalCollections
from sadik.features.collections.quorum_reads import CollectionReader
from sadik.features.collections.wakeups import Watches
from sadik.features.events.invalidations import ChangeNotices
from sadik.features.events.notifications import KeyEvents
from sadik.features.keyspace.bucket_requests import BucketRequests
from sadik.features.keyspace.one_coordinator import OneCoordinator
from sadik.features.limit_hits import LimitHits
from sadik.features.operations.status_documents import StatusDocuments
from sadik.features.transactions.calls import CommandForwarder
from sadik.features.transactions.interface import Replication
from sadik.node.barrier import Barrier
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.contexts import Contexts
from sadik.node.coordinator.key_routing import Routing
from sadik.node.coordinator.reads.prefetch import Prefetcher
from sadik.node.coordinator.resume_guard import ResumeGuard
from sadik.node.data.store import Store
from sadik.node.health import NodeHealth
from sadik.node.keyspace.pauses import WritePauses
from sadik.node.load import LoadMonitor
from sadik.node.takeover.service import Takeover
from sadik.node.usage import UsageMeter

if TYPE_CHECKING:
    from sadik.commands.core.command import Command
    from sadik.commands.core.job import Job
    from sadik.commands.core.session import Session
    from sadik.commands.core.values import Reply
    from sadik.commands.handlers.lua.script_store import ScriptStore
    from sadik.commands.handlers.waiting import BlockedClients
    from sadik.commands.monitoring.instruments import RespInstruments
    from sadik.config import RespConfig
    from sadik.ids import NodeId


class AdmissionInterface(Protocol):
    """The methods of ``Admission`` that handlers use."""

    def find(self, arguments: Sequence[bytes]) -> Command | None: ...

    def admit(
        self, session: Session, command: Command | None, arguments: list[bytes], is_new: bool, loading: bool
    ) -> Job: ...


class ForwardingInterface(Protocol):
    """The methods of ``Forwarding`` that run a command on a specific node."""

    async def ask(self, node: NodeId, words: list[bytes], timeout_ms: int, bucket: bytes = b"0") -> Reply: ...

    async def relay(self, node: NodeId, session: Session, words: list[bytes]) -> Reply: ...


class CommitOrderInterface(Protocol):
    """The interface of ``CommitOrder``. ``add`` returns an ``OrderedCommit``."""

    def add(self, keys: Collection[bytes], done: Callable[[Any], None]) -> Any: ...


class ExecutorInterface(Protocol):
    """The methods of ``Executor`` for commands that consist of other commands."""

    @property
    def commit_order(self) -> CommitOrderInterface: ...

    @property
    def admission(self) -> AdmissionInterface: ...

    @property
    def forwarding(self) -> ForwardingInterface: ...

    def admit(self, session: Session, arguments: list[bytes]) -> Job: ...

    def is_allowed(self, session: Session, arguments: Sequence[bytes]) -> bool | None: ...

    def run_keyless(self, session: Session, job: Job) -> Reply: ...

    def draw_seed(self) -> int: ...

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]: ...

    async def execute(
        self, session: Session, commands: Sequence[list[bytes]], *, is_part: bool = False
    ) -> list[Reply]: ...

    async def run_jobs(
        self, session: Session, jobs: Sequence[Job], *, is_admitted: bool = True
    ) -> list[Reply]: ...


class PubSubInterface(Protocol):
    """The part of ``PubSub`` for scripts and transactions, whose messages wait for the commit."""

    @property
    def has_listeners(self) -> bool: ...

    @property
    def serves_sentinel(self) -> bool: ...

    @property
    def before_forward(self) -> Callable[[NodeId], None]: ...

    def count_receivers(self, channel: bytes, bucket: bytes, *, is_sharded: bool) -> int: ...


class NodeServices(Protocol):
    """The services of the core and of the features that commands use."""

    clock: Clock
    entropy: Entropy
    store: Store
    buckets: BucketRegistry
    peers: Peers
    batches: BatchCoordinator
    routing: Routing
    contexts: Contexts
    health: NodeHealth
    meter: UsageMeter
    load: LoadMonitor
    resume_guard: ResumeGuard
    prefetcher: Prefetcher
    takeover: Takeover
    barrier: Barrier
    collections: LocalCollections
    collection_reader: CollectionReader
    watches: Watches
    forwarder: CommandForwarder
    one_coordinator: OneCoordinator
    events: KeyEvents
    notices: ChangeNotices
    pauses: WritePauses
    keyspace: BucketRequests
    about: StatusDocuments
    limit_hits: LimitHits

    def replication_of(self, bucket: bytes) -> Replication: ...


class Services(Protocol):
    """The part of a server that commands see. ``RespServer`` documents the members."""

    limits: RespConfig
    value_bytes_max: int
    clock_offset_max_ms: int
    instruments: RespInstruments
    waiting: BlockedClients
    scripts: ScriptStore

    @property
    def node(self) -> NodeServices: ...

    @property
    def in_flight_ms(self) -> int: ...

    @property
    def executor(self) -> ExecutorInterface: ...

    @property
    def pubsub(self) -> PubSubInterface: ...

    def drop_if_timed_out(self, session: Session, begun_ns: int, is_queued: bool = False) -> bool: ...

    def charge_transaction(self, session: Session, commands: Sequence[list[bytes]]) -> None: ...
