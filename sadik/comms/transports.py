"""The plug-in interface for internode transports (entry point group ``sadik.transports``).

A transport only opens byte streams. Sadik runs TLS, authentication, framing and heartbeats on top of each
stream (``streams.py``), so no transport can omit any of them.
"""

from __future__ import annotations

import asyncio
import errno
import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import ClassVar, TypeAlias

from sadik.env.names import HostNames
from sadik.errors import InvalidRequest
from sadik.parts import TRANSPORTS, PartGroup
from sadik.settings import TCP, Address

ProtocolFactory: TypeAlias = Callable[[], asyncio.BaseProtocol]
"""Makes the protocol of one new stream."""


class Transport(ABC):
    """Opens reliable, ordered streams of bytes, in the manner of ``asyncio``.

    The name of its entry point is the scheme of its addresses.

    Attributes:
        has_paths: Its addresses are ``SCHEME:///PATH``, and only this machine reaches them. Otherwise they
            are ``SCHEME://HOST:PORT``.
        names: Connects to hosts by TCP, and is not held up by a slow name server.
        ipv6_only: A listener on ``[::]`` must leave the IPv4 port to another listener of the node.
    """

    has_paths: ClassVar[bool] = False

    def __init__(self, *, names: HostNames | None = None, ipv6_only: bool = False) -> None:
        self.names = names or HostNames()
        self.ipv6_only = ipv6_only

    @abstractmethod
    async def listen(self, address: Address, protocol: ProtocolFactory) -> asyncio.Server:
        """Accept streams at an address, each for a new ``protocol()``.

        Sadik calls ``close`` and ``wait_closed`` of the result. If the port is 0, it also reads the chosen
        port from ``sockets``.

        Raises:
            OSError: The address is taken, or cannot be used.
        """

    @abstractmethod
    async def connect(self, address: Address, protocol: ProtocolFactory) -> None:
        """Open one stream to an address, for a new ``protocol()``. Sadik cancels a call that takes too long.

        Raises:
            OSError: The address cannot be reached.
        """


def transport_named(name: str, transports: PartGroup = TRANSPORTS) -> type[Transport]:
    """The class of an installed transport.

    Raises:
        InvalidRequest: There is none of this name, or its entry point names something else.
    """
    loaded = transports.load(name)
    if not (isinstance(loaded, type) and issubclass(loaded, Transport)) or inspect.isabstract(loaded):
        raise InvalidRequest(
            f"the transport {name!r} must be a subclass of sadik.comms.transports.Transport with the methods "
            "listen and connect"
        )
    return loaded


def transport_for(address: Address, transports: PartGroup = TRANSPORTS) -> type[Transport]:
    """The class of the transport that serves an address.

    Raises:
        InvalidRequest: As ``transport_named``, or the transport takes addresses of the other form.
    """
    transport_class = transport_named(address.scheme, transports)
    if transport_class.has_paths != bool(address.path):
        form = "/PATH" if transport_class.has_paths else "HOST:PORT"
        raise InvalidRequest(
            f"invalid address for transport {address.scheme!r}: expected {address.scheme}://{form}, got "
            f"{address}"
        )
    return transport_class


async def listen(transport: Transport, address: Address, protocol: ProtocolFactory) -> asyncio.Server:
    """Call ``Transport.listen``, and add the address to its OSError. Errors of TCP name it already."""
    try:
        return await transport.listen(address, protocol)
    except OSError as error:
        if address.scheme == TCP:
            raise
        number = error.errno or errno.EADDRNOTAVAIL
        raise OSError(
            number, f"cannot listen on {address}: {error.strerror or error} (see --peer)"
        ) from error
