"""A background worker that loads large lists, sorted sets and streams into the collection cache.

Loading the index of millions of elements takes longer than a request may wait. Such a collection is uncached
after a restart, after an eviction for lack of memory, or if clients have done nothing but add to it.
"""

from __future__ import annotations

import asyncio
from typing import Final

from sadik.features.collections.collection_cache import ELEMENT_INDEX_BYTES, CollectionCache
from sadik.features.collections.quorum_reads import CollectionReader
from sadik.kernels import typed
from sadik.node.background import BackgroundWorker
from sadik.node.data.items import HashedKey, key_of
from sadik.node.data.store import Store
from sadik.node.ranges import range_of

_RECORDS_MIN: Final = 100_000
_PAUSE_S: Final = 1.0
_AGAIN_NS: Final = 60_000_000_000
_MEMORY_SHARE: Final = 0.85
"""Nothing is loaded beyond this share of the memory limit, because the node would soon evict it."""


class Preloader(BackgroundWorker):
    """Keeps the large ordered collections in the cache while the node has memory for them."""

    def __init__(self, store: Store, cache: CollectionCache, reader: CollectionReader) -> None:
        super().__init__("preloading")
        self._store, self._cache, self._reader = store, cache, reader
        self._is_warm = True

    def is_warm(self) -> bool:
        """False while requests would wait for a collection that is being loaded."""
        # After the first error, loads may never succeed, so no command waits for them any more.
        return self._is_warm or self.status.errors > 0

    async def _run(self) -> None:
        """Check once per second for large collections, and try to load each at most once per minute."""
        store, memory = self._store, self._store.memory
        tried_ns: dict[bytes, int] = {}
        while True:
            now_ns = store.clock.monotonic_ns()
            tried_ns = {half: at_ns for half, at_ns in tried_ns.items() if now_ns - at_ns < _AGAIN_NS}
            # The engine counts records by the first half of the digest, which a key's elements share.
            for half, records in store.engine.statistics().large_collections.items():
                # ``used_bytes`` already includes a reserve for such an index. A ``bytes_max`` of 0 is no
                # limit.
                needed = memory.used_bytes + max(0, ELEMENT_INDEX_BYTES * records - memory.reserved_bytes)
                is_tight = needed > _MEMORY_SHARE * memory.bytes_max > 0
                if records >= _RECORDS_MIN and half not in tried_ns and not is_tight:
                    tried_ns[half], self._is_warm = now_ns, False
                    await self._load(half + bytes(8))
            self._is_warm = True
            await asyncio.sleep(_PAUSE_S)

    async def _load(self, digest: bytes) -> None:
        """Load the collection whose digests begin like ``digest``, if it is ordered and not cached yet."""
        store = self._store
        if self._cache.get(digest) is not None:
            return
        # The name of any one record in the range gives the bucket and the key.
        entries = store.engine.scan(*range_of(digest), 1)
        if not entries or not entries[0].value:
            return
        bucket, key = store.buckets.of_record(entries[0].name), key_of(entries[0].name)
        (record,) = store.records([(bucket, key)]).values()
        if record.readable and record.view.kind in (typed.LIST, typed.SORTED, typed.STREAM):
            await self._reader.indexed(HashedKey.of(bucket, key), record.view.kind, record.view.cleared_at)
