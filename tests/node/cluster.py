"""A cluster of complete nodes in one event loop, in virtual time.

Coordinators, replicas, membership and repair are real. They run on the simulator's network, and on disks that
track what was synced. Time advances only while nothing is ready to run, so a second costs only the work done
in it, and runs with the same seed are identical.

A node *crashes* without running any shutdown code: nothing that it sends or writes from then on has an
effect, and its links break like those of a killed process. ``restart`` starts a new process on the same disk,
a copy, or an empty one.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import random
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, NamedTuple, Self

from sadik.api.full_node import FullNode
from sadik.api.resp.server import RespServer
from sadik.commands.execution.sibling_values import SiblingValues
from sadik.config import ClusterConfig, LimitsConfig, LogConfig, NodeConfig, StorageConfig
from sadik.errors import CorruptRecord, SadikError
from sadik.features.access.quotas import Quotas
from sadik.features.collections.remote_copies import RemoteCopies, Unloaded, Unread
from sadik.features.transactions.calls import CallService
from sadik.features.transactions.transaction import Transaction
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import collection_index as kernel
from sadik.kernels import digest, replica, versions
from sadik.metrics.registry import Registry
from sadik.node import identity as births
from sadik.node.data.records import Record
from sadik.node.embedded import EmbeddedNode
from sadik.node.environment import Environment, open_engine, open_hint_engine
from sadik.node.identity import IdentityRecord
from sadik.node.quorums.options import ANY_ORDER, RequestOptions
from sadik.settings import Address
from sadik.sim.nodes.node import HINT_TABLES
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.loop import VirtualLoop
from sadik.sim.runtime.outside import EPOCH_MS, NodeClock, SeededEntropy, SimWorker
from sadik.storage.engine import Engine
from sadik.storage.memory_engine import MemoryEngine
from tests.api.resp_node import Client, resp_server
from tests.network import ScriptedNetwork, SimulatedLinks
from tests.network import run as run

BUCKET = b"0"
DIRECTORY = "/data"
EVERYTHING = b"\xff" * 16
GET, SET = columns.GET, columns.SET
NO_OPTIONS = RequestOptions()
_STEP_S = 0.005
_CLIENT_STEP_S = 0.0005
_CLIENT_STEPS_MAX = 20_000
_open_hint_engine = partial(open_hint_engine, tables=HINT_TABLES)


class DelayedWorker(SimWorker):
    """Each piece of work takes ``delay_s``."""

    def __init__(self, loop: VirtualLoop) -> None:
        self.delay_s = 0.0
        super().__init__(loop, lambda: self.delay_s)


class MortalFiles:
    """One process's access to a disk. Once the process is dead, every call fails."""

    def __init__(self, files: SimFiles) -> None:
        self._files = files
        self.dead = False

    def __getattr__(self, name: str) -> Any:
        if self.dead:
            raise OSError(errno.ESTALE, "the process is dead")
        return getattr(self._files, name)


class FaultyMemory(MemoryEngine):
    """A memory engine whose records in ``unreadable``, a set of digests, cannot be read."""

    def __init__(self) -> None:
        super().__init__()
        self.unreadable: set[bytes] = set()
        self.lost = 0

    @property
    def losses(self) -> int:
        return self.lost

    def get(self, digest: bytes) -> bytes | None:
        if digest in self.unreadable:
            raise CorruptRecord("the record cannot be read")
        return super().get(digest)

    def read_batch(self, count: int, digests: Any, bytes_max: int = 1 << 30) -> Any:
        found = super().read_batch(count, digests, bytes_max)
        if self.unreadable:
            view = memoryview(digests).cast("B")
            for index in range(found.taken):
                if bytes(view[16 * index : 16 * index + 16]) in self.unreadable:
                    found.status[index] = 2
        return found

    def spoil(self, digest: bytes) -> None:
        """Make a record unreadable until it is written again."""
        self.unreadable.add(digest)
        self.lost += 1

    def write_batch(self, count: int, digests: Any, *rest: Any) -> int:
        if self.unreadable:
            view = memoryview(digests).cast("B")
            for index in range(count):
                self.unreadable.discard(bytes(view[16 * index : 16 * index + 16]))
        return super().write_batch(count, digests, *rest)


