"""The node's repeated full scan of all its records, shared by garbage collection and the Merkle trees.

Each page of records goes to the garbage collector, and also to the trees while those are incomplete. The
expiry index and the trees exist only in memory, so the *first scan* after a start restores both, and reads
the data only once. Three jobs in ``maintenance.py`` advance the same scan at different speeds: ``step``
slowly and all the time, ``step_first`` until the first scan ends, and ``step_trees`` while the trees are
incomplete.

``FullScans`` owns the scan. The collector and the trees each record how far they follow it, and other modules
reset those records to request a new scan:

- ``collector.is_scanning``: the current scan may continue. The end of the scan clears it, and so does a
  conversion that has given a bucket's keys new digests (``restart_first_scan``).
- ``collector.is_first_scan``: the expiry index is incomplete until a scan ends. A start sets it, and so does
  such a conversion, or the collector when it discards an index with too many obsolete entries.
- ``trees.scan``: the scan that the trees have followed from its first page. Its end sets this to None.
- ``trees.is_complete``: such a scan has ended. ``Trees.rebuild`` resets both, for example after a new N.

So the trees are complete, or follow this scan, or wait for a new one. The two flags of the collector are
independent of that and of each other. ``store.trees`` is None on a node that has no replica to compare with.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sadik.node.data.store import Store
from sadik.node.data.trees import Trees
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
        store, trees = self._store, self._incomplete_trees()
        # The scan waits while the records of a flushed bucket are being subtracted from the trees' sums. A
        # record is subtracted only if the scan has passed it, on the assumption that the scan has added it.
        # But the scan adds no flushed record, so one that it passed now would leave a wrong sum.
        if trees is not None and trees.subtract_step(store.engine, store.cold_reads):
            return True
        if self._scan is None or self._needs_new_scan(trees):
            self._scan = self._begin_scan(trees)
        page = store.cold_reads.in_step(partial(self._scan.next_page, _PAGE_KEYS, _PAGE_BYTES))
        # Trees that were discarded during the first scan have missed its start, and wait for the next.
        if trees is not None and trees.scan is self._scan:
            trees.add_page(page, store.buckets)
        # Only None is the end. An empty page means that this step has found no record yet.
        if page is None:
            self._collector.end_scan()
            return False
        if page:
            self._collector.prune_page(page)
        return True

    def step_first(self) -> bool:
        """Do a ``step`` of the first scan, which restores the expiry times after a restart."""
        if not self._collector.is_first_scan:
            return False
        return self.step()

    def step_trees(self) -> bool:
        """Do a ``step`` if the Merkle trees need it; False once they are built."""
        trees = self._incomplete_trees()
        if trees is None:
            return False
        has_more_pages = self.step()
        # A scan that the trees have not followed ends before they are built, and they need the next one.
        return has_more_pages or not trees.is_complete

    def _incomplete_trees(self) -> Trees | None:
        trees = self._store.trees
        return None if trees is None or trees.is_complete else trees

    def _needs_new_scan(self, incomplete_trees: Trees | None) -> bool:
        if not self._collector.is_scanning:
            return True
        are_trees_waiting = incomplete_trees is not None and incomplete_trees.scan is None
        # The trees cannot join a scan midway. The first scan still runs to its end, because expiry needs it.
        return are_trees_waiting and not self._collector.is_first_scan

    def _begin_scan(self, incomplete_trees: Trees | None) -> FullScan:
        engine = self._store.engine
        scan = engine.full_scan() if isinstance(engine, LogEngine) else DigestScan(engine)
        self._collector.begin_scan()
        if incomplete_trees is not None:
            incomplete_trees.begin_scan(scan)
        return scan
