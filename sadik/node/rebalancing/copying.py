"""The receiving side of rebalancing: copies partitions to a new replica, while clients read and write.

``service.py`` starts the copy once all coordinators send their writes to this node too. The older data
arrives in two steps:

1. Pages from one old replica bring the bulk (COPY calls, answered by ``copy_source.py``).
2. A Merkle tree comparison with each old replica finds the rest (``repair/anti_entropy/comparison.py``). Only
   this step proves a partition complete.

All data is merged, so neither step can overwrite a newer write. ``copy_progress.py`` stores the progress.
Each call handles the buckets with one replication factor N.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from sadik.comms.messages import BULK, Kind, encode
from sadik.comms.peers import Peers
from sadik.env.clock import Clock
from sadik.errors import ProtocolError, SadikError, Unavailable
from sadik.ids import NodeId
from sadik.kernels import packets, replica
from sadik.members.copies import Copies
from sadik.node.data.items import Item
from sadik.node.data.store import Store
from sadik.node.quorums import selection
from sadik.node.ranges import digest_range
from sadik.node.rebalancing.copy_messages import PARTITIONS_MAX, CopyPage, CopyRequest, decode_page
from sadik.node.rebalancing.copy_progress import CopyProgress, CopyProgressStore
from sadik.node.repair.anti_entropy.comparison import MerkleComparison
from sadik.node.repair.anti_entropy.local_replica import LocalReplica
from sadik.node.repair.anti_entropy.messages import UINT16, Begin, pack
from sadik.node.repair.anti_entropy.statistics import ExchangeProgress
from sadik.node.repair.pushes import peer_errors_as_unavailable, push
from sadik.node.throttle import Throttle, WorkTimer
from sadik.storage.service import SyncService

log = logging.getLogger("sadik.moves")

PLANNED_MAX: Final = 1024
"""The most partitions that one step assigns to source nodes. Such a step takes 2 ms."""
REQUESTS_PER_NODE: Final = 2
"""The number of concurrent requests to one node. It reads a page while this node merges another."""
PAUSE_MS: Final = 500
"""The pause before a difference is checked again, as in anti-entropy."""
CALL_TIMEOUT_MS: Final = 60_000
"""The time-out for a page. It is long, because the source serves its clients first."""
ERRORS_KEPT: Final = 8


@dataclass(slots=True)
class FetchStatistics:
    """The counts of the current or last call of ``fetch_partitions``.

    Attributes:
        partitions: The number of partitions to fetch.
        copied: The number of those whose pages have all arrived.
        keys, bytes: The totals in all pages since this node started.
        comparison: The counts of the Merkle tree comparisons that follow the pages.
        errors: The first few reasons why some pages or comparisons have failed.
    """

    partitions: int = 0
    copied: int = 0
    keys: int = 0
    bytes: int = 0
    comparison: ExchangeProgress = field(default_factory=ExchangeProgress)
    errors: list[str] = field(default_factory=list)


class PartitionFetcher:
    """Fetches this node's new partitions from their old replicas.

    Args:
        begin: Gives the message that opens a comparison. A peer with another layout refuses it.
    Attributes:
        statistics: Replaced by the next call of ``fetch_partitions``.
    """

    def __init__(
        self,
        *,
        me: NodeId,
        store: Store,
        local_replica: LocalReplica,
        sync: SyncService,
        peers: Peers,
        throttle: Throttle,
        clock: Clock,
        begin: Callable[[], Begin],
        pause_ms: int = PAUSE_MS,
    ) -> None:
        self._me = me
        self._store = store
        self._local_replica = local_replica
        self._sync = sync
        self._peers = peers
        self._throttle = throttle
        self._clock = clock
        self._begin = begin
        self._pause_s = pause_ms / 1000
        self._bits = local_replica.trees.partition_bits
        self._progress_store = CopyProgressStore(store.engine, clock)
        self._comparison_work = WorkTimer(clock, throttle)
        self._sites: Mapping[NodeId, int] = {}
        self.statistics = FetchStatistics()
        store.buckets.on_resize.subscribe(self._progress_store.discard_comparisons)

    async def fetch_partitions(
        self,
        version: int,
        n: Copies,
        sources: Mapping[int, Sequence[NodeId]],
        sites: Mapping[NodeId, int],
        neighbours: Mapping[int, NodeId],
    ) -> dict[int, frozenset[NodeId]]:
        """Fetch some partitions of the buckets with ``n`` copies from their old replicas.

        Work that was done for this version is not repeated, even after a restart. A failure is noted and
        skipped, so call this again until the result has enough nodes.

        Args:
            version: Identifies the layout that makes this node a replica.
            sources: By partition, its old replicas for this ``n``; those that are down are skipped. If this
                node is one of them, it fetches no pages, and is only compared with the others.
            sites: Each node's site, numbered by distance. The nearest sources come first.
            neighbours: By partition, a new replica in this site that has it already. It only serves pages.
        Returns:
            By partition, the old replicas that this node has been compared with. This node has everything
            that they had, as durably as its sync mode promises.
        Raises:
            StorageError: This node's engine refuses.
        """
        self._sites = sites
        progress = self._progress_store.resume_or_reset(version, n)
        progress.finish(partition for partition, nodes in sources.items() if self._me in nodes)
        self.statistics = FetchStatistics(
            partitions=len(sources), keys=self.statistics.keys, bytes=self.statistics.bytes
        )
        with_neighbours = {partition: [node, *sources[partition]] for partition, node in neighbours.items()}
        await self._copy(n, progress, {**sources, **with_neighbours})
        await self._compare(n, progress, sources)
        self._progress_store.write()
        # The caller reports the partitions as complete, so a power failure must not take their data.
        await self._sync.secure(self._store.ticket_last)
        return {
            partition: frozenset(
                node for node in nodes if node == self._me or partition in progress.compared.get(node, ())
            )
            for partition, nodes in sources.items()
        }

    # Pages

    async def _copy(self, n: Copies, progress: CopyProgress, sources: Mapping[int, Sequence[NodeId]]) -> None:
        """Fetch the pages of all partitions that are not copied yet."""
        failed: set[NodeId] = set()
        uncopied = sorted(sources.keys() - progress.copied)
        self.statistics.copied = len(sources) - len(uncopied)
        for first in range(0, len(uncopied), PLANNED_MAX):
            await self._copy_some(n, progress, uncopied[first : first + PLANNED_MAX], sources, failed)

    async def _copy_some(
        self,
        n: Copies,
        progress: CopyProgress,
        partitions: Sequence[int],
        sources: Mapping[int, Sequence[NodeId]],
        failed: set[NodeId],
    ) -> None:
        """Fetch pages of each partition from one node that is up, and from another one where that fails."""
        while True:
            by_source = selection.copy_sources(
                self._me,
                {
                    partition: sources[partition]
                    for partition in partitions
                    if partition not in progress.copied
                },
                lambda node: node not in failed and self._peers.is_up(node),
                self._sites,
            )
            if not by_source:
                return
            try:
                async with asyncio.TaskGroup() as streams:
                    for node, assigned in by_source.items():
                        groups = deque(_groups(assigned, progress))
                        for _ in range(REQUESTS_PER_NODE):
                            streams.create_task(self._copy_from(node, n, progress, groups, failed))
            except ExceptionGroup as errors:
                raise errors.exceptions[0] from errors

    async def _copy_from(
        self, node: NodeId, n: Copies, progress: CopyProgress, groups: deque[list[int]], failed: set[NodeId]
    ) -> None:
        """Fetch groups of partitions from a node, one after the other, until none is left or it fails."""
        while groups and node not in failed:
            try:
                await self._copy_group(node, n, progress, groups.popleft())
            except (ProtocolError, Unavailable) as error:
                failed.add(node)
                self._note_failure(node, error)

    async def _copy_group(
        self, node: NodeId, n: Copies, progress: CopyProgress, partitions: list[int]
    ) -> None:
        """Fetch all pages of some partitions from one node, and record the progress after each page."""
        after = progress.cursors.get(partitions[0], b"")
        while partitions:
            page, _ = await self.fetch_page(node, CopyRequest(n, pack(partitions, UINT16), after))
            # An empty cursor marks the last page. Otherwise a partition is done once the cursor has passed
            # its last digest.
            after = page.last
            done = [p for p in partitions if not after or digest_range(p, self._bits)[1] <= after]
            progress.finish(done)
            partitions = partitions[len(done) :]
            if partitions:
                progress.cursors[partitions[0]] = after
            self.statistics.copied += len(done)
            self._progress_store.write_if_due()

    async def fetch_page(self, node: NodeId, request: CopyRequest) -> tuple[CopyPage, int]:
        """Fetch and merge a page, then throttle. Returns it, and the number of sets that it changed."""
        reply = await self._call(node, Kind.COPY, encode(request))
        began_ns = self._clock.monotonic_ns()
        page = decode_page(reply, request.after)
        changed = self._merge(page) if page.packet else 0
        await self._throttle.rest(self._clock.monotonic_ns() - began_ns, len(reply))
        return page, changed

    def _merge(self, page: CopyPage) -> int:
        """Merge a page into this node's data. The later comparison finds any set that is refused."""
        batch, _, _, _ = packets.decode_sets([page.packet])
        self._store.merge(batch)
        self.statistics.keys += batch.count
        self.statistics.bytes += len(page.packet)
        return batch.status.count(replica.MERGED, 0, batch.count)

    # Comparisons

    async def _compare(
        self, n: Copies, progress: CopyProgress, sources: Mapping[int, Sequence[NodeId]]
    ) -> None:
        """Compare the copied partitions with each of their old replicas, once."""
        old_replicas = {node for nodes in sources.values() for node in nodes}
        for node in sorted(old_replicas, key=lambda node: (self._sites[node], node)):
            compared = progress.compared.setdefault(node, set())
            wanted = sorted(
                partition
                for partition, nodes in sources.items()
                if node in nodes and partition in progress.copied and partition not in compared
            )
            if node == self._me or not wanted or not self._peers.is_up(node):
                continue
            comparison = MerkleComparison(
                self._local_replica,
                begin=self._begin(),
                shared=lambda n, wanted=wanted: wanted,  # type: ignore[misc]
                progress=self.statistics.comparison,
                call=partial(self._throttled_exchange_call, node),
                push=partial(self._throttled_push, node),
                pause=self._pause,
                # A key that clients keep writing may have an older sibling that only the old replica has.
                merge_busy_keys=True,
            )
            self._comparison_work.restart()
            try:
                await comparison.run(n)
            except (ProtocolError, Unavailable) as error:
                self._note_failure(node, error)
            # `covered` has only the partitions that were compared completely, so it is valid after an error
            # too.
            compared |= comparison.covered

    async def _call(self, node: NodeId, kind: Kind, payload: bytes) -> bytes:
        with peer_errors_as_unavailable():
            return await self._peers.call(node, kind, payload, timeout_ms=CALL_TIMEOUT_MS, lane=BULK)

    async def _throttled_exchange_call(self, node: NodeId, payload: bytes) -> bytes:
        await self._comparison_work.rest(len(payload))
        reply = await self._call(node, Kind.EXCHANGE, payload)
        self._comparison_work.restart()
        return reply

    async def _throttled_push(self, node: NodeId, items: Sequence[Item]) -> bytes:
        await self._comparison_work.rest(sum(len(stored) for _, _, stored in items))
        with peer_errors_as_unavailable():
            statuses = await push(self._peers, node, items, "exchange")
        self._comparison_work.restart()
        return statuses

    async def _pause(self) -> None:
        await asyncio.sleep(self._pause_s)
        self._comparison_work.restart()

    def _note_failure(self, node: NodeId, error: SadikError) -> None:
        log.info("cannot fetch records from node %s: %s", node, error)
        if len(self.statistics.errors) < ERRORS_KEPT:
            self.statistics.errors.append(f"{node}: {error}")


def _groups(partitions: Sequence[int], progress: CopyProgress) -> list[list[int]]:
    """Group partitions into requests.

    A request has one cursor, so only the first partition of a group may be partly copied.
    """
    groups: list[list[int]] = []
    for partition in partitions:
        if not groups or len(groups[-1]) == PARTITIONS_MAX or partition in progress.cursors:
            groups.append([])
        groups[-1].append(partition)
    return groups