class NodeClient(Client):
    """A Redis client that advances virtual time while it waits."""

    async def wait(self, count: int) -> list[bytes]:
        for _ in range(_CLIENT_STEPS_MAX):
            found = self.replies()
            if len(found) >= count or self.closed:
                return found
            await asyncio.sleep(_CLIENT_STEP_S)
        raise AssertionError(f"{len(self.replies())} replies of {count}")


class Reply(NamedTuple):
    """The outcome of one operation."""

    status: int
    value: bytes | None
    error: SadikError | None

    @property
    def ok(self) -> bool:
        """Whether the write was acknowledged, or the read answered."""
        return self.status in (columns.OK, columns.NOTHING)

    @property
    def unknown(self) -> bool:
        """Whether this is a failed write that may have been applied."""
        return self.error is not None and bool(getattr(self.error, "maybe_applied", False))

    @property
    def refused(self) -> bool:
        """Whether the operation certainly had no effect."""
        return not self.ok and not self.unknown


class Request:
    """A batch that was submitted; ``replies`` has None where there is no answer yet."""

    def __init__(self, count: int) -> None:
        self.replies: list[Reply | None] = [None] * count
        self.answers = 0

    @property
    def done(self) -> bool:
        return None not in self.replies

    def take(self, stops: Sequence[int], batch: columns.Batch, runs: Sequence[int]) -> None:
        """Record the replies that the coordinator passes to its callback."""
        self.answers += 1
        for number in runs:
            for index in range(stops[number - 1] if number else 0, stops[number]):
                assert self.replies[index] is None, "answered twice"
                status = batch.status[index]
                start = int.from_bytes(batch.value_starts[8 * index : 8 * index + 8], "little")
                length = int.from_bytes(batch.value_lengths[8 * index : 8 * index + 8], "little")
                value = None
                if batch.kinds[index] == GET and status == columns.OK:
                    value = bytes(batch.values[start : start + length])
                error = batch.errors[index] if status == columns.FAILED else None
                self.replies[index] = Reply(status, value, error)


class RunningNode:
    """One run of a node, from its start to its stop or crash."""

    def __init__(
        self, node: FullNode, files: MortalFiles, disk: SimFiles, clock: NodeClock, worker: DelayedWorker
    ) -> None:
        self.node = node
        self.files = files
        self.disk = disk
        self.clock = clock
        self.worker = worker
        self.server: RespServer | None = None
        self.quotas: Quotas | None = None


Operation = tuple[int, bytes, bytes]
"""(kind, key, value)."""


