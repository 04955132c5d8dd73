"""The purge rounds that this node's disk has seen, and the recovery of a disk that has missed some.

A *purge round* removes the tombstones of evicted keys on all nodes (``protocol.py``). A node that starts on
an older copy of its disk, such as a snapshot, may have the values without their tombstones, and repair would
resurrect them. So each node persists two timestamps:

timestamp  meaning                                     raised by
clean      this disk has no value whose tombstone was  a ``PreparePurge``, which makes the tombstones durable;
           purged by a round up to this timestamp      dropping the caches (exclusion, old disk)
purged     the latest round that ended in a ``Purge``  that ``Purge``

Each node sends *purged* in an ``EvictionHistory`` to each node that connects. No round is purged before all
nodes have prepared it, so a receiver whose *clean* is lower has an old disk. It drops its copy of the caches,
and is refilled. ``Exclusions.drop_copies`` ends with an fsync, so a power failure cannot undo a drop and keep
the *clean* that is raised after it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

import numpy as np

from sadik.errors import ClockError
from sadik.features.caches.exclusion import Exclusions
from sadik.features.caches.messages import EvictionHistory
from sadik.ids import NodeId
from sadik.node.buckets.registry import Bucket
from sadik.node.node import Node

log = logging.getLogger("sadik.caches")

# The keys of the two timestamps in the system table.
_CLEAN: Final = b"caches:settled"
_PURGED: Final = b"caches:forgotten"


class PurgeHistory:
    """Persists the timestamps of purge rounds, reports them, and drops this node's outdated caches.

    Args:
        bytes_of: Returns the bytes of a bucket on this node.
    """

    def __init__(self, core: Node, exclusions: Exclusions, bytes_of: Callable[[Bucket], int]) -> None:
        self._core, self._exclusions = core, exclusions
        self._buckets, self._engine = core.store.buckets, core.store.engine
        stored = dict(self._engine.system_items())
        self._timestamps = {name: int.from_bytes(stored.get(name, b"")[:8]) for name in (_CLEAN, _PURGED)}
        self._advance_clock(self._timestamps[_CLEAN])
        # This node may have missed the ``Purge`` of the last round that it prepared, so assume there was one.
        self._limit_backdating(self._timestamps[_CLEAN])
        # The buckets that may still have records or hints from before this start, and those that were caches
        # then. A bucket that was created or filled later cannot have values from an old disk.
        self._from_disk = [
            name for name, bucket in self._buckets.by_name.items() if core.hints.has_sets or bytes_of(bucket)
        ]
        self._were_caches = set(self._buckets.caches)
        # Nodes with complete data that have taken part in purge rounds which this node's disk has missed.
        self._newer_nodes: set[NodeId] = set()
        # The nodes that have stayed connected since the latest ``PreparePurge``, and so still have the same
        # disks.
        self._prepared_with: set[NodeId] = set()

    # This node's part in purge rounds.

    def begin_prepare(self, timestamp: int) -> int:
        """Store the timestamp of a ``PreparePurge``. Returns the ticket, or 0 if it was stored already.

        The caller syncs the engine's latest ticket in either case.
        """
        return self._persist_timestamp(_CLEAN, timestamp)

    def end_prepare(self, connected: Iterable[NodeId]) -> None:
        """Remember the other nodes of a round that this node has just prepared."""
        self._prepared_with = set(connected)

    def on_purge(self, timestamp: int) -> None:
        """Record that all nodes, except an excluded one, have prepared a round."""
        # Record only a round up to the latest one that this node has prepared. A later one says nothing about
        # the nodes' disks.
        if timestamp <= self._timestamps[_CLEAN]:
            self._persist_timestamp(_PURGED, timestamp)
            self._limit_backdating(timestamp)
            self._exclusions.end(timestamp)

    def on_link_down(self, node: NodeId) -> None:
        """Stop relying on a node's disk, because the node may return with another one."""
        self._newer_nodes.discard(node)
        self._prepared_with.discard(node)

    def on_restored_backup(self) -> None:
        """Reset *purged*. The nodes were backed up at different times, so none may make another look old."""
        if self._timestamps[_PURGED]:
            self._engine.system_put(_PURGED, bytes(8))
            self._timestamps[_PURGED] = 0

    # The exchange of histories.

    def report(self, former_caches: Iterable[bytes]) -> EvictionHistory | None:
        """Return the history for a node that connects; None if there is nothing to report."""
        core, caches = self._core, self._buckets.caches
        exclusion = self._exclusions.latest if self._exclusions.latest.node else None
        purged = self._timestamps[_PURGED]
        if not (caches or exclusion or purged):
            return None
        # The receiver may drop its copy on the strength of this list, so it names no node that may lack data.
        # While any node is being refilled, this node vouches only for itself.
        complete = [] if core.batches.routes.refilling else sorted(self._prepared_with)
        if core.anti_entropy.is_complete_in([*caches, *former_caches]):
            complete.append(core.id)
        return EvictionHistory(self._buckets.export(caches), purged, exclusion, tuple(complete))

    def catch_up(self, node: NodeId, history: EvictionHistory) -> None:
        """Handle another node's history: apply the missed flushes, and drop outdated copies."""
        try:
            self._buckets.merge(history.metadata)
        finally:
            # Gossip would resend the bucket metadata, but nothing resends the rest of this notice.
            self._limit_backdating(history.stamp)
            self._apply_own_exclusion(history)
            if history.stamp > self._timestamps[_CLEAN]:
                self._recover_old_disk(node, history)

    def _apply_own_exclusion(self, history: EvictionHistory) -> None:
        """Drop this node's copies of caches if the others have purged tombstones without it."""
        exclusion = history.exclusion
        if exclusion is not None and self._exclusions.applies_to_this_node(exclusion):
            self._limit_backdating(exclusion.stamp)
            self._exclusions.apply(exclusion)
            # The copies are dropped, so the rounds missed until then must not make this disk look old.
            self._persist_timestamp(_CLEAN, exclusion.stamp)

    def _recover_old_disk(self, node: NodeId, history: EvictionHistory) -> None:
        """Drop the caches of a disk that lacks tombstones which the other nodes have purged.

        A cache is dropped only if it can be refilled. Otherwise replicas that all have old disks would lose
        every key.
        """
        # An older release sends no list, and is trusted to be complete itself.
        self._newer_nodes.update((node,) if history.complete is None else history.complete)
        # A bucket may have become a cache, or stopped being one, since the disk was copied.
        outdated = [
            name for name in self._from_disk if name in self._were_caches or name in self._buckets.caches
        ]
        refillable = [name for name in outdated if self._can_refill(self._buckets.get(name))]
        if refillable:
            self._exclusions.drop_copies(refillable)
            log.warning("this node started from an outdated copy of its data directory; refilling its caches")
        # The remaining ones stay outdated, even if they stop being caches.
        still_outdated = [name for name in outdated if name not in refillable]
        self._from_disk = still_outdated
        self._were_caches = set(still_outdated)
        # While one remains, keep the old timestamp, so that the next history or restart tries again. A bucket
        # with N=1 has no replica to be refilled from.
        if not any(self._core.routing.effective_n(name) > 1 for name in still_outdated):
            self._persist_timestamp(_CLEAN, history.stamp)

    def _can_refill(self, bucket: Bucket) -> bool:
        """Return True if this node can copy each of its partitions from a complete, newer replica."""
        view = self._core.batches.view
        # A row of node numbers per partition.
        primaries = view.targets(bucket.properties.n, bucket.name).primaries
        own_partitions = primaries[(primaries == view.me).any(axis=1)]
        is_newer = np.array([node in self._newer_nodes for node in view.nodes], np.bool_)
        return bool(is_newer[own_partitions].any(axis=1).all())

    # Timestamps.

    def _persist_timestamp(self, name: bytes, timestamp: int) -> int:
        """Raise a timestamp in the system table. Returns the engine's ticket, or 0 if it is not higher."""
        if timestamp <= self._timestamps[name]:
            return 0
        ticket = self._engine.system_put(name, timestamp.to_bytes(8))
        self._timestamps[name] = timestamp
        self._advance_clock(timestamp)
        return ticket

    def _advance_clock(self, timestamp: int) -> None:
        """Advance the hybrid clock, so that later blind writes rank above a ``PreparePurge``.

        A timestamp that comes from a faulty clock is ignored.
        """
        with suppress(ClockError):
            self._core.store.hybrid.observe(timestamp)

    def _limit_backdating(self, timestamp: int) -> None:
        """Stop updates from being backdated below the timestamp of purged tombstones.

        An update gets the lowest timestamp that it can, so that a concurrent blind write wins over it. But
        this node may lack tombstones that another replica still has, and an update must rank above them.

        A running node raises the limit at the ``Purge``, and not at the ``PreparePurge``. Until all nodes
        have prepared, a blind write below the timestamp may be in flight, and would lose to an update that
        has missed it.
        """
        backdating = self._core.store.backdating
        backdating.evicted = max(backdating.evicted, timestamp)
