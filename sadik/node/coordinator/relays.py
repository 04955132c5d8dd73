"""Writes cross a slow link once. One replica in the other site gets them, and passes them on.

Each replica answers the coordinator itself. If a part cannot be passed on, or the relay is lost, the
coordinator counts no answer and keeps hints.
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
from sadik.node.coordinator.flight import Flight, ReplicaRequest
from sadik.node.data.items import HINT, READ_REPAIR, WRITE
from sadik.node.quorums.selection import Relayed

log = logging.getLogger("sadik.coordinator")

Sets = Callable[[Sequence[tuple[NodeId, Frame]]], None]
"""Merges the version sets that some nodes have sent, and answers these nodes."""


class RelayedSets(Packed, array_like=True, frozen=True):
    """The sets that a relay passes on to one node, as int32 indices into its packet, with a request id."""

    node: str
    request: Unsigned
    places: bytes


class RelayRequest(Packed, array_like=True, frozen=True):
    """SPREAD: version sets for the receiver, which relays some of them to other nodes."""

    packet: bytes
    others: tuple[RelayedSets, ...]


class Passed(Packed, array_like=True, frozen=True):
    """PASSED: version sets that a relay passes on for the coordinator ``origin``."""

    origin: str
    packet: bytes


def pass_on(
    flight: Flight,
    node: NodeId,
    nodes: Sequence[NodeId],
    packet: bytes,
    others: Sequence[Relayed],
    asked: dict[int, ReplicaRequest],
    peers: Peers,
) -> tuple[bytes, list[int]]:
    """The payload for a node that passes a part of its packet on to others, and their requests."""
    passing: list[RelayedSets] = []
    for (what, number, _, sets, index), places in others:
        request = peers.next_request()
        flight.open += 1
        asked[request] = ReplicaRequest(
            flight, what, nodes[number], None, sets, index, flight.started_ns, node
        )
        passing.append(RelayedSets(nodes[number], request, places))
    return encode(RelayRequest(packet, tuple(passing))), [one.request for one in passing]


class Relays:
    """Relays version sets to the other replicas of this site, and receives relayed ones.

    Args:
        take: Merges sets that came by way of another node, as if their coordinator had sent them.
    """

    def __init__(self, peers: Peers, take: Sets, view: Callable[[], View]) -> None:
        self._view = view
        self._peers = peers
        self._take = take
        peers.on_batch(Kind.SPREAD, self._on_spread)
        peers.on_batch(Kind.PASSED, self._on_passed)

    def share_hints(
        self, senders: Sequence[NodeId], batch: columns.Batch, stops: Sequence[int], reasons: Sequence[int]
    ) -> None:
        """Pass the hints that another site has just delivered on to the other replicas in this site.

        Args:
            batch: All sets that were merged here. Each of ``stops`` ends the sets of one sender.
        """
        view = self._view()
        sites = dict(zip(view.nodes, view.sites, strict=True))
        is_new = np.frombuffer(batch.status, np.uint8, batch.count) == replica.MERGED
        is_far = [
            reason == HINT and sites.get(node, 0) > 0 for node, reason in zip(senders, reasons, strict=True)
        ]
        is_new &= np.repeat(is_far, np.diff([0, *stops]))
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
            chosen = np.flatnonzero(wanted & is_new).astype(np.int32)
            if len(chosen):
                # The packet may be lost with its link. The sender still keeps its own hints for that replica.
                packet = packets.pass_sets(batch, chosen.tobytes(), READ_REPAIR)
                self._peers.send(node, Kind.SETS, self._peers.next_request(), (packet,), BULK)

    def _on_spread(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        own: list[tuple[NodeId, Frame]] = []
        for node, frame in messages:
            try:
                spread = decoded(frame.payload, RelayRequest)
                batch, _, _, _ = packets.decode_sets([spread.packet])
                others = [(one, packets.pass_sets(batch, one.places, WRITE)) for one in spread.others]
            except (ProtocolError, ValueError) as error:
                log.warning("node %s sent malformed sets for this site: %s", node, error)
                continue
            own.append((node, Frame(Kind.SETS, frame.request, spread.packet)))
            for one, packet in others:
                payload = encode(Passed(node, packet))
                if not self._peers.send(NodeId(one.node), Kind.PASSED, one.request, (payload,)):
                    self._peers.send(node, Kind.SPREAD | REPLY, one.request, (b"",))
        if own:
            self._take(own)

    def _on_passed(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        found: list[tuple[NodeId, Frame]] = []
        for node, frame in messages:
            try:
                passed = decoded(frame.payload, Passed)
            except ProtocolError as error:
                log.warning("node %s passed on malformed sets: %s", node, error)
                continue
            found.append((NodeId(passed.origin), Frame(Kind.SETS, frame.request, passed.packet)))
        if found:
            self._take(found)
