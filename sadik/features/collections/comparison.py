"""The first attempt at a collection's quorum read: a fingerprint check, with deltas for recent writes.

``quorum_reads.py`` calls this module. All of a transaction's ``DeltaRequest``s for one node travel in one
small message, whose kind is called NEWS. Usually the replicas agree, and a request costs one fingerprint.
Otherwise the replica sends a *delta*: the elements written since the requester's *mark*, a sequence number in
the replica's cache entry. If that fails, ``quorum_reads.py`` falls back to the *comparison by parts*, a
shallow Merkle tree that finds the differing elements and repairs both nodes.

A response counts towards the quorum once this node has all that the replica has. The replica may still lack
elements of this node, which are usually writes in flight. But if the same difference shows twice, the
response does not count, so that the comparison by parts repairs the replica. An update that changes nothing
tolerates no difference at all (``must_agree``).

A cached collection also holds its key's own version set, as ``CollectionIndex.record``. Assigning that
attribute updates ``record_print``, its fingerprint, which is 0 while the version set is unknown.

This module is compiled (``comparison.pxd``).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Container, Mapping, Sequence
from functools import partial
from typing import Final

from sadik.comms.messages import REPLY, Kind, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame, Identity
from sadik.env.clock import monotonic_ns, wall_ms
from sadik.errors import LimitReached, ProtocolError, StorageError
from sadik.features.collections.collection_cache import CacheEntry, CollectionCache
from sadik.features.collections.remote_copies import UNCHANGED, CollectionRef, ReadOutcome
from sadik.ids import NodeId
from sadik.kernels import digest, replica, typed
from sadik.kernels.buffers import Hasher
from sadik.node.buckets.bucket import Bucket
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.routing_inputs import RoutingRule
from sadik.node.data.items import CollectionKind, Digest, Item, bucket_of
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.quorums import site_quorums
from sadik.node.quorums.sizes import QuorumSizes
from sadik.storage.cold_reads import ColdRead

log = logging.getLogger("sadik.coordinator")

_TIMEOUT_NS: Final = 500_000_000
"""After this timeout plus a round trip, the comparison by parts takes over."""
_SKEW_MS: Final = 1000
"""The assumed bound on the skew between the clocks of two nodes."""
_ITEM_BYTES_MAX: Final = 256 * 1024
"""The most bytes of new elements in one answer. Beyond that the nodes compare the collection by parts."""

_REQUEST_KIND: Final = Kind.NEWS.value
_REPLY_KIND: Final = Kind.NEWS | REPLY
_NO_DELTA, _SAME, _DELTA = range(3)
"""The states of a ``CollectionDelta``.

``_NO_DELTA`` asks for a comparison by parts. ``_SAME`` says that the replica has the same visible elements.
``_DELTA`` comes with all elements that the requester does not know yet.
"""

Done = Callable[[CollectionRef, ReadOutcome], None]
Replicas = tuple[int, tuple[NodeId, ...]]
"""The number of responses needed from other nodes, and the other live primaries if this node is one."""


class DeltaRequest(Packed, array_like=True, frozen=True, gc=False):
    """The sender's state of a collection, and the last of the receiver's changes that it knows.

    Attributes:
        record, fingerprint: The fingerprints of the key's own record, and of the visible elements.
        incarnation, mark: The receiver's cache entry and its sequence number, as of its last answer.
    """

    digest: Digest
    kind: CollectionKind
    record: Unsigned
    fingerprint: Unsigned
    incarnation: Unsigned
    mark: Unsigned


class CollectionDelta(Packed, array_like=True, frozen=True, gc=False):
    """The answer to a ``DeltaRequest``. ``items`` are the elements written since the request's mark."""

    state: int
    incarnation: Unsigned = 0
    mark: Unsigned = 0
    items: tuple[Item, ...] = ()


class DeltaRequests(Packed, array_like=True, frozen=True):
    """The requests of one transaction to one node, which are the payload of a NEWS message."""

    requests: tuple[DeltaRequest, ...]


class CollectionDeltas(Packed, array_like=True, frozen=True):
    """The reply to ``DeltaRequests``, in the same order."""

    answers: tuple[CollectionDelta, ...]


