"""The default transport: TCP, for addresses without a scheme and for ``tcp://``."""

from __future__ import annotations

import asyncio
from typing import Final

from sadik.comms.transports import ProtocolFactory, Transport
from sadik.env.ports import open_port
from sadik.settings import Address

BACKLOG: Final = 128


class Tcp(Transport):
    """Opens TCP connections over IPv4 and IPv6."""

    async def listen(self, address: Address, protocol: ProtocolFactory) -> asyncio.Server:
        return await open_port(protocol, address, backlog=BACKLOG, ipv6_only=self.ipv6_only)

    async def connect(self, address: Address, protocol: ProtocolFactory) -> None:
        await self.names.connect(protocol, address)
