"""Decides from this node's health, load and speed whether it should demote itself (``scopes.py``)."""

from __future__ import annotations

from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.load import LoadMonitor
from sadik.node.takeover.backoff import OVERLOADED, SLOW


class Fitness:
    """Decides whether this node should demote itself.

    Attributes:
        is_slow: This node is starved of CPU time while most of its peers keep up.
    """

    def __init__(self, batches: BatchCoordinator, load: LoadMonitor) -> None:
        self.is_slow = False
        self._batches, self._load = batches, load

    @property
    def reason(self) -> str:
        """The reason why this node should demote itself, or ``""``."""
        batches = self._batches
        if reason := batches.health.reason:
            return reason
        if batches.overload():
            return OVERLOADED
        return SLOW if self.is_slow else ""

    def compare_speed(self, peer_count: int) -> None:
        """Update ``is_slow`` from this node's load and that of its ``peer_count`` linked peers.

        A starved node becomes slow only if fewer than half of its peers are busy, because a demotion cannot
        help a cluster that is busy everywhere. It stays slow until it is no longer starved.
        """
        load = self._load
        self.is_slow = load.is_starved and (self.is_slow or 2 * len(load.busy_peers) < peer_count)
        if self.is_slow:
            load.note("slow_node")
