"""Looks up the node that coordinates a single key, for requests that do not travel in a batch.

An *update* (read-modify-write) has one coordinator per key. Any replica can coordinate a read or a *blind
write*, which ignores the old value. ``routing.py`` computes both choices for all partitions.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from sadik.errors import InvalidRequest
from sadik.ids import NodeId
from sadik.members.view import NO_NODE, View
from sadik.node.buckets.properties import are_updates_anywhere
from sadik.node.buckets.registry import Bucket, BucketRegistry
from sadik.node.coordinator.routing import Routes
from sadik.node.data.items import HashedKey
from sadik.node.quorums import selection
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.selection import Numbers


class Routing:
    """Looks up the node for a single key in the current routes, for requests outside the fast path.

    Args:
        leader: Returns the leader of a strongly consistent key (``BucketProtocol.leader``).
    """

    def __init__(
        self,
        routes: Callable[[], Routes],
        buckets: BucketRegistry,
        leader: Callable[[bytes, bytes], NodeId | None],
    ) -> None:
        self._routes = routes
        self._leader = leader
        self._buckets = buckets

    def route(self, bucket: bytes, key: bytes, *, single: bool = False) -> NodeId | None:
        """Return the coordinator of a key's updates; None if it is this node, or if none is reachable.

        Args:
            single: Return the one coordinator that all nodes agree on, even with ``updates=anywhere``.
        """
        routes, metadata = self._routes(), self._buckets.get(bucket)
        if (
            metadata.is_strong
            or routes.view.alone
            or (not single and are_updates_anywhere(metadata.properties))
        ):
            return self.replica_for(bucket, key)
        return _node_in(routes.view, routes.update_coordinators(metadata).chosen, metadata, key)

    def earlier_coordinator(self, bucket: bytes, key: bytes) -> NodeId | None:
        """Return a key's coordinator as if ``updates=one`` were off; None for this node or other buckets.

        ``WATCH`` needs this if the bucket has switched since, because that node still has the key's mark.
        """
        inputs, metadata = self._routes().inputs, self._buckets.get(bucket)
        if (rule := inputs.rule(metadata)).sole_coordinator is None:
            return None
        return _node_in(inputs.view, inputs.coordinators(rule._replace(sole_coordinator=None)), metadata, key)

    def replica_for(self, bucket: bytes, key: bytes, refusers: Collection[NodeId] = ()) -> NodeId | None:
        """Return a replica to coordinate a key's reads and blind writes; None for this node or no node.

        Args:
            refusers: Nodes that have already refused the write. They are chosen last.
        """
        routes, metadata = self._routes(), self._buckets.get(bucket)
        view = routes.view
        if metadata.is_strong:
            return self._leader(bucket, key)
        if view.alone:
            return None
        partition = view.partition_of(HashedKey.of(metadata, key).digest)
        targets = view.targets(metadata.properties.n, bucket)
        serving = routes.serving(metadata)
        number = selection.command_replica(
            targets,
            partition,
            refusers,
            routes.for_bucket(metadata).avoided,
            None if serving is None or serving.sites is None else int(serving.sites[partition]),
        )
        return None if number in (view.me, NO_NODE) else view.nodes[number]

    def check_options(self, bucket: bytes, options: RequestOptions) -> None:
        """Raise ``InvalidRequest`` if a quorum exceeds the effective N."""
        effective = self.effective_n(bucket)
        for name in ("r", "w", "pr", "pw"):
            asked = getattr(options, name)
            if isinstance(asked, int) and asked > effective:
                raise InvalidRequest(f"{name}={asked} exceeds the bucket's replica count ({effective})")

    def effective_n(self, bucket: bytes) -> int:
        """Return the number of replicas that each key of a bucket has: min(N, nodes in the layout)."""
        return self._routes().view.targets(self._buckets.properties(bucket).n, bucket).n


def _node_in(view: View, chosen: Numbers, bucket: Bucket, key: bytes) -> NodeId | None:
    number = int(chosen[view.partition_of(HashedKey.of(bucket, key).digest)])
    return None if number in (view.me, NO_NODE) else view.nodes[number]
