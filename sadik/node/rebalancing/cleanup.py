"""Cleanup after rebalancing: removes the partitions of which this node is no longer a replica.

``service.py`` calls it once the layout is settled. For each page of keys, this node sends the fingerprints to
a current replica (``Same``), and pushes the version sets that differ. Once that replica has a key on disk,
this node removes the key, unless it was written meanwhile.

Each call of ``clean_up`` is one *pass*. A *late write* is one that another node has sent under the previous
layout, or has kept as a hint. It may arrive during or after a pass, so ``service.py`` repeats the passes.

A *fingerprint* is a 64-bit hash of a version set. A page (``PackedScan``) holds ``taken`` records as packed
arrays of digests, names and values. A bucket's replication factor N (``Copies``) is a number, or a number for
each site.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import numpy as np
import numpy.typing as npt

from sadik.comms.messages import BULK, Kind
from sadik.comms.peers import Peers
from sadik.env.clock import Clock
from sadik.env.entropy import Entropy
from sadik.errors import ProtocolError, Unavailable
from sadik.ids import NodeId
from sadik.kernels import versions
from sadik.members.copies import Copies, is_within
from sadik.node.background import read_cached
from sadik.node.buckets.spaces import SkippedSpaces
from sadik.node.data import pages
from sadik.node.data.dot_source import draw_actor
from sadik.node.data.items import Item
from sadik.node.data.store import Store
from sadik.node.ranges import digest_range
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.oversized import OversizedSets
from sadik.node.repair.pushes import STORED, peer_errors_as_unavailable, push
from sadik.node.throttle import Throttle, WorkTimer
from sadik.storage.engine import DIGEST_BYTES, VALUE_BYTES_MAX, PackedScan

log = logging.getLogger("sadik.moves")

PAGE_KEYS: Final = messages.SAME_KEYS_MAX
PAGE_BYTES: Final = 1 << 20
CALL_TIMEOUT_MS: Final = 60_000
ERRORS_KEPT: Final = 8
_STEP_NS: Final = 1_000_000
"""The longest time that scans of empty partitions may hold the event loop."""

KeyMask = npt.NDArray[np.bool_]
Fingerprints = npt.NDArray[np.uint64]


@dataclass(slots=True)
class CleanupProgress:
    """The progress of the current or last cleanup.

    Attributes:
        partitions: The number of partitions to remove.
        done: The number of those that were scanned.
        keys, bytes: The totals removed since this node started.
        keys_sent: Keys that a current replica lacked, since this node started.
        errors: The first few reasons why some partitions could not be removed.
    """

    partitions: int = 0
    done: int = 0
    keys: int = 0
    bytes: int = 0
    keys_sent: int = 0
    errors: list[str] = field(default_factory=list)


class PartitionCleanup:
    """Hands the keys of former partitions to their present replicas, and removes them here.

    Args:
        partition_bits: log2 of the cluster's partitions.
        layout_mark: Returns ``Layout.mark``, which changes with the layout. A node with another one refuses
            ``Same``, so it gets no keys.
        before_removal: Awaited before keys are removed, so that the key-only hints that refer to them can
            copy their version sets. It gets the page's digests, and a function that returns the page's items
            at some indices.
    Attributes:
        progress: Replaced by the next call of ``clean_up``.
    """

    def __init__(
        self,
        *,
        store: Store,
        oversized: OversizedSets,
        partition_bits: int,
        peers: Peers,
        throttle: Throttle,
        clock: Clock,
        entropy: Entropy,
        layout_mark: Callable[[], int],
        before_removal: Callable[[bytes, Callable[[Sequence[int]], Sequence[Item]]], Awaitable[None]],
    ) -> None:
        self._before_removal = before_removal
        self._store = store
        self._oversized = oversized
        self._bits = partition_bits
        self._skipped = SkippedSpaces(store.buckets)
        self._peers = peers
        self._work = WorkTimer(clock, throttle)
        self._entropy = entropy
        self._layout_mark = layout_mark
        # The mark of the layout for which this node last drew a new actor id.
        self._actor_mark: int | None = None
        self.progress = CleanupProgress()

    async def clean_up(
        self, n: Copies, partitions: Sequence[int], replicas_of: Callable[[int], Sequence[NodeId]]
    ) -> set[int]:
        """Remove the keys of some partitions, in the buckets with N=``n``.

        The layout must be settled, so that no new request reads these partitions here. Late writes are safe:
        they stay for the next pass. It returns early if the layout changes, because this node may then be a
        replica again.

        Args:
            partitions: Ascending. This node must not be a replica of them.
            replicas_of: Returns a partition's current replicas.
        Returns:
            Partitions in which this pass has left nothing. Others have keys that were written meanwhile, that
            cannot be read now, or that no replica could take.
        Raises:
            StorageError: This node's engine refuses.
        """
        previous = self.progress
        self.progress = CleanupProgress(
            partitions=len(partitions), keys=previous.keys, bytes=previous.bytes, keys_sent=previous.keys_sent
        )
        layout_mark = self._layout_mark()
        empty: set[int] = set()
        failed: set[NodeId] = set()
        self._work.restart()
        for partition in partitions:
            after, last = digest_range(partition, self._bits)
            remaining = 0
            # The last page of a range has `page.last == last`, even if it is empty.
            while after != last:
                page = await read_cached(self._store.cold_reads, partial(self._read_page, n, after, last))
                if self._layout_mark() != layout_mark:
                    return empty
                if page.unreadable:
                    remaining += self._drop_corrupt(n, after, page.last, layout_mark)
                if page.taken:
                    remaining += await self._clean_page(n, page, replicas_of(partition), layout_mark, failed)
                after = page.last
                if self._work.worked_ns > _STEP_NS:
                    await self._work.rest(bytes_moved=0)
            self.progress.done += 1
            if not remaining:
                empty.add(partition)
        return empty

    def _read_page(self, n: Copies, after: bytes, last: bytes) -> PackedScan:
        # `read_cached` may have waited for the disk before this call, and that is no work.
        self._work.count_at_most(_STEP_NS)
        return self._store.engine.scan_packed(after, last, PAGE_KEYS, PAGE_BYTES, self._skipped.for_copies(n))

    def _drop_corrupt(self, n: Copies, after: bytes, last: bytes, layout_mark: int) -> int:
        """Remove the permanently corrupt records of a page; returns the number of other unreadable ones.

        The current replicas were filled from a quorum that did not need these records. A record stays if this
        node may still be its replica, because its bucket has another N or is unknown.

        It skips the same spaces as ``_read_page``. The copy of a strongly consistent partition may still be
        elected, and must not lack a record unnoticed. ``consistent/cleanup.py`` removes it as a whole.
        """
        engine, trees = self._store.engine, self._store.trees
        skipped = set(self._skipped.for_copies(n))
        left = 0
        while page := engine.scan(after, last, PAGE_KEYS, PAGE_BYTES):
            after = page[-1].digest
            for entry in page:
                if entry.value is not None or entry.space in skipped:
                    continue
                # The N of the record's bucket, or of all buckets if its space is unknown. A node that is no
                # replica for `n` is none for a smaller N either. `is_rotten` excludes a transient I/O error.
                known = self._store.buckets.replica_counts_of(entry.space)
                if all(is_within(copies, n) for copies in known) and engine.is_rotten(entry.digest):
                    self._renew_actor(layout_mark)
                    # A record of an unknown space may belong to such a copy, which this marks as unverified.
                    if trees is not None:
                        trees.on_unreadable(entry.digest)
                    # `Store.remove_records` needs the record's fingerprint, which cannot be computed.
                    engine.remove(entry.digest)
                else:
                    left += 1
        return left

    async def _clean_page(
        self, n: Copies, page: PackedScan, nodes: Sequence[NodeId], layout_mark: int, failed: set[NodeId]
    ) -> int:
        """Hand a page to one of ``nodes``, and remove it here; returns how many keys stay."""
        fingerprints = np.frombuffer(pages.fingerprints_of(page), np.uint64)
        is_stored = await self._hand_over(page, fingerprints, nodes, layout_mark, failed)
        if is_stored.any():
            await self._before_removal(bytes(page.digests), partial(_items, page))
        # The layout may have changed during the waits, and made this node a replica again. There must be no
        # `await` between this check and the removal.
        if self._layout_mark() != layout_mark:
            return page.taken
        self._renew_actor(layout_mark)
        return page.taken - self._remove(n, page, fingerprints, is_stored)

    def _renew_actor(self, layout_mark: int) -> None:
        """Draw a new actor before the first removal under a layout.

        This node is about to remove some of its own writes, and may become a replica again. Its next write of
        such a key under the same actor would claim to supersede them, and delete them on the other replicas.

        Once per layout is enough. A node writes under its actor only to keys of which it is a primary, and
        has another actor as a fallback (``coordinator/fallback.py``). So late writes never have the new one.
        """
        if self._actor_mark != layout_mark:
            # `Store.redraw_actor` would also rebuild all Merkle trees, which is needed only after a loss.
            self._store.actor = draw_actor(self._entropy)
            self._actor_mark = layout_mark

    async def _hand_over(
        self,
        page: PackedScan,
        fingerprints: Fingerprints,
        nodes: Sequence[NodeId],
        layout_mark: int,
        failed: set[NodeId],
    ) -> KeyMask:
        """Hand a page to ``nodes`` in turn until all keys are stored. Returns a mask of the stored keys."""
        is_stored = np.zeros(page.taken, np.bool_)
        for node in nodes:
            if is_stored.all() or node in failed or not self._peers.is_up(node):
                continue
            try:
                is_stored |= await self._hand_to(node, page, fingerprints, layout_mark)
            except (ProtocolError, Unavailable) as error:
                self._work.restart()
                failed.add(node)
                log.info("handoff to node %s failed: %s", node, error)
                if len(self.progress.errors) < ERRORS_KEPT:
                    self.progress.errors.append(f"{node}: {error}")
        return is_stored

    async def _hand_to(
        self, node: NodeId, page: PackedScan, fingerprints: Fingerprints, layout_mark: int
    ) -> KeyMask:
        """Send a node the keys of a page that it lacks; returns a mask of the keys that it now has."""
        is_stored = np.zeros(page.taken, np.bool_)
        # A reply may cover only the first keys, so ask again for the rest.
        asked = 0
        while asked < page.taken:
            digests = bytes(page.digests[DIGEST_BYTES * asked :])
            request = messages.Same(layout_mark, digests, fingerprints[asked:].tobytes())
            reply = await messages.ask(partial(self._call, node), request, messages.Flags)
            stop = asked + len(reply.flags)
            if not asked < stop <= page.taken:
                raise ProtocolError(f"the peer sent {len(reply.flags)} answers for {page.taken - asked} keys")
            # The peer syncs before it answers, so an equal key is on its disk.
            is_stored[asked:stop] = np.frombuffer(reply.flags, np.uint8) == messages.EQUAL
            asked = stop
        if not is_stored.all():
            different = np.flatnonzero(~is_stored).tolist()
            items = _items(page, different)
            await self._work.rest(sum([len(version_set) for _, _, version_set in items]))
            # With the reason "hint", the receiver replies only once it has the keys on disk.
            with peer_errors_as_unavailable():
                statuses = await self._oversized.send(partial(push, self._peers, node, reason="hint"), items)
            self._work.restart()
            self.progress.keys_sent += len(items)
            is_stored[different] = np.frombuffer(statuses, np.uint8) == STORED
        return is_stored

    async def _call(self, node: NodeId, payload: bytes) -> bytes:
        await self._work.rest(len(payload))
        with peer_errors_as_unavailable():
            reply = await self._peers.call(
                node, Kind.EXCHANGE, payload, timeout_ms=CALL_TIMEOUT_MS, lane=BULK
            )
        self._work.restart()
        return reply

    def _remove(self, n: Copies, page: PackedScan, fingerprints: Fingerprints, is_stored: KeyMask) -> int:
        """Remove the keys of a page that were handed over and have not changed since; returns how many."""
        # A late write may have changed a key during the handover, and the replica would lack that write.
        stored = self._store.engine.read_batch(page.taken, page.digests, VALUE_BYTES_MAX)
        packed = versions.fingerprints(stored.taken, page.digests, stored.data, stored.offsets)
        current = np.frombuffer(packed, np.uint64)
        # If the values have grown, the read may end early. The other keys then stay for the next cleanup.
        count = stored.taken
        removable = np.flatnonzero(is_stored[:count] & (current == fingerprints[:count]))
        digests = [bytes(page.digests[at : at + DIGEST_BYTES]) for at in (DIGEST_BYTES * removable).tolist()]
        self._store.remove_records(n, digests, fingerprints[removable].tobytes())
        self.progress.keys += len(digests)
        self.progress.bytes += (len(page.names) + len(page.values)) * len(digests) // page.taken
        return len(digests)


def _items(page: PackedScan, chosen: Sequence[int]) -> list[Item]:
    """The items at some indices of a scanned page."""
    names = pages.offsets(page.name_lengths).tolist()
    sets = pages.offsets(page.value_lengths).tolist()
    return [
        (
            bytes(page.digests[DIGEST_BYTES * i : DIGEST_BYTES * (i + 1)]),
            page.names[names[i] : names[i + 1]],
            page.values[sets[i] : sets[i + 1]],
        )
        for i in chosen
    ]
