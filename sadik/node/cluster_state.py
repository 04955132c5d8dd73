"""Persists membership, the layout and other small cluster state in the storage engine's system table."""

from __future__ import annotations

from sadik.env.clock import Clock
from sadik.members.persistence import ALIVE, LAYOUT, STAGED
from sadik.node.identity import (
    CLUSTER_PREFIX,
    stored_cluster_state,
)
from sadik.storage.engine import Engine
from sadik.storage.service import SyncService

_CLOCK_SET_MS = 1_735_689_600_000
"""The beginning of 2025. A wall clock that reads less has not been set yet."""


class ClusterState:
    """Named values that survive a restart.

    Attributes:
        stored: The values that were read at startup.
        is_started: The sync service is running. ``Node.start`` sets this.
    """

    def __init__(self, engine: Engine, sync: SyncService, clock: Clock) -> None:
        self.stored = stored_cluster_state(engine)
        self.is_started = False
        self._engine, self._sync, self._clock = engine, sync, clock
        # The engine's number for the last write of a committed or staged layout, to await its fsync.
        self._layout_ticket = 0

    def save(self, name: str, data: bytes) -> None:
        """Store a value. ``members/persistence.py`` has most names; ALIVE is when this node last ran.

        A committed or staged layout also starts an fsync. Other values are synced along with the data.
        """
        if name == ALIVE and self._clock.wall_ms() < _CLOCK_SET_MS:
            # If such a time were stored, the next start would reject the node as having been down too long.
            return
        ticket = self._engine.system_put(CLUSTER_PREFIX + name.encode(), data)
        if name in (LAYOUT, STAGED):
            self._layout_ticket = ticket
            if self.is_started:
                # Sync in every durability mode. A founder that lost later layouts would serve as if it were
                # alone.
                self._sync.sync_soon()

    async def sync_layout(self) -> None:
        """Wait until the committed or staged layout that was stored last is on disk."""
        await self._sync.on_disk(self._layout_ticket)
