"""A load balancer: takes connections, and passes each on to the next node."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import cycle
from typing import cast

from sadik.settings import Address


async def balance(own: Address, nodes: Sequence[Address]) -> None:
    """Listen on ``own``, and forward new connections to the nodes in turn, until the process ends."""
    turns = cycle(nodes)
    loop = asyncio.get_running_loop()
    await loop.create_server(lambda: _ClientSide(next(turns)), own.host, own.port)


class _ProxySide(asyncio.Protocol):
    """One side of a forwarded connection. It passes all received bytes to the other side."""

    def __init__(self) -> None:
        self.transport: asyncio.Transport | None = None
        self.other: _ProxySide | None = None
        self._buffered = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.send(b"")

    def data_received(self, data: bytes) -> None:
        assert self.other is not None
        self.other.send(data)

    def send(self, data: bytes) -> None:
        """Send now, or as soon as there is a connection."""
        self._buffered += data
        if self.transport is not None and self._buffered:
            self.transport.write(self._buffered)
            self._buffered = b""

    def connection_lost(self, error: Exception | None) -> None:
        if self.other is not None and self.other.transport is not None:
            self.other.transport.close()


class _ClientSide(_ProxySide):
    """The side that faces the client. It opens the connection to the node."""

    def __init__(self, node: Address) -> None:
        super().__init__()
        self.other = _ProxySide()
        self.other.other = self
        self._node = node

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._opening = asyncio.ensure_future(self._open())

    async def _open(self) -> None:
        assert self.other is not None
        back = self.other
        try:
            await asyncio.get_running_loop().create_connection(lambda: back, self._node.host, self._node.port)
        except OSError:
            self.connection_lost(None)
            if self.transport is not None:
                self.transport.close()