class Cluster:
    """Nodes by name, in one loop. ``async with`` forms the cluster, and closes it unless the block fails.

    The attribute ``disks`` has the disks of all nodes that ever ran, including stopped and crashed ones.

    Args:
        spares: Number of nodes, the last ones, that are members but not in the layout.
        has_limits: Whether limits of users and buckets apply.
        slots: Whether keys are placed by their Redis Cluster slots.
        node_class: ``EmbeddedNode`` gives nodes without features.
    """

    def __init__(
        self,
        count: int,
        *,
        engine: str = "memory",
        partitions: int = 16,
        seed: int = 1,
        zones: Sequence[str] = (),
        exchange_interval_ms: int = 0,
        storage: Mapping[str, Any] | None = None,
        limits: Mapping[str, Any] | None = None,
        peers: Mapping[str, Any] | None = None,
        spares: int = 0,
        secret: bytes | None = None,
        has_limits: bool = False,
        slots: bool = False,
        node_class: Any = FullNode,
    ) -> None:
        self._slots = slots
        self._node_class = node_class
        self._has_limits = has_limits
        self._spares = spares
        self.names = [f"n{number + 1}" for number in range(count)]
        self.loop = asyncio.get_running_loop()
        self.network = ScriptedNetwork()
        self.running: dict[str, RunningNode] = {}
        self.disks: dict[str, SimFiles] = {}
        self.engines: dict[str, FaultyMemory] = {}
        self.hint_engines: dict[str, FaultyMemory] = {}
        self.failures: list[dict[str, Any]] = []
        self._seed = seed
        self._runs = 0
        self._clients = 0
        self._crash_cleanups: list[asyncio.Task[None]] = []
        self._founder: IdentityRecord | None = None
        self.configs = {
            name: NodeConfig(
                node_id=NodeId(name),
                cluster="c",
                secret=secret,
                partitions=partitions,
                data_directory=DIRECTORY,
                peer=Address("127.0.0.1", 7000 + number),
                zone=zones[number] if zones else "default",
                seed_nodes=() if not number else (Address("127.0.0.1", 7000),),
                storage=StorageConfig(engine=engine, **(storage or {})),
                limits=LimitsConfig(**{"request_timeout_ms": 1000, **(limits or {})}),
                peers=ClusterConfig(
                    **{
                        "gossip_interval_ms": 50,
                        "heartbeat_interval_ms": 40,
                        "peer_timeout_ms": 300,
                        "exchange_interval_ms": exchange_interval_ms,
                        **(peers or {}),
                    }
                ),
                log=LogConfig(level="error"),
            )
            for number, name in enumerate(self.names)
        }

    @property
    def delay(self) -> Callable[[], float] | None:
        """A function that returns a packet's latency in seconds; None for no latency."""
        return self.network.delay

    @delay.setter
    def delay(self, delay: Callable[[], float] | None) -> None:
        self.network.delay = delay

    # Starting and stopping.

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, failure: type[BaseException] | None, *_: object) -> None:
        if failure is None:
            await self.close()

    async def start(self) -> None:
        """Found the cluster, let the other nodes join, and commit a layout with all of them."""
        self.loop.set_exception_handler(lambda _, context: self.failures.append(context))
        for name in self.names:
            await self.open(name)
        first = self.running[self.names[0]].node
        if len(self.names) > 1:
            await self.wait_until(lambda: self.is_linked(), "the nodes meet")
            if joining := self.names[1 : len(self.names) - self._spares]:
                await self._add_nodes(first, joining)
        await self.wait_until(self.is_settled, "all have the layout")

    async def _add_nodes(self, first: Any, names: Sequence[str]) -> None:
        if isinstance(first, EmbeddedNode):
            await first.add_nodes(*names)
            return
        for name in names:
            document = await first.administration.stage({"action": "join", "node": name})
        await first.administration.commit(document["version"], force=False)

    async def open(self, name: str, *, files: SimFiles | None = None, offset_ms: int = 0) -> FullNode:
        """Start a node on its disk, or on ``files``. On an empty disk it gets a new identity record."""
        assert name not in self.running
        config = self.configs[name]
        self._runs += 1
        entropy = SeededEntropy(1000 * self._seed + self._runs)
        clock, worker = NodeClock(self.loop, offset_ms), DelayedWorker(self.loop)
        disk = files or self.disks.get(name) or SimFiles()
        self.disks[name] = disk
        mortal = MortalFiles(disk)
        environment = Environment(
            open_engine=self._opener(name, self.engines, open_engine),
            open_hint_engine=self._opener(name, self.hint_engines, _open_hint_engine),
            files=mortal,  # type: ignore[arg-type]
            clock=clock,
            entropy=entropy,
            worker=worker,
            make_links=lambda config, identity: SimulatedLinks(
                self.network,
                config.peer,
                identity,
                None,
                config.peers,
                clock=clock,
                entropy=entropy,
                payload_bytes_max=64 << 20,
            ),
            registry=Registry(),
        )
        node = self._node_class.open(config, environment, (self._birth(config, clock, entropy), {}))
        if self._founder is None:
            self._founder = node.identity
        self.running[name] = RunningNode(node, mortal, disk, clock, worker)
        address = await node.listen()
        node.start(peer=str(address))
        return node

    def _opener(self, name: str, engines: dict[str, FaultyMemory], otherwise: Any) -> Any:
        def opener(config: NodeConfig, *rest: Any) -> Engine:
            if config.storage.engine != "memory":
                engine: Engine = otherwise(config, *rest)
                return engine
            engines[name] = FaultyMemory()
            return engines[name]

        return opener

    def _birth(self, config: NodeConfig, clock: NodeClock, entropy: SeededEntropy) -> IdentityRecord | None:
        """Return the identity record for an empty directory, of a node that joins or founds the cluster."""
        record = births.new_record(
            cluster=config.cluster,
            node_id=config.member,
            partitions=config.partitions,
            engine=config.storage.engine,
            clock=clock,
            entropy=entropy,
            slots=self._slots,
            features=self._node_class.FEATURES,
        )
        if self._founder is None:
            return record
        return births.joined(
            record,
            cluster=self._founder.cluster,
            cluster_id=self._founder.cluster_id,
            partitions=self._founder.partitions,
            hash=self._founder.hash,
            wanted_cluster=None,
            wanted_partitions=None,
            features=self._node_class.FEATURES,
        )

    def crash(self, name: str) -> SimFiles:
        """Kill a node's process now. Return its disk in the state that a killed process leaves."""
        process = self.running.pop(name)
        process.files.dead = True
        process.disk.kill()
        self.network.crash(name)
        # Closing the crashed node only frees its tasks, and reaches neither disk nor network.
        self._crash_cleanups.append(self.loop.create_task(_close_crashed(process)))
        return process.disk

    async def kill(self, *names: str) -> None:
        """Crash nodes, and wait until the others have noticed."""
        for name in names:
            self.crash(name)
        await self.wait_until(self.is_agreed, "the crashes are detected")

    async def restart(
        self, name: str, *, files: SimFiles | None = None, offset_ms: int = 0, agreed: bool = True
    ) -> FullNode:
        """Start a node that has crashed or stopped again, on its disk or another one."""
        for task in self._crash_cleanups:
            await task
        self._crash_cleanups.clear()
        node = await self.open(name, files=files, offset_ms=offset_ms)
        if agreed:
            await self.wait_until(lambda: self.is_agreed(), f"{name} is back")
        return node

    async def stop(self, name: str) -> None:
        """Stop a node cleanly."""
        await self.running.pop(name).node.close()

    async def terminate(self, name: str, grace_s: float = 1.0) -> None:
        """Shut a node down as after SIGTERM, in the order of ``api/process.py``."""
        node, server = self.node(name), self.server(name)
        await server.sentinel.withdraw()
        await server.cluster.withdraw()
        await node.graceful_shutdown.begin()
        await server.drain(grace_s)
        await node.graceful_shutdown.finish()
        await server.executor.stop()
        await self.stop(name)

    async def close(self) -> None:
        """Stop all nodes, and check that the event loop saw no unhandled exception."""
        self.delay = None
        self.network.heal()
        for name in list(self.running):
            process = self.running[name]
            if process.server is not None:
                await process.server.stop(0)
            await self.stop(name)
        for task in self._crash_cleanups:
            await task
        assert not self.failures, self.failures

    # The network.

    def cut(self, node: str, *others: str) -> None:
        """Block all traffic between a node and the named others, by default all others."""
        for other in others or [name for name in self.names if name != node]:
            self.network.cut(NodeId(node), NodeId(other))

    async def isolate(self, node: str, *others: str) -> None:
        """Like ``cut``, but wait until both sides have noticed."""
        others = others or tuple(name for name in self.names if name != node)
        self.cut(node, *others)
        pairs = [(node, other) for other in others] + [(other, node) for other in others]
        await self.wait_until(lambda: not any(self.sees(*pair) for pair in pairs), f"{node} is cut off")

    async def heal(self) -> None:
        """Open all paths, and wait until all live nodes see each other."""
        self.network.heal()
        await self.wait_until(self.is_agreed, "all see each other")

    def sees(self, observer: str, other: str) -> bool:
        """Whether a running node considers another node to be up."""
        if observer not in self.running:
            return False
        view = self.node(observer).members.view
        return NodeId(other) in view.nodes and view.up[view.nodes.index(NodeId(other))]

    def is_linked(self) -> bool:
        """Whether every live node has links to all others."""
        return all(
            process.node.transport.is_up(NodeId(other), lane)
            for name, process in self.running.items()
            for other in self.running
            if other != name
            for lane in (0, 1)
        )

    def is_agreed(self) -> bool:
        """Whether live nodes have links to each other and one layout, and know who is down."""
        if len({process.node.members.state.layout.digest for process in self.running.values()}) > 1:
            return False
        return self.is_linked() and all(
            up == (node in self.running)
            for process in self.running.values()
            for node, up in zip(process.node.members.view.nodes, process.node.members.view.up, strict=True)
        )

    def is_settled(self) -> bool:
        """Whether ``is_agreed`` holds and no rebalancing is in progress."""
        layouts = (process.node.members.state.layout for process in self.running.values())
        return all(layout.is_settled for layout in layouts) and self.is_agreed()

    def is_demoted(self, name: str) -> bool:
        """Whether any live node has demoted this node."""
        return any(name in process.node.takeover.reasons() for process in self.running.values())

    def are_all_in(self) -> bool:
        """Whether each live node coordinates its keys, and no key waits."""
        routes = [process.node.batches.routes for process in self.running.values()]
        return not any(route.inputs.demoted & self.running.keys() or route.earlier for route in routes)

    @asynccontextmanager
    async def demoting(self, *names: str) -> AsyncIterator[None]:
        """Demote some nodes for the duration of the block. They remain replicas."""
        for name in names:
            self.node(name).health.mark_stopping()
        await self.turns(20)
        yield
        for name in names:
            self.node(name).health.is_stopping = False
        await self.wait_until(self.are_all_in, "all nodes are back in")

    # Waiting.

    async def wait_until(
        self, condition: Callable[[], bool], what: str = "it", within_s: float = 20.0
    ) -> None:
        """Let time pass until a condition holds."""
        deadline = self.loop.time() + within_s
        while not condition():
            assert self.loop.time() < deadline, f"not within {within_s} s: {what}"
            await asyncio.sleep(_STEP_S)

    async def turns(self, count: int) -> None:
        """Let some turns of the loop pass. Time does not advance while anything is ready to run."""
        for _ in range(count):
            await asyncio.sleep(0)

    async def pass_s(self, seconds: float) -> None:
        """Let time pass."""
        end = self.loop.time() + seconds
        await self.wait_until(lambda: self.loop.time() >= end, within_s=seconds + 1)

    # Requests.

    def node(self, name: str) -> FullNode:
        return self.running[name].node

    def submit(
        self,
        name: str,
        operations: Sequence[Operation],
        *,
        bucket: bytes = BUCKET,
        options: RequestOptions | None = None,
        stops: Sequence[int] | None = None,
    ) -> Request:
        """Hand operations to a node's coordinator as one batch."""
        request = Request(len(operations))
        batch = columns.Batch()
        for kind, key, value in operations:
            assert batch.append(kind, digest.address_name(bucket, key), value if kind == SET else b"")
        ends = [batch.count] if stops is None else list(stops)
        if options is None and self.node(name).buckets.is_strong(bucket):
            # The operations are no pipeline, which would be left to the handlers.
            options = ANY_ORDER
        self.node(name).batches.submit(
            batch, ends, lambda batch, runs: request.take(ends, batch, runs), options
        )
        return request

    async def answer(self, request: Request, within_s: float = 5.0) -> list[Reply]:
        """Wait for the replies to a batch."""
        await self.wait_until(lambda: request.done, "an answer", within_s)
        return [reply for reply in request.replies if reply is not None]

    async def set(self, name: str, key: bytes, value: bytes, **options: Any) -> Reply:
        """Run one SET on the fast path."""
        return (await self.answer(self.submit(name, [(SET, key, value)], **_split(options))))[0]

    async def get(self, name: str, key: bytes, **options: Any) -> Reply:
        """Run one GET on the fast path."""
        return (await self.answer(self.submit(name, [(GET, key, b"")], **_split(options))))[0]

    def begin(
        self,
        name: str,
        bucket: bytes = BUCKET,
        options: RequestOptions = NO_OPTIONS,
        copies: RemoteCopies | None = None,
    ) -> Transaction:
        """A transaction on a node's own replica."""
        node = self.node(name)
        replication = node.replication_of(bucket)
        return replication.begin(node.buckets.get(bucket), options, copies or RemoteCopies())

    def ask(self, name: str, key: bytes, done: Callable[[bool], None]) -> None:
        """Start a transaction's quorum read of a key, without waiting for it."""
        coordinator, transaction = self.node(name), self.begin(name)
        transaction.key(key)
        transaction.close()
        coordinator.replication_of(BUCKET).ask(
            transaction, NO_OPTIONS, coordinator.batches.deadline_ns(), done
        )

    async def transact[T](
        self,
        name: str,
        work: Callable[[Transaction], T],
        bucket: bytes = BUCKET,
        options: RequestOptions = NO_OPTIONS,
    ) -> T:
        """Run a function in a transaction on this node, confirm its reads with a quorum, and commit.

        The function runs again after each quorum read. Errors are raised.
        """
        coordinator = self.node(name)
        replication, deadline_ns = (
            coordinator.replication_of(bucket),
            coordinator.batches.deadline_ns(options),
        )
        copies, loaded = RemoteCopies(), {}
        while True:
            transaction = self.begin(name, bucket, options, copies)
            transaction.loaded = loaded
            result: Any
            try:
                result = work(transaction)
                transaction.check_changes(0)
            except (SadikError, Unloaded) as error:
                result = error
            except Unread as error:
                raise error.failure from None
            finally:
                transaction.close()
            ended = self.loop.create_future()
            if transaction.unconfirmed_records or transaction.unconfirmed_collections:
                copies.read_rounds += 1
                replication.ask(transaction, options, deadline_ns, ended.set_result)
                await ended
            elif isinstance(result, Unloaded):
                members = await coordinator.collection_reader.indexed(
                    result.key, result.kind, result.cleared_at
                )
                loaded[result.key.digest] = members
            elif isinstance(result, SadikError):
                raise result
            else:
                break
        failures = replication.commit(transaction, options, deadline_ns, ended.set_result)
        if failures is None:
            transaction.on_commit()
            failures = (await ended).of_writes
        if failures:
            raise next(iter(failures.values()))
        return result  # type: ignore[no-any-return]

    async def read(
        self, name: str, key: bytes, bucket: bytes = BUCKET, options: RequestOptions = NO_OPTIONS
    ) -> Record | SadikError:
        """The record of a key, read with R replies."""
        try:
            return await self._waited(
                self.transact(name, lambda transaction: transaction.key(key), bucket, options)
            )
        except SadikError as error:
            return error

    async def members(
        self, name: str, key: bytes, kind: int, bucket: bytes = BUCKET, options: RequestOptions = NO_OPTIONS
    ) -> kernel.CollectionIndex | None:
        """The collection of a key, compared with R replicas. Errors are raised."""
        return await self.transact(
            name,
            lambda transaction: transaction.whole_collection(transaction.key(key), kind),
            bucket,
            options,
        )

    async def update(
        self,
        name: str,
        key: bytes,
        change: Callable[[Record], None],
        *,
        bucket: bytes = BUCKET,
        options: RequestOptions = NO_OPTIONS,
    ) -> SadikError | None:
        """Read a key, change its record once and commit it; None when that is acknowledged."""

        def work(transaction: Transaction) -> None:
            record = transaction.key(key)
            if not transaction.unconfirmed_records:
                change(record)

        try:
            await self._waited(self.transact(name, work, bucket, options))
        except SadikError as error:
            return error
        return None

    async def _waited[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Await ``work`` by polling, so that its last messages have time to arrive."""
        task = self.loop.create_task(work)
        await self.wait_until(task.done, "a transaction")
        return task.result()

    async def repair(self, *names: str) -> None:
        """Run a complete round of anti-entropy on these nodes, by default all."""
        for name in names or list(self.running):
            exchange = self.node(name).anti_entropy
            unbuilt = 1
            while unbuilt:
                before = exchange.statistics().rounds
                exchange.repair(None)
                await self.wait_until(
                    lambda exchange=exchange, before=before: exchange.statistics().rounds > before
                )
                # A round skips the partitions whose Merkle trees are not built yet.
                unbuilt = exchange.statistics().round.unbuilt

    def connect(self, name: str) -> NodeClient:
        """A Redis client of a node."""
        self._clients += 1
        return NodeClient(self.server(name), self._clients)

    def plain(self, name: str) -> SiblingValues:
        """Reads and writes values with their contexts at a node, as HTTP does."""
        return self.server(name).values

    def call_service(self, name: str) -> CallService:
        """The part of a node that runs forwarded commands."""
        return self.server(name).executor.forwarding.service

    def server(self, name: str) -> RespServer:
        """Return a node's RESP server. From the first call on, all running nodes serve commands."""
        for process in self.running.values():
            if process.server is None:
                process.server = self._serve(process)
        server = self.running[name].server
        assert server is not None
        return server

    def _serve(self, instance: RunningNode) -> RespServer:
        if self._has_limits:
            instance.quotas = Quotas(instance.node, instance.node.users, Registry())
            instance.quotas.start()
        return resp_server(instance.node, instance.clock, instance.node.identity.node_id, instance.quotas)

    async def settle(self) -> None:
        """Heal the network, and let hinted handoff and one round of anti-entropy make all replicas equal."""
        await self.heal()
        await self.wait_until(self.no_hints, "all hints are delivered", within_s=60)
        await self.repair()
        assert self.equal(), self.differences()

    async def delete_behind(self, absent: str, key: bytes) -> None:
        """Delete a key that all nodes have while one of them is cut off."""
        first, second, *_ = [name for name in self.names if name != absent]
        assert (await self.set(first, key, b"created", w=3)).ok
        await self.isolate(absent)
        assert await self.update(first, key, lambda record: record.delete()) is None
        await self.wait_until(lambda: self.values(second, key) == [])

    def set_clocks(self, hours: float) -> None:
        """Set all wall clocks ``hours`` ahead of virtual time."""
        for process in self.running.values():
            process.clock.offset_ms = int(hours * 3_600_000)

    async def collect(self, hours: float) -> None:
        """Advance the wall clocks to ``hours`` after the start, and run garbage collection on all nodes.

        The clocks advance in steps with a collection each, because a node takes one big jump for a pause.
        """
        process = next(iter(self.running.values()))
        passed = process.clock.offset_ms / 3_600_000
        while passed < hours:
            passed = min(hours, passed + 0.25)
            self.set_clocks(passed)
            for process in self.running.values():
                process.node.collect()
        for process in self.running.values():
            await self.wait_until(lambda node=process.node: not node.collect(), within_s=200)  # type: ignore[misc]

    # Inspecting and manipulating replicas.

    def digest(self, key: bytes, bucket: bytes = BUCKET) -> bytes:
        return digest.digest(digest.address_name(bucket, key))

    def preference(self, key: bytes, bucket: bytes = BUCKET) -> list[str]:
        """Return a key's preference list of all nodes, with its N primaries first."""
        view = next(iter(self.running.values())).node.members.view
        partition = view.partition_of(self.digest(key, bucket))
        return [str(node) for node in view.preference(partition, len(view.nodes))]

    def commit_group(self, name: str, key: bytes, bucket: bytes = BUCKET) -> Any:
        """A value that is equal for the keys that a node can change in one commit."""
        node = self.node(name)
        return node.replication_of(bucket).commit_group(node.buckets.get(bucket), key)

    def keys_of(self, primaries: Sequence[str], count: int = 1) -> list[bytes]:
        """Keys whose first primaries are these, in that order."""
        found: list[bytes] = []
        number = 0
        while len(found) < count:
            key = b"key-%d" % number
            if self.preference(key)[: len(primaries)] == list(primaries):
                found.append(key)
            number += 1
            assert number < 100_000, f"no partition has the primaries {primaries}"
        return found

    def local_replica(self, name: str) -> dict[bytes, bytes]:
        """Return a node's version sets by digest, without flushed ones; ``b"?"`` for an unreadable record."""
        buckets = self.node(name).buckets
        found: dict[bytes, bytes] = {}
        for entry in _entries(self.node(name).engine):
            if entry.value is None:
                found[entry.digest] = b"?"
                continue
            bucket = buckets.get(entry.name[1 : 1 + entry.name[0]])
            if entry.space == bucket.space and versions.timestamp_max(entry.value) > bucket.flushed_at:
                found[entry.digest] = bytes(entry.value)
        return found

    def holds(self, name: str, key: bytes, bucket: bytes = BUCKET) -> bytes:
        """The version set of a key in a node's own data, ``b""`` for none."""
        (found,) = self.node(name).store.sets([self.digest(key, bucket)])
        return b"?" if found is None else found

    def put(self, name: str, key: bytes, encoded: bytes, bucket: bytes = BUCKET) -> None:
        """Write a version set directly into a node's engine, bypassing its store. ``b""`` removes the key."""
        node = self.node(name)
        space = node.buckets.for_merge(bucket).space
        if encoded:
            node.engine.put(self.digest(key, bucket), digest.address_name(bucket, key), encoded, space)
        else:
            node.engine.remove(self.digest(key, bucket))

    def lose(self, name: str, key: bytes) -> None:
        """Remove a key from a node's memory engine, and count that as a data loss."""
        self.put(name, key, b"")
        self.engines[name].lost += 1

    def deafen(self, name: str) -> Callable[[], None]:
        """Make a node acknowledge version sets without storing them, until the returned function is
        called."""
        store: Any = self.node(name).store

        def merge(batch: Any) -> int:
            batch.status[:] = bytes((replica.MERGED,)) * len(batch.status)
            return 0

        store.merge = merge
        return lambda: delattr(store, "merge")

    def snapshot(self, name: str) -> Callable[[], None]:
        """Save a node's records. The returned function restores them, as if it had missed all later
        writes."""
        node = self.node(name)
        held = list(_entries(node.engine))

        def roll_back() -> None:
            digests = [entry.digest for entry in _entries(node.engine)]
            node.engine.remove_many(digests)
            node.collections.cache.remove(digests)
            for entry in held:
                node.engine.put(entry.digest, entry.name, entry.value, entry.space)
            # An actor must hold all that it has written.
            node.store.redraw_actor()

        return roll_back

    def kept(self, name: str, key: bytes) -> bytes:
        """The version set of a key in a node's hints."""
        return self.node(name).hints.sets_for([self.digest(key)])[0]

    def values(self, name: str, key: bytes, bucket: bytes = BUCKET) -> list[bytes]:
        """Live values of a key in a node's own data."""
        return payloads(self.holds(name, key, bucket))

    def hints(self, name: str) -> dict[str, int]:
        """Number of hints by owner."""
        owners = self.node(name).hints.owners()
        return {str(owner): share.hints for owner, share in owners.items() if share.hints}

    def differences(self) -> list[str]:
        """Describe the keys on which the live primaries disagree."""
        held = {name: self.local_replica(name) for name in self.running}
        view = next(iter(self.running.values())).node.members.view
        found = []
        for key in sorted({key for holding in held.values() for key in holding}):
            primaries = view.preference(view.partition_of(key), view.effective_n(3))
            fingerprints = {
                name: _fingerprint(key, held[name].get(key, b"")) for name in primaries if name in held
            }
            if len(set(fingerprints.values())) > 1:
                found.append(f"{key.hex()}: {fingerprints}")
        return found

    def equal(self) -> bool:
        """Whether all live primaries hold the same data."""
        return not self.differences()

    def no_hints(self) -> bool:
        """Whether no node has a pending hint."""
        return not any(self.hints(name) for name in self.running)


class Ledger:
    """Checks D1: every dot that was seen on any node always stands for the same value."""

    def __init__(self) -> None:
        self._values: dict[tuple[bytes, int, int], tuple[int, bytes]] = {}

    def look(self, cluster: Cluster) -> None:
        """Record and check the dots that all nodes hold now, including those in hints."""
        for name in cluster.running:
            node = cluster.node(name)
            held = cluster.local_replica(name)
            sets = list(held.items()) + list(zip(held, node.hints.sets_for(list(held)), strict=True))
            for key, stored in sets:
                for value in versions.decode(stored)[1] if stored not in (b"", b"?") else ():
                    dot = (key, value.actor, value.stamp)
                    known = self._values.setdefault(dot, (value.flags, value.payload))
                    assert known == (value.flags, value.payload), f"two values share the dot {dot}"


def payloads(encoded: bytes) -> list[bytes]:
    """Live values of a version set."""
    return [value.payload for value in versions.siblings(encoded, 0, EPOCH_MS)] if encoded else []


def dots(encoded: bytes) -> list[tuple[int, int]]:
    """(actor, timestamp) of every value and tombstone in a version set."""
    return [(value.actor, value.stamp) for value in versions.decode(encoded)[1]] if encoded else []


def _fingerprint(key: bytes, encoded: bytes) -> int:
    return -1 if encoded == b"?" else versions.fingerprint(key, encoded)


def _entries(engine: Engine) -> Iterator[Any]:
    after = b""
    while page := engine.scan(after, EVERYTHING, 512):
        yield from page
        after = page[-1].digest


def _split(options: dict[str, Any]) -> dict[str, Any]:
    bucket = options.pop("bucket", BUCKET)
    return {"bucket": bucket, "options": RequestOptions(**options) if options else None}


async def _close_crashed(process: RunningNode) -> None:
    if process.server is not None:
        with contextlib.suppress(Exception):
            await process.server.stop(0)
    with contextlib.suppress(Exception):
        await process.node.close()


core_cluster = partial(Cluster, node_class=EmbeddedNode)


class Overlay:
    """An object with some attributes replaced. Compiled classes do not allow that in place."""

    def __init__(self, base: Any, **replaced: Any) -> None:
        vars(self).update(replaced, _base=base)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._base, name)


def replace_steps(coordinator: Any, **steps: Any) -> Callable[[], None]:
    """Replace methods of the default bucket's replication, whose compiled class takes no attributes.

    Returns:
        A function that puts the methods back.
    """
    replication_of = coordinator.replication_of
    replication = replication_of(b"0")
    replaced = Overlay(replication, **steps)
    coordinator.replication_of = lambda name: (
        replaced if (found := replication_of(name)) is replication else found
    )
    return partial(setattr, coordinator, "replication_of", replication_of)


def shuffled[T](rng: random.Random, items: Sequence[T]) -> list[T]:
    """Return a shuffled copy."""
    result = list(items)
    rng.shuffle(result)
    return result
