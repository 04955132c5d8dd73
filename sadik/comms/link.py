"""One connection between two nodes: its handshake, its heartbeats and its timeouts.

A link does not read a socket: it is fed bytes and the time, and writes to a ``Wire``. Its ``stream`` puts all
messages except control messages directly into the node's inbox. ``links.py`` owns the links, and reacts when
one comes up or breaks.

A PING may carry a *view*, the sender's routing state for takeovers (``node/takeover/messages.py``), which is
opaque here. An idle bulk link *rests*: it exchanges no heartbeats, and relies on those of the data link.

This module is compiled (``link.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from sadik.comms.compression import Compression, unpacked
from sadik.comms.handshake import GREETING_BYTES_MAX, GreetedPeer, InboundHandshake, OutboundHandshake
from sadik.comms.messages import BULK, DATA, Kind, Refuse
from sadik.comms.silence import Silence
from sadik.comms.transport import Frame, Identity
from sadik.env.clock import Clock
from sadik.errors import ProtocolError
from sadik.ids import NodeId
from sadik.kernels import frames

UNCHECKED_BYTES: Final = 256 * 1024
"""A turn may send this many bytes without a check of the queue's length, unless the wire is congested.
"""

_DIRECT_BYTES_MAX: Final = 64 * 1024
"""Longer data bypasses the direct socket write, so that its unsent part is not copied."""
HEARTBEATS_PER_PING: Final = 8
"""Even a busy link sends a PING after this many heartbeat intervals, to measure its round trip."""

SILENT: Final = "silent"
"""The reason for closing a link on which nothing has arrived within the time-out."""

HANDSHAKE_TOO_LONG: Final = "the handshake took too long"
"""The reason for closing a link whose handshake timed out, as with a server of another protocol."""


class Wire(Protocol):
    """The sending side of a connection, as a link uses it."""

    def write(self, data: bytes) -> None:
        """Accept bytes in order. Those that the network cannot take yet are queued without limit."""
        ...

    def queued_bytes(self) -> int: ...

    def close(self) -> None:
        """Send what is queued, then end; ``Link.on_closed`` follows."""
        ...

    def abort(self) -> None:
        """Close at once. ``Link.on_closed`` follows later, never within this call."""
        ...

    def peer(self) -> str:
        """The peer's address, for the log."""
        ...


class LinkOwner(Protocol):
    """Decides which peers are admitted, and is notified of link events. ``Links`` implements it."""

    def on_greeted(self, greeted: GreetedPeer) -> Refuse | None: ...

    def on_welcomed(self, identity: Identity) -> Refuse | None: ...

    def on_up(self, link: Link) -> None: ...

    def on_view(self, link: Link, payload: bytes) -> None: ...

    def on_pong(self, link: Link, number: int) -> None: ...

    def on_refused(self, link: Link, refusal: Refuse) -> None: ...

    def on_broken(self, link: Link, reason: str, *, protocol: bool) -> None: ...


class LaneCounters(frames.Traffic):
    """Counters of one lane to one node, over all its links."""

    def __init__(self) -> None:
        super().__init__()
        self.round_trip_ns = 0
        self.refused_full = 0
        self.links = 0


