"""Quorum reads of whole collections, for commands that need all elements or their order.

``features/transactions/quorum.py`` calls ``CollectionReader.compare``. This node takes its own elements from
its cache (``collection_cache.py``), and first tries the fingerprints and deltas of ``comparison.py``. If
they fail, it runs the *comparison by parts* with the other replicas, which works like a shallow Merkle tree:

1. This node sends the fingerprint of the whole collection. If the replica's differs, it replies with one
   fingerprint for each *part*, a range of element digests.
2. For the parts that differ, this node sends the fingerprints of their elements. The replica replies with its
   version sets of the elements that differ.
3. This node stores the sets that it lacked, and sends a primary the sets that the primary lacks.

Both nodes must use the same clear timestamp (``cleared_at``), up to which elements are hidden. If the replica
knows a later one, the read starts again.

A ``CollectionRef`` is the tuple (key's digest, kind, clear timestamp). With the kind ``CLOCKS`` it asks only
for the replicas' clocks (``replica_clocks.py``).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Final

import numpy as np

from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import BULK, Kind, Packed, Unsigned
from sadik.comms.peers import Peers
from sadik.env.awaiting import result_of
from sadik.errors import (
    CorruptRecord,
    InternalError,
    InvalidRequest,
    ProtocolError,
    QuorumMissed,
    SadikError,
    Unavailable,
)
from sadik.features.collections.collection_cache import CollectionCache, LoadStep
from sadik.features.collections.comparison import CollectionComparer, is_element
from sadik.features.collections.read_quorum import ReadQuorum
from sadik.features.collections.remote_copies import CLOCKS, CollectionRef, ReadOutcome
from sadik.features.collections.replica_clocks import ReplicaClocks
from sadik.ids import NodeId
from sadik.kernels import collection_index as kernel
from sadik.kernels import versions
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.reads.read_repair import repair_local_replica
from sadik.node.data import amounts
from sadik.node.data.items import READ_REPAIR, CollectionKind, HashedKey, Item, encode_items
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.hooks import Feature
from sadik.node.quorums.sizes import QuorumSizes
from sadik.node.repair import pushes
from sadik.node.repair.hints.store import HintStore
from sadik.storage.cold_reads import ColdRead

log = logging.getLogger("sadik.coordinator")

_PART_ELEMENTS: Final = 32
"""A part has about this many elements. If a part differs, the fingerprints of its elements are sent."""
_BITS_MAX: Final = 12
_ENTRIES_MAX: Final = 4096
"""A request of step 2 takes no further part once it has this many entries."""
_REPLY_BYTES: Final = 4 * 1024 * 1024
_ENTRY_BYTES: Final = 16
"""An element's *entry* in step 2: the second half of its digest (``low``), and then its fingerprint."""
_CONCURRENT_MAX: Final = 64
"""The most concurrent comparisons by parts. Further ones wait, because calls to other nodes are limited."""


class CollectionRequest(Packed, array_like=True, frozen=True):
    """Asks whether a replica has the same elements above the clear timestamp ``cleared_at``.

    Attributes:
        fingerprint: The fingerprint of the requester's elements.
        bits, parts, fingerprints: Set in the follow-up request if the fingerprints differ. ``parts`` lists
            some of the ``2**bits`` parts. ``fingerprints`` has an entry for each of their elements. The reply
            has the replica's version sets of the elements that differ.
    """

    bucket: bytes
    key: bytes
    kind: CollectionKind
    cleared_at: Unsigned
    fingerprint: Unsigned
    bits: int = 0
    parts: tuple[int, ...] = ()
    fingerprints: bytes = b""


class CollectionReply(Packed, array_like=True, frozen=True):
    """A replica's answer to a comparison of a collection.

    Attributes:
        cleared_at: The replica's clear timestamp, if it is above the requester's. The requester must then
            restart.
        bits, fingerprints: The fingerprints of ``2**bits`` parts; empty if the collections are equal.
        incarnation, mark: The replica's cache entry and its sequence number, for later deltas; 0 if uncached.
        taken: How many of the requested parts the reply covers.
        items: The second half of the digest, the name and the version set of each element that differs. The
            last two are empty if the replica does not store the element.
    """

    cleared_at: Unsigned
    bits: int = 0
    fingerprints: bytes = b""
    incarnation: Unsigned = 0
    mark: Unsigned = 0
    taken: int = 0
    items: tuple[tuple[bytes, bytes, bytes], ...] = ()


