"""The measures of a cache whose tombstones cannot be purged. ``evictor.py`` has an ``Escalation`` for each.

A tombstone cannot be purged while a replica is down, or after the protocol has failed
(``EvictionProtocol.has_failed``). Eviction then only turns keys into tombstones. ``escalate`` sets these
fields, in this order, and ``update`` resets them:

field          effect                     set when                       reset when
excludes       purge rounds leave out     tombstones take _ESCALATE_AT,  that node can no longer be excluded
               one absent node            and a node can be excluded
stalled_bytes  eviction *stalls*: it      tombstones take _ESCALATE_AT,  ``has_failed`` is cleared, too few
               waits for a purge, and     and enough nodes are up, but   nodes are up, or the cache gives up
               throttles writes sooner    the protocol has failed
has_given_up   the cache does not stall   a stalled cache has grown by   ``has_failed`` is cleared
               again                      _STALLED_GROWTH (``update``)
is_flushing    no second flush begins     tombstones take _FLUSH_AT      the flush has ended (``end_flush``)

A stalled cache has not given up; all other combinations can occur. A ``volatile`` cache sets none of these
fields. ``has_failed`` is shared by all caches, and a cache that begins to exclude clears it. That also ends
the stalls of the other caches, which stall again if the next purge round fails.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from sadik.features.caches.protocol import EvictionProtocol
from sadik.node.buckets.properties import evicts_only_volatile
from sadik.node.buckets.registry import Bucket

_ESCALATE_AT: Final = 0.1
"""Once tombstones take this fraction of a cache's bytes, it excludes the absent node, or stalls."""
_FLUSH_AT: Final = 0.5
"""Once they take this fraction, and neither measure applies, the cache is flushed."""
_STALLED_GROWTH: Final = 0.2
"""A stall ends once the cache has grown by this fraction of its share, as the purge may never succeed."""


class Measure(Enum):
    """The result of an escalation. Only FLUSH leaves work for the caller."""

    EXCLUDE = auto()
    STALL = auto()
    FLUSH = auto()


class Escalation:
    """The measures that are in force for one cache.

    Attributes:
        stalled_bytes: The cache's bytes when eviction stalled; 0 if it is not stalled.
    """

    def __init__(self, protocol: EvictionProtocol, bucket: Bucket) -> None:
        self._protocol, self._bucket = protocol, bucket
        self.excludes = False
        self.stalled_bytes = 0
        self.has_given_up = False
        self.is_flushing = False

    @property
    def is_stalled(self) -> bool:
        return self.stalled_bytes > 0

    @property
    def can_purge(self) -> bool:
        """True if new tombstones can be expected to be purged by the next round."""
        return self._has_enough_nodes and not self._protocol.has_failed

    @property
    def _has_enough_nodes(self) -> bool:
        return self._protocol.are_all_replicas_up or self.excludes

    def escalate(self, tombstone_bytes: float) -> Measure | None:
        """Take the next measure, if the tombstones call for one. Call it only while ``can_purge`` is False.

        After FLUSH, the caller must flush the cache, and then call ``end_flush``.
        """
        protocol, bucket = self._protocol, self._bucket
        if evicts_only_volatile(bucket.properties):
            return None
        stored = protocol.bytes_of(bucket)
        if tombstone_bytes > _ESCALATE_AT * stored:
            if not self.excludes and protocol.can_exclude(bucket):
                self.excludes = True
                protocol.retry_with_exclusion()
                return Measure.EXCLUDE
            if self._has_enough_nodes and not self.has_given_up:
                # With enough nodes, the obstacle is a failed round: they must first run anti-entropy or
                # deliver hints. Meanwhile, a burst of writes could turn the whole cache into tombstones.
                self.stalled_bytes = stored
                return Measure.STALL
        if tombstone_bytes > _FLUSH_AT * stored and not self.is_flushing:
            self.is_flushing = True
            return Measure.FLUSH
        return None

    def end_flush(self) -> None:
        self.is_flushing = False

    def update(self, share: float) -> bool:
        """End the measures that no longer apply. Returns True if a stall has ended.

        Args:
            share: This node's part of the cache's limit, in bytes.
        """
        self.excludes = self.excludes and self._protocol.can_exclude(self._bucket)
        has_failed = self._protocol.has_failed
        if not has_failed:
            self.has_given_up = False
        if not self.is_stalled:
            return False
        growth = self._protocol.bytes_of(self._bucket) - self.stalled_bytes
        self.has_given_up = has_failed and growth > _STALLED_GROWTH * share
        if has_failed and self._has_enough_nodes and not self.has_given_up:
            return False
        self.stalled_bytes = 0
        return True
