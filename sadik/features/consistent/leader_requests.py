"""Requests to the leader of a strongly consistent partition, and the leader's handling of them.

They read records, whole collections and the marks that ``WATCH`` compares, and they flush and restore
partitions. ``replication.py`` uses the reads when a transaction needs a key that another node leads.

The leader replies only after a majority has confirmed the state that it read, so the requester never gets
data that could still be lost. The message kind is ``OWNER``, the protocol's name for a leader.

A ``Term`` is this node's leadership of some partitions (``term.py``). Requests run only while it is *open*,
which a term in a route always is. After an ``await``, check ``is_open`` again before writing. ``Misrouted``
means that the request may be repeated, which ``ask`` does at the node where it began.

request                         writes  repeated after an unknown outcome  harmless if it runs late
ReadSets, ReadCollection, Mark  no      yes                                yes
Restore                         yes     yes: it skips existing keys        yes
Clear                           yes     no                                 no: it would delete newer keys

A new request needs a branch in ``_answer``. ``_run_or_forward`` applies the first two columns, and ``_serve``
the last. A read may still delete expired keys, which does not count as a write of the request.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, assert_never

import msgspec

from sadik.comms.messages import Kind, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.env.awaiting import result_of
from sadik.errors import (
    CorruptRecord,
    InvalidRequest,
    LimitReached,
    Misrouted,
    SadikError,
    StorageError,
    Unavailable,
    WrongType,
    cause_of,
)
from sadik.features.collections.local import LocalCollections
from sadik.features.consistent import expiry, restoring
from sadik.features.consistent.request_errors import LEADER_CHANGED, no_leader, with_outcome
from sadik.features.consistent.service import StrongService
from sadik.features.consistent.term import Term
from sadik.ids import NodeId
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed
from sadik.node.background import wait_all
from sadik.node.buckets.registry import ELEMENTS
from sadik.node.coordinator.batches import TICK_MS
from sadik.node.data.dot_source import STRONG_ACTOR, DotSource
from sadik.node.data.items import BucketName, HashedKey, Item
from sadik.node.data.records import Record
from sadik.node.data.store import Address, BucketAddress, Store
from sadik.node.quorums.options import RequestOptions
from sadik.node.ranges import digest_range, range_of

Found = dict[Address, Record]
Load = Callable[[HashedKey, int, int], Awaitable[kernel.CollectionIndex]]
"""Loads this node's copy of a collection, given its key, its kind and its clear timestamp."""

_PAGE_KEYS: Final = 1024
_PAGE_BYTES: Final = 1 << 20
_CONCURRENT_MAX: Final = 32
"""The most partitions whose leaders one request contacts concurrently."""


class _CopyDotSource(DotSource):
    """The ``DotSource`` of read-only copies of records, which cannot be committed."""

    def timestamp_above(self, timestamp: int) -> int:
        return timestamp + 1


READ_ONLY_COPY: Final = _CopyDotSource(STRONG_ACTOR, 0)


class _LeaderRequest(Packed, array_like=True, frozen=True):
    """A request for the leader of a partition.

    Callers pass ``timeout_ms=0``. The node that forwards the request fills in the time that is left.
    """

    bucket: BucketName
    partition: Unsigned
    timeout_ms: Unsigned


class ReadSets(_LeaderRequest, tag=1, frozen=True):
    """Requests records. Each of ``addresses`` is ``(key,)`` or ``(key, element)``."""

    addresses: list[tuple[bytes, ...]]


class ReadCollection(_LeaderRequest, tag=2, frozen=True):
    """Requests all elements of a collection."""

    key: bytes
    kind: int


class Clear(_LeaderRequest, tag=3, frozen=True):
    """Deletes all keys of the partition."""


class Restore(_LeaderRequest, tag=4, frozen=True):
    """Writes the keys of a backup that the partition lacks."""

    pieces: list[restoring.Piece]