@dataclass(slots=True)
class LocalCopy:
    """This node's copy of a collection during a quorum read.

    Attributes:
        visible: The elements that clients see. They are not ``is_whole`` if a record cannot be read.
        is_replica: This node should hold the key.
        extra_sets: By digest, the name and version set of elements that the engine may lack. These are its
            hints, and the answers of other nodes that it has not stored.
        must_agree: A primary counts towards the quorum only once it has stored the elements that it lacks.
        is_detached: The replica has failed to store some elements, so ``visible`` has been replaced by a
            private copy. Read ``visible`` anew after each ``await``.

    Otherwise a replica's ``visible`` is the cache's own index, which writes and other reads change meanwhile.
    That only makes it newer. If it is evicted, it misses later writes, but is still a valid result of this
    read, which began before them. Its sequence numbers are valid only while it is cached.
    """

    visible: kernel.CollectionIndex
    is_replica: bool
    extra_sets: dict[bytes, tuple[bytes, bytes]]
    must_agree: bool = False
    is_detached: bool = False


Compared = Callable[[CollectionRef, ReadOutcome | LocalCopy | SadikError], None]
"""Gets the result of a collection's quorum read. A comparison by parts gives a ``LocalCopy``."""


class CollectionReader(Feature):
    """Reads whole collections from a quorum of replicas, and serves such reads of other nodes."""

    def __init__(
        self, batches: BatchCoordinator, store: Store, cache: CollectionCache, hints: HintStore, peers: Peers
    ) -> None:
        self._batches = batches
        self._store = store
        self._hints = hints
        self._peers = peers
        self._buckets = store.buckets
        self._tasks: set[asyncio.Task[None]] = set()
        self._comparison = CollectionComparer(store, cache, peers)
        self._clocks = ReplicaClocks(store.hybrid, peers)
        self._cache, self.replicas = cache, self._comparison.replicas
        self._loading: dict[bytes, asyncio.Future[None]] = {}
        self._comparison_slots = asyncio.Semaphore(_CONCURRENT_MAX)
        # MEMBERS refers to the members of a collection. Each call overrides the timeout given here.
        self._endpoint = Endpoint(
            peers, Kind.MEMBERS, CollectionRequest, CollectionReply, self._serve, timeout_ms=1, round_trips=0
        )

    def on_tick(self, now_ns: int) -> None:
        self._comparison.on_tick(now_ns)

    def stop(self) -> None:
        """Cancel the reads in flight, because their clients are gone."""
        for task in self._tasks:
            task.cancel()

    def compare(
        self,
        bucket: Bucket,
        wanted: Mapping[CollectionRef, Record],
        must_agree: Container[bytes],
        quorum_sizes: QuorumSizes,
        deadline_ns: int,
        done: Compared,
    ) -> set[bytes]:
        """Read some collections from R replicas. For most, one ``DeltaRequest`` is enough.

        ``done`` is called once for each reference, perhaps before this returns.

        Args:
            must_agree: The digests of the keys in which an update has found nothing to change. A replica that
                lacks a write is repaired before it counts, so that later reads see what the update has seen.
        Returns:
            The digests of the keys that get such a request. It compares the key's record, too, so the caller
            need not read that.
        """
        for _, kind, _ in wanted:
            if kind == CLOCKS:
                wanted = self._learn_clocks(bucket, wanted, quorum_sizes, deadline_ns, done)
                break

        def by_parts(reference: CollectionRef) -> None:
            key_record = wanted[reference]
            hashed_key = HashedKey(bucket, key_record.key, key_record.name, key_record.digest)
            task = asyncio.get_running_loop().create_task(
                self._by_parts(
                    hashed_key, reference, key_record.digest in must_agree, quorum_sizes, deadline_ns, done
                )
            )
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

        # ``comparison.py`` compares only cached collections, and would miss elements in this node's hints.
        may_have_hints = self._hints.has_sets and self._hints.may_have_sets(
            b"".join([key_digest for key_digest, _, _ in wanted])
        )
        if not may_have_hints:
            return self._comparison.compare(
                self._batches.routes, bucket, wanted, must_agree, quorum_sizes, done, by_parts
            )
        for reference in wanted:
            by_parts(reference)
        return set()

    def _learn_clocks(
        self,
        bucket: Bucket,
        wanted: Mapping[CollectionRef, Record],
        quorum_sizes: QuorumSizes,
        deadline_ns: int,
        done: Compared,
    ) -> dict[CollectionRef, Record]:
        """Send the requests that ask only for the replicas' clocks, and return the remaining ones."""
        replicas = self.replicas(self._batches.routes, bucket, quorum_sizes)
        timeout_ms = max(1, (deadline_ns - self._batches.now_ns()) // 1_000_000)
        remaining = {}
        for reference, key_record in wanted.items():
            key_digest, kind, _ = reference
            if kind == CLOCKS:
                on_read = partial(done, reference, ReadOutcome.CLOCKS_READ)
                self._clocks.learn(replicas.of(key_digest), timeout_ms, on_read)
            else:
                remaining[reference] = key_record
        return remaining

    async def _by_parts(
        self,
        hashed_key: HashedKey,
        reference: CollectionRef,
        must_agree: bool,
        quorum_sizes: QuorumSizes,
        deadline_ns: int,
        done: Compared,
    ) -> None:
        """Run the comparison by parts for one collection, and pass its result or error to ``done``."""
        result: ReadOutcome | LocalCopy | SadikError
        try:
            async with self._comparison_slots:
                result = await self._quorum_read(hashed_key, reference, must_agree, quorum_sizes, deadline_ns)
        except SadikError as failure:
            result = failure
        except Exception:
            log.exception("unexpected error in the quorum read of a collection")
            result = InternalError("an internal error; nothing was read")
        done(reference, result)

    async def _local_copy(self, hashed_key: HashedKey, kind: int, cleared_at: int) -> LocalCopy:
        """Return this node's elements of a collection: its replica, if it is one, merged with its hints.

        A replica also stores the hinted elements.
        """
        view = self._batches.view
        targets = view.targets(hashed_key.bucket.properties.n, hashed_key.bucket.name)
        is_replica = view.me in targets.primaries[view.partition_of(hashed_key.digest)]
        if is_replica:
            collection = await self.indexed(hashed_key, kind, cleared_at)
        else:
            collection = kernel.CollectionIndex(
                hashed_key.name, kind, cleared_at, amounts.add_up, hashed_key.bucket.hasher
            )
            collection.is_whole = True
        local = LocalCopy(collection, is_replica, {})
        if self._hints.may_have_sets(hashed_key.digest):
            local.extra_sets.update(self._hints.elements(hashed_key.digest))
            hinted = self._sets(local, list(local.extra_sets))
            self._add(local, [(digest, name, merged) for digest, (name, merged) in hinted.items()])
        local.visible.expire(self._store.clock.wall_ms())
        return local

    async def indexed(self, hashed_key: HashedKey, kind: int, cleared_at: int) -> kernel.CollectionIndex:
        """Return this node's own copy of a collection, loading it into the cache if necessary."""
        cache = self._cache
        while True:
            if (cached := cache.find(hashed_key.name, hashed_key.digest, kind, cleared_at)) is not None:
                return cached.collection
            # A second load would evict the first one's unfinished collection, so wait for that instead.
            if (other := self._loading.get(hashed_key.digest)) is not None:
                # A plain ``await`` would pass this task's cancellation on to the shared future.
                await asyncio.wait([other])
                continue
            done = self._loading[hashed_key.digest] = asyncio.get_running_loop().create_future()
            try:
                return await self._load(hashed_key, kind, cleared_at)
            finally:
                del self._loading[hashed_key.digest]
                done.set_result(None)

    async def _load(self, hashed_key: HashedKey, kind: int, cleared_at: int) -> kernel.CollectionIndex:
        """Load a collection into the cache, and let other clients run between its pages."""
        cold_reads = self._cache.cold_reads
        with closing(self._cache.read(hashed_key, kind, cleared_at)) as steps:
            while True:
                collection, step = cold_reads.attempt(steps.__next__)
                if step is LoadStep.DONE:
                    return collection
                if isinstance(step, ColdRead):
                    await result_of(partial(cold_reads.fetch, step))
                else:
                    await asyncio.sleep(0)

    def _sets(self, local: LocalCopy, digests: Sequence[bytes]) -> dict[bytes, tuple[bytes, bytes]]:
        """The name and version set of each of these elements that this node knows."""
        sets: dict[bytes, tuple[bytes, bytes]] = {}
        if local.is_replica:
            for entry in self._store.engine.entries(b"".join(digests)):
                sets[entry.digest] = (entry.name, entry.value or b"")
        for digest in digests:
            if digest in local.extra_sets:
                name, version_set = local.extra_sets[digest]
                if digest in sets:
                    _, stored = sets[digest]
                    version_set = versions.merge(stored, version_set)
                sets[digest] = (name, version_set)
        return sets

    async def _quorum_read(
        self,
        hashed_key: HashedKey,
        reference: CollectionRef,
        must_agree: bool,
        quorum_sizes: QuorumSizes,
        deadline_ns: int,
    ) -> LocalCopy | ReadOutcome:
        """Read a collection from R replicas. Returns this node's merged copy, or ``CLEARED_LATER``."""
        quorum = ReadQuorum(self._batches.routes, hashed_key, quorum_sizes)
        _, kind, cleared_at = reference
        local = await self._local_copy(hashed_key, kind, cleared_at)
        local.must_agree = must_agree
        quorum.count_own(local.visible.is_whole)
        if quorum.is_met:
            return local
        # Each call of an exchange gets this whole timeout, so a long repair may outlast the deadline.
        timeout_ms = max(1, (deadline_ns - self._batches.now_ns()) // 1_000_000)
        asked = {}
        for node in quorum.to_ask:
            comparison = self._compare_with(node, hashed_key, local, timeout_ms, node in quorum.primaries)
            asked[asyncio.ensure_future(comparison)] = node
        return local if await _wait_for_quorum(quorum, asked) else ReadOutcome.CLEARED_LATER

    # The comparison with one replica.

    async def _compare_with(
        self, node: NodeId, hashed_key: HashedKey, local: LocalCopy, timeout_ms: int, is_primary: bool
    ) -> bool:
        """Exchange the differing elements with a replica; False if it has a later clear timestamp."""
        collection = local.visible
        target = (hashed_key.bucket.name, hashed_key.key, collection.kind, collection.cleared_at)
        reply = await self._endpoint.call(
            node, CollectionRequest(*target, collection.fingerprint), timeout_ms=timeout_ms
        )
        if reply.cleared_at > collection.cleared_at:
            return False
        if reply.fingerprints:
            is_complete = await self._exchange_parts(node, hashed_key, local, reply, timeout_ms, is_primary)
            if not is_complete:
                return False
        cached = self._cache.get(hashed_key.digest)
        # The next read can ask this replica for a delta. The mark comes from its first reply, so the delta
        # will include all that it has stored during the exchange.
        if cached is not None and cached.collection is local.visible and reply.incarnation:
            cached.note_progress(node, reply.incarnation, reply.mark)
        return True

    async def _exchange_parts(
        self,
        node: NodeId,
        hashed_key: HashedKey,
        local: LocalCopy,
        reply: CollectionReply,
        timeout_ms: int,
        is_primary: bool,
    ) -> bool:
        """Exchange the elements of the differing parts; False if the replica's clear timestamp is later."""
        collection = local.visible
        target = (hashed_key.bucket.name, hashed_key.key, collection.kind, collection.cleared_at)
        if not 0 <= reply.bits <= _BITS_MAX or len(reply.fingerprints) != 8 << reply.bits:
            raise ProtocolError(f"node {node} sent malformed fingerprints of a collection")
        own = np.frombuffer(collection.fingerprints(reply.bits), np.uint64)
        parts = np.flatnonzero(own != np.frombuffer(reply.fingerprints, np.uint64)).tolist()
        while parts:
            entries, count = b"", 0
            while count < len(parts) and len(entries) < _ENTRIES_MAX * _ENTRY_BYTES:
                entries += _entries_of(local.visible, reply.bits, parts[count])
                count += 1
            request = CollectionRequest(
                *target, fingerprint=0, bits=reply.bits, parts=tuple(parts[:count]), fingerprints=entries
            )
            differences = await self._endpoint.call(node, request, timeout_ms=timeout_ms)
            if differences.cleared_at > collection.cleared_at:
                return False
            if differences.taken < 1:
                raise ProtocolError(f"node {node} sent an empty reply to a collection comparison")
            stale = self._merge(node, hashed_key, local, differences.items)
            # ``stale`` has the sets that the other node lacks. A fallback is no replica, and gets no repair.
            if stale and is_primary:
                await self._repair(node, stale, is_awaited=local.must_agree)
            parts = parts[differences.taken :]
        return True

    async def _repair(self, node: NodeId, items: Sequence[Item], *, is_awaited: bool) -> None:
        """Send a primary the version sets that it lacks. If awaited, raises unless it stores them all."""
        if not is_awaited:
            payload = encode_items(items, READ_REPAIR)
            self._peers.send(node, Kind.SETS, self._peers.next_request(), (payload,), BULK)
        elif set(await pushes.push(self._peers, node, items, "read")) != {pushes.STORED}:
            raise Unavailable("it lacks a write, and cannot store it")

    def _merge(
        self,
        node: NodeId,
        hashed_key: HashedKey,
        local: LocalCopy,
        items: Sequence[tuple[bytes, bytes, bytes]],
    ) -> list[Item]:
        """Merge another replica's version sets of some elements; returns the sets that the replica lacks."""
        digests = [hashed_key.digest[:8] + low for low, _, _ in items]
        known = self._sets(local, digests)
        repairs: list[Item] = []
        stale: list[Item] = []
        for digest, (_, name, remote_set) in zip(digests, items, strict=True):
            known_name, local_set = known.get(digest, (name, b""))
            name = name or known_name
            if not is_element(hashed_key.name, digest, name, hashed_key.bucket.hasher):
                raise ProtocolError(f"node {node} sent an element of another collection")
            merged = versions.merge(local_set, remote_set)
            if merged != local_set:
                repairs.append((digest, name, merged))
            if merged != remote_set:
                stale.append((digest, name, merged))
        self._add(local, repairs)
        return stale

    def _add(self, local: LocalCopy, items: Sequence[Item]) -> None:
        """Add newer version sets of elements to this node's copy. A replica also stores them.

        A replica's copy is the shared one in its cache. If that showed an element which the engine lacks, a
        later pop would write a tombstone that supersedes nothing, and the element would survive elsewhere.
        So if storing fails, as on a full disk, this read continues with a private copy.
        """
        if not items:
            return
        is_stored = local.is_replica and repair_local_replica(self._store, items)
        # A copy that is not whole is never cached, and no other read trusts it.
        if local.is_replica and not is_stored and local.visible.is_whole and not local.is_detached:
            local.visible, local.is_detached = local.visible.above(0), True
        for digest, name, version_set in items:
            local.visible.put(digest, name, version_set)
            if not is_stored:
                local.extra_sets[digest] = (name, version_set)

    # Serving other nodes' requests.

    async def _serve(self, peer: NodeId, request: CollectionRequest) -> CollectionReply:
        """Answer either step of another node's comparison by parts."""
        bucket = self._buckets.get(request.bucket)
        hashed_key = HashedKey.of(bucket, request.key)
        (record,) = self._store.records([(bucket, request.key)]).values()
        if record.readable and record.view.cleared_at > request.cleared_at:
            return CollectionReply(record.view.cleared_at)
        local = await self._local_copy(hashed_key, request.kind, request.cleared_at)
        collection = local.visible
        # An incomplete copy must not count towards the requester's quorum.
        if not collection.is_whole:
            raise CorruptRecord("a record of this collection cannot be read")
        if request.parts:
            return self._answer_parts(hashed_key, local, request)
        incarnation = mark = 0
        cached = self._cache.get(hashed_key.digest)
        if cached is not None and cached.collection is collection:
            incarnation, mark = cached.incarnation, collection.mark()
        bits, fingerprints = 0, b""
        if collection.fingerprint != request.fingerprint:
            bits = min(_BITS_MAX, (len(collection) // _PART_ELEMENTS).bit_length())
            fingerprints = bytes(collection.fingerprints(bits))
        return CollectionReply(
            cleared_at=0, bits=bits, fingerprints=fingerprints, incarnation=incarnation, mark=mark
        )

    def _answer_parts(
        self, hashed_key: HashedKey, local: LocalCopy, request: CollectionRequest
    ) -> CollectionReply:
        """Reply with this node's version sets of the differing elements, for as many parts as fit."""
        if len(request.fingerprints) % _ENTRY_BYTES or not 0 <= request.bits <= _BITS_MAX:
            raise ProtocolError("the request has malformed element fingerprints")
        remote_by_part: dict[int, set[bytes]] = {part: set() for part in request.parts}
        for at in range(0, len(request.fingerprints), _ENTRY_BYTES):
            entry = request.fingerprints[at : at + _ENTRY_BYTES]
            # An element's part is given by the leading bits of the second half of its digest.
            part = int.from_bytes(entry[:8], "big") >> (64 - request.bits)
            if part not in remote_by_part:
                raise ProtocolError(
                    "the request has fingerprints outside the requested parts of the collection"
                )
            remote_by_part[part].add(entry)
        items: list[tuple[bytes, bytes, bytes]] = []
        size = taken = 0
        for part, remote in remote_by_part.items():
            if size >= _REPLY_BYTES:
                break
            if not 0 <= part < 1 << request.bits:
                raise InvalidRequest(
                    f"part {part} is out of range: the collection has 2**{request.bits} parts"
                )
            packed = _entries_of(local.visible, request.bits, part)
            own = {packed[at : at + _ENTRY_BYTES] for at in range(0, len(packed), _ENTRY_BYTES)}
            # The symmetric difference has the elements that one node lacks, or has in another version.
            digests = [hashed_key.digest[:8] + low for low in sorted({entry[:8] for entry in own ^ remote})]
            known = self._sets(local, digests)
            found = [(digest[8:], *known.get(digest, (b"", b""))) for digest in digests]
            size += sum(len(name) + len(version_set) for _, name, version_set in found)
            items += found
            taken += 1
        return CollectionReply(cleared_at=0, taken=taken, items=tuple(items))


async def _wait_for_quorum(quorum: ReadQuorum, asked: dict[asyncio.Task[bool], NodeId]) -> bool:
    """Wait for enough comparisons, and cancel the rest. Raises ``QuorumMissed``.

    A comparison gives False if its node has a later clear timestamp. So does this function then, at once.
    """
    reasons: list[tuple[str, str]] = []
    try:
        while asked and not quorum.is_met:
            # Fallbacks are looked at only after all primaries have answered or failed.
            awaited = [task for task, node in asked.items() if node in quorum.primaries] or list(asked)
            answered, _ = await asyncio.wait(awaited, return_when=asyncio.FIRST_COMPLETED)
            for task in answered:
                node = asked.pop(task)
                try:
                    if not task.result():
                        return False
                    quorum.count(node)
                except SadikError as error:
                    reasons.append((node, str(error)))
    finally:
        for task in asked:
            task.cancel()
    if not quorum.is_met:
        received, required, kind = quorum.received, quorum.required, "replicas"
        if received >= required:
            received, required, kind = quorum.primaries_received, quorum.primaries_required, "primaries"
        raise QuorumMissed(
            f"{received} of {required} {kind} answered; nothing was read",
            required=required,
            received=received,
            reasons=tuple(reasons),
        )
    return True


def _entries_of(collection: kernel.CollectionIndex, bits: int, part: int) -> bytes:
    """Pack the entries of the elements in one of ``2**bits`` parts."""
    return b"".join(
        [low + fingerprint.to_bytes(8, "little") for low, fingerprint in collection.prints(bits, part)]
    )
