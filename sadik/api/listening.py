"""Listeners for clients. They accept many connections at once, and use TCP keepalive to find dead clients.

The event loop accepts only one connection per turn from a listener. A turn of a busy node takes milliseconds,
so the last of a hundred new clients would wait a hundred turns. Whenever the loop accepts a connection, the
listener therefore accepts all other waiting connections.

Under overload, clients that time out reconnect. Setting up all their connections would leave no time for
requests, and in FIFO order each client would have timed out again. So a node that sheds load opens only the
newest few (LIFO).
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections import deque
from collections.abc import Callable
from typing import Final

from sadik.env.certificates import Certificates
from sadik.env.ports import SharedPort, open_port
from sadik.env.sockets import set_keepalive
from sadik.env.tls import TlsStream
from sadik.settings import Address

KEEPALIVE_S: Final = 300
"""Idle time before the first TCP keepalive probe. Redis has the same default."""

_ACCEPTS_PER_TURN: Final = 128
"""The most connections that are accepted in one turn. They take about ten milliseconds."""
_OPENED_WHILE_SHEDDING: Final = 48
_BACKLOG: Final = 1024

Factory = Callable[[], asyncio.BaseProtocol]


class Listener:
    """A listening address with its sockets. ``listen`` makes one."""

    def __init__(
        self,
        factory: Factory,
        certificates: Certificates | None = None,
        notice: bytes = b"",
        ipv6_only: bool = False,
    ) -> None:
        self._factory = factory
        self._certificates = certificates
        self._notice = notice
        self._ipv6_only = ipv6_only
        self._servers: list[asyncio.Server] = []
        self._keep_alive_s = KEEPALIVE_S
        self._is_closed = False
        self._sockets: list[socket.socket] = []
        self._opening: set[asyncio.Task[None]] = set()
        self.address = Address("", 0)
        self.is_shedding: Callable[[], bool] = lambda: False
        self.on_shed: Callable[[], None] = lambda: None
        self._accepted: deque[socket.socket] = deque()
        self._is_due = False

    async def open(self, address: Address) -> None:
        server = await open_port(self._accept_waiting, address, backlog=_BACKLOG, ipv6_only=self._ipv6_only)
        host, port = server.sockets[0].getsockname()[:2]
        self.address = Address(host, port)
        self._add(server)

    async def share(self, port: SharedPort) -> None:
        """Also listen on a port that is shared with other processes. Raises OSError."""
        loop = asyncio.get_running_loop()
        for bound in port.sockets():
            self._add(await loop.create_server(self._accept_waiting, sock=bound, backlog=_BACKLOG))

    def _add(self, server: asyncio.Server) -> None:
        if self._is_closed:
            server.close()
            return
        self._servers.append(server)
        for bound in server.sockets:
            # Simulated sockets have no descriptor.
            if bound.fileno() >= 0:
                self._sockets.append(socket.socket(fileno=os.dup(bound.fileno())))
                self._sockets[-1].setblocking(False)
        self.keep_alive(self._keep_alive_s)

    def keep_alive(self, seconds: int) -> None:
        """Set TCP keepalive for future connections; 0 turns it off."""
        self._keep_alive_s = seconds
        for listener in self._sockets:
            set_keepalive(listener, seconds)

    def close(self) -> None:
        """Take no more connections."""
        for listener in self._sockets:
            listener.close()
        self._sockets = []
        self._is_closed = True
        for server in self._servers:
            server.close()

    def _accept_waiting(self) -> asyncio.BaseProtocol:
        """Accept all waiting connections, and return a protocol for the one that the loop has accepted."""
        for listener in self._sockets:
            for _ in range(_BACKLOG if self.is_shedding() else _ACCEPTS_PER_TURN - len(self._accepted)):
                try:
                    accepted, _address = listener.accept()
                except OSError:
                    # No connection waits, or no descriptor is left. The event loop handles the second case
                    # itself.
                    break
                self._accepted.append(accepted)
                if len(self._accepted) > _ACCEPTS_PER_TURN:
                    self._accepted.popleft().close()
                    self.on_shed()
        if self._accepted and not self._is_due:
            self._open_accepted()
        return self._protocol()

    def _open_accepted(self) -> None:
        loop, is_shedding = asyncio.get_running_loop(), self.is_shedding()
        for _ in range(
            min(len(self._accepted), _OPENED_WHILE_SHEDDING if is_shedding else _ACCEPTS_PER_TURN)
        ):
            accepted = self._accepted.pop() if is_shedding else self._accepted.popleft()
            accepted.setblocking(False)
            task = loop.create_task(self._open(accepted))
            self._opening.add(task)
            task.add_done_callback(self._opening.discard)
        self._is_due = bool(self._accepted)
        if self._is_due:
            loop.call_soon(self._open_accepted)

    def _protocol(self) -> asyncio.BaseProtocol:
        """The protocol of a new connection."""
        protocol = self._factory()
        if self._certificates is None:
            return protocol
        return TlsStream(protocol, self._certificates.contexts.clients, notice=self._notice)

    async def _open(self, accepted: socket.socket) -> None:
        if not self._sockets:
            accepted.close()
            return
        try:
            await asyncio.get_running_loop().connect_accepted_socket(self._protocol, accepted)
        except OSError:
            # Its client is gone already.
            accepted.close()


async def listen(
    factory: Factory,
    address: Address,
    certificates: Certificates | None = None,
    notice: bytes = b"",
    *,
    ipv6_only: bool = False,
) -> Listener:
    """Listen on an address; port 0 lets the system choose.

    Args:
        certificates: With them, clients speak TLS; ``notice`` goes to those that do not.
        ipv6_only: Passed to ``open_port``.
    Raises:
        OSError: The address cannot be bound.
    """
    listener = Listener(factory, certificates, notice, ipv6_only)
    await listener.open(address)
    return listener
