"""The bounds of a node's stamps: how far back an update may be dated, and the greatest stamp of all runs.

An update is *backdated*: its stamp lies right above all that it has read. So a concurrent SET or HSET that
it has missed is newer, and stays.

FLUSHDB hides values whose stamps are not above its own. If the wall clock went back between two runs, its
stamp may lie below stored ones, and it would answer OK and hide nothing. So it mints above this bound, or
says why it cannot. The bound is in the engine's system table, and raised a little ahead before the write that
needs it: in the same log, in the same order.

This module is compiled (``stamps.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.causality.clock import STAMP_MAX, HybridClock
from sadik.ids import STAMP_LOGIC_BITS, stamp_ms
from sadik.storage.engine import Engine

GAP: Final = 256
"""The stamps that stay free below each batch of writes, for the backdated updates of other nodes."""
_NAME = b"stamp-bound"
# The compiled module holds these copies in C variables, which need no lookup.
_LOGIC_BITS: Final = STAMP_LOGIC_BITS
_STAMP_MAX: Final = STAMP_MAX


class Backdating:
    """Says how far back an update may be dated.

    An update must stay above each write that some replicas have forgotten, because another replica may still
    have it. So nodes forget only what is older than ``earliest``.

    Attributes:
        reach_ms: The age of the oldest write that may still be under way.
        evicted: The tombstones of evicted keys may be forgotten up to this stamp.
    """

    def __init__(self, reach_ms: int) -> None:
        self.reach_ms = reach_ms
        self.evicted = 0

    def earliest(self, now_ms: int, horizon: int, is_cache: bool) -> int:
        """The least stamp of an update that runs now."""
        forgotten = max(horizon, self.evicted) if is_cache else horizon
        oldest_ms = max(0, now_ms - self.reach_ms)
        return max(oldest_ms << _LOGIC_BITS, min(forgotten, _STAMP_MAX - 1) + 1)

    def kept_until_ms(self, stamp: int) -> int:
        """The time from which no update can get a stamp below this one. An update may itself be under way."""
        return stamp_ms(stamp) + 2 * self.reach_ms


class StampBound:
    """Stores an upper bound of this node's stamps, ahead of the writes.

    Attributes:
        at_start: Greater than every stamp that earlier runs have minted; 0 on a new directory.
        stamp: The stored bound.
    """

    def __init__(self, engine: Engine, hybrid: HybridClock, clock_offset_max_ms: int) -> None:
        self._engine = engine
        self._hybrid = hybrid
        # Less ahead than a stamp may be, so that a flush right after a restart can mint above it.
        self._ahead = (clock_offset_max_ms << STAMP_LOGIC_BITS) * 4 // 5
        self._margin = (clock_offset_max_ms << STAMP_LOGIC_BITS) // 10
        self.at_start = next(
            (int.from_bytes(value, "big") for name, value in engine.system_items() if name == _NAME), 0
        )
        self.stamp = self.at_start

    @property
    def written(self) -> int:
        """A timestamp above all writes of all runs, which is tighter than the bound; 0 without writes."""
        return min(self.stamp, max(self.at_start, self._hybrid.last + 1))

    def cover(self, stamp: int) -> None:
        """Raise the stored bound above ``stamp`` if necessary.

        The bound stays below what may be minted now: else restarts with a flush each would drive stamps away
        from the wall clock.

        Cost: a comparison; a few small records a second while there are writes.

        Raises:
            StorageError: The engine does not take it; the write must not happen either.
        """
        if stamp < self.stamp:
            return
        bound = max(stamp + 1, min(stamp + self._ahead, self._hybrid.limit() - self._margin))
        self._engine.system_put(_NAME, bound.to_bytes(8, "big"))
        self.stamp = bound
