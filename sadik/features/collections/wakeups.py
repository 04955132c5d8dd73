"""Wake-ups for blocking commands such as BLPOP and XREAD, used by ``commands/handlers/waiting.py``.

The WATCH message here is unrelated to the WATCH command. A node with blocked clients sends one WATCH to the
key's coordinator. The coordinator replies with one WAKE when the collection has an element, or immediately if
it already has one. So no element is missed between an empty pop and the WATCH.

A WAKE is only a prompt to retry, and guarantees no element. A node also wakes its own clients if the
coordinator becomes unreachable, or the key gets another coordinator.

For fairness the coordinator wakes one node at a time, starting with the one whose client has waited longest.
That node has *priority* until its clients have tried their pops and it sends another WATCH. Until then the
next node waits, and so do other pops of the key. Otherwise the nearest client would get the first element,
instead of the oldest one.

The life cycle of a watch, where both nodes may be the same:

    event                    the client's node        the coordinator
    ``begin`` sends WATCH    adds it to ``_own``      adds it to ``_watchers``
    the key gets an element                           sends WAKE, and moves it to ``_woken`` (priority)
    WAKE arrives             removes it, calls back
    ``begin`` or ``end``     sends WATCH              removes it from ``_woken``, and wakes the next node

A node that cannot rely on this adds the watch to ``_polled``, and sends its WAKE after a delay instead. The
client's node does so, to itself, if it has lost the coordinator. The coordinator does so if no write would
tell it of an element.

The coordinator's tables are keyed by a key's *token*: the start of its digest, which its elements share.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from sadik.comms.messages import Kind, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.errors import SadikError
from sadik.features.collections.local import LocalCollections
from sadik.features.collections.stream_records import GROUPS, backlog_of
from sadik.ids import NodeId
from sadik.kernels import collection_index as kernel
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.key_routing import Routing
from sadik.node.data.items import BucketName, CollectionKind, HashedKey, half_of
from sadik.node.data.store import Store
from sadik.node.hooks import Feature

log = logging.getLogger("sadik.coordinator")

_UNLIMITED: Final = 1 << 30
"""The number of elements that the WAKEs of ``_Wake.ALL`` share, so that all clients retry."""
_HEAD_START_S: Final = 0.25
"""The longest time for which a pop or a waiting node lets older clients go first, on fast links."""
_HEAD_START_ROUND_TRIPS: Final = 2
_CANCEL: Final = 0
"""The ``number`` of a WATCH that ends the watch."""
_POLL_NS: Final = 500_000_000
"""The polling interval of a blocked client that no coordinator can notify."""


class _Wake(Enum):
    """How to wake the nodes of a watch, if not one at a time for a number of elements."""

    ALL = auto()
    """Wake all nodes at once, because their clients do not compete for elements."""
    POLL = auto()
    """Wake them after a delay, because only their own reads can find an element."""


class Watched(NamedTuple):
    """A key, and the kind of collection that clients wait for.

    For a stream, only entries whose names sort after ``after`` count. For the consumers of a group, ``after``
    is instead the name of the group's record.
    """

    bucket: bytes
    key: bytes
    kind: int
    after: bytes = b""

    @property
    def is_group(self) -> bool:
        return self.after.startswith(GROUPS)

    @property
    def is_stream_reader(self) -> bool:
        return bool(self.after) and not self.is_group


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


class _OwnWatch(NamedTuple):
    """A watch of this node's clients: the node that got its WATCH, and the callback that wakes them."""

    coordinator: NodeId
    wake: Callable[[int], None]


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
        self._own: dict[Watched, _OwnWatch] = {}
        # The routes under which ``on_tick`` last checked the coordinators in ``_own``.
        self._routed_by: object = None
        # As a coordinator, by token: the nodes that wait, each with the arrival of its oldest client.
        self._watchers: dict[int, dict[Watched, dict[NodeId, int]]] = {}
        # By token, the nodes that have priority, with the time of each WAKE.
        self._woken: dict[int, dict[tuple[Watched, NodeId], int]] = {}
        # By token, the future that other pops of the key wait for until no node has priority.
        self._deferred_pops: dict[int, asyncio.Future[None]] = {}
        # The tokens that ``_wake_watchers`` checks next, and those whose WAKE a full link has rejected.
        self._changed: dict[int, None] = {}
        self._wakes_to_retry: dict[int, None] = {}
        # The WAKEs to send at the next poll, each as its receiver and its watch.
        self._polled: dict[tuple[NodeId, Watched], None] = {}
        self._polled_ns = 0
        peers.on_batch(Kind.WATCH, self._on_watches)
        peers.on_batch(Kind.WAKE, self._on_wakes)
        peers.watch(lambda peer: None, self._on_link_down)

    def __len__(self) -> int:
        return len(self._own) + len(self._watchers)

    # The node whose clients wait.

    def begin(self, watched: Watched, since_ms: int, wake: Callable[[int], None]) -> None:
        """Have ``wake`` called once, later, with the number of elements. This replaces an earlier watch.

        ``wake`` must not call ``begin`` or ``end`` synchronously. If this node is the coordinator, it drops
        the old watch only after the callback, and would drop the new one instead.
        """
        node = self._coordinator_of(watched)
        if watched in self._own and self._own[watched].coordinator != node:
            self.end(watched)
        self._own[watched] = _OwnWatch(node, wake)
        # The time is at least 1, because 0 is ``_CANCEL``.
        if not self._send(node, Kind.WATCH, watched, max(since_ms, 1)):
            self._poll_own(watched)

    def end(self, watched: Watched) -> None:
        """End the watch of a key, because no client waits for it any more."""
        own = self._own.pop(watched, None)
        # If the watch has been woken already, the message still ends this node's priority.
        node = self._coordinator_of(watched) if own is None else own.coordinator
        self._send(node, Kind.WATCH, watched, _CANCEL)

    def _poll_own(self, watched: Watched) -> None:
        """Wake this node's own clients at the next poll. They then send a new WATCH."""
        self._polled[self._batches.node, watched] = None

    def _coordinator_of(self, watched: Watched) -> NodeId:
        return self._routing.route(watched.bucket, watched.key) or self._batches.node

    def _wake(self, watched: Watched, elements: int = 1) -> None:
        if (own := self._own.pop(watched, None)) is not None:
            own.wake(max(elements, 1))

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
        for watched in [watched for watched, own in self._own.items() if own.coordinator == node]:
            self._poll_own(watched)
        for token, watches in list(self._watchers.items()):
            for watched in list(watches):
                self._drop(token, watched, node)
        self._end_priorities(lambda woken, at_ns: woken == node)

    def on_bucket(self, name: bytes) -> None:
        """Restart the watches of a changed bucket, because its keys may have new digests or coordinators."""
        bucket = self._store.buckets.get(name)
        for token, watches in list(self._watchers.items()):
            for watched in [watched for watched in watches if watched.bucket == name]:
                if token != half_of(HashedKey.of(bucket, watched.key).digest):
                    for node in list(watches[watched]):
                        self._drop(token, watched, node)
        if not bucket.is_paused:
            for watched in self._own:
                if watched.bucket == name:
                    self._poll_own(watched)

    def on_tick(self, now_ns: int) -> None:
        """Wake rerouted and polling clients, and end the priority of demoted or overdue nodes."""
        if self._batches.routes is not self._routed_by:
            self._routed_by = self._batches.routes
            for watched in [
                watched
                for watched, own in self._own.items()
                if own.coordinator != self._coordinator_of(watched)
            ]:
                self._send(self._own[watched].coordinator, Kind.WATCH, watched, _CANCEL)
                self._wake(watched)
        if self._polled and now_ns - self._polled_ns > _POLL_NS:
            self._polled_ns = now_ns
            polled, self._polled = self._polled, {}
            for node, watched in polled:
                # A full link rejects the WAKE. Once a link is lost, its node polls for itself.
                if not self._send(node, Kind.WAKE, watched, number=1) and self._peers.is_up(node):
                    self._polled[node, watched] = None
        self._changed |= self._wakes_to_retry
        if not (self._changed or self._woken):
            return
        self._wakes_to_retry.clear()
        self._end_priorities(
            lambda node, at_ns: (
                node in self._batches.health.demoted_nodes or now_ns - at_ns > self._head_start_s() * 1e9
            )
        )
        self._wake_watchers()

    # The coordinator.

    def is_awaited(self, digest: bytes) -> bool:
        """Return True if clients wait for the elements of a key."""
        return bool(self._watchers or self._woken) and (
            half_of(digest) in self._watchers or half_of(digest) in self._woken
        )

    async def until_served(self, digest: bytes) -> None:
        """Return once the clients that wait for a key have tried their pops."""
        token = half_of(digest)
        if token not in self._deferred_pops:
            self._deferred_pops[token] = asyncio.get_running_loop().create_future()
        self._check_soon([token])
        await asyncio.wait([self._deferred_pops[token]], timeout=self._head_start_s())

    def _head_start_s(self) -> float:
        """The time for a woken node to get its WAKE, pop via the coordinator, and send its next WATCH."""
        return _HEAD_START_S + self._peers.limits.extra_ms(_HEAD_START_ROUND_TRIPS) / 1000

    def _end_priority(self, token: int, watched: Watched, node: NodeId) -> None:
        """End a woken node's priority, if it has any, and check the key again."""
        woken_nodes = self._woken.get(token, {})
        if woken_nodes.pop((watched, node), None) is not None:
            if not woken_nodes:
                del self._woken[token]
            self._check_soon([token])

    def _end_priorities(self, is_over: Callable[[NodeId, int], bool]) -> None:
        """Stop waiting for some woken nodes. ``is_over`` takes a node, and the time of its WAKE."""
        for token, woken_nodes in list(self._woken.items()):
            for (watched, node), at_ns in list(woken_nodes.items()):
                if is_over(node, at_ns):
                    self._end_priority(token, watched, node)

    def _register(self, node: NodeId, watched: Watched, since_ms: int) -> None:
        """Handle a node's WATCH, which also ends its priority."""
        hashed_key = HashedKey.of(self._store.buckets.get(watched.bucket), watched.key)
        token, view = half_of(hashed_key.digest), self._batches.view
        targets = view.targets(hashed_key.bucket.properties.n, watched.bucket)
        self._end_priority(token, watched, node)
        if since_ms == _CANCEL:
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
        if node not in watches.get(watched, {}):
            return
        del watches[watched][node]
        if watches[watched]:
            return
        del watches[watched]
        if not watches:
            del self._watchers[token]
            self._store.changes.unlisten(token, self._on_change)

    def _on_change(self, digest: bytes, name: bytes, stored: bytes) -> None:
        if (token := half_of(digest)) not in self._changed:
            self._check_soon([token])

    def _check_soon(self, tokens: Sequence[int]) -> None:
        """Check some keys for elements at the end of this event loop iteration."""
        if not self._changed:
            asyncio.get_running_loop().call_soon(self._wake_watchers)
        self._changed |= dict.fromkeys(tokens)

    def _wake_watchers(self) -> None:
        """Wake the nodes that wait for changed keys with elements, and release the deferred pops."""
        changed, self._changed = self._changed, {}
        for token in changed:
            for watched, nodes in list(self._watchers.get(token, {}).items()):
                available = self._available(watched)
                if available is _Wake.POLL:
                    self._polled |= {(node, watched): None for node in nodes}
                elif available is _Wake.ALL:
                    self._wake_all(token, watched, nodes)
                elif available > 0:
                    self._wake_oldest(token, watched, nodes, available)
            if token in self._deferred_pops and token not in self._woken:
                self._deferred_pops.pop(token).set_result(None)

    def _wake_all(self, token: int, watched: Watched, nodes: dict[NodeId, int]) -> None:
        share = _UNLIMITED // len(nodes)
        for node in sorted(nodes, key=nodes.__getitem__):
            self._send_wake(token, watched, node, share)

    def _wake_oldest(self, token: int, watched: Watched, nodes: dict[NodeId, int], elements: int) -> None:
        """Wake the node with the oldest client, for its share of the elements."""
        # Another node still has priority. Its next WATCH triggers the next check.
        if any(woken == watched for woken, _ in self._woken.get(token, ())):
            return
        share = max(elements // len(nodes), 1)
        for node in sorted(nodes, key=nodes.__getitem__):
            is_woken = self._send_wake(token, watched, node, share)
            if is_woken:
                return

    def _send_wake(self, token: int, watched: Watched, node: NodeId, elements: int) -> bool:
        """Wake a node and give it priority. False if its link is full, in which case a tick retries."""
        is_sent = self._send(node, Kind.WAKE, watched, elements)
        if is_sent:
            self._drop(token, watched, node)
            self._woken.setdefault(token, {})[watched, node] = self._batches.now_ns()
        else:
            self._wakes_to_retry[token] = None
        return is_sent

    def _available(self, watched: Watched) -> int | _Wake:
        """Return how many elements the clients can take, or else how to wake them. An estimate is 1."""
        store = self._store
        hashed_key = HashedKey.of(store.buckets.get(watched.bucket), watched.key)
        try:
            cached = self._cache.current(hashed_key, watched.kind, store.clock.wall_ms())
            if watched.is_group:
                # The consumers' reads load an uncached stream.
                return _Wake.ALL if cached is None else _available_to_group(cached.collection, watched.after)
            if cached is None:
                (record,) = store.records([(hashed_key.bucket, watched.key)]).values()
                return 1 if record.kind == watched.kind and record.exists else 0
            if watched.is_stream_reader:
                first, stop = cached.collection.by_name(watched.after, None)
                return _Wake.ALL if first < stop else 0
            return len(cached.collection)
        except SadikError:
            # Wake the client anyway: its pop gets either the error or the data of other replicas.
            return 1


def _available_to_group(stream: kernel.CollectionIndex, group_name: bytes) -> int | _Wake:
    """``Watches._available`` for the consumers of a group."""
    backlog = backlog_of(stream, group_name)
    if backlog is None:
        # The group is gone, and all its consumers must get that error.
        return _Wake.ALL
    count, has_gaps = backlog
    # A gap is a range of ids behind the group's cursor in which late entries may arrive. Only a read can
    # search it.
    return _Wake.POLL if has_gaps and not count else count
