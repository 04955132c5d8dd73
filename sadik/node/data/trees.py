"""The Merkle trees of the local replica, which anti-entropy compares (Dynamo 4.7).

A full scan builds the trees, and every write updates them (``batch_store.py``). Each partition has one tree,
and the trees of all partitions form a *forest*. There is one forest for each N that some bucket has. Replicas
must compare the same keys, and two nodes may share a partition for N=3 but not for N=2. One scan builds all
forests.

The trees exist only in memory. They are rebuilt in small steps after a start, a change of N, or an unreadable
record. During the scan, a write updates a tree only if the scan has already passed its key, because the scan
will count the other keys.

A leaf is the sum of its records' fingerprints, so the keys of a flushed bucket can be subtracted. They are
in its former *space* (the number under which the engine stores a bucket), which is then *retired*. A wrong
leaf only costs a comparison of its keys, which then corrects it (``correct``).

    state         scan   is_complete   retiring    left by
    discarded     None   False         any         ``begin_scan``
    scanning      set    False         any         ``add_page(None)``
    subtracting   None   True          not empty   the last ``subtract_step``
    built         None   True          empty       ``retire`` of a large space

``rebuild`` leads from any state to the first. Only the last (``are_built``) allows a comparison, and it holds
for all partitions at once.

Invariant: the scan does not advance while ``retiring`` is not empty. It skips flushed records, whereas
``subtract_step`` and writes subtract every record that the scan has passed. ``FullScans.step``, which alone
advances the scan, therefore finishes the subtraction first, also after a ``rebuild``.

This module is compiled (``trees.pxd``).
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import numpy as np

from sadik.env.listeners import Listeners
from sadik.env.page_cache import BLOCK_BYTES
from sadik.kernels import merkle, versions
from sadik.kernels.buffers import Buffer
from sadik.members.copies import Copies, in_order
from sadik.node.buckets.registry import ELEMENTS, Bucket, BucketRegistry
from sadik.node.data.items import bucket_of
from sadik.node.ranges import LAST_DIGEST
from sadik.node.ranges import digest_range as digest_range
from sadik.storage.cold_reads import ColdRead, ColdReads
from sadik.storage.engine import DIGEST_BYTES, Engine, Entry, by_space
from sadik.storage.full_scan import FullScan

TREE_BITS_MAX: Final = 20
"""log2 of the leaves of all partitions together: one leaf per key at 1 M keys, and 9 MB of memory.

With more keys, a differing leaf covers several of them, which a comparison then lists.
"""
LEAF_BITS_MAX: Final = 10
LEAF_BITS_MIN: Final = 5

UNREADABLE_MAX: Final = 4096
"""The limit on remembered digests of unreadable records. A later rebuild finds the others."""

_PAGE_KEYS: Final = 256
_PAGE_BYTES: Final = 4 * 1024 * 1024


def leaf_bits_for(partition_bits: int) -> int:
    """Return log2 of the leaves per partition. All nodes must agree on it, to compare their trees."""
    return max(LEAF_BITS_MIN, min(LEAF_BITS_MAX, TREE_BITS_MAX - partition_bits))


def covered_bucket(entry: Entry, buckets: Callable[[bytes], Bucket]) -> Bucket | None:
    """Return an entry's bucket, or None if the trees omit it: unreadable, flushed or strongly consistent."""
    if entry.value is None or not entry.name:
        return None
    bucket = buckets(bucket_of(entry.name))
    return bucket if bucket.owns_space(entry.space) and not bucket.is_strong else None


@dataclass(frozen=True, slots=True)
class TreeStatistics:
    """A snapshot of the Merkle trees.

    ``built`` is ``partitions`` if they can be compared now, and else 0. ``rebuilds``, ``corrected`` (leaves)
    and ``unreadable`` (records) count since the start.
    """

    partitions: int
    built: int
    rebuilds: int
    corrected: int
    unreadable: int


