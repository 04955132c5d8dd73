"""A persistent upper bound of a node's timestamps, over all its restarts.

FLUSHDB hides the values whose timestamps are not above its own. If the wall clock went back across a restart,
its timestamp could lie below stored ones, and it would answer OK and hide nothing. So it takes a timestamp
above this bound, or fails with the reason. The bound is stored in the engine's system table. It is raised a
little ahead, before the write that needs it, so the log has both in that order. A power failure before the
next fsync may still lose the bound and keep the write. The bound then lags until the next write raises it.

This module is compiled (``timestamp_bound.pxd``).
"""

from __future__ import annotations

from sadik.causality.clock import HybridClock
from sadik.ids import TIMESTAMP_LOGIC_BITS
from sadik.storage.engine import Engine

_NAME = b"stamp-bound"


class TimestampBound:
    """Persists an upper bound of this node's timestamps, ahead of the writes.

    Attributes:
        at_start: Greater than every timestamp issued before this start; 0 on a new directory.
        ceiling: The bound that the engine holds.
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
        self.ceiling = self.at_start

    @property
    def written(self) -> int:
        """A timestamp above all writes so far, which is tighter than the stored bound; 0 without writes."""
        return min(self.ceiling, max(self.at_start, self._hybrid.last + 1))

    def cover(self, timestamp: int) -> None:
        """Raise the stored bound above ``timestamp`` if necessary.

        The bound always exceeds ``timestamp``. It is set further ahead, but that lead stays below
        ``HybridClock.limit``. Otherwise a sequence of restarts, each with a flush, would drive the timestamps
        away from the wall clock.

        Cost: one comparison, and a few small records per second while there are writes.

        Raises:
            StorageError: The engine has rejected the bound, so the write must not happen either.
        """
        if timestamp < self.ceiling:
            return
        bound = max(timestamp + 1, min(timestamp + self._ahead, self._hybrid.limit() - self._margin))
        self._engine.system_put(_NAME, bound.to_bytes(8, "big"))
        self.ceiling = bound
