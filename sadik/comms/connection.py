"""The asyncio protocol that connects a ``Link`` to its byte stream. It implements ``link.Wire``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final, cast

from sadik.comms.link import Link
from sadik.env.sockets import UrgentSockets, tune_for_links
from sadik.env.tls import TlsError, TlsStream

HIGH_WATER_BYTES: Final = 256 * 1024
"""With more unsent bytes than this, every message is checked against the queue's limit."""
PLAIN_TRANSPORTS: Final = {"uvloop.loop.TCPTransport", "uvloop.loop.UnixTransport"}
"""These pass bytes to their sockets unchanged, so a link may write to the socket directly.

Other transports may encrypt or delay the bytes.
"""


class PeerConnection(asyncio.BaseProtocol):
    """Carries the bytes of one link over a stream of any transport.

    Args:
        attach: Gives the link of this connection once the connection is open; None if the connection is no
            longer wanted.
        urgent: Watches the socket for input while the connection is open.
    """

    def __init__(
        self,
        attach: Callable[[PeerConnection], Link | None],
        *,
        timeout_ms: int,
        urgent: UrgentSockets | None = None,
    ) -> None:
        self._urgent, self._descriptor = urgent, -1
        self._attach = attach
        self._timeout_ms = timeout_ms
        self._link: Link | None = None
        self._transport: asyncio.Transport = cast("asyncio.Transport", None)

    # Events of the event loop.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=HIGH_WATER_BYTES)
        if (stream := transport.get_extra_info("socket")) is not None:
            tune_for_links(stream, self._timeout_ms)
            if self._urgent is not None:
                self._descriptor = stream.fileno()
                self._urgent.add(self._descriptor)
        self._link = self._attach(self)
        if self._link is None:
            return
        is_plain = f"{type(transport).__module__}.{type(transport).__name__}" in PLAIN_TRANSPORTS
        if is_plain and stream:
            self._link.use_socket(stream.fileno(), transport.is_closing)
        # Calling the link directly saves one Python call per packet.
        self.data_received = self._link.stream.receive  # type: ignore[method-assign]
        # These streams look the method up only in ``set_protocol``. If a transport has put its own protocol
        # in between, that call would remove it.
        if (is_plain or isinstance(transport, TlsStream)) and transport.get_protocol() is self:
            transport.set_protocol(self)

    def data_received(self, data: bytes) -> None:
        """Pass on bytes from a caller that looked this method up before the link existed."""
        if self._link is not None:
            self._link.stream.receive(data)

    def on_secured(self) -> None:
        """Note that the TLS handshake is done, and that the link's own handshake begins."""
        if self._link is not None:
            self._link.on_step()

    def eof_received(self) -> bool:
        return False

    def pause_writing(self) -> None:
        if self._link is not None:
            self._link.set_congested(True)

    def resume_writing(self) -> None:
        if self._link is not None:
            self._link.set_congested(False)

    def connection_lost(self, error: Exception | None) -> None:
        link, self._link = self._link, None
        if self._urgent is not None and self._descriptor >= 0:
            self._urgent.remove(self._descriptor)
        if link is not None:
            reason = "closed by the other side" if error is None else str(error)
            # If this node has dialled, the next attempt reports the TLS error.
            link.on_closed(reason, protocol=isinstance(error, TlsError) and not link.dialled_by_us)

    # The methods of ``Wire``, which the link calls.

    def write(self, data: bytes) -> None:
        # The peer's reset may have arrived in this same turn; the link is notified later.
        if not self._transport.is_closing():
            self._transport.write(data)

    def queued_bytes(self) -> int:
        return self._transport.get_write_buffer_size()

    def close(self) -> None:
        # Close only this direction. Closing a socket with unread input resets it, and the peer loses the
        # bytes that it has not read yet. The peer closes in answer, or ``Links.tick`` aborts.
        if not self._transport.is_closing():
            # The peer may have reset the connection already; `connection_lost` then tells the link.
            with suppress(OSError):
                self._transport.write_eof()

    def abort(self) -> None:
        self._transport.abort()

    def peer(self) -> str:
        address = self._transport.get_extra_info("peername")
        if isinstance(address, tuple):
            return f"{address[0]}:{address[1]}"
        # The side that dials a Unix socket has no name.
        return str(address or ("a closed connection" if self._transport.is_closing() else "a local process"))
