"""Lists the keys of a bucket across the cluster, a page at a time in digest order (as for SCAN).

One live replica lists each partition, and this node does so if it is a replica. The partitions assigned to
one node are its *share*. A page is read in rounds over 1, 2, 4, ... partitions of other nodes, which get
their SCAN calls concurrently. So a full bucket costs little more than its page, and an empty bucket takes a
few rounds. Each node also reports its *gaps* (``ListingGaps``), the reason why its list may lack keys. In
ascending order they are NONE, DAMAGED (permanently corrupt records) and LOST (data that may still come back).
If a replica reports any, all live primaries list the round's partitions.

No state is kept between pages. A *cursor* (``cursors.py``) encodes a *position*, the leading bits of the next
key's digest. Only ``BucketLister.page`` takes and returns cursors. The methods below it use plain positions.
A cursor cannot point between two keys of one position, so a page always ends with a whole position.

Ranges of digests exclude their start and include their end: (``after``, ``last``], or in a ``ScanRequest``
(``after``, ``stop``]. Ranges of partitions and positions exclude their end.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import msgspec
import numpy as np
import numpy.typing as npt

from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import Kind
from sadik.comms.peers import Peers
from sadik.comms.time_limits import REQUEST_ROUND_TRIPS
from sadik.errors import InvalidRequest, ProtocolError, Unavailable
from sadik.ids import NodeId
from sadik.members.view import NO_NODE, View
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.data.items import digest_of_key
from sadik.node.data.store import Store
from sadik.node.data.trees import digest_range
from sadik.node.keyspace import cursors
from sadik.node.keyspace.cursors import cursor_at, last_digest_of, position_after, position_in, position_of
from sadik.node.keyspace.local_scan import PAGE_BYTES, Found, LocalScan, NodeList
from sadik.node.keyspace.messages import ListingGaps, ScanReply, ScanRequest
from sadik.node.keyspace.pauses import wait_for_switch
from sadik.node.quorums import selection
from sadik.node.ranges import partition_ranges
from sadik.node.repair.anti_entropy.messages import UINT16, pack, unpack
from sadik.storage.engine import DIGEST_BYTES

COUNT_MAX: Final = 10_000
"""The most keys of a page."""
_RETRY_S: Final = 0.05
_ROUNDS_MAX: Final = 256
"""A page ends after this many rounds, even if it is empty.

A round finds no key if all keys that it reads are deleted or expired.
"""

Partitions = npt.NDArray[np.bool_]
"""A mask of selected partitions."""
Shares = dict[int, list[int]]
"""By the number of a node, the partitions that it lists."""


class BucketPage(NamedTuple):
    """A page of a bucket's keys in digest order; ``cursor`` is 0 at the end (and to start)."""

    keys: list[bytes]
    cursor: int


class _Round(NamedTuple):
    """The result of one round: the keys of some partitions, and the position at which to continue.

    Attributes:
        is_exhausted: No key of these partitions is left for the next round.
        gaps: The gaps that each node has reported, by node number.
    """

    found: Found
    position: int
    is_exhausted: bool
    gaps: dict[int, ListingGaps]


