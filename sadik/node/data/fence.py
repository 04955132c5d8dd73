"""Orders a new coordinator's updates after the failed updates of earlier coordinators.

An update (read-modify-write) is *backdated*: its timestamp lies just above the version that it read, so that
a concurrent blind write such as SET wins (``timestamps.py``). Suppose that an old coordinator stored an
update but failed to replicate it, and the new coordinator then updates the same version. Both get the same
timestamp, so the failed update could later replace the acknowledged one.

Each change of coordinators therefore raises a *fence*: a timestamp above all existing versions. Nodes
exchange it in their takeover views (``node/takeover``), and keep the maximum. The fence has three effects:

1. The first update of a version below the fence *skips* ``STEP`` timestamps for each recent change. Suppose
   that the version has the timestamp 1000, and the old coordinator's failed updates 1001 and 1002. The new
   coordinator's update gets 1000 + 4096. The skip is far smaller than clock skew, so a blind write that the
   update missed still wins. No skip goes beyond the fence, which is itself above the failed updates.
2. An update of a much older version is backdated by only the *reach* (``reach_ms``), so one that failed at
   the time t has the timestamp t - reach. Later updates get at least fence - reach / 2 (``timestamp_min``).
   That is greater if t < fence + reach / 2, which allows for an old coordinator that stops late.
3. The hybrid clock advances to a fence that is 1 ms or more ahead, which orders the writes that are not
   backdated. The wall clock passes a nearer fence by itself within that millisecond.

A fallback's updates have a further limit (``fallback_earliest``).

A *series* is one actor's sequence of increments of a counter, whose start is backdated too. A *cache* is a
bucket with eviction, whose purged tombstones lie at or below ``evicted`` (``Backdating``).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from sadik.causality.clock import TIMESTAMP_MAX, HybridClock
from sadik.ids import timestamp_at
from sadik.kernels import versions
from sadik.node.data.timestamps import Backdating

STEP: Final = 4096
"""The length of a skip, which is 1/16 ms.

Each backdated update takes the next timestamp, so a skip passes this many failed updates of one record.
"""
SERIES_REACH: Final = timestamp_at(500)
"""The maximum by which the start of a series of increments is backdated.

