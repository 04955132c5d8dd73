"""The node that runs a command in a plain bucket. The choice for each partition is made once for all routes.

This module is compiled (``routes.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.errors import Misrouted
from sadik.features.transactions import interface
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.members.view import NOBODY
from sadik.node.buckets.facts import Bucket
from sadik.node.buckets.properties import are_updates_anywhere
from sadik.node.coordinator.batches import Batches
from sadik.node.coordinator.routing import Routes, Routing
from sadik.node.quorums.options import RequestOptions

_BUCKETS_MAX: Final = 256
"""The cache of routes is cleared once it holds this many buckets."""
_CHANGING: Final = "the coordinator of the key is changing; nothing was done, try again"
# The compiled module keeps these numbers where no lookup is needed.
_ANY_NODE: Final = interface.ANY_NODE
_REPLICA: Final = interface.REPLICA
_LIST_READER: Final = interface.LIST_READER
_COORDINATOR: Final = interface.COORDINATOR
_ONE_NODE: Final = interface.ONE_NODE


class BucketRoutes:
    """The routes of one bucket. They hold while the bucket's properties and the node's routes do.

    Attributes:
        nodes: By partition and need, the nodes that are chosen so far.
        waits: By partition, whether updates must wait; empty if none must.
        single_need: The least need for which all nodes choose the same coordinator.
        is_far: A key's coordinator may be in another site than its nearest replica.
        is_elsewhere, is_relayed: By partition, whether this node is no primary in a site that serves it, and
            ``Serving.is_relayed``. Both are empty in a cluster with one site.
    """

    def __init__(self, bucket: Bucket, routes: Routes) -> None:
        view, scope, serving = routes.view, routes.of(bucket), routes.serving(bucket)
        self.bucket, self.properties, self.routes = bucket, bucket.properties, routes
        self.name, self.r = bucket.name, bucket.properties.r
        self.is_alone = view.alone
        self.is_far = serving is not None and serving.sites is None
        self.is_elsewhere: list[bool] = []
        self.is_relayed: list[bool] = []
        if serving is not None:
            is_primary = (view.targets(bucket.properties.n, bucket.name).primaries == view.me).any(axis=1)
            self.is_elsewhere = (~is_primary | (serving.sites is not None and serving.sites != 0)).tolist()
            self.is_relayed = serving.is_relayed.tolist()
        self.shift = 16 - view.partition_bits
        self.nodes: dict[int, NodeId | None] = {}
        choice = scope.choice
        may_wait = bool(
            scope.earlier or scope.holds_updates or choice.missing or scope.indirect or choice.lags
        )
        self.waits: list[bool] = routes.updaters(bucket).waits.tolist() if may_wait else []
        self.single_need = _ONE_NODE if are_updates_anywhere(bucket.properties) else _COORDINATOR


class RouteCache:
    """Remembers the choices of ``Routing``."""

    def __init__(self, batches: Batches, routing: Routing) -> None:
        self._batches = batches
        self._routing = routing
        self._by_bucket: dict[bytes, BucketRoutes] = {}
        self._last: BucketRoutes | None = None

    def route(
        self, bucket: Bucket, key: bytes, need: int, options: RequestOptions, is_sent: bool
    ) -> NodeId | None:
        """The node that runs a command on a key (``Replication.route``), from the cache if possible."""
        if need < _ANY_NODE or (need == _ANY_NODE and not self._batches.has_sites):
            return None
        known, is_astray = self._routes_of(bucket), False
        if known.is_elsewhere:
            partition = _partition_of(known, key)
            is_astray = known.is_elsewhere[partition]
            if (
                is_astray
                and need >= _REPLICA
                and self._batches.quorums.standing_in
                and not known.properties.home
            ):
                # The other site takes the command for one of its own clients.
                self._batches.quorums.note_write(known.name)
            if known.is_relayed[partition]:
                need = max(need, known.single_need)
            elif is_astray and not known.is_far:
                need = max(need, _REPLICA)
        is_single = need >= known.single_need
        # A command is forwarded again only to the site that serves it, or if it is an update. It goes to an
        # earlier site or primary, or by a later view, so it never runs in a circle.
        if known.is_alone or need == _ANY_NODE or (is_sent and not (is_single or is_astray)):
            return None
        if need == _LIST_READER and (known.is_far or (options.r or known.r) == 1):
            # These readers want no hop to another node, which may be far away.
            need = _REPLICA
        partition = _partition_of(known, key)
        node = self._node_of(known, key, partition, need)
        if is_single and known.waits and known.waits[partition]:
            relay = int(known.routes.updaters(bucket).relays[partition])
            if is_sent or relay == NOBODY:
                raise Misrouted(_CHANGING)
            return known.routes.view.nodes[relay]
        if is_sent and node is not None and node in known.routes.disagreeing:
            raise Misrouted(_CHANGING)
        return node

    def coordinator(self, bucket: Bucket, key: bytes) -> NodeId | None:
        """The coordinator of a key, even if its updates must wait."""
        known = self._routes_of(bucket)
        return None if known.is_alone else self._node_of(known, key, _partition_of(known, key), _COORDINATOR)

    def _node_of(self, known: BucketRoutes, key: bytes, partition: int, need: int) -> NodeId | None:
        number = partition << 3 | need
        if number in known.nodes:
            return known.nodes[number]
        if need == _REPLICA:
            node = self._routing.holder(known.name, key)
        else:
            node = self._routing.route(known.name, key, single=need == _ONE_NODE)
        known.nodes[number] = node
        return node

    def _routes_of(self, bucket: Bucket) -> BucketRoutes:
        known, routes = self._last, self._batches.routes
        if known is None or known.bucket is not bucket:
            known = self._by_bucket.get(bucket.name)
        if known is None or known.routes is not routes or known.properties is not bucket.properties:
            if len(self._by_bucket) >= _BUCKETS_MAX:
                self._by_bucket.clear()
            known = self._by_bucket[bucket.name] = BucketRoutes(bucket, routes)
        self._last = known
        return known


def _partition_of(known: BucketRoutes, key: bytes) -> int:
    bucket = known.bucket
    place = digest.name_digest(digest.address_name(known.name, key), bucket.rule, bucket.hasher)
    return (place[0] << 8 | place[1]) >> known.shift
