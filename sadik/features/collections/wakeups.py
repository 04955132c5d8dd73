"""Wake-ups for blocking commands such as BLPOP and XREAD, used by ``commands/handlers/waiting.py``.

The WATCH message here is unrelated to the WATCH command. A node with blocked clients sends one WATCH to the
key's coordinator. The coordinator replies with one WAKE when the collection has an element, or immediately if
it already has one. So no element is missed between an empty pop and the WATCH.

A WAKE is only a prompt to retry, and guarantees no element. A node also wakes its own clients if the
coordinator becomes unreachable, or the key gets another coordinator.

For fairness the coordinator wakes one node at a time, starting with the one whose client has waited longest.
That node's *turn* ends when its clients have tried their pops and it sends another WATCH. Until then the next
node waits, and so do other pops of the key. Otherwise the nearest client would get the first element, instead
of the oldest one.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from sadik.comms.messages import Kind, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.errors import SadikError
from sadik.features.collections.local import LocalCollections
from sadik.features.collections.stream_records import GROUPS, backlog_of
from sadik.ids import NodeId
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.key_routing import Routing
from sadik.node.data.items import BucketName, CollectionKind, HashedKey, token_of
from sadik.node.data.store import Store
from sadik.node.hooks import Feature

log = logging.getLogger("sadik.coordinator")

_ALL_READERS: Final = 1 << 30
"""An entry of a stream counts as this many elements, because all readers get the entry."""
_HEAD_START_S: Final = 0.25
"""The longest time for which a pop or a waiting node lets older clients go first, on fast links."""
_TURN_ROUND_TRIPS: Final = 2
_POLL_NS: Final = 500_000_000
"""The polling interval of a blocked client that no coordinator can notify."""


class Watched(NamedTuple):
    """A key, and the kind of collection that clients wait for.

    For a stream, only entries whose names sort after ``after`` count. For the consumers of a group, ``after``
    is instead the name of the group's record.
    """

    bucket: bytes
    key: bytes
    kind: int
    after: bytes = b""


class Watch(Packed, array_like=True, frozen=True):
    """The payload of WATCH and WAKE.

    Attributes:
        number: In a WATCH, the wall-clock time at which the oldest client blocked; 0 cancels the watch. In a
            WAKE, the number of elements.
    """

    bucket: BucketName
    key: bytes
    kind: CollectionKind
    after: bytes
    number: Unsigned


class Watches(Feature):
    """The watches of this node's clients, and those that this node keeps as a coordinator."""

    def __init__(
        self, batches: BatchCoordinator, routing: Routing, store: Store, peers: Peers, local: LocalCollections
    ) -> None:
        self._batches = batches
        self._routing = routing
        self._store = store
        self._peers = peers
        self._cache = local.cache
        # For this node's clients: the coordinator that got the WATCH, and the callback that wakes them.
        self._own: dict[Watched, tuple[NodeId, Callable[[int], None]]] = {}
        # The routes under which ``on_tick`` last checked the coordinators in ``_own``.
        self._routed_by: object = None
        # As a coordinator, by the key's token (the start of its digest, which its elements share): the nodes
        # that wait, each with its oldest arrival.
        self._watchers: dict[int, dict[Watched, dict[NodeId, int]]] = {}
        # By token, the woken nodes that have not sent their next WATCH yet, with the time of each WAKE.
        self._woken: dict[int, dict[tuple[Watched, NodeId], int]] = {}
        # By token, the future that other pops of the key wait for until no woken node has its turn.
        self._deferred_pops: dict[int, asyncio.Future[None]] = {}
        # The tokens that ``_wake_watchers`` checks next, and those whose WAKE a full link has rejected.
        self._changed: dict[int, None] = {}
        self._wakes_to_retry: dict[int, None] = {}
        # Watches that no write will wake, with their nodes. They are woken periodically instead.
        self._polled: dict[tuple[NodeId, Watched], None] = {}
        self._polled_ns = 0
        peers.on_batch(Kind.WATCH, self._on_watches)
        peers.on_batch(Kind.WAKE, self._on_wakes)
        peers.watch(lambda peer: None, self._on_link_down)

    def __len__(self) -> int:
        return len(self._own) + len(self._watchers)

    # The node whose clients wait.

    def begin(self, watched: Watched, since_ms: int, wake: Callable[[int], None]) -> None:
        """Have ``wake`` called once, later, with the number of elements. This replaces an earlier watch."""
        node = self._coordinator_of(watched)
        if watched in self._own and self._own[watched][0] != node:
            self.end(watched)
        self._own[watched] = node, wake
        # The time is at least 1, because 0 would cancel the watch.
        if not self._send(node, Kind.WATCH, watched, max(since_ms, 1)):
            self._polled[self._batches.node, watched] = None

    def end(self, watched: Watched) -> None:
        """End the watch of a key, because no client waits for it any more."""
        own = self._own.pop(watched, None)
        self._send(self._coordinator_of(watched) if own is None else own[0], Kind.WATCH, watched, 0)

    def _coordinator_of(self, watched: Watched) -> NodeId:
        return self._routing.route(watched.bucket, watched.key) or self._batches.node

    def _wake(self, watched: Watched, elements: int = 1) -> None:
        if (own := self._own.pop(watched, None)) is not None:
            own[1](max(elements, 1))

    # Messages.

    def _send(self, node: NodeId, kind: Kind, watched: Watched, number: int) -> bool:
        """Send a WATCH or WAKE, or handle it here if it is for this node. False if the link rejects it."""
        if node != self._batches.node:
            return self._peers.send(
                node, kind, self._peers.next_request(), (encode(Watch(*watched, number)),)
            )
        if kind == Kind.WATCH:
            self._register(node, watched, number)
        else:
            self._wake(watched, number)
        return True

    def _on_watches(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        self._receive(messages, self._register)

    def _on_wakes(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        self._receive(messages, lambda node, watched, elements: self._wake(watched, elements))

    def _receive(
        self, messages: Sequence[tuple[NodeId, Frame]], take: Callable[[NodeId, Watched, int], None]
    ) -> None:
        for node, frame in messages:
            try:
                watch = decoded(frame.payload, Watch)
                take(node, Watched(watch.bucket, watch.key, watch.kind, watch.after), watch.number)
            except SadikError as error:
                log.warning("node %s sent a malformed WATCH or WAKE message: %s", node, error)

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        """Poll the watches that a lost node coordinated, and drop those of its own clients."""
        for watched in [watched for watched, (asked, _) in self._own.items() if asked == node]:
            self._polled[self._batches.node, watched] = None
        for token, watches in list(self._watchers.items()):
            for watched in list(watches):
                self._drop(token, watched, node)
        self._end_turns(lambda woken, at_ns: woken == node)

    def on_bucket(self, name: bytes) -> None:
        """Restart the watches of a changed bucket, because its keys may have new digests or coordinators."""
        bucket = self._store.buckets.get(name)
        for token, watches in list(self._watchers.items()):
            for watched in [watched for watched in watches if watched.bucket == name]:
                if token != token_of(HashedKey.of(bucket, watched.key).digest):
                    for node in list(watches[watched]):
                        self._drop(token, watched, node)
        # The next poll wakes this node's clients, which then send a new WATCH.
        for watched in (
            [] if bucket.is_paused else [watched for watched in self._own if watched.bucket == name]
        ):
            self._polled[self._batches.node, watched] = None

    def on_tick(self, now_ns: int) -> None:
        """Wake rerouted and polling clients, and end the turns of nodes that are degraded or overdue."""
        if self._batches.routes is not self._routed_by:
            self._routed_by = self._batches.routes
            for watched in [
                watched for watched, own in self._own.items() if own[0] != self._coordinator_of(watched)
            ]:
                self._send(self._own[watched][0], Kind.WATCH, watched, 0)
                self._wake(watched)
        if self._polled and now_ns - self._polled_ns > _POLL_NS:
            polled, self._polled, self._polled_ns = self._polled, {}, now_ns
            for node, watched in polled:
                self._send(node, Kind.WAKE, watched, 1)
        self._changed |= self._wakes_to_retry
        if not (self._changed or self._woken):
            return
        self._wakes_to_retry.clear()
        self._end_turns(
            lambda node, at_ns: (
                node in self._batches.health.demoted_nodes or now_ns - at_ns > self._head_start_s() * 1e9
            )
        )
        self._wake_watchers()

    # The coordinator.

    def is_awaited(self, digest: bytes) -> bool:
        """Whether clients wait for the elements of a key."""
        return bool(self._watchers or self._woken) and (
            token_of(digest) in self._watchers or token_of(digest) in self._woken
        )

    async def until_served(self, digest: bytes) -> None:
        """Return once the clients that wait for a key have had their turn."""
        token = token_of(digest)
        if token not in self._deferred_pops:
            self._deferred_pops[token] = asyncio.get_running_loop().create_future()
        self._check_soon([token])
        await asyncio.wait([self._deferred_pops[token]], timeout=self._head_start_s())

    def _head_start_s(self) -> float:
        """The time for a woken node to get its WAKE, pop via the coordinator, and send its next WATCH."""
        return _HEAD_START_S + self._peers.limits.extra_ms(_TURN_ROUND_TRIPS) / 1000

    def _note_served(self, token: int, watched: Watched, node: NodeId) -> None:
        """Note that the clients of a woken node have tried their pops."""
        turns = self._woken.get(token, {})
        if turns.pop((watched, node), None) is not None:
            if not turns:
                del self._woken[token]
            self._check_soon([token])

    def _end_turns(self, is_over: Callable[[NodeId, int], bool]) -> None:
        """Stop waiting for some woken nodes. ``is_over`` takes a node, and the time of its WAKE."""
        for token, turns in list(self._woken.items()):
            for watched, node in [turn for turn, at_ns in turns.items() if is_over(turn[1], at_ns)]:
                self._note_served(token, watched, node)

    def _register(self, node: NodeId, watched: Watched, since_ms: int) -> None:
        """Handle a node's WATCH, which also ends its turn. ``since_ms`` of 0 cancels the watch."""
        hashed_key = HashedKey.of(self._store.buckets.get(watched.bucket), watched.key)
        token, view = token_of(hashed_key.digest), self._batches.view
        targets = view.targets(hashed_key.bucket.properties.n, watched.bucket)
        self._note_served(token, watched, node)
        if not since_ms:
            self._drop(token, watched, node)
        elif view.me not in targets.primaries[view.partition_of(hashed_key.digest)]:
            # This node is a fallback, which stores elements only as hints, so no write would wake the watch.
            self._polled[node, watched] = None
        else:
            self._watchers.setdefault(token, {}).setdefault(watched, {})[node] = since_ms
            self._store.changes.listen(token, self._on_change)
            self._check_soon([token])

    def _drop(self, token: int, watched: Watched, node: NodeId) -> None:
        """Remove a node's watch, and stop listening to a key that has no watch left."""
        watches = self._watchers.get(token, {})
        if watches.get(watched, {}).pop(node, None) is None or watches[watched]:
            return
        del watches[watched]
        if not watches:
            del self._watchers[token]
            self._store.changes.unlisten(token, self._on_change)

    def _on_change(self, digest: bytes, name: bytes, stored: bytes) -> None:
        if (token := token_of(digest)) not in self._changed:
            self._check_soon([token])

    def _check_soon(self, tokens: Sequence[int]) -> None:
        """Check some keys for elements at the end of this event loop iteration."""
        if not self._changed:
            asyncio.get_running_loop().call_soon(self._wake_watchers)
        self._changed |= dict.fromkeys(tokens)

    def _wake_watchers(self) -> None:
        """Wake the nodes that wait for changed keys with elements, and release pops whose turn has come."""
        changed, self._changed = self._changed, {}
        for token in changed:
            for watched, nodes in list(self._watchers.get(token, {}).items()):
                if (elements := self._count(watched)) is None:
                    self._polled |= {(node, watched): None for node in nodes}
                elif elements > 0:
                    self._wake_next(token, watched, nodes, elements)
            if token in self._deferred_pops and token not in self._woken:
                self._deferred_pops.pop(token).set_result(None)

    def _wake_next(self, token: int, watched: Watched, nodes: dict[NodeId, int], elements: int) -> None:
        """Wake the node with the oldest client for its share of the elements, or all readers of a stream."""
        is_for_all = elements >= _ALL_READERS
        # Another node still has its turn. Its next WATCH triggers the next check.
        if not is_for_all and any(woken == watched for woken, _ in self._woken.get(token, ())):
            return
        share = max(elements // len(nodes), 1)
        for node in sorted(nodes, key=nodes.__getitem__):
            if not self._send(node, Kind.WAKE, watched, share):
                self._wakes_to_retry[token] = None
                continue
            self._drop(token, watched, node)
            self._woken.setdefault(token, {})[watched, node] = self._batches.now_ns()
            if not is_for_all:
                return

    def _count(self, watched: Watched) -> int | None:
        """Return how many elements pops can take; 1 if there may be some, and None if nodes must poll."""
        store = self._store
        hashed_key = HashedKey.of(store.buckets.get(watched.bucket), watched.key)
        try:
            cached = self._cache.current(hashed_key, watched.kind, store.clock.wall_ms())
            if watched.after.startswith(GROUPS):
                # If the group is gone, wake all its consumers for the error. The same holds for an uncached
                # stream, which their read loads. A gap is a range of ids behind the group's cursor in which
                # late entries may arrive. Only a read can search it, so consumers poll.
                backlog = None if cached is None else backlog_of(cached.collection, watched.after)
                count, has_gaps = backlog or (_ALL_READERS, False)
                return None if has_gaps and not count else count
            if cached is not None and watched.after:
                # This is a reader of a stream, which waits for an entry after the last one that it has seen.
                first, stop = cached.collection.by_name(watched.after, None)
                return _ALL_READERS * (first < stop)
            if cached is not None:
                return len(cached.collection)
            (record,) = store.records([(hashed_key.bucket, watched.key)]).values()
            return record.kind == watched.kind and record.exists
        except SadikError:
            # Wake the client anyway: its pop gets either the error or the data of other replicas.
            return 1
