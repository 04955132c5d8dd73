"""Keeps the event loop from blocking on the disk when a record is not in the page cache.

A read through a memory map blocks in a page fault if its page is *cold*, that is, not cached. So each segment
has a bitmap of the blocks that the page cache is known to have (``Residency``), and the index tests it before
each read. Only a clear bit costs a system call, which probes a *window* of 64 blocks. The bitmaps expire,
because the operating system does not report evictions.

A caller that can repeat its read sets ``ColdReads.defers``. A read that meets cold records then raises
``ColdRead``, a thread fetches the records, and the caller tries again. Other callers block.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from sadik.env.page_cache import BLOCK_BYTES, WINDOW_BLOCKS, PageCache, ProbeProblem
from sadik.env.worker import Done, Work
from sadik.kernels.buffers import Buffer

_logger = logging.getLogger("sadik.storage")


WAITS_MAX: Final = 16
"""A request blocks after this many fetches, so it finishes even if the cache keeps no page."""
_THREADS: Final = 16
_QUEUED_MAX: Final = 1024
_FETCH_BYTES_MAX: Final = 64 << 20
_READ_AHEAD_BYTES: Final = 2 << 20
_BULK_BYTES: Final = 2048 * 16
_EXPIRY_NS: Final = 1_000_000_000
_EXPIRING_BYTES: Final = 1 << 30
"""While all reads are warm, only the bitmaps of this much data expire per second. That bounds their cost."""


class _Span(NamedTuple):
    segment: Residency
    offset: int
    view: memoryview


class ColdRead(Exception):
    """Nothing was read, because some data is not in the page cache. ``digests`` has the cold records."""

    def __init__(self) -> None:
        self.digests: list[bytes] = []
        self.spans: list[_Span] = []
        self.size = 0


class Residency:
    """The blocks of one segment that the page cache is known to have.

    Attributes:
        cached: A bit for each block, which the index reads and sets.
    """

    def __init__(self, reads: ColdReads, view: Buffer) -> None:
        self._reads, self._view = reads, memoryview(view)
        self.cached = bytearray(8 * (len(self._view) // (WINDOW_BLOCKS * BLOCK_BYTES) + 1))
        self._windows = memoryview(self.cached).cast("Q")

    def admit(self, offset: int, length: int, digest: bytes = b"") -> bool:
        """Return True if a range may be read now. Otherwise it is added to ``ColdReads.missing``."""
        windows, reads = self._windows, self._reads
        # The index rounds lengths up, so the last 128th may belong to other records.
        for window, wanted in _bits_of(offset, length - length // 128):
            if wanted & ~windows[window]:
                start = window * WINDOW_BLOCKS * BLOCK_BYTES
                windows[window] |= reads.page_cache.cached_blocks(self._view[start:])
                if wanted & ~windows[window]:
                    return reads.admit_cold(_Span(self, offset, self._view[offset : offset + length]), digest)
        return True

    def request(self, offset: int, length: int) -> None:
        """Prefetch a large range that is marked cached. If evicted, it would fault in page by page."""
        self._reads.page_cache.load([self._view[offset : offset + length]], False)

    def read_ahead(self, offset: int, end: int) -> bool:
        """Like ``admit``, for a sequential reader that has reached ``offset``."""
        stop = min(end, (offset // _READ_AHEAD_BYTES + 2) * _READ_AHEAD_BYTES)
        return offset >= stop or self.admit(offset, stop - offset)

    def note_cached(self, offset: int, length: int) -> None:
        for window, bits in _bits_of(offset, length):
            self._windows[window] |= bits

    def expire(self) -> int:
        """Clear the bitmap, and return the number of bytes that it covers."""
        self.cached[:] = bytes(len(self.cached))
        return len(self._view)

    def close(self) -> None:
        """Release the map of a deleted segment."""
        self._view = memoryview(b"")


def _bits_of(offset: int, length: int) -> Iterator[tuple[int, int]]:
    """The windows that a range touches, each with the bits of its blocks."""
    first, last = offset // BLOCK_BYTES, (offset + length - 1) // BLOCK_BYTES
    for window in range(first // WINDOW_BLOCKS, last // WINDOW_BLOCKS + 1):
        start = window * WINDOW_BLOCKS
        yield window, (2 << min(last - start, WINDOW_BLOCKS - 1)) - (1 << max(first - start, 0))


class ColdReads:
    """Defers the cold reads of one engine, and fetches their pages on other threads.

    No read is deferred before ``start``, or in an engine without memory maps.

    Args:
        segments: Returns the residency of each segment.
        check: ``Keydir.check_cached``.
        paths: Returns the path of each segment. It may be called on any thread.
    Attributes:
        defers: Reads raise ``ColdRead`` instead of waiting for the disk.
        missing: The cold data that the engine's current call has met.
        is_active: A read has met cold records in the last second or two.
        fetched: The number of records that were fetched since the start.
        probe_problem: The result of the last ``check_probe``.
    """

    def __init__(
        self,
        page_cache: PageCache | None = None,
        segments: Callable[[], Collection[Residency]] = tuple,
        check: Callable[[Buffer], None] = lambda digests: None,
        paths: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self.page_cache = page_cache or PageCache()
        self.defers = self.is_active = False
        self.missing: ColdRead | None = None
        self.fetched = 0
        self.probe_problem: ProbeProblem | None = None
        self._segments, self._check, self._paths = segments, check, paths
        self._compute: Callable[[Work, Done], None] | None = None
        self._queue: list[tuple[ColdRead, Callable[[None], object]]] = []
        self._running = 0
        self._is_in_step = False
        self._expiring: list[Residency] = []
        self._expired_ns = self._faults = self._fetched_before = 0

    def start(self, compute: Callable[[Work, Done], None]) -> None:
        self._compute = compute
        self.check_probe()

    def check_probe(self) -> None:
        """Test whether the system reveals which pages are cached, and log when it stops. Runs on any thread.

        Does nothing before ``start``, because no read is deferred then. Cost: about 40 us per segment.
        """
        if self._compute is None:
            return
        problem = next(filter(None, map(self.page_cache.probe_problem, self._paths())), None)
        if problem and not self.probe_problem:
            _logger.warning("disk reads block all clients of this node, because %s. %s", *problem)
        self.probe_problem = problem

    def stop(self) -> None:
        """End deferring. The callbacks of unfinished fetches are never called."""
        self._compute, self._expiring = None, []

    # For the engine.

    def admit_cold(self, span: _Span, digest: bytes) -> bool:
        """Handle a cold range, and return True if the reader may read it now.

        For a reader that defers, the range is added to ``missing``. For one that blocks, it is prefetched, so
        that a batch waits for the disk only once.
        """
        if not (self.defers and self._compute):
            self.page_cache.load([span.view], False)
            return True
        missing = self.missing = self.missing or ColdRead()
        if digest:
            missing.digests.append(digest)
            self.is_active = True
        if missing.size < _FETCH_BYTES_MAX:
            missing.spans.append(span)
            missing.size += max(len(span.view), BLOCK_BYTES)
        return False

    def raise_missing(self) -> None:
        """Raise ``ColdRead`` if the current call has met cold data."""
        if self.missing is not None:
            try:
                raise self.missing
            finally:
                self.missing = None

    # For readers.

    def require(self, digests: Buffer) -> None:
        """Raise ``ColdRead`` if a read of these packed digests would. Bulk reads probe afresh."""
        for segment in self._segments() if len(memoryview(digests)) > _BULK_BYTES else ():
            segment.expire()
        self._check(digests)
        self.raise_missing()

    def find_cold(self, digests: Buffer) -> ColdRead | None:
        """Find the cold records among some packed digests."""
        try:
            self.attempt(partial(self.require, digests))
        except ColdRead as cold:
            return cold.with_traceback(None)
        return None

    def attempt[Result](self, read: Callable[[], Result], defers: bool = True) -> Result:
        """Call a function with ``defers`` set. It must be safe to repeat after ``ColdRead``."""
        before, self.defers = self.defers, defers
        try:
            return read()
        finally:
            self.defers = before

    def run_step(self, step: Callable[[], bool]) -> bool:
        """Run the step of a background job. Only its reads through ``in_step`` raise ``ColdRead``."""
        self._is_in_step = True
        try:
            return step()
        finally:
            self._is_in_step = False

    def in_step[Result](self, read: Callable[[], Result]) -> Result:
        """``attempt`` inside ``run_step``, and a blocking read elsewhere."""
        return self.attempt(read, self._is_in_step)

    # Fetching.

    @property
    def is_saturated(self) -> bool:
        """True if so many fetches wait for the disk that optional ones should be dropped."""
        return len(self._queue) >= _QUEUED_MAX

    def fetch(self, cold: ColdRead, done: Callable[[None], object] = bool) -> None:
        """Bring the data of a ``ColdRead`` into the page cache, and then call ``done``."""
        self.fetched += len(cold.digests)
        self._queue.append((cold.with_traceback(None), done))
        self._fetch_queued()

    def defer_messages[Message](
        self, cold: ColdRead, messages: Sequence[Message], serve: Callable[[list[Message]], None]
    ) -> None:
        """Retry read-only messages of other nodes one by one, so that only those with cold records wait.

        If the disk is saturated, such a message is dropped. Its sender has a deadline, and can use other
        replicas.
        """
        if len(messages) > 1:
            for message in messages:
                serve([message])
        elif not self.is_saturated:
            [message] = messages
            self.fetch(cold, lambda _: serve([message]))

    def _fetch_queued(self) -> None:
        if self._queue and self._running < _THREADS and self._compute is not None:
            fetches, self._queue = self._queue, []
            self._running += 1
            views = [span.view for cold, _ in fetches for span in cold.spans]
            self._compute(partial(self.page_cache.load, views, True), partial(self._on_fetched, fetches))

    def _on_fetched(
        self, fetches: list[tuple[ColdRead, Callable[[None], object]]], _: OSError | None
    ) -> None:
        self._running -= 1
        self._fetch_queued()
        for cold, done in fetches if self._compute else ():
            # An unreadable page counts as cached, too. The next read then reports the error.
            for segment, offset, view in cold.spans:
                segment.note_cached(offset, len(view))
            try:
                done(None)
            except Exception:
                # The callbacks of the other readers of this fetch must still run.
                _logger.exception("a deferred read failed after its data was loaded from disk")

    def on_tick(self, now_ns: int, major_faults: int) -> None:
        """Expire bitmaps: some each second, and all after a cold read or a major page fault."""
        has_faulted, self._faults = major_faults != self._faults, major_faults
        if not has_faulted and now_ns - self._expired_ns < _EXPIRY_NS:
            return
        expires_all = has_faulted or self.is_active
        if expires_all or not self._expiring:
            self._expiring = list(self._segments())
        size = 0
        while self._expiring and (expires_all or size < _EXPIRING_BYTES):
            size += self._expiring.pop().expire()
        if now_ns - self._expired_ns >= _EXPIRY_NS:
            self.is_active = self.fetched != self._fetched_before
            self._expired_ns, self._fetched_before = now_ns, self.fetched
