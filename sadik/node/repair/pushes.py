"""Sends version sets to a replica for hinted handoff, anti-entropy and bucket conversions.

A *push* is one REPAIRS call on the bulk lane, the connection that carries background traffic. The receiver
(``node/replica/service.py``) merges the version sets. Its reply has a status byte for each of them, or is
empty if all were stored.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sadik.comms.messages import BULK, Kind
from sadik.comms.peers import Peers
from sadik.errors import InvalidRequest, Unavailable
from sadik.ids import NodeId
from sadik.kernels import replica, versions
from sadik.members.view import View
from sadik.node.data.items import EXCHANGE, HINT, READ_REPAIR, Item, encode_items
from sadik.node.repair.anti_entropy import messages as messages

REASONS: Final = {"hint": HINT, "exchange": EXCHANGE, "conversion": EXCHANGE}
"""The code in the packet header for each reason for a push."""
TIMEOUT_MS: Final = {"hint": 60_000, "exchange": 5_000, "conversion": 60_000}
"""The time-out of a push for each reason. A push of hints waits for a sync."""


async def push(peers: Peers, node: NodeId, items: Sequence[Item], reason: str) -> bytes:
    """Send version sets to a replica. Returns a status for each: 0 if the replica has stored it.

    Raises:
        InvalidRequest: Nothing to send.
        Overloaded, Unavailable: Not sent, or not answered.
    """
    if not items:
        raise InvalidRequest("cannot push an empty list of records")
    packet = encode_items(items, REASONS[reason])
    payload = await peers.call(node, Kind.REPAIRS, packet, timeout_ms=TIMEOUT_MS[reason], lane=BULK)
    if not payload:
        return bytes(len(items))
    statuses = payload if len(payload) == len(items) else bytes((replica.INVALID,)) * len(items)
    # A set that the replica already had (KNOWN) counts as stored.
    return bytes(0 if status <= replica.KNOWN else status for status in statuses)


def send_without_reply(peers: Peers, nodes: Sequence[NodeId], item: Item) -> None:
    """Send a version set to the connected ones of ``nodes``, without waiting for a reply.

    Links are FIFO, so it arrives before any reply that this node sends later.
    """
    packet = encode_items([item], READ_REPAIR)
    for node in nodes:
        peers.send(node, Kind.SETS, peers.next_request(), (packet,))


async def push_missed(peers: Peers, view: View, node: NodeId, items: Sequence[Item]) -> bytes:
    """Push hints, and return their statuses as ``push`` does.

    A node in another site is first asked which of them it already has (``Same``), which saves WAN traffic.
    """
    # Site number 0 is this node's own site.
    if node not in view.nodes or not view.sites[view.nodes.index(node)]:
        return await push(peers, node, items, "hint")
    digests, fingerprints = (
        b"".join([key for key, _, _ in items]),
        [versions.fingerprint(k, s) for k, _, s in items],
    )
    request = messages.Same(view.layout.mark, digests, messages.pack(fingerprints, 8))

    async def call(payload: bytes) -> bytes:
        return await peers.call(node, Kind.EXCHANGE, payload, timeout_ms=TIMEOUT_MS["hint"], lane=BULK)

    try:
        flags = (await messages.ask(call, request, messages.Flags)).flags
    except Unavailable:
        # The peer has another layout or does not answer. The question only saves traffic, so push all.
        flags = b""
    # The peer syncs before it answers, so an equal key is as durable there as a pushed one. The reply may
    # cover only the first keys, and the others are pushed.
    lacking = [index for index in range(len(items)) if flags[index : index + 1] != bytes((messages.EQUAL,))]
    statuses = bytearray(len(items))
    if lacking:
        pushed = await push(peers, node, [items[index] for index in lacking], "hint")
        for position, status in zip(lacking, pushed, strict=True):
            statuses[position] = status
    return bytes(statuses)
