"""Publishes one keyspace event per expired or evicted key, even if the key's coordinator changes.

A *removal* is the expiry or eviction of a record on one replica. To *announce* it is to publish its event to
subscribers. Every replica expires or evicts a key on its own, and ``notifications.py`` passes each removal to
this module.

Normally the key's coordinator announces the removal, for an expiry after a read quorum has confirmed it
(``expiry_checks.py``). But the coordinator may stop just then, or a node may become coordinator after it has
removed the key. So a node reports the ids of the events that it has announced to all nodes, in an ANNOUNCED
message. The other replicas wait for that report. A replica that gets none in time announces the removal
itself, after the same quorum read.

Two nodes may therefore announce the same removal. The subscriber's node drops an event that it already knows
from another node (``note``), so a timeout that is too short costs only messages.

A node that reconnects to the cluster does not know yet which nodes have subscribers. Its events would miss
those subscribers, and its reports would stop the other replicas from announcing. So it defers its checks
until it has the report that each node sends on a new connection.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from sadik.comms.messages import Kind, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame, Identity
from sadik.env.clock import Clock
from sadik.errors import ProtocolError
from sadik.features.events.expiry_checks import ExpiredRecord, ExpiryChecks
from sadik.ids import NodeId, is_node_majority
from sadik.kernels import digest
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.key_routing import Routing
from sadik.node.data.items import digest_in_bucket
from sadik.node.garbage_collection.collector import GRACE_MS
from sadik.node.hooks import Feature
from sadik.node.quorums.options import DEFAULT, RequestOptions

log = logging.getLogger("sadik.coordinator")

EventId = tuple[Unsigned, Unsigned]
"""A hash of the key and the event's name, and a number that rises with each such event of the key."""

_WAIT_MS: Final = 1500
"""A replica waits this long for a report, if the key's coordinator may have changed."""
_WAIT_ROUND_TRIPS: Final = 2
"""The round trips that are added to the wait: the coordinator reads a quorum, and then reports."""
_LONG_WAIT_MS: Final = 30_000
"""The wait without a change of coordinator, which is then busy or has never had the key."""
_KEPT_MS: Final = GRACE_MS // 2
"""Every replica keeps an expired record for this long, even if its clock is ahead.

So a quorum read is sure to see a TTL extension only if that has expired less than this long ago.
"""
_EVENTS_MAX: Final = 65_536
"""The maximum length of each queue of waiting events, and the minimum number of remembered ids."""
_REPORTED_AGAIN_MAX: Final = 8192
"""A newly connected node is sent a report of this many of this node's latest events."""
_CHECKS_PER_TICK: Final = 2048


def event_id(bucket: bytes, key: bytes, event: str, number: int) -> EventId:
    """Return the id that all replicas compute for an event. ``number`` is its expiry or timestamp."""
    hashed = digest.digest(event.encode() + digest.address_name(bucket, key))
    return int.from_bytes(hashed[:7], "little"), max(number, 0)


class AnnouncedEvents(Packed, frozen=True):
    """ANNOUNCED: events that the sender has published."""

    events: list[EventId]


class Removal(NamedTuple):
    """The expiry or eviction of a record on this replica, whose event may have to be published.

    Attributes:
        field: The field of a hash, or None for a whole key.
        time_ms: The time of the expiry or eviction. No node has announced it before this time.
        timestamp: The newest timestamp that this replica has of the record.
        announce: Publishes the event.
    """

    bucket: Bucket
    key: bytes
    field: bytes | None
    id: EventId
    time_ms: int
    timestamp: int
    announce: Callable[[], None]


