"""Tells load balancers and the APIs when a node can serve clients."""

from __future__ import annotations

import numpy as np

from sadik.members.view import NOBODY
from sadik.node.buckets.registry import BucketProperties
from sadik.node.coordinator.batches import Batches
from sadik.node.quorums import selection


class Readiness:
    """Checks that a started node reaches its quorums. ``is_open`` holds from the start to the stop."""

    def __init__(self, batches: Batches) -> None:
        self._batches = batches
        self.is_open = self._was_ready = False

    @property
    def trouble(self) -> str:
        """The reason why this node is degraded, or ``""``."""
        return self._batches.health.reason

    def ready(self) -> bool:
        """Return True if this node serves clients as well as any other node.

        The default quorums must be reachable for every key. A degraded node is not ready while a healthy one
        is up.
        """
        troubled, view = self._batches.health.troubled, self._batches.view
        is_worse = bool(self.trouble) and any(
            is_up and node != self._batches.node and node not in troubled
            for node, is_up in zip(view.nodes, view.up, strict=True)
        )
        return not is_worse and self._has_quorums()

    def _has_quorums(self) -> bool:
        if not self.is_open:
            return False
        targets = self._batches.view.targets(BucketProperties().n)
        return targets.n > 0 and all(
            int(np.min((selection.reachable(one) != NOBODY).sum(axis=1))) >= one.n // 2 + 1
            for one in (targets, targets.also)
            if one
        )

    def was_ready(self) -> bool:
        """Return True once the default quorums have been reachable. Later, a missed quorum is an error."""
        self._was_ready = self._was_ready or self._has_quorums()
        return self._was_ready
