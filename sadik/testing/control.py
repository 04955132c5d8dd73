"""Runs ``sadik-node`` with a control socket, through which a test partitions the network.

This module runs in the node processes that ``nursery.py`` forks, and ``cluster.py`` holds the other end of
the socket. The node first writes its ``ListenAddresses``. Each line that it then reads is a ``FaultOrder``:
the node closes and refuses the links to the order's hidden nodes, and answers once its membership view
matches the order. It exits when the socket closes.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from sadik.api import process
from sadik.cli import node as program
from sadik.comms.messages import LANES
from sadik.comms.transport import Identity
from sadik.config import NodeConfig
from sadik.ids import NodeId
from sadik.settings import Address
from sadik.testing.orders import FaultOrder, ListenAddresses

_POLL_S: Final = 0.002


def run(arguments: Sequence[str], controlling: socket.socket) -> int:
    """Run ``sadik-node``; returns its exit code."""
    return program.main(arguments, environment={}, run=partial(_run, controlling))


def _run(controlling: socket.socket, config: NodeConfig) -> int:
    tasks = []

    def on_ready(serving: process.Serving) -> None:
        tasks.append(asyncio.get_running_loop().create_task(_serve_orders(serving, controlling)))

    return process.run(config, on_ready)


async def _serve_orders(serving: process.Serving, controlling: socket.socket) -> None:
    try:
        reader, writer = await asyncio.open_unix_connection(sock=controlling)
        addresses = serving.resp_address, serving.http_address, serving.peer_address
        listening = ListenAddresses(*map(str, (*addresses, serving.resp_cluster_address)))
        writer.write(msgspec.json.encode(listening) + b"\n")
        peer_filter = _PeerFilter(serving)
        while line := await reader.readline():
            await peer_filter.limit(msgspec.json.decode(line, type=FaultOrder))
            writer.write(b"\n")
    finally:
        os.kill(os.getpid(), signal.SIGKILL)


class _PeerFilter:
    """Hides some peers from a node, by closing and refusing their links."""

    def __init__(self, serving: process.Serving) -> None:
        self._node = serving.node
        self._me = NodeId(self._node.identity.node_id)
        self._admission = self._node.peers.admission
        self._node.peers.admission = self._admit
        self._hidden: frozenset[str] = frozenset()

    def _admit(self, identity: Identity) -> str:
        return (
            "the test has partitioned the two nodes"
            if identity.node in self._hidden
            else self._admission(identity)
        )

    async def limit(self, order: FaultOrder) -> None:
        """Apply an order, and wait until the node's links and view match it."""
        node, transport = self._node, self._node.transport
        self._hidden = order.hidden
        for other in node.members.present() - {self._me}:
            if other in self._hidden:
                transport.forget(other)
            elif (
                other in order.sees
                and not transport.is_up(other)
                and (member := node.members.member(other))
                and member.peer
            ):
                # Forgetting the peer resets the backoff, so the node dials at once.
                transport.forget(other)
                transport.connect(other, Address.parse_peer(member.peer))
        # Poll, because some of the conditions have no event.
        while not self._matches(order):  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)

    def _matches(self, order: FaultOrder) -> bool:
        node, view = self._node, self._node.members.view
        up = {name for name, is_up in zip(view.nodes, view.up, strict=True) if is_up}
        return (
            all(node.transport.is_up(NodeId(other), lane) for other in order.sees for lane in LANES)
            and up <= {*order.sees, self._me}
            and (not order.serves or (view.layout.is_settled and node.readiness.ready()))
        )