An expired value hides the series that start before its expiry, and one replica may still have a value that
the others have removed. So this is the garbage collector's ``GRACE_MS`` (1000) minus the default
``--clock-offset-max-ms`` (500), and must shrink if the grace does.
"""
_SKIPPED_MAX: Final = 16_384
"""The number of records whose skip is remembered. Beyond that, a record may skip a second time."""


class FencedBackdating(Backdating):
    """Limits backdating after a change of coordinators.

    Attributes:
        fence: A timestamp above all versions that existed at the latest change.
        changes: The number of recent changes: those since two fences last lay more than ``reach_ms`` apart.
            It is at least 1 once there is a fence.
        timestamp_min: The lowest timestamp that any update may get.
    """

    def __init__(self, hybrid: HybridClock) -> None:
        super().__init__(reach_ms=0)
        self.fence = self.changes = self.timestamp_min = 0
        self._hybrid = hybrid
        # The timestamp at which the last possible network partition ended; ``TIMESTAMP_MAX`` during one.
        self._partition_ended = 0
        # The greatest timestamp that any node could have issued when this node's routes last changed.
        self._limit_at_route_change = 0
        # By digest, the timestamp to which a record has skipped. Each record skips once per fence, because
        # repeated skips could overtake a blind write.
        self._skipped: dict[bytes, int] = {}

    def raise_fence(self, peer_clocks_ms: Iterable[int]) -> None:
        """Raise the fence for a change of coordinators, given a lower bound of each peer's clock."""
        hybrid, limit = self._hybrid, self._hybrid.limit()
        # Ignore timestamps beyond the limit, which come from a wrong clock.
        candidates = [self.fence, hybrid.last, hybrid.wall(), *map(timestamp_at, peer_clocks_ms)]
        fence = max(timestamp for timestamp in candidates if timestamp <= limit) + STEP
        # After two quick changes, the second coordinator's failed update has itself skipped one ``STEP``, so
        # the third coordinator must skip two.
        earlier_changes = self.changes if self._is_recent(self.fence, fence) else 0
        self._set_fence(fence, earlier_changes + 1)

    def merge_fence(self, fence: int, changes: int) -> None:
        """Merge another node's fence, unless it comes from a wrong clock."""
        if fence > self._hybrid.limit():
            return
        latest = max(fence, self.fence)
        theirs = changes if self._is_recent(fence, latest) else 0
        ours = self.changes if self._is_recent(self.fence, latest) else 0
        self._set_fence(latest, max(theirs, ours))

    def _is_recent(self, earlier: int, fence: int) -> bool:
        return fence - earlier <= timestamp_at(self.reach_ms)

    def _set_fence(self, fence: int, changes: int) -> None:
        if (fence, changes) == (self.fence, self.changes):
            return
        self.fence, self.changes = fence, changes
        self._skipped = {}
        self.timestamp_min = max(0, fence - timestamp_at(self.reach_ms // 2))
        # A fence less than 1 ms ahead may be just this node's own wall clock plus ``STEP``. If that clock is
        # an hour fast, the hybrid clock, which never goes back, would keep the error after its correction.
        if self._hybrid.wall() + timestamp_at(1) <= fence <= self._hybrid.limit():
            self._hybrid.advance(fence)

    def note_routes(self, unreachable: int) -> None:
        """Record a change of routes, after which ``unreachable`` nodes are out of reach.

        Two or more such nodes count as a network partition. They may form a majority or a sloppy quorum,
        which accepts writes of its own. A single node could do so only with W=1, where no read is promised to
        see those writes, so it is taken to be down.
        """
        self._limit_at_route_change = self._hybrid.limit()
        if unreachable > 1:
            self._partition_ended = TIMESTAMP_MAX
        elif self._partition_ended == TIMESTAMP_MAX:
            self._partition_ended = self._hybrid.wall()

    def fallback_earliest(self) -> int:
        """Return the lowest timestamp for an update that this node coordinates as a fallback.

        A fallback lacks the writes from before it took over, and a delete among them would hide an update
        that is backdated below it. So the update stays above the last change of routes, and above the fence.
        The fresh timestamp caps the result, so just after a change, a delete from a faster clock can win.
        """
        return max(self._limit_at_route_change, self.fence) + 1

    def series_earliest(self, fresh: int, is_cache: bool) -> int:
        """Return the timestamp above which a new series of increments starts, given a ``fresh`` one.

        A series stays above the fence, because a failed update would otherwise hide all its increments. It is
        not backdated into a network partition either, where an earlier DEL on the other side would hide them.

        A result at or above ``fresh``, as during a partition, means that the series is not backdated.
        """
        return max(fresh - SERIES_REACH, self.fence, self._partition_ended, self.evicted if is_cache else 0)

    def lowest_timestamp(self, digest: bytes, stored: bytes, known: int, actor: int, is_cache: bool) -> int:
        """Return the lowest timestamp at which an update outranks those of earlier coordinators.

        If the update skips, this remembers that the record has done so.

        Args:
            stored: The version set that the update has read.
            known: The greatest timestamp that the update must supersede.
            actor: This node's actor ID.
        """
        if is_cache:
            # A cache's updates start above ``evicted`` (``earliest``), so the failed ones may have, too.
            known = max(known, self.evicted)
        if known >= self.fence:
            # This version was written after the change, so it already outranks the failed updates.
            return known + 1
        if self._has_skipped(digest, stored, known, actor):
            return known + 1
        after_skip = min(known + self.changes * STEP, self.fence)
        timestamp = max(after_skip, self.timestamp_min)
        if len(self._skipped) >= _SKIPPED_MAX:
            self._skipped.clear()
        self._skipped[digest] = timestamp
        return timestamp

    def _has_skipped(self, digest: bytes, stored: bytes, known: int, actor: int) -> bool:
        """Return True if the version ``known`` is the result of this node's skip, or follows it."""
        skipped_to = self._skipped.get(digest)
        if skipped_to is None or known < skipped_to:
            return False
        # The transaction that skipped may have been rerun on another node's newer version, without storing
        # its write. So the skip counts only if this node wrote the version that was read.
        entries = versions.context(stored)
        return (actor, known) in entries or (versions.ephemeral(actor), known) in entries
