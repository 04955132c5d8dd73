"""The Redis Cluster port: discovers each node's address for it, and caches the current slot maps.

A node with such a port asks each other node for its address (CLUSTER_PORT) when their link comes up. The
address is not part of the gossiped member table: nodes of earlier versions would drop it there, and the
tables would never converge.

A slot map (``slot_map.py``) contains only addresses that lead the client to the right node. So a node reveals
a loopback address only to nodes on its own machine, and an address that two nodes share is left out. Other
nodes serve their slots.

A node that shuts down withdraws its address before it closes the port.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

import numpy as np

from sadik.api.resp.cluster.slot_map import Master, SlotMap, id_of
from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import DATA, Kind, Packed
from sadik.comms.peers import Peers
from sadik.comms.standing import StandingRequest
from sadik.comms.transport import Identity, LinkStatistics
from sadik.env.clock import Clock
from sadik.errors import InvalidRequest
from sadik.features.consistent.service import StrongService
from sadik.ids import NodeId
from sadik.members.view import View
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.routing_inputs import RoutingRule
from sadik.settings import Address

_ASK_MS: Final = 1000
_TELL_MS: Final = 500
_MAP_SETTLE_NS: Final = 1_000_000_000
"""Time after a change in which other nodes may still have the earlier map."""
_MAPS_MAX: Final = 32
"""The most maps that are cached. Buckets with different N have different maps."""


class ClusterLink(NamedTuple):
    """A link to another node, for CLUSTER LINKS."""

    id: str
    since_ms: int
    queued_bytes: int


class _PortRequest(Packed, array_like=True, frozen=True):
    """The payload of CLUSTER_PORT.

    Attributes:
        machine: The sender's machine, from ``machine_of``.
        is_withdrawn: The sender closes its port, and needs no answer.
    """

    machine: str = ""
    is_withdrawn: bool = False


def machine_of(peer: Address) -> str:
    """The name of a node's machine, from its peer address. Empty for a loopback address."""
    return "" if peer.is_loopback else peer.host.lower()


