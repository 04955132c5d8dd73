"""Tells load balancers and the APIs when a node can serve clients.

A node is *ready* if it can reach its quorums, and is not degraded (``health.py``) while a peer is healthy. If
all nodes are degraded, all stay ready, so that a load balancer still has somewhere to send reads.
"""

from __future__ import annotations

from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.quorums import site_quorums
from sadik.node.quorums.sizes import quorum_sizes_of


class Readiness:
    """Checks that a node can reach its quorums. ``is_open`` is True between the node's start and stop."""

    def __init__(self, batches: BatchCoordinator, buckets: BucketRegistry) -> None:
        self._batches, self._buckets = batches, buckets
        self.is_open = self._was_ready = False

    @property
    def degraded_reason(self) -> str:
        """The reason why this node is degraded, or ``""``."""
        return self._batches.health.reason

    def ready(self) -> bool:
        """Return True if this node can serve clients as well as any other node.

        The default quorums must be reachable for every key, or else the quorums of some bucket that uses
        ``local`` for R and W. A degraded node is not ready while a healthy one is up.
        """
        degraded, view = self._batches.health.degraded_nodes, self._batches.view
        is_worse_than_a_peer = bool(self.degraded_reason) and any(
            is_up and node != self._batches.node and node not in degraded
            for node, is_up in zip(view.nodes, view.up, strict=True)
        )
        return not is_worse_than_a_peer and self._has_quorums()

    def _has_quorums(self) -> bool:
        if not self.is_open:
            return False
        if self.serves(BucketProperties()):
            return True
        # Only a ``local`` quorum is left, which exists only with several sites (``site_routes``). It may be
        # reachable without any link, while another site has taken over this one's keys. So a starting node
        # counts as unfit, and not ready, until it has heard from the other sites.
        site = self._batches.routes.site_routes
        if site is None or self._batches.node in site.inputs.unfit:
            return False
        return any(
            self.serves(properties)
            for properties in self._buckets.distinct_properties()
            if properties.r == properties.w == "local"
        )

    def serves(self, properties: BucketProperties) -> bool:
        """Return True if enough replicas or fallbacks are up for every key, given a bucket's properties."""
        # Buckets may share properties, so there is no name. It would matter only while a bucket's N changes.
        targets = self._batches.view.targets(properties.n)
        # Check both R and W (``[:2]``), and during rebalancing also the next replicas (``targets.also``).
        return targets.n > 0 and not any(
            site_quorums.lacks_quorum(replicas, need).any()
            for replicas in filter(None, (targets, targets.also))
            for need in {*quorum_sizes_of(properties, None, replicas.n)[:2]}
        )

    def was_ready(self) -> bool:
        """Return True if the quorums were reachable at this call or an earlier one.

        The node also calls this itself, when it starts and at each new view. Until it is True, the APIs
        tell clients that the node is still starting. From then on, a missed quorum is an error.
        """
        self._was_ready = self._was_ready or self._has_quorums()
        return self._was_ready
