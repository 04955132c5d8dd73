"""The RESP server over a coordinator that answers when it is told to.

``Alone`` is what the RESP face asks of a coordinator, over the vnodes of one engine in memory. While it
``holds``, nothing is handed over: answers wait in ``held`` until a test lets one go, in whatever order; so
other nodes are slow, and overtake each other.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any

from sadik.api.resp.server import RespServer
from sadik.causality.clock import HybridClock
from sadik.causality.context import decode_context, encode_context
from sadik.config import NodeConfig
from sadik.errors import InvalidRequest, LimitReached, SadikError, StorageError, StorageFailed
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, versions
from sadik.node.buckets import Bucket, BucketProperties, BucketRegistry
from sadik.node.coordinator.coordinator import Coordinator
from sadik.node.options import Options
from sadik.node.records import Record
from sadik.node.vnode import Vnodes
from sadik.node.whole_buckets.messages import Explanation, KeyPage
from sadik.settings import Address
from sadik.storage.memory_engine import MemoryEngine
from sadik.storage.service import SyncService
from tests.api.resp_node import (
    Client,
    HandClock,
    HandWorker,
    SeededEntropy,
    configuration,
    settle,
    start_server,
)

Done = Callable[[columns.Batch, Sequence[int]], None]
Forwarded = tuple[NodeId, bytes, int, list[bytes], int]
_CONTEXT_KEY = bytes(32)


class Alone:
    """A coordinator without other nodes, whose answers wait until a test releases them.

    Attributes:
        holds: Whether answers wait for ``release``.
        by_run: Whether each run of a batch is answered by itself.
        held: The answers that wait, the oldest first.
        submitted: The operations of each batch.
        elsewhere: Keys that other nodes coordinate.
        forwards: Called with each forwarded command. The client gets its reply.
        fault: While set, the outcome of all reads of records, and of whole batches.
        commit_fault: While set, the outcome of all commits, although their records were stored.
    """

    run_command: Callable[[bytes, int, list[bytes]], Awaitable[bytes]]
    takes_calls = False
    has_others = False
    has_sites = False
    exact = SimpleNamespace(buckets={})
    exact_records = None

    def __init__(self, config: NodeConfig, clock: HandClock, worker: HandWorker, seed: int) -> None:
        self._config = config
        self.engine = MemoryEngine()
        self._buckets = BucketRegistry(self.engine)
        offset_ms = config.limits.clock_offset_max_ms
        self.vnodes = Vnodes(
            self.engine,
            self._buckets,
            clock=clock,
            hybrid=HybridClock(clock, node="n1", clock_offset_max_ms=offset_ms),
            entropy=SeededEntropy(seed),
            read_bytes_max=max(config.limits.value_bytes_max, 16 << 20),
            value_bytes_max=config.limits.value_bytes_max,
            horizon=(1 << 64) - 1,
            clock_offset_max_ms=offset_ms,
        )
        self.sync = SyncService(self.engine, worker, clock, config.storage.sync, 1000)
        self.holds = self.by_run = False
        self.held: list[Callable[[], None]] = []
        self.submitted: list[int] = []
        self.asked: list[tuple[Options, bool]] = []
        self.elsewhere: dict[bytes, NodeId] = {}
        self.forwards: Callable[[Forwarded], Awaitable[bytes]] | None = None
        self.fault: SadikError | None = None
        self.commit_fault: SadikError | None = None
        self.is_ready = True
        self.trouble = ""

    def release(self, number: int = 0) -> None:
        """Hand over one answer that is held."""
        self.held.pop(number)()

    def release_all(self) -> None:
        while self.held:
            self.release()

    def _hand_over(self, call: Callable[[], None]) -> None:
        if self.holds:
            self.held.append(call)
        else:
            call()

    # Plain operations.

    def submit(
        self, batch: columns.Batch, stops: list[int], done: Done, options: Options | None = None
    ) -> None:
        digest.digest_many(batch.count, batch.data, batch.name_starts, batch.name_lengths, batch.digests)
        batch.link()
        self.submitted.append(batch.count)
        if self.fault is not None:
            batch.status[:] = bytes((columns.FAILED,)) * batch.count
            batch.errors = dict.fromkeys(range(batch.count), self.fault)
            self._answer(done, batch, list(range(len(stops))))
            return
        ticket = 0
        try:
            self.vnodes.lay_out(batch)
            stored = self.vnodes.read(batch)
            left = batch.count - stored.taken
            batch.places[stored.taken :] = bytes((columns.END,)) * left
            batch.status[stored.taken :] = bytes((columns.AGAIN,)) * left
            ticket = self.vnodes.apply(batch, stored)
        except StorageError as error:
            _fail_writes(batch, error)
        pending = self.sync.pending(ticket)
        ready: list[int] = []
        waiting: list[int] = []
        first = 0
        for number, stop in enumerate(stops):
            writes = any(kind & columns.WRITES for kind in batch.kinds[first:stop])
            (waiting if pending and writes else ready).append(number)
            first = stop

        def durable(error: StorageFailed | None) -> None:
            if error is not None:
                _fail_writes(batch, error)
            self._answer(done, batch, waiting)

        if ready:
            self._answer(done, batch, ready)
        if waiting:
            self.sync.wait(ticket, durable)

    def _answer(self, done: Done, batch: columns.Batch, runs: list[int]) -> None:
        for part in [[run] for run in runs] if self.by_run else [runs]:
            self._hand_over(partial(done, batch, part))

    # Commands.

    def read_records(
        self,
        addresses: Sequence[tuple[bytes, bytes]],
        options: Options,
        done: Callable[[dict[tuple[bytes, bytes], Record] | SadikError], None],
        *,
        quorum: bool = True,
        kinds: object = None,
    ) -> None:
        self.asked.append((options, quorum))

        def read() -> None:
            found: dict[tuple[bytes, bytes], Record] | SadikError
            try:
                if self.fault is not None:
                    raise self.fault
                found = self.vnodes.records((self.bucket(bucket), key) for bucket, key in addresses)
            except SadikError as error:
                found = error
            done(found)

        self._hand_over(read)

    def deadline_ns(self, options: Options) -> int:
        return self.vnodes.clock.monotonic_ns() + 1_000_000_000

    def commit(
        self,
        records: Sequence[Record],
        options: Options,
        done: Callable[[SadikError | None], None],
        *,
        deadline_ns: int | None = None,
    ) -> None:
        try:
            ticket = self.vnodes.commit(records)
        except StorageError as error:
            done(error)
            return
        self._when_durable(ticket, lambda error: self._hand_over(lambda: done(error or self.commit_fault)))

    change = Coordinator.change

    def _when_durable(self, ticket: int, done: Callable[[SadikError | None], None]) -> None:
        if self.sync.pending(ticket):
            self.sync.wait(ticket, done)
        else:
            done(None)

    def check_limits(self, record: Record) -> None:
        limits = self._config.limits
        if len(record.stored) > limits.set_bytes_max:
            raise LimitReached(f"the values of this key would take more than {limits.set_bytes_max} bytes")

    def route(self, bucket: bytes, key: bytes, *, single: bool = False) -> NodeId | None:
        return self.elsewhere.get(key)

    def holder(self, bucket: bytes, key: bytes) -> NodeId | None:
        return self.elsewhere.get(key)

    def note_refusal(self, node: NodeId | None) -> None:
        """Nothing else can coordinate."""

    async def forward_command(
        self,
        node: NodeId,
        bucket: bytes,
        protocol: int,
        arguments: list[bytes],
        timeout_ms: int,
        options: Options | None = None,
    ) -> bytes:
        assert self.forwards is not None
        return await self.forwards((node, bucket, protocol, arguments, timeout_ms))

    # Buckets, and what is asked of the whole node.

    def bucket(self, name: bytes) -> Bucket:
        return self._buckets.get(name)

    def is_exact(self, bucket: bytes) -> bool:
        return False

    def bucket_for_write(self, name: bytes) -> Bucket:
        return self._buckets.for_write(name)

    async def count(self, bucket: bytes) -> int:
        return self.keys_here(bucket)

    def keys_here(self, bucket: bytes) -> int:
        found = self._buckets.get(bucket)
        return self.engine.count(found.space) if found.stored else 0

    @property
    def about(self) -> Alone:
        """It tells of itself."""
        return self

    def expiring(self, bucket: bytes) -> int:
        return 0

    def expired(self) -> int:
        return 0

    async def scan(self, bucket: bytes, cursor: int, count: int, only: None = None) -> KeyPage:
        """A page of the whole, by place: the top 52 bits of the digest."""
        if not 0 <= cursor < 1 << 52:
            raise InvalidRequest("invalid cursor")
        keys = [(place, key) for place, key in self._keys(bucket) if place >= cursor]
        page = keys[:count]
        return KeyPage([key for _, key in page], page[-1][0] + 1 if len(keys) > count else 0)

    def _keys(self, bucket: bytes) -> list[tuple[int, bytes]]:
        found = self._buckets.get(bucket)
        now_ms = self.vnodes.clock.wall_ms()
        return [
            (int.from_bytes(entry.digest[:8], "big") >> 12, entry.name[len(found.prefix) + 2 :])
            for entry in self.engine.scan(b"", b"\xff" * 16, 1 << 20, 1 << 30)
            if entry.value is not None
            and entry.space == found.space
            and versions.newest(entry.value, found.floor, now_ms) is not None
        ]

    async def random_key(self, bucket: bytes) -> bytes | None:
        keys = self._keys(bucket)
        return keys[0][1] if keys else None

    async def flush(self, buckets: Sequence[bytes]) -> None:
        for bucket in buckets:
            found = self._buckets.get(bucket)
            stamp = self.vnodes.stamp_above(max(self.vnodes.stamps_greatest(found), default=0))
            self.vnodes.ticket_last = self._buckets.truncate(bucket, stamp)
        await self.sync.durable(self.vnodes.ticket_last)

    def buckets(self) -> list[bytes]:
        return self._buckets.names()

    def properties(self, bucket: bytes) -> BucketProperties:
        return self._buckets.get(bucket).properties

    async def explain(self, bucket: bytes, key: bytes) -> Explanation:
        digest = self.record(bucket, key).digest
        return Explanation(bucket, key, digest.hex(), int.from_bytes(digest[:8], "big"), 7, 1, 1, 1, [])

    def client_layout(self, bucket: bytes) -> dict[str, object]:
        return {"version": 1, "nodes": [{"node": "n1"}]}

    def check_options(self, bucket: bytes, options: Options) -> None:
        for name in ("r", "w", "pr", "pw"):
            if (getattr(options, name) or 0) > 1:
                raise InvalidRequest(f"{name} is more than the 1 replica(s) of this bucket")

    def encode_context(self, record: Record) -> bytes:
        entries = record.context()
        return encode_context(entries, record.digest, _CONTEXT_KEY) if entries else b""

    def decode_context(self, context: bytes, record: Record) -> Sequence[tuple[int, int]]:
        return decode_context(context, record.digest, _CONTEXT_KEY)

    def status(self) -> dict[str, object]:
        facts: dict[str, object] = {"node": "n1", "cluster": "c", "engine": self._config.storage.engine}
        facts["writable"] = True
        return {**facts, "members": 1, "live_members": 1, "layout_version": 1, "hints": 0, "ready": True}

    def ready(self) -> bool:
        return self.is_ready

    def was_ready(self) -> bool:
        return self.is_ready

    # For tests.

    def record(self, bucket: bytes, key: bytes) -> Record:
        """The record of one address."""
        (record,) = self.vnodes.records([(self._buckets.get(bucket), key)]).values()
        return record


def _fail_writes(batch: columns.Batch, error: SadikError) -> None:
    """Give all writes of a batch the same error."""
    for index in range(batch.count):
        if batch.kinds[index] & columns.WRITES:
            batch.status[index] = columns.FAILED
            batch.errors[index] = error


class ToldWorld:
    """A server over ``Alone``, and its clients."""

    def __init__(self, coordinator: Alone, server: RespServer, address: Address, clock: HandClock) -> None:
        self.coordinator = coordinator
        self.clock = clock
        self.server = server
        self.address = address
        self._connected = 0

    def connect(self) -> Client:
        self._connected += 1
        return Client(self.server, self._connected)

    async def settle(self) -> None:
        """Run what is ready, until nothing is left that any input could still cause."""
        await settle(self.server)


@asynccontextmanager
async def running_told(
    config: NodeConfig | None = None, *, worker: HandWorker | None = None, seed: int = 1
) -> AsyncIterator[ToldWorld]:
    """A server that answers when it is told to; at the end nothing may have failed unseen."""
    failures: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: failures.append(context))
    config, clock = config or configuration(), HandClock()
    coordinator = Alone(config, clock, worker or HandWorker(), seed)
    server, address = await start_server(coordinator, config, clock)
    try:
        yield ToldWorld(coordinator, server, address, clock)
    finally:
        coordinator.holds = False
        coordinator.release_all()
        await server.stop(0)
    assert not failures, failures