class Mark(_LeaderRequest, tag=5, frozen=True):
    """Requests a key's mark, the value that ``WATCH`` compares to detect a change."""

    key: bytes


LeaderRequest = ReadSets | ReadCollection | Clear | Restore | Mark


class LeaderReply(Packed, array_like=True, frozen=True):
    """The leader's reply, which a majority has confirmed.

    Attributes:
        number: The result, whose meaning depends on the request. Read it through the properties below.
        exist: For each record of ``ReadSets``, whether it is a collection with at least one element.
    """

    number: int = 0
    items: Sequence[Item] = ()
    exist: Sequence[bool] = ()

    @property
    def wall_ms(self) -> int:
        """For ``ReadSets``: the leader's wall clock."""
        return self.number

    @property
    def cleared_at(self) -> int:
        """For ``ReadCollection``: the collection's clear timestamp."""
        return self.number

    @property
    def mark(self) -> int:
        """For ``Mark``: the value that ``WATCH`` compares."""
        return self.number

    @property
    def kept_keys(self) -> int:
        """For ``Restore``: the number of keys that have kept another value."""
        return self.number


class LeaderRequests:
    """Sends requests to the leaders of partitions, and serves them for this node's terms.

    Args:
        deadline_ns: Returns the deadline of a request with the given options.
        is_stale: Returns whether a peer's message may have waited through a pause of this node
            (``ResumeGuard.is_stale``).
    """

    def __init__(
        self,
        strong: StrongService,
        store: Store,
        peers: Peers,
        local: LocalCollections,
        load: Load,
        deadline_ns: Callable[[RequestOptions], int],
        is_stale: Callable[[NodeId], bool],
    ) -> None:
        self._is_stale = is_stale
        self._buckets = strong.buckets
        self._store = store
        self._peers = peers
        self._local, self._load = local, load
        self.deadline_ns = deadline_ns
        self._now_ns = store.clock.monotonic_ns
        peers.serve(Kind.OWNER, self._serve)

    def partition_of(self, bucket: bytes, key: bytes) -> int:
        hard_state = self._buckets[bucket].hard_state
        return hard_state.partition_of(HashedKey.of(hard_state.bucket, key).digest)

    def leader_of(self, bucket: bytes, key: bytes, *, is_forwarded: bool = False) -> NodeId | None:
        """Return the node to forward a key's requests to; None if this node leads, or knows no route."""
        route = self._buckets[bucket].routes(is_forwarded=is_forwarded)[self.partition_of(bucket, key)]
        return None if isinstance(route, Term) else route

    # Local records.

    def _records(self, term: Term, addresses: Sequence[Address]) -> Found:
        """Read records as the leader of an open term, after deleting those that have expired.

        An unreadable record raises ``Misrouted`` (``mark_unverified``), except in a salvaged term. There it
        is returned without ``readable``, and properties such as ``kind`` raise ``CorruptRecord``.
        """
        store = self._store
        wanted: list[BucketAddress] = [(store.buckets.get(bucket), *names) for bucket, *names in addresses]
        # Read again after a delete. It is stored locally at once, so the next pass no longer finds the key.
        while True:
            before_ms = store.clock.wall_ms()
            records = store.records(wanted)
            # The records have read the clock in between. Even if it was set back, each key that they show as
            # expired must be deleted below.
            now_ms = max(before_ms, store.clock.wall_ms())
            expired: list[Item] = []
            for record in records.values():
                record.dot_source = term
                if not record.readable:
                    self.mark_unverified(term, record.bucket, record.digest)
                elif expiry.has_expired(term, record.name, record.encoded, now_ms):
                    expired.append((record.digest, record.name, record.encoded))
            if not expired:
                return records
            expiry.delete(term, expired)

    def mark_unverified(self, term: Term | None, name: bytes, digest: bytes) -> None:
        """Have the copy of a partition with an unreadable record replaced by another replica's.

        This retires the partition's term, and then raises ``Misrouted``. A salvaged term stays open, because
        no better copy is left. ``term`` is None for a stale read at a follower (``replication.py``).
        """
        bucket = self._buckets[name]
        bucket.mark_unverified(bucket.hard_state.partition_of(digest))
        if term is not None and not term.is_open:
            raise Misrouted(
                "the partition leader is repairing an unreadable record from another replica; nothing was "
                "done"
            )

    # Whole collections, and whole buckets.

    async def _local_collection(
        self, term: Term, hashed_key: HashedKey, kind: int
    ) -> kernel.CollectionIndex | None:
        """Load this node's copy of a collection. Raises ``Misrouted`` if the term ends meanwhile."""
        # A load only fills the cache. The key is read again afterwards, because it may have changed
        # meanwhile. A whole collection is in the cache when its load returns, so the loop repeats only if the
        # key has changed.
        while term.is_open:
            (record,) = self._records(term, [(hashed_key.bucket.name, hashed_key.key)]).values()
            if record.kind != kind:
                if record.exists:
                    raise WrongType
                return None
            cached = self._local.cache.find(hashed_key.name, hashed_key.digest, kind, record.view.cleared_at)
            if cached is not None:
                term.expire_fields(hashed_key.digest, cached.collection, record.now_ms)
                return cached.collection
            loaded = await self._load(hashed_key, kind, record.view.cleared_at)
            if not loaded.is_whole:
                self.mark_unverified(term, hashed_key.bucket.name, hashed_key.digest)
                raise CorruptRecord("a record of this collection cannot be read")
        raise Misrouted(LEADER_CHANGED)

    async def clear(self, name: bytes, options: RequestOptions) -> None:
        """Delete all keys of a bucket, partition by partition. Raises ``Unavailable``."""
        count = len(self._buckets[name].roles)
        try:
            for first in range(0, count, _CONCURRENT_MAX):
                partitions = range(first, min(count, first + _CONCURRENT_MAX))
                await wait_all(
                    self.ask(Clear(name, partition, timeout_ms=0), self.deadline_ns(options))
                    for partition in partitions
                )
        except SadikError as error:
            raise _partly_applied(error, "flush") from error

    async def restore(self, name: bytes, partition: int, pieces: list[restoring.Piece]) -> int:
        """Run ``restoring.restore`` at the leader, and wait for a majority.

        Raises:
            Unavailable, StorageError: Some of the pieces may have been written.
        """
        request = Restore(name, partition, timeout_ms=0, pieces=pieces)
        try:
            return (await self.ask(request, self.deadline_ns(RequestOptions()))).kept_keys
        except Unavailable as error:
            raise _partly_applied(error, "restore") from error
        except StorageError as error:
            # The class stays, because it tells the client that the disk or the memory is full.
            raise type(error)(
                f"{cause_of(error)}; part of the restore may have been applied", maybe_applied=True
            ) from error

    async def wait_until_open(self, name: bytes, options: RequestOptions) -> None:
        """Wait for the first elections of a bucket. Raises ``Unavailable``.

        This probes one partition of each replica set, because those normally share a term. If a term was
        split for a slow state transfer, requests for its other partitions may still have to wait.
        """
        partitions = list(
            {replicas: partition for partition, replicas in enumerate(self._buckets[name].assigned)}.values()
        )
        await wait_all(
            self.ask(ReadSets(name, partition, timeout_ms=0, addresses=[]), self.deadline_ns(options))
            for partition in partitions
        )

    # Requests to the leader.

    async def ask(self, request: LeaderRequest, deadline_ns: int) -> LeaderReply:
        """Return the confirmed reply of a partition's leader, which may be this node.

        Retries until the deadline while there is no leader. Raises ``Unavailable``.
        """
        while True:
            try:
                return await self._run_or_forward(request, deadline_ns, is_forwarded=False)
            except Misrouted as error:
                if self._now_ns() + TICK_MS * 1_000_000 >= deadline_ns:
                    raise Unavailable(str(error)) from None
            await asyncio.sleep(TICK_MS / 1000)

    async def _run_or_forward(
        self, request: LeaderRequest, deadline_ns: int, *, is_forwarded: bool
    ) -> LeaderReply:
        """Execute a request and have it confirmed if this node leads, or else forward it."""
        if (bucket := self._buckets.get(request.bucket)) is None:
            raise Unavailable("the bucket is no longer strongly consistent; nothing was done")
        route = bucket.routes(is_forwarded=is_forwarded)[request.partition]
        if route is None:
            raise no_leader(bucket, request.partition)
        if isinstance(route, Term):
            reply = await self._answer(route, request)
            try:
                await result_of(
                    partial(route.confirm, deadline_ns=deadline_ns, used=lambda: [request.partition])
                )
            except Unavailable as error:
                raise with_outcome(error, wrote=isinstance(request, Clear | Restore)) from None
            return reply
        left_ms = max(1, (deadline_ns - self._now_ns()) // 1_000_000)
        payload = encode(msgspec.structs.replace(request, timeout_ms=left_ms))
        try:
            # The deadline already allows for slow links, so no round trips are added.
            call = self._peers.call(route, Kind.OWNER, payload, timeout_ms=left_ms, round_trips=0)
            return decoded(await call, LeaderReply)
        except Unavailable as error:
            # A late ``Clear`` would delete keys that were written after the flush was acknowledged.
            if not error.maybe_applied or isinstance(request, Clear):
                raise
            # A read is safe to repeat, and so is a restore, which skips existing keys. ``ask`` retries them.
            # If the retries fail too, ``restore`` corrects this outcome.
            raise Misrouted(f"{cause_of(error)}; nothing was read") from None

    async def _serve(self, peer: NodeId, payload: bytes) -> bytes:
        """Handle a request that another node has forwarded."""
        request: LeaderRequest = decoded(payload, LeaderRequest)  # type: ignore[arg-type]
        if request.bucket not in self._buckets:
            raise Misrouted(
                "the node has not yet learned that the bucket is strongly consistent; nothing was done"
            )
        # The request may have waited while this process was suspended. Its sender may have completed the
        # flush at another leader since, and running it now would delete later writes.
        if isinstance(request, Clear) and self._is_stale(peer):
            raise Misrouted("the node was paused; nothing was done")
        if request.partition >= len(self._buckets[request.bucket].roles):
            raise InvalidRequest(f"partition {request.partition} does not exist")
        deadline_ns = self._now_ns() + request.timeout_ms * 1_000_000
        return encode(await self._run_or_forward(request, deadline_ns, is_forwarded=True))

    async def _answer(self, term: Term, request: LeaderRequest) -> LeaderReply:
        """Execute a request as the leader. The caller must still have a majority confirm the reply."""
        if isinstance(request, ReadSets):
            return await self._read_sets(term, request)
        if isinstance(request, Mark):
            return await self._read_mark(term, request)
        if isinstance(request, ReadCollection):
            hashed_key = HashedKey.of(term.hard_state.bucket, request.key)
            collection = await self._local_collection(term, hashed_key, request.kind)
            if collection is None:
                return LeaderReply()
            return LeaderReply(number=collection.cleared_at, items=self._elements(hashed_key))
        if isinstance(request, Restore):
            read = partial(self._read_key, term, request.bucket)
            kept_keys = await restoring.restore(term, request.pieces, read)
            return LeaderReply(number=kept_keys)
        if isinstance(request, Clear):
            await self._clear(term, request.partition)
            return LeaderReply()
        assert_never(request)

    async def _read_sets(self, term: Term, request: ReadSets) -> LeaderReply:
        now_ms = self._store.clock.wall_ms()
        addresses = [(request.bucket, *names) for names in request.addresses]
        by_address = self._records(term, addresses)
        records = [by_address[address] for address in addresses]
        exist = [not record.element and bool(record.kind) and record.exists for record in records]
        if not all(record.readable for record in records):
            raise CorruptRecord("the stored record of this key cannot be read")
        # The reply is the state of this moment. Later writes, including the removals below, do not change it.
        items = [(record.digest, record.name, record.encoded) for record in records]
        for record, exists in zip(records, exist, strict=True):
            if record.kind == typed.HASH and not exists:
                # Loading the hash removes its expired fields, which the next leader might show again.
                await self._try_to_load(term, record)
        return LeaderReply(number=now_ms, items=items, exist=exist)

    async def _read_mark(self, term: Term, request: Mark) -> LeaderReply:
        # The read deletes an already expired key now, so that this does not count as a change later.
        (record,) = self._records(term, [(request.bucket, request.key)]).values()
        if record.kind in (typed.SET, typed.SORTED):
            # Only a cached collection can show that a write has left a member unchanged.
            await self._try_to_load(term, record)
        return LeaderReply(number=self._local.marks.of(record.digest, term))

    async def _try_to_load(self, term: Term, record: Record) -> None:
        """Load a key's collection into the cache, unless it is too large or has changed its type."""
        with suppress(LimitReached, WrongType):
            await self._local_collection(term, HashedKey.of(term.hard_state.bucket, record.key), record.kind)

    def _read_key(self, term: Term, name: bytes, key: bytes) -> Record:
        """Read a key for a restore. An unreadable record counts as missing, so that the backup replaces it.

        That happens only in a salvaged term. In any other, ``_records`` raises ``Misrouted``.
        """
        (record,) = self._records(term, [(name, key)]).values()
        if not record.readable:
            record.begin_with(b"")
        return record

    def _elements(self, hashed_key: HashedKey) -> list[Item]:
        """Read all stored elements of a key. Raises ``LimitReached`` if they are too large to send."""
        items: list[Item] = []
        (after, last), size = range_of(hashed_key.digest), 0
        while page := self._store.engine.scan(
            after, last, _PAGE_KEYS, _PAGE_BYTES, hashed_key.bucket.space | ELEMENTS
        ):
            for digest, _, _, name, stored in page:
                if stored is None:
                    raise CorruptRecord("a record of this collection cannot be read")
                items.append((digest, name, stored))
                size += len(name) + len(stored)
            if size > self._store.read_bytes_max:
                raise LimitReached(
                    "the collection is too large to send to another node (more than "
                    f"{self._store.read_bytes_max} bytes); give the keys of this command the same {{tag}}"
                )
            after = page[-1].digest
        return items

    async def _clear(self, term: Term, partition: int) -> None:
        """Delete the keys of a partition, one page per entry.

        If the term ends, the next leader repeats the request. Earlier pages may be deleted by then, although
        the ``Misrouted`` says that nothing was done. ``clear`` corrects that outcome for the client.
        """
        hard_state = term.hard_state
        after, last = digest_range(partition, hard_state.partition_bits)
        while page := self._store.engine.scan(after, last, _PAGE_KEYS, _PAGE_BYTES, hard_state.bucket.space):
            if not term.is_open:
                raise Misrouted(LEADER_CHANGED)
            lost = [entry.digest for entry in page if entry.value is None]
            keys = [(entry.digest, entry.name, entry.value) for entry in page if entry.value is not None]
            expiry.delete(term, keys, lost)
            after = page[-1].digest
            await asyncio.sleep(0)


def _partly_applied(error: SadikError, operation: str) -> Unavailable:
    """Replace the outcome of a failed flush or restore, which covers only the last attempt in one partition.

    Other partitions, an earlier attempt, or the first entries of this one may have been applied.
    """
    return Unavailable(
        f"{cause_of(error)}; part of the {operation} may have been applied", maybe_applied=True
    )
