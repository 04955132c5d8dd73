"""Sends version sets to a replica for hinted handoff, anti-entropy, read repair and bucket conversions.

A *push* is one REPAIRS call on the bulk lane, the connection that carries background traffic. The receiver
(``node/replica/service.py``) merges the version sets. Its reply has a status byte for each of them, or is
empty if all were stored. A packet that it cannot decode gets a single status.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from sadik.comms.messages import BULK, Kind
from sadik.comms.peers import Peers
from sadik.errors import InvalidRequest, SadikError, Unavailable
from sadik.ids import NodeId
from sadik.kernels import replica, versions
from sadik.members.view import View
from sadik.node.data.items import EXCHANGE, HINT, READ_REPAIR, Item, encode_items
from sadik.node.repair.anti_entropy import messages as messages

REASONS: Final = {"hint": HINT, "exchange": EXCHANGE, "read": READ_REPAIR, "conversion": EXCHANGE}
"""The code in the packet header for each reason for a push."""
TIMEOUT_MS: Final = {"hint": 60_000, "exchange": 5_000, "read": 5_000, "conversion": 60_000}
"""The time-out of a push for each reason. A push of hints waits for a sync."""
STORED: Final = 0
"""The status of a push for a version set that the receiver has merged, or had already."""


def is_accepted(status: int) -> bool:
    """Return True if a merge has stored a version set, or had it already. Any other status is a refusal."""
    return status in (replica.MERGED, replica.KNOWN)


def as_push_statuses(merge_statuses: Iterable[int]) -> bytes:
    """Convert the statuses of a merge to those of a push, in which all accepted version sets are STORED."""
    return bytes(STORED if is_accepted(status) else status for status in merge_statuses)


@contextmanager
def peer_errors_as_unavailable() -> Iterator[None]:
    """Wrap a call to a peer, so that the peer's ``StorageError`` is not mistaken for a local one."""
    try:
        yield
    except SadikError as error:
        raise Unavailable(str(error)) from error


async def push(peers: Peers, node: NodeId, items: Sequence[Item], reason: str) -> bytes:
    """Send version sets to a replica. Returns a status for each: STORED, or why it was refused.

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
    if len(payload) != len(items):
        return bytes((replica.INVALID,)) * len(items)
    return as_push_statuses(payload)


def send_without_reply(peers: Peers, nodes: Sequence[NodeId], item: Item) -> None:
    """Send a version set to the connected ones of ``nodes``, without waiting for a reply.

    Links are FIFO, so it arrives before any reply that this node sends later.
    """
    packet = encode_items([item], READ_REPAIR)
    for node in nodes:
        peers.send(node, Kind.SETS, peers.next_request(), (packet,))


async def push_hints(peers: Peers, view: View, node: NodeId, items: Sequence[Item]) -> bytes:
    """Push hints, and return their statuses as ``push`` does.

    A node in another site is first asked which of them it already has (``Same``), which saves WAN traffic.
    """
    # Site number 0 is this node's own site.
    if node not in view.nodes or not view.sites[view.nodes.index(node)]:
        return await push(peers, node, items, "hint")
    digests = b"".join([digest for digest, _, _ in items])
    fingerprints = [versions.fingerprint(digest, version_set) for digest, _, version_set in items]
    request = messages.Same(view.layout.mark, digests, messages.pack(fingerprints, messages.UINT64))

    async def call(payload: bytes) -> bytes:
        return await peers.call(node, Kind.EXCHANGE, payload, timeout_ms=TIMEOUT_MS["hint"], lane=BULK)

    try:
        flags = (await messages.ask(call, request, messages.Flags)).flags
    except Unavailable:
        # The peer has another layout or does not answer. This request only saves traffic, so push all.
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
