"""The source's side of rebalancing and refills: serves pages of this node's records, statelessly.

``copying.py`` requests the pages, and ``refills.py`` also reads them here to push them to a peer.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from sadik.comms.messages import Kind, encode
from sadik.comms.peers import Peers
from sadik.env.clock import Clock
from sadik.errors import ProtocolError
from sadik.ids import NodeId
from sadik.kernels import packets
from sadik.node.background import read_cached
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.buckets.spaces import SkippedSpaces
from sadik.node.data import pages
from sadik.node.data.items import EXCHANGE
from sadik.node.ranges import partition_ranges
from sadik.node.rebalancing.copy_messages import PARTITIONS_MAX, CopyPage, CopyRequest, decode_request
from sadik.node.repair.anti_entropy.messages import UINT16, unpack
from sadik.node.throttle import Throttle
from sadik.storage.engine import Engine
from sadik.storage.log_engine import cold_reads_of

PAGE_KEYS: Final = 1024
"""The most keys in a page. Each engine scan counts as one more key."""
PAGE_BYTES: Final = 1 << 20
"""A page is full at this many bytes of names and version sets. A larger set ends its page."""


class CopySource:
    """Answers COPY requests with pages of version sets.

    Args:
        partition_bits: log2 of the cluster's partitions.
        bytes_max: The most bytes of version sets that one message can carry.
    """

    def __init__(
        self,
        engine: Engine,
        buckets: BucketRegistry,
        partition_bits: int,
        *,
        bytes_max: int,
        peers: Peers,
        throttle: Throttle,
        clock: Clock,
    ) -> None:
        self._engine, self._buckets, self._cold_reads = engine, buckets, cold_reads_of(engine)
        self._skipped = SkippedSpaces(buckets)
        self._bits = partition_bits
        self._bytes_max = bytes_max
        self._throttle = throttle
        self._clock = clock
        peers.serve(Kind.COPY, self._answer)

    async def _answer(self, node: NodeId, payload: bytes) -> bytes:
        return encode(await self.throttled_page(decode_request(payload)))

    async def throttled_page(self, request: CopyRequest, reason: int = EXCHANGE) -> CopyPage:
        """Read a page and wait for the throttle. The caller must send the page at once."""
        page = await read_cached(self._cold_reads, partial(self._counted_page, request, reason))
        await self._throttle.rest_before_reply()
        # Read the page again if there are caches. An eviction waits only for values that were already sent,
        # so a page from before the throttle's wait could resurrect an evicted key. The first read has
        # loaded the page from disk, and has charged the throttle for it.
        return self.page(request, reason) if self._buckets.caches else page

    def _counted_page(self, request: CopyRequest, reason: int) -> CopyPage:
        """Read a page, and charge its time and size to the throttle."""
        began_ns = self._clock.monotonic_ns()
        page = self.page(request, reason)
        self._throttle.count(self._clock.monotonic_ns() - began_ns, len(page.packet))
        return page

    def page(self, request: CopyRequest, reason: int = EXCHANGE) -> CopyPage:
        """Read the next page of version sets of some partitions.

        Unreadable records are left out. The Merkle tree comparison after the pages reports them, so their
        partitions do not count as compared with this node.

        Args:
            reason: The code in the packet's header that tells the receiver why it gets these sets.
        Raises:
            ProtocolError: The partitions are out of range, unsorted, or too many.
            StorageError: The engine cannot answer.
        """
        ranges = [(max(start, request.after), end) for start, end in self._ranges(request)]
        page = pages.read_page(
            self._engine, ranges, PAGE_KEYS, PAGE_BYTES, self._skipped.for_copies(request.n)
        )
        if pages.size_of(page) > self._bytes_max:
            # The last set does not fit. The Merkle tree comparison after the pages requests it alone.
            page = pages.page_of(pages.items_of(page)[:-1], page.last)
        return CopyPage(packets.join_sets([page], reason), page.last)

    def _ranges(self, request: CopyRequest) -> Iterator[tuple[bytes, bytes]]:
        """The digest ranges of the requested partitions. Adjacent partitions are one range."""
        partitions = unpack(request.partitions, UINT16)
        if not 1 <= len(partitions) <= PARTITIONS_MAX:
            raise ProtocolError(
                f"invalid copy request: expected 1 to {PARTITIONS_MAX} partitions, got {len(partitions)}"
            )
        return partition_ranges(partitions, self._bits)