class Link:
    """A connection to another node.

    Attributes:
        identity, lane: The peer and the lane, known after the handshake.
        stream: The input of the connection; the event loop calls ``stream.receive``.
        writer: The messages that this turn has for the peer.
        unchecked_bytes: The bytes that ``writer`` may hold without a check of the wire's queue. It is 0
            while the wire is congested.
        has_request: The peer will answer one of the messages in ``writer``.
        dialled_by_us: This node has opened the connection.
        up: The handshake is done, and the link is not broken.
        ended: The link is closed, and delivers no more messages.
        resting: The link is an idle bulk link, which neither sends nor expects heartbeats.
        opened_ns: When the connection came up, or the last step of its handshake was done.
        up_ns: When the link came up.
        silence: Tracks whether a reply from the peer is overdue, once the link is up.
    """

    def __init__(
        self,
        owner: LinkOwner,
        wire: Wire,
        greeting: InboundHandshake | OutboundHandshake,
        *,
        payload_bytes_max: int,
        clock: Clock,
    ) -> None:
        now_ns = clock.monotonic_ns()
        self._owner = owner
        self._clock = clock
        self._greeting = greeting
        self.dialled_by_us = isinstance(greeting, OutboundHandshake)
        # Before it knows its peer, the dialling side reads two frames (CHALLENGE and the answer), and the
        # dialled side one (HELLO).
        greetings = 2 if self.dialled_by_us else 1
        self.stream = frames.Stream(
            payload_bytes_max, greetings, GREETING_BYTES_MAX, self._on_messages, self._on_error
        )
        self.writer = frames.Writer(payload_bytes_max)
        self.compression = Compression()
        self.unchecked_bytes = UNCHECKED_BYTES
        self.has_request = False
        self.wire = wire
        self._descriptor, self._may_have_queue = -1, False
        self._is_closing: Callable[[], bool] | None = None
        self.identity = Identity("", "", NodeId(""), 0, 0)
        self.lane = DATA
        self.counters = self.stream.traffic = self.writer.traffic = LaneCounters()
        self.up = False
        self.ended = False
        self.resting = False
        self.opened_ns = now_ns
        self.up_ns = 0
        self.silence: Silence
        self._pings = 0
        # The PING whose PONG measures the round trip, and when it was sent; the time is 0 if none is awaited.
        self._timed_ping = self._timed_ping_ns = 0
        self._pinged_ns = now_ns
        # Counters as of the last tick, and when each of them last grew: bytes received, frames sent, bytes
        # that the wire has taken, and messages that are not the link's own, in either direction.
        self._bytes_in = -1
        self._heard_ns = now_ns
        self._frames_out = 0
        self._sent_ns = now_ns
        self._taken_bytes = 0
        self._taken_ns = now_ns
        self._used = 0
        self._used_ns = now_ns
        # When the link last stopped resting.
        self._awake_ns = now_ns

    @property
    def has_greeted(self) -> bool:
        """Whether this node has dialled and sent its HELLO, so that the peer may have accepted it."""
        return isinstance(self._greeting, OutboundHandshake) and self._greeting.has_greeted

    def use_socket(self, descriptor: int, is_closing: Callable[[], bool]) -> None:
        """Send short frames straight to the wire's socket, which costs less than the event loop's write."""
        self._descriptor, self._is_closing = descriptor, is_closing

    def write(self, data: bytes) -> None:
        """Send bytes after all earlier ones. The wire queues what the socket does not take at once."""
        # A closing wire may have given its descriptor to another connection.
        if self._is_closing is not None and len(data) <= _DIRECT_BYTES_MAX and not self._is_closing():
            self._may_have_queue = self._may_have_queue and self.wire.queued_bytes() > 0
            if not self._may_have_queue:
                sent = frames.try_send(self._descriptor, data)
                if sent == len(data):
                    return
                data = data[sent:]
        self._may_have_queue = True
        self.wire.write(data)

    def send_challenge(self) -> None:
        """Begin the handshake, as the side that was dialled."""
        assert isinstance(self._greeting, InboundHandshake), (
            "the node that accepts a connection must send the first frame"
        )
        self._timed_ping_ns = self.opened_ns
        self.write(self._greeting.challenge())

    def on_step(self) -> None:
        """Restart the handshake's timeout, so that it applies to each round trip separately."""
        self.opened_ns = self._clock.monotonic_ns()

    def set_congested(self, congested: bool) -> None:
        """Note that the wire's queue has risen above its high-water mark, or has drained."""
        self.unchecked_bytes = 0 if congested else UNCHECKED_BYTES

    def set_up(self, inbox: frames.Inbox, counters: LaneCounters, timeout_ns: int) -> None:
        """End the handshake: from here on messages go to ``inbox``, and ``counters`` count."""
        now_ns = self._clock.monotonic_ns()
        self.stream.open(inbox, self.identity.node, self.lane)
        self.counters = self.stream.traffic = self.writer.traffic = counters
        self.silence = Silence(counters, timeout_ns)
        self._bytes_in = -1
        self._frames_out = counters.frames_out
        self.up = True
        self.up_ns = self._sent_ns = self._pinged_ns = now_ns
        self.resting = self.lane == BULK
        self._measure_round_trip(now_ns)

    def is_live(self, now_ns: int, timeout_ns: int) -> bool:
        """Whether any input has arrived within ``timeout_ns``, or since the last tick."""
        return self._bytes_in != self.counters.bytes_in or now_ns - self._heard_ns < timeout_ns

    def tick(self, now_ns: int, *, heartbeat_ns: int, timeout_ns: int) -> str:
        """Send a heartbeat if one is due. Returns the reason to close the link, or ``""``."""
        counters = self.counters
        if self._bytes_in != counters.bytes_in:
            self._bytes_in = counters.bytes_in
            self._heard_ns = now_ns
        if not self.up:
            return HANDSHAKE_TOO_LONG if now_ns - self.opened_ns >= timeout_ns else ""
        if self.lane == BULK:
            self._update_rest(now_ns)
            if self.resting:
                return ""
        if now_ns - self._heard_ns >= timeout_ns and now_ns - self._awake_ns >= timeout_ns:
            return SILENT
        taken = counters.bytes_out
        if taken != self._taken_bytes:
            taken -= self.wire.queued_bytes()
        if taken != self._taken_bytes or taken == counters.bytes_out:
            self._taken_bytes = taken
            self._taken_ns = now_ns
        elif now_ns - self._taken_ns >= timeout_ns:
            return "it has stopped reading from the connection"
        if counters.frames_out != self._frames_out:
            self._frames_out = counters.frames_out
            self._sent_ns = now_ns
        unmeasured_ns = now_ns - self._pinged_ns
        if now_ns - self._sent_ns >= heartbeat_ns or unmeasured_ns >= HEARTBEATS_PER_PING * heartbeat_ns:
            self.ping(now_ns)
        return ""

    def keep_alive(self, now_ns: int, interval_ns: int) -> None:
        """Send a heartbeat between two ticks if one is due. It is a PONG, as no reply could be read."""
        if not (self.ended or self.resting) and now_ns - self._sent_ns >= interval_ns:
            self._send_heartbeats([frames.encode(Kind.PONG, 0, ())])
            self._frames_out, self._sent_ns = self.counters.frames_out, now_ns

    def ping(self, now_ns: int, view: bytes = b"") -> int:
        """Send a PING, perhaps with a view; returns its number. Only the oldest unanswered one is timed."""
        self._pings += 1
        self._pinged_ns = self._sent_ns = now_ns
        if not self._timed_ping_ns:
            self._timed_ping, self._timed_ping_ns = self._pings, now_ns
        self.silence.expect(now_ns)
        self._send_heartbeats([frames.encode(Kind.PING, self._pings, (view,))])
        self._frames_out = self.counters.frames_out
        return self._pings

    def discount_pause(self, now_ns: int, pause_ns: int) -> None:
        """Extend every timeout by the time for which this process was paused.

        No start time moves past now, because a wait that began during the pause has not lasted all of it.
        """
        self._heard_ns = min(now_ns, self._heard_ns + pause_ns)
        self.opened_ns = min(now_ns, self.opened_ns + pause_ns)
        self._taken_ns = min(now_ns, self._taken_ns + pause_ns)
        self._awake_ns = min(now_ns, self._awake_ns + pause_ns)

    def wake(self, now_ns: int) -> None:
        """Resume the heartbeats and time-outs of a resting link."""
        if self.resting:
            self.resting = False
            self._awake_ns = self._used_ns = self._taken_ns = now_ns

    def end(self, *, gently: bool = False) -> None:
        """Stop delivering messages, and close the connection. ``gently`` sends the queued bytes first."""
        self.up = False
        self.ended = True
        self.stream.end()
        unsent = self.writer.take()
        if gently:
            if unsent:
                self.write(unsent)
            self.wire.close()
        else:
            self.wire.abort()

    def on_closed(self, reason: str, *, protocol: bool = False) -> None:
        """Report that the connection has ended. ``protocol`` says that the peer has violated TLS."""
        self._owner.on_broken(self, reason, protocol=protocol)

    def _on_error(self, reason: str) -> None:
        self._owner.on_broken(self, reason, protocol=True)

    def _on_messages(self, arrived: list[Frame]) -> None:
        """Handle the messages of the handshake and control messages, and deliver all others."""
        try:
            if not self.up:
                arrived = self._shake_hands(arrived)
            arrived = self._handle_control(arrived)
        except ProtocolError as error:
            self._on_error(str(error))
            return
        if arrived and not self.ended:
            self.stream.deliver(arrived)

    def foreign_caller(self) -> str:
        """Return ``InboundHandshake.foreign_caller``, or ``""`` if this node has dialled."""
        return self._greeting.foreign_caller if isinstance(self._greeting, InboundHandshake) else ""

    def _shake_hands(self, arrived: list[Frame]) -> list[Frame]:
        """Continue the handshake, and return the messages that arrived after its end."""
        if isinstance(self._greeting, InboundHandshake):
            self._answer_hello(self._greeting, arrived)
            return []
        for index, message in enumerate(arrived):
            if self._answer_dialled(self._greeting, message):
                return arrived[index + 1 :]
            if self.ended:
                break
        return []

    def _answer_hello(self, greeting: InboundHandshake, arrived: list[Frame]) -> None:
        if len(arrived) > 1:
            raise ProtocolError("received messages before the HELLO was answered")
        greeted = greeting.on_hello(arrived[0])
        if isinstance(greeted, Refuse):
            self._owner.on_refused(self, greeted)
            return
        self.identity, self.lane = greeted.identity, greeted.lane
        if refusal := self._owner.on_greeted(greeted):
            self._owner.on_refused(self, refusal)
            return
        self.write(greeting.welcome())
        self._owner.on_up(self)

    def _answer_dialled(self, greeting: OutboundHandshake, message: Frame) -> bool:
        """Answer the side that was dialled; returns True if the link is up."""
        if not greeting.has_greeted and message.kind != Kind.REFUSE:
            self.on_step()
            self._timed_ping_ns = self.opened_ns
            self.write(greeting.on_challenge(message))
            return False
        answer = greeting.on_answer(message)
        if isinstance(answer, Refuse):
            self._owner.on_refused(self, answer)
            return False
        self.identity, self.lane = answer, greeting.lane
        if refusal := self._owner.on_welcomed(answer):
            self._owner.on_refused(self, refusal)
            return False
        self._owner.on_up(self)
        return True

    def _handle_control(self, arrived: list[Frame]) -> list[Frame]:
        """Handle PING, PONG and compressed frames, and return the other messages.

        A view keeps its position in the stream: the messages before it are delivered first.
        """
        if any(message.kind == Kind.COMPRESSED for message in arrived):
            arrived = [
                frame for message in arrived for frame in unpacked(message, self.stream.payload_bytes_max)
            ]
        pongs: list[bytes] = []
        others: list[Frame] = []
        for message in arrived:
            if message.kind > frames.CONTROL_KINDS_MAX:
                others.append(message)
            elif message.kind == Kind.PING:
                pongs.append(frames.encode(Kind.PONG, message.request, ()))
                if message.payload and not self.ended:
                    if others:
                        self.stream.deliver(others)
                        others = []
                    self._owner.on_view(self, message.payload)
            elif message.kind != Kind.PONG:
                raise ProtocolError(f"unexpected message of kind {message.kind} on an established link")
            else:
                self._on_pong(message.request)
        # Send no PONGs while congested, or a peer that pings but does not read would fill this node's memory.
        if pongs and self.unchecked_bytes and not self.ended:
            self._send_heartbeats(pongs)
        return others

    def _on_pong(self, number: int) -> None:
        if self._timed_ping_ns and number == self._timed_ping:
            self._measure_round_trip(self._clock.monotonic_ns())
        elif number > self._timed_ping:
            # A congested peer has left the timed PING unanswered.
            self._timed_ping_ns = 0
        self._owner.on_pong(self, number)

    def _update_rest(self, now_ns: int) -> None:
        """Wake a bulk link on traffic, and let it rest once a heartbeat has followed the last traffic."""
        used = self.stream.delivered + self.writer.messages
        # A long message may take longer than the time-out, and its sender needs heartbeats meanwhile.
        if used != self._used or self.stream.held_bytes:
            self._used = used
            self.wake(now_ns)
            self._used_ns = now_ns
        elif self._heard_ns > self._used_ns and self.counters.bytes_out == self._taken_bytes:
            self.resting = True

    def _send_heartbeats(self, heartbeats: list[bytes]) -> None:
        data = b"".join(heartbeats)
        self.counters.frames_out += len(heartbeats)
        self.counters.bytes_out += len(data)
        self.write(data)

    def _measure_round_trip(self, now_ns: int) -> None:
        """Add a sample to the round trip, which is a moving average with the weight 1/8."""
        # A sample is never 0, because 0 means that nothing was measured.
        sample_ns, before_ns = max(now_ns - self._timed_ping_ns, 1), self.counters.round_trip_ns
        self._timed_ping_ns = 0
        self.silence.observe(sample_ns)
        self.counters.round_trip_ns = before_ns + (sample_ns - before_ns) // 8 if before_ns else sample_ns
