"""Checks the ports of a new node before it writes anything."""

from __future__ import annotations

import asyncio

from sadik.comms.transports import listen, transport_for
from sadik.config import NodeConfig


async def try_ports(config: NodeConfig) -> None:
    """Raise OSError where a port is taken, before a new directory is written.

    Otherwise the failed start would have founded a cluster there, and the next one, even with a seed node,
    would go on with it.
    """
    for address in (*config.listeners.values(), config.http.probe):
        if address is None or (address is config.resp.cluster and config.resp.cluster_is_optional):
            continue
        transport = transport_for(address)(ipv6_only=config.ipv6_only(address))
        server = await listen(transport, address, asyncio.Protocol)
        server.close()
        await server.wait_closed()
