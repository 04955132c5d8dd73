"""All links of a node: dialling, the choice between duplicate links, and failure detection.

This module does no I/O. A subclass, such as the one in ``streams.py``, opens the connections, and calls
``tick`` some twenty times a second. Everything that depends on time happens in ``tick``.

A link may delay messages, and lose them when it breaks. Within one link they arrive intact, once and in
order. Nothing is retransmitted: request ids, deadlines and retries belong to higher layers.

There is one link for each node and lane. Any node that knows an address may dial it. If two nodes know each
other, the one with the smaller id dials at once, and the other one after a grace time. If both dial:

- **The dialled side decides.** It refuses if it has a live link of that lane to the same run of the peer, or
  if it has sent a HELLO itself and has the smaller id. Otherwise it accepts, and cancels its own attempt.
- A WELCOME therefore wins. It replaces any link that the dialling node has accepted meanwhile, because the
  other side has cancelled that link.
- A link without input for about two heartbeat intervals does not count as live, because the other side may
  already have lost it.

A link is closed if its peer sends nothing, or reads nothing of the queue, for ``peer_timeout_ms``. Every
frame counts as a heartbeat, and an idle link sends a PING. An idle bulk link rests: it relies on the data
link's heartbeats, and is closed with the data link. A pause of this process does not count for time-outs.

A silent node is suspected long before its link is closed (``failure_detection.py``).
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import replace
from typing import Final, Protocol

from sadik.comms.dial import NEVER_NS, NO_NODE, Dial, ForeignCallers, LogThrottle
from sadik.comms.failure_detection import FailureDetector, PeerMonitor
from sadik.comms.handshake import GreetedPeer, InboundHandshake, OutboundHandshake, keys_of, refuse
from sadik.comms.link import SILENT, LaneCounters, Link, Wire
from sadik.comms.mailbox import Outbox
from sadik.comms.messages import BULK, DATA, LANES, LINKED, MYSELF, NOT_ADMITTED, Refuse
from sadik.comms.time_limits import TimeLimits
from sadik.comms.transport import Identity, LinkStatistics, PortStatistics
from sadik.config import ClusterConfig
from sadik.env.backoff import Backoff, jittered_ns
from sadik.env.clock import Clock
from sadik.env.entropy import Entropy
from sadik.ids import NodeId
from sadik.kernels import frames
from sadik.settings import Address

log = logging.getLogger("sadik.comms")

PAUSES: Final = Backoff(50, 2000)
GRACE_MS: Final = 250
"""The node with the greater id waits this long, a few attempts, for the other one to dial."""
STEADY_MS: Final = 1000
"""A link that stays up this long resets the backoff."""
HANDSHAKES_MAX: Final = 64
"""The most accepted connections in their handshake (about 1 MiB). A further one closes the oldest."""
NODES_MAX: Final = 1024
"""The most nodes that are linked at once."""
AWAY_MS: Final = 3000
"""An unreachable node is logged only after this time, because the nodes of a cluster start one by one."""
ATTEMPTS_PER_LOG_LINE: Final = 30
"""Equal failures to dial are logged once in this many attempts, about once a minute."""

_MS: Final = 1_000_000


class LinkReceiver(Protocol):
    """The layer above the links, which gets their messages and events. ``Peers`` implements it."""

    inbox: frames.Inbox

    def admit(self, peer: Identity) -> str: ...

    def on_link_up(self, peer: Identity) -> None: ...

    def on_link_down(self, peer: NodeId, reason: str) -> None: ...

    def on_bulk_down(self, peer: NodeId, reason: str) -> None: ...


class Links(ABC):
    """Keeps a data link and a bulk link to each other node. A subclass opens the connections.

    Args:
        secret: Shared by the nodes of the cluster; None switches authentication off.
        old_secret: Also accepted, while ``secret`` replaces it.
        payload_bytes_max: The longest payload of a message. Longer ones are neither sent nor accepted.
    Attributes:
        identity: How this node introduces itself in handshakes.
        outbox: Sends messages on the links that are up.
        limits: Computes the time that slow links add to timeouts.
        tick_ns: The time between two calls of ``tick``.
        on_peer_view: Gets each view (``link.py``) that another node sends, before any later message from it.
    """

    def __init__(
        self,
        identity: Identity,
        secret: bytes | None,
        config: ClusterConfig,
        *,
        clock: Clock,
        entropy: Entropy,
        payload_bytes_max: int,
        old_secret: bytes | None = None,
    ) -> None:
        self.identity = identity
        self._up: tuple[dict[NodeId, Link], ...] = tuple({} for _ in LANES)
        self.outbox = Outbox(self._up, payload_bytes_max, config.peer_queue_bytes_max, clock)
        self.is_silent, self.flush_view = self.outbox.is_silent, self.outbox.flush_view
        self.limits = TimeLimits(self._up[DATA])
        self.payload_bytes_max = payload_bytes_max
        self._keys = keys_of(secret, old_secret)
        self._clock = clock
        self._entropy = entropy
        self._log_throttle = LogThrottle(clock)
        self.foreign_callers = ForeignCallers(clock)
        self.on_not_admitted: Callable[[NodeId, str], None] = lambda node, reason: None
        self.on_peer_view: Callable[[NodeId, bytes], None] = lambda node, payload: None
        self._view = b""
        self._takeover_ns = config.takeover_ms * _MS
        self._timeout_ns = config.peer_timeout_ms * _MS
        self._heartbeat_ns = config.heartbeat_interval_ms * _MS
        self.tick_ns = min(50 * _MS, self._heartbeat_ns // 4, self._timeout_ns // 8)
        self._monitor = PeerMonitor(self._up[DATA], clock, self.tick_ns)

        self._handshaking: dict[Link, Dial | None] = {}
        # When each link began to close, and the reason to report once it has ended.
        self._closing: dict[Link, tuple[int, str]] = {}
        self._dials: dict[tuple[NodeId, int], Dial] = {}
        self._introductions: dict[Address, Dial] = {}
        self._counters: dict[tuple[NodeId, int], LaneCounters] = {}
        self._running = False
        self._ticked_ns = clock.monotonic_ns()
        self._port = PortStatistics()

    def set_receiver(self, receiver: LinkReceiver) -> None:
        """Set the object that gets messages and link events. Call this before ``start``."""
        self._receiver, self.outbox.inbox = receiver, receiver.inbox

    def set_failure_detector(self, detector: FailureDetector) -> None:
        """Replace the built-in suspicion timeout; before ``start``."""
        self._monitor = PeerMonitor(self._up[DATA], self._clock, self.tick_ns, detector)

    @abstractmethod
    async def start(self) -> Address:
        """Listen and dial; returns the bound address. Raises OSError."""

    @abstractmethod
    async def stop(self) -> None:
        """Stop listening and dialling, and close every link once its queue is sent or its time is up."""

    # Nodes.

    def connect(self, node: NodeId, address: Address) -> None:
        """Keep both lanes to a node up, with backoff and jitter. A new address replaces the old one."""
        if node == self.identity.node:
            raise ValueError(f"node {node} cannot connect to itself")
        for introduction in list(self._introductions.values()):
            if introduction.found == node:
                self._drop_introduction(introduction)
        now_ns = self._clock.monotonic_ns()
        for lane in LANES:
            dial = self._dials.get((node, lane))
            if dial is None:
                timeout_ns = 0 if self.identity.node < node else jittered_ns(GRACE_MS, self._entropy)
                dial = Dial(address, lane, node, now_ns + timeout_ns)
                self._dials[node, lane] = dial
            elif dial.address != address:
                dial.address = address
                dial.failures = 0
                dial.due_ns = now_ns
            self._dial_if_due(dial, now_ns)

    def introduce(self, address: Address) -> None:
        """Dial a seed, whose node is not known yet, until the node is linked and ``connect`` takes over."""
        if address not in self._introductions:
            now_ns = self._clock.monotonic_ns()
            dial = Dial(address, DATA, NO_NODE, now_ns)
            self._introductions[address] = dial
            self._dial_if_due(dial, now_ns)

    def forget(self, node: NodeId) -> None:
        """Close the links to a node and dial it no more."""
        for introduction in list(self._introductions.values()):
            if introduction.found == node:
                self._drop_introduction(introduction)
        for lane in LANES:
            if dial := self._dials.pop((node, lane), None):
                self._cancel_attempt(dial)
            if link := self._up[lane].pop(node, None):
                # Report it only once the connection has ended, so that no callback re-enters the caller.
                self._close_gently(link, report="forgotten")
            self._counters.pop((node, lane), None)

    def is_up(self, node: NodeId, lane: int = DATA) -> bool:
        return node in self._up[lane]

    def queued_bytes(self, node: NodeId, lane: int) -> int:
        """The bytes that wait to be sent. Bulk senders pause while this exceeds their window."""
        link = self._up[lane].get(node)
        return 0 if link is None else link.wire.queued_bytes() + link.writer.held_bytes

    def statistics(self) -> list[LinkStatistics]:
        """The counters of every lane that was ever linked and is not forgotten, sorted by node and lane."""
        return [
            LinkStatistics(
                node=node,
                lane=lane,
                up=node in self._up[lane],
                queued_bytes=self.queued_bytes(node, lane),
                frames_out=counters.frames_out,
                frames_in=counters.frames_in,
                bytes_out=counters.bytes_out,
                bytes_in=counters.bytes_in,
                round_trip_ns=counters.round_trip_ns,
                refused_full=counters.refused_full,
                reconnects=counters.links - 1,
            )
            for (node, lane), counters in sorted(self._counters.items())
        ]

    def port_statistics(self) -> PortStatistics:
        """Return a copy of the listener's counters."""
        return replace(self._port)

    # Views and suspicion.

    def send_view(self, payload: bytes, *, is_lazy: bool = False) -> None:
        """Send a view on each data link, after all earlier messages. A new link starts with the latest.

        A lazy view waits for the link's next message or for ``flush_view``. A later view replaces it.
        """
        self._view = payload
        self.outbox.write()
        self.outbox.outdated = dict.fromkeys(self._up[DATA].values(), payload)
        if not is_lazy:
            self.flush_view()

    def find_overdue(self, now_ns: int) -> list[NodeId]:
        """Probe the silent nodes, and return the overdue ones. Call this at least once a tick."""
        return self._monitor.find_overdue(now_ns)

    def slowest_ns(self) -> int:
        """The longest usual response time (``Silence.usual_ns``) among the connected nodes."""
        return max((link.silence.usual_ns for link in self._up[DATA].values()), default=0)

    # Connections, which a subclass opens.

    @abstractmethod
    def _open(self, dial: Dial, attempt: int) -> None:
        """Open a connection to ``dial.address``. ``on_opened`` or ``on_failed`` follows later."""

    def on_accepted(self, wire: Wire) -> Link:
        """Make the link for an accepted connection. The caller feeds ``link.stream``."""
        self._port.accepted += 1
        if sum(dial is None for dial in self._handshaking.values()) >= HANDSHAKES_MAX:
            oldest = next(link for link, dial in self._handshaking.items() if dial is None)
            self._port.displaced += 1
            log.warning(
                "%d connections have not completed their handshake; closing the oldest", HANDSHAKES_MAX
            )
            self._close(oldest, "displaced")
        link = self._new_link(wire, InboundHandshake(self.identity, self._keys, self._entropy))
        self._handshaking[link] = None
        link.send_challenge()
        return link

    def on_opened(self, dial: Dial, attempt: int, wire: Wire) -> Link | None:
        """Make the link for a dialled connection. A stale attempt is aborted, and returns None."""
        if not dial.pending or attempt != dial.attempts:
            wire.abort()
            return None
        greeting = OutboundHandshake(
            self.identity, self._keys, self._entropy, lane=dial.lane, wanted=dial.node
        )
        link = self._new_link(wire, greeting)
        dial.link = link
        self._handshaking[link] = dial
        return link

    def on_failed(self, dial: Dial, attempt: int, reason: str) -> None:
        """Schedule another attempt, because no connection could be opened."""
        if dial.pending and attempt == dial.attempts:
            self._retry_later(dial, f"cannot be reached: {reason}", timeout_ms=AWAY_MS)

    def tick(self) -> None:
        """Send heartbeats, close links that have timed out, and dial the addresses that are due."""
        now_ns = self._clock.monotonic_ns()
        pause_ns = now_ns - self._ticked_ns - self.tick_ns
        self._ticked_ns = now_ns
        # Bulk links come first, because a silent data link needs to know whether its bulk link rests.
        all_links = [*self._handshaking, *self._up[BULK].values(), *self._up[DATA].values()]
        if pause_ns > self.tick_ns:
            for link in all_links:
                link.discount_pause(now_ns, pause_ns)
        for link in all_links:
            if link.ended:
                continue
            reason = link.tick(now_ns, heartbeat_ns=self._heartbeat_ns, timeout_ns=self._timeout_ns)
            if reason:
                self._port.timed_out += not link.up and not link.dialled_by_us
                self._close(link, reason)
                resting = self._up[BULK].get(link.identity.node) if reason == SILENT else None
                if resting is not None and resting.resting:
                    self._close(resting, reason)
        self._monitor.on_tick(now_ns)
        for link, (since_ns, _) in list(self._closing.items()):
            if now_ns - since_ns >= self._timeout_ns:
                link.wire.abort()
        for dial in [*self._dials.values(), *self._introductions.values()]:
            if now_ns >= dial.due_ns:
                self._dial_if_due(dial, now_ns)

    def keep_alive(self) -> None:
        """Send the heartbeats that are due, for a caller that is blocking the event loop."""
        now_ns = self._clock.monotonic_ns()
        for link in self._up[BULK].values():
            link.keep_alive(now_ns, self._heartbeat_ns)
        for link in self._up[DATA].values():
            link.keep_alive(now_ns, min(self._heartbeat_ns, self._takeover_ns // 5))

    def pause(self, seconds: float) -> None:  # noqa: B027
        """Block the event loop for some time, or until a link has input. Simulated links do nothing."""

    def start_dialling(self) -> None:
        """Start to dial the known addresses."""
        self._running = True
        self._ticked_ns = self._clock.monotonic_ns()
        self.tick()

    def close_all(self) -> None:
        """Stop dialling, and close all links gracefully. ``is_closing`` holds until the last has ended."""
        self._running = False
        for dial in [*self._dials.values(), *self._introductions.values()]:
            self._cancel_attempt(dial)
        self._dials.clear()
        self._introductions.clear()
        for link in list(self._handshaking):
            self._close(link, "this node is stopping")
        for links in self._up:
            for link in list(links.values()):
                del links[link.identity.node]
                self._close_gently(link, report="this node is stopping")

    @property
    def is_closing(self) -> bool:
        """Whether some closed link still sends its queue."""
        return bool(self._closing)

    # Events of links; each may end its link.

    def on_greeted(self, greeted: GreetedPeer) -> Refuse | None:
        """Return the refusal for a node that has dialled this one, or None to accept it."""
        identity, lane, _ = greeted
        me = self.identity
        if (identity.node, identity.actor) == (me.node, me.actor):
            return Refuse(MYSELF, "the node has connected to itself")
        if reason := self._receiver.admit(identity):
            return Refuse(NOT_ADMITTED, reason)
        existing = self._up[lane].get(identity.node)
        if existing is not None:
            if existing.identity.actor == identity.actor and self._is_live(existing):
                return Refuse(LINKED, f"node {identity.node} is already connected", me.node)
        elif len(self._up[lane]) >= NODES_MAX:
            return Refuse(NOT_ADMITTED, f"cannot connect to more than {NODES_MAX} nodes")
        dial = self._dials.get((identity.node, lane))
        greeted_by_us = dial is not None and dial.link is not None and dial.link.has_greeted
        if existing is None and greeted_by_us and me.node < identity.node:
            return Refuse(LINKED, f"node {me.node} is already connecting to node {identity.node}", me.node)
        return None

    def on_welcomed(self, identity: Identity) -> Refuse | None:
        """Return the refusal for a node that has answered this one with WELCOME, or None to accept it."""
        if (identity.node, identity.actor) == (self.identity.node, self.identity.actor):
            return Refuse(MYSELF, "the node has connected to itself")
        if reason := self._receiver.admit(identity):
            return Refuse(NOT_ADMITTED, f"connection rejected: {reason}")
        return None

    def on_up(self, link: Link) -> None:
        """Use a link whose handshake is done, in place of any older one."""
        dial = self._handshaking.pop(link)
        identity, lane = link.identity, link.lane
        node = identity.node
        if dial is not None:
            # Do this before any callback, because callbacks may call `connect` or `forget`.
            dial.found = node
            dial.pending = False
            dial.link = None
        if existing := self._up[lane].get(node):
            self._close(existing, "replaced by a newer link")
        for closing, (since_ns, report) in list(self._closing.items()):
            if report and (closing.identity.node, closing.lane) == (node, lane):
                # Down is reported before up, though the old connection has not ended yet.
                self._closing[closing] = (since_ns, "")
                self._report_down(closing, report)
        for links in self._up:
            if (other := links.get(node)) and other.identity.actor != identity.actor:
                self._close(other, "the node has restarted")
        resting = self._up[BULK].get(node)
        if lane == DATA and resting is not None and not self._is_live(resting):
            # The fault that broke the data link before may have broken this one, too.
            resting.wake(self._clock.monotonic_ns())
        known = self._dials.get((node, lane))
        if known is not None and known is not dial and known.pending:
            self._cancel_attempt(known)
        counters = self._counters_of(node, lane)
        counters.links += 1
        link.set_up(self._receiver.inbox, counters, self._takeover_ns)
        self._up[lane][node] = link
        if lane == DATA and self._view:
            link.ping(self._clock.monotonic_ns(), self._view)
        if dial is None:
            self._port.welcomed += 1
        elif not dial.node and self._is_dialled(dial):
            self._introductions.pop(dial.address, None)
        log.debug("link to node %s, lane %d, %s is up", node, lane, link.wire.peer())
        if lane == DATA:
            self._monitor.on_connect(node)
            self._receiver.on_link_up(identity)

    def on_pong(self, link: Link, number: int) -> None:
        self._monitor.on_pong(link, number)

    def on_view(self, link: Link, payload: bytes) -> None:
        if link.lane == DATA:
            self.on_peer_view(link.identity.node, payload)

    def on_refused(self, link: Link, refusal: Refuse) -> None:
        """End a handshake in which one side has rejected the other."""
        dial = self._handshaking.pop(link, None)
        peer = link.wire.peer()
        if dial is None:
            self._port.refused += 1
            link.wire.write(refuse(refusal))
            self._close_gently(link)
            # The other side may never close its end.
            refused = [closing for closing in self._closing if not closing.up_ns]
            if len(refused) > HANDSHAKES_MAX:
                del self._closing[refused[0]]
                refused[0].wire.abort()
            if refusal.code == NOT_ADMITTED:
                self.foreign_callers.note(link.foreign_caller())
                name = f" as node {link.identity.node}" if link.identity.node else ""
                if self._log_throttle.is_due(f"{peer.rpartition(':')[0]}{name} {refusal.reason}"):
                    log.warning("rejected a connection from %s%s: %s", peer, name, refusal.reason)
            return
        link.end()
        dial.link = None
        if refusal.code == MYSELF and not dial.node:
            self._introductions.pop(dial.address, None)
            dial.pending = False
        elif refusal.code == LINKED:
            dial.found = NodeId(refusal.node)
            self._retry_later(dial, "")
        else:
            self.on_not_admitted(dial.node, refusal.reason)
            self._retry_later(dial, f"rejected this node: {refusal.reason}")

    def on_broken(self, link: Link, reason: str, *, protocol: bool) -> None:
        """End a broken link. ``protocol`` means that the other side has violated the protocol."""
        if protocol:
            self._port.broken += 1
            log.warning("protocol error on the connection with %s: %s", link.wire.peer(), reason)
        self._close(link, reason)

    # Closing.

    def _close(self, link: Link, reason: str) -> None:
        """End a link at once, in whatever state, and report it if it was up."""
        node, lane = link.identity.node, link.lane
        if link in self._handshaking:
            dial = self._handshaking.pop(link)
            link.end()
            if dial is not None:
                dial.link = None
                self._retry_later(dial, reason)
        elif self._up[lane].get(node) is link:
            del self._up[lane][node]
            link.end()
            self._redial(link)
            self._report_down(link, reason)
        elif link in self._closing:
            _, report = self._closing.pop(link)
            if report:
                self._report_down(link, report)

    def _close_gently(self, link: Link, report: str = "") -> None:
        """Close an unregistered link once its queue is sent. ``report`` is the reason to report then."""
        self._closing[link] = (self._clock.monotonic_ns(), report)
        link.end(gently=True)

    def _report_down(self, link: Link, reason: str) -> None:
        node = link.identity.node
        log.debug("link to node %s, lane %d, %s is down: %s", node, link.lane, link.wire.peer(), reason)
        if link.lane == DATA:
            self._receiver.on_link_down(node, reason)
        else:
            self._receiver.on_bulk_down(node, reason)

    def _is_live(self, link: Link) -> bool:
        # Heartbeats are sent and noticed in ticks, so each side may add one tick.
        return link.is_live(self._clock.monotonic_ns(), 2 * (self._heartbeat_ns + self.tick_ns))

    def _new_link(self, wire: Wire, greeting: InboundHandshake | OutboundHandshake) -> Link:
        return Link(self, wire, greeting, payload_bytes_max=self.payload_bytes_max, clock=self._clock)

    def _counters_of(self, node: NodeId, lane: int) -> LaneCounters:
        """Counters of a lane, made at its first link.

        Without a secret a peer may use any number of names, so unused counters are dropped above a limit.
        """
        counters = self._counters.get((node, lane))
        if counters is None:
            if len(self._counters) >= 2 * NODES_MAX * len(LANES):
                for key in list(self._counters):
                    if key not in self._dials and key[0] not in self._up[key[1]]:
                        del self._counters[key]
            counters = self._counters[node, lane] = LaneCounters()
        return counters

    # Dialling.

    def _dial_if_due(self, dial: Dial, now_ns: int) -> None:
        if dial.pending or now_ns < dial.due_ns or not self._running:
            return
        if (dial.node or dial.found) in self._up[dial.lane]:
            # Suspend dialling until that link is lost, and ``_redial`` sets a new time.
            dial.due_ns = NEVER_NS
            return
        if not dial.node and self._is_dialled(dial):
            self._drop_introduction(dial)
            return
        dial.pending = True
        dial.attempts += 1
        self._open(dial, dial.attempts)

    def _retry_later(self, dial: Dial, reason: str, *, timeout_ms: int = 0) -> None:
        """Schedule the next attempt with backoff. An empty ``reason`` logs nothing.

        Failures are logged only once they have lasted for ``timeout_ms``.
        """
        now_ns = self._clock.monotonic_ns()
        if not dial.failures:
            dial.failing_ns = now_ns
        dial.pending = False
        dial.failures += 1
        dial.due_ns = now_ns + jittered_ns(PAUSES.after(dial.failures), self._entropy)
        if now_ns - dial.failing_ns < timeout_ms * _MS:
            return
        if dial.lane == BULK and dial.node not in self._up[DATA]:
            # The node is down, and the data lane logs that.
            return
        if reason and (reason != dial.reason or dial.failures % ATTEMPTS_PER_LOG_LINE == 0):
            dial.reason = reason
            name = f"node {dial.node}" if dial.node else "the node"
            if dial.lane == BULK:
                name += " (bulk connection)"
            log.warning(f"{name} at %s, attempt %d: %s", dial.address, dial.failures, reason)

    def _is_dialled(self, introduction: Dial) -> bool:
        """Whether ``connect`` dials the seed's node at the seed's address, so that the seed is redundant."""
        known = self._dials.get((introduction.found, introduction.lane))
        return known is not None and known.address == introduction.address

    def _redial(self, link: Link) -> None:
        """Schedule the next attempt after a link is lost. The greater id waits for the grace time."""
        node, now_ns = link.identity.node, self._clock.monotonic_ns()
        steady = now_ns - link.up_ns >= STEADY_MS * _MS
        dials = [
            dial for dial in self._introductions.values() if dial.found == node and dial.lane == link.lane
        ]
        if (known := self._dials.get((node, link.lane))) is not None:
            dials.append(known)
        for dial in dials:
            if dial.pending:
                continue
            if steady:
                dial.failures = 0
                dial.reason = ""
            self._retry_later(dial, "")
            if dial.node and self.identity.node > node:
                dial.due_ns += jittered_ns(GRACE_MS, self._entropy)

    def _cancel_attempt(self, dial: Dial) -> None:
        """Cancel the connection attempt in progress, if there is one."""
        dial.pending = False
        link, dial.link = dial.link, None
        if link is not None:
            del self._handshaking[link]
            link.end()

    def _drop_introduction(self, introduction: Dial) -> None:
        self._cancel_attempt(introduction)
        self._introductions.pop(introduction.address, None)
