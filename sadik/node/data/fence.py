"""Ranks a new coordinator's updates above the failed updates of earlier coordinators.

An update is backdated to just above the version that it read (``stamps.py``). A failed update that only the
old coordinator stored has read the same version, so either could win. Each change of coordinators therefore
raises a *fence*, which the nodes exchange in their views and merge by the maximum:

- The first update of a version below the fence skips ``STEP`` stamps for each recent change. That is above
  the failed updates, and still far less than a clock's error, so a blind write that it missed wins.
- An older version's update is backdated by a fixed time instead. After a change that time is halved.
- The hybrid clock passes the fence, which orders the writes that are not backdated.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from sadik.causality.clock import STAMP_MAX, HybridClock
from sadik.ids import stamp_at
from sadik.kernels import versions
from sadik.node.data.stamps import Backdating

STEP: Final = 4096
"""The number of unreplicated updates of one record that the next coordinator outranks; 1/16 ms in stamps."""
SERIES_REACH: Final = stamp_at(500)
"""The most that a series of increments is backdated.

An expired value hides the series that start before its expiry, and one replica may still have a value that
the others have removed. So this is the garbage collector's ``GRACE_MS`` less the default clock skew.
"""
_SKIPPED_MAX: Final = 16_384


class FencedBackdating(Backdating):
    """Limits backdating after a change of coordinators.

    Attributes:
        fence: A stamp above all versions that existed at the latest change.
        changes: The number of changes since the last quiet period of ``reach_ms``.
        floor: The least stamp of any update.
    """

    def __init__(self, hybrid: HybridClock) -> None:
        super().__init__(0)
        self.fence = self.changes = self.floor = 0
        self._hybrid = hybrid
        # The stamp at which the last possible network partition ended; STAMP_MAX during one.
        self._healed = 0
        # By digest, the stamp that a record has skipped to. Repeated skips could overtake a blind write.
        self._skipped: dict[bytes, int] = {}

    def raise_fence(self, peer_clocks_ms: Iterable[int]) -> None:
        """Note a change of coordinators, given the least that the other nodes' clocks have reached."""
        hybrid, limit = self._hybrid, self._hybrid.limit()
        # A stamp beyond the limit comes from a wrong clock.
        stamps = [self.fence, hybrid.last, hybrid.wall(), *map(stamp_at, peer_clocks_ms)]
        fence = max(stamp for stamp in stamps if stamp <= limit) + STEP
        self._move(fence, 1 + (self.changes if self._is_recent(self.fence, fence) else 0))

    def merge_fence(self, fence: int, changes: int) -> None:
        """Merge another node's fence, unless it comes from a wrong clock."""
        if fence <= self._hybrid.limit():
            latest, both = max(fence, self.fence), [(fence, changes), (self.fence, self.changes)]
            self._move(latest, max(count for stamp, count in both if self._is_recent(stamp, latest)))

    def _is_recent(self, earlier: int, fence: int) -> bool:
        return fence - earlier <= stamp_at(self.reach_ms)

    def _move(self, fence: int, changes: int) -> None:
        if (fence, changes) == (self.fence, self.changes):
            return
        self.fence, self.changes, self._skipped = fence, changes, {}
        self.floor = max(0, fence - stamp_at(self.reach_ms // 2))
        # A nearer fence may come from this node's own wrong clock, and the hybrid clock never goes back.
        if self._hybrid.wall() + stamp_at(1) <= fence <= self._hybrid.limit():
            self._hybrid.advance(fence)

    def note_unreachable(self, count: int) -> None:
        """Note the number of unreachable nodes. Two may be a quorum that takes writes of its own."""
        if count > 1:
            self._healed = STAMP_MAX
        elif self._healed == STAMP_MAX:
            self._healed = self._hybrid.wall()

    def series_earliest(self, fresh: int, is_cache: bool) -> int:
        """The stamp above which a new series of increments starts, given a new stamp of the clock.

        A series stays above the fence, because a failed update would otherwise hide all its increments.
        It is not backdated into a network partition, where an earlier DEL on the other side would do that.
        """
        return max(fresh - SERIES_REACH, self.fence, self._healed, self.evicted if is_cache else 0)

    def least(self, digest: bytes, stored: bytes, known: int, actor: int, is_cache: bool) -> int:
        """The least stamp at which an update outranks those of earlier coordinators.

        Args:
            stored: The version set that the update has read.
            known: The greatest stamp that the update must replace.
        """
        if is_cache:
            known = max(known, self.evicted)
        if known >= self.fence:
            return known + 1
        if self._skipped.get(digest, self.fence) <= known:
            # A transaction may rerun on newer data, so the skip counts only if this node wrote the version.
            entries = versions.context(stored)
            if (actor, known) in entries or (versions.ephemeral(actor), known) in entries:
                return known + 1
        if len(self._skipped) >= _SKIPPED_MAX:
            self._skipped.clear()
        stamp = self._skipped[digest] = max(self.floor, min(known + self.changes * STEP, self.fence))
        return stamp