class Trees:
    """All Merkle trees of one node.

    Args:
        partition_bits: log2 of the number of partitions.
        page_keys: The maximum number of keys that one step subtracts.
    Attributes:
        forests: The trees of all partitions, by N. A missing forest is created on demand.
        scan: The scan that is building the trees, or None.
        is_complete: A scan has counted all records.
        rebuilds: The number of calls of ``rebuild``.
        unreadable: The digests of unreadable records that await repair, oldest first. The value is False,
            until ``repair/unreadable_records.py`` finds that no replica has the record.
        on_unreadable: Called with the digest of each unreadable record when it is found.
        retiring: The spaces of flushed buckets whose keys are still being subtracted, each with the bucket's
            N and the digest reached so far. No partition can be compared until this is empty.
    """

    def __init__(self, partition_bits: int, *, page_keys: int = 0) -> None:
        self._page_keys = page_keys or _PAGE_KEYS
        self.partition_bits = partition_bits
        self.leaf_bits = leaf_bits_for(partition_bits)
        self.partitions = 1 << partition_bits
        self.forests: dict[Copies, merkle.Forest] = {}
        self.scan: FullScan | None = None
        self.is_complete = False
        self.rebuilds = 0
        self._corrected_count = 0
        self._unreadable_count = 0
        self.unreadable: dict[bytes, bool] = {}
        self.on_unreadable: Listeners[[bytes]] = Listeners()
        self.retiring: dict[int, tuple[Copies, bytes]] = {}

    def update(self, n: Copies, count: int, digests: Buffer, before: Buffer, after: Buffer) -> None:
        """Apply a batch of writes to the trees for ``n``. Call this in the turn that stores the batch.

        Args:
            digests: ``16 * count`` bytes. A digest may occur several times.
            before, after: The records' old and new fingerprints, uint64 each.
        """
        before, after = (self._counted(count, digests, column) for column in (before, after))
        self.forest(n).update_many(count, digests, before, after)

    def prepare_removal(self, n: Copies, digests: bytes, fingerprints: Buffer) -> Callable[[], None]:
        """Return a function that subtracts some records. Call it once the engine has removed them.

        There are two steps, because a running scan can tell whether it has counted a record only while that
        record exists, and because a removal that fails must leave the trees unchanged.
        """
        count = len(digests) // DIGEST_BYTES
        counted = self._counted(count, digests, fingerprints)
        return partial(self.forest(n).update_many, count, digests, counted, bytes(8 * count))

    def _counted(self, count: int, digests: Buffer, fingerprints: Buffer) -> Buffer:
        """Replace the fingerprints of the keys that the scan has yet to count by 0."""
        if self.scan is None:
            return fingerprints
        ahead = np.frombuffer(self.scan.are_ahead(memoryview(digests)[: DIGEST_BYTES * count]), np.bool_)
        return (np.frombuffer(memoryview(fingerprints), np.uint64, count) * ~ahead).tobytes()

    def rebuild(self) -> None:
        """Discard all trees, so that a scan rebuilds them. Call this if data changed without ``update``."""
        self.forests.clear()
        self.scan = None
        self.is_complete = False
        self.rebuilds += 1

    def begin_scan(self, scan: FullScan) -> None:
        """Empty the discarded trees for a scan that has just started."""
        self.forests.clear()
        self.scan = scan

    def add_page(self, page: Sequence[Entry] | None, buckets: BucketRegistry) -> None:
        """Count the page that the scan has just returned. None completes the trees."""
        if page is None:
            self.scan = None
            self.is_complete = True
            return
        for entry in page:
            if entry.value is None:
                self._unreadable_count += 1
                self.note_unreadable(entry.digest)
        for entries in by_space([entry for entry in page if entry.value is not None]).values():
            if (bucket := covered_bucket(entries[0], buckets.get)) is not None:
                self._add(bucket, entries)

    def _add(self, bucket: Bucket, entries: Sequence[Entry]) -> None:
        digests, fingerprints = fingerprints_of(entries)
        self.update(
            bucket.properties.n, len(fingerprints), digests, bytes(8 * len(fingerprints)), fingerprints
        )

    def retire(self, engine: Engine, space: int, n: Copies) -> None:
        """Retire the space of a flushed bucket with ``n`` replicas, and subtract its keys from the trees.

        A small space is subtracted at once, and a large one by ``subtract_step``. Until then, a write to a
        key still finds the old record in the engine, so that write subtracts it. The caller retires a
        bucket's keys and its elements, which are two spaces, one after the other.

        Raises:
            StorageError: The engine refused.
        """
        page = self._whole_space(engine, space)
        if page is None:
            self.retiring[space] = n, b""
        elif page:
            subtract = self.prepare_removal(n, *fingerprints_of(page))
            engine.retire(space)
            subtract()
        else:
            engine.retire(space)

    def add_bucket(self, engine: Engine, bucket: Bucket) -> None:
        """Add the records of a converted bucket that has switched to its staged copy, or rebuild if many."""
        spaces = () if bucket.is_strong else (bucket.space, bucket.space | ELEMENTS)
        pages = [self._whole_space(engine, space) for space in spaces]
        if self.retiring or None in pages:
            # A rebuild is also faster than the subtraction of the old records.
            self.retire_all(engine)
            return
        self._add(bucket, [entry for page in pages for entry in page or ()])

    def retire_all(self, engine: Engine) -> None:
        """Retire the spaces of all flushed buckets at once, and rebuild the trees instead of subtracting."""
        for space in reversed(list(self.retiring)):
            # If the engine raises, this space stays in ``retiring``, so the trees are not compared.
            engine.retire(space)
            del self.retiring[space]
        self.rebuild()

    def _whole_space(self, engine: Engine, space: int) -> list[Entry] | None:
        """The records of a space; None if they exceed a page."""
        page = engine.scan(b"", LAST_DIGEST, self._page_keys, _PAGE_BYTES, space)
        has_more = page and engine.scan(page[-1].digest, LAST_DIGEST, 1, _PAGE_BYTES, space)
        return None if has_more else page

    def note_unreadable(self, digest: bytes) -> None:
        """Remember an unreadable record for repair, even if some version replaces it meanwhile."""
        self.on_unreadable(digest)
        if len(self.unreadable) < UNREADABLE_MAX:
            self.unreadable.setdefault(digest, False)

    @property
    def replica_counts(self) -> list[Copies]:
        """Each N that has trees, ascending."""
        return sorted(self.forests, key=in_order)

    def partition_of(self, digest: bytes) -> int:
        return int.from_bytes(digest, "big") >> (8 * DIGEST_BYTES - self.partition_bits)

    @property
    def are_built(self) -> bool:
        """True if the trees may be compared."""
        return self.is_complete and not self.retiring

    def roots(self, n: Copies, partitions: Buffer) -> bytes:
        """Return the 16-byte roots of some partitions (packed uint32); zeros until a scan has completed.

        The roots still include the spaces in ``retiring``, so check ``are_built`` before comparing them.
        """
        roots = self.forest(n).roots(partitions)
        return roots if self.is_complete else bytes(len(roots))

    def tree(self, n: Copies, partition: int) -> merkle.Tree:
        """A partition's tree. It is read-only, and valid until the event loop's next turn."""
        return self.forest(n).tree(partition)

    def sums(self, n: Copies, partition: int) -> memoryview:
        """The leaves of a partition's tree, uint64 each."""
        tree = self.tree(n, partition)
        return memoryview(tree.level(tree.depth)).cast("Q")

    def correct(self, n: Copies, leaf: int, old_sum: int, new_sum: int) -> None:
        """Correct a leaf, numbered across all partitions, from ``old_sum`` to the scanned ``new_sum``.

        A leaf is wrong after a change that the trees have missed, such as a record that is readable again.
        """
        # Any digest of the leaf selects it, and the sums stand in for one record's fingerprints.
        _, digest = digest_range(leaf, self.partition_bits + self.leaf_bits)
        self.update(n, 1, digest, array("Q", [old_sum]), array("Q", [new_sum]))
        self._corrected_count += 1

    def subtract_step(self, engine: Engine, cold_reads: ColdReads) -> bool:
        """Subtract one page of keys of a flushed bucket. Returns False if there was nothing to do.

        Raises:
            ColdRead, StorageError: The next step continues from the same digest.
        """
        if not self.retiring:
            return False
        space, (n, last_digest) = next(iter(self.retiring.items()))
        try:
            page = cold_reads.in_step(
                partial(engine.scan, last_digest, LAST_DIGEST, self._page_keys, _PAGE_BYTES, space)
            )
        except ColdRead:
            if engine.count(space) * BLOCK_BYTES < sum(map(engine.count_bytes, engine.spaces())):
                raise
            # A rebuild reads less from the disk than fetching one block per flushed key would.
            self.retire_all(engine)
            return True
        if page:
            subtract = self.prepare_removal(n, *fingerprints_of(page))
            engine.retire_keys(space, [entry.digest for entry in page])
            subtract()
            self.retiring[space] = n, page[-1].digest
        else:
            engine.retire(space)
            del self.retiring[space]
        return True

    def part_built(self) -> float:
        """Return the progress of the trees, from 0 to 1."""
        if self.scan is not None:
            return self.scan.part_done()
        return 1.0 if self.are_built else 0.0

    def statistics(self) -> TreeStatistics:
        built = self.partitions if self.are_built else 0
        return TreeStatistics(
            self.partitions, built, self.rebuilds, self._corrected_count, self._unreadable_count
        )

    def forest(self, n: Copies) -> merkle.Forest:
        """The trees of all buckets with one N."""
        forest = self.forests.get(n)
        if forest is None:
            forest = self.forests[n] = merkle.Forest(self.partition_bits, self.leaf_bits)
        return forest


def fingerprints_of(entries: Sequence[Entry]) -> tuple[bytes, array[int]]:
    """The digests and the fingerprints of the readable entries."""
    readable = [(entry.digest, entry.value) for entry in entries if entry.value is not None]
    fingerprints = array("Q", [versions.fingerprint(digest, value) for digest, value in readable])
    return b"".join([digest for digest, _ in readable]), fingerprints