class BucketLister:
    """Lists buckets for clients, and partitions of them for other nodes.

    The subclass for strongly consistent buckets (``features/keyspace/strong_listing.py``) overrides
    ``_listers`` and ``_list_local``, and calls ``_ask``.

    Attributes:
        is_complete: Tells whether this node has no known loss of data.
    """

    def __init__(
        self,
        batches: BatchCoordinator,
        store: Store,
        peers: Peers,
        is_complete: Callable[[], bool],
        timeout_ms: int,
    ) -> None:
        self.is_complete = is_complete
        self._batches = batches
        self._store = store
        self._buckets = store.buckets
        # The receiver may have to ask the leaders of strongly consistent partitions.
        self._endpoint = Endpoint(
            peers,
            Kind.SCAN,
            ScanRequest,
            ScanReply,
            self._answer,
            timeout_ms=timeout_ms,
            round_trips=REQUEST_ROUND_TRIPS,
        )

    async def page(
        self,
        bucket: bytes,
        cursor: int,
        count: int,
        only: Partitions | None = None,
        *,
        asks_all: bool = False,
    ) -> BucketPage:
        """About ``count`` existing keys from a cursor on; fewer at the end, or if the keys are large.

        Nothing is kept between calls, so a cursor survives restarts and changes of nodes. A key that exists
        all the time is in exactly one page, unless all replicas that were asked lack it. With ``only``, the
        keys of other partitions are left out.

        Args:
            asks_all: List the keys that any live replica has.
        Raises:
            InvalidRequest: A cursor outside 0 .. 2**52 - 1 or from before a conversion, or ``count`` < 1.
            Unavailable: No replica of the next partition can be reached. With ``asks_all``, a replica that
                has lost data does not count.
        """
        await wait_for_switch(self._buckets, bucket)
        position = position_in(self._buckets.get(bucket), cursor)
        keys, following = await self.page_at(bucket, position, count, only, asks_all=asks_all)
        # This raises if a conversion has reordered the keys meanwhile, because the position would then skip
        # or repeat keys.
        position_in(current := self._buckets.get(bucket), cursor)
        return BucketPage(keys, cursor_at(current, following))

    async def page_at(
        self, bucket: bytes, position: int, count: int, only: Partitions | None, *, asks_all: bool = False
    ) -> BucketPage:
        """Like ``page``, with positions in place of cursors."""
        if count < 1:
            raise InvalidRequest("count must be at least 1")
        deadline_ns = 0
        while True:
            await wait_for_switch(self._buckets, bucket)
            conversion = self._buckets.get(bucket).conversion
            view = self._batches.view
            try:
                page = await self._fill_page(bucket, position, min(count, COUNT_MAX), only, asks_all=asks_all)
            except Unavailable:
                # Retry: a strongly consistent partition may be in an election, as after each conversion. Or a
                # node has just failed, and other replicas can list its partitions.
                deadline_ns = deadline_ns or self._batches.deadline_ns()
                may_succeed = self._buckets.is_strong(bucket) or view is not self._batches.view
                if not may_succeed or self._batches.now_ns() >= deadline_ns:
                    raise
                await asyncio.sleep(_RETRY_S)
                continue
            # If the bucket was converted meanwhile, some nodes have listed its keys in another order.
            if self._buckets.get(bucket).conversion == conversion:
                return page

    async def _fill_page(
        self, bucket: bytes, position: int, count: int, only: Partitions | None, *, asks_all: bool
    ) -> BucketPage:
        """Run rounds until the page is full. ``width`` is the number of remote partitions per round."""
        known = self._buckets.get(bucket)
        if known.properties.together:
            # All keys of this bucket are in one partition. The replicas of the others need not be up.
            is_own = partitions_of_bucket(known, self._batches.view)
            only = is_own if only is None else only & is_own
        keys: list[bytes] = []
        key_bytes = 0
        width = 1
        for _ in range(_ROUNDS_MAX):
            view = self._batches.view
            shift = cursors.POSITION_BITS - view.partition_bits
            wanted = np.arange(position >> shift, 1 << view.partition_bits)
            if only is not None:
                wanted = wanted[only[wanted]]
                if not wanted.size:
                    return BucketPage(keys, 0)
                position = max(position, int(wanted[0]) << shift)
            shares = self._assign_partitions(view, bucket, wanted, width)
            if not shares:
                if keys:
                    break
                raise Unavailable(f"no replica of partition {position >> shift} can be reached")
            listed = await self._list_shares(
                view, bucket, position, count - len(keys), shares, asks_all=asks_all
            )
            position = listed.position
            keys += listed.found.values()
            key_bytes += sum(map(len, listed.found.values()))
            if position == 1 << cursors.POSITION_BITS:
                return BucketPage(keys, 0)
            if len(keys) >= count or key_bytes >= PAGE_BYTES or (keys and not listed.is_exhausted):
                break
            # These partitions had too few keys for the page, so the next round asks for twice as many.
            if listed.is_exhausted:
                width *= 2
        return BucketPage(keys, position)

    async def _list_shares(
        self, view: View, bucket: bytes, position: int, count: int, shares: Shares, *, asks_all: bool
    ) -> _Round:
        """Ask one replica of each partition, and then all live primaries if some node may lack keys."""
        # `asks_all` skips the first step, except with strong consistency, where leaders have all keys.
        if not asks_all or self._buckets.is_strong(bucket):
            listed = await self._run_round(view, bucket, position, count, shares)
            if all(gaps == ListingGaps.NONE for gaps in listed.gaps.values()):
                return listed
        shares = self._all_replicas(view, bucket, shares)
        listed = await self._run_round(view, bucket, position, count, shares)
        if asks_all:
            _check_gaps(shares, listed.gaps)
        return listed

    def _assign_partitions(
        self, view: View, bucket: bytes, wanted: npt.NDArray[np.int64], width: int
    ) -> Shares:
        """Assign the first ``wanted`` partitions to the nodes that list them. Keys are numbers of nodes.

        Other nodes get up to ``width`` partitions, and this node gets its own between them. The result is
        empty if no node can list the first partition.
        """
        numbers = self._listers(view, bucket)[wanted]
        # Stop at the first remote partition beyond `width`, or at the first one without a live replica.
        ends = [len(numbers), *np.flatnonzero(numbers != view.me)[width : width + 1].tolist()]
        ends += np.flatnonzero(numbers == NO_NODE)[:1].tolist()
        numbers = numbers[: min(ends)]
        return {
            number: wanted[np.flatnonzero(numbers == number)].tolist()
            for number in np.unique(numbers).tolist()
        }

    def _listers(self, view: View, bucket: bytes) -> selection.Numbers:
        """Return the number of the node that lists each partition, or ``NO_NODE``."""
        known = self._buckets.get(bucket)
        return selection.listers(
            view.targets(known.properties.n, bucket), self._batches.routes.lagging(known)
        )

    def _all_replicas(self, view: View, bucket: bytes, shares: Shares) -> Shares:
        """Assign the partitions of some shares to all of their live primaries."""
        targets = view.targets(self._buckets.get(bucket).properties.n, bucket)
        wider: Shares = {}
        for partition, first in sorted(
            (assigned, node) for node, partitions in shares.items() for assigned in partitions
        ):
            for number in selection.live_primaries_of(targets, partition) or [first]:
                wider.setdefault(number, []).append(partition)
        return wider

    async def _run_round(
        self, view: View, bucket: bytes, position: int, count: int, shares: Shares
    ) -> _Round:
        """List up to ``count`` keys of some partitions."""
        requests = _scan_requests(view, bucket, position, count, shares)
        calls = [
            self._list_local(request) if number == view.me else self._ask(view.nodes[number], request)
            for number, request in requests.items()
        ]
        node_lists = [await calls[0]] if len(calls) == 1 else await asyncio.gather(*calls)
        gaps = {number: node_list.gaps for number, node_list in zip(shares, node_lists, strict=True)}
        end_position = _end_partition(shares) << (cursors.POSITION_BITS - view.partition_bits)
        next_position = end_position
        found: Found = {}
        for node_list in node_lists:
            found |= node_list.found
            # A node that has stopped early may have more keys. So the round is complete only up to the lowest
            # digest at which a node has stopped. Keys beyond it are dropped below, and listed again later.
            if node_list.last:
                next_position = min(next_position, position_after(node_list.last))
        # The result of `_list_local` is already sorted, and ends with a whole position.
        if shares.keys() != {view.me}:
            ordered = sorted(found)
            if len(ordered) > count:
                next_position = min(next_position, position_of(ordered[count - 1]) + 1)
            kept = ordered[: bisect_left(ordered, next_position, key=position_of)]
            found = {digest: found[digest] for digest in kept}
        return _Round(found, next_position, is_exhausted=next_position == end_position, gaps=gaps)

    async def _ask(self, node: NodeId, request: ScanRequest) -> NodeList:
        """Send another node a SCAN call, and validate its reply."""
        reply = await self._endpoint.call(node, request)
        if reply.last and not request.after < reply.last <= request.stop:
            raise ProtocolError(
                f"node {node} listed keys up to {reply.last.hex()}, outside the requested range"
            )
        bucket = self._buckets.get(request.bucket)
        found = {digest_of_key(bucket, key): key for key in reply.keys}
        if reply.last:
            whole_last = min(request.stop, last_digest_of(position_of(reply.last)))
            # Earlier versions have finer positions, and may stop within one of this version's.
            if reply.last < whole_last:
                remainder = msgspec.structs.replace(
                    request, after=reply.last, stop=whole_last, count=COUNT_MAX
                )
                rest = await self._ask(node, remainder)
                return NodeList(found | rest.found, whole_last, max(reply.gaps, rest.gaps))
        return NodeList(found, reply.last, reply.gaps)

    async def _list_local(self, request: ScanRequest) -> NodeList:
        """List this node's keys for a request.

        The keys are in digest order, and end with a whole position. ``_run_round`` relies on both, also in a
        subclass.
        """
        bucket = self._buckets.get(request.bucket)
        # `is_complete` refers to the repair of eventually consistent buckets. The leader of a strongly
        # consistent partition has all acknowledged writes.
        gaps = ListingGaps.NONE if bucket.is_strong or self.is_complete() else ListingGaps.LOST
        return await LocalScan(self._store, bucket, request, gaps).run(self._ranges(request))

    def _ranges(self, request: ScanRequest) -> Iterator[tuple[bytes, bytes]]:
        """The ranges of digests to read. Neighbouring partitions are one range."""
        if not request.partitions:
            yield request.after, request.stop
            return
        bits = self._batches.view.partition_bits
        for after, last in partition_ranges(unpack(request.partitions, UINT16), bits):
            if last > request.after:
                yield max(after, request.after), min(last, request.stop)

    async def _answer(self, sender: NodeId, request: ScanRequest) -> ScanReply:
        if len(request.after) not in (0, DIGEST_BYTES) or len(request.stop) != DIGEST_BYTES:
            raise ProtocolError("invalid scan request: malformed digest range")
        if request.count < 1:
            raise ProtocolError(f"invalid scan request: count must be at least 1, not {request.count}")
        found, last, gaps = await self._list_local(request)
        return ScanReply(list(found.values()), last, gaps)


