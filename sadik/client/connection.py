"""One pipelined RESP connection to a node, owned by a ``Pool``. Replies arrive in request order.

The requests of one turn of the event loop are sent in one write. Every request gets exactly one result: its
reply, or ``Lost`` if the connection ends first.

This module is compiled (``connection.pxd``).
"""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import cast

from sadik.client.answers import failure_of
from sadik.client.limits import Limits
from sadik.client.replies import ErrorReply, Parser, encode
from sadik.client.shared_loop import SharedLoop
from sadik.env.names import HostNames
from sadik.env.tls import reason_of
from sadik.errors import InvalidRequest, ProtocolError
from sadik.settings import Address, weakness_of_secret


@dataclass(frozen=True, slots=True)
class Lost:
    """The result of a request that has got no reply.

    Attributes:
        sent: Whether the node may have got the request.
    """

    reason: str
    sent: bool


class NotReached(Exception):
    """A connection to a node could not be opened; the text says why. Nothing was sent."""


@dataclass(frozen=True, slots=True)
class Handshake:
    """The settings for the handshake of each connection.

    Attributes:
        bucket: The bucket that the connection uses.
        secret: The password or the nodes' secret, or None.
        tls: The TLS context; None for unencrypted connections.
        user: The user of the password.
    """

    bucket: bytes
    secret: bytes | None
    tls: ssl.SSLContext | None = None
    user: bytes = b"default"

    def commands(self) -> list[list[bytes]]:
        hello = [b"HELLO", b"3"]
        if self.secret is not None:
            hello += [b"AUTH", self.user, self.secret]
        # New connections are in bucket 0, and a node that is starting knows no other.
        use = [] if self.bucket == b"0" else [[b"SADIK.USE", self.bucket]]
        return [hello, *use]


class PendingRequest:
    """A request that is queued or sent. All times are loop times.

    Attributes:
        answer: Gets the reply, or ``Lost``. The request stays pending if its caller has stopped waiting.
        until: The caller's deadline.
    """

    __slots__ = ("answer", "sent_at", "until", "writes")

    def __init__(self, answer: asyncio.Future[object], sent_at: float, until: float, writes: bool) -> None:
        self.answer, self.sent_at, self.until, self.writes = answer, sent_at, until, writes


