"""The node's repeated full scan of all its records, shared by garbage collection and the Merkle trees.

Each page of records goes to the garbage collector, and also to the trees while those are incomplete. The
expiry index and the trees exist only in memory, so the *first scan* after a start restores both, and reads
the data only once. Three jobs in ``maintenance.py`` advance the same scan at different speeds: ``step``
slowly and all the time, ``step_first`` until the first scan ends, and ``step_trees`` while the trees are
incomplete.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sadik.node.data.store import Store
from sadik.node.garbage_collection.collector import Collector
from sadik.storage.full_scan import DigestScan, FullScan
from sadik.storage.log_engine import LogEngine

_PAGE_KEYS: Final = 256
_PAGE_BYTES: Final = 16 * 1024 * 1024


class FullScans:
    """Runs one full scan after another, a page at a time."""

    def __init__(self, store: Store, collector: Collector) -> None:
        self._store, self._collector = store, collector
        self._scan: FullScan | None = None

    def step(self) -> bool:
        """Process the next page, and return False at the end of a scan.

        If this raises ``StorageError``, the page's garbage stays until the next scan.
        """
        store, collector = self._store, self._collector
        trees = None if store.trees is None or store.trees.is_complete else store.trees
        # First subtract flushed buckets from the trees. A write subtracts a flushed record that it can still
        # read, so the scan must not skip such a record.
        if trees is not None and trees.subtract_step(store.engine, store.cold_reads):
            return True
        # The first scan always runs to its end, because expiry waits for it. A later scan is restarted if the
        # trees must be rebuilt.
        restarts_for_trees = trees is not None and trees.scan is None and not collector.is_first_scan
        # ``is_scanning`` is False once a scan has ended, or a conversion has restarted the first scan.
        if self._scan is None or restarts_for_trees or not collector.is_scanning:
            engine = store.engine
            self._scan = engine.full_scan() if isinstance(engine, LogEngine) else DigestScan(engine)
            collector.begin_scan()
            if trees is not None:
                trees.begin_scan(self._scan)
        page = store.cold_reads.in_step(partial(self._scan.next_page, _PAGE_KEYS, _PAGE_BYTES))
        # If the trees were discarded during the first scan, they have missed its start, and await the next.
        if trees is not None and trees.scan is self._scan:
            trees.add_page(page, store.buckets)
        if page is None:
            collector.end_scan()
        elif page:
            collector.prune_page(page)
        return page is not None

    def step_first(self) -> bool:
        """Do a ``step`` of the first scan, which restores the expiry times after a restart."""
        return self._collector.is_first_scan and self.step()

    def step_trees(self) -> bool:
        """Do a ``step`` if the Merkle trees need it; False once they are built."""
        trees = self._store.trees
        # A scan that the trees have not followed can end before they are built, so ask for more steps then.
        return trees is not None and not trees.is_complete and (self.step() or not trees.is_complete)
