"""Refills: bulk copies of whole partitions between two replicas, if one of them lacks many keys.

Anti-entropy decides on a refill (``repair/anti_entropy/comparison.py``), and finds the remaining differences
afterwards. The pages are those of rebalancing (``copy_source.py``). A refill stores no progress, because the
Merkle trees show which partitions are done.

The initiator of the exchange drives both directions: it fetches pages by COPY calls, or pushes its own pages
by REPAIRS calls. Each of these steps returns the digest at which the page ended, or ``b""`` after the last.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from sadik.comms.messages import BULK, Kind
from sadik.comms.peers import Peers
from sadik.errors import Unavailable
from sadik.ids import NodeId
from sadik.kernels import replica
from sadik.members.copies import Copies
from sadik.node.background import wait_all
from sadik.node.data.batch_store import NOT_STORED
from sadik.node.data.items import REFILL
from sadik.node.rebalancing.copy_messages import CopyRequest
from sadik.node.rebalancing.copy_source import CopySource
from sadik.node.rebalancing.copying import CALL_TIMEOUT_MS, PartitionFetcher
from sadik.node.repair.anti_entropy.messages import UINT16, pack
from sadik.node.repair.anti_entropy.statistics import ExchangeProgress

_STREAMS: Final = 4
"""The number of pages in flight at once."""


class Refill:
    """The bulk copier (``PageCopier``) of one anti-entropy exchange with ``node``.

    Args:
        on_page: Called after each page. It raises ``Unavailable`` if the exchange must end.
    """

    def __init__(
        self,
        node: NodeId,
        progress: ExchangeProgress,
        on_page: Callable[[], None],
        *,
        fetcher: PartitionFetcher,
        source: CopySource,
        peers: Peers,
    ) -> None:
        self._node, self._progress, self._on_page = node, progress, on_page
        self._fetcher, self._source, self._peers = fetcher, source, peers

    async def fetch(self, n: Copies, partitions: Sequence[int]) -> None:
        await self._copy(self._fetch_page, n, partitions)

    async def send(self, n: Copies, partitions: Sequence[int]) -> None:
        await self._copy(self._send_page, n, partitions)

    async def _copy(
        self, copy_page: Callable[[CopyRequest], Awaitable[bytes]], n: Copies, partitions: Sequence[int]
    ) -> None:
        """Deal the partitions out to concurrent streams, each of which copies its pages in order."""

        async def stream(packed: bytes) -> None:
            after = b""
            while after := await copy_page(CopyRequest(n, packed, after)):
                self._on_page()
            self._on_page()

        count = min(_STREAMS, len(partitions))
        await wait_all(stream(pack(partitions[first::count], UINT16)) for first in range(count))

    async def _fetch_page(self, request: CopyRequest) -> bytes:
        page, changed = await self._fetcher.fetch_page(self._node, request)
        self._progress.keys_repaired += changed
        self._progress.bytes_received += len(page.packet)
        return page.last

    async def _send_page(self, request: CopyRequest) -> bytes:
        page = await self._source.throttled_page(request, REFILL)
        if page.packet:
            statuses = await self._peers.call(
                self._node, Kind.REPAIRS, page.packet, timeout_ms=CALL_TIMEOUT_MS, lane=BULK
            )
            self._progress.keys_repaired += statuses.count(replica.MERGED)
            self._progress.bytes_sent += len(page.packet)
            # A status of `NOT_STORED` or above means that the peer's storage has failed, so further pages
            # would be wasted. Other refusals concern single version sets, which the exchange finds again.
            if max(statuses, default=0) >= NOT_STORED:
                raise Unavailable(
                    "cannot store the transferred records: out of disk space or memory, or the disk is "
                    "failing"
                )
        return page.last