class RemovalAnnouncer(Feature):
    """Tracks which events the nodes have announced, and the removals that still wait for a report.

    Attributes:
        is_on: Events for expired or evicted keys are enabled.
    """

    def __init__(
        self,
        batches: BatchCoordinator,
        routing: Routing,
        peers: Peers,
        clock: Clock,
        checks: ExpiryChecks,
    ) -> None:
        self._batches, self._routing, self._peers = batches, routing, peers
        self._clock, self._checks = clock, checks
        self.is_on = False
        # The actor id with which each connected node has started.
        self._linked: dict[NodeId, int] = {}
        # The nodes that have reported on their current link, so that their subscriptions are known.
        self._reports_received_from: set[NodeId] = set()
        # When this node reconnected to a majority. It is None once checks are no longer deferred.
        self._deferring_since_ns: int | None = None
        self._rejoined_ns = 0
        self._deferred: deque[tuple[Bucket, ExpiredRecord]] = deque(maxlen=_EVENTS_MAX)
        # By the hash of an event, its latest number and the node that has announced it. There are two
        # generations: when the current one is full, the previous one is dropped. Events up to
        # ``_forgotten_ms`` may then be unknown.
        self._known: dict[int, tuple[int, NodeId]] = {}
        self._known_previous: dict[int, tuple[int, NodeId]] = {}
        self._known_since_ms = self._forgotten_ms = self._rerouted_ms = 0
        # The last inputs of routing. At ``_rerouted_ms`` they changed, and perhaps the coordinators too.
        self._routed_by: object = None
        # This node's events of the current turn, and its latest reported ones, which a new link gets again.
        self._unreported: list[EventId] = []
        self._reported: deque[EventId] = deque(maxlen=_REPORTED_AGAIN_MAX)
        # Removals that wait for a report, each with the monotonic time at which its wait began. After the
        # short wait, a removal moves to the second queue.
        self._waiting: deque[tuple[int, Removal]] = deque(maxlen=_EVENTS_MAX)
        self._waiting_long: deque[tuple[int, Removal]] = deque(maxlen=_EVENTS_MAX)
        peers.on_batch(Kind.ANNOUNCED, self._on_reports)
        peers.watch(self._on_link_up, self._on_link_down)

    # Announced events.

    def _announcer(self, event: EventId) -> NodeId | None:
        """Return the node that has announced an event, or a later one of its key; None if none is known."""
        known = self._known.get(event[0]) or self._known_previous.get(event[0])
        return known[1] if known is not None and known[0] >= event[1] else None

    def note(self, node: NodeId, event: EventId) -> bool:
        """Record that a node has announced an event. Returns False if another node announced it first."""
        if (announcer := self._announcer(event)) is not None:
            # One event can arrive several times from its announcer, for example on both of its channels.
            return announcer == node
        self._known[event[0]] = event[1], node
        if len(self._known) >= _EVENTS_MAX:
            self._known, self._known_previous = {}, self._known
            self._forgotten_ms, self._known_since_ms = self._known_since_ms, self._clock.wall_ms()
        return True

    def claim(self, event: EventId) -> bool:
        """Claim an event for this node, and report it to the others. False if it is already announced."""
        if self._announcer(event) is not None:
            return False
        self.note(self._batches.node, event)
        if not self._unreported:
            asyncio.get_running_loop().call_soon(self._report)
        self._unreported.append(event)
        return True

    def _report(self) -> None:
        """Send all connected nodes the ids of the events that this node has announced in this turn."""
        events, self._unreported = self._unreported, []
        self._reported += events
        self._send(sorted(self._linked), events)

    def _on_link_up(self, peer: Identity) -> None:
        """Send a new peer this node's recent events, and defer checks if this node was cut off."""
        was_cut_off = not is_node_majority([self._batches.node, *self._linked], self._batches.view.nodes)
        self._linked[peer.node] = peer.actor
        if not self.is_on:
            return
        if was_cut_off:
            self._deferring_since_ns = self._rejoined_ns = self._clock.monotonic_ns()
        # Send the report in the next turn, together with this node's subscriptions (LISTEN). Its arrival then
        # implies that the peer knows them.
        asyncio.get_running_loop().call_soon(self._send, [peer.node], list(self._reported))

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self._linked.pop(node, None)
        self._reports_received_from.discard(node)

    def _send(self, nodes: list[NodeId], events: list[EventId]) -> None:
        if nodes:
            payload = encode(AnnouncedEvents(events))
            for node in nodes:
                self._peers.send(node, Kind.ANNOUNCED, 0, (payload,))

    def _on_reports(self, batch: list[tuple[NodeId, Frame]]) -> None:
        for node, frame in batch:
            self._reports_received_from.add(node)
            try:
                for event in decoded(frame.payload, AnnouncedEvents).events:
                    self.note(node, event)
            except ProtocolError as error:
                log.warning("node %s sent a malformed keyspace event report: %s", node, error)

    # Removals that are not announced yet.

    def coordinates(self, bucket: Bucket, key: bytes) -> bool:
        """Whether this node coordinates a key, and so announces its removal without waiting."""
        return self._has_majority(bucket) and self._routing.route(bucket.name, key, single=True) is None

    def is_per_site(self, bucket: Bucket) -> bool:
        """Return True if each site has its own coordinator for a key.

        ``for_bucket`` returns the site's own routes for a bucket with ``w=local``. With a home site, such a
        bucket still has only one coordinator per key.
        """
        return (
            self._batches.routes.for_bucket(bucket) is not self._batches.routes and not bucket.properties.home
        )

    def actors_of_site(self) -> list[int]:
        """Return the known actors of the other nodes in this site."""
        view = self._batches.view
        # A view numbers this node's own site 0.
        site_nodes = [node for node, site in zip(view.nodes, view.sites, strict=True) if not site]
        return [self._linked[node] for node in site_nodes if node in self._linked]

    def _has_majority(self, bucket: Bucket) -> bool:
        """Whether this node reaches enough nodes to announce. An isolated one may have a stale expiry.

        The live nodes must number at least half of the bucket's N. A site with its own quorums (``w=local``)
        continues alone.
        """
        view, routes = self._batches.view, self._batches.routes
        return (
            routes.for_bucket(bucket) is not routes
            or 2 * view.live_node_count >= view.targets(bucket.properties.n, bucket.name).n
        )

    def defers_to_other_replica(self, bucket: Bucket, key: bytes) -> bool:
        """Whether another replica must announce a key's event, because this node lacks connections."""
        view, routes = self._batches.view, self._batches.routes
        # Indirect nodes are running, but this node reaches them only through another one.
        if not routes.indirect or bucket.is_strong:
            return False
        targets = view.targets(bucket.properties.n, bucket.name)
        partition = view.partition_of(digest_in_bucket(bucket, key))
        primaries = {view.nodes[number] for number in targets.primaries[partition].tolist()}
        if targets.live_primaries[partition] <= targets.n // 2 and primaries & routes.indirect:
            # A primary behind a broken connection may have extended the TTL, and a fallback would not know.
            return True
        # A demoted node may still coordinate in its site, but its events would miss some subscribers.
        demoted = routes.inputs.demoted | routes.inputs.topology.demoted
        return self._batches.node in demoted and not primaries <= demoted

    def check(self, removal: Removal) -> None:
        """Announce a removal if a read quorum confirms it. Without a quorum, wait for a report instead."""
        if self.defers_to_other_replica(removal.bucket, removal.key):
            self.wait_for(removal)
            return
        announce = partial(self._announce, removal, self._clock.wall_ms() - _KEPT_MS)
        wait = partial(self.wait_for, removal)
        record = ExpiredRecord(removal.key, removal.field, removal.timestamp, announce, wait)
        if self._deferring_since_ns is None:
            self._read(removal.bucket, record)
        else:
            self._deferred.append((removal.bucket, record))

    def _read(self, bucket: Bucket, record: ExpiredRecord) -> None:
        """Start the quorum read for a record. With a coordinator per site, read all live primaries."""
        view, options = self._batches.view, DEFAULT
        if self.is_per_site(bucket):
            # Any site may have extended the TTL, and the event would reach that site's subscribers.
            live = view.targets(bucket.properties.n, bucket.name).live_primaries
            if count := int(live[view.partition_of(digest_in_bucket(bucket, record.key))]):
                options = RequestOptions(r=count, pr=count)
        self._checks.add(bucket, options, record)

    def _announce(self, removal: Removal, removed_ms: int) -> None:
        """Announce a confirmed removal, and claim the key's expiries up to ``removed_ms`` too.

        The event then also covers TTL extensions that this node missed, and whose records the replicas have
        since removed. Otherwise this node would announce its outdated expiry, and a replica that had the
        extension would later announce the true one as a second event.
        """
        removal.announce()
        if removal.field is None:
            self.claim((removal.id[0], removed_ms))

    def wait_for(self, removal: Removal) -> None:
        """Queue a removal, to be announced later unless another node reports it first."""
        if self._is_unannounced(removal):
            self._waiting.append((self._clock.monotonic_ns(), removal))

    def _is_unannounced(self, removal: Removal) -> bool:
        """Whether no node has announced a removal, and this node would still remember if one had."""
        return removal.time_ms > self._forgotten_ms and self._announcer(removal.id) is None

    def on_tick(self, now_ns: int) -> None:
        """Check the removals that no node has reported in time."""
        view, routes = self._batches.view, self._batches.routes
        if (
            routed_by := (view, routes.inputs.demoted, routes.site_routes and routes.site_routes.inputs)
        ) != self._routed_by:
            self._routed_by, self._rerouted_ms = routed_by, self._clock.wall_ms()
        if self._deferring_since_ns is None and not (self._waiting or self._waiting_long):
            return
        wait_ns = _WAIT_MS * 1_000_000 + self._peers.limits.extra_ns(_WAIT_ROUND_TRIPS)
        if self._deferring_since_ns is not None:
            has_heard_all = self._reports_received_from.issuperset(set(view.nodes) - {self._batches.node})
            # A node that is down sends no report.
            if has_heard_all or now_ns - self._deferring_since_ns > wait_ns:
                self._deferring_since_ns = None
                while self._deferred:
                    self._read(*self._deferred.popleft())
        while self._waiting and now_ns - self._waiting[0][0] > wait_ns:
            if self._is_unannounced((oldest := self._waiting.popleft())[1]):
                self._waiting_long.append(oldest)
        if now_ns - self._rejoined_ns < 2 * wait_ns:
            # This node may have missed TTL extensions while it was cut off, so let the replicas that know the
            # true expiry announce first.
            return
        for _ in range(min(len(self._waiting_long), _CHECKS_PER_TICK)):
            since_ns, removal = self._waiting_long[0]
            # If routing has changed since the removal, its old and new coordinator may each have left it to
            # the other, so the short wait suffices. Otherwise the coordinator gets the long wait.
            is_due = removal.time_ms <= self._rerouted_ms or now_ns - since_ns > _LONG_WAIT_MS * 1_000_000
            # Drop the announced removals, and stop at the first other one that cannot be checked yet.
            if (is_unannounced := self._is_unannounced(removal)) and not (
                is_due and self._has_majority(removal.bucket)
            ):
                break
            self._waiting_long.popleft()
            if is_unannounced:
                self.check(removal)
