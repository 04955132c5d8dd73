"""Decides whether this node is fit to coordinate, from its health, its speed and its missing data.

``service.py`` reads the result, and an unfit node demotes itself (``scopes.py``).
"""

from __future__ import annotations

from enum import Enum

from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.load import LoadMonitor
from sadik.node.takeover.backoff import OVERLOADED, SLOW


class LostData(Enum):
    """The data that this node has lost, and is copying from the other replicas."""

    NONE = 0
    CACHES = 1
    """Only caches without ``w=local``. The node keeps serving its site, whose writes other sites may lack."""
    ALL = 2


class Fitness:
    """Decides whether this node should demote itself.

    Attributes:
        is_slow: This node is starved of CPU time while most of its peers keep up.
    """

    def __init__(self, batches: BatchCoordinator, load: LoadMonitor) -> None:
        self.lost_data = LostData.NONE
        self.is_slow = False
        self._batches, self._load = batches, load

    @property
    def reason(self) -> str:
        """The reason why this node should demote itself, or ``""``."""
        batches = self._batches
        return batches.health.reason or (OVERLOADED if batches.overload() else SLOW * self.is_slow)

    def compare_speed(self, peer_count: int) -> None:
        """Update ``is_slow``. A cluster in which most nodes are busy demotes none of them."""
        load = self._load
        self.is_slow = load.is_starved and (self.is_slow or 2 * len(load.busy_peers) < peer_count)
        if self.is_slow:
            load.note("slow_node")
