"""A fake page cache and fetch threads for ``ColdReads``, which a test drives step by step."""

from __future__ import annotations

import numpy as np

from sadik.env.page_cache import BLOCK_BYTES, WINDOW_BLOCKS, PageCache
from sadik.storage.cold_reads import ColdReads, Residency

SEGMENTS, BLOCKS = 3, 200


class Disk(PageCache):
    """Segments with their page cache. The digest of a record is the number of its first block.

    Attributes:
        cached: The blocks in the page cache, numbered across all segments.
        running: The work and the callback of each busy thread.
        requested: The blocks that were requested without waiting.
    """

    def __init__(self):
        self.cached, self.running, self.requested, self.queries = set(), [], set(), 0
        self._data = memoryview(bytes(SEGMENTS * BLOCKS * BLOCK_BYTES))
        self.reads = ColdReads(self, lambda: self.segments, self._check)
        size = BLOCKS * BLOCK_BYTES
        self.segments = [Residency(self.reads, self._data[at * size :][:size]) for at in range(SEGMENTS)]
        self.reads.start(lambda work, done: self.running.append((work, done)))

    def blocks_of(self, view):
        start, base = (np.frombuffer(buffer, np.uint8).ctypes.data for buffer in (view, self._data))
        return range((start - base) // BLOCK_BYTES, (start - base + len(view) - 1) // BLOCK_BYTES + 1)

    def cached_blocks(self, view):
        self.queries += 1
        blocks = self.blocks_of(view)[:WINDOW_BLOCKS]
        return sum(1 << at for at, block in enumerate(blocks) if block in self.cached)

    def load(self, views, waits):
        for view in views:
            (self.cached if waits else self.requested).update(self.blocks_of(view))

    def _check(self, digests):
        for at in range(0, len(digests), 16):
            segment, block = divmod(int.from_bytes(digests[at : at + 16]), BLOCKS)
            self.segments[segment].admit(block * BLOCK_BYTES, 100, digests[at : at + 16])

    def find_cold(self, *blocks):
        return self.reads.find_cold(digests_of(blocks))

    def cold_blocks(self, *blocks):
        cold = self.find_cold(*blocks)
        return [int.from_bytes(digest) for digest in cold.digests] if cold else []

    def finish(self, thread=0):
        work, done = self.running.pop(thread)
        done(work())

    def drain(self):
        while self.running:
            self.finish()


def digests_of(blocks):
    return b"".join(block.to_bytes(16) for block in blocks)