def _scan_requests(
    view: View, bucket: bytes, position: int, count: int, shares: Shares
) -> dict[int, ScanRequest]:
    """Return the request for each node's share of a round, by node number."""
    after = last_digest_of(position - 1) if position else b""
    end_partition = _end_partition(shares)
    _, last = digest_range(end_partition - 1, view.partition_bits)
    partition_count = len({partition for partitions in shares.values() for partition in partitions})
    requests: dict[int, ScanRequest] = {}
    for number, partitions in shares.items():
        # Keys are spread evenly, so twice a node's share of the page is seldom too little.
        key_count = min(count, 2 * count * len(partitions) // partition_count + 8)
        # If one node lists a contiguous range, the request need not name the partitions.
        is_range = len(shares) == 1 and end_partition - partitions[0] == partition_count
        packed = b"" if is_range else pack(partitions, UINT16)
        requests[number] = ScanRequest(bucket, after, last, key_count, packed)
    return requests


def _end_partition(shares: Shares) -> int:
    """The partition that follows the last one of some shares."""
    return max(partitions[-1] for partitions in shares.values()) + 1


def partitions_of_bucket(bucket: Bucket, view: View) -> Partitions:
    """Return the partitions that can hold keys of a bucket: one with ``together``, and otherwise all."""
    used = np.full(view.layout.partitions, not bucket.properties.together)
    used[view.partition_of(digest_of_key(bucket, b""))] = True
    return used


def _check_gaps(shares: Shares, gaps: dict[int, ListingGaps]) -> None:
    """Raise ``Unavailable`` if only nodes that have lost data have listed some partition."""
    intact = {
        partition
        for number, partitions in shares.items()
        if gaps[number] != ListingGaps.LOST
        for partition in partitions
    }
    if lacking := {partition for partitions in shares.values() for partition in partitions} - intact:
        raise Unavailable(
            f"all live primaries of partition {min(lacking)} have lost data that is not repaired yet"
        )
