"""One Redis client's connection: reply order, limits on unread input and unsent output, and closing.

``server.py`` creates the connections, and ``batcher.py`` runs their input. A *tick* is the server's timer,
once per second.

Ordering: only one request is in flight at a time, either a run of fast-path commands or a pipeline of other
commands. Later input runs after its reply. So replies leave in request order, and each request sees the
effects of earlier ones. Input that arrives meanwhile stays in the client buffer, and beyond a limit in the
socket.

Backpressure: while a client does not read its replies, none of its input runs. The input is still read,
because many clients send a whole pipeline before they read the first reply. The client is disconnected if
too much input or output accumulates and it still reads nothing.

Half-close: a client may close its side and still read the replies, as ``nc`` does, or exit without reading
them. Its complete commands run in both cases, so a connection can outlive its transport. But in a cluster, a
client that closes while the node is paused, or after a long wait, has *given up*. It may have retried at
another node, so its remaining input is dropped (``node/coordinator/resume_guard.py``).

Protocol errors: after one, a connection *lingers*. The server sends the error, half-closes, and drops further
input until the next tick. Closing at once with unread input would make the operating system reset the
connection. A client that is sending an oversized value gets more time: it would otherwise see a broken pipe
before it reads the error, take it for a network fault, and send the value again.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Protocol, cast

from sadik.commands.core.session import Session
from sadik.commands.execution.admission import Oversized
from sadik.commands.handlers import transactions
from sadik.env.sockets import wait_before_close_ns
from sadik.env.tls import TlsStream
from sadik.features.access.permissions import Level
from sadik.kernels import resp

if TYPE_CHECKING:
    from sadik.api.resp.client_budget import ClientBudget
    from sadik.commands.monitoring.instruments import RespInstruments
    from sadik.config import RespConfig
    from sadik.features.access.quotas import Allowance
    from sadik.features.events.notifications import KeyEvents

log = logging.getLogger("sadik.resp")

_HIGH_WATER_BYTES = 256 * 1024
_PART_BYTES = 1 << 20
_LINGER_TICKS_MAX = 30
"""The longest lingering of a client that is sending a value, in seconds. It allows 64 MiB at 20 Mbit/s."""
_TOO_LONG = ("Protocol error: invalid bulk length", "Protocol error: too big request")
"""The protocol errors that occur while the client is still sending its request."""
_BACKLOG_BYTES = 64 * 1024
"""Input that may wait for a later turn while more is read."""
_HELD_BYTES = 8 << 20
"""How much input is read after a pause, to see if the client has closed. Socket buffers hold less."""


class ConnectionOwner(Protocol):
    """The server of a connection; ``RespServer`` explains the members."""

    limits: RespConfig
    events: KeyEvents
    budget: ClientBudget
    instruments: RespInstruments

    @property
    def ready_queue(self) -> resp.ReadyQueue: ...

    def on_open(self, connection: RespConnection) -> None: ...

    def on_eof(self, connection: RespConnection) -> None: ...

    def on_close(self, connection: RespConnection) -> None: ...

    def drop_if_timed_out(self, session: Session, begun_ns: int, is_queued: bool = False) -> bool: ...

    def allowance_of(self, session: Session) -> Allowance | None: ...

    def is_monitored(self, bucket: bytes) -> bool: ...


class RespConnection(asyncio.BaseProtocol):
    """The asyncio protocol of one Redis client's connection.

    Attributes:
        uses_batch: Fast-path commands go through the shared batch. False in MULTI, after WATCH, before AUTH,
            without read permission on the bucket, with replies switched off, for RESP2 subscribers, and if
            reads are tracked, monitored or cause keyspace events.
        is_throttled: The client has hit a rate limit, so its input is paused for a moment.
        is_metered: There is a limit on the requests that its user may make in its bucket.
        pending: Commands taken from the input that could not run yet; they run before newer input.
        held: Messages that wait for the confirmation of a subscription, or for the end of a reply that is
            sent in parts. None if none need wait.
        closing: No more input is run.
        lost: The transport is gone.
        lingering: Input is read only to be dropped, until a tick without any, or for ``linger_ticks``.
        ended: The client has closed its side, or sent a protocol error: the connection closes once earlier
            input has run.
        eof_ns: The time at which the client has closed its side, or 0.
        waited_ns: The time between its last input and that close, as far as it is known.
        queued_bytes: The size of the input that was last admitted from the admission queue.
        input_ns, input_bytes: The time of the latest input that had to wait, and all bytes received by then.
        backlogged: Input beyond the limit waits to run, so no more is read.
        blocked: The client does not read its replies, so none of its input runs.
        buffer: The input, its parser, and direct access to the socket. The event loop calls its ``receive``.
            Its flag ``is_fast`` lets a turn take fast-path commands from it directly. ``waiting`` is set
            while a request is in flight. ``needs_attention`` is set if something happens meanwhile that the
            connection must handle after the reply, such as new input.
        received, unsent: Bytes of input and of unsent replies at the last tick. The connection is idle if
            they stay the same.
    """

    __slots__ = (
        "active_ns",
        "backlogged",
        "blocked",
        "buffer",
        "closing",
        "data_received",
        "ended",
        "eof_ns",
        "has_given_up",
        "held",
        "input_bytes",
        "input_ns",
        "is_metered",
        "is_throttled",
        "linger_ticks",
        "lingering",
        "lost",
        "over_soft_since_ns",
        "pending",
        "queued_bytes",
        "received",
        "server",
        "session",
        "taken",
        "transport",
        "unsent",
        "uses_batch",
        "waited_ns",
    )

    def __init__(self, server: ConnectionOwner) -> None:
        self.server = server
        self._new_buffer()
        self.session: Session = cast("Session", None)
        self.transport: asyncio.Transport = cast("asyncio.Transport", None)
        self.uses_batch = False
        self.is_metered = False
        self.is_throttled = False
        self.ended = self.has_given_up = False
        self.eof_ns = self.input_ns = self.input_bytes = self.waited_ns = self.queued_bytes = 0
        self.blocked = False
        self.backlogged = False
        self.closing = False
        self.lingering = False
        self.linger_ticks = _LINGER_TICKS_MAX
        self.lost = False
        self.pending: deque[list[bytes]] = deque()
        self.held: bytearray | None = None
        self.over_soft_since_ns = 0
        self.active_ns = 0
        self.received = 0
        self.unsent = 0
        self.taken: asyncio.Future[None] | None = None

    def _new_buffer(self) -> None:
        limits = self.server.limits
        self.buffer = resp.ClientBuffer(limits.bulk_bytes_max, limits.request_bytes_max, limits.arguments_max)
        self.buffer.attach(self, self.server.ready_queue)
        self.data_received: Callable[[bytes], None] = self.buffer.receive

    # Calls of the event loop.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.transport.set_write_buffer_limits(high=_HIGH_WATER_BYTES)
        self.buffer.transport = self.transport
        if isinstance(transport, TlsStream):
            self.buffer.transport, self.buffer.seal = transport.socket, transport.seal
        stream = self.transport.get_extra_info("socket")
        if stream is not None:
            self.buffer.descriptor = stream.fileno()
        self.server.on_open(self)

    def eof_received(self) -> bool:
        if self.lingering:
            return False
        # Input from before the end is still run and answered; then the server closes.
        self.ended = True
        if not self.eof_ns:
            self.server.on_eof(self)
        self.update_buffer()
        self.wake()
        return True

    def connection_lost(self, error: Exception | None) -> None:
        self.lost, self.blocked = True, False
        self.buffer.descriptor = -1
        self._note_taken()
        if self.closing or not (self.buffer.waiting or self.buffer.buffered() or self.pending):
            self.close_after_replies()
        else:
            self.eof_received()

    def pause_writing(self) -> None:
        self._block(True)

    def resume_writing(self) -> None:
        self._block(False)
        self._note_taken()
        self.wake()

    def _block(self, blocked: bool) -> None:
        self.over_soft_since_ns = 0
        self.blocked = blocked
        if not self.closing:
            if blocked:
                self.backlogged = False
            self.update_buffer()
            self._update_reading()
        # The transport must not be closed within its own call.
        asyncio.get_running_loop().call_soon(self.server.budget.note, self)

    # Calls of the server.

    def waiting_bytes(self) -> int:
        """The input, the commands of an open MULTI, and the replies that the client does not read."""
        if self.closing and (self.lost or self.transport.is_closing()):
            return 0
        size = self.buffer.buffered() + self.session.queue_bytes
        if self.blocked:
            return size + self.transport.get_write_buffer_size() + len(self.held or b"")
        return size if size > _BACKLOG_BYTES else 0

    def begin(self, session: Session) -> None:
        """Take the session of a new connection."""
        self.session = session
        self.apply_session()

    def apply_session(self) -> None:
        """Update the client buffer after the session has changed.

        This covers log-in, permissions, protocol, bucket, MULTI and the reply mode.
        """
        session = self.session
        level = session.user.level(session.bucket)
        allowance = session.allowance = self.server.allowance_of(session)
        self.is_metered = allowance is not None and allowance.limits_requests
        session.is_monitored = self.server.is_monitored(session.bucket)
        self.uses_batch = (
            session.authenticated
            and level >= Level.READ
            and session.queue is None
            and not session.watched
            and (session.tracker is None or session.tracker.takes_batches)
            and "m" not in self.server.events.classes
            and session.reply_mode == "on"
            and session.quorums is None
            and not (session.only_listens or session.failed_settings)
            and not (session.is_monitored or session.is_monitor)
        )
        self.buffer.authenticated = session.authenticated
        is_full = allowance is not None and allowance.is_full
        self.buffer.reads_only = level < Level.WRITE or is_full or self.server.events.has_fast_write_events
        self.buffer.resp3 = session.protocol == 3
        self.buffer.prefix = bytes([len(session.bucket)]) + session.bucket
        self.update_buffer()
        if session.queue_bytes > _BACKLOG_BYTES:
            self.server.budget.note(self)

    def update_buffer(self) -> None:
        """Tell the client buffer whether a turn may take fast-path commands from it directly."""
        buffer = self.buffer
        buffer.needs_attention = True
        buffer.ignores_input = self.closing
        if self.closing or self.ended:
            self.session.end(is_lost=self.lost or self.has_given_up)
        buffer.is_fast = self.uses_batch and not (
            buffer.waiting
            or self.closing
            or self.blocked
            or self.backlogged
            or self.ended
            or self.pending
            or self.is_metered
        )

    def wake(self) -> None:
        """Schedule the connection for the next turn."""
        if not self.closing:
            self.buffer.enlist()

    def throttle(self, seconds: float) -> None:
        """Pause the connection's input for some seconds."""
        if not self.is_throttled:
            self.is_throttled = True
            asyncio.get_running_loop().call_later(seconds, self._end_throttle)

    def _end_throttle(self) -> None:
        self.is_throttled = False
        if not self.buffer.waiting:
            self.resume()

    def resume(self) -> None:
        """Continue with the waiting input, after the request in flight has been answered."""
        self.buffer.waiting = False
        if self.held is not None:
            held, self.held = self.held, None
            if held:
                self.send(bytes(held))
        if self.closing:
            self._finish()
            return
        self.update_buffer()
        if self.buffer.buffered() or self.pending or self.backlogged or self.ended:
            self.buffer.enlist()

    def command(self) -> list[bytes]:
        """The command that the client buffer has just parsed."""
        refusal = self.buffer.refusal
        return self.buffer.arguments if refusal is None else Oversized(refusal)

    def send(self, data: bytes) -> None:
        """Send a reply; past the hard limit of unsent bytes cut the client off."""
        if self.lost:
            return
        self.server.instruments.bytes_out.value += len(data)
        self.transport.write(data)
        self.buffer.queued = True
        if self.blocked and self.transport.get_write_buffer_size() > self.server.limits.output_bytes_max:
            self.disconnect("its unsent replies exceed the output buffer limit (--resp-output-bytes-max)")
        elif self.blocked:
            self.server.budget.note(self)

    def push(self, message: bytes) -> None:
        """Send a published message, after any subscription confirmations that are still unsent."""
        if self.held is None:
            self.send(message)
        elif len(self.held) > self.server.limits.output_bytes_max:
            self.disconnect(
                "its unsent pub/sub messages exceed the output buffer limit (--resp-output-bytes-max)"
            )
        else:
            self.held += message

    async def send_in_parts(self, data: bytes) -> None:
        """Send a reply, or a part of one, as fast as the client reads."""
        if self.held is None:
            self.held, self.buffer.needs_attention = bytearray(), True
        size = min(_PART_BYTES, self.server.limits.output_bytes_max // 4)
        for first in range(0, len(data), size):
            self.send(data[first : first + size])
            await self._until_taken()

    async def until_unblocked(self) -> None:
        """Wait until the client reads its replies, or is gone. ``on_tick`` cuts off one that never does."""
        # The transport reports only in the next event loop iteration whether it is blocked.
        await asyncio.sleep(0)
        if self.blocked and not self.lost:
            self.taken = asyncio.get_running_loop().create_future()
            await self.taken

    async def _until_taken(self) -> None:
        """Wait until the client has read most of the output. Cut it off after the timeout."""
        # The transport reports only in the next event loop iteration whether it is blocked.
        await asyncio.sleep(0)
        try:
            if self.blocked:
                async with asyncio.timeout(self.server.limits.output_soft_ms / 1000):
                    await self.until_unblocked()
        except TimeoutError:
            self.disconnect("it did not read its reply in time")

    def _note_taken(self) -> None:
        if self.taken is not None and not self.taken.done():
            self.taken.set_result(None)

    def disconnect(self, reason: str) -> None:
        """Close at once, whatever replies are missing."""
        self.server.instruments.cut_off.value += 1
        log.warning("disconnecting client %s: %s", self.session.address, reason)
        self.closing = True
        self.update_buffer()
        if self.lost:
            # The budget may be the caller, and must not change meanwhile.
            asyncio.get_running_loop().call_soon(self._finish)
        else:
            self.transport.abort()

    def close_after_replies(self) -> None:
        """Run no more input; close once the remaining replies are sent."""
        self.closing = True
        self.lingering = False
        self.update_buffer()
        self._finish()

    def note_input(self, now_ns: int) -> None:
        """Record the arrival time of new input that has not run yet."""
        if self.input_bytes != self.buffer.received and self.buffer.buffered():
            self.input_ns, self.input_bytes = now_ns, self.buffer.received

    def note_eof(self, eof_ns: int) -> None:
        """Record when the client has closed, and how long it had waited."""
        self.eof_ns = eof_ns
        self.note_input(eof_ns)
        self.waited_ns = wait_before_close_ns(self.transport.get_extra_info("socket"), is_reset=self.lost)
        if self.input_bytes == self.buffer.received and not self.backlogged:
            self.waited_ns = max(self.waited_ns, eof_ns - self.input_ns)

    def give_up(self) -> None:
        """Drop the input of a client that has timed out."""
        self.has_given_up = True
        self.close_after_replies()

    def read_ahead(self) -> None:
        """Keep reading while input is held after a pause, to find out whether the client has closed."""
        if self.closing or self.blocked:
            return
        if self.buffer.buffered() > _HELD_BYTES:
            self.limit_backlog()
        elif self.backlogged:
            self.end_backlog()

    def linger_after_replies(self, error: str) -> None:
        """Run no more input; once the remaining replies are sent, close this side and drop further input.

        Args:
            error: The protocol error.
        """
        self.linger_ticks = _LINGER_TICKS_MAX if error in _TOO_LONG else 1
        self.closing = True
        self.lingering = True
        # The first tick may come at once, and must not count. The client gets a whole tick to finish sending.
        self.buffer.dropped = True
        self.backlogged = False
        self.update_buffer()
        self._update_reading()
        self._finish()

    def describe(self, now_ns: int, now_ms: int) -> Session:
        """The session, with its fields for CLIENT LIST brought up to date."""
        session, buffer = self.session, self.buffer
        if self.received != buffer.received or buffer.waiting:
            session.last_command_ms = now_ms
        else:
            session.last_command_ms = now_ms - (now_ns - self.active_ns) // 1_000_000
        session.unread = buffer.buffered()
        session.unsent = self.transport.get_write_buffer_size()
        return session

    def on_tick(self, now_ns: int) -> None:
        """Apply the limits on idle time, unread replies and lingering, once a second."""
        if self.lost:
            return
        limits, buffer = self.server.limits, self.buffer
        unsent = self.transport.get_write_buffer_size()
        is_stuck = self.blocked and self.backlogged
        if unsent < self.unsent:
            # The client still reads its replies.
            self.active_ns = now_ns
            is_stuck = False
        self.unsent = unsent
        if self.waiting_bytes():
            self.server.budget.note(self)
        if unsent > limits.output_soft_bytes_max or (unsent and self.closing) or is_stuck:
            self.over_soft_since_ns = self.over_soft_since_ns or now_ns
            if now_ns - self.over_soft_since_ns > limits.output_soft_ms * 1_000_000:
                if self.closing:
                    reason = "it did not read its final replies in time"
                elif is_stuck:
                    reason = (
                        f"it has sent {buffer.buffered()} bytes of requests and does not read its replies"
                    )
                else:
                    reason = "its unsent replies exceeded the soft output buffer limit for too long"
                self.disconnect(reason)
            return
        self.over_soft_since_ns = 0
        if self.received != buffer.received or buffer.waiting:
            # While a request is in flight the client has nothing to do.
            self.received, self.active_ns = buffer.received, now_ns
        if self.lingering:
            self.linger_tick()
        elif self.session.gets_pushes:
            # A subscriber or a monitor only listens.
            return
        elif limits.idle_timeout_ms and now_ns - self.active_ns > limits.idle_timeout_ms * 1_000_000:
            self.close_after_replies()

    def linger_tick(self) -> None:
        """Close the connection after a tick without input, or when the lingering time is up."""
        self.linger_ticks -= 1
        if not self.buffer.dropped or self.linger_ticks <= 0:
            self.close_after_replies()
        self.buffer.dropped = False

    def _finish(self) -> None:
        if self.lost:
            self.pending.clear()
            self.server.budget.note(self)
            self.server.on_close(self)
            # The current turn may still use the buffer.
            asyncio.get_running_loop().call_soon(self._free_input)
        elif self.buffer.waiting or self.transport.is_closing():
            return
        elif self.lingering:
            self.transport.write_eof()
        else:
            self.transport.close()

    def _free_input(self) -> None:
        """Free the unparsed input and the open MULTI of a closed connection.

        The connection and its buffer refer to each other, so both stay until the cycle collector runs.
        """
        if not self.buffer.waiting:
            self._new_buffer()
            self.update_buffer()
            transactions.leave(self.session)

    def defer(self, commands: Iterable[list[bytes]], *, first: bool = False) -> None:
        """Queue commands for the next rounds, before newer input. ``first`` puts them at the front."""
        if first:
            self.pending.extendleft(reversed(list(commands)))
        else:
            self.pending.extend(commands)
        self.update_buffer()
        if not self.buffer.waiting:
            self.wake()

    def limit_backlog(self) -> None:
        """Stop reading where waiting input exceeds the limit."""
        limit = self.server.limits.output_bytes_max if self.blocked else _BACKLOG_BYTES
        if not self.backlogged and self.buffer.buffered() > limit:
            self.backlogged = True
            self.update_buffer()
            self._update_reading()

    def end_backlog(self) -> None:
        """Resume reading, because all complete commands have run."""
        # A close may have been waiting in the socket, so the time of the last input does not tell how long
        # the client waited before it.
        self.backlogged, self.input_bytes = False, 0
        self.update_buffer()
        self._update_reading()

    def _update_reading(self) -> None:
        if self.lost:
            return
        if self.backlogged:
            self.transport.pause_reading()
        else:
            self.transport.resume_reading()
