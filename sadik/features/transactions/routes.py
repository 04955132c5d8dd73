"""Chooses the node that runs a command in an eventually consistent bucket, for ``quorum.py``.

The choice depends on the key's partition and the command's *need* (``interface.py``). It is cached until the
node's routes or the bucket's properties change.

This module is compiled (``routes.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.errors import Misrouted
from sadik.features.transactions import interface
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.members.view import NO_NODE
from sadik.node.buckets.bucket import Bucket
from sadik.node.buckets.properties import are_updates_anywhere
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.routing import Routes, Routing
from sadik.node.quorums.options import RequestOptions

_BUCKETS_MAX: Final = 256
"""The cache of routes is cleared once it holds this many buckets."""
_CHANGING: Final = "the coordinator of the key is changing; nothing was done, try again"
# Local copies of these constants, which the compiled module reads without an attribute lookup.
_ANY_NODE: Final = interface.ANY_NODE
_REPLICA: Final = interface.REPLICA
_LIST_READER: Final = interface.LIST_READER
_COORDINATOR: Final = interface.COORDINATOR
_ONE_NODE: Final = interface.ONE_NODE


class BucketRoutes:
    """The cached routes of one bucket, valid until its properties or the node's routes change.

    Attributes:
        nodes: The nodes chosen so far, by ``partition << 3 | need``.
        waits: By partition, whether updates must wait for a coordinator failover; empty if none must.
        single_need: The lowest need for which all nodes choose the same coordinator.
        is_cross_site: A key's coordinator may be in a different site than its nearest replica.
        is_elsewhere: By partition, whether this node is not a primary in a site that serves the partition.
        is_relayed: By partition, whether broken links cut this node off from a quorum, so that all commands
            are routed like updates. Both lists are empty in a cluster with one site.
    """

    def __init__(self, bucket: Bucket, routes: Routes) -> None:
        view, scope, serving = routes.view, routes.for_bucket(bucket), routes.serving(bucket)
        self.bucket, self.properties, self.routes = bucket, bucket.properties, routes
        self.name, self.r = bucket.name, bucket.properties.r
        self.is_alone = view.alone
        self.is_cross_site = serving is not None and serving.sites is None
        self.is_elsewhere: list[bool] = []
        self.is_relayed: list[bool] = []
        if serving is not None:
            is_primary = (view.targets(bucket.properties.n, bucket.name).primaries == view.me).any(axis=1)
            # ``serving.sites`` has the site that serves each partition, or is None if any site may. Site 0 is
            # this node's own.
            self.is_elsewhere = (~is_primary | (serving.sites is not None and serving.sites != 0)).tolist()
            self.is_relayed = serving.is_relayed.tolist()
        # A partition is the leading bits of a digest, of which ``_partition_of`` takes the first 16.
        self.shift = 16 - view.partition_bits
        self.nodes: dict[int, NodeId | None] = {}
        choice = scope.inputs
        # The table of waits is computed only if something can make an update wait: a change of coordinators
        # that not all nodes have confirmed (``earlier``), this node's own coming demotion, a node that is
        # down but not demoted yet (``missing``), a broken link (``indirect``), or a site with stale replicas.
        may_wait = bool(
            scope.earlier or scope.holds_updates or choice.missing or scope.indirect or choice.lags
        )
        self.waits: list[bool] = routes.update_coordinators(bucket).waits.tolist() if may_wait else []
        self.single_need = _ONE_NODE if are_updates_anywhere(bucket.properties) else _COORDINATOR


class RouteCache:
    """Caches the choices of ``Routing``."""

    def __init__(self, batches: BatchCoordinator, routing: Routing) -> None:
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
        cached, is_elsewhere = self._routes_of(bucket), False
        # The list is empty in a cluster with one site.
        if cached.is_elsewhere:
            partition = _partition_of(cached, key)
            is_elsewhere = cached.is_elsewhere[partition]
            if (
                is_elsewhere
                and need >= _REPLICA
                and self._batches.quorums.failover_buckets
                and not cached.properties.home
            ):
                # A write that a fallback site serves must be reported, so that the bypassed replicas are
                # marked as stale. Do that here, because the other site treats the command as one from its own
                # clients.
                self._batches.quorums.note_write(cached.name)
            # Raise the need if this node cannot do the job: it cannot reach a quorum, or only another site
            # may serve the key. Even a read of single records is then forwarded.
            if cached.is_relayed[partition]:
                need = max(need, cached.single_need)
            elif is_elsewhere and not cached.is_cross_site:
                need = max(need, _REPLICA)
        is_single = need >= cached.single_need
        # A forwarded command is forwarded again only to the site that serves it, or if it is an update. Each
        # hop goes to an earlier site or primary, or follows a newer view, so there are no forwarding loops.
        if cached.is_alone or need == _ANY_NODE or (is_sent and not (is_single or is_elsewhere)):
            return None
        if need == _LIST_READER and (cached.is_cross_site or (options.r or cached.r) == 1):
            # These reads avoid the hop to the coordinator, which may be in a remote site.
            need = _REPLICA
        partition = _partition_of(cached, key)
        node = self._node_of(cached, key, partition, need)
        if is_single and cached.waits and cached.waits[partition]:
            # This node cannot coordinate now, but may know a node through which the update can be relayed.
            relay = int(cached.routes.update_coordinators(bucket).relays[partition])
            if is_sent or relay == NO_NODE:
                raise Misrouted(_CHANGING)
            return cached.routes.view.nodes[relay]
        if is_sent and node is not None and node in cached.routes.disagreeing:
            # That node has another view of who coordinates, and could send the command back.
            raise Misrouted(_CHANGING)
        return node

    def coordinator(self, bucket: Bucket, key: bytes) -> NodeId | None:
        """The coordinator of a key, even if its updates must wait."""
        cached = self._routes_of(bucket)
        return (
            None if cached.is_alone else self._node_of(cached, key, _partition_of(cached, key), _COORDINATOR)
        )

    def _node_of(self, cached: BucketRoutes, key: bytes, partition: int, need: int) -> NodeId | None:
        """Return the cached node for a partition and a need, and ask ``Routing`` on a miss."""
        number = partition << 3 | need
        if number in cached.nodes:
            return cached.nodes[number]
        if need == _REPLICA:
            node = self._routing.replica_for(cached.name, key)
        else:
            node = self._routing.route(cached.name, key, single=need == _ONE_NODE)
        cached.nodes[number] = node
        return node

    def _routes_of(self, bucket: Bucket) -> BucketRoutes:
        """Return a bucket's cached routes, which are rebuilt if they are outdated."""
        cached, routes = self._last, self._batches.routes
        if cached is None or cached.bucket is not bucket:
            cached = self._by_bucket.get(bucket.name)
        if cached is None or cached.routes is not routes or cached.properties is not bucket.properties:
            if len(self._by_bucket) >= _BUCKETS_MAX:
                self._by_bucket.clear()
            cached = self._by_bucket[bucket.name] = BucketRoutes(bucket, routes)
        self._last = cached
        return cached


def _partition_of(cached: BucketRoutes, key: bytes) -> int:
    bucket = cached.bucket
    key_digest = digest.name_digest(digest.address_name(cached.name, key), bucket.rule, bucket.hasher)
    return (key_digest[0] << 8 | key_digest[1]) >> cached.shift
