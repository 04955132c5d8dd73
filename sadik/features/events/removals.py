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
until it has the report that each node sends on a new connection. With ``w=local``, a node also announces
while it is cut off. It never reports those events to the nodes that it reaches later, for the same reason.

A removal passes through these states. A wait also ends once some node has announced it.

| state | entered by | ends |
|---|---|---|
| waiting | ``wait_for`` | after ``_WAIT_MS``, in *overdue* |
| overdue | ``_end_short_waits`` | in a check: at once if the routes have changed, else at ``_LONG_WAIT_MS`` |
| deferred | ``check``, after a reconnection | in *checking*, once the other nodes have reported |
| checking | ``check`` | announced if a quorum confirms it, dropped if one refutes it, or else in *waiting* |

The queues are bounded, and silently drop their oldest removals. Those are announced only if their
coordinator or another replica does so: as in Redis, keyspace events may be lost.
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
from sadik.members.copies import Copies
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.key_routing import Routing
from sadik.node.data.items import digest_of_key
from sadik.node.garbage_collection.collector import GRACE_MS
from sadik.node.hooks import Feature
from sadik.node.quorums.options import DEFAULT, RequestOptions

log = logging.getLogger("sadik.coordinator")

_WAIT_MS: Final = 1500
"""A replica waits this long for a report, if the key's coordinator may have changed."""
_WAIT_ROUND_TRIPS: Final = 2
"""The round trips that are added to the wait: the coordinator reads a quorum, and then reports."""
_LONG_WAIT_MS: Final = 30_000
"""The wait without a change of coordinator, which is then busy or has never had the key."""
_KEPT_MS: Final = GRACE_MS // 2
"""Every replica keeps an expired record for this long: ``GRACE_MS``, less a margin for its clock."""
_EVENTS_MAX: Final = 65_536
"""The maximum length of each queue of waiting events, and the minimum number of remembered ids."""
_REPORTED_AGAIN_MAX: Final = 8192
"""A newly connected node is sent a report of this many of this node's latest events."""
_CHECKS_PER_TICK: Final = 2048


class EventId(NamedTuple):
    """The id that all replicas compute for an event. It also covers the key's earlier events of that name.

    Attributes:
        key_hash: A hash of the event's name, the bucket and the key.
        number: The time in ms of an expiry, or the newest timestamp of an evicted record. Both rise.
    """

    key_hash: Unsigned
    number: Unsigned


def event_id(bucket: bytes, key: bytes, event: str, number: int) -> EventId:
    hashed = digest.digest(event.encode() + digest.address_name(bucket, key))
    return EventId(int.from_bytes(hashed[:7], "little"), max(number, 0))


class AnnouncedEvents(Packed, frozen=True):
    """ANNOUNCED: events that the sender has published."""

    events: list[EventId]


class Removal(NamedTuple):
    """The expiry or eviction of a record on this replica, whose event may have to be published.

    Attributes:
        field: The field of a hash, or None for a whole key.
        time_ms: The time of the expiry or eviction. No node has announced it before this time.
        timestamp: The newest timestamp that this replica has of the record.
        announce: Publishes the event, but only if ``RemovalAnnouncer.claim`` succeeds for its id. So it is
            safe to call if a report has arrived meanwhile.
    """

    bucket: Bucket
    key: bytes
    field: bytes | None
    id: EventId
    time_ms: int
    timestamp: int
    announce: Callable[[], None]


