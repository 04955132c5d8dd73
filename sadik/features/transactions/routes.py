"""Chooses the node that runs a command in an eventually consistent bucket, for ``quorum.py``.

The choice depends on the key's partition and the command's *need* (``interface.py``). Needs are ordered:

    0 THIS_NODE    is not routed
    1 ANY_NODE     reads single records
    2 REPLICA      reads a whole collection, or is a blind write
    3 LIST_READER  may read a list, and prefers the key's coordinator
    4 COORDINATOR  is an update, which any replica may run if the bucket has ``updates=anywhere``
    5 ONE_NODE     is a pop, which needs the key's coordinator in every bucket

With several sites, a bucket with a ``home`` or ``w=local`` has a *serving site* for each partition, which
runs all its commands. That is the home, or without one this node's own site, or a *fallback site* while that
is unavailable (``node/coordinator/routing.py``). Other buckets have none. The first row that fits applies:

    this node                                        routes a need as at least  forwards a forwarded command
    is cut off from a quorum (``is_relayed``)        ``coordinated_need``       yes
    is no primary in the serving site                REPLICA                    yes
    is no primary, and there is no serving site      itself                     yes, from REPLICA on
    is a primary there, or the cluster has one site  itself                     from ``coordinated_need`` on

The choice is cached until the node's routes or the bucket's properties change.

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
from sadik.node.coordinator.key_routing import Routing
from sadik.node.coordinator.routing import Routes
from sadik.node.quorums.options import RequestOptions

_BUCKETS_MAX: Final = 256
"""The cache of routes is cleared once it holds this many buckets."""
_CHANGING: Final = "the coordinator of the key is changing; nothing was done, try again"
_NEED_BITS: Final = 3
"""Every need fits into this many bits."""
# Local copies of these constants, which the compiled module reads without an attribute lookup.
_THIS_NODE: Final = interface.THIS_NODE
_ANY_NODE: Final = interface.ANY_NODE
_REPLICA: Final = interface.REPLICA
_LIST_READER: Final = interface.LIST_READER
_COORDINATOR: Final = interface.COORDINATOR
_ONE_NODE: Final = interface.ONE_NODE


class BucketRoutes:
    """The cached routes of one bucket, valid until its properties or the node's routes change.

    Attributes:
        nodes: The nodes chosen so far, by ``partition << _NEED_BITS | need``.
        waits: By partition, whether updates must wait for a coordinator failover; empty if none must.
        coordinated_need: The lowest need for which all nodes choose the same coordinator.
        any_site_serves: The cluster has several sites, and the bucket has no serving site. So a key's
            coordinator may be in a different site than its nearest replica.
        is_elsewhere: By partition, whether this node is not a primary in a site that serves the partition.
        is_relayed: By partition, whether broken links cut this node off from a quorum, so that all commands
            are routed like updates. Both lists are empty in a cluster with one site.
    """

    def __init__(self, bucket: Bucket, routes: Routes) -> None:
        view = routes.view
        self.bucket, self.properties, self.routes = bucket, bucket.properties, routes
        self.name, self.r = bucket.name, bucket.properties.r
        self.is_alone = view.alone
        self.any_site_serves = False
        self.is_elsewhere: list[bool] = []
        self.is_relayed: list[bool] = []
        serving = routes.serving(bucket)
        # ``serving`` is None in a cluster with one site.
        if serving is not None:
            is_primary = (view.targets(bucket.properties.n, bucket.name).primaries == view.me).any(axis=1)
            if serving.sites is None:
                self.any_site_serves = True
                self.is_elsewhere = (~is_primary).tolist()
            else:
                # ``serving.sites`` has the site that serves each partition. Site 0 is this node's own.
                self.is_elsewhere = (~is_primary | (serving.sites != 0)).tolist()
            self.is_relayed = serving.is_relayed.tolist()
        # A partition is the leading bits of a digest, of which ``_partition_of`` takes the first 16.
        self.shift = 16 - view.partition_bits
        self.nodes: dict[int, NodeId | None] = {}
        self.waits: list[bool] = []
        if _may_updates_wait(routes.for_bucket(bucket)):
            self.waits = routes.update_coordinators(bucket).waits.tolist()
        self.coordinated_need = _ONE_NODE if are_updates_anywhere(bucket.properties) else _COORDINATOR


def _may_updates_wait(routes: Routes) -> bool:
    """Return False if no update can have to wait, which saves computing the table of waits."""
    return bool(
        routes.earlier  # Not all nodes have confirmed a change of coordinators.
        or routes.holds_updates  # This node is about to be demoted.
        or routes.inputs.missing  # A node is down, but not demoted yet.
        or routes.indirect  # A link is broken.
        or routes.inputs.failbacks  # A site has stale replicas.
    )


class RouteCache:
    """Caches the choices of ``Routing``."""

    def __init__(self, batches: BatchCoordinator, routing: Routing) -> None:
        self._batches = batches
        self._routing = routing
        self._by_bucket: dict[bytes, BucketRoutes] = {}
        self._last: BucketRoutes | None = None

    def route(
        self, bucket: Bucket, key: bytes, need: int, options: RequestOptions, is_forwarded: bool
    ) -> NodeId | None:
        """Return the node that must run a command on a key; None for this node.

        As a side effect, it reports a possible write that goes to another site (``_report_bypassing_write``).

        Args:
            is_forwarded: Another node has forwarded the command to this one.
        Raises:
            Misrouted: The key's coordinator is changing.
        """
        if need == _THIS_NODE or (need == _ANY_NODE and not self._batches.has_sites):
            return None
        cached = self._routes_of(bucket)
        is_elsewhere = False
        # The list is empty in a cluster with one site.
        if cached.is_elsewhere:
            partition = _partition_of(cached, key)
            is_elsewhere = cached.is_elsewhere[partition]
            # Every write has at least this need. So do some reads, which are reported needlessly.
            if is_elsewhere and need >= _REPLICA:
                self._report_bypassing_write(cached)
            # Raise the need if this node cannot do the job: it cannot reach a quorum, or only another site
            # may serve the key. Even a read of single records is then forwarded.
            if cached.is_relayed[partition]:
                need = max(need, cached.coordinated_need)
            elif is_elsewhere and not cached.any_site_serves:
                need = max(need, _REPLICA)
        needs_coordinator = need >= cached.coordinated_need
        # A forwarded command is forwarded again only to the site that serves it, or if it is an update. There
        # are no loops: a node chooses the first usable site and primary in the partition's preference order,
        # so each hop goes to an earlier one, or follows a newer view.
        if cached.is_alone or need == _ANY_NODE or (is_forwarded and not (needs_coordinator or is_elsewhere)):
            return None
        # A list's reader only prefers the coordinator. It saves that hop if the coordinator may be in a
        # remote site, or if R=1 asks for a cheap read.
        takes_any_replica = need == _LIST_READER and (cached.any_site_serves or (options.r or cached.r) == 1)
        partition = _partition_of(cached, key)
        node = self._node_of(cached, key, partition, _REPLICA if takes_any_replica else need)
        if needs_coordinator and cached.waits and cached.waits[partition]:
            # This node cannot coordinate now, but may know a node through which the update can be relayed.
            relay = int(cached.routes.update_coordinators(bucket).relays[partition])
            if is_forwarded or relay == NO_NODE:
                raise Misrouted(_CHANGING)
            return cached.routes.view.nodes[relay]
        if is_forwarded and node is not None and node in cached.routes.disagreeing:
            # That node has another view of who coordinates, and could send the command back.
            raise Misrouted(_CHANGING)
        return node

    def _report_bypassing_write(self, cached: BucketRoutes) -> None:
        """Report a write that a fallback site may serve, so that the bypassed replicas are marked as stale.

        Without a home site, each site serves its own clients. The fallback site treats the forwarded command
        as one of those, so only this node knows of the bypass. With a home site, all sites know.
        """
        if self._batches.quorums.failover_buckets and not cached.properties.home:
            self._batches.quorums.note_write(cached.name)

    def coordinator(self, bucket: Bucket, key: bytes) -> NodeId | None:
        """The node for a key's updates, even if they must wait; None for this node. See ``_node_of``."""
        cached = self._routes_of(bucket)
        if cached.is_alone:
            return None
        return self._node_of(cached, key, _partition_of(cached, key), _COORDINATOR)

    def _node_of(self, cached: BucketRoutes, key: bytes, partition: int, need: int) -> NodeId | None:
        """Return the cached node for a partition and a need, and ask ``Routing`` on a miss.

        With ``updates=anywhere``, LIST_READER and COORDINATOR get the nearest replica, like REPLICA. ONE_NODE
        passes ``single``, and gets the one coordinator on which all nodes agree.
        """
        number = partition << _NEED_BITS | need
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
        # A bucket that is not stored yet is a new object at each lookup. Only the latest one is sure to have
        # the current rule for its digests.
        cached.bucket = bucket
        self._last = cached
        return cached


def _partition_of(cached: BucketRoutes, key: bytes) -> int:
    bucket = cached.bucket
    key_digest = digest.name_digest(digest.address_name(cached.name, key), bucket.rule, bucket.hasher)
    return (key_digest[0] << 8 | key_digest[1]) >> cached.shift
