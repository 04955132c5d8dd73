"""Lists the keys of a bucket across the cluster, a page at a time in digest order (as for SCAN).

One live replica lists each partition, and this node does so if it is a replica. The partitions assigned to
one node are its *share*. A page is read in rounds over 1, 2, 4, ... partitions of other nodes, which get
their SCAN calls concurrently. So a full bucket costs little more than its page, and an empty bucket takes a
few rounds. If a replica reports *gaps*, that is, it may lack keys, all live replicas list the round's
partitions.

No state is kept between pages. A *cursor* is a *position*, the leading bits of the next key's digest,
combined with the bucket's generation (``cursor_at``). Only ``BucketLister.page`` takes and returns such
cursors. The methods below it use plain positions.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from functools import partial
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
from sadik.kernels import typed, versions
from sadik.members.view import NO_NODE, View
from sadik.node.background import read_cached
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.data.items import HashedKey, digest_in_bucket
from sadik.node.data.store import Store
from sadik.node.data.trees import digest_range
from sadik.node.keyspace.messages import BucketPage, ListingGaps, ScanReply, ScanRequest
from sadik.node.keyspace.pauses import wait_for_switch
from sadik.node.quorums import selection
from sadik.node.ranges import partition_ranges
from sadik.node.repair.anti_entropy.messages import pack, unpack
from sadik.storage.engine import DIGEST_BYTES, Entry

CURSOR_BITS: Final = 52
"""JavaScript and JSON can hold whole numbers of this size."""
POSITION_BITS: Final = 44
"""The first bits of a digest are its *position*. Keys with the same position are on one page."""
COUNT_MAX: Final = 10_000
"""The most keys of a page."""
PAGE_BYTES: Final = 1 << 20
"""Bytes of keys that fill a page; keys may be 64 KiB each."""
_RETRY_S: Final = 0.05
_ROUNDS_MAX: Final = 256
"""A page ends after this many rounds, even if it is empty.

