"""Checks the ports of a new node before it writes anything."""

from __future__ import annotations

import asyncio

from sadik.comms.transports import listen, transport_for
from sadik.config import NodeConfig


async def try_ports(config: NodeConfig) -> None:
    """Raise OSError if one of the configured ports is in use. Runs before a new data directory is written.

    Otherwise the failed start would already have bootstrapped a new cluster in that directory, and the next
    start would continue with that cluster even if it were given a seed node.
    """
    for address in (*config.listeners.values(), config.http.probe):
        if address is None or (address is config.resp.cluster and config.resp.cluster_is_optional):
            continue
        transport = transport_for(address)(ipv6_only=config.ipv6_only(address))
        server = await listen(transport, address, asyncio.Protocol)
        server.close()
        await server.wait_closed()
