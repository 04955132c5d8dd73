"""A transport for Sadik: Unix sockets, as in ``sadik-node --peer unix:///tmp/n1.sock``."""

import asyncio
import errno
import socket

from sadik.comms.transports import ProtocolFactory, Transport
from sadik.config import Address


class UnixTransport(Transport):
    """Connects the nodes of one machine."""

    has_paths = True

    async def listen(self, address: Address, protocol: ProtocolFactory) -> asyncio.Server:
        # The event loop replaces the file of any socket. That is right only if its node has died.
        with socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            if probe.connect_ex(address.path) in (0, errno.EAGAIN):
                raise OSError(errno.EADDRINUSE, "another process listens there")
        return await asyncio.get_running_loop().create_unix_server(protocol, address.path)

    async def connect(self, address: Address, protocol: ProtocolFactory) -> None:
        await asyncio.get_running_loop().create_unix_connection(protocol, address.path)
