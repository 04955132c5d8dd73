"""Streams a bucket's records to its staged copy while clients write. ``participant.py`` drives it.

Each node runs one ``CopySender`` per conversion, which has a role in each partition of the bucket:

role            the node is            it sends
sender          the first replica      to the keys' new replicas: all records in pages (``_send_page``), and
                                       each record that is written or removed (``_send_items``). A second pass
                                       verifies the pages (``_check_page``)
other replica   another replica        to the sender: its own page if that differs (``page_for``), and each
                                       record that changes here (``_push_to_sender``)
former replica  no replica any longer  to the sender: all its leftover records, as changes (``_note_page``)

The last two roles exist because a replica of an eventually consistent bucket may lack writes. The sender
merges what they send into its own records, and so tracks the result as a change.

Invariant: a new replica gets the states of a record, and the checks of it, in the order in which the sender
has read them. It overwrites its record without merging, so it ends up with exactly the sender's state. The
order holds because:

- there is no ``await`` between reading a record and ``_Window.add``;
- tasks start in the order of their creation, across both windows, and send before their first ``await``;
- all these calls use one link, which is FIFO, and the receiver handles each before the next.

Otherwise a page with an old value could arrive after the change that replaces it, and undo that write.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from functools import partial
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from sadik.comms.peers import Peers
from sadik.errors import ProtocolError, Unavailable
from sadik.features.conversions.messages import Check, ConvertMessage, ConvertReply, Fetch, Records
from sadik.features.conversions.strong_form import in_strong_form, page_in_strong_form
from sadik.ids import NodeId
from sadik.kernels import digest, packets, replica
from sadik.members.view import View
from sadik.node.background import read_cached
from sadik.node.buckets.bucket import Bucket
from sadik.node.data import pages
from sadik.node.data.items import EXCHANGE, Item, key_of
from sadik.node.data.store import Store
from sadik.node.ranges import partition_ranges
from sadik.node.repair.pushes import push
from sadik.node.throttle import Throttle
from sadik.storage.engine import DIGEST_BYTES, PackedScan

PAGE_KEYS: Final = 2048
PAGE_BYTES: Final = 1 << 19
SHARE_MIN: Final = 0.25
"""The minimum fraction of time for pages. Each write costs more during a copy, so throttling saves little."""
_CALLS_MAX: Final = 32
_BYTES_MAX: Final = 4 << 20
"""The sender waits while more calls than ``_CALLS_MAX``, or more bytes than this, have no reply."""
_GATHER_S: Final = 0.02
"""Changed records accumulate for this long, so that a hot key is sent once."""
_QUOTED_KEY_BYTES: Final = 100
_REASON: Final = EXCHANGE
"""A packet's header must name a reason for sending it. The receivers in a conversion ignore it."""

Ranges = list[tuple[bytes, bytes]]
"""Ranges of digests, each as the digest before it and its last digest."""


class _Window:
    """A window of calls in flight. They start in the order in which they were added.

    Args:
        is_paced: No client waits for these calls, so the receiver may delay its replies to slow them down.
    """

    def __init__(self, *, is_paced: bool) -> None:
        self.is_paced = is_paced
        self._calls: deque[tuple[asyncio.Task[object], int]] = deque()

    def add(self, call: Coroutine[Any, Any, object], size: int = 0) -> None:
        self._calls.append((asyncio.get_running_loop().create_task(call), size))

    async def wait(self, calls_max: int = 0) -> None:
        """Wait until at most ``calls_max`` calls and ``_BYTES_MAX`` bytes are left. Raises a call's error."""
        calls = self._calls
        while len(calls) > calls_max or sum([size for _, size in calls]) > _BYTES_MAX:
            oldest, _ = calls[0]
            await oldest
            calls.popleft()

    def cancel(self) -> None:
        for task, _ in self._calls:
            _drop(task)


