"""Batches the gets and puts of an embedding program, as the Redis server does for its clients.

``coordinator.py`` adds the requests. Those of one turn share a batch if they have the same bucket and
options.

The fast path may return a request unexecuted (status AGAIN), for example while its coordinator is
unresponsive. A server would then run a command handler, but the core has none. Instead:

- A get is coordinated on this node, with a quorum read.
- A put is resubmitted until its deadline.
- During a rolling upgrade, a put is instead forwarded in the message of version 0.5.0 (``older_nodes.py``).
- A request for a *cold* record, which is not in the page cache, is resubmitted once it has been fetched.
"""

from __future__ import annotations

import asyncio
from array import array
from collections.abc import Sequence
from functools import partial
from typing import Final

from sadik.env.awaiting import settle
from sadik.env.tracebacks import drop_traceback
from sadik.errors import CorruptRecord, InvalidRequest, Misrouted, SadikError, Unavailable
from sadik.kernels import batch as columns
from sadik.kernels import digest
from sadik.node.coordinator.batches import TICK_MS, BatchCoordinator
from sadik.node.coordinator.embedded.older_nodes import OlderNodes
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.readiness import Readiness
from sadik.node.coordinator.reads.prefetch import Prefetcher
from sadik.node.coordinator.updates import NewerSets
from sadik.node.data.store import Store
from sadik.node.quorums.options import RequestOptions
from sadik.storage.cold_reads import ColdRead

_BATCH_REQUESTS_MAX: Final = 1024
_BATCH_BYTES: Final = 1 << 20


class _RequestGroup:
    """A batch with one operation and one future per request. A deadline of 0 is set at submission.

    A batch runs only once. It takes requests until it is submitted or read, which calls ``Batch.link`` to add
    its result columns. A retry therefore runs a new group, which ``pick`` copies from one that has run.
    """

    def __init__(self, bucket: bytes, options: RequestOptions | None, deadline_ns: int = 0) -> None:
        self.bucket, self.options, self.deadline_ns = bucket, options, deadline_ns
        self.batch = columns.Batch()
        self.futures: list[asyncio.Future[bytes]] = []

    def pick(self, indices: Sequence[int]) -> _RequestGroup:
        """Copy some requests of a group that has run into one that has not."""
        group = _RequestGroup(self.bucket, self.options, self.deadline_ns)
        group.batch = self.batch.pick(array("i", indices).tobytes())
        group.futures = [self.futures[index] for index in indices]
        return group


