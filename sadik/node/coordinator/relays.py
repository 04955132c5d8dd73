"""Cross-site write relaying, by which a write crosses a slow link only once.

The coordinator sends the version sets to one replica in the remote site, the *relay*, in a SPREAD message.
The relay merges them, and forwards them to the other replicas of its site in PASSED messages. Every replica
acknowledges directly to the coordinator, as it would for SETS. ``selection.by_relay`` chooses the relays.

If the relay cannot reach a replica, it sends the coordinator a SPREAD reply with that replica's request
number. In that case, or if the link to the relay breaks, the coordinator counts the replica as failed and
stores hints for it (``unanswered.py``).

Delivered hints are shared within a site, too (``share_hints``). They travel as unacknowledged SETS.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

import numpy as np

from sadik.comms.messages import BULK, REPLY, Kind, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.errors import ProtocolError
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import packets, replica
from sadik.members.view import View
from sadik.node.coordinator.pending_batch import PendingBatch, ReplicaRequest
from sadik.node.data.items import HINT, READ_REPAIR, WRITE
from sadik.node.quorums.selection import Relayed

log = logging.getLogger("sadik.coordinator")

MergeSets = Callable[[Sequence[tuple[NodeId, Frame]]], None]
"""A callback that merges the version sets in SETS messages, and acknowledges them to their senders."""


class RelayedSets(Packed, array_like=True, frozen=True):
    """The part of a SPREAD message that the relay forwards to one replica.

    Attributes:
        request: The coordinator's request number, which the replica uses in its acknowledgement.
        positions: The positions of the replica's version sets in the packet, as packed int32.
    """

    node: str
    request: Unsigned
    positions: bytes


class SpreadMessage(Packed, array_like=True, frozen=True):
    """SPREAD: version sets for the receiver, which relays some of them to other nodes."""

    packet: bytes
    others: tuple[RelayedSets, ...]


class PassedMessage(Packed, array_like=True, frozen=True):
    """PASSED: version sets that a relay forwards on behalf of the coordinator ``origin``."""

    origin: str
    packet: bytes


def encode_spread(
    pending: PendingBatch,
    relay: NodeId,
    nodes: Sequence[NodeId],
    packet: bytes,
    others: Sequence[Relayed],
    requests: dict[int, ReplicaRequest],
    peers: Peers,
) -> tuple[bytes, list[int]]:
    """Build a SPREAD message for a relay, and register a request for each replica behind it.

    Args:
        nodes: Maps the node numbers in ``others`` to nodes.
        packet: The encoded version sets for the relay itself, which include those of ``others``.
        requests: The coordinator's outstanding requests, to which this adds.
    Returns:
        The payload, and the numbers of the new requests.
    """
    relayed: list[RelayedSets] = []
    for share, positions in others:
        share_kind, number, _, quorum_mask, index = share
        request, node = peers.next_request(), nodes[number]
        # Only writes to primaries are relayed, so the node replaces no other.
        owner = None
        pending.outstanding += 1
        requests[request] = ReplicaRequest(
            pending, share_kind, node, owner, quorum_mask, index, pending.started_ns, relay
        )
        relayed.append(RelayedSets(node, request, positions))
    return encode(SpreadMessage(packet, tuple(relayed))), [sets_for_node.request for sets_for_node in relayed]


class Relays:
    """Relays version sets to the other replicas of this site, and receives relayed ones.

    Args:
        merge_sets: Merges relayed version sets as if their coordinator had sent them directly.
    """

    def __init__(self, peers: Peers, merge_sets: MergeSets, view: Callable[[], View]) -> None:
        self._view = view
        self._peers = peers
        self._merge_sets = merge_sets
        peers.on_batch(Kind.SPREAD, self._on_spread)
        peers.on_batch(Kind.PASSED, self._on_passed)

    def share_hints(
        self, senders: Sequence[NodeId], batch: columns.Batch, stops: Sequence[int], reasons: Sequence[int]
    ) -> None:
        """Forward hints that another site has just delivered to the other replicas in this site.

        Only version sets that were new to this node are forwarded.

        Args:
            senders, reasons: The sender of each message, and its reason for sending (``data/items.py``).
            batch: The version sets of all messages, after their merge.
            stops: The exclusive end index of each message in ``batch``.
        """
        view = self._view()
        sites = dict(zip(view.nodes, view.sites, strict=True))
        is_new = np.frombuffer(batch.status, np.uint8, batch.count) == replica.MERGED
        # This node's own site has the number 0.
        is_cross_site = [
            reason == HINT and sites.get(node, 0) > 0 for node, reason in zip(senders, reasons, strict=True)
        ]
        is_new &= np.repeat(is_cross_site, np.diff([0, *stops]))
        if not is_new.any():
            return
        partitions = view.partitions_of(batch.count, batch.digests)
        for number, node in enumerate(view.nodes):
            if view.sites[number] or number == view.me or not view.up[number]:
                continue
            wanted = np.zeros(batch.count, np.bool_)
            for span in batch.spans:
                first, stop, bucket = span.first, span.stop, span.bucket
                replicas = view.targets(bucket.properties.n, bucket.name).primaries[partitions[first:stop]]
                wanted[first:stop] = (replicas == number).any(axis=1)
            indices = np.flatnonzero(wanted & is_new).astype(np.int32)
            if len(indices):
                # No reply is awaited. If this is lost, the sender still has its own hints for that replica.
                # With the reason HINT, the receiver would wait for an fsync before its unused reply.
                packet = packets.pass_sets(batch, indices.tobytes(), READ_REPAIR)
                self._peers.send(node, Kind.SETS, self._peers.next_request(), (packet,), BULK)

    def _on_spread(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        """As the relay, forward each replica its version sets, and merge the whole packet locally."""
        local_sets: list[tuple[NodeId, Frame]] = []
        for node, frame in messages:
            try:
                spread = decoded(frame.payload, SpreadMessage)
                batch, _, _, _ = packets.decode_sets([spread.packet])
                others = [
                    (target, packets.pass_sets(batch, target.positions, WRITE)) for target in spread.others
                ]
            except (ProtocolError, ValueError) as error:
                log.warning(
                    "node %s sent a malformed request to relay writes within this site: %s", node, error
                )
                continue
            local_sets.append((node, Frame(Kind.SETS, frame.request, spread.packet)))
            for target, packet in others:
                payload = encode(PassedMessage(node, packet))
                if not self._peers.send(NodeId(target.node), Kind.PASSED, target.request, (payload,)):
                    self._peers.send(node, Kind.SPREAD | REPLY, target.request, (b"",))
        if local_sets:
            self._merge_sets(local_sets)

    def _on_passed(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        """Merge relayed version sets as if their coordinator had sent them, so that the reply goes to it."""
        unwrapped: list[tuple[NodeId, Frame]] = []
        for node, frame in messages:
            try:
                passed = decoded(frame.payload, PassedMessage)
            except ProtocolError as error:
                log.warning("node %s relayed malformed version sets: %s", node, error)
                continue
            unwrapped.append((NodeId(passed.origin), Frame(Kind.SETS, frame.request, passed.packet)))
        if unwrapped:
            self._merge_sets(unwrapped)
