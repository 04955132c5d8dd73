"""Bounds on a node's timestamps: how far an update may be backdated, and the maximum over all restarts.

``Backdating``: an update (read-modify-write) gets a timestamp just above everything that it has read, instead
of the current time. So a concurrent SET or HSET that the update has missed is newer, and wins.

``TimestampBound``: FLUSHDB hides the values whose timestamps are not above its own. If the wall clock went
back across a restart, its timestamp could lie below stored ones, and it would answer OK and hide nothing. So
it takes a timestamp above this bound, or fails with the reason. The bound is stored in the engine's system
table. It is raised a little ahead, before the write that needs it, so the log has both in that order.

This module is compiled (``timestamps.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.causality.clock import TIMESTAMP_MAX, HybridClock
from sadik.ids import TIMESTAMP_LOGIC_BITS, stamp_ms
from sadik.storage.engine import Engine

GAP: Final = 256
"""The number of timestamps left unused below each batch of writes, for other nodes' backdated updates."""
_NAME = b"stamp-bound"
# Module-level copies, which the compiled module reads without an attribute lookup.
_LOGIC_BITS: Final = TIMESTAMP_LOGIC_BITS
_TIMESTAMP_MAX: Final = TIMESTAMP_MAX


class Backdating:
    """Limits how far back an update's timestamp may lie.

    An update must stay above each write that some replicas have purged, because another replica may still
    have that write, which would hide the update. So nodes purge only what is older than ``earliest``.

    Attributes:
        reach_ms: The most by which an update is backdated: the request timeout plus the allowed clock offset.
            An older blind write is no longer in flight, so the update need not stay below it.
        evicted: The tombstones of evicted keys may be purged up to this timestamp.
    """

    def __init__(self, reach_ms: int) -> None:
        self.reach_ms = reach_ms
        self.evicted = 0

    def earliest(self, now_ms: int, horizon: int, is_cache: bool) -> int:
        """Return the lowest timestamp that an update may get if it runs now."""
        # A single node's horizon is the greatest timestamp, so ``min`` keeps the result within 64 bits.
        purged = max(horizon, self.evicted) if is_cache else horizon
        oldest_ms = max(0, now_ms - self.reach_ms)
        return max(oldest_ms << _LOGIC_BITS, min(purged, _TIMESTAMP_MAX - 1) + 1)

    def kept_until_ms(self, timestamp: int) -> int:
        """Return the wall clock time from which no update below this timestamp can still arrive.

        That takes twice ``reach_ms``, because a backdated update may itself be in flight.
        """
        return stamp_ms(timestamp) + 2 * self.reach_ms


class TimestampBound:
    """Persists an upper bound of this node's timestamps, ahead of the writes.

    Attributes:
        at_start: Greater than every timestamp issued before this start; 0 on a new directory.
        stamp: The stored bound.
    """

    def __init__(self, engine: Engine, hybrid: HybridClock, clock_offset_max_ms: int) -> None:
        self._engine = engine
        self._hybrid = hybrid
        # Stay within the allowed clock offset, so that a flush right after a restart can exceed the bound.
        self._ahead = (clock_offset_max_ms << TIMESTAMP_LOGIC_BITS) * 4 // 5
        # The bound also stays this far below the greatest timestamp that may be issued (``cover``).
        self._margin = (clock_offset_max_ms << TIMESTAMP_LOGIC_BITS) // 10
        self.at_start = next(
            (int.from_bytes(value, "big") for name, value in engine.system_items() if name == _NAME), 0
        )
        self.stamp = self.at_start

    @property
    def written(self) -> int:
        """A timestamp above all writes so far, which is tighter than the stored bound; 0 without writes."""
        return min(self.stamp, max(self.at_start, self._hybrid.last + 1))

    def cover(self, timestamp: int) -> None:
        """Raise the stored bound above ``timestamp`` if necessary.

        The bound stays below the greatest timestamp that may be issued now. Otherwise a sequence of restarts,
        each with a flush, would drive the timestamps away from the wall clock.

        Cost: one comparison, and a few small records per second while there are writes.

        Raises:
            StorageError: The engine has rejected the bound, so the write must not happen either.
        """
        if timestamp < self.stamp:
            return
        bound = max(timestamp + 1, min(timestamp + self._ahead, self._hybrid.limit() - self._margin))
        self._engine.system_put(_NAME, bound.to_bytes(8, "big"))
        self.stamp = bound
