"""Dynamo's interface: ``get(key)`` and ``put(key, value, context)`` (Dynamo 4.1, 4.5).

Any node coordinates a read. It asks the key's replicas, waits for R of them, and returns every value that no
other supersedes, with a context that names these versions. Stale replicas are repaired afterwards.

A replica coordinates a write, so other nodes forward it. The replica replaces the versions that the context
names, keeps the others as siblings, stores the result, and replies once W replicas have it. Fallback nodes
take the place of replicas that are down (Dynamo 4.6).

Each request here is a batch of one key. The servers send larger batches through the same ``Batches``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NamedTuple, TypeVar

import msgspec

from sadik.comms.messages import Kind, decoded, encode
from sadik.comms.peers import Peers
from sadik.config import LimitsConfig
from sadik.env.awaiting import settle
from sadik.errors import InvalidRequest, Misrouted, Unavailable, WrongType
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.node.barrier import Barrier
from sadik.node.buckets.facts import Bucket
from sadik.node.buckets.quorum_names import Quorum
from sadik.node.coordinator import writes
from sadik.node.coordinator.batches import TICK_MS, Batches
from sadik.node.coordinator.contexts import Contexts
from sadik.node.coordinator.fallback import FallbackCoordinator
from sadik.node.coordinator.flight import Flight
from sadik.node.coordinator.read_repair import repair_own
from sadik.node.coordinator.readiness import Readiness
from sadik.node.coordinator.routing import Routing
from sadik.node.coordinator.updates import Failures, News
from sadik.node.coordinator.writes import Write, Written
from sadik.node.data.records import Record
from sadik.node.data.stamps import GAP
from sadik.node.data.store import Store
from sadik.node.quorums.options import RequestOptions, parse_options

DEFAULT_BUCKET: Final = b"0"
_Result = TypeVar("_Result")


class Siblings(NamedTuple):
    """The concurrent values of a key, newest first, and the context with which a write replaces them."""

    values: list[bytes]
    context: bytes


class Coordinator:
    """Reads and writes single keys of eventually consistent buckets. R and W default to a majority."""

    def __init__(
        self,
        batches: Batches,
        routing: Routing,
        store: Store,
        fallback: FallbackCoordinator,
        contexts: Contexts,
        peers: Peers,
        barrier: Barrier,
        readiness: Readiness,
        limits: LimitsConfig,
    ) -> None:
        self._batches, self._routing, self._peers = batches, routing, peers
        self._store, self._fallback, self._contexts = store, fallback, contexts
        self._barrier, self._readiness, self._limits = barrier, readiness, limits

    async def get(
        self,
        key: bytes,
        *,
        bucket: bytes = DEFAULT_BUCKET,
        r: Quorum | None = None,
        timeout_ms: int | None = None,
    ) -> Siblings:
        """Read a key from R replicas. Raises ``Unavailable`` if fewer respond in time."""
        _require_bytes(bucket=bucket, key=key)
        return await self._run(partial(self._read, bucket, key), bucket, r=r, timeout_ms=timeout_ms)

    async def put(
        self,
        key: bytes,
        value: bytes,
        context: bytes | None = None,
        *,
        bucket: bytes = DEFAULT_BUCKET,
        w: Quorum | None = None,
        timeout_ms: int | None = None,
    ) -> bytes | None:
        """Store a value on W replicas, in place of the values that were read with ``context``.

        Returns:
            The context for a further write, or None if siblings remain.
        Raises:
            InvalidRequest: An argument is invalid, or a limit is reached. Nothing was written.
            Unavailable, StorageError: The write may still take effect if the error has ``maybe_applied``.
        """
        _require_bytes(bucket=bucket, key=key, value=value, context=b"" if context is None else context)
        writes.check_payload(value, self._limits.value_bytes_max)
        write = Write(bucket, key, value, context, metadata=b"", w=w, pw=None, timeout_ms=0, ttl_ms=None)
        return await self._run(partial(self._route, write), bucket, w=w, timeout_ms=timeout_ms)

    async def delete(
        self,
        key: bytes,
        context: bytes,
        *,
        bucket: bytes = DEFAULT_BUCKET,
        w: Quorum | None = None,
        timeout_ms: int | None = None,
    ) -> bytes | None:
        """Like ``put``, but write a tombstone. Values that ``context`` has not seen survive."""
        _require_bytes(bucket=bucket, key=key, context=context)
        write = Write(bucket, key, None, context, metadata=b"", w=w, pw=None, timeout_ms=0, ttl_ms=None)
        return await self._run(partial(self._route, write), bucket, w=w, timeout_ms=timeout_ms)

    # Reads.

    async def _read(self, bucket: bytes, key: bytes, options: RequestOptions, deadline_ns: int) -> Siblings:
        record = self._local_record(self._bucket(bucket), key)
        if not self._batches.is_alone:
            record = await self._merge_replicas(record, options, deadline_ns)
        _refuse_collection(record)
        return Siblings([value.payload for value in record.siblings()], self._contexts.encode(record))

    async def _merge_replicas(self, record: Record, options: RequestOptions, deadline_ns: int) -> Record:
        """Wait for R replicas, and add the versions that the local record lacks."""
        quorum: asyncio.Future[tuple[Flight, News]] = asyncio.Future()
        done = partial(settle, quorum)
        self._batches.updates.read(
            [record], options, deadline_ns, lambda flight, news: done((flight, news)), done
        )
        flight, news = await quorum
        if flight.batch.errors:
            raise flight.batch.errors[0]
        if flight.batch.has_place(columns.END):
            raise Misrouted("the replicas could not be read; try again")
        if news:
            record = self._local_record(self._bucket(record.bucket), record.key, {record.digest: news[0]})
            if not record.is_foreign and record.stored != record.base:
                repair_own(self._store, [(record.digest, record.name, record.stored)])
        if record.is_foreign and flight.answered:
            # The context sends the next write to the replica that responded first (Dynamo 5).
            record.fastest = flight.answered[0][0]
        return record

    # Writes.

    async def _route(self, write: Write, options: RequestOptions, deadline_ns: int) -> bytes | None:
        """Coordinate a write here, or forward it to a replica."""
        if self._bucket(write.bucket).is_paused:
            raise Misrouted("writes to the bucket are paused; nothing was done")
        replica = self._routing.holder(write.bucket, write.key, write.context)
        if replica is None:
            return await self._write(write, options, deadline_ns)
        left_ms = max((deadline_ns - self._batches.now_ns()) // 1_000_000, 1)
        write = msgspec.structs.replace(
            write, w=options.w, timeout_ms=left_ms, layout=self._batches.layout_mark
        )
        reply = await self._peers.call(replica, Kind.WRITE, encode(write), timeout_ms=left_ms, round_trips=0)
        return decoded(reply, Written).context

    async def _write(self, write: Write, options: RequestOptions, deadline_ns: int) -> bytes | None:
        """Add a version to the local record, store it, and wait for W replicas."""
        bucket, limits = self._bucket(write.bucket), self._limits
        if write.payload is not None and self._store.memory.is_full:
            raise self._store.memory.error()
        # Nothing is awaited between this read and the commit, so no other write can intervene.
        record = self._local_record(bucket, write.key)
        _refuse_collection(record)
        self._store.hybrid.reserve(GAP)  # Concurrent updates rank below this write (``data/stamps.py``).
        covers = writes.covered_by(self._contexts, write.context, record)
        expires_at_ms = -1 if bucket.ttl_ms < 0 else record.now_ms + bucket.ttl_ms
        context = writes.add_version(self._contexts, record, covers, write.payload, b"", expires_at_ms)
        siblings_max = min(limits.siblings_max, bucket.properties.siblings_max)
        writes.check_version_set(record.stored, limits.set_bytes_max, siblings_max)

        quorum: asyncio.Future[Failures] = asyncio.Future()
        refused = self._batches.updates.commit([record], options, deadline_ns, partial(settle, quorum), False)
        if failures := refused or await quorum:
            raise failures[record.digest]
        return context

    def serve_writes(self) -> None:
        """Coordinate the writes that other nodes forward."""
        self._peers.serve(Kind.WRITE, self._on_write)

    async def _on_write(self, sender: NodeId, payload: bytes) -> bytes:
        write = decoded(payload, Write)
        if len(encode(write)) != len(payload):
            # The decoder skips unknown fields, and the write must not run without its condition.
            raise InvalidRequest("a write from HTTP must be sent in CALLS; nothing was done")
        self._batches.check_layout(sender, write.layout)
        options = RequestOptions(w=write.w, timeout_ms=write.timeout_ms or None)
        return encode(Written(await self._write(write, options, self._batches.deadline_ns(options))))

    # Shared steps.

    async def _run(
        self, attempt: Callable[[RequestOptions, int], Awaitable[_Result]], bucket: bytes, **given: object
    ) -> _Result:
        """Run a request. ``Misrouted`` means that nothing was done, so it is retried until the deadline."""
        options = parse_options((name, str(value)) for name, value in given.items() if value is not None)
        self._routing.check_options(bucket, options)
        deadline_ns = self._batches.deadline_ns(options)
        while self._readiness.is_open:
            try:
                with self._barrier.under_way():
                    return await attempt(options, deadline_ns)
            except Misrouted:
                if self._batches.now_ns() + TICK_MS * 1_000_000 >= deadline_ns:
                    raise
            await asyncio.sleep(TICK_MS / 1000)
        raise Unavailable(f"node {self._batches.node} is not running; nothing was done")

    def _local_record(self, bucket: Bucket, key: bytes, remote: dict[bytes, bytes] | None = None) -> Record:
        """Return this node's versions of a key, merged with ``remote``. A fallback has them as hints."""
        record, view = self._store.records([(bucket, key)], remote)[bucket.name, key], self._batches.view
        primaries = view.targets(bucket.properties.n, bucket.name).primaries[view.partition_of(record.digest)]
        record.is_foreign = view.me not in primaries.tolist()
        if record.is_foreign:
            self._fallback.adopt(record)
        return record

    def _bucket(self, name: bytes) -> Bucket:
        bucket = self._store.bucket(name)
        if bucket.is_exact:
            raise InvalidRequest("the bucket is strongly consistent, so it needs a Redis or HTTP client")
        if bucket.stops_reads:
            raise Misrouted("the bucket is being converted; nothing was done")
        return bucket


def _refuse_collection(record: Record) -> None:
    if record.readable and record.kind:
        raise WrongType


def _require_bytes(**arguments: object) -> None:
    for name, value in arguments.items():
        if not isinstance(value, bytes):
            raise InvalidRequest(f"{name} must be bytes, not {type(value).__name__}")