class CopySender:
    """Sends this node's records of a bucket to the staged copy, or to their partition's sender.

    Args:
        target: The bucket as it will be after the conversion.
        call: Sends a CONVERT request to a node, which may be this one.

    Attributes:
        partitions: The partitions of the source for which this node is the sender.
        sent, checked: The number of records in the pages sent so far, and in those verified.
        timestamp_max: The greatest timestamp that the new replicas have reported.
    """

    def __init__(
        self,
        source: Bucket,
        target: Bucket,
        *,
        view: View,
        store: Store,
        peers: Peers,
        throttle: Throttle,
        call: Callable[[NodeId, ConvertMessage], Awaitable[ConvertReply]],
    ) -> None:
        self._source, self._target = source, target
        self._view, self._store, self._peers, self._throttle, self._call = view, store, peers, throttle, call
        # By partition, the node numbers of the primaries before and after the conversion. The driver requires
        # a settled layout, so there is no second set of replicas, and no change of N in progress.
        self._old_replicas = view.targets(source.properties.n).primaries
        self._new_replicas = view.targets(target.properties.n).primaries
        # The partitions that may have records. `together` puts all keys into one.
        self._source_partitions = (
            [source.properties.partition or 0]
            if source.properties.together
            else range(len(self._old_replicas))
        )
        self.partitions = [
            partition for partition in self._source_partitions if self._old_replicas[partition, 0] == view.me
        ]
        self.sent = self.checked = self.timestamp_max = 0
        self._becomes_strong = target.is_strong and not source.is_strong
        self._resolve = partial(store.buckets.resolvers.try_resolve, source)
        # Both passes must choose the same sibling, so they use the same time for expiry.
        self._now_ms = store.clock.wall_ms()
        # By digest, the names of the changed records that are not sent yet. The store adds each write and
        # removal to this very dict (`changes.track`), so it must never be replaced.
        self._changed: dict[bytes, bytes] = {}
        self._page_calls = _Window(is_paced=True)
        self._change_calls = _Window(is_paced=False)
        # Only one `_send_changes` may run, because it takes entries out of `_changed` across awaits.
        self._sending = asyncio.Lock()
        self._tasks: list[asyncio.Task[None]] = []
        self._is_tracking = True
        store.changes.track(source.name, self._changed)

    def stop(self) -> None:
        self._stop_tracking()
        for task in self._tasks:
            _drop(task)
        self._page_calls.cancel()
        self._change_calls.cancel()

    def _stop_tracking(self) -> None:
        if self._is_tracking:
            self._is_tracking = False
            self._store.changes.track(self._source.name, None)

    # The steps of the driver. It begins each only when all nodes have finished the one before:
    #
    # step      method                  afterwards, on all nodes
    # COPY      copy, until it is True  all pages are sent and verified
    # CATCH_UP  catch_up, repeatedly    few changes are unsent
    # SEAL      catch_up                no command writes, and the senders have merged all pushes
    # FINISH    catch_up(is_last=True)  the copy equals the source
    #
    # Both methods raise the error of a failed background task. A failed call for a change may go unnoticed
    # until `catch_up`, which waits for all of them.

    async def copy(self, timeout_s: float) -> bool:
        """Work on the pages. Returns False if they need more time."""
        if not self._tasks:
            self._tasks = [
                asyncio.create_task(self._copy_pages()),
                asyncio.create_task(self._stream_changes()),
            ]
        # `_stream_changes` runs until the last step, so a task that ends without an error is `_copy_pages`.
        done, _ = await asyncio.wait(self._tasks, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        self._raise_failure()
        return bool(done)

    async def catch_up(self, *, is_last: bool = False) -> None:
        """Send the records that have changed so far.

        Args:
            is_last: Send until none is left, and stop tracking. All nodes must have finished SEAL, because a
                push that arrived after this would reach the source, but not the copy.
        """
        async with self._sending:
            await self._send_changes()
            while is_last and self._changed:
                await self._send_changes()
            if is_last:
                self._stop_tracking()
            await self._change_calls.wait()
        self._raise_failure()

    def _raise_failure(self) -> None:
        for task in self._tasks:
            if task.cancelled():
                raise Unavailable("the conversion was cancelled")
            if task.done():
                task.result()

    # Pages.

    def page_for(self, fetch: Fetch) -> ConvertReply:
        """Serve the ``Fetch`` of a partition's sender. The reply has no records if the sender has the same.

        The hashes can match only if one page covers the ranges. So this page may be four times as large as
        the sender's, which allows for more garbage on this replica.
        """
        page = self._read(fetch.ranges, scale=4)
        is_known = not page.last and _hash_of(page) == fetch.known
        return ConvertReply(packet=b"" if is_known else packets.join_sets([page], _REASON), last=page.last)

    async def _copy_pages(self) -> None:
        """Send all pages of this node's partitions, and then verify them in a second pass."""
        if not self._source.is_strong:
            # A former replica may have the only copy of a write, until its cleanup has handed that over.
            is_foreign = (self._old_replicas != self._view.me).all(axis=1)
            await self._walk(
                [partition for partition in self._source_partitions if is_foreign[partition]], self._note_page
            )
        # A page must not span partitions with different replicas, because `_send_page` fetches all its ranges
        # from the replicas of the first one.
        groups: dict[frozenset[int], list[int]] = {}
        for partition in self.partitions:
            groups.setdefault(frozenset(self._old_replicas[partition].tolist()), []).append(partition)
        for partitions in groups.values():
            await self._walk(partitions, self._send_page)
        await self._walk(self.partitions, self._check_page)
        await self._page_calls.wait()

    async def _walk(self, partitions: Sequence[int], take: Callable[[PackedScan, Ranges], int]) -> None:
        """Pass each page of some partitions and its ranges to ``take``, which returns the bytes sent."""
        ranges = list(partition_ranges(partitions, self._view.partition_bits)) if partitions else []
        now_ns = self._store.clock.monotonic_ns
        while ranges:
            # No other task runs between the read and `take`, as the module's invariant requires.
            began_ns, page = await read_cached(self._store.cold_reads, partial(self._timed_read, ranges))
            covered, ranges = _split(ranges, page.last)
            size = take(page, covered)
            self._throttle.count(now_ns() - began_ns, size, share_min=SHARE_MIN)
            await self._throttle.rest()
            await self._page_calls.wait(_CALLS_MAX)
            # If clients change records faster than they are sent, the pages wait for that backlog.
            if len(self._changed) > _CALLS_MAX * PAGE_KEYS:
                await self.catch_up()

    def _timed_read(self, ranges: Ranges) -> tuple[int, PackedScan]:
        return self._store.clock.monotonic_ns(), self._read(ranges)

    def _read(self, ranges: Ranges, scale: int = 1) -> PackedScan:
        """Read the first page of the source in some ranges. ``scale`` multiplies the page size."""
        engine = self._store.engine
        others = [space for space in engine.spaces() if not self._source.owns_space(space)]
        page = pages.read_page(engine, ranges, scale * PAGE_KEYS, scale * PAGE_BYTES, others)
        if page.unreadable:
            self._store.check_losses()
            raise self._unreadable()
        return page

    def _unreadable(self) -> Unavailable:
        return Unavailable(f"node {self._peers.node} has lost data that is not repaired yet")

    def _note_page(self, page: PackedScan, ranges: Ranges) -> int:
        """Mark a former replica's records as changed, so that they are pushed to their senders."""
        self._changed.update({record_digest: name for record_digest, name, _ in pages.items_of(page)})
        return pages.size_of(page)

    def _send_page(self, page: PackedScan, ranges: Ranges) -> int:
        """Send a page to the new replicas, and fetch what the other old replicas have in its ranges."""
        if not self._source.is_strong:
            fetch = Fetch(ranges, _hash_of(page))
            # All partitions of a page have the same replicas. This node is the first of them.
            _, last_digest = ranges[0]
            for number in self._old_replicas[self._view.partition_of(last_digest), 1:].tolist():
                self._page_calls.add(self._merge_from(self._view.nodes[number], fetch))
        self.sent += page.taken
        self._send(self._converted(page), self._page_calls)
        return pages.size_of(page)

    async def _merge_from(self, node: NodeId, fetch: Fetch) -> None:
        """Merge another replica's records of some ranges. The new ones are tracked as changed records."""
        while fetch.ranges:
            reply = await self._call(node, fetch)
            after, _ = fetch.ranges[0]
            if reply.last and reply.last <= after:
                raise ProtocolError("invalid page of records in a conversion: the cursor did not advance")
            # An empty page is an empty packet (`join_sets`), so a batch has at least one record.
            if reply.packet:
                batch, _, _, _ = packets.decode_sets([reply.packet])
                self._store.merge(batch)
                # A status above KNOWN is a rejection. The copy would lack that record.
                if max(batch.status[: batch.count]) > replica.KNOWN:
                    raise Unavailable(f"node {self._peers.node} rejected a record from node {node}")
            _, remaining = _split(fetch.ranges, reply.last)
            fetch = Fetch(remaining, known=b"")

    def _check_page(self, page: PackedScan, ranges: Ranges) -> int:
        """Have the new replicas verify a page, except for the records whose changes are still unsent.

        A change that has left ``_changed`` is already in ``_change_calls``, so by the module's invariant it
        arrives before this check. A change after the page was read arrives after it.
        """
        self.checked += page.taken
        if self._changed and not self._changed.keys().isdisjoint(pages.split_digests(page.digests)):
            page = pages.page_of(
                [
                    (record_digest, name, stored)
                    for record_digest, name, stored in pages.items_of(page)
                    if record_digest not in self._changed
                ]
            )
        page = self._converted(page)
        fingerprints = np.frombuffer(pages.fingerprints_of(page), np.uint64)
        for node, index in self._by_new_replica(page):
            check = Check(_digests_at(page, index), fingerprints[index].tobytes())
            self._page_calls.add(self._check(node, check, page, index))
        return 0

    async def _check(self, node: NodeId, check: Check, page: PackedScan, index: NDArray[np.int32]) -> None:
        if (differing := (await self._call(node, check)).differing) is not None:
            # The modulo keeps an invalid reply within the list. The copy fails either way.
            _, name, _ = pages.items_of(page)[index[differing % len(index)]]
            key = key_of(name)[:_QUOTED_KEY_BYTES]
            raise Unavailable(f"the copy of key {repr(key)[1:]} differs from its source on node {node}")

    # Changed records.

    async def _stream_changes(self) -> None:
        """Keep sending the changed records in the background."""
        while self._is_tracking:
            async with self._sending:
                await self._send_changes()
            await asyncio.sleep(_GATHER_S)

    async def _send_changes(self) -> None:
        """Send each record that has changed so far, in the state that it has when it is read for sending."""
        digests = list(self._changed)
        done = 0
        while done < len(digests):
            by_sender = self._take_changes(digests[done : done + PAGE_KEYS])
            done += sum(map(len, by_sender.values()))
            if own := by_sender.pop(self._view.me, None):
                self._send_items(own)
            # The sender of a strongly consistent partition gets all writes from its leader, so the other
            # replicas push nothing.
            if not self._source.is_strong:
                for number, items in by_sender.items():
                    size = sum([len(stored) for _, _, stored in items])
                    self._change_calls.add(self._push_to_sender(self._view.nodes[number], items), size)
            await self._change_calls.wait(_CALLS_MAX)

    def _take_changes(self, digests: list[bytes]) -> dict[int, list[Item]]:
        """Read and untrack up to a page of changed records. Returns them by their sender's node number."""
        version_sets = self._store.sets(digests, PAGE_BYTES)
        digests = digests[: len(version_sets)]
        partitions = self._view.partitions_of(len(digests), b"".join(digests))
        senders = self._old_replicas[partitions, 0].tolist()
        by_sender: dict[int, list[Item]] = {}
        for number, record_digest, stored in zip(senders, digests, version_sets, strict=True):
            if stored is None:
                raise self._unreadable()
            name = self._changed.pop(record_digest)
            by_sender.setdefault(number, []).append((record_digest, name, stored))
        return by_sender

    async def _push_to_sender(self, sender: NodeId, items: list[Item]) -> None:
        """Have a partition's sender merge records that have changed on this replica."""
        # Leave out removals, which have an empty version set. They are this replica's own garbage collection,
        # and only those of the sender reach the copy. A client's delete is a tombstone, and is pushed.
        items, _ = _stored_and_removed(items)
        if items and any(await push(self._peers, sender, items, "conversion")):
            raise Unavailable(f"node {sender} rejected a record from node {self._peers.node}")

    def _send_items(self, items: list[Item]) -> None:
        """Send changed records to the new replicas. An empty version set becomes a removal."""
        if self._becomes_strong:
            flushed_at, now_ms = self._source.flushed_at, self._now_ms
            items = [
                (
                    record_digest,
                    name,
                    in_strong_form((record_digest, name, stored), flushed_at, now_ms, self._resolve),
                )
                for record_digest, name, stored in items
            ]
        written, removed = _stored_and_removed(items)
        self._send(self._placed(pages.page_of(written)), self._change_calls)
        removals = self._placed(pages.page_of(removed))
        for node, index in self._by_new_replica(removals):
            self._change_calls.add(self._save(node, Records(b"", removed=_digests_at(removals, index))))

    # Sending to the new replicas.

    def _converted(self, page: PackedScan) -> PackedScan:
        """Return a page as the staged copy stores it, with new digests and any siblings resolved."""
        if self._becomes_strong:
            page = page_in_strong_form(page, self._source.flushed_at, self._now_ms, self._resolve)
        return self._placed(page)

    def _placed(self, page: PackedScan) -> PackedScan:
        """Give the records of a page their names and digests in the staged copy."""
        old, new = self._source.prefix, self._target.prefix
        if old != new:
            # The source is a *spare*: a bucket of another name, in which an older release has left the keys.
            page = pages.page_of(
                [
                    (record_digest, new + name[len(old) :], stored)
                    for record_digest, name, stored in pages.items_of(page)
                ]
            )
        return pages.placed_in(self._target, page)

    def _by_new_replica(self, page: PackedScan) -> Iterator[tuple[NodeId, NDArray[np.int32]]]:
        """Yield each new replica with the indexes of its records in a converted page."""
        return pages.shares(self._view, self._new_replicas, page.taken, page.digests)

    def _send(self, page: PackedScan, window: _Window) -> None:
        """Send each new replica its records of a converted page."""
        whole = packets.join_sets([page], _REASON)
        # The packet is decoded only if some replica gets a part of it.
        batch = None
        for node, index in self._by_new_replica(page):
            packet = whole
            if len(index) < page.taken:
                if batch is None:
                    batch, _, _, _ = packets.decode_sets([whole])
                packet = packets.pass_sets(batch, index.tobytes(), _REASON)
            window.add(self._save(node, Records(packet, is_paced=window.is_paced)), len(packet))

    async def _save(self, node: NodeId, records: Records) -> None:
        reply = await self._call(node, records)
        self.timestamp_max = max(self.timestamp_max, reply.stamp)


def _split(ranges: Ranges, last: bytes) -> tuple[Ranges, Ranges]:
    """The parts of some ranges up to the end of a page, and those after it."""
    if not last:
        return ranges, []
    before = [(after, min(end, last)) for after, end in ranges if after < last]
    return before, [(max(after, last), end) for after, end in ranges if end > last]


def _stored_and_removed(items: list[Item]) -> tuple[list[Item], list[Item]]:
    """Separate the records with a version set from those that are removed, whose version set is empty."""
    kept = [(record_digest, name, stored) for record_digest, name, stored in items if stored]
    return kept, [(record_digest, name, stored) for record_digest, name, stored in items if not stored]


def _hash_of(page: PackedScan) -> bytes:
    return digest.digest(pages.fingerprints_of(page))


def _digests_at(page: PackedScan, index: NDArray[np.int32]) -> bytes:
    digests: NDArray[np.void] = np.frombuffer(page.digests, f"V{DIGEST_BYTES}")
    return digests[index].tobytes()


def _drop(task: asyncio.Task[Any]) -> None:
    """Cancel a task whose result is no longer needed, or discard its exception."""
    if not task.cancel() and not task.cancelled():
        task.exception()
