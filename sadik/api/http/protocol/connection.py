"""One client's HTTP connection: aiohttp's protocol, with limits on the memory and time a client can take.

aiohttp handles parsing, bounded pipelining and idle timeouts, and ``request_loop.py`` runs the requests. This
module adds a connection limit, a timeout and a size limit for the request *head* (request line and headers),
a smaller pipeline limit to bound its memory, and problem documents for parser errors. Without the timeout, a
client that trickles headers (Slowloris) would hold its connection for ever.

The head timeout runs from the first byte that arrives while no request is being handled, until the head
is complete. The handler reports the start and end of each request, so nothing here depends on how aiohttp
parses.

A refused connection *lingers*: it is half-closed and discards input for a while, so that the client can read
the error.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass, field
from typing import Final, cast

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError, LineTooLong
from aiohttp.streams import EMPTY_PAYLOAD, StreamReader

from sadik.api.http.instruments import HttpInstruments
from sadik.api.http.protocol.limits import HEADERS_MAX, PIPELINE_MAX, HttpLimits
from sadik.api.http.protocol.probes import ProbeConnection, Probes
from sadik.api.http.protocol.problems import ProblemError, busy, raw_response
from sadik.api.http.protocol.request_loop import Handler, RequestLoop
from sadik.env.clock import Clock
from sadik.env.sockets import wait_before_close_ns
from sadik.env.tracebacks import drop_traceback
from sadik.node.coordinator.resume_guard import ResumeGuard
from sadik.node.load import LoadMonitor

_READ_BYTES: Final = 64 << 10
"""Buffered bytes of a body at which aiohttp stops reading from the socket (it allows twice that)."""

_LINGERING_MAX: Final = 128
"""Refused connections that may linger at one time; further ones are closed at once."""

_log = logging.getLogger("sadik.http")


@dataclass(slots=True)
class ConnectionSet:
    """The open connections of one server, and counters of refused ones.

    Attributes:
        probes: Serves the connections that exceed the limit.
    """

    limits: HttpLimits
    probes: Probes
    instruments: HttpInstruments
    resume_guard: ResumeGuard
    load: LoadMonitor
    clock: Clock
    open: dict[HttpConnection, None] = field(default_factory=dict)
    lingering: int = 0

    def close_late_heads(self, now_s: float) -> None:
        """Send 408 and close each connection whose request head has been incomplete for too long."""
        oldest = now_s - self.limits.request_timeout_s
        for connection in list(self.open):
            if not connection.active and not connection.refused and 0.0 < connection.head_since_s <= oldest:
                self.instruments.late.add()
                connection.refuse(ProblemError(408, "TIMEOUT", "timed out reading the request headers"))


class HttpConnection(RequestLoop):
    """The protocol of one connection.

    Attributes:
        refused: An error has been sent without a request to answer; the connection only lingers.
        active: A request is being answered, its body included.
        head_since_s: Loop time at which an incomplete request head began to arrive; 0.0 for none.
    """

    def __init__(
        self,
        server: web.Server,
        handler: Handler,
        connections: ConnectionSet,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        limits = connections.limits
        super().__init__(
            server,
            handler,
            loop=loop,
            keepalive_timeout=limits.idle_timeout_s,
            access_log=None,
            max_line_size=limits.line_bytes_max,
            max_field_size=limits.field_bytes_max,
            max_headers=HEADERS_MAX,
            lingering_time=limits.linger_s,
            read_bufsize=_READ_BYTES,
            # Values are stored as they came; decompressing would also let a small body become a huge one.
            auto_decompress=False,
        )
        # aiohttp's own bound of 32 requests is right for small heads. With keys of 64 KiB, escaped, it would
        # let each connection hold 6 MiB.
        self._max_msg_queue_size = PIPELINE_MAX
        self._msg_queue_resume_size = PIPELINE_MAX // 2
        self._connections = connections
        self._now_s = loop.time
        self.refused = False
        self._head_bytes = 0
        self._socket: asyncio.Transport | None = None
        self._lingering: asyncio.TimerHandle | None = None
        self.active = False
        self.head_since_s = 0.0
        self._received_s = 0.0
        self._cancellable: asyncio.Task[object] | None = None
        self._has_closed = self._has_given_up = False
        self._body: StreamReader = EMPTY_PAYLOAD
        """The last request's body: until it is complete, incoming bytes belong to no head."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)
        connections = self._connections
        if len(connections.open) >= connections.limits.connections_max:
            probe = ProbeConnection(connections.probes)
            self._socket.set_protocol(probe)
            probe.connection_made(transport)
            return
        connections.open[self] = None
        super().connection_made(transport)

    def data_received(self, data: bytes) -> None:
        if self.refused:
            return
        self._received_s = self._now_s()
        if not self.active and data and self._body.is_eof():
            if not self.head_since_s:
                self.head_since_s = self._received_s
            self._head_bytes += len(data)
        super().data_received(data)
        if self._messages:
            # A head is complete; what follows it may be a body, which has limits of its own.
            self._head_bytes, self.head_since_s = 0, 0.0
            self._body = self._messages[-1][1]
        # The parser bounds the request line and each field; this bounds their sum.
        elif self._head_bytes > self._connections.limits.head_bytes_max and not self.active:
            self.refuse(ProblemError(431, "LIMIT", "the request headers are too large"))

    def eof_received(self) -> None:
        """Handle the end of the client's input. asyncio then closes the connection."""
        self._note_close(is_reset=False)

    def _note_close(self, *, is_reset: bool) -> None:
        """Record that the client has closed the connection, and cancel its request if it had timed out.

        A client that closes right after sending has not timed out, so its request still runs.
        """
        if self._has_closed or self._socket is None:
            return
        resume_guard, load, self._has_closed = self._connections.resume_guard, self._connections.load, True
        waited_ns = max(
            int((self._now_s() - self._received_s) * 1e9) - load.read_delay_ns(),
            wait_before_close_ns(self._socket.get_extra_info("socket"), is_reset=is_reset),
        )
        self._has_given_up = resume_guard.is_timeout(waited_ns, True) or (
            resume_guard.is_holding() and load.was_frozen()
        )
        if self._has_given_up and self._cancellable is not None:
            self._cancellable.cancel()

    def connection_lost(self, exc: BaseException | None) -> None:
        self._note_close(is_reset=True)
        self._socket = None
        if self._lingering is not None:
            self._lingering.cancel()
            self._lingering = None
            self._connections.lingering -= 1
        del self._connections.open[self]
        if self._current_request is not None and self._current_request.content.is_eof():
            # aiohttp would fail the reading of a body that has arrived completely.
            self._current_request = None
        super().connection_lost(exc)
        # A body refers to its connection, and that cycle would keep its unread bytes in memory.
        self._body = EMPTY_PAYLOAD

    async def admit(self, *, is_write: bool, is_cancellable: bool) -> None:
        """Hold a write while the node resumes from a pause. Raises ``ProblemError`` if its client gave up.

        Args:
            is_cancellable: Cancel the request, and so the connection's task, if its client times out later.
        """
        guard = self._connections.resume_guard
        if is_write and guard.is_holding() and guard.hold_if_needed((resumed := asyncio.Event()).set):
            await resumed.wait()
        if self._has_given_up:
            raise busy("the client disconnected while the node was paused")
        self._cancellable = asyncio.current_task(self._loop) if is_cancellable else None

    def on_request_start(self) -> None:
        """Note that a complete request head has reached its handler."""
        self.active = True
        self.head_since_s = 0.0
        self._head_bytes = 0

    def on_request_end(self) -> None:
        self.active, self._cancellable = False, None

    def refuse(self, problem: ProblemError) -> None:
        """Send an error outside of any request, and close the connection.

        A socket that is closed while bytes of its client are unread is reset, and the client loses the
        answer. So our side is closed first, and further input is dropped for ``linger_s``.
        """
        was_refused, self.refused, transport = self.refused, True, self._socket
        if was_refused or transport is None or transport.is_closing():
            return
        self._connections.instruments.count_problem(problem)
        transport.write(raw_response(problem, self._connections.clock.wall_ms()))
        if self._connections.lingering >= _LINGERING_MAX:
            transport.close()
            return
        self._connections.lingering += 1
        loop = asyncio.get_running_loop()
        self._lingering = loop.call_later(self._connections.limits.linger_s, transport.abort)
        if transport.can_write_eof():
            transport.write_eof()

    def on_failure(self, error: BaseException) -> None:
        self.refuse(self._refusal(error))
        drop_traceback(error)

    def _refusal(self, error: BaseException) -> ProblemError:
        if not isinstance(error, HttpProcessingError):
            _log.error("a request handler failed", exc_info=error)
            return ProblemError(500, "INTERNAL", "internal error; see the node's log for details", close=True)
        self._connections.instruments.malformed.add()
        if isinstance(error, LineTooLong):
            line = len(error.args) > 1 and error.args[1] == self._connections.limits.line_bytes_max
            what, code = ("request line", 414) if line else ("header field", 431)
            return ProblemError(code, "LIMIT", f"the {what} is too long", close=True)
        if error.args == ("Too many headers received",):
            return ProblemError(
                431, "LIMIT", f"the request has more than {HEADERS_MAX} header fields", close=True
            )
        reason = (error.message or "not HTTP").strip().splitlines()[0][:200].rstrip(":")
        return ProblemError(400, "ERR", f"the request is malformed: {reason}", close=True)
