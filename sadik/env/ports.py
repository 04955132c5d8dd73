"""Opens the ports on which a node listens.

``[::]`` includes all IPv4 addresses here. The event loop alone would accept only IPv6 there.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

from sadik.settings import Address

log = logging.getLogger("sadik.ports")


async def open_port(
    factory: Callable[[], asyncio.BaseProtocol],
    address: Address,
    *,
    backlog: int = 100,
    ipv6_only: bool = False,
) -> asyncio.Server:
    """Listen for connections; port 0 lets the system choose.

    Args:
        ipv6_only: Leave the IPv4 port to another listener of this node.
    Raises:
        OSError: The address cannot be bound.
    """
    loop = asyncio.get_running_loop()
    wants_both = address.is_everywhere and ":" in address.host and not ipv6_only
    if wants_both and socket.has_dualstack_ipv6():
        # If only the IPv4 port is taken, IPv6 alone works. Other errors are raised again below.
        with suppress(OSError):
            both = socket.create_server(
                (address.host, address.port), family=socket.AF_INET6, backlog=backlog, dualstack_ipv6=True
            )
            return await loop.create_server(factory, sock=both, backlog=backlog)
    server = await loop.create_server(factory, address.host, address.port, backlog=backlog)
    if wants_both:
        log.warning("%s accepts no IPv4 connections: another program is using that port for IPv4", address)
    return server


class SharedPort:
    """A port on which several processes listen (SO_REUSEPORT). The kernel balances the connections.

    Any program of the same user could join such a port, and would get a part of the clients. So the port must
    be free at first. Until ``close``, this object then reserves it against all programs that do not ask to
    share it.

    Args:
        ipv6_only: Leave the IPv4 port to another listener of this node.
    Attributes:
        address: The bound address.
    Raises:
        OSError: The port is taken, or the address is not one of this machine.
    """

    def __init__(self, address: Address, *, ipv6_only: bool = False) -> None:
        self._ipv6_only = ipv6_only or not address.is_everywhere
        self._bound_addresses: list[tuple[socket.AddressFamily, Any]] = []
        port = address.port
        candidates = socket.getaddrinfo(address.host, port, type=socket.SOCK_STREAM)
        with ExitStack() as held:
            for family, (host, _, *scope) in dict.fromkeys((info[0], info[4]) for info in candidates):
                with self._bind(family, (host, port, *scope), is_shared=False) as exclusive:
                    exclusive.listen()
                    bound = exclusive.getsockname()
                holder = held.enter_context(self._bind(family, bound, is_shared=True))
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
                self._bound_addresses.append((family, bound))
                port = bound[1]
            self._reserving_sockets = held.pop_all()
        self.address = Address(*self._bound_addresses[0][1][:2])

    def sockets(self) -> list[socket.socket]:
        """New sockets on the port, for one process to listen on. Raises OSError."""
        return [self._bind(family, bound, is_shared=True) for family, bound in self._bound_addresses]

    def close(self) -> None:
        """End the reservation of the port. ``sockets`` still works."""
        self._reserving_sockets.close()

    def _bind(self, family: socket.AddressFamily, local_address: Any, *, is_shared: bool) -> socket.socket:
        sock = socket.socket(family, socket.SOCK_STREAM)
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, is_shared)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, self._ipv6_only)
            sock.bind(local_address)
        except OSError:
            sock.close()
            raise
        return sock