class OtherReplicas:
    """By partition, the replicas that this node can ask, for one bucket, read quorum and set of routes."""

    def __init__(self, routes: Routes, bucket: Bucket, quorum_sizes: QuorumSizes) -> None:
        view = routes.view
        targets, local = view.targets(bucket.n, bucket.name), routes.local_quorums(bucket)
        self._quorum_of = partial(
            site_quorums.comparison_quorum,
            targets,
            quorum_sizes.r,
            quorum_sizes.pr,
            local,
            routes.for_bucket(bucket).avoided,
        )
        # A partition is the leading bits of a digest, at most 16.
        self._shift = 16 - view.partition_bits
        self._by_partition: list[Replicas | None] = [None] * (1 << view.partition_bits)
        # Most partitions have the same replicas as others, and then share one object.
        self._distinct: dict[Replicas, Replicas] = {}

    def of(self, key_digest: bytes) -> Replicas:
        """Return the responses needed for a key's read quorum, and the replicas that can give them."""
        partition = (key_digest[0] << 8 | key_digest[1]) >> self._shift
        replicas = self._by_partition[partition]
        if replicas is None:
            replicas = self._quorum_of(partition)
            replicas = self._by_partition[partition] = self._distinct.setdefault(replicas, replicas)
        return replicas

    def is_enough(self, key_digest: bytes, node: NodeId) -> bool:
        """True if this node and ``node`` are primaries of a key, and together make its read quorum."""
        need, others = self.of(key_digest)
        return need == 1 and node in others


class CollectionComparison:
    """One quorum read of a collection, which succeeds once ``need`` replicas have nothing more to add.

    ``outstanding`` counts the nodes that have yet to answer, and ``has_useless_answer`` says that one has
    answered without counting. The two fingerprints are this node's at the start.

    Args:
        must_agree: Only a replica with the same elements counts.
        done: Gets ``UNCHANGED``, or ``REPAIRED`` if those replicas have sent newer elements.
        fail: Called instead if too few responses count, or the collection was evicted from the cache.
    """

    def __init__(
        self,
        reference: CollectionRef,
        cached: CacheEntry,
        nodes: tuple[NodeId, ...],
        need: int,
        must_agree: bool,
        done: Done,
        fail: Callable[[CollectionRef], None],
    ) -> None:
        self.reference = reference
        self.digest, _, _ = reference
        self.cached = cached
        self.need, self.must_agree = need, must_agree
        self.nodes, self.outstanding = nodes, len(nodes)
        self.elements_fingerprint = self.cached.collection.fingerprint
        self.record_fingerprint = self.cached.collection.record_print
        self.outcome: ReadOutcome = UNCHANGED
        self.is_finished = self.has_useless_answer = False
        self.done, self.fail = done, fail