Deleted or expired keys cost rounds, and so do nodes that list all buckets.
"""
_STEP_KEYS: Final = 512
"""The most keys and engine calls between two yields to the event loop, half a millisecond of work."""
_STEP_BYTES: Final = 4 * 1024 * 1024
_SCAN_KEYS_MAX: Final = 50_000
_SCAN_BYTES_MAX: Final = 16 * 1024 * 1024
"""Keys, and bytes of their values, that a node looks at for one request."""

Found = dict[bytes, bytes]
"""Keys by their digests, in digest order."""
Partitions = npt.NDArray[np.bool_]
"""A mask of selected partitions."""
Shares = dict[int, list[int]]
"""By the number of a node, the partitions that it lists."""


class NodeList(NamedTuple):
    """The keys that one node has listed, and the last digest that it has read; ``b""`` at the end."""

    found: Found
    last: bytes
    gaps: ListingGaps = ListingGaps.NONE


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
        all the time is in exactly one page. With ``only``, the keys of other partitions are left out.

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
            conversion, view = self._buckets.get(bucket).conversion, self._batches.view
            try:
                page = await self._page(bucket, position, min(count, COUNT_MAX), only, asks_all=asks_all)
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

    async def _page(
        self, bucket: bytes, position: int, count: int, only: Partitions | None, *, asks_all: bool
    ) -> BucketPage:
        """Run rounds until the page is full. ``width`` is the number of remote partitions per round."""
        if (found_bucket := self._buckets.get(bucket)).properties.together:
            # The replicas of other partitions need not be up.
            is_own = partitions_of_bucket(found_bucket, self._batches.view)
            only = is_own if only is None else only & is_own
        keys: list[bytes] = []
        size, width = 0, 1
        for _ in range(_ROUNDS_MAX):
            view = self._batches.view
            shift = POSITION_BITS - view.partition_bits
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
            read = partial(self._round, view, bucket, position, count - len(keys))
            # Ask one replica of each partition first, and all of them if it may lack keys. `asks_all` skips
            # the first step, except in a strongly consistent bucket, whose leaders have all keys.
            listed = None if asks_all and not self._buckets.is_strong(bucket) else await read(shares)
            if listed is None or any(listed.gaps.values()):
                listed = await read(shares := self._all_replicas(view, bucket, shares))
                if asks_all:
                    _check_gaps(shares, listed.gaps)
            found, position, is_exhausted, _ = listed
            keys += found.values()
            size += sum(map(len, found.values()))
            if position == 1 << POSITION_BITS:
                return BucketPage(keys, 0)
            if len(keys) >= count or size >= PAGE_BYTES or (keys and not is_exhausted):
                break
            # These partitions had too few keys for the page, so the next round asks for twice as many.
            if is_exhausted:
                width *= 2
        return BucketPage(keys, position)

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
            for number in selection.live_primaries(targets, partition) or [first]:
                wider.setdefault(number, []).append(partition)
        return wider

    async def _round(self, view: View, bucket: bytes, position: int, count: int, shares: Shares) -> _Round:
        """List up to ``count`` keys of some partitions."""
        # The digests to list are those in (`after`, `last`]. `end` is the position that follows them.
        after = ((position << (128 - POSITION_BITS)) - 1).to_bytes(DIGEST_BYTES, "big") if position else b""
        total = len({partition for partitions in shares.values() for partition in partitions})
        stop = max(partitions[-1] for partitions in shares.values()) + 1
        _, last = digest_range(stop - 1, view.partition_bits)
        end = stop << (POSITION_BITS - view.partition_bits)
        calls = []
        for number, partitions in shares.items():
            # Keys are spread evenly, so twice a node's share of the page is seldom too little.
            wanted = min(count, 2 * count * len(partitions) // total + 8)
            # One node lists a contiguous range, so the request need not name the partitions.
            is_range = len(shares) == 1 and stop - partitions[0] == total
            packed = b"" if is_range else pack(partitions, 2)
            request = ScanRequest(bucket, after, last, wanted, packed)
            calls.append(
                self._list_local(request) if number == view.me else self._ask(view.nodes[number], request)
            )
        found: Found = {}
        next_position = end
        lists = [await calls[0]] if len(calls) == 1 else await asyncio.gather(*calls)
        gaps = {number: listing.gaps for number, listing in zip(shares, lists, strict=True)}
        # A node that has stopped early may have more keys after `reached`. So the round is complete only up
        # to the lowest such digest. Keys beyond it are dropped below, and listed again later.
        for keys, reached, _ in lists:
            found |= keys
            if reached:
                next_position = min(
                    next_position, (int.from_bytes(reached, "big") + 1) >> (128 - POSITION_BITS)
                )
        # The local list is already sorted, and ends with a whole position.
        if len(calls) == 1 and view.me in shares:
            return _Round(found, next_position, next_position == end, gaps)
        ordered = sorted(found)
        if len(ordered) > count:
            # Keys of one position stay together.
            next_position = min(next_position, position_of(ordered[count - 1]) + 1)
        chosen = {key: found[key] for key in ordered[: bisect_left(ordered, next_position, key=position_of)]}
        return _Round(chosen, next_position, next_position == end, gaps)

    async def _ask(self, node: NodeId, request: ScanRequest) -> NodeList:
        """Send another node a SCAN call, and validate its reply."""
        reply = await self._endpoint.call(node, request)
        if reply.last and not request.after < reply.last <= request.stop:
            raise ProtocolError(
                f"node {node} listed keys up to {reply.last.hex()}, outside the requested range"
            )
        bucket = self._buckets.get(request.bucket)
        found = {digest_in_bucket(bucket, key): key for key in reply.keys}
        if reply.last and reply.last < (end := min(request.stop, _end_of(position_of(reply.last)))):
            # Earlier versions have finer positions, and may stop within one of this version's.
            remainder = msgspec.structs.replace(request, after=reply.last, stop=end, count=COUNT_MAX)
            rest = await self._ask(node, remainder)
            return NodeList(found | rest.found, end, max(reply.gaps, rest.gaps))
        return NodeList(found, reply.last, reply.gaps)

    async def _list_local(self, request: ScanRequest) -> NodeList:
        """List this node's keys for a request, and yield to the event loop between steps."""
        bucket = self._buckets.get(request.bucket)
        scan, cached = self._store.engine.scan, partial(read_cached, self._store.cold_reads)
        found: Found = {}
        # `is_complete` refers to the repair of eventually consistent buckets. The leader of a strongly
        # consistent partition has all acknowledged writes.
        gaps = ListingGaps.NONE if bucket.is_strong or self.is_complete() else ListingGaps.LOST
        scanned = read = size = steps = 0
        for after, last in self._ranges(request) if bucket.stored else ():
            # Once the page is full, the loop only completes the current position.
            is_full = False
            while True:
                wanted = _STEP_KEYS if is_full else min(_STEP_KEYS, request.count - len(found))
                page = await cached(partial(scan, after, last, wanted, _STEP_BYTES, bucket.space))
                names = sum([len(entry.name) for entry in page])
                if size + names > PAGE_BYTES:
                    page = page[: max(1, len(page) * (PAGE_BYTES - size) // max(1, names))]
                gaps = max(
                    [gaps, *(self._report_unreadable(entry.digest) for entry in page if entry.value is None)]
                )
                select = _keys_with_values if request.with_hidden else self._existing_keys
                living = await cached(partial(select, bucket, page))
                found |= living
                scanned += len(page)
                read += sum([len(entry.value or b"") for entry in page])
                size += sum(map(len, living.values()))
                steps += len(page) + 1
                if steps >= _STEP_KEYS:
                    steps = 0
                    await asyncio.sleep(0)
                if not page:
                    break
                after = page[-1].digest
                if not is_full and (
                    len(found) >= request.count
                    or size >= PAGE_BYTES
                    or scanned >= _SCAN_KEYS_MAX
                    or read >= _SCAN_BYTES_MAX
                ):
                    # Keys of one position stay together.
                    is_full = True
                    last = min(last, _end_of(position_of(after)))
            if is_full:
                # If no key follows, this page is the last one. The client gets no empty page.
                has_more = await cached(partial(scan, last, request.stop, 1, _STEP_BYTES, bucket.space))
                return NodeList(found, last if has_more else b"", gaps)
        return NodeList(found, b"", gaps)

    def _report_unreadable(self, digest: bytes) -> ListingGaps:
        """Report an unreadable record for repair, and return the kind of gap that it causes.

        In a strongly consistent bucket, another replica's copy then replaces this node's partition.
        """
        engine, trees = self._store.engine, self._store.trees
        # The engine has lost a region of its log, so any key may be affected, and not only this one.
        if engine.in_doubt:
            return ListingGaps.LOST
        if trees is not None:
            trees.note_unreadable(digest)
        return ListingGaps.DAMAGED if engine.is_rotten(digest) else ListingGaps.LOST

    def _existing_keys(self, bucket: Bucket, page: Sequence[Entry]) -> Found:
        """The keys of a page that exist. A collection exists if it has a live element."""
        look, flushed_at, now_ms = typed.look, bucket.flushed_at, self._store.clock.wall_ms()
        # A name consists of the bucket's prefix, the key's length in two bytes, and the key.
        start = len(bucket.prefix) + 2
        found: Found = {}
        for entry in page:
            if entry.value is None:
                continue
            view = look(entry.value, flushed_at, now_ms)
            # `kind` is set for the head of a collection, whose elements must be looked up. Otherwise `value`
            # is a string, and `total` a counter.
            if view.kind:
                named = HashedKey(bucket, entry.name[start:], entry.name, entry.digest)
                exists = self._store.record_of(named, entry.value, base=entry.value).exists
            else:
                exists = view.value is not None or view.total is not None
            if exists:
                found[entry.digest] = entry.name[start:]
        return found

    def _ranges(self, request: ScanRequest) -> Iterator[tuple[bytes, bytes]]:
        """The ranges of digests to read. Neighbouring partitions are one range."""
        if not request.partitions:
            yield request.after, request.stop
            return
        bits = self._batches.view.partition_bits
        for after, last in partition_ranges(unpack(request.partitions, 2), bits):
            if last > request.after:
                yield max(after, request.after), min(last, request.stop)

    async def _answer(self, sender: NodeId, request: ScanRequest) -> ScanReply:
        if len(request.after) not in (0, DIGEST_BYTES) or len(request.stop) != DIGEST_BYTES:
            raise ProtocolError("invalid scan request: malformed digest range")
        if request.count < 1:
            raise ProtocolError(f"invalid scan request: count must be at least 1, not {request.count}")
        found, last, gaps = await self._list_local(request)
        return ScanReply(list(found.values()), last, gaps)


def partitions_of_bucket(bucket: Bucket, view: View) -> Partitions:
    """Return the partitions that can hold keys of a bucket: one with ``together``, and otherwise all."""
    used = np.full(view.layout.partitions, not bucket.properties.together)
    used[view.partition_of(digest_in_bucket(bucket, b""))] = True
    return used


def _keys_with_values(bucket: Bucket, page: Sequence[Entry]) -> Found:
    """The keys of a page that have more than tombstones."""
    start = len(bucket.prefix) + 2
    return {
        entry.digest: entry.name[start:]
        for entry in page
        if entry.value and not versions.is_dead(entry.value)
    }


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
            f"all live replicas of partition {min(lacking)} have lost data that is not repaired yet"
        )


def cursor_at(bucket: Bucket, position: int) -> int:
    """The cursor of a position. Its low bits hold the bucket's generation, which decides the order of keys.

    The generation is subtracted, so an earlier version, which takes all bits for a position, skips no key.
    """
    step = 1 << (CURSOR_BITS - POSITION_BITS)
    return position and position * step - bucket.generation % step


def position_in(bucket: Bucket, cursor: int) -> int:
    """The inverse of ``cursor_at``. Raises ``InvalidRequest`` for a cursor of another generation."""
    step = 1 << (CURSOR_BITS - POSITION_BITS)
    position, rest = divmod(cursor + bucket.generation % step, step)
    if cursor < 0 or position >= 1 << POSITION_BITS:
        raise InvalidRequest("invalid cursor")
    # A remainder means that the cursor has another generation. In generation 0 it is accepted, because an
    # earlier version uses all bits for the position.
    if cursor and rest and bucket.generation:
        raise InvalidRequest(
            "invalid cursor: the bucket was converted during the scan; restart from cursor 0"
        )
    return position


def position_of(digest: bytes) -> int:
    return int.from_bytes(digest[:8], "big") >> (64 - POSITION_BITS)


def _end_of(position: int) -> bytes:
    """The last digest of a position."""
    return (((position + 1) << (128 - POSITION_BITS)) - 1).to_bytes(DIGEST_BYTES, "big")