class ClusterPort:
    """Tracks the Redis Cluster addresses of all nodes, and builds each slot map once per change.

    Attributes:
        address: The address at which clients reach this node; None without such a port. A wildcard host is
            replaced by the host that the client has connected to.
        is_local: Only clients on this machine reach the address.
    """

    def __init__(
        self, batches: BatchCoordinator, buckets: BucketRegistry, strong: StrongService, clock: Clock
    ) -> None:
        self.address: Address | None = None
        self.is_local = False
        self._machine = ""
        self._batches = batches
        self._buckets = buckets
        self._strong = strong
        self._clock = clock
        self._cluster_id = ""
        self._endpoint: Endpoint[_PortRequest, bytes] | None = None
        self._statistics: Callable[[], list[LinkStatistics]] = list
        self._others: dict[NodeId, Address] = {}
        self._linked_ms: dict[NodeId, int] = {}
        self._withdrawn: set[NodeId] = set()
        self._asking: StandingRequest[_PortRequest, bytes] | None = None
        self._maps: dict[tuple[RoutingRule, str, int | None, bytes], SlotMap] = {}
        self._view: View | None = None
        self._degraded: object = None
        self._changed_ns = 0
        self._is_withdrawn = False

    def announce(self, listener: Address, peer: Address, advertised: Address | None = None) -> None:
        """Put this node into the maps. Call this before there are any links.

        Args:
            listener: Has the host as it was given, because a certificate may have a name and no address.
            peer: Where other nodes reach this one.
            advertised: Where clients reach the listener, if the operator has said so.
        """
        self._machine = machine_of(peer)
        if listener.is_everywhere and self._machine:
            listener = Address(peer.host, listener.port)
        self.address = advertised or listener
        self.is_local = advertised is None and listener.is_loopback

    # Maps.

    def map_of(self, bucket: bytes, host: str) -> SlotMap:
        """The present map of a bucket, for a client that has reached this node at ``host``."""
        self.drop_stale_maps()
        view, me = self._batches.view, self._batches.node
        routes = self._batches.routes.for_bucket(known := self._buckets.get(bucket))
        properties, rule = known.properties, routes.inputs.rule(known)
        targets, ranks = rule.targets, np.array(rule.ranks)
        partition = (properties.partition or 0) if properties.together else None
        strong_bucket = self._strong.buckets.get(bucket)
        order = None if strong_bucket is None else strong_bucket.leader_order.numbers
        cache_key = (
            rule._replace(sole_coordinator=None),
            host,
            partition,
            b"" if strong_bucket is None else strong_bucket.leader_order.cache_key,
        )
        slot_map = self._maps.get(cache_key)
        if slot_map is None:
            masters = {
                node: Master(node, self.id_of(node), address)
                for node, address in self._addresses_for(host).items()
            }
            if rule.has_home:
                order = np.take_along_axis(
                    targets.primaries, ranks[targets.primaries].argsort(kind="stable"), 1
                )
            elif rule.is_local:
                # A client must not learn of another site, whose map would lead it there.
                here = {me, *(node for node, site in zip(view.nodes, view.sites, strict=True) if not site)}
                masters = {node: master for node, master in masters.items() if node in here}
            if len(self._maps) >= _MAPS_MAX:
                self._maps.clear()
            slot_map = SlotMap(view, targets, me, masters, routes.inputs.demoted, partition, order)
            self._maps[cache_key] = slot_map
        return slot_map

    def _addresses_for(self, host: str) -> dict[NodeId, Address]:
        """The addresses for a client that has reached this node at ``host``."""
        assert self.address is not None, "only clients of the Redis Cluster port request a slot map"
        me = self._batches.node
        addresses = {
            node: Address(host, address.port) if address.is_everywhere else address
            for node, address in (self._others | {me: self.address}).items()
        }
        counts = Counter(addresses.values())
        is_near = addresses[me].is_loopback or Address(host, 0).is_loopback
        return {
            node: address
            for node, address in addresses.items()
            if node == me or (counts[address] == 1 and (is_near or not address.is_loopback))
        }

    def drop_stale_maps(self) -> None:
        """Drop the cached maps if the view or the set of demoted nodes has changed."""
        routes = self._batches.routes
        degraded = routes.inputs.demoted, (routes.site_routes or routes).inputs.demoted
        if routes.view is not self._view or degraded != self._degraded:
            self._view, self._degraded = routes.view, degraded
            self._on_change()

    def is_map_settled(self) -> bool:
        """True if the map has not changed for ``_MAP_SETTLE_NS``. The other nodes then have the same map."""
        self.drop_stale_maps()
        return self._clock.monotonic_ns() - self._changed_ns >= _MAP_SETTLE_NS

    def _on_change(self) -> None:
        self._maps.clear()
        self._changed_ns = self._clock.monotonic_ns()

    def id_of(self, node: NodeId) -> str:
        """The id of a node in Redis Cluster."""
        return id_of(self._cluster_id, node)

    def links(self) -> list[ClusterLink]:
        """The links to other nodes that carry requests."""
        return [
            ClusterLink(self.id_of(link.node), self._linked_ms[link.node], link.queued_bytes)
            for link in self._statistics()
            if link.lane == DATA and link.node in self._linked_ms
        ]

    # Other nodes.

    def connect(self, cluster_id: str, peers: Peers, statistics: Callable[[], list[LinkStatistics]]) -> None:
        """Exchange addresses with the other nodes. Call this before there are any links."""
        self._cluster_id, self._statistics = cluster_id, statistics
        peers.watch(self._on_link_up, self._on_link_down)
        self._endpoint = Endpoint(
            peers,
            Kind.CLUSTER_PORT,
            _PortRequest,
            bytes,
            self._answer,
            timeout_ms=_ASK_MS,
        )
        self._asking = StandingRequest(peers, self._endpoint, self._request_for, self._on_address)

    def _answer(self, node: NodeId, request: _PortRequest) -> bytes:
        if request.is_withdrawn:
            self._withdrawn.add(node)
            self._forget(node)
        is_other_machine = len({request.machine, self._machine} - {""}) > 1
        return (
            b""
            if self._is_withdrawn or (self.is_local and is_other_machine)
            else str(self.address or "").encode()
        )

    async def withdraw(self) -> None:
        """Remove this node from the maps of all other nodes. Waits only briefly for a node that hangs."""
        self._is_withdrawn = True
        if self._endpoint is not None:
            await self._endpoint.ask_all(
                self._linked_ms, _PortRequest(is_withdrawn=True), timeout_ms=_TELL_MS
            )

    def stop(self) -> None:
        """Send no further requests to other nodes."""
        self._endpoint = None
        if self._asking is not None:
            self._asking.stop()

    def _on_link_up(self, identity: Identity) -> None:
        # A node without an identity record has another cluster id, and may only ask to join.
        if self.address is not None and identity.cluster_id == self._cluster_id:
            self._on_link_down(identity.node, "")
            self._linked_ms[identity.node] = self._clock.wall_ms()

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self._linked_ms.pop(node, None)
        self._withdrawn.discard(node)
        self._forget(node)

    def _forget(self, node: NodeId) -> None:
        """Take a node out of the maps."""
        if self._others.pop(node, None) is not None:
            self._on_change()

    def _request_for(self, node: NodeId) -> _PortRequest | None:
        return _PortRequest(self._machine) if node in self._linked_ms else None

    def _on_address(self, node: NodeId, request: _PortRequest, outcome: bytes | Exception) -> None:
        # A node replies with an empty address if it has no port that this node's clients can reach.
        if isinstance(outcome, bytes) and node not in self._withdrawn:
            with suppress(InvalidRequest):
                self._others[node] = Address.parse(outcome.decode("latin-1"))
                self._on_change()
