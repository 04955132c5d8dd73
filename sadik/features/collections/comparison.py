"""Asks whether other replicas have the same elements in a collection.

All questions of a transaction go to each node in one small message. Usually the replicas agree, and a
question costs one fingerprint. If they differ, ``reading.py`` finds the elements that differ.

This module is compiled (``comparison.pxd``).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from sadik.comms.messages import REPLY, Kind, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame, Identity
from sadik.env.clock import monotonic_ns, wall_ms
from sadik.errors import LimitReached, ProtocolError, StorageError
from sadik.features.collections.collection_cache import CacheEntry, CollectionCache
from sadik.features.collections.remote_copies import CollectionRef
from sadik.ids import NodeId
from sadik.kernels import digest, replica, typed
from sadik.kernels.buffers import Hasher
from sadik.node.buckets.facts import Bucket
from sadik.node.coordinator.routing import Routes, Rule
from sadik.node.data.items import CollectionKind, Digest, Item
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.quorums import selection
from sadik.node.quorums.sizes import QuorumSizes
from sadik.storage.cold_reads import ColdRead

log = logging.getLogger("sadik.coordinator")

_PATIENCE_NS: Final = 500_000_000
"""After this long and a round trip the comparison by parts begins. Its error names the silent nodes."""
_SKEW_MS: Final = 1000
"""The assumed bound on the skew between the clocks of two nodes."""
_ITEM_BYTES_MAX: Final = 256 * 1024
"""The most bytes of new elements in one answer. Beyond that the nodes compare the collection by parts."""

_QUESTIONS: Final = Kind.NEWS.value
_ANSWERS: Final = Kind.NEWS | REPLY
_UNLIKE, _SAME, _NEWS = range(3)
"""The answers. UNLIKE asks for a comparison by parts. SAME says that the receiver shows the same elements.
NEWS brings all elements that the asker does not know yet.
"""

Done = Callable[[CollectionRef, bool], None]
Replicas = tuple[int, tuple[NodeId, ...]]
"""The number of answers needed from other nodes, and the other live primaries if this node is one."""


class DeltaRequest(Packed, array_like=True, frozen=True, gc=False):
    """The sender's fingerprint of a collection, and the last of the receiver's changes that it knows."""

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
    """The questions of one transaction, in a NEWS message."""

    questions: tuple[DeltaRequest, ...]


class CollectionDeltas(Packed, array_like=True, frozen=True):
    """The reply to ``DeltaRequests``, in the same order."""

    answers: tuple[CollectionDelta, ...]


class OtherReplicas:
    """The replicas that this node may ask for the reads of one bucket, with one quorum, under some routes."""

    def __init__(self, routes: Routes, bucket: Bucket, quorum_sizes: QuorumSizes) -> None:
        view = routes.view
        targets, local = view.targets(bucket.n, bucket.name), routes.local_quorums(bucket)
        self._quorum_of = partial(
            selection.comparison_quorum,
            targets,
            quorum_sizes.r,
            quorum_sizes.pr,
            local,
            routes.of(bucket).avoided,
        )
        self._shift = 16 - view.partition_bits
        self._by_partition: list[Replicas | None] = [None] * (1 << view.partition_bits)
        # Most partitions have the same replicas as others, and then share one object.
        self._distinct: dict[Replicas, Replicas] = {}

    def of(self, place: bytes) -> Replicas:
        partition = (place[0] << 8 | place[1]) >> self._shift
        found = self._by_partition[partition]
        if found is None:
            found = self._quorum_of(partition)
            found = self._by_partition[partition] = self._distinct.setdefault(found, found)
        return found

    def is_enough(self, place: bytes, node: NodeId) -> bool:
        """True if this node and ``node`` are primaries of a key, and together make its read quorum."""
        need, others = self.of(place)
        return need == 1 and node in others


class CollectionComparison:
    """Counts the replicas that know no more of a collection than this node, until there are ``need``.

    Args:
        done: Gets True if these replicas show the same, and False if they have sent news.
        fail: Called instead if too few have answered, or the collection has left memory.
    """

    def __init__(
        self,
        reference: CollectionRef,
        cached: CacheEntry,
        nodes: tuple[NodeId, ...],
        need: int,
        done: Done,
        fail: Callable[[CollectionRef], None],
    ) -> None:
        self.reference = reference
        self.digest = reference[0]
        self.cached = cached
        self.need = need
        self.nodes, self.open = nodes, len(nodes)
        self.fingerprint, self.record = (
            self.cached.collection.fingerprint,
            self.cached.collection.record_print,
        )
        self.is_same = True
        self.is_ended = self.has_miss = False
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
        self._known: dict[tuple[Rule, int, int], OtherReplicas] = {}
        # The arguments and the result of the latest call of ``replicas``.
        self._last: tuple[Any, ...] = ()
        peers.on_batch(Kind.NEWS, self._on_questions)
        peers.on_batch(Kind.NEWS | REPLY, self._on_answers)
        peers.watch(_ignore, self._on_link_down)

    def compare(
        self,
        routes: Routes,
        bucket: Bucket,
        wanted: Mapping[CollectionRef, Record],
        quorum_sizes: QuorumSizes,
        done: Done,
        fail: Callable[[CollectionRef], None],
    ) -> set[bytes]:
        """Ask for collections and the records of their keys. New elements are merged into the collections.

        Args:
            done, fail: See ``CollectionComparison``. ``fail`` is called at once if a collection cannot be
                asked for.
        Returns:
            The digests of the other keys.
        """
        replicas, covered = self.replicas(routes, bucket, quorum_sizes), set()
        by_node: dict[NodeId, list[CollectionComparison]] = {}
        for reference, owner in wanted.items():
            need, others = replicas.of(owner.digest)
            cached = None if owner.is_foreign else self._cache.get(owner.digest)
            if cached is None or len(others) < need:
                fail(reference)
                continue
            covered.add(owner.digest)
            if need <= 0:
                done(reference, True)
                continue
            if owner.base and not cached.collection.record_print:
                cached.collection.record = owner.base
            one = CollectionComparison(reference, cached, others, need, done, fail)
            for node in others:
                asked = by_node.get(node)
                if asked is None:
                    asked = by_node[node] = []
                asked.append(one)
        for node, asked in by_node.items():
            self.ask(node, asked)
        return covered

    def replicas(self, routes: Routes, bucket: Bucket, quorum_sizes: QuorumSizes) -> OtherReplicas:
        if routes is not self._routes:
            self._routes, self._known = routes, {}
        elif self._last[0] is bucket and self._last[1] is bucket.n and self._last[2] is quorum_sizes:
            return self._last[3]  # type: ignore[no-any-return]
        place = routes.choice.rule(bucket), quorum_sizes.r, quorum_sizes.pr
        if place not in self._known:
            self._known[place] = OtherReplicas(routes, bucket, quorum_sizes)
        self._last = bucket, bucket.n, quorum_sizes, self._known[place]
        return self._known[place]

    def ask(self, node: NodeId, asked: list[CollectionComparison]) -> None:
        """Send some questions to a node in one message."""
        request, questions = self._peers.next_request(), []
        for one in asked:
            known = one.cached.known_of(node)
            questions.append(
                DeltaRequest(
                    one.digest,
                    one.cached.collection.kind,
                    one.record,
                    one.fingerprint,
                    known.incarnation,
                    known.mark,
                )
            )
        if self._peers.send(node, _QUESTIONS, request, (encode(DeltaRequests(tuple(questions))),)):
            self._asked[request] = node, asked, monotonic_ns(self._store.clock)
        else:
            self._give_up(asked)

    def _count(self, one: CollectionComparison, is_known: bool) -> None:
        """Count one node's answer, and end the comparison once its result is known."""
        one.open -= 1
        one.need -= is_known
        one.has_miss |= not is_known
        self._end_if_decided(one)

    def _end_if_decided(self, one: CollectionComparison) -> None:
        if not one.is_ended and (one.need <= 0 or one.open < one.need or self._is_stalled(one)):
            one.is_ended = True
            if one.need <= 0 and self._cache.get(one.digest) is not None:
                one.done(one.reference, one.is_same)
            else:
                one.fail(one.reference)

    def _is_stalled(self, one: CollectionComparison) -> bool:
        """Return True if an answer has not counted and a replica is silent. Waiting is then in vain."""
        return one.has_miss and any(self._peers.is_silent(node) for node in one.nodes)

    def _give_up(self, asked: list[CollectionComparison]) -> None:
        for one in asked:
            self._count(one, False)

    def on_tick(self, now_ns: int) -> None:
        extra_ms_to, overdue = self._peers.limits.extra_ms_to, []
        for request, (node, asked, sent_ns) in list(self._asked.items()):
            for one in asked:
                self._end_if_decided(one)
            late_ns = now_ns - sent_ns - _PATIENCE_NS
            if late_ns >= 0 and late_ns >= extra_ms_to(node) * 1_000_000:
                overdue.append(request)
        self._lose(overdue)

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self._lose([request for request, (other, _, _) in self._asked.items() if other == node])

    def _lose(self, requests: Sequence[int]) -> None:
        for request in requests:
            self._give_up(self._asked.pop(request)[1])

    def _on_answers(self, replies: Sequence[tuple[NodeId, Frame]]) -> None:
        for node, frame in replies:
            request, payload = frame.request, frame.payload
            sender, asked, _ = self._asked.get(request, (None, [], 0))
            if sender != node:
                continue
            del self._asked[request]
            try:
                answers = decoded(payload, CollectionDeltas).answers
                if len(answers) != len(asked):
                    raise ProtocolError(f"{len(answers)} answers to {len(asked)} questions")
                known = [self._take(node, asked[at], answers[at]) for at in range(len(asked))]
            except (ProtocolError, StorageError) as error:
                log.warning("what node %s says of collections is not taken: %s", node, error)
                self._give_up(asked)
                continue
            for at in range(len(asked)):
                self._count(asked[at], known[at])

    def _take(self, node: NodeId, asked: CollectionComparison, answer: CollectionDelta) -> bool:
        """Merge the elements of an answer; returns whether this node now knows all that the other does."""
        state = answer.state
        if state not in (_SAME, _NEWS):
            return False
        unshared = 0
        if answer.items:
            for key, name, _ in answer.items:
                known = asked.cached.collection
                if key[:8] != asked.digest[:8] or not is_element(known.key, key, name, known.hasher):
                    raise ProtocolError("an element of another collection")
            asked.is_same = False
            if max(self._store.merge_items(answer.items)) > replica.KNOWN:
                return False
        elif state == _NEWS:
            unshared = asked.fingerprint
        # The same difference twice is no write on its way. The comparison by parts repairs it.
        is_repeated = unshared != 0 and asked.cached.known_of(node).unshared == unshared
        asked.cached.note(node, answer.incarnation, answer.mark, unshared)
        return not is_repeated or self._is_near_expiry(asked.cached)

    def _is_near_expiry(self, cached: CacheEntry) -> bool:
        """Whether a field expires about now, so that replicas differ because their clocks do."""
        now_ms = wall_ms(self._store.clock)
        has_just_expired = cached.collection.expired_at_ms > max(0, now_ms - _SKEW_MS)
        return has_just_expired or cached.collection.count_expired(now_ms + _SKEW_MS) > 0

    def _on_questions(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        for node, frame in messages:
            request, payload = frame.request, frame.payload
            try:
                questions = decoded(payload, DeltaRequests).questions
            except ProtocolError as error:
                log.warning("node %s sent malformed questions on collections: %s", node, error)
                continue
            cold_reads = self._store.cold_reads
            cold_reads.defers = True
            try:
                answers = CollectionDeltas(tuple([self._answer(one) for one in questions]))
            except ColdRead as cold:
                cold_reads.defers = False
                cold_reads.defer_messages(cold, [(node, frame)], self._on_questions)
                continue
            finally:
                cold_reads.defers = False
            self._peers.send(node, _ANSWERS, request, (encode(answers),))

    def _answer(self, question: DeltaRequest) -> CollectionDelta:
        cached, record, fingerprint = self._cache.get(question.digest), question.record, question.fingerprint
        if cached is not None and cached.collection.next_expiry() >= 0:
            cached.collection.expire(wall_ms(self._store.clock))
        is_same = cached is not None and cached.collection.fingerprint == fingerprint
        if cached is None or not is_same or cached.collection.record_print != record:
            cached = self._refreshed(question)
            if cached is None or cached.collection.record_print != record:
                return CollectionDelta(_UNLIKE)
            is_same = cached.collection.fingerprint == fingerprint
        cached.is_used = True
        found = cached.collection
        if found.kind != question.kind or not record:
            return CollectionDelta(_UNLIKE)
        if is_same:
            return CollectionDelta(_SAME, cached.incarnation, found.mark())
        changed = found.since(question.mark) if question.incarnation == cached.incarnation else None
        if changed is None:
            return CollectionDelta(_UNLIKE)
        keys = b"".join([question.digest[:8] + low for low in changed])
        entries = self._store.engine.entries(keys, _ITEM_BYTES_MAX)
        items = tuple([(one.digest, one.name, one.value) for one in entries if one.value is not None])
        if len(items) < len(changed):
            return CollectionDelta(_UNLIKE)
        return CollectionDelta(_NEWS, cached.incarnation, found.mark(), items)

    def _refreshed(self, question: DeltaRequest) -> CacheEntry | None:
        """The collection of a question above its present floor. A small one is read into memory."""
        store, cache, place = self._store, self._cache, question.digest
        entries = store.engine.entries(place)
        if not entries or (record := entries[0].value) is None:
            return None
        name = entries[0].name
        bucket, now_ms = store.bucket(name[1 : 1 + name[0]]), wall_ms(store.clock)
        kind, _, floor, _, _, _, _ = typed.glance(record, bucket.floor, now_ms, False)
        if kind != question.kind:
            return None
        try:
            if cache.get(place) is None:
                cache.read_small(name, place, kind, floor)
            cached = cache.find(name, place, kind, floor)
        except LimitReached:
            return None
        if cached is not None:
            cached.collection.record = record
            cached.collection.expire(now_ms)
        return cached


def is_element(key: bytes, place: bytes, name: bytes, hasher: Hasher | None) -> bool:
    """Whether ``name`` is an element of the key with the name ``key``, and has the digest ``place``."""
    # The first half of the digest is that of the key, and may depend on the key's tag.
    return name.startswith(key) and digest.name_digest(name, b"", hasher)[8:] == place[8:]


def _ignore(peer: Identity) -> None:
    """Do nothing when a link comes up."""