class _Waiting(NamedTuple):
    since_ns: int
    removal: Removal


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
        # By ``EventId.key_hash``, the latest number and the node that has announced it. There are two
        # generations: when the current one is full, the previous one is dropped.
        self._known: dict[int, tuple[int, NodeId]] = {}
        self._known_previous: dict[int, tuple[int, NodeId]] = {}
        # The wall times at which the current and the previous generation began.
        self._known_since_ms = self._previous_since_ms = 0
        # The last inputs of routing. At ``_rerouted_ms`` they changed, and perhaps the coordinators too.
        self._routed_by: object = None
        self._rerouted_ms = 0
        # This node's events of the current turn, and its latest reported ones, which a new link gets again.
        self._unreported: list[EventId] = []
        self._reported: deque[EventId] = deque(maxlen=_REPORTED_AGAIN_MAX)
        # The queues are ordered by the monotonic time of ``wait_for``.
        self._waiting: deque[_Waiting] = deque(maxlen=_EVENTS_MAX)
        # ``_may_announce`` depends on a bucket's N and on ``w=local``. Each combination has its own queue,
        # so that a bucket with too few live nodes holds up no others. Empty queues are removed.
        self._overdue: dict[tuple[Copies, bool], deque[_Waiting]] = {}
        peers.on_batch(Kind.ANNOUNCED, self._on_reports)
        peers.watch(self._on_link_up, self._on_link_down)

    # Announced events.

    def _announcer(self, event: EventId) -> NodeId | None:
        """Return the node that has announced an event, or a later one of its key; None if none is known."""
        known = self._known.get(event.key_hash) or self._known_previous.get(event.key_hash)
        if known is None:
            return None
        number, node = known
        return node if number >= event.number else None

    def note(self, node: NodeId, event: EventId) -> bool:
        """Record that a node has announced an event. Returns False if another node announced it first."""
        if (announcer := self._announcer(event)) is not None:
            # One event can arrive several times from its announcer, for example on both of its channels.
            return announcer == node
        self._known[event.key_hash] = event.number, node
        if len(self._known) >= _EVENTS_MAX:
            self._known, self._known_previous = {}, self._known
            self._known_since_ms, self._previous_since_ms = self._clock.wall_ms(), self._known_since_ms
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
        if not events:
            return
        if not self._is_cut_off():
            self._reported += events
        self._send(sorted(self._linked), events)

    def _is_cut_off(self) -> bool:
        return not is_node_majority([self._batches.node, *self._linked], self._batches.view.nodes)

    def _on_link_up(self, peer: Identity) -> None:
        """Send a new peer this node's recent events, and defer checks if this node was cut off."""
        # The events of this turn were published without the new link.
        self._report()
        was_cut_off = self._is_cut_off()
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
        """Return True if this node coordinates a key, and so announces its removal without waiting."""
        return self._may_announce(bucket) and self._routing.route(bucket.name, key, single=True) is None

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

    def _may_announce(self, bucket: Bucket) -> bool:
        """Return True if this node reaches enough nodes. An isolated one may have a stale expiry.

        The live nodes must number at least half of the bucket's N. A site with its own quorums (``w=local``)
        continues alone.
        """
        view, routes = self._batches.view, self._batches.routes
        return (
            routes.for_bucket(bucket) is not routes
            or 2 * view.live_node_count >= view.targets(bucket.properties.n, bucket.name).n
        )

    def defers_to_other_replica(self, bucket: Bucket, key: bytes) -> bool:
        """Return True if another replica must announce a key's event, because this node lacks links."""
        view, routes = self._batches.view, self._batches.routes
        # Indirect nodes are running, but this node reaches them only through another one.
        if not routes.indirect or bucket.is_strong:
            return False
        targets = view.targets(bucket.properties.n, bucket.name)
        partition = view.partition_of(digest_of_key(bucket, key))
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
        announce = partial(self._announce, removal, claim_until_ms=self._clock.wall_ms() - _KEPT_MS)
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
            if count := int(live[view.partition_of(digest_of_key(bucket, record.key))]):
                options = RequestOptions(r=count, pr=count)
        self._checks.add(bucket, options, record)

    def _announce(self, removal: Removal, *, claim_until_ms: int) -> None:
        """Announce a confirmed removal, and also claim the key's expiries that the read could not see.

        Suppose that a key expires here at 10 s, because this node has missed a TTL extension to 11 s:

        - At 12 s the other replicas remove the record, and wait for a report of the expiry at 11 s.
        - At 13 s this node's quorum read finds no newer write, so it announces the expiry at 10 s.
        - That id does not cover 11 s, so a replica would announce the key again. A claim up to 12.5 s does.

        The read would have seen any extension to a later time, because the replicas still keep those.
        """
        if self._deferring_since_ns is not None:
            # This node has reconnected during the read.
            self.check(removal)
            return
        removal.announce()
        # This has no effect after an eviction, whose number is a timestamp, far above any time in ms.
        if removal.field is None:
            self.claim(EventId(removal.id.key_hash, claim_until_ms))

    def wait_for(self, removal: Removal) -> None:
        """Queue a removal, to be announced later unless another node reports it first."""
        if self._is_unannounced(removal):
            self._waiting.append(_Waiting(self._clock.monotonic_ns(), removal))

    def _is_unannounced(self, removal: Removal) -> bool:
        """Return True if no node has announced a removal, and this node would remember if one had."""
        return removal.time_ms > self._previous_since_ms and self._announcer(removal.id) is None

    def on_tick(self, now_ns: int) -> None:
        """Check the removals that no node has reported in time."""
        self._note_routes()
        if self._deferring_since_ns is None and not (self._waiting or self._overdue):
            return
        wait_ns = _WAIT_MS * 1_000_000 + self._peers.limits.extra_ns(_WAIT_ROUND_TRIPS)
        self._end_deferral(now_ns, wait_ns)
        self._end_short_waits(now_ns, wait_ns)
        # This node may have missed TTL extensions while it was cut off, so it lets the replicas that know the
        # true expiry announce first.
        has_just_rejoined = now_ns - self._rejoined_ns < 2 * wait_ns
        if not has_just_rejoined:
            for queue in self._overdue.values():
                self._check_overdue(queue, now_ns)
            self._overdue = {group: queue for group, queue in self._overdue.items() if queue}

    def _note_routes(self) -> None:
        routes = self._batches.routes
        routed_by = (
            self._batches.view,
            routes.inputs.demoted,
            routes.site_routes and routes.site_routes.inputs,
        )
        if routed_by != self._routed_by:
            self._routed_by = routed_by
            self._rerouted_ms = self._clock.wall_ms()

    def _end_deferral(self, now_ns: int, wait_ns: int) -> None:
        """Start the deferred reads once all nodes have reported, or after a timeout, as some may be down."""
        if self._deferring_since_ns is None:
            return
        others = set(self._batches.view.nodes) - {self._batches.node}
        if others <= self._reports_received_from or now_ns - self._deferring_since_ns > wait_ns:
            self._deferring_since_ns = None
            while self._deferred:
                self._read(*self._deferred.popleft())

    def _end_short_waits(self, now_ns: int, wait_ns: int) -> None:
        while self._waiting and now_ns - self._waiting[0].since_ns > wait_ns:
            oldest = self._waiting.popleft()
            if self._is_unannounced(oldest.removal):
                properties = oldest.removal.bucket.properties
                group = properties.n, properties.w == "local"
                self._overdue.setdefault(group, deque(maxlen=_EVENTS_MAX)).append(oldest)

    def _check_overdue(self, queue: deque[_Waiting], now_ns: int) -> None:
        """Check a queue's removals in order, up to the first one that must wait longer."""
        for _ in range(min(len(queue), _CHECKS_PER_TICK)):
            since_ns, removal = queue[0]
            if not self._is_unannounced(removal):
                queue.popleft()
                continue
            # If routing has changed since the removal, its old and new coordinator may each have left it to
            # the other, so the short wait suffices. Otherwise the coordinator gets the long wait.
            is_due = removal.time_ms <= self._rerouted_ms or now_ns - since_ns > _LONG_WAIT_MS * 1_000_000
            if not (is_due and self._may_announce(removal.bucket)):
                return
            queue.popleft()
            self.check(removal)