class Connection:
    """A pipelined connection to one node, and the asyncio protocol of its socket. ``open`` makes one.

    Attributes:
        heard_at: The loop time of the latest input, or of the opening.
        closed: Nothing can be sent any more.
        requests: The pending requests, oldest first.
        transport: Takes the requests. With TLS it is the layer above ``tcp_transport``, and else the same.
        on_reply: Called for each request that gets a reply.
    """

    def __init__(self, address: Address, limits: Limits, on_closed: Callable[[Connection], None]) -> None:
        self.heard_at = 0.0
        self.closed = False
        self.requests: deque[PendingRequest] = deque()
        self.tcp_transport = self.transport = cast("asyncio.Transport", None)
        self.on_reply: Callable[[PendingRequest, float], None] | None = None
        self._address = address
        self._limits = limits
        self._on_closed = on_closed
        self._loop = asyncio.get_running_loop()
        self._blocking_calls = self._loop.calls if isinstance(self._loop, SharedLoop) else None
        self._parser = Parser(limits.reply_bytes_max)
        self._unsent: list[bytes] = []
        self._unsent_bytes = 0
        self._unpaused = asyncio.Event()
        self._unpaused.set()

    @classmethod
    async def open(
        cls,
        address: Address,
        greeting: Handshake,
        limits: Limits,
        on_closed: Callable[[Connection], None],
        names: HostNames | None = None,
    ) -> Connection:
        """Connect, and do the handshake.

        Raises:
            NotReached: The node is unreachable, too slow, or busy.
            InvalidRequest: The node refuses the log-in or the bucket.
        """
        names = names or HostNames()
        connection = cls(address, limits, on_closed)
        try:
            async with asyncio.timeout(limits.connect_timeout_ms / 1000):
                await names.connect(lambda: cast("asyncio.Protocol", connection), address)
                if greeting.tls is not None:
                    await connection._start_tls(greeting.tls)
                await connection._greet(greeting)
        except TimeoutError:
            connection.abort("did not respond")
            if names.lacks(address.host):
                raise NotReached(f"cannot resolve {address}: DNS lookup timed out") from None
            raise NotReached(f"{address} did not respond") from None
        except ssl.SSLError as error:
            raise NotReached(f"{address}: {reason_of(error)}") from None
        except OSError as error:
            # The event loop's message repeats the address, and lacks the reason.
            refused = isinstance(error, ConnectionRefusedError)
            reason = "Connection refused" if refused else error.strerror or error
            raise NotReached(f"{address} cannot be reached: {reason}") from None
        except BaseException:
            connection.abort("did not complete the handshake")
            raise
        return connection

    async def _start_tls(self, context: ssl.SSLContext) -> None:
        protocol, host = cast("asyncio.Protocol", self), self._address.host
        if self.tcp_transport.is_closing() or not (
            secured := await self._loop.start_tls(self.tcp_transport, protocol, context, server_hostname=host)
        ):
            raise NotReached(f"{self._address} closed the connection")
        self.transport = secured
        self.transport.set_write_buffer_limits(high=self._limits.unsent_bytes_max)

    async def _greet(self, greeting: Handshake) -> None:
        commands = greeting.commands()
        replies = [self.ask(encode(command)) for command in commands]
        for command, waiting in zip(commands, replies, strict=True):
            reply = await waiting
            if isinstance(reply, Lost):
                raise NotReached(f"{self._address} {reply.reason}")
            if isinstance(reply, ErrorReply):
                if reply.code == "WRONGPASS":
                    suspicion = weakness_of_secret(greeting.secret or b"")
                    remark = f", which {suspicion}" if suspicion else ""
                    user = "" if greeting.user == b"default" else f" of user {greeting.user.decode()!r}"
                    raise InvalidRequest(f"{self._address} rejected the secret{user}{remark}")
                failure = failure_of(reply)
                # A full node answers HELLO with "ERR max number of clients reached". That is worth a retry.
                if isinstance(failure, InvalidRequest) and (reply.code != "ERR" or command[0] != b"HELLO"):
                    raise failure
                raise NotReached(f"{self._address} returned an error: {reply.text}")

    def ask(self, request: bytes, until: float = 0.0, writes: bool = False) -> asyncio.Future[object]:
        """Send a request with the others of this turn. Returns a future of its reply or of ``Lost``."""
        loop = self._loop
        answer: asyncio.Future[object] = loop.create_future()
        if self.closed:
            loop.call_soon(_resolve, answer, Lost("closed the connection", sent=False))
            return answer
        calls = self._blocking_calls
        is_borrowed = calls is not None and calls.borrow(self, until, writes)
        if not self._unsent and not is_borrowed:
            loop.call_soon(self._flush)
        self._unsent.append(request)
        self._unsent_bytes += len(request)
        self.requests.append(PendingRequest(answer, loop.time(), until, writes))
        return answer

    def take_pushes(self, on_push: Callable[[list[object]], None]) -> None:
        """Pass the messages that the node sends without a request to a function, instead of dropping them."""
        self._parser.on_push = on_push

    @property
    def pending(self) -> int:
        """Requests that are not answered yet."""
        return len(self.requests)

    def waits_since(self) -> float:
        """The time since which pending requests have waited without any input; now if none is pending."""
        return max(self.heard_at, self.requests[0].sent_at) if self.requests else self._loop.time()

    def awaited_until(self) -> float:
        """The latest deadline of the pending requests."""
        return max((request.until for request in self.requests), default=0.0)

    @property
    def unsent(self) -> int:
        """The number of requests that will be sent at the end of this turn."""
        return len(self._unsent)

    def has_room(self) -> bool:
        return self._unpaused.is_set() and self._unsent_bytes <= self._limits.unsent_bytes_max

    async def writable(self) -> None:
        """Wait until the send buffer can take another request, or the connection is closed."""
        while not self.has_room():
            self._flush()
            if self.tcp_transport.is_closing():
                self._end("closed the connection")
            await self._unpaused.wait()

    def _flush(self) -> None:
        if data := self.take_unsent():
            self.transport.write(data)

    def take_unsent(self) -> bytes:
        """The queued requests, which now count as sent. None are taken if the socket is closing."""
        if not self._unsent or self.tcp_transport.is_closing():
            return b""
        data = b"".join(self._unsent)
        self._unsent.clear()
        self._unsent_bytes = 0
        return data

    def abort(self, reason: str) -> None:
        """Close at once. Pending requests get ``Lost``."""
        if self.transport is not None:
            self.transport.abort()
        self._end(reason)

    # Callbacks of the event loop.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.tcp_transport = self.transport = cast("asyncio.Transport", transport)
        self.tcp_transport.set_write_buffer_limits(high=self._limits.unsent_bytes_max)
        self.heard_at = self._loop.time()
        if self.closed:
            self.tcp_transport.abort()

    def data_received(self, data: bytes) -> None:
        self.heard_at = self._loop.time()
        try:
            for reply in self._parser.feed(data):
                if not self.requests:
                    raise ProtocolError("received a reply without a pending request")
                request = self.requests.popleft()
                _resolve(request.answer, reply)
                if self.on_reply is not None:
                    self.on_reply(request, self.heard_at)
        except ProtocolError as error:
            self.abort(f"does not speak the Redis protocol (is it the address for Redis clients?): {error}")

    def eof_received(self) -> None:
        self._end("closed the connection")

    def pause_writing(self) -> None:
        self._unpaused.clear()

    def resume_writing(self) -> None:
        self._unpaused.set()

    def connection_lost(self, error: Exception | None) -> None:
        cause = reason_of(error) if isinstance(error, ssl.SSLError) else error
        self._end("closed the connection" if error is None else f"was lost: {cause}")

    def _end(self, reason: str) -> None:
        if self.closed:
            return
        self.closed = True
        self._unpaused.set()
        unsent, self._unsent_bytes = len(self._unsent), 0
        self._unsent.clear()
        requests, self.requests = self.requests, deque()
        sent = len(requests) - unsent
        for number, request in enumerate(requests):
            _resolve(request.answer, Lost(reason, sent=number < sent))
        self._on_closed(self)


def _resolve(answer: asyncio.Future[object], result: object) -> None:
    if not answer.done():
        answer.set_result(result)
