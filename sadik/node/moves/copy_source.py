"""The sending side of a move: it serves pages of this node's keys, and keeps no state between them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from sadik.comms.messages import Kind, encode
from sadik.comms.peers import Peers
from sadik.env.clock import Clock
from sadik.errors import ProtocolError
from sadik.ids import NodeId
from sadik.kernels import packets
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.data.items import EXCHANGE
from sadik.node.data.ranges import partition_ranges
from sadik.node.moves.copy_messages import PARTITIONS_MAX, CopyPage, CopyRequest, decode_request
from sadik.node.moves.spaces import SkippedSpaces
from sadik.node.pace import Pace
from sadik.node.repair.exchange_messages import unpack
from sadik.storage.engine import Engine, PackedScan

PAGE_KEYS: Final = 1024
"""The most keys in a page. Each call of the engine counts as a key, too."""
PAGE_BYTES: Final = 1 << 20
"""Bytes of names and version sets that fill a page; a greater set is the last of its page."""
_REST_S_MAX: Final = 30.0
_SPACES_PER_KEY: Final = 16
"""Skipping this many spaces takes as long as reading one key."""


class CopySource:
    """Answers COPY requests with pages of version sets.

    Args:
        partition_bits: log2 of the cluster's partitions.
        bytes_max: ``OversizedSets.bytes_max``.
    """

    def __init__(
        self,
        engine: Engine,
        buckets: BucketRegistry,
        partition_bits: int,
        *,
        bytes_max: int,
        peers: Peers,
        pace: Pace,
        clock: Clock,
    ) -> None:
        self._engine, self._buckets = engine, buckets
        self._skipped = SkippedSpaces(buckets)
        self._bits = partition_bits
        self._bytes_max = bytes_max
        self._pace = pace
        self._clock = clock
        peers.serve(Kind.COPY, self._answer)

    async def _answer(self, node: NodeId, payload: bytes) -> bytes:
        return encode(await self.paced_page(decode_request(payload)))

    async def paced_page(self, request: CopyRequest, reason: int = EXCHANGE) -> CopyPage:
        """Read a page, and rest for it. The caller must send it at once."""
        began_ns = self._clock.monotonic_ns()
        page = self.page(request, reason)
        # Defer a longer rest to the next page, so that the caller does not time out.
        with suppress(TimeoutError):
            async with asyncio.timeout(_REST_S_MAX):
                await self._pace.rest(self._clock.monotonic_ns() - began_ns, len(page.packet))
        # An eviction waits only for the values that were sent, so the page could bring an evicted key back.
        return self.page(request, reason) if self._buckets.caches else page

    def page(self, request: CopyRequest, reason: int = EXCHANGE) -> CopyPage:
        """Read the next page of version sets of some partitions.

        Raises:
            ProtocolError: The partitions are out of range, unsorted, or too many.
            StorageError: The engine cannot answer.
        """
        scans: list[PackedScan] = []
        keys_left, bytes_left = PAGE_KEYS, PAGE_BYTES
        without = self._skipped.for_copies(request.n)
        for start, end in self._ranges(request):
            last = max(start, request.after)
            if last >= end:
                continue
            if keys_left > 0 and bytes_left > 0:
                scan = self._engine.scan_packed(last, end, keys_left, bytes_left, without)
                keys_left -= scan.taken + 1 + len(without) // _SPACES_PER_KEY
                bytes_left -= len(scan.names) + len(scan.values)
                if PAGE_BYTES - bytes_left <= self._bytes_max:
                    scans.append(scan)
                elif scan.taken > 1:
                    # The last set does not fit. The comparison after the pages asks for it alone.
                    scans.append(self._engine.scan_packed(last, end, scan.taken - 1, PAGE_BYTES, without))
                last = scan.last
            if last < end:
                return CopyPage(packets.join_sets(scans, reason), last)
        return CopyPage(packets.join_sets(scans, reason), b"")

    def _ranges(self, request: CopyRequest) -> Iterator[tuple[bytes, bytes]]:
        """The digest ranges of the requested partitions. Adjacent partitions are one range."""
        partitions = unpack(request.partitions, 2)
        if not 1 <= len(partitions) <= PARTITIONS_MAX:
            raise ProtocolError(f"{len(partitions)} partitions asked for, must be 1 to {PARTITIONS_MAX}")
        return partition_ranges(partitions, self._bits)