class CollectionComparer:
    """Asks other replicas for the deltas of collections, and answers their requests."""

    def __init__(self, store: Store, cache: CollectionCache, peers: Peers) -> None:
        self._store = store
        self._cache = cache
        self._peers = peers
        # By request: the node, its comparisons, and the time at which they were sent.
        self._asked: dict[int, tuple[NodeId, list[CollectionComparison], int]] = {}
        self._routes: Routes | None = None
        self._replicas_by_rule: dict[tuple[RoutingRule, int, int], OtherReplicas] = {}
        # The latest call of ``replicas``, which saves computing the bucket's rule again.
        self._last_bucket: Bucket | None = None
        self._last_n: object = None
        self._last_sizes: QuorumSizes | None = None
        self._last_replicas: OtherReplicas | None = None
        peers.on_batch(Kind.NEWS, self._on_requests)
        peers.on_batch(Kind.NEWS | REPLY, self._on_answers)
        peers.watch(_ignore, self._on_link_down)

    def compare(
        self,
        routes: Routes,
        bucket: Bucket,
        wanted: Mapping[CollectionRef, Record],
        must_agree: Container[bytes],
        quorum_sizes: QuorumSizes,
        done: Done,
        fail: Callable[[CollectionRef], None],
    ) -> set[bytes]:
        """Compare collections and their keys' records with other replicas, and merge newer elements.

        Args:
            must_agree: See ``CollectionReader.compare``.
            done, fail: See ``CollectionComparison``. ``fail`` is called immediately for a collection that is
                not cached, or has too few live replicas.
        Returns:
            The digests of the keys for which ``fail`` was not called immediately.
        """
        replicas = self.replicas(routes, bucket, quorum_sizes)
        covered = set()
        by_node: dict[NodeId, list[CollectionComparison]] = {}
        for reference, key_record in wanted.items():
            need, others = replicas.of(key_record.digest)
            # A record ``is_foreign`` if this node is not one of its primaries.
            cached = None if key_record.is_foreign else self._cache.get(key_record.digest)
            if cached is None or len(others) < need:
                fail(reference)
                continue
            covered.add(key_record.digest)
            # This node's own copy is a quorum, as with R=1.
            if need <= 0:
                done(reference, UNCHANGED)
                continue
            # The request needs ``record_print``. ``in_engine`` is the key's version set.
            if key_record.in_engine and not cached.collection.record_print:
                cached.collection.record = key_record.in_engine
            comparison = CollectionComparison(
                reference, cached, others, need, key_record.digest in must_agree, done, fail
            )
            for node in others:
                asked = by_node.get(node)
                if asked is None:
                    asked = by_node[node] = []
                asked.append(comparison)
        for node, asked in by_node.items():
            self.ask(node, asked)
        return covered

    def replicas(self, routes: Routes, bucket: Bucket, quorum_sizes: QuorumSizes) -> OtherReplicas:
        """Return the cached ``OtherReplicas`` of a bucket for a read quorum."""
        if routes is not self._routes:
            self._routes = routes
            self._replicas_by_rule = {}
        elif self._last_bucket is bucket and self._last_n is bucket.n and self._last_sizes is quorum_sizes:
            assert self._last_replicas is not None
            return self._last_replicas
        # The rule includes the bucket's preference lists, so buckets with equal rules have the same replicas.
        cache_key = routes.inputs.rule(bucket), quorum_sizes.r, quorum_sizes.pr
        if cache_key not in self._replicas_by_rule:
            self._replicas_by_rule[cache_key] = OtherReplicas(routes, bucket, quorum_sizes)
        self._last_bucket, self._last_n, self._last_sizes = bucket, bucket.n, quorum_sizes
        self._last_replicas = self._replicas_by_rule[cache_key]
        return self._last_replicas

    def ask(self, node: NodeId, asked: list[CollectionComparison]) -> None:
        """Send the requests of some comparisons to a node in one message."""
        request = self._peers.next_request()
        requests = []
        for comparison in asked:
            progress = comparison.cached.progress_of(node)
            requests.append(
                DeltaRequest(
                    comparison.digest,
                    comparison.cached.collection.kind,
                    comparison.record_fingerprint,
                    comparison.elements_fingerprint,
                    progress.incarnation,
                    progress.mark,
                )
            )
        if self._peers.send(node, _REQUEST_KIND, request, (encode(DeltaRequests(tuple(requests))),)):
            self._asked[request] = node, asked, monotonic_ns(self._store.clock)
        else:
            self._give_up(asked)

    def _count_answer(self, comparison: CollectionComparison, counts: bool) -> None:
        """Count one node's answer, and end the comparison once its result is known."""
        comparison.outstanding -= 1
        if counts:
            comparison.need -= 1
        else:
            comparison.has_useless_answer = True
        self._end_if_decided(comparison)

    def _end_if_decided(self, comparison: CollectionComparison) -> None:
        """Call ``done`` or ``fail`` once a comparison has its quorum, or can no longer get it."""
        if comparison.is_finished:
            return
        if 0 < comparison.need <= comparison.outstanding and not self._is_stalled(comparison):
            return
        comparison.is_finished = True
        if comparison.need <= 0 and self._cache.get(comparison.digest) is not None:
            comparison.done(comparison.reference, comparison.outcome)
        else:
            comparison.fail(comparison.reference)

    def _is_stalled(self, comparison: CollectionComparison) -> bool:
        """Return True if one answer was useless and another replica is silent, so that waiting is futile."""
        return comparison.has_useless_answer and any(self._peers.is_silent(node) for node in comparison.nodes)

    def _give_up(self, asked: list[CollectionComparison]) -> None:
        """Count one node's missing answer against each of its comparisons."""
        for comparison in asked:
            self._count_answer(comparison, counts=False)

    def on_tick(self, now_ns: int) -> None:
        """Fail the requests that have timed out, so that the comparison by parts takes over."""
        extra_ms_to, overdue = self._peers.limits.extra_ms_to, []
        for request, (node, asked, sent_ns) in list(self._asked.items()):
            for comparison in asked:
                self._end_if_decided(comparison)
            late_ns = now_ns - sent_ns - _TIMEOUT_NS
            if late_ns >= 0 and late_ns >= extra_ms_to(node) * 1_000_000:
                overdue.append(request)
        self._fail_requests(overdue)

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self._fail_requests([request for request, (other, _, _) in self._asked.items() if other == node])

    def _fail_requests(self, requests: Sequence[int]) -> None:
        for request in requests:
            _, asked, _ = self._asked.pop(request)
            self._give_up(asked)

    def _on_answers(self, replies: Sequence[tuple[NodeId, Frame]]) -> None:
        """Merge the deltas in the replies of other nodes, and count them towards their quorums."""
        for node, frame in replies:
            request, payload = frame.request, frame.payload
            sender, asked, _ = self._asked.get(request, (None, [], 0))
            if sender != node:
                continue
            # The request can no longer time out, so both paths below must count it for each comparison.
            del self._asked[request]
            try:
                answers = decoded(payload, CollectionDeltas).answers
                if len(answers) != len(asked):
                    raise ProtocolError(f"got {len(answers)} collection deltas for {len(asked)} requests")
                counting = [self._merge_delta(node, asked[at], answers[at]) for at in range(len(asked))]
            except (ProtocolError, StorageError) as error:
                log.warning("cannot apply the collection deltas from node %s: %s", node, error)
                self._give_up(asked)
                continue
            for at in range(len(asked)):
                self._count_answer(asked[at], counting[at])

    def _merge_delta(self, node: NodeId, asked: CollectionComparison, answer: CollectionDelta) -> bool:
        """Merge a response's elements. Returns True if the response counts towards the quorum."""
        state = answer.state
        if state != _SAME and (state != _DELTA or asked.must_agree):
            return False
        unexplained = 0
        if answer.items:
            collection = asked.cached.collection
            for element_digest, name, _ in answer.items:
                is_in_range = element_digest[:8] == asked.digest[:8]
                if not (is_in_range and is_element(collection.key, element_digest, name, collection.hasher)):
                    raise ProtocolError("a delta contains an element of another collection")
            asked.outcome = ReadOutcome.REPAIRED
            # The merge gives a status per item. One above KNOWN is a rejection, so this node still lacks it.
            if max(self._store.merge_items(answer.items)) > replica.KNOWN:
                return False
        elif state == _DELTA:
            # The fingerprints differ although the replica has no new element, so it lacks a write.
            unexplained = asked.elements_fingerprint
        previous = asked.cached.progress_of(node).unexplained_fingerprint
        asked.cached.note_progress(node, answer.incarnation, answer.mark, unexplained)
        if unexplained and unexplained == previous:
            # Two reads have found the same difference, so no write in flight causes it. Unless clock skew
            # near an expiry explains it, a comparison by parts must repair the replica.
            return self._is_near_expiry(asked.cached)
        return True

    def _is_near_expiry(self, cached: CacheEntry) -> bool:
        """Return True if a field expires about now, so that replicas differ because their clocks do."""
        now_ms = wall_ms(self._store.clock)
        has_just_expired = cached.collection.expired_at_ms > max(0, now_ms - _SKEW_MS)
        return has_just_expired or cached.collection.count_expired(now_ms + _SKEW_MS) > 0

    def _on_requests(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        """Answer other nodes' requests. One that would block on the disk is retried after a prefetch."""
        for node, frame in messages:
            request, payload = frame.request, frame.payload
            try:
                requests = decoded(payload, DeltaRequests).requests
            except ProtocolError as error:
                log.warning("node %s sent a malformed request for collection deltas: %s", node, error)
                continue
            cold_reads = self._store.cold_reads
            cold_reads.defers = True
            try:
                answers = CollectionDeltas(tuple([self._answer(delta_request) for delta_request in requests]))
            except ColdRead as cold:
                cold_reads.defers = False
                cold_reads.defer_messages(cold, [(node, frame)], self._on_requests)
                continue
            finally:
                cold_reads.defers = False
            self._peers.send(node, _REPLY_KIND, request, (encode(answers),))

    def _answer(self, request: DeltaRequest) -> CollectionDelta:
        """Compare a requester's fingerprints with the cached collection, and return any delta."""
        record_fingerprint, elements_fingerprint = request.record, request.fingerprint
        cached = self._cache.get(request.digest)
        if cached is not None and cached.collection.next_expiry() >= 0:
            cached.collection.expire(wall_ms(self._store.clock))
        is_same = cached is not None and cached.collection.fingerprint == elements_fingerprint
        # The cached collection may lag behind its key's record, for example after a delete or an expiry. If
        # the records still differ after a refresh, the nodes may disagree on the clear timestamp, which a
        # delta of elements cannot settle.
        if cached is None or not is_same or cached.collection.record_print != record_fingerprint:
            cached = self._refreshed(request)
            if cached is None or cached.collection.record_print != record_fingerprint:
                return CollectionDelta(_NO_DELTA)
            is_same = cached.collection.fingerprint == elements_fingerprint
        cached.is_used = True
        collection = cached.collection
        # A fingerprint of 0 means that the key's record is unknown, so two of them prove no agreement.
        if collection.kind != request.kind or not record_fingerprint:
            return CollectionDelta(_NO_DELTA)
        if is_same:
            return CollectionDelta(_SAME, cached.incarnation, collection.mark())
        # A mark is valid only for the cache entry that gave it out. ``since`` is None if it is too old.
        changed = collection.since(request.mark) if request.incarnation == cached.incarnation else None
        if changed is None:
            return CollectionDelta(_NO_DELTA)
        # ``changed`` has the second halves of digests. An element shares the first half with its key.
        digests = b"".join([request.digest[:8] + low for low in changed])
        entries = self._store.engine.entries(digests, _ITEM_BYTES_MAX)
        items = tuple(
            [(entry.digest, entry.name, entry.value) for entry in entries if entry.value is not None]
        )
        # An element is removed, unreadable or beyond the limit of bytes. The requester would move its mark
        # past it, so an incomplete delta must not be sent.
        if len(items) < len(changed):
            return CollectionDelta(_NO_DELTA)
        return CollectionDelta(_DELTA, cached.incarnation, collection.mark(), items)

    def _refreshed(self, request: DeltaRequest) -> CacheEntry | None:
        """Return the requested collection as of its key's current record. A small one is loaded first."""
        store, cache, key_digest = self._store, self._cache, request.digest
        entries = store.engine.entries(key_digest)
        if not entries or (stored := entries[0].value) is None:
            return None
        name = entries[0].name
        bucket, now_ms = store.bucket(bucket_of(name)), wall_ms(store.clock)
        kind, _, cleared_at, _, _, _, _ = typed.glance(stored, bucket.flushed_at, now_ms, element=False)
        if kind != request.kind:
            return None
        try:
            if cache.get(key_digest) is None:
                cache.read_small(name, key_digest, kind, cleared_at)
            cached = cache.find(name, key_digest, kind, cleared_at)
        except LimitReached:
            return None
        if cached is not None:
            cached.collection.record = stored
            cached.collection.expire(now_ms)
        return cached


def is_element(key: bytes, element_digest: bytes, name: bytes, hasher: Hasher | None) -> bool:
    """Return True if ``name`` is an element of the key named ``key``, and matches ``element_digest``."""
    # The first half of the digest is that of the key, and may depend on the key's tag.
    return name.startswith(key) and digest.name_digest(name, b"", hasher)[8:] == element_digest[8:]


def _ignore(peer: Identity) -> None:
    """Do nothing when a link comes up."""
