"""The Merkle trees of this node's data. A scan builds them, and every write updates them.

There is one forest for each N that some bucket has. Replicas must compare the same keys, and two nodes may
share a partition for N=3 but not for N=2. One scan builds a partition's trees for all N.

The trees are in memory only. They are rebuilt in small steps after a start, a change of N, or an unreadable
record. Leaves are sums, so the keys of a flushed bucket are subtracted. A wrong leaf costs a comparison of
its keys, which then corrects it (``correct``).

This module is compiled (``trees.pxd``).
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from sadik.env.listeners import Listeners
from sadik.kernels import merkle, versions
from sadik.kernels.buffers import Buffer
from sadik.members.copies import Copies, in_order
from sadik.node.buckets.registry import ELEMENTS, Bucket, BucketRegistry
from sadik.node.buckets.spaces import SkippedSpaces
from sadik.node.data.pages import fingerprints_of
from sadik.node.ranges import LAST_DIGEST
from sadik.node.ranges import digest_range as digest_range
from sadik.storage.engine import DIGEST_BYTES, Engine, Entry, PackedScan

TREE_BITS_MAX: Final = 20
"""log2 of the leaves of all partitions together: one leaf a key at 1 M keys, 9 MB of memory.

With more keys a differing leaf names several of them, which a comparison then lists.
"""
LEAF_BITS_MAX: Final = 10
LEAF_BITS_MIN: Final = 5

UNREADABLE_MAX: Final = 4096
"""The most digests of unreadable records that are remembered. A later build finds the others."""

_PAGE_KEYS: Final = 256
_PACKED_GAIN: Final = 4
"""A step of building takes this many pages, because it makes no object for a record."""
_PAGE_BYTES: Final = 4 * 1024 * 1024


def leaf_bits_for(partition_bits: int) -> int:
    """log2 of the leaves of a partition: the same on every node, or trees could not be compared."""
    return max(LEAF_BITS_MIN, min(LEAF_BITS_MAX, TREE_BITS_MAX - partition_bits))


def bucket_of(entry: Entry, buckets: Callable[[bytes], Bucket]) -> Bucket | None:
    """The bucket of an entry that belongs in the trees; None if it is unreadable, flushed or exact."""
    if entry.value is None or not entry.name:
        return None
    bucket = buckets(entry.name[1 : 1 + entry.name[0]])
    return bucket if bucket.has(entry.space) and not bucket.is_exact else None


@dataclass(frozen=True, slots=True)
class TreeStatistics:
    """A snapshot of the Merkle trees.

    ``built`` of ``partitions`` can be compared now. ``rebuilds``, ``corrected`` (leaves) and ``unreadable``
    (records) count since the start.
    """

    partitions: int
    built: int
    rebuilds: int
    corrected: int
    unreadable: int


class Trees:
    """All Merkle trees of one node.

    Args:
        partition_bits: log2 of the cluster's partitions.
        page_keys: Most keys that a step of building looks at, and calls of the engine, together.
    Attributes:
        forests: The trees of all partitions, by N. A missing forest is made when it is asked for.
        unreadable: The digests of unreadable records that wait for repair, the oldest first. True marks a
            record that is lost for good.
        on_unreadable: Called with each such digest when it is met.
        leaving: Spaces of flushed buckets whose keys are still being subtracted, with the bucket's N and the
            digest up to which that is done. Until it is over, no partition can be compared.
    """

    def __init__(self, partition_bits: int, *, page_keys: int = 0) -> None:
        self._page_keys, self._step_keys = page_keys or _PAGE_KEYS, page_keys or _PACKED_GAIN * _PAGE_KEYS
        self.partition_bits = partition_bits
        self.leaf_bits = leaf_bits_for(partition_bits)
        self.partitions = 1 << partition_bits
        self.forests: dict[Copies, merkle.Forest] = {}
        self._built = bytearray(self.partitions)
        # The partition that is being scanned, or -1, and the last digest that the scan has read.
        self._at = -1
        self._after = b""
        self._skipped: SkippedSpaces | None = None
        self._rebuilds = 0
        self._corrected = 0
        self._unreadable = 0
        self.unreadable: dict[bytes, bool] = {}
        self.on_unreadable: Listeners[[bytes]] = Listeners()
        self.leaving: dict[int, tuple[Copies, bytes]] = {}

    def update(self, n: Copies, count: int, digests: Buffer, before: Buffer, after: Buffer) -> None:
        """Apply a batch of writes to the trees for ``n``. Call this in the turn that stores the batch.

        Args:
            digests: ``16 * count`` bytes. before, after: Fingerprints, uint64 each; a digest may occur
                several times.
        """
        self.forest(n).update_many(count, digests, before, after)

    def rebuild(self) -> None:
        """Build all trees anew: the data has changed in other ways than by ``update``."""
        self.forests.clear()
        self._built = bytearray(self.partitions)
        self._at = -1
        self._rebuilds += 1

    def retire(self, engine: Engine, space: int, n: Copies) -> None:
        """Retire the space of a flushed bucket with ``n`` copies, and subtract its keys from the trees.

        A small space is subtracted at once, and a large one by ``build_step``. Until then the engine shows a
        key's old record to a write, so the write subtracts it.

        Raises:
            StorageError: The engine refused.
        """
        if (page := self._whole_space(engine, space)) is None:
            self.leaving[space] = n, b""
            return
        engine.retire(space)
        self._subtract(n, page)

    def add_bucket(self, engine: Engine, bucket: Bucket) -> None:
        """Add the records of a bucket that has switched to its staged copy. Many records need a rebuild."""
        spaces = () if bucket.is_exact else (bucket.space, bucket.space | ELEMENTS)
        pages = [self._whole_space(engine, space) for space in spaces]
        if self.leaving or None in pages:
            # A rebuild is also faster than the subtraction of the old records.
            self.drop_leaving(engine)
            return
        digests, fingerprints = _fingerprints([entry for page in pages for entry in page or ()])
        self.update(
            bucket.properties.n, len(fingerprints), digests, bytes(8 * len(fingerprints)), fingerprints
        )

    def drop_leaving(self, engine: Engine) -> None:
        """Retire the spaces of flushed buckets at once, and build all trees anew."""
        while self.leaving:
            engine.retire(self.leaving.popitem()[0])
        self.rebuild()

    def _whole_space(self, engine: Engine, space: int) -> list[Entry] | None:
        """The records of a space; None if they exceed a page."""
        page = engine.scan(b"", LAST_DIGEST, self._page_keys, _PAGE_BYTES, space)
        return None if page and engine.scan(page[-1].digest, LAST_DIGEST, 1, _PAGE_BYTES, space) else page

    def note_unreadable(self, digest: bytes) -> None:
        """Remember an unreadable record for repair, even if some version replaces it meanwhile."""
        self.on_unreadable(digest)
        if len(self.unreadable) < UNREADABLE_MAX:
            self.unreadable.setdefault(digest, False)

    @property
    def counts(self) -> list[Copies]:
        """Each N that has trees, ascending."""
        return sorted(self.forests, key=in_order)

    def partition_of(self, digest: bytes) -> int:
        return int.from_bytes(digest, "big") >> (8 * DIGEST_BYTES - self.partition_bits)

    def is_built(self, partition: int) -> bool:
        return bool(self._built[partition]) and not self.leaving

    def roots(self, n: Copies, partitions: Buffer) -> bytes:
        """The root of each partition (uint32 each) for ``n``, 16 bytes; zeros where it is not built."""
        return self.forest(n).roots(partitions)

    def tree(self, n: Copies, partition: int) -> merkle.Tree:
        """The tree of a built partition. It is read-only, and valid until the event loop's next turn."""
        return self.forest(n).tree(partition)

    def sums(self, n: Copies, partition: int) -> memoryview:
        """The leaves of a partition's tree, uint64 each."""
        tree = self.tree(n, partition)
        return memoryview(tree.level(tree.depth)).cast("Q")

    def correct(self, n: Copies, leaf: int, held: int, total: int) -> None:
        """Change a leaf, numbered over all partitions, from the sum ``held`` to the scanned ``total``.

        A leaf is wrong after a change that the trees have missed, such as a record that is readable again.
        """
        _, digest = digest_range(leaf, self.partition_bits + self.leaf_bits)
        self.update(n, 1, digest, array("Q", [held]), array("Q", [total]))
        self._corrected += 1

    def build_step(self, engine: Engine, buckets: BucketRegistry) -> bool:
        """Subtract some flushed keys, or scan some keys of unbuilt partitions; False if none is left.

        Raises:
            StorageError: The engine refused; the next step goes on from the same place.
        """
        if self.leaving:
            # This comes first: the scan skips flushed keys, so it must not pass them while they are readable.
            self._subtract_some(engine)
            return True
        keys_left = self._step_keys
        while keys_left > 0 and (partition := self._built.find(0)) >= 0:
            start, last = digest_range(partition, self.partition_bits)
            if partition != self._at:
                self._at, self._after = partition, start
                for forest in self.forests.values():
                    forest.begin(partition)
            keys_left -= self._extend(engine, buckets, last, keys_left) + 1
            if self._after < last:
                return True
            for forest in self.forests.values():
                forest.finish(partition)
            self._built[partition], self._at = 1, -1
        return keys_left < self._step_keys

    def part_built(self) -> float:
        return self.statistics().built / self.partitions

    def statistics(self) -> TreeStatistics:
        built = 0 if self.leaving else self._built.count(1)
        return TreeStatistics(self.partitions, built, self._rebuilds, self._corrected, self._unreadable)

    def _subtract_some(self, engine: Engine) -> None:
        space, (n, after) = next(iter(self.leaving.items()))
        page = engine.scan(after, LAST_DIGEST, self._page_keys, _PAGE_BYTES, space)
        if not page:
            engine.retire(space)
            del self.leaving[space]
            return
        engine.retire_keys(space, [entry.digest for entry in page])
        self._subtract(n, page)
        self.leaving[space] = n, page[-1].digest

    def _subtract(self, n: Copies, entries: Sequence[Entry]) -> None:
        """Subtract entries from the trees after the engine has retired them."""
        digests, fingerprints = _fingerprints(entries)
        if digests:
            self.update(n, len(fingerprints), digests, fingerprints, bytes(8 * len(fingerprints)))

    def forest(self, n: Copies) -> merkle.Forest:
        """The trees of all buckets with one N."""
        found = self.forests.get(n)
        if found is None:
            found = self.forests[n] = self._new_forest(n)
        return found

    def _new_forest(self, n: Copies) -> merkle.Forest:
        """Make an empty forest for a new N, with the same build progress as the other forests."""
        forest = merkle.Forest(self.partition_bits, self.leaf_bits)
        for partition in range(self.partitions):
            if self._built[partition]:
                forest.begin(partition)
                forest.finish(partition)
        if self._at >= 0:
            forest.begin(self._at)
            if self._after != digest_range(self._at, self.partition_bits)[0]:
                forest.extend(self._at, self._after, 0, b"", b"")
        return forest

    def _extend(self, engine: Engine, buckets: BucketRegistry, last: bytes, count: int) -> int:
        """Add the next page of the partition that is being built; returns the number of its records."""
        if self._skipped is None or self._skipped.buckets is not buckets:
            self._skipped = SkippedSpaces(buckets)
        skipped = {
            n: self._skipped.for_copies(n) for n in sorted({*buckets.copies(), *self.forests}, key=in_order)
        }
        pages: dict[Copies, PackedScan] = {}
        # All forests advance together, so a page that reaches further than another one is read again.
        while stale := [n for n in skipped if n not in pages or pages[n].last > last]:
            pages[stale[0]] = page = engine.scan_packed(
                self._after, last, count, _PAGE_BYTES, skipped[stale[0]]
            )
            last = page.last
        if engine.losses or any(page.unreadable for page in pages.values()):
            self.note_unreadable_in(engine, last)
        for n, page in pages.items():
            if page.taken or n in self.forests:
                self.forest(n).extend(self._at, last, page.taken, page.digests, fingerprints_of(page))
        self._after = last
        return sum([page.taken for page in pages.values()])

    def note_unreadable_in(self, engine: Engine, last: bytes) -> None:
        """Find the unreadable records of a page, also those of exact buckets."""
        after = self._after
        while entries := engine.scan(after, last, self._page_keys, _PAGE_BYTES):
            after = entries[-1].digest
            for entry in entries:
                if entry.value is None:
                    self._unreadable += 1
                    self.note_unreadable(entry.digest)


def _fingerprints(entries: Sequence[Entry]) -> tuple[bytes, array[int]]:
    """The digests and the fingerprints of the readable entries."""
    readable = [(entry.digest, entry.value) for entry in entries if entry.value is not None]
    fingerprints = array("Q", [versions.fingerprint(digest, value) for digest, value in readable])
    return b"".join([digest for digest, _ in readable]), fingerprints