class RequestBatcher:
    """Collects requests until the end of the turn. ``pending`` holds the futures that are unresolved."""

    def __init__(
        self,
        batches: BatchCoordinator,
        store: Store,
        readiness: Readiness,
        older: OlderNodes,
        prefetcher: Prefetcher,
    ) -> None:
        self._prefetcher = prefetcher
        self._fetches: set[asyncio.Task[None]] = set()
        self.pending: set[asyncio.Future[bytes]] = set()
        self._batches, self._store, self._readiness, self._older = batches, store, readiness, older
        self._loop = asyncio.get_running_loop()
        # By bucket and options, the group that still accepts requests in this turn.
        self._open: dict[tuple[bytes, RequestOptions | None], _RequestGroup] = {}

    def add(
        self,
        kind: int,
        bucket: bytes,
        key: bytes,
        payload: bytes,
        options: RequestOptions | None,
        ttl_ms: int | None = None,
    ) -> asyncio.Future[bytes]:
        """Add an operation to this turn's batch, and return the future of its encoded result.

        Args:
            ttl_ms: A positive TTL for a put; None for the bucket's default.
        """
        name = digest.address_name(self._store.bucket(bucket).name, key)
        group = self._open.get((bucket, options))
        if group is None or len(group.futures) == _BATCH_REQUESTS_MAX or group.batch.used > _BATCH_BYTES:
            group = self._open[bucket, options] = _RequestGroup(bucket, options)
            self._loop.call_soon(self._submit, group)
        group.batch.append(kind, name, payload, ttl_ms or -1)
        future: asyncio.Future[bytes] = self._loop.create_future()
        group.futures.append(future)
        self.pending.add(future)
        return future

    def _submit(self, group: _RequestGroup) -> None:
        if self._open.get((group.bucket, group.options)) is group:
            del self._open[group.bucket, group.options]
        group.deadline_ns = group.deadline_ns or self._batches.deadline_ns(group.options)
        try:
            if not self._readiness.is_open:
                raise Unavailable(f"node {self._batches.node} is not running; nothing was done")
            if self._store.bucket(group.bucket).is_strong:
                raise InvalidRequest(
                    "the embedded API does not support strongly consistent buckets: use a Redis or HTTP "
                    "client"
                )
            # Each request is a run of its own, so that it is answered as soon as it has its quorum.
            stops, done = [*range(1, len(group.futures) + 1)], partial(self._on_answers, group)
            self._batches.submit(group.batch, stops, done, group.options, group.deadline_ns)
        except Exception as error:  # noqa: BLE001  The callers get it.
            for future in group.futures:
                self._end(future, error)

    def _on_answers(self, group: _RequestGroup, batch: columns.Batch, indices: Sequence[int]) -> None:
        """Resolve the futures of decided requests, and retry the requests that were not executed."""
        unexecuted = [index for index in indices if batch.status[index] == columns.AGAIN]
        # The status AGAIN does not tell why. If any of these records is cold, all of them are resubmitted
        # after the fetch.
        digests = b"".join(map(batch.digest, unexecuted))
        if digests and (cold := self._store.cold_reads.find_cold(digests)):
            task = self._loop.create_task(self._resubmit_when_warm(group, unexecuted, cold))
            self._fetches.add(task)
            task.add_done_callback(self._fetches.discard)
            indices = [index for index in indices if batch.status[index] != columns.AGAIN]
        reads, retries = [], []
        for index in indices:
            future, error = group.futures[index], batch.errors.get(index)
            if batch.status[index] == columns.OK or future.done():
                # A future that is done already was cancelled. It is only removed from ``pending``.
                self._end(future, batch.value(index))
            elif self._may_read_here(group, index, error):
                reads.append(index)
            elif error is not None and not isinstance(error, Misrouted):
                self._end(future, error)
            else:
                done = partial(self._on_forwarded, group, index)
                is_forwarded = self._older.forward(batch, index, group.options, group.deadline_ns, done)
                if not is_forwarded:
                    retries.append(index)
        if reads:
            part = group.pick(reads)
            self._batches.updates.read_from_replicas(
                part.batch, part.deadline_ns, part.options, partial(self._on_read, part)
            )
        if retries:
            self._retry(group, retries)

    async def _resubmit_when_warm(self, group: _RequestGroup, indices: list[int], cold: ColdRead) -> None:
        """Fetch the cold records of some requests, and resubmit them.

        The fetch raises no error of its own. A record that cannot be read fails its resubmitted request.
        """
        try:
            async with asyncio.timeout((group.deadline_ns - self._batches.now_ns()) / 1e9):
                await self._prefetcher.fetch(self._store.bucket(group.bucket), cold)
        except TimeoutError:
            for index in indices:
                self._end(group.futures[index], Unavailable("the disk read took too long; nothing was done"))
        else:
            self._resubmit(group, indices)

    def _may_read_here(self, group: _RequestGroup, index: int, error: SadikError | None) -> bool:
        """Return True if a get that did not succeed should be repeated as a quorum read from this node.

        While a conversion changes the digests of the keys (``stops_reads``), the get must wait instead,
        because it might look in the wrong place. A corrupt record may be intact on other replicas.
        """
        if group.batch.kinds[index] != columns.CONTEXT_GET or self._store.bucket(group.bucket).stops_reads:
            return False
        if isinstance(error, CorruptRecord):
            return not self._batches.is_alone
        return group.batch.status[index] == columns.AGAIN

    def _on_read(self, group: _RequestGroup, pending: PendingBatch, newer_sets: NewerSets) -> None:
        """Resolve gets from the result of their quorum read."""
        now_ms, unread = self._store.clock.wall_ms(), []
        for index, future in enumerate(group.futures):
            if group.batch.status[index] == columns.AGAIN:
                # The read did not fit into the batch.
                unread.append(index)
            else:
                # ``newer_sets`` has the merged version set wherever the local one (``before``) is not enough.
                version_set = newer_sets.get(index) or pending.before(index)
                self._end(future, self._outcome_of_get(group.batch, index, version_set, now_ms))
        if unread:
            self._retry(group, unread)

    def _outcome_of_get(
        self, batch: columns.Batch, index: int, version_set: bytes, now_ms: int
    ) -> bytes | SadikError:
        """Return the encoded result of a get on a version set, or the error of the get or its quorum read."""
        if index in batch.errors:
            return batch.errors[index]
        # This is ``ContextOperations.run``. A get returns None only after it has put an error in the batch.
        no_writer = None
        outcome = self._store.run_context(no_writer, batch, now_ms, index, version_set)
        if outcome is None:
            return batch.errors[index]
        result, _ = outcome
        return result

    def _on_forwarded(self, group: _RequestGroup, index: int, outcome: bytes | Exception) -> None:
        if isinstance(outcome, Misrouted):
            self._retry(group, [index])
        else:
            self._end(group.futures[index], outcome)

    def _retry(self, group: _RequestGroup, indices: list[int]) -> None:
        """Resubmit requests until their deadline.

        If they are only a part of their batch, the other requests may have crowded them out, so they are
        resubmitted at once. Otherwise they wait for one tick.
        """
        delay_ms = TICK_MS if len(indices) == len(group.futures) else 0
        try:
            if any(group.batch.kinds[index] & columns.WRITES for index in indices):
                # If a put was returned because its new bucket cannot be stored, this raises that error, which
                # is better than retrying until the deadline.
                bucket = self._store.buckets.for_write(group.bucket)
            else:
                bucket = self._store.buckets.get(group.bucket)
            if self._batches.now_ns() + delay_ms * 1_000_000 >= group.deadline_ns:
                cause = (
                    "the bucket is paused" if bucket.is_paused else "no replica can coordinate the request"
                )
                raise Misrouted(f"{cause}; nothing was done")
            self._loop.call_later(delay_ms / 1000, self._resubmit, group, indices)
        except SadikError as error:
            for index in indices:
                self._end(group.futures[index], error)

    def _resubmit(self, group: _RequestGroup, indices: list[int]) -> None:
        """Submit some requests of a group that has run, except those that their callers have cancelled."""
        waiting = []
        for index in indices:
            if group.futures[index].done():
                self.pending.discard(group.futures[index])
            else:
                waiting.append(index)
        if waiting:
            self._submit(group.pick(waiting))

    def _end(self, future: asyncio.Future[bytes], outcome: bytes | Exception) -> None:
        self.pending.discard(future)
        settle(future, drop_traceback(outcome) if isinstance(outcome, SadikError) else outcome)
